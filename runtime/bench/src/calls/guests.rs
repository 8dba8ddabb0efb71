//! A guest's calls of WASI beside `wasmtime run`, and those of the node's interfaces beside native SQLite or plain files.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::api::Api;
use kube::runtime::wait::await_condition;
use serde_json::json;

use super::{Bench, per_call};
use crate::node::{BenchError, NodeProcess, create_pod};
use crate::process;

/// The calls of `modules/testguest`: each with its description, whether its size matters, and its aim.
const WASI: [(&str, &str, bool, &str); 9] = [
    ("clock", "reading the clock", false, "1.2"),
    ("write", "a write", true, "1.2"),
    ("read", "a read", true, "1.2"),
    ("create", "a new file", true, "1.2"),
    ("stat", "stat", false, "1.2"),
    ("print", "a line of the log", false, "—"),
    ("compute", "computing", false, "1.2"),
    ("tcp", "a round trip of TCP", true, "—"),
    ("udp", "a round trip of UDP", false, "—"),
];
const VERSIONS: [(&str, &str); 2] = [("testguest-core", "preview 1"), ("testguest", "WASI 0.2")];

/// The calls of `modules/sdkguest`: each with its description, its peer, and its aim.
const INTERFACES: [(&str, &str, Peer, &str); 9] = [
    ("open", "SQLite: open and a query", Peer::Sqlite("open"), "3"),
    ("query", "SQLite: a point query", Peer::Sqlite("query"), "2"),
    ("scan", "SQLite: a result of 100 rows", Peer::Sqlite("scan"), "—"),
    ("commit", "SQLite: a commit", Peer::Sqlite("commit"), "1.5"),
    ("get", "a store's get", Peer::Sqlite("query"), "2"),
    ("set", "a store's set", Peer::Sqlite("commit"), "—"),
    ("fetch", "reading an object", Peer::Files("load"), "—"),
    ("put", "writing an object", Peer::Files("replace"), "—"),
    ("config", "reading a setting", Peer::Files("load"), "—"),
];

/// A call of `native_sqlite.c`, or of the test guest under `wasmtime run`.
#[derive(Clone, Copy)]
enum Peer {
    Sqlite(&'static str),
    Files(&'static str),
}

pub(super) async fn wasi(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let echo = start_echo()?.to_string();
    for (guest, version) in VERSIONS {
        compile(bench, guest)?;
        let container = json!({"image": format!("bench/{guest}"), "command": [guest, "sleep"]});
        start_on_host(bench, guest, container).await?;
        for (call, description, has_sizes, aim) in WASI {
            let is_socket = matches!(call, "tcp" | "udp");
            let place = if is_socket { echo.as_str() } else { "/data" };
            for size in bench.sizes.into_iter().take(if has_sizes { 2 } else { 1 }) {
                let input = if has_sizes { format!(", {size} B") } else { String::new() };
                let what = format!("{description}{input}, {version} / wasmtime run");
                if !bench.wants(&what) || (is_socket && guest == "testguest-core") {
                    continue;
                }
                let own = per_call(async |count| {
                    let arguments = [guest, "repeat", call, &count.to_string(), &size.to_string(), place];
                    if call == "print" {
                        return as_pod(bench, &arguments).await;
                    }
                    bench.node_cpu(|| bench.exec(guest, &arguments).map(drop))
                });
                let own = own.await?;
                let peer =
                    per_call(async |count| in_wasmtime(bench, guest, call, count, size, place)).await?;
                bench.add(what, own, peer, aim);
            }
        }
    }
    Ok(())
}

pub(super) async fn interfaces(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let native = bench.path("native-sqlite");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src/calls/native_sqlite.c");
    process::run("cc", &["-O2", source, "-lsqlite3", "-o", &native])?;
    bench.import("sdkguest")?;
    let variables = [("SAMPAN_STATE_DIR", "/data"), ("SAMPAN_CONFIG_DIR", "/data/config")];
    let variables = variables.map(|(name, value)| json!({"name": name, "value": value}));
    bench
        .start_pod(
            "sdk",
            json!({"image": "bench/sdkguest", "command": ["sdkguest", "stop"], "env": variables}),
        )
        .await?;
    bench.exec("sdk", &["sdkguest", "blob create bench"])?;
    for directory in ["shared/sqlite", "shared/config"] {
        std::fs::create_dir_all(bench.path(directory))?;
    }
    let database = bench.path("shared/sqlite/default.db");
    for size in bench.sizes {
        let in_sqlite = |call, count: usize| {
            process::cpu_of_run(&native, &[call, &count.to_string(), &size.to_string(), &database])
        };
        in_sqlite("fill", 100)?;
        std::fs::write(bench.path("shared/config/value"), vec![b'x'; size])?;
        for (call, description, peer, aim) in INTERFACES {
            let peer_name =
                if matches!(peer, Peer::Sqlite(_)) { "native SQLite" } else { "a file under wasmtime run" };
            let what = format!("{description}, {size} B / {peer_name}");
            if !bench.wants(&what) {
                continue;
            }
            let in_pod =
                |count| match bench.exec("sdk", &["sdkguest", &format!("repeat {call} {count} {size}")])? {
                    output if output == "()\n" => Ok(()),
                    output => Err(BenchError::Failed(output)),
                };
            let own = per_call(async |count| bench.node_cpu(|| in_pod(count))).await?;
            let peer = per_call(async |count| match peer {
                Peer::Sqlite(call) => in_sqlite(call, count),
                Peer::Files(call) => in_wasmtime(bench, "testguest-core", call, count, size, "/data"),
            });
            let peer = peer.await?;
            bench.add(what, own, peer, aim);
        }
    }
    Ok(())
}

/// Compiles a guest for the node and for wasmtime.
fn compile(bench: &Bench<'_>, guest: &str) -> Result<(), BenchError> {
    let module = bench.import(guest)?;
    process::run(&bench.options.wasmtime.to_string_lossy(), &["compile", &module, "-o", &bench.path(guest)])
        .map(drop)
}

/// Starts a pod that reaches the machine's loopback address, as wasmtime does.
async fn start_on_host(
    bench: &Bench<'_>,
    name: &str,
    container: serde_json::Value,
) -> Result<(), BenchError> {
    let mut pod = bench.pod(name, container)?;
    if let Some(spec) = pod.get_mut("spec").and_then(|spec| spec.as_object_mut()) {
        spec.insert("hostNetwork".to_owned(), true.into());
    }
    create_pod(&bench.pods(), pod).await?;
    crate::http_load::wait_for_address(&bench.pods(), name).await.map(drop)
}

/// The node's CPU time for a pod that runs a command, whose output goes to its log.
async fn as_pod(bench: &Bench<'_>, command: &[&str]) -> Result<Duration, BenchError> {
    let image = format!("bench/{}", command.first().unwrap_or(&""));
    let container = json!({"name": "c", "image": image, "imagePullPolicy": "Never", "command": command});
    run_to_end(&bench.node, &bench.pods(), container).await
}

/// A node's CPU time for a pod with this container, until it has succeeded.
pub(super) async fn run_to_end(
    node: &NodeProcess,
    pods: &Api<Pod>,
    container: serde_json::Value,
) -> Result<Duration, BenchError> {
    let name = format!("once-{}", super::draw(0..usize::MAX));
    let spec = json!({"restartPolicy": "Never", "containers": [container]});
    let before = node.cpu()?;
    create_pod(pods, json!({"metadata": {"name": name}, "spec": spec})).await?;
    let has_succeeded =
        |pod: Option<&Pod>| pod.and_then(|pod| pod.status.as_ref()?.phase.as_deref()) == Some("Succeeded");
    let ended = Box::pin(await_condition(pods.clone(), &name, has_succeeded));
    match tokio::time::timeout(Duration::from_secs(120), ended).await {
        Ok(Ok(_)) => Ok(node.cpu()? - before),
        _ => Err(BenchError::Failed(format!("the pod {name} has not succeeded"))),
    }
}

fn in_wasmtime(
    bench: &Bench<'_>,
    guest: &str,
    call: &str,
    count: usize,
    size: usize,
    place: &str,
) -> Result<Duration, BenchError> {
    let script = r#"exec "$0" run --allow-precompiled -Sinherit-network --dir "$1::/data" "$2" repeat $3 >"$1/output""#;
    let wasmtime = bench.options.wasmtime.to_string_lossy();
    let arguments = format!("{call} {count} {size} {place}");
    process::cpu_of_run(
        "sh",
        &["-c", script, &wasmtime, &bench.path("shared"), &bench.path(guest), &arguments],
    )
}

/// Echoes TCP and UDP at one address, until the benchmark ends.
fn start_echo() -> std::io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let socket = UdpSocket::bind(address)?;
    std::thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        for mut stream in listener.incoming().flatten() {
            drop(stream.set_nodelay(true));
            while let Ok(length @ 1..) = stream.read(&mut buffer)
                && stream.write_all(buffer.split_at(length).0).is_ok()
            {}
        }
    });
    std::thread::spawn(move || {
        let mut buffer = [0; 2048];
        while let Ok((length, peer)) = socket.recv_from(&mut buffer) {
            drop(socket.send_to(buffer.split_at(length).0, peer));
        }
    });
    Ok(address)
}
