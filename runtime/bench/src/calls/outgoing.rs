//! A script's outgoing requests to HAProxy, with and without TLS: beside curl, and after bursts to other servers.

use std::net::SocketAddr;

use serde_json::json;

use super::http::{await_response, get, own_address, start_haproxy};
use super::{Bench, per_call};
use crate::node::BenchError;
use crate::process;

/// A script that sends requests one after the other, or at once.
const CLIENT: &str = r#"export async function http(request) {
  const [, how, count, scheme, to] = new URL(request.url).pathname.split("/");
  const call = async () => (await fetch(`${scheme}://${to}/`)).text();
  if (how === "burst") await Promise.all(Array.from({ length: Number(count) }, call));
  else for (let done = 0; done < Number(count); done++) await call();
  return new Response("done");
}"#;
/// The most requests that a script has under way. Two such bursts fill a container's pool of idle connections.
const BURST: usize = 8;

pub(super) async fn requests(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let address = own_address(bench).await?.to_string();
    let identity = rcgen::generate_simple_self_signed([address])
        .map_err(|error| BenchError::Failed(error.to_string()))?;
    std::fs::create_dir_all(bench.path("shared/scripts"))?;
    std::fs::write(bench.path("shared/scripts/main.js"), CLIENT)?;
    std::fs::write(bench.path("shared/server.crt"), identity.cert.pem())?;
    std::fs::write(bench.path("server.pem"), identity.cert.pem() + &identity.signing_key.serialize_pem())?;

    measure(bench, "http", "").await?;
    // With HTTP/2, a burst would take a single connection.
    let tls = format!("ssl crt {} alpn http/1.1", bench.path("server.pem"));
    measure(bench, "https", &tls).await
}

/// Adds the rows of a scheme. `listener` has HAProxy's options for it.
async fn measure(bench: &mut Bench<'_>, scheme: &str, listener: &str) -> Result<(), BenchError> {
    let beside_curl = format!("a script's outgoing request, {scheme} / curl");
    let after_bursts = format!("a script's outgoing request, {scheme}, after bursts / before them");
    if !bench.wants(&beside_curl) && !bench.wants(&after_bursts) {
        return Ok(());
    }
    let response = "http-request return status 200 content-type text/plain string ok";
    let start_server = async || start_haproxy(bench, "http", listener, response).await;
    let (_first, first) = start_server().await?;
    let (_second, second) = start_server().await?;
    let others = [start_server().await?, start_server().await?];

    let container = json!({"image": "sampan/js", "ports": [{"containerPort": 8080}], "args": ["/data/scripts/main.js"],
        "env": [{"name": "SSL_CERT_FILE", "value": "/data/server.crt"}]});
    let client = bench.start_pod(&format!("{scheme}-client"), container).await?;
    let url =
        |how: &str, count: usize, to: SocketAddr| format!("http://{client}/{how}/{count}/{scheme}/{to}");
    await_response(&url("row", 0, first)).await?;
    let in_a_row = async |to| per_call(async |count| bench.node_cpu(|| get(&url("row", count, to)))).await;

    let before = in_a_row(first).await?;
    for (_, other) in &others {
        get(&url("burst", BURST, *other))?;
    }
    let after = in_a_row(second).await?;

    let certificate = bench.path("shared/server.crt");
    let curl = per_call(async |count| {
        // curl expands the range, and keeps its connection.
        let urls = format!("{scheme}://{first}/?[0-{count}]");
        let options = ["--silent", "--show-error", "--fail", "--fail-early", "--noproxy", "*"];
        process::cpu_of_run("curl", &[&options[..], &["--cacert", &certificate, &urls]].concat())
    });
    let curl = curl.await?;
    bench.add(beside_curl, before, curl, "—");
    bench.add(after_bursts, after, before, "1.1");
    Ok(())
}
