//! Diagnosis from afar: support bundles, and the export by OTLP.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Api, DeleteParams, ListParams, LogParams};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::agents::{create, until};
use crate::machine::{Machine, first};
use crate::unattended::{gateway, script};

/// Where secrets are planted; see [`planted`].
const PLACES: [&str; 9] =
    ["secret", "config", "env", "argument", "url", "registry", "annotation", "variable", "name"];

fn planted(place: &str) -> String {
    // This one must be valid in the names of objects.
    if place == "name" { "zq7name9xk2".to_owned() } else { format!("Zq7{place}9xK2") }
}

/// Creates an object, as soon as the namespace exists.
async fn post(client: &kube::Client, machine: &Machine, plural: &str, object: &Value) {
    until(plural, machine, || async {
        let request = http::Request::post(format!("/api/v1/namespaces/default/{plural}"));
        let request =
            request.header("content-type", "application/json").body(object.to_string().into_bytes());
        client.request_text(request.unwrap()).await.ok()
    })
    .await;
}

async fn wait_for_log(client: &kube::Client, machine: &Machine, pod: &str, wanted: &str) -> String {
    let pods = Api::<Pod>::default_namespaced(client.clone());
    until("the log", machine, || async {
        pods.logs(pod, &LogParams::default()).await.ok().filter(|log| log.contains(wanted))
    })
    .await
}

/// Gives a machine that has not started yet secrets in its settings.
fn plant_settings(machine: &mut Machine) {
    let file = machine.data_dir().with_file_name("registries.yaml");
    let (password, url) = (planted("registry"), planted("url"));
    std::fs::write(
        &file,
        format!("configs:\n  registry.example.com:\n    auth: {{username: me, password: {password}}}\n"),
    )
    .unwrap();
    machine.add_arguments(&["--private-registry", file.to_str().unwrap()]);
    machine.add_arguments(&["--node-label", &format!("site={}", planted("secret"))]);
    machine.set_environment(vec![
        ("HTTPS_PROXY", format!("http://me:{url}@127.0.0.1:0").into()),
        ("OTEL_EXPORTER_OTLP_HEADERS", format!("api-key={}", planted("variable")).into()),
    ]);
}

/// Runs a pod that prints all its secrets; returns its service account's token.
async fn plant_objects(client: &kube::Client, node: &Machine) -> String {
    let mut pod = script(
        "leaky",
        &format!(
            "echo $A $B $C; echo mqtt://me:{}@broker --password={} {}; echo $(cat {}); echo harmless; sleep 9999",
            planted("url"),
            planted("argument"),
            STANDARD_NO_PAD.encode(planted("secret")),
            "/var/run/secrets/kubernetes.io/serviceaccount/token",
        ),
    );
    pod["metadata"]["annotations"] = json!({"note": planted("annotation")});
    pod["metadata"]["labels"] = json!({planted("secret"): planted("config")});
    pod["spec"]["containers"][0]["name"] = planted("name").into();
    pod["spec"]["containers"][0]["env"] = json!([
        {"name": "A", "valueFrom": {"secretKeyRef": {"name": "keys", "key": "name"}}},
        {"name": "B", "valueFrom": {"configMapKeyRef": {"name": "words", "key": "name"}}},
        {"name": "C", "value": planted("env")},
    ]);
    let applied = json!({"kubectl.kubernetes.io/last-applied-configuration": planted("secret")});
    let secret = json!({"metadata": {"name": "keys", "annotations": applied}, "stringData": {"name": planted("secret"), "other": planted("name")}});
    post(
        client,
        node,
        "configmaps",
        &json!({"metadata": {"name": "words"}, "data": {"name": planted("config")}}),
    )
    .await;
    post(client, node, "secrets", &secret).await;
    create(client, node, pod).await;
    let event = json!({"metadata": {"name": planted("name")}, "reason": planted("secret"), "message": planted("env"),
        "involvedObject": {"kind": "Pod", "namespace": "default", "name": "leaky"}});
    post(client, node, "events", &event).await;
    std::fs::write(node.data_dir().join(planted("secret")), "").unwrap();
    let log = wait_for_log(client, node, "leaky", "harmless").await;
    assert!(log.contains(&planted("secret")), "{log}");
    log.lines().find(|line| line.starts_with("eyJ")).unwrap().to_owned()
}

/// Makes a bundle, and checks that it has no secret; returns its files.
fn bundle(machine: &Machine, tokens: &[&str]) -> BTreeMap<String, String> {
    let files = bundle_files(machine);
    assert_no_secrets(&files, tokens);
    files
}

fn bundle_files(machine: &Machine) -> BTreeMap<String, String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("bundle.tar.gz");
    machine.ok(&["support-bundle", "--output", path.to_str().unwrap()]);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1, "temporary files are removed");
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(std::fs::File::open(path).unwrap()));
    let mut files = BTreeMap::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let name = entry.path().unwrap().strip_prefix("sampan-support").unwrap().display().to_string();
        files.insert(name, std::io::read_to_string(&mut entry).unwrap());
    }
    for (name, text) in files.iter().filter(|(name, _)| name.starts_with("state/") || *name == "bundle.json")
    {
        assert!(serde_json::from_str::<Value>(text).is_ok(), "{name}");
    }
    files
}

fn assert_no_secrets(files: &BTreeMap<String, String>, tokens: &[&str]) {
    let secrets = PLACES.map(planted).into_iter().chain(tokens.iter().map(ToString::to_string));
    for secret in secrets.chain(["PRIVATE KEY".to_owned()]) {
        for (name, text) in files {
            assert!(!name.contains(&secret), "{name}");
            assert!(
                !text.contains(&secret) && !text.contains(&STANDARD_NO_PAD.encode(&secret)),
                "{secret} in {name}"
            );
        }
    }
}

fn assert_complete(files: &BTreeMap<String, String>, source: &str) {
    let missing = &files["not-collected.txt"];
    for (part, wanted) in [
        ("state/pods.json", format!("\"source\":\"{source}\"").as_str()),
        ("state/pods.json", "leaky"),
        ("logs/pods/default_leaky_", "harmless"),
        ("logs/sampan.log", "INFO"),
        ("logs/events.json", "Started"),
        ("machine/system.txt", "MemTotal"),
        ("bundle.json", "registry.example.com"),
        ("check.txt", "kernel"),
    ] {
        let found = files.iter().any(|(name, text)| name.starts_with(part) && text.contains(wanted));
        assert!(found, "{wanted} is not in {part}; not collected: {missing}");
    }
}

fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                contents(&path)
            } else {
                BTreeMap::from([(path.clone(), std::fs::read(path).unwrap())])
            }
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_servers_bundle_has_no_secret_whether_it_runs_or_is_down() {
    let mut server = gateway(&[]);
    plant_settings(&mut server);
    server.start().await;
    let token = plant_objects(&server.client().await, &server).await;
    let files = bundle(&server, &[&token]);
    assert_complete(&files, "API");
    assert!(files["state/events.json"].contains("Scheduled"));

    server.kill();
    let before = contents(&server.data_dir().join("db"));
    let files = bundle(&server, &[&token]);
    assert_complete(&files, "database");
    assert!(files["not-collected.txt"].contains("API: "));
    assert!(before == contents(&server.data_dir().join("db")), "the database was changed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes more than 15 s"]
async fn the_bundle_of_an_agent_that_hangs_comes_from_its_mirror() {
    let server = first(&[]).await;
    let (client, url, join_token) = (server.client().await, server.url(), server.token("agent"));
    let mut agent = Machine::agent("a1", &["--node-ip=127.0.0.1", "--server", &url, "--token", &join_token]);
    plant_settings(&mut agent);
    agent.spawn();
    let token = plant_objects(&client, &agent).await;
    let process: Value =
        serde_json::from_slice(&std::fs::read(agent.data_dir().join("logs/process.json")).unwrap()).unwrap();
    let pid = rustix::process::Pid::from_raw(process["pid"].as_i64().unwrap().try_into().unwrap()).unwrap();
    let files = until("the mirror has the pod", &agent, || async {
        rustix::process::kill_process(pid, rustix::process::Signal::STOP).unwrap();
        let files = bundle_files(&agent);
        rustix::process::kill_process(pid, rustix::process::Signal::CONT).unwrap();
        files.keys().any(|name| name.starts_with("logs/pods/")).then_some(files)
    })
    .await;
    // Before the mirror has the pod's Secret, nothing tells that the node's label has the same value.
    assert_no_secrets(&files, &[&token, join_token.rsplit('.').next().unwrap()]);
    assert_complete(&files, "mirror");
    assert!(files["not-collected.txt"].contains("API: no response"));
}

/// A receiver of OTLP's JSON.
#[derive(Default)]
struct Receiver {
    is_up: AtomicBool,
    accepted: Mutex<String>,
}

impl Receiver {
    fn start() -> (Arc<Self>, String) {
        let (receiver, listener) = (Arc::new(Self::default()), TcpListener::bind("127.0.0.1:0").unwrap());
        let (serving, url) = (Arc::clone(&receiver), format!("http://{}", listener.local_addr().unwrap()));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                serving.serve(&stream);
            }
        });
        (receiver, url)
    }

    fn serve(&self, stream: &TcpStream) -> Option<()> {
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") {
            reader.read_line(&mut head).ok().filter(|count| *count > 0)?;
        }
        let mut body =
            vec![0; head.lines().find_map(|line| line.strip_prefix("content-length: "))?.parse().ok()?];
        reader.read_exact(&mut body).ok()?;
        let status = if self.is_up.load(Ordering::Relaxed) { 200 } else { 503 };
        if status == 200 {
            self.accepted.lock().push_str(&String::from_utf8_lossy(&body));
        }
        write!(reader.get_mut(), "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").ok()
    }

    fn count(&self, string: &str) -> usize {
        self.accepted.lock().matches(&format!("\"{string}\"")).count()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_export_catches_up_on_a_pod_that_was_deleted_before_a_restart() {
    let (receiver, url) = Receiver::start();
    let mut server = gateway(&["--otlp-daily-limit", "100Mi"]);
    let variables = |protocol: &str| {
        vec![
            ("OTEL_EXPORTER_OTLP_ENDPOINT", url.clone().into()),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", protocol.into()),
            ("OTEL_METRIC_EXPORT_INTERVAL", "200".into()),
            ("OTEL_BLRP_SCHEDULE_DELAY", "100".into()),
        ]
    };
    server.set_environment(variables("grpc"));
    server.start().await;
    assert!(server.errors().contains("is not supported"), "{}", server.errors());
    server.stop();
    server.set_environment(variables("http/json"));
    server.start().await;
    let client = server.client().await;
    create(&client, &server, script("talker", "echo offline-line; sleep 9999")).await;
    wait_for_log(&client, &server, "talker", "offline-line").await;
    let object = json!({"kind": "Pod", "namespace": "default", "name": "talker"});
    post(
        &client,
        &server,
        "events",
        &json!({"metadata": {"name": "e"}, "involvedObject": object, "reason": "OfAnOperator"}),
    )
    .await;
    Api::<Pod>::default_namespaced(client).delete("talker", &DeleteParams::default()).await.unwrap();
    let logs = server.data_dir().join("kubelet/logs");
    until("the pod's logs are removed", &server, || async {
        std::fs::read_dir(&logs).unwrap().next().is_none().then_some(())
    })
    .await;
    server.stop();

    receiver.is_up.store(true, Ordering::Relaxed);
    server.start().await;
    let once = ["offline-line", "Started", "Scheduled", "OfAnOperator"];
    for wanted in once.into_iter().chain(["k8s.node.memory.usage", "k8s.container.name", "service.version"]) {
        until(wanted, &server, || async { (receiver.count(wanted) > 0).then_some(()) }).await;
    }
    server.stop();
    assert_eq!(once.map(|wanted| receiver.count(wanted)), [1; 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_with_an_id_exports_steady_lines_at_once_under_its_whole_name() {
    let ((receiver, endpoint), server) = (Receiver::start(), first(&["--disable-agent"]).await);
    receiver.is_up.store(true, Ordering::Relaxed);
    let (url, token) = (server.url(), server.ok(&["token", "create", "--with-node-id"]));
    let mut agent = Machine::agent("gw", &["--node-ip=127.0.0.1", "--server", &url, "--token", token.trim()]);
    agent.add_arguments(&["--container-log-flush-interval=24h"]);
    agent.set_environment(vec![
        ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.into()),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json".into()),
        ("OTEL_BLRP_SCHEDULE_DELAY", "200".into()),
    ]);
    agent.spawn();
    let client = server.client().await;
    let nodes = Api::<Node>::all(client.clone());
    let name = until("the node", &agent, || async {
        nodes.list(&ListParams::default()).await.ok()?.items.pop()?.metadata.name
    })
    .await;
    assert!(name.starts_with("gw-"), "{name}");
    let mut pod = script("talker", "for i in $(seq 40); do echo line-$i; sleep 0.01; done; sleep 9999");
    pod["spec"]["nodeName"] = name.as_str().into();
    post(&client, &agent, "pods", &pod).await;
    until("the last line", &agent, || async { (receiver.count("line-40") > 0).then_some(()) }).await;
    let accepted = receiver.accepted.lock().clone();
    let (before, _) = accepted.split_once("\"line-40\"").unwrap();
    let (_, node) = before.rsplit_once("k8s.node.name").unwrap();
    assert!(node.contains(&name), "{node}");
    agent.stop();
    assert!(
        bundle(&agent, &[])["state/pods.json"].contains("talker"),
        "the mirror is found by the node's name"
    );
}
