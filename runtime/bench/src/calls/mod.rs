//! The CPU time of each thing that a guest or a user calls, beside its peer in the same run. sampan's time is that of the node's
//! whole process. The sizes of the inputs are drawn anew for each run, so that nothing is tuned to them.

mod commands;
mod firmware;
mod guests;
mod http;
mod languages;
mod messages;
mod outgoing;

use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use kube::api::Api;
use serde_json::{Value, json};

use crate::node::{BenchError, NodeProcess, create_pod};
use crate::process;
use crate::report::row;

/// A call is repeated until it has taken so much CPU time, which the kernel counts in hundredths of a second, or so much time.
const ENOUGH_CPU: Duration = Duration::from_millis(400);
const ENOUGH_TIME: Duration = Duration::from_secs(5);

/// What is measured, and with which programs.
pub(crate) struct Options<'a> {
    pub(crate) sampan: &'a Path,
    pub(crate) wasmtime: &'a Path,
    /// Only the rows whose names contain one of these; all if there are none.
    pub(crate) only: &'a [String],
}

/// The node under test, and the rows so far.
struct Bench<'a> {
    options: Options<'a>,
    node: NodeProcess,
    client: kube::Client,
    /// The Ingress's ports for HTTP and for HTTPS.
    ingress_ports: [u16; 2],
    work: PathBuf,
    /// The sizes of a small and of a large input, in bytes.
    sizes: [usize; 2],
    rows: Vec<Row>,
}

/// The CPU times of one call, in seconds.
struct Row {
    what: String,
    own: f64,
    peer: f64,
    aim: &'static str,
}

pub(crate) async fn run(options: Options<'_>) -> Result<(), BenchError> {
    let rows = Vec::from_iter(firmware::interface(&options).await?);

    let directory = tempfile::tempdir()?;
    let work = directory.path().to_owned();
    let ingress_ports @ [http, https] = [process::free_address()?.port(), process::free_address()?.port()];
    let (http, https) = (format!("--ingress-http-port={http}"), format!("--ingress-https-port={https}"));
    let arguments = ["--max-pods=250", "--no-logs", &http, &https];
    let mut node = NodeProcess::spawn_with(options.sampan, &work.join("data"), &arguments)?;
    node.wait_ready().await?;
    node.wait_account().await?;
    let client = node.client().await?;
    let sizes = [draw(32..256), draw(32_000..64_000)];
    let mut bench = Bench { options, node, client, ingress_ports, work, sizes, rows };

    guests::wasi(&mut bench).await?;
    guests::interfaces(&mut bench).await?;
    http::handlers(&mut bench).await?;
    outgoing::requests(&mut bench).await?;
    messages::handler(&mut bench).await?;
    commands::run(&mut bench).await?;
    languages::templates(&mut bench).await?;

    bench.rows.sort_by(|one, other| (other.own / other.peer).total_cmp(&(one.own / one.peer)));
    for Row { what, own, peer, aim } in &bench.rows {
        row(what, format!("{:.2} / {:.2} µs = {:.2}", own * 1e6, peer * 1e6, own / peer), aim);
    }
    bench.node.stop()
}

fn draw(range: Range<usize>) -> usize {
    range.start + RandomState::new().hash_one(()) as usize % range.len()
}

fn assemble(text: &str) -> Result<Vec<u8>, BenchError> {
    wat::parse_str(text).map_err(|error| BenchError::Failed(error.to_string()))
}

/// The CPU time of one call, in seconds. `repeat` makes so many, and returns the CPU time of that with its preparations.
async fn per_call(
    mut repeat: impl AsyncFnMut(usize) -> Result<Duration, BenchError>,
) -> Result<f64, BenchError> {
    // The first run may compile the program.
    repeat(1).await?;
    let base = repeat(0).await?;
    let mut count = 4;
    loop {
        let begun = Instant::now();
        let used = repeat(count).await?.saturating_sub(base);
        if used >= ENOUGH_CPU || begun.elapsed() >= ENOUGH_TIME {
            return Ok(used.as_secs_f64() / count as f64);
        }
        count *= if used * 8 < ENOUGH_CPU { 8 } else { 2 };
    }
}

impl Options<'_> {
    fn wants(&self, what: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| what.contains(part))
    }
}

impl Bench<'_> {
    fn wants(&self, what: &str) -> bool {
        self.options.wants(what)
    }

    fn add(&mut self, what: String, own: f64, peer: f64, aim: &'static str) {
        self.rows.push(Row { what, own, peer, aim });
    }

    fn pods(&self) -> Api<Pod> {
        Api::default_namespaced(self.client.clone())
    }

    /// A path in the directory of this run.
    fn path(&self, name: &str) -> String {
        self.work.join(name).display().to_string()
    }

    /// Imports a module of `modules/dist` as the image `bench/NAME`, and returns its path.
    fn import(&self, name: &str) -> Result<String, BenchError> {
        let module = format!("{}/../../modules/dist/{name}.wasm", env!("CARGO_MANIFEST_DIR"));
        process::import_image(
            self.options.sampan,
            &self.work.join("data"),
            &format!("bench/{name}"),
            module.as_ref(),
        )?;
        Ok(module)
    }

    /// A pod with one container, which has the directory `shared` of this run at `/data`.
    fn pod(&self, name: &str, mut container: Value) -> Result<Value, BenchError> {
        std::fs::create_dir_all(self.work.join("shared"))?;
        if let Some(container) = container.as_object_mut() {
            container.insert("name".to_owned(), "c".into());
            container.insert("imagePullPolicy".to_owned(), "IfNotPresent".into());
            container.insert("volumeMounts".to_owned(), json!([{"name": "data", "mountPath": "/data"}]));
        }
        let volume = json!({"name": "data", "hostPath": {"path": self.path("shared")}});
        let spec =
            json!({"terminationGracePeriodSeconds": 0, "containers": [container], "volumes": [volume]});
        Ok(json!({"metadata": {"name": name}, "spec": spec}))
    }

    /// Starts such a pod, and returns the address of its handler.
    async fn start_pod(&self, name: &str, container: Value) -> Result<std::net::SocketAddr, BenchError> {
        create_pod(&self.pods(), self.pod(name, container)?).await?;
        crate::http_load::wait_for_address(&self.pods(), name).await
    }

    /// Creates an object in the default namespace. `api` is the path of its group and version.
    async fn create(&self, api: &str, resource: &str, object: &Value) -> Result<Value, BenchError> {
        let request = ::http::Request::post(format!("{api}/namespaces/default/{resource}"))
            .header("content-type", "application/json")
            .body(object.to_string().into_bytes())
            .map_err(|error| BenchError::Failed(error.to_string()))?;
        Ok(self.client.request(request).await?)
    }

    /// The node's CPU time while it does something.
    fn node_cpu(&self, work: impl FnOnce() -> Result<(), BenchError>) -> Result<Duration, BenchError> {
        let before = self.node.cpu()?;
        work()?;
        Ok(self.node.cpu()? - before)
    }

    /// Runs a command in a pod, and returns its output.
    fn exec(&self, pod: &str, command: &[&str]) -> Result<String, BenchError> {
        let data = self.path("data");
        process::run(
            &self.options.sampan.to_string_lossy(),
            &[&["exec", "-d", &data, pod, "--"], command].concat(),
        )
    }
}
