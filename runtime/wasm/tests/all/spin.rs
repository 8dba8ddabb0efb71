//! Whole Spin applications, imported from a `spin.toml` and run.

use std::fs;
use std::sync::Arc;

use sampan_cri::{ContainerConfig, ContainerId, ContainerRuntime as _, Mount};
use sampan_wasm::artifact::Compiler;
use sampan_wasm::engine::Engines;
use sampan_wasm::{ImageStore, RuntimeConfig, WasmRuntime};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::guests::{get, request};
use super::node::{Node, container, modules};

/// The status with which the relay reports `HTTP-request-denied`.
const DENIED: u16 = 415;

/// An application's directory, and a node for it.
pub(super) struct Application {
    pub node: Node,
    store: ImageStore,
    directory: tempfile::TempDir,
    address: &'static str,
}

impl Application {
    /// Its pod gets this address.
    pub(super) fn new(address: &'static str) -> Self {
        let (directory, engines) = (tempfile::tempdir().unwrap(), Engines::new().unwrap());
        let store =
            ImageStore::open(&directory.path().join("images"), engines.clone(), Compiler::InProcess).unwrap();
        let config =
            RuntimeConfig { tune_host: false, ..RuntimeConfig::new(directory.path().join("runtime")) };
        let node = Node::around(WasmRuntime::new(config, engines, Arc::new(store.clone())).unwrap());
        Self { node, store, directory, address }
    }

    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Adds a guest of `modules/`.
    fn guest(&self, file: &str) {
        self.write(file, fs::read(modules().join(file)).unwrap());
    }

    /// Adds the handler of `text/relay.wat` as `NAME.wasm`; without a host it echoes its request's headers.
    fn relay(&self, name: &str, host: &str) {
        self.write(&format!("{name}.wasm"), wat::parse_str(super::text::relay(host)).unwrap());
    }

    /// Imports a manifest with these triggers and components.
    pub(super) fn import(&self, text: &str) -> ContainerConfig {
        self.write("spin.toml", format!("spin_manifest_version = 2\n[application]\nname = 'app'\n{text}"));
        container(&self.store.library().import("app", self.directory.path()).unwrap().info.id)
    }

    pub(super) async fn start(&self, config: ContainerConfig) -> ContainerId {
        self.node.pod(self.address).await.start(config).await
    }

    /// Requests each path, and checks the status and a part of the response.
    pub(super) async fn check(&self, table: &[(&str, u16, &str)]) {
        for (path, status, part) in table {
            let response = get(&format!("{}:8080", self.address), &request(path)).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{path}: {response}");
            assert!(response.contains(part), "{path}: {response}");
        }
    }
}

/// The component `id` with the module `id.wasm`, and its route.
pub(super) fn routed(id: &str, route: &str, hosts: &[&str]) -> String {
    format!(
        "[[trigger.http]]\nroute = {route}\ncomponent = '{id}'\n\
         [component.{id}]\nsource = '{id}.wasm'\nallowed_outbound_hosts = {hosts:?}\n"
    )
}

/// A server at an address of the pods' range that responds to everything with the status 202.
pub(super) async fn server(address: &str) -> String {
    let listener = TcpListener::bind((address, 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                let Ok(byte) = stream.read_u8().await else { break };
                head.push(byte);
            }
            let _ = stream.write_all(b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n").await;
        }
    });
    address
}

#[tokio::test]
async fn routes_lead_to_components_with_their_own_files_environments_and_headers() {
    let app = Application::new("127.42.83.1");
    app.guest("hello-http.wasm");
    app.relay("echo", "");
    app.write("one/greeting", "Ahoy");
    app.write("one/private", "hidden");
    let text = "trigger.http.base = '/v1'
        [[trigger.http]]
        route = '/one/...'
        [trigger.http.component]
        source = 'hello-http.wasm'
        files = [{ source = 'one', destination = '/etc/config' }]
        exclude_files = ['**/private']
        [[trigger.http]]
        route = '/two'
        component = { source = 'hello-http.wasm', environment = { POD_NAME = 'second' } }
    ";
    app.start(app.import(&format!("{text}{}", routed("echo", "'/users/:id/...'", &[])))).await;
    app.check(&[
        ("/v1/one/x", 200, "Ahoy from WebAssembly\npod: pod\n"),
        ("/v1/two", 200, "Hello from WebAssembly\npod: second\n"),
        ("/v1/two/x", 404, ""),
        ("/one/x", 404, ""),
        ("/v1/users/7/a?b", 200, "spin-path-info: /a\r\n"),
        ("/v1/users/7/a?b", 200, "spin-path-match-id: 7\r\n"),
        ("/v1/users/7/a?b", 200, "spin-full-url: http://pod/v1/users/7/a?b\r\n"),
    ])
    .await;
    assert!(!get("127.42.83.1:8080", &request("/v1/one")).await.contains("hidden"));
}

#[tokio::test]
async fn components_call_each_other_and_other_hosts_only_where_they_are_allowed() {
    let (app, outside) = (Application::new("127.42.83.2"), server("127.42.83.102").await);
    let (mut text, allowed) = (String::new(), format!("http://{outside}"));
    for (id, route) in [("private", "{ private = true }"), ("public", "'/inner'")] {
        app.relay(id, "");
        text += &routed(id, route, &[]);
    }
    for (id, host, hosts) in [
        ("chained", "private.spin.internal", "http://private.spin.internal"),
        ("own", "self", "http://self"),
        ("outside", outside.as_str(), allowed.as_str()),
        ("no-chain", "private.spin.internal", "http://public.spin.internal"),
        ("no-self", "self", allowed.as_str()),
        ("no-outside", outside.as_str(), "http://self"),
    ] {
        app.relay(id, host);
        text += &routed(id, &format!("'/{id}'"), &[hosts]);
    }
    let id = app.start(app.import(&text)).await;
    app.check(&[
        ("/chained", 200, "spin-path-info: /inner\r\n"),
        ("/own", 200, "spin-matched-route: /inner\r\n"),
        ("/outside", 202, ""),
        ("/no-chain", DENIED, ""),
        ("/no-self", DENIED, ""),
        ("/no-outside", DENIED, ""),
        ("/private", 404, ""),
    ])
    .await;
    app.node.logs(&id, |line| line.contains(&allowed) && line.contains("allowed_outbound_hosts")).await;
}

#[tokio::test]
async fn a_component_that_calls_itself_without_end_gets_an_error() {
    // The relay adds the number of the error code `loop-detected` to 400.
    const LOOP_DETECTED: u16 = 436;
    let app = Application::new("127.42.83.7");
    app.relay("again", "self");
    app.start(app.import(&routed("again", "'/inner'", &["http://self"]))).await;
    app.check(&[("/inner", LOOP_DETECTED, "")]).await;
}

#[tokio::test]
async fn a_command_connects_only_to_its_allowed_hosts() {
    let app = Application::new("127.42.83.3");
    let (allowed, other) = (server("127.42.83.103").await, server("127.42.83.103").await);
    app.guest("testguest.wasm");
    let mut config = app.import(&format!(
        "[[trigger.command]]\ncomponent = 'a'\n\
         [component.a]\nsource = 'testguest.wasm'\nallowed_outbound_hosts = ['tcp://{allowed}']\n"
    ));
    config.args =
        format!("tcp-send {allowed} x then tcp-send {other} x").split(' ').map(str::to_owned).collect();
    let id = app.start(config).await;
    assert_eq!(app.node.ended(&id).await.code, 1);
    app.node.logs(&id, |line| line.contains("202 Accepted")).await;
    app.node.logs(&id, |line| line.contains(&format!("may not use \"tcp://{other}\""))).await;
}

#[tokio::test]
async fn a_store_needs_a_permission_and_a_required_variable_a_value() {
    let app = Application::new("127.42.83.4");
    app.guest("spinguest.wasm");
    let mut config = app.import(
        "[variables]
        token = { required = true }
        suffix = { default = '!' }
        [[trigger.http]]
        route = '/a'
        [trigger.http.component]
        source = 'spinguest.wasm'
        key_value_stores = ['default']
        variables = { a = '{{ token }}{{ suffix }}' }
        [[trigger.http]]
        route = '/b'
        component = { source = 'spinguest.wasm', key_value_stores = ['other'] }",
    );
    let (pod, runtime) = (app.node.pod(app.address).await, &app.node.runtime);
    let id = runtime.create_container(&pod.sandbox, config.clone()).await.unwrap();
    let error = runtime.start_container(&id).await.unwrap_err().to_string();
    assert!(error.contains("set SPIN_VARIABLE_TOKEN"), "{error}");

    (config.attempt, config.log_path) = (1, "guest/1.log".into());
    config.env = vec![("SPIN_VARIABLE_TOKEN".into(), "secret".into())];
    let id = pod.start(config).await;
    app.check(&[("/a", 200, r#"secret! true ["a"]"#), ("/b", 200, "AccessDenied")]).await;
    app.node.logs(&id, |line| line.contains("\"default\"; add it to key_value_stores")).await;
}

#[tokio::test]
async fn a_component_gets_only_its_own_variables() {
    let app = Application::new("127.42.83.90");
    app.guest("spinguest.wasm");
    app.guest("testguest-core.wasm");
    app.write("config/filed", "hidden 1");
    let mut config = app.import(
        "[variables]
        filed = { required = true, secret = true }
        named = { required = true }
        token = { required = true }
        usual = { default = 'hidden 2' }
        [[trigger.http]]
        route = '/own'
        component = { source = 'spinguest.wasm', key_value_stores = ['default'], variables = { own = '{{ filed }}, {{ token }}' } }
        [[trigger.http]]
        route = '/...'
        component = { source = 'spinguest.wasm', key_value_stores = ['default'] }
        [[trigger.http]]
        route = '/cgi'
        component = { source = 'testguest-core.wasm' }
        executor = { type = 'wagi', argv = 'cgi print Status: 200 then print then env then read /etc/config/filed' }",
    );
    let variables = [("named", "hidden 3"), ("SPIN_VARIABLE_TOKEN", "hidden 4"), ("SHARED", "shown")];
    config.env = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let host_path = app.directory.path().join("config");
    config.mounts.push(Mount { container_path: "/etc/config".into(), host_path, read_only: true });
    // A store reads the first line of a file with such a name as its key.
    app.write("config/other", "hidden 5\n");
    let host_path = app.directory.path().join("store");
    fs::create_dir(&host_path).unwrap();
    std::os::unix::fs::symlink("/etc/config/other", host_path.join("%%link")).unwrap();
    config.mounts.push(Mount {
        container_path: "/var/lib/keyvalue/default".into(),
        host_path,
        read_only: false,
    });
    app.start(config).await;
    app.check(&[("/own", 200, r#"hidden 1, hidden 4 true ["own"]"#), ("/cgi", 200, "SHARED=shown")]).await;
    app.check(&["/filed", "/named", "/token", "/usual"].map(|path| (path, 200, "Undefined"))).await;
    let seen = get(&format!("{}:8080", app.address), &request("/cgi")).await;
    assert!(!seen.contains("hidden"), "{seen}");
}

#[tokio::test]
async fn a_wagi_command_gets_the_request_and_writes_the_response() {
    let app = Application::new("127.42.83.5");
    app.guest("testguest-core.wasm");
    let text = "[[trigger.http]]
        route = '/cgi/...'
        component = { source = 'testguest-core.wasm' }
        executor = { type = 'wagi', argv = 'cgi print Status: 201 then print then env ${ARGS}' }";
    app.start(app.import(text)).await;
    app.check(&[
        ("/cgi/a/b?PATH_INFO", 201, "\r\n\r\n/a/b\n"),
        ("/cgi?REQUEST_METHOD", 201, "\r\n\r\nGET\n"),
    ])
    .await;
}

#[tokio::test]
async fn an_invalid_route_is_named_at_the_start() {
    let app = Application::new("127.42.83.8");
    let config = app.import("[[trigger.http]]\nroute = '/*/old'\nstatic_response = { status_code = 410 }");
    let (pod, runtime) = (app.node.pod(app.address).await, &app.node.runtime);
    let id = runtime.create_container(&pod.sandbox, config).await.unwrap();
    let error = runtime.start_container(&id).await.unwrap_err().to_string();
    assert!(error.contains(r#"invalid route "/*/old": a wildcard must be at the end"#), "{error}");
}

#[tokio::test]
async fn static_responses_need_no_component() {
    let app = Application::new("127.42.83.6");
    let text = "[[trigger.http]]
        route = '/...'
        static_response = { status_code = 404, body = 'not here' }
        [[trigger.http]]
        route = '/old'
        static_response = { status_code = 302, headers = { location = '/größe' } }";
    app.start(app.import(text)).await;
    app.check(&[("/old", 302, "location: /größe\r\n"), ("/other", 404, "not here")]).await;
}
