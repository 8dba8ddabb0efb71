//! The order in which a bundle is collected.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use kube::config::{KubeConfigOptions, Kubeconfig};
use sampan_kubelet::paths::Paths;
use sampan_store::DurableConfig;
use sampan_util::error::chain;
use serde_json::json;
use tokio::runtime::Runtime;

use crate::archive::{Archive, Content, MissingParts};
use crate::mask::Masker;
use crate::process::Process;
use crate::sources::{Api, Database, Failure, NodeMirror, Source};
use crate::state::{self, SecretCoverage};
use crate::{logs, machine};

/// The responses of the API that are kept besides lists, by their files.
const RESPONSES: [(&str, &str); 3] = [
    ("api/version.json", "/version"),
    ("api/readyz.txt", "/readyz?verbose"),
    ("api/metrics.txt", "/metrics"),
];

/// What a bundle is made from, and its limits.
pub struct Request {
    /// The data directory of the server or agent.
    pub data_dir: PathBuf,
    /// The configuration of the store in it, which may not exist.
    pub store: DurableConfig,
    /// A kubeconfig for the API on this machine, or why there is none.
    pub kubeconfig: Result<String, String>,
    /// The problems that the running service knows, or why they are unknown.
    pub problems: Result<Vec<serde_json::Value>, String>,
    /// The node's name, for a data directory that does not record it.
    pub node: String,
    /// The configuration file and the file of registries, as the installed service names them.
    pub service_files: Vec<PathBuf>,
    /// A directory for temporary files.
    pub scratch: PathBuf,
    /// The size limit of the content before compression, in bytes.
    pub max_size: u64,
    /// The time after which no more is collected.
    pub timeout: Duration,
}

/// Why there is no bundle.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The archive cannot be written, or a thread cannot start.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The patterns of credentials cannot be compiled.
    #[error("failed to prepare the masking of secrets")]
    Mask(#[from] regex::Error),
}

/// Writes a bundle to `file` as tar.gz. Returns the parts that are missing, each with the reason. Blocks.
///
/// # Errors
/// See [`Error`].
pub fn write(request: &Request, file: File) -> Result<Vec<String>, Error> {
    let start = Instant::now();
    let (mut masker, mut missing) = (Masker::new()?, MissingParts::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let own_logs = request.data_dir.join("logs");
    let mut process = Process::read(&own_logs).unwrap_or_default();
    if process.node.is_empty() {
        process.node.clone_from(&request.node);
        process.log_roots = Paths::new(&request.data_dir.join("kubelet")).all_logs().collect();
    }
    // A running node that sees its logs listed gives the short ones their files, which are read last.
    for root in &process.log_roots {
        drop(std::fs::read_dir(root).map(Iterator::count));
    }
    let settings = machine::settings(&mut missing, request, &process, &mut masker);
    // Objects get half of the time, so that a large cluster leaves some for the logs.
    let objects_deadline = start + request.timeout / 2;
    let cluster = Cluster::open(&mut missing, request, &process, &runtime, objects_deadline);
    let coverage = SecretCoverage::learn(&cluster.sources(), &mut masker, objects_deadline);

    let mut archive = Archive::new(file, masker, missing, request.max_size, start + request.timeout);
    let version = env!("CARGO_PKG_VERSION");
    let about =
        json!({"version": version, "created": jiff::Timestamp::now().to_string(), "settings": settings});
    archive.add("bundle.json", Content::Json(about));
    match &request.problems {
        Ok(problems) => archive.add("problems.json", Content::Json(coverage.redact_problems(problems))),
        Err(why) => archive.skip("problems.json", why),
    }
    cluster.write(&mut archive, &coverage, objects_deadline);
    logs::write_own(&mut archive, &own_logs, &process, &coverage);
    machine::write(&mut archive, request, &process);
    machine::check(&mut archive, request);
    if process.running().is_none() && request.data_dir.join("kubelet/journal").exists() {
        archive.skip(
            "the short logs of successful Jobs",
            "they are in the journal, which only a running node reads",
        );
    }
    logs::write_pods(&mut archive, &process.log_roots, &coverage);
    runtime.shutdown_background();
    Ok(archive.finish()?)
}

/// The places from which this machine can read the cluster's objects.
struct Cluster<'a> {
    api: Option<Api<'a>>,
    database: Option<Database<'a>>,
    mirror: Option<NodeMirror>,
}

impl<'a> Cluster<'a> {
    fn open(
        missing: &mut MissingParts,
        request: &Request,
        process: &Process,
        runtime: &'a Runtime,
        deadline: Instant,
    ) -> Self {
        let api = opened(missing, "API", connect(request, runtime));
        // A server without a quorum responds, but not with objects.
        let serves =
            |api: &Api<'_>| api.get("/api/v1/secrets?limit=1").is_ok_and(|(status, _)| status.is_success());
        let database = (request.store.dir.exists() && !api.as_ref().is_some_and(serves))
            .then(|| Database::open(runtime, request.store.clone(), &request.scratch, deadline))
            .and_then(|database| opened(missing, "database", database));
        let agent = request.data_dir.join("agent");
        let mirror = (agent.join("mirror").exists() || !request.store.dir.exists())
            .then(|| NodeMirror::open(&agent, &process.node))
            .and_then(|mirror| opened(missing, "mirror", mirror));
        Self { api, database, mirror }
    }

    fn sources(&self) -> Vec<&dyn Source> {
        let mut sources: Vec<&dyn Source> = Vec::new();
        sources.extend(self.api.iter().map(|api| api as &dyn Source));
        sources.extend(self.database.iter().map(|database| database as &dyn Source));
        sources.extend(self.mirror.iter().map(|mirror| mirror as &dyn Source));
        sources
    }

    fn write(self, archive: &mut Archive, coverage: &SecretCoverage, deadline: Instant) {
        state::write(archive, &self.sources(), coverage, deadline);
        let Some(api) = &self.api else { return };
        for (name, path) in RESPONSES {
            let body = api.get(path).map(|(_, body)| body).map_err(|error| io::Error::other(chain(&*error)));
            archive.add_text(name, body);
        }
    }
}

fn opened<T>(missing: &mut MissingParts, name: &str, source: Result<T, Failure>) -> Option<T> {
    source.inspect_err(|error| missing.add(name, &chain(&**error))).ok()
}

/// The API on this machine, if it responds.
fn connect<'a>(request: &Request, runtime: &'a Runtime) -> Result<Api<'a>, Failure> {
    // The parser's message would quote the file.
    let kubeconfig =
        Kubeconfig::from_yaml(&request.kubeconfig.clone()?).map_err(|_| "its kubeconfig is damaged")?;
    let client = runtime.block_on(Box::pin(async {
        let mut config =
            kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
        config.proxy_url = None;
        config.default_retry = false;
        Ok::<_, Failure>(kube::Client::try_from(config)?)
    }))?;
    let api = Api { runtime, client, hangs: false.into() };
    api.get("/version")?;
    Ok(api)
}
