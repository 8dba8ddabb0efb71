//! The API under load, beside kube-apiserver on etcd: the same requests to one after the other, as JSON.
//!
//! The pods stay pending. sampan's figures include its controllers and scheduler, which follow every pod.

mod connection;
mod peer;

use std::cell::Cell;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::node::{BenchError, NodeProcess};
use crate::process;
use crate::report::{megabytes, millis, percentile, row};
use connection::{Call, Connection};
use peer::Peer;

const CLIENTS: [usize; 3] = [1, 16, 64];
const WATCHERS: usize = 1_000;
/// With fewer, the slowest change alone would be the 99th percentile.
const CHANGES: usize = 1_000;
const LISTS: [(&str, &str); 3] = [
    ("plain", "application/json"),
    ("table", "application/json;as=Table;v=v1;g=meta.k8s.io"),
    ("metadata", "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"),
];
/// How long a server has for its background work before its memory is read.
const SETTLE: Duration = Duration::from_secs(3);

/// Measures sampan, and then the `peer` (kube-apiserver and etcd) if there is one.
pub(crate) fn run(sampan: &Path, peer: Option<(&Path, &Path)>, pods: usize) -> Result<(), BenchError> {
    // The client has one connection. More threads would only contend for its lock, on the server's cores.
    tokio::task::block_in_place(|| {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(compare(sampan, peer, pods))
    })
}

async fn compare(sampan: &Path, peer: Option<(&Path, &Path)>, pods: usize) -> Result<(), BenchError> {
    let directory = tempfile::tempdir()?;
    let node = NodeProcess::control_plane(sampan, directory.path(), &[]).await?;
    let config = node.config().await?;
    Server { name: "sampan", connection: Connection::open(&config).await?, processes: vec![node.id()] }
        .measure(pods)
        .await?;
    // This thread must still close the connection, for which the server waits.
    tokio::task::spawn_blocking(|| node.stop()).await.map_err(std::io::Error::other)??;
    let Some(programs) = peer else { return Ok(()) };
    let (peer, connection) = Peer::start(programs, directory.path(), &config).await?;
    Server { name: "kube-apiserver and etcd", connection, processes: peer.ids() }.measure(pods).await
}

struct Server {
    name: &'static str,
    connection: Connection,
    processes: Vec<u32>,
}

impl Server {
    async fn measure(&self, pods: usize) -> Result<(), BenchError> {
        let (name, empty, tenth) = (self.name, self.resident().await?, pods / 10);
        for (clients, numbers) in CLIENTS.into_iter().zip([0..tenth, tenth..pods / 2, pods / 2..pods]) {
            self.load("create", clients, numbers, |number| Call::post("pods", &pod(number))).await?;
        }
        let cost = self.resident().await?.saturating_sub(empty);
        let measured = format!("{} more than the {} without them", megabytes(cost), megabytes(empty));
        row(&format!("{name}: resident with {pods} pods"), measured, "60 MB for 10,000");
        for clients in CLIENTS {
            self.load("get", clients, 0..pods / 2, |number| Call::get(format!("pods/p{number}"))).await?;
            self.load("patch", clients, 0..tenth, |number| patch(&format!("pods/p{number}"), clients))
                .await?;
            self.load("server-side apply", clients, 0..tenth, |number| apply(number, clients)).await?;
            // Many whole lists at once would take the peer minutes: several clients read a page each, as kubectl does.
            let limit = if clients == 1 { pods } else { pods.min(500) };
            for (form, media_type) in LISTS {
                let list = |_| Call { media_type, ..Call::get(format!("pods?limit={limit}")) };
                self.load(&format!("list of {limit}, {form}"), clients, 0..clients.max(3), list).await?;
            }
        }
        row(&format!("{name}: resident after all that"), megabytes(self.resident().await?), "—");
        self.watch().await
    }

    async fn resident(&self) -> Result<u64, BenchError> {
        tokio::time::sleep(SETTLE).await;
        self.processes.iter().copied().map(process::resident).sum()
    }

    fn cpu(&self) -> Result<Duration, BenchError> {
        self.processes.iter().copied().map(process::cpu).sum()
    }

    /// Makes a call for each of `numbers`, `clients` at a time, and prints a row.
    async fn load(
        &self,
        what: &str,
        clients: usize,
        numbers: Range<usize>,
        call: impl Fn(usize) -> Call,
    ) -> Result<(), BenchError> {
        let (next, cpu, begun) = (Cell::new(numbers.start), self.cpu()?, Instant::now());
        let client = async |_| {
            let mut times = Vec::new();
            while next.get() < numbers.end {
                let (call, sent) = (call(next.replace(next.get() + 1)), Instant::now());
                self.connection.call(call).await?;
                times.push(sent.elapsed());
            }
            Ok::<_, BenchError>(times)
        };
        let mut times = try_join_all((0..clients).map(client)).await?.concat();
        let rate = times.len() as f64 / begun.elapsed().as_secs_f64();
        let each = (self.cpu()? - cpu).as_secs_f64() * 1e3 / times.len() as f64;
        let measured = format!("{rate:.1}/s, {}, {each:.2} ms CPU each", spread(&mut times));
        row(&format!("{}: {what}, {clients} at a time", self.name), measured, "—");
        Ok(())
    }

    /// Prints the time from sending a change of a ConfigMap to its arrival at each watcher.
    async fn watch(&self) -> Result<(), BenchError> {
        self.connection.call(Call::post("configmaps", &json!({"metadata": {"name": "watched"}}))).await?;
        let (arrivals, mut arrived) = mpsc::unbounded_channel();
        let mut watchers = JoinSet::new();
        for _ in 0..WATCHERS {
            let call =
                Call::get("configmaps?watch=true&resourceVersion=0&fieldSelector=metadata.name%3Dwatched");
            let (mut events, arrivals) = (self.connection.send(call).await?, arrivals.clone());
            watchers.spawn(async move {
                while let Some(Ok(frame)) = events.frame().await {
                    if frame.data_ref().is_some_and(|data| data.ends_with(b"\n"))
                        && arrivals.send(Instant::now()).is_err()
                    {
                        return;
                    }
                }
            });
        }
        // The first event is the object as it is.
        delays(&mut arrived, Instant::now()).await?;
        let mut times = Vec::new();
        for change in 0..CHANGES {
            let sent = Instant::now();
            self.connection.call(patch("configmaps/watched", change)).await?;
            times.extend(delays(&mut arrived, sent).await?);
        }
        row(
            &format!("{}: write sent to event seen, {WATCHERS} watchers", self.name),
            spread(&mut times),
            "p99 20 ms",
        );
        Ok(())
    }
}

/// Waits for one event of each watcher; returns how long after `sent` each came.
async fn delays(
    arrived: &mut mpsc::UnboundedReceiver<Instant>,
    sent: Instant,
) -> Result<Vec<Duration>, BenchError> {
    let mut times = Vec::new();
    while times.len() < WATCHERS {
        let more =
            tokio::time::timeout(Duration::from_secs(30), arrived.recv_many(&mut times, WATCHERS)).await;
        more.map_err(|_| BenchError::Failed("a watcher missed an event".to_owned()))?;
    }
    Ok(times.into_iter().map(|at| at - sent).collect())
}

fn spread(times: &mut [Duration]) -> String {
    format!("p50 {}, p99 {}", millis(percentile(times, 0.5)), millis(percentile(times, 0.99)))
}

fn pod(number: usize) -> Value {
    json!({
        "metadata": {"name": format!("p{number}"), "labels": {"app": "web"}},
        "spec": {"schedulerName": "none", "containers": [{
            "name": "web", "image": "sampan/hello-http", "ports": [{"containerPort": 8080}],
            "env": [{"name": "GREETING", "value": "hello"}], "resources": {"requests": {"cpu": "10m"}},
        }]},
    })
}

fn patch(path: &str, value: usize) -> Call {
    let body = json!({"metadata": {"annotations": {"patched": value.to_string()}}});
    Call { method: "PATCH", media_type: "application/strategic-merge-patch+json", ..Call::post(path, &body) }
}

fn apply(number: usize, value: usize) -> Call {
    let body = json!({
        "apiVersion": "v1", "kind": "Pod", "spec": pod(number).get("spec"),
        "metadata": {"name": format!("p{number}"), "annotations": {"applied": value.to_string()}},
    });
    let path = format!("pods/p{number}?fieldManager=bench");
    Call { method: "PATCH", media_type: "application/apply-patch+yaml", ..Call::post(&path, &body) }
}
