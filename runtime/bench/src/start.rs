//! The time from a process's start to its node being Ready, without and with earlier state; and the time for which a
//! restart interrupts an HTTP pod.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use serde_json::json;

use crate::http_load::wait_for_address;
use crate::node::{BenchError, NodeProcess, create_http_pod, create_pod};
use crate::report::{megabytes, millis, percentile, row};

const ROUNDS: usize = 5;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const VOLUME_BYTES: usize = 100_000_000;
/// How long the slow pod beside the HTTP pod takes to stop.
const SLOW_STOP: Duration = Duration::from_secs(5);

pub(crate) async fn run(sampan: &Path) -> Result<(), BenchError> {
    let mut fresh = Vec::new();
    let mut again = Vec::new();
    let mut throwaway = Vec::new();
    for _ in 0..ROUNDS {
        let directory = tempfile::tempdir()?;
        let data = directory.path().join("data");
        fresh.push(time(sampan, &data).await?);
        again.push(time(sampan, &data).await?);
        throwaway.push(time_command(Command::new(sampan).args(["dev", "--", "true"]))?);
    }
    row("empty directory to node Ready, median of 5", millis(percentile(&mut fresh, 0.5)), "1 s");
    row("restart with state to node Ready, median of 5", millis(percentile(&mut again, 0.5)), "0.5 s");
    row("`sampan dev -- true`, median of 5", millis(percentile(&mut throwaway, 0.5)), "0.2 s");
    row(
        "an HTTP pod is away during a restart, beside a pod that stops in 5 s",
        millis(outage(sampan).await?),
        "1 s",
    );
    let (small, _) = restart_with_volume(sampan, 1).await?;
    let (large, hashing) = restart_with_volume(sampan, VOLUME_BYTES).await?;
    row("restart to a response of a pod with an image volume of 1 byte", millis(small), "—");
    row("the same with 100 MB, which are checked", millis(large), "—");
    row("`sha256sum` of these 100 MB", millis(hashing), "—");
    row("stripped binary", megabytes(std::fs::metadata(sampan)?.len()), "60 MB");
    Ok(())
}

async fn time(sampan: &Path, data: &Path) -> Result<Duration, BenchError> {
    let begin = Instant::now();
    let mut node = NodeProcess::spawn(sampan, data, 250)?;
    node.wait_ready().await?;
    let took = begin.elapsed();
    node.stop()?;
    Ok(took)
}

/// The time that a command takes, which must succeed.
fn time_command(command: &mut Command) -> Result<Duration, BenchError> {
    let begin = Instant::now();
    let output = command.output()?;
    if !output.status.success() {
        return Err(BenchError::Failed(String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    Ok(begin.elapsed())
}

/// The longest time between two responses of an HTTP pod while its node is restarted.
async fn outage(sampan: &Path) -> Result<Duration, BenchError> {
    let directory = tempfile::tempdir()?;
    let data = directory.path().join("data");
    let node = NodeProcess::ready(sampan, &data, 250).await?;
    let pods = Api::<Pod>::default_namespaced(node.client().await?);
    let hook = json!({"preStop": {"sleep": {"seconds": SLOW_STOP.as_secs()}}});
    let slow = json!({"name": "c", "image": "sampan/hello-http", "lifecycle": hook});
    create_pod(&pods, json!({"metadata": {"name": "slow"}, "spec": {"containers": [slow]}})).await?;
    create_http_pod(&pods, "web").await?;
    wait_for_address(&pods, "slow").await?;
    let address = wait_for_address(&pods, "web").await?;
    let watching = std::thread::spawn(move || longest_silence(address, SLOW_STOP * 2));
    node.stop()?;
    let node = NodeProcess::spawn(sampan, &data, 250)?;
    let silence = watching.join().map_err(|_| BenchError::Failed("the HTTP client panicked".to_owned()));
    node.stop()?;
    silence
}

/// The time from a node's restart to the first response of a pod whose image volume has so many bytes; and the time that
/// `sha256sum` takes for them.
async fn restart_with_volume(sampan: &Path, bytes: usize) -> Result<(Duration, Duration), BenchError> {
    let directory = tempfile::tempdir()?;
    let (data, file) = (directory.path().join("data"), directory.path().join("weights"));
    std::fs::write(&file, vec![1; bytes])?;
    let node = NodeProcess::ready(sampan, &data, 250).await?;
    let import = ["image", "import", "--volume", "bench/weights:1"];
    time_command(Command::new(sampan).args(import).arg(&file).arg("--data-dir").arg(&data))?;
    let pods = Api::<Pod>::default_namespaced(node.client().await?);
    let volume = json!({"name": "v", "image": {"reference": "bench/weights:1"}});
    let container = json!({"name": "c", "image": "sampan/hello-http", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let spec = json!({"containers": [container], "volumes": [volume]});
    create_pod(&pods, json!({"metadata": {"name": "web"}, "spec": spec})).await?;
    let address = wait_for_address(&pods, "web").await?;
    node.stop()?;

    let begin = Instant::now();
    let node = NodeProcess::spawn(sampan, &data, 250)?;
    // A connection from before the pod has its address may never be answered.
    while !responds(address, Duration::from_millis(200)).unwrap_or(false) {
        if begin.elapsed() > RESPONSE_TIMEOUT {
            return Err(BenchError::Failed("the pod does not respond after the restart".to_owned()));
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let took = begin.elapsed();
    node.stop()?;
    Ok((took, time_command(Command::new("sha256sum").arg(&file))?))
}

fn responds(address: SocketAddr, timeout: Duration) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_millis(20))?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(response.starts_with(b"HTTP/1.1 200"))
}

fn longest_silence(address: SocketAddr, watched: Duration) -> Duration {
    let (begin, mut last, mut longest) = (Instant::now(), Instant::now(), Duration::ZERO);
    while begin.elapsed() < watched {
        let answered = responds(address, watched).unwrap_or(false);
        longest = longest.max(last.elapsed());
        if answered {
            last = Instant::now();
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    longest
}
