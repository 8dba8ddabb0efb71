//! What users call: copying files into a pod, and new connections of `port-forward`.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;

use serde_json::json;
use tokio::process::Command;

use super::{Bench, draw, per_call};
use crate::node::BenchError;
use crate::process;

pub(super) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let pod = bench.start_pod("target", json!({"image": "sampan/hello-http"})).await?;
    let what = "copying about 500 small files into a pod / tar";
    if bench.wants(what) {
        copy(bench, what).await?;
    }
    let what = "a new connection of port-forward / direct";
    if bench.wants(what) {
        forward(bench, what, pod).await?;
    }
    Ok(())
}

/// Unpacks an archive as `kubectl cp` does, with `tar` in the container.
async fn copy(bench: &mut Bench<'_>, what: &str) -> Result<(), BenchError> {
    let [files, archive, data, shared] =
        ["files", "files.tar", "data", "shared"].map(|name| bench.path(name));
    std::fs::create_dir(&files)?;
    for number in 0..draw(400..600) {
        std::fs::write(format!("{files}/{number}"), vec![b'x'; draw(100..4000)])?;
    }
    process::run("tar", &["-cf", &archive, "-C", &bench.path(""), "files"])?;
    let sampan = bench.options.sampan.to_string_lossy();
    let in_pod =
        ["-c", r#""$0" exec -i -d "$1" target -- tar -xmf - -C /data <"$2""#, &sampan, &data, &archive];
    let repeat = |count: usize, unpack: &dyn Fn() -> Result<std::time::Duration, BenchError>| {
        let once = |_| {
            drop(std::fs::remove_dir_all(format!("{shared}/files")));
            unpack()
        };
        (0..count).map(once).sum::<Result<_, BenchError>>()
    };
    let own =
        per_call(async |count| repeat(count, &|| bench.node_cpu(|| process::run("sh", &in_pod).map(drop))))
            .await?;
    let peer = per_call(async |count| {
        repeat(count, &|| process::cpu_of_run("tar", &["-xmf", &archive, "-C", &shared]))
    })
    .await?;
    bench.add(what.to_owned(), own, peer, "3");
    Ok(())
}

/// Counts the time of the node and of the command.
async fn forward(bench: &mut Bench<'_>, what: &str, pod: SocketAddr) -> Result<(), BenchError> {
    let local = process::free_address()?;
    let mut command = Command::new(bench.options.sampan);
    command.args(["port-forward", "-d", &bench.path("data"), "target", &format!("{}:8080", local.port())]);
    let forwarder = process::listening(command.stdout(Stdio::null()).stderr(Stdio::null()), local).await?;
    let forwarder = forwarder.id().unwrap_or(0);
    let through = async |address| {
        per_call(async |count| {
            let before = process::cpu(forwarder)?;
            let node = bench.node_cpu(|| (0..count).try_for_each(|_| request(address)))?;
            Ok(node + process::cpu(forwarder)? - before)
        })
        .await
    };
    let (own, peer) = (through(local).await?, through(pod).await?);
    bench.add(what.to_owned(), own, peer, "3");
    Ok(())
}

fn request(address: SocketAddr) -> Result<(), BenchError> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: bench\r\nconnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    if response.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(BenchError::Failed(response)) }
}
