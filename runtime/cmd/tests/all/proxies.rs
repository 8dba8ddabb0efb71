//! Sites whose only way out is an HTTP proxy with a password, and port 443.

use std::convert::Infallible;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use k8s_openapi::api::authentication::v1::TokenReview;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, AttachParams, LogParams, PostParams};
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use sampan_apiserver::{Body, http1};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::agents::{create, node_ready, ready, until};
use crate::cluster::sampan;
use crate::es256::SigningKey;
use crate::lab::Lab;
use crate::machine::{Machine, first, path};

const PASSWORD: &str = "73/s#cr?t@:x";

/// What the proxy does with a request for the server's name and port 443 that has the password.
#[derive(Clone, Copy)]
enum Mode {
    Forward,
    Refuse(u16),
    Intercept,
}

/// Starts a proxy in front of `server`. A change of its mode ends all tunnels.
async fn proxy(name: &str, server: SocketAddr) -> (SocketAddr, watch::Sender<Mode>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, mode) = (listener.local_addr().unwrap(), watch::Sender::new(Mode::Forward));
    let (modes, request) = (mode.clone(), format!("CONNECT {name}:443 "));
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(tunnel(client, request.clone(), server, modes.subscribe()));
        }
    });
    (address, mode)
}

async fn tunnel(
    mut client: TcpStream,
    request: String,
    server: SocketAddr,
    mut modes: watch::Receiver<Mode>,
) -> std::io::Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(client.read_u8().await?.into());
    }
    let mode = match (head.starts_with(&request), head.contains(&STANDARD.encode(format!("me:{PASSWORD}")))) {
        (_, false) => Mode::Refuse(407),
        (false, true) => Mode::Refuse(403),
        (true, true) => *modes.borrow_and_update(),
    };
    let status = if let Mode::Refuse(status) = mode { status } else { 200 };
    client.write_all(format!("HTTP/1.1 {status} Status\r\n\r\n").as_bytes()).await?;
    match mode {
        Mode::Refuse(_) => {}
        Mode::Intercept => {
            let stream = acceptor(&["inspection.test"]).0.accept(client).await?;
            let page = |_: Request<Body>| {
                let response = Response::builder().status(502).body(Body::from("<html>")).unwrap();
                std::future::ready(Ok::<_, Infallible>(response))
            };
            http1::serve(stream, tower::service_fn(page)).await;
        }
        Mode::Forward => {
            let mut server = TcpStream::connect(server).await?;
            tokio::select! {
                _ = copy_bidirectional(&mut client, &mut server) => {}
                _ = modes.changed() => {}
            }
        }
    }
    Ok(())
}

/// A TLS server with a self-signed certificate, and that certificate.
fn acceptor(names: &[&str]) -> (TlsAcceptor, String) {
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let made = rcgen::generate_simple_self_signed(names).unwrap();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(sampan_http::tls::provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    (TlsAcceptor::from(Arc::new(config)), made.cert.pem())
}

fn through(url: &str) -> Vec<(&'static str, OsString)> {
    vec![("HTTPS_PROXY", OsString::new()), ("https_proxy", url.into())]
}

fn address_of(server: &Machine) -> SocketAddr {
    server.url().strip_prefix("https://").unwrap().parse().unwrap()
}

async fn logs(agent: &Machine, text: &str) {
    until(text, agent, || async { agent.errors().contains(text).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn an_agent_works_through_a_proxy_and_names_it_when_it_fails() {
    // Nothing listens at the address that the server announces.
    let server = first(&["--advertise-address", "127.0.0.2"]).await;
    // A label of more than 63 characters fails in the resolver, without a query.
    let name = format!("{}.invalid", "x".repeat(64));
    let (address, mode) = proxy(&name, address_of(&server)).await;
    let (url, token) = (format!("https://{name}"), server.token("agent"));
    let mut agent = Machine::agent("edge", &["--node-ip", "127.0.0.1", "--server", &url, "--token", &token]);
    for (proxy, cause) in [
        ("127.0.0.1:0".to_owned(), "the proxy http://127.0.0.1:0: "),
        (format!("http://me:wrong@{address}"), "407 (the proxy's user name or password"),
    ] {
        agent.set_environment(through(&proxy));
        agent.spawn();
        logs(&agent, cause).await;
        agent.stop();
    }
    agent.set_environment(through(&format!("http://me:{PASSWORD}@{address}")));
    mode.send_replace(Mode::Intercept);
    agent.spawn();
    logs(&agent, "intercepts TLS").await;
    mode.send_replace(Mode::Forward);
    let client = server.client().await;
    node_ready(&client, &agent, "True").await;

    // Without --server, and with a certificate that must be renewed first.
    agent.stop();
    std::fs::remove_file(agent.data_dir().join("tls/machine-node.crt")).unwrap();
    agent.set_arguments(&["agent", "--local-listen-port", "0", "--node-ip", "127.0.0.1"]);
    agent.spawn();
    let containers = json!([{"name": "c", "image": "sampan/hello", "args": ["afar"]}]);
    let spec = json!({"restartPolicy": "Never", "containers": containers});
    create(&client, &agent, json!({"metadata": {"name": "said"}, "spec": spec})).await;
    let pods = Api::<Pod>::default_namespaced(client);
    until("the log", &agent, || async {
        pods.logs("said", &LogParams::default()).await.ok().filter(|log| log.contains("afar"))
    })
    .await;

    for (failure, cause) in [
        (Mode::Refuse(503), "503 (the proxy cannot reach the server)".to_owned()),
        (
            Mode::Intercept,
            format!("unknown CA; if this lasts, the proxy http://{address} probably intercepts"),
        ),
    ] {
        let before = agent.errors().matches(&cause).count();
        mode.send_replace(failure);
        until(&cause, &agent, || async { (agent.errors().matches(&cause).count() > before).then_some(()) })
            .await;
    }
    server.ok(&["node", "remove", "edge"]);
    mode.send_replace(Mode::Forward);
    assert!(agent.ended().contains("was removed from the cluster"), "{}", agent.errors());
    assert!(agent.errors().contains("403 (the proxy does not allow"), "port 6443 is tried first");
    assert!(!agent.errors().contains("s#cr"), "{}", agent.errors());
}

#[test]
fn a_service_keeps_the_proxy_variables_until_others_are_given() {
    let root = tempfile::tempdir().unwrap();
    let install = |variables: &[(&str, &str)]| {
        let mut command = sampan();
        for name in ["HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"] {
            command.env_remove(name);
        }
        command.envs(variables.iter().copied()).args(["install", "--root"]).arg(root.path());
        let output = command.arg("agent").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        std::fs::read_to_string(root.path().join("etc/sampan/sampan.env")).unwrap()
    };
    let written = install(&[("https_proxy", "http://me:it's@proxy:3128"), ("NO_PROXY", ".lan")]);
    assert!(written.contains("HTTPS_PROXY='http://me:it%27s@proxy:3128'\nNO_PROXY='.lan'\n"), "{written}");
    assert_eq!(install(&[("NO_PROXY", "")]), written.replace("NO_PROXY='.lan'\n", ""));
}

/// Debian's tinyproxy, which alone knows the servers' names.
struct Tinyproxy(Child);

impl Tinyproxy {
    async fn start(directory: &std::path::Path, listen: &str) -> Self {
        let (hosts, config) = (path(directory, "hosts"), path(directory, "tinyproxy.conf"));
        std::fs::write(&hosts, "127.79.0.1 fleet.test\n127.79.0.2 s3.test id.test\n").unwrap();
        let text = format!("Listen {listen}\nPort 3128\nTimeout 600\nConnectPort 443\nBasicAuth me secret\n");
        std::fs::write(&config, text).unwrap();
        let script = r#"mount --bind "$1" /etc/hosts && exec tinyproxy -d -c "$2""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, "sh", &hosts, &config]).stdout(Stdio::null());
        let mut proxy = Self(command.spawn().unwrap());
        while TcpStream::connect((listen, 3128)).await.is_err() {
            assert!(proxy.0.try_wait().unwrap().is_none(), "tinyproxy has ended");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        proxy
    }
}

impl Drop for Tinyproxy {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// An S3 service and an OpenID Connect issuer at one address.
struct Services {
    certificate: String,
    id_token: String,
    /// The paths of the objects that were stored.
    objects: Arc<Mutex<Vec<String>>>,
}

impl Services {
    async fn start() -> Self {
        let (acceptor, certificate) = acceptor(&["s3.test", "id.test"]);
        let key = SigningKey::generate();
        // One document serves for the discovery and as the set of keys.
        let keys = [key.jwk()];
        let document = json!({"issuer": "https://id.test", "jwks_uri": "https://id.test/keys", "keys": keys});
        let claims =
            json!({"iss": "https://id.test", "aud": "cluster", "sub": "user", "exp": 4_102_444_800_i64});
        let id_token = key.sign(&claims);
        let objects: Arc<Mutex<Vec<String>>> = Arc::default();
        let stored = Arc::clone(&objects);
        let service = tower::service_fn(move |request: Request<Body>| {
            let (document, stored) = (document.to_string(), Arc::clone(&stored));
            async move {
                let (head, body) = request.into_parts();
                let response = Response::builder().header("etag", "\"1\"");
                let response = if head.method == Method::PUT {
                    assert!(!body.collect().await.unwrap().to_bytes().is_empty());
                    stored.lock().push(head.uri.path().to_owned());
                    response.body(Body::empty())
                } else if head.uri.path().starts_with("/bucket") {
                    response.status(404).body(Body::empty())
                } else {
                    response.body(Body::from(document))
                };
                Ok::<_, Infallible>(response.unwrap())
            }
        });
        let listener = TcpListener::bind("127.79.0.2:443").await.unwrap();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let Ok(stream) = acceptor.accept(socket).await else { continue };
                let service = service.clone();
                tokio::spawn(async move { http1::serve(stream, service).await });
            }
        });
        Self { certificate, id_token, objects }
    }
}

/// Forwards port 443 of `fleet.test` to the server.
async fn forward(server: SocketAddr) {
    let listener = TcpListener::bind("127.79.0.1:443").await.unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(server).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
}

/// A command in a pod of one agent fetches a page from a pod of the other.
async fn pods_reach_each_other(client: &kube::Client, agents: &[Machine; 2]) {
    let pod = |name: &str, agent: &Machine, container: serde_json::Value| json!({"metadata": {"name": name}, "spec": {"nodeName": agent.name, "containers": [container]}});
    let web =
        json!({"name": "c", "image": "sampan/hello-http", "env": [{"name": "GREETING", "value": "Servus"}]});
    create(client, &agents[0], pod("web", &agents[0], web)).await;
    let shell = json!({"name": "c", "image": "sampan/toolbox", "command": ["sleep", "3600"]});
    create(client, &agents[1], pod("shell", &agents[1], shell)).await;
    let url =
        format!("http://{}:8080/", ready(client, &agents[0], "web").await.status.unwrap().pod_ip.unwrap());
    ready(client, &agents[1], "shell").await;
    let pods = Api::<Pod>::default_namespaced(client.clone());
    until("the other pod's page", &agents[1], || async {
        let streams = AttachParams::default().stderr(false);
        let mut process = pods.exec("shell", ["wget", "-qO-", url.as_str()], &streams).await.ok()?;
        let (mut stdout, mut page) = (process.stdout()?, String::new());
        stdout.read_to_string(&mut page).await.ok()?;
        page.contains("Servus").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root and tinyproxy; .ci/deep runs it"]
async fn agents_backups_and_oidc_work_through_tinyproxy() {
    let (lab, directory) = (Lab::new(2), tempfile::tempdir().unwrap());
    lab.part(&[0, 1], true);
    let _proxy = Tinyproxy::start(directory.path(), &lab.outside()).await;
    let proxy = format!("http://me:secret@{}:3128", lab.outside());
    let (services, ca) = (Services::start().await, path(directory.path(), "ca.pem"));
    std::fs::write(&ca, &services.certificate).unwrap();
    let mut server = Machine::server("s1", &["--cluster-init", "--oidc-issuer-url=https://id.test"]);
    server.add_arguments(&["--oidc-client-id=cluster", "--oidc-signing-algs=ES256", "--oidc-ca-file", &ca]);
    server.set_environment(through(&proxy));
    server.start().await;
    forward(address_of(&server)).await;
    let client = server.client().await;

    let agents = [0, 1].map(|number| {
        let namespace = lab.namespace(number);
        assert!(
            Command::new("ip").args(["-n", namespace, "route", "del", "default"]).status().unwrap().success()
        );
        let arguments = ["agent", "--server", "https://fleet.test", "--token", &server.token("agent")];
        let mut agent = Machine::inside(namespace, &format!("edge-{number}"), &arguments);
        agent.set_environment(through(&proxy));
        agent.spawn();
        agent
    });
    for agent in &agents {
        node_ready(&client, agent, "True").await;
    }
    Box::pin(pods_reach_each_other(&client, &agents)).await;

    let review =
        serde_json::from_value(json!({"metadata": {}, "spec": {"token": services.id_token}})).unwrap();
    let review = Api::<TokenReview>::all(client).create(&PostParams::default(), &review).await.unwrap();
    assert_eq!(review.status.unwrap().authenticated, Some(true), "{}", server.errors());

    let mut save = sampan();
    save.envs(through(&proxy)).env_remove("NO_PROXY").env_remove("no_proxy");
    save.args(["snapshot", "save", "s3://bucket/state", "--snapshot-s3-endpoint=https://s3.test"]);
    save.args(["--snapshot-s3-access-key=a", "--snapshot-s3-secret-key=b", "--snapshot-s3-ca", &ca]);
    let output = save.arg("--data-dir").arg(server.data_dir()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(*services.objects.lock(), ["/bucket/state"]);
}
