//! What a server or an agent does so that it can be diagnosed from afar: it keeps the end of its log and its events for
//! support bundles, and exports by OTLP if the environment names an endpoint.
//!
//! Like the log, this belongs to the process. In a program that embeds sampan none of it runs: the variables are that
//! program's.

mod log_file;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use sampan_apiserver::{ApiServer, UserInfo};
use sampan_client::event_tap::{self, Tap};
use sampan_kubelet::paths::{Paths, remove_tree};
use sampan_kubelet::{Kubelet, LogStorage, unsent_logs};
use sampan_meter::Meter;
use sampan_support::{EVENT_LOG, OWN_LOG, Process};
use sampan_telemetry::{Config, Exporter, Options, Telemetry};
use sampan_trace::Tracing;
use tokio::sync::watch;

use crate::components::Components;
use crate::supervisor::Supervisor;
use log_file::LogFile;
use sampan_base::error::CommandError;
use sampan_config::settings::NodeSettings;

const STOP_TIMEOUT: Duration = Duration::from_secs(1);

static LOG: LogFile = LogFile::new();
static EVENTS: LogFile = LogFile::new();
/// The lock on the directory of the files.
static LOCK: OnceLock<std::fs::File> = OnceLock::new();
static TELEMETRY: OnceLock<Telemetry> = OnceLock::new();
/// The pause between two exports of logs, if they are exported.
static LOG_DELAY: OnceLock<Duration> = OnceLock::new();
static EXPORTER: Mutex<Option<Exporter>> = Mutex::new(None);

/// Takes a formatted message of the log. Nothing that this calls may log.
pub(crate) fn record_log(message: &str) {
    LOG.append(message);
    if let Some(telemetry) = TELEMETRY.get() {
        telemetry.own_log(message);
    }
}

/// Begins, once the data directory exists.
pub(crate) fn start(settings: &NodeSettings, supervisor: &Supervisor, meter: &Meter) {
    if !supervisor.owns_process() {
        return;
    }
    // The variables may be set for the whole machine, and meant for other programs.
    let config = Config::from_variables(&|name| std::env::var(name).ok()).unwrap_or_else(|error| {
        tracing::error!(
            error = sampan_util::error::chain(&error),
            "invalid OTLP settings; nothing is exported"
        );
        None
    });
    let directory = settings.data_dir.join("logs");
    let paths = Paths::new(&settings.data_dir.join("kubelet"));
    let mut log_roots: Vec<PathBuf> = paths.all_logs().collect();
    if settings.pods.log_storage == LogStorage::Disk {
        // The first is the one on disk.
        log_roots.truncate(1);
    }
    match open_files(&directory, &settings.name, &log_roots, paths.waiting_events()) {
        Ok(()) => {}
        // The error that follows names the other process.
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return,
        Err(error) => {
            tracing::warn!(path = %directory.display(), %error, "support bundles may lack this process's log and events");
        }
    }
    if let Some(config) = config {
        export(config, settings, &directory, &log_roots, meter);
    }
    let exports = TELEMETRY.get().is_some_and(Telemetry::exports_logs);
    if !exports {
        // Otherwise the kubelet would go on keeping logs for an exporter of an earlier run.
        log_roots.iter().for_each(|root| drop(remove_tree(&unsent_logs::beside(root))));
    }
    event_tap::install(Tap { observe: Box::new(record_event), exports });
}

/// Fails with `WouldBlock` if another process uses the directory.
fn open_files(
    directory: &Path,
    node: &str,
    log_roots: &[PathBuf],
    waiting_events: Option<PathBuf>,
) -> std::io::Result<()> {
    sampan_util::file::make_private_dir(directory)?;
    let lock = std::fs::File::open(directory)?;
    lock.try_lock()?;
    drop(LOCK.set(lock));
    LOG.open(directory.join(OWN_LOG), None);
    EVENTS.open(directory.join(EVENT_LOG), waiting_events.clone());
    Process::record(directory, node, log_roots.to_vec(), waiting_events)
}

fn export(config: Config, settings: &NodeSettings, directory: &Path, log_roots: &[PathBuf], meter: &Meter) {
    let options = Options {
        node: settings.name.clone(),
        directory: directory.join("otlp"),
        log_roots: log_roots.to_vec(),
        daily_limit: settings.otlp.otlp_daily_limit,
        spool_size: settings.otlp.otlp_spool_size,
        meter: meter.clone(),
    };
    let log_delay = config.log_delay();
    match Exporter::start(config, options) {
        Ok(exporter) => {
            if let Some(delay) = log_delay {
                LOG_DELAY.get_or_init(|| delay);
            }
            drop(TELEMETRY.set(exporter.telemetry()));
            *EXPORTER.lock() = Some(exporter);
            tracing::info!(daily_limit = settings.otlp.otlp_daily_limit, "exporting by OTLP");
        }
        Err(error) => tracing::error!(%error, "failed to start the OTLP export; running without it"),
    }
}

/// Takes over the node's name after joining, which may have appended an ID to it.
pub fn set_node(settings: &NodeSettings, supervisor: &Supervisor) {
    if !supervisor.owns_process() {
        return;
    }
    if let Some(telemetry) = TELEMETRY.get() {
        telemetry.set_node(&settings.name);
    }
    if let Err(error) = Process::set_node(&settings.data_dir.join("logs"), &settings.name) {
        tracing::debug!(%error, "failed to record the node's name for support bundles");
    }
}

/// How long containers' lines may be buffered. The exporter reads them from their files, so they must not wait longer
/// than it does.
pub fn log_flush_interval(settings: &NodeSettings) -> Duration {
    let configured = settings.pods.log_flush_interval;
    LOG_DELAY.get().map_or(configured, |delay| configured.min(*delay))
}

/// Whether containers' logs are exported.
pub fn exports_pod_logs() -> bool {
    LOG_DELAY.get().is_some()
}

/// The settings for spans, if they are exported.
pub fn span_export() -> Option<Tracing> {
    TELEMETRY.get()?.tracing()
}

fn record_event(event: &k8s_openapi::api::core::v1::Event) {
    if let Ok(line) = serde_json::to_string(event) {
        // Each run of a CronJob has eight such events, which would cost the device as much as the run itself.
        if event.type_.as_deref() == Some("Normal") {
            EVENTS.append_routine(&(line + "\n"));
        } else {
            EVENTS.append(&(line + "\n"));
        }
    }
    if let Some(telemetry) = TELEMETRY.get() {
        telemetry.event(event);
    }
}

/// Exports the metrics of this machine's node.
pub fn start_metrics(components: &mut Components, settings: &NodeSettings, kubelet: &Kubelet) {
    let Some(telemetry) = TELEMETRY.get().cloned() else { return };
    let sampling =
        telemetry.sample_metrics(kube::Client::new(kubelet.server(), "default"), settings.data_dir.clone());
    let sampling = Box::pin(sampling);
    components.start("OTLP metrics", STOP_TIMEOUT, |shutdown| async move {
        shutdown.run_until_cancelled(sampling).await;
    });
}

/// Exports the cluster's events that their recorders do not, while this server leads.
pub fn start_events(components: &mut Components, api: &ApiServer, leading: &watch::Receiver<bool>) {
    let Some(telemetry) = TELEMETRY.get().filter(|telemetry| telemetry.exports_logs()).cloned() else {
        return;
    };
    let client = kube::Client::new(api.service(UserInfo::admin("sampan:otlp")), "default");
    let following = telemetry.follow_events(client, leading.clone());
    components.start("OTLP events", STOP_TIMEOUT, |shutdown| async move {
        shutdown.run_until_cancelled(following).await;
    });
}

/// Records the error with which the process ends, and writes or sends what is buffered.
pub(crate) async fn finish(outcome: &Result<ExitCode, CommandError>, data_dir: &Path) {
    if let Err(error) = outcome {
        record_log(&format!(
            "{} ERROR sampan: {}\n",
            jiff::Timestamp::now(),
            sampan_util::error::chain(error)
        ));
    }
    let exporter = EXPORTER.lock().take();
    if let Some(exporter) = exporter {
        exporter.stop().await;
    }
    LOG.flush();
    EVENTS.flush();
    // A machine that was refused leaves its data directory empty.
    let is_alone = || std::fs::read_dir(data_dir).is_ok_and(|entries| entries.count() == 1);
    if outcome.is_err() && LOCK.get().is_some() && is_alone() {
        drop(remove_tree(&data_dir.join("logs")));
    }
}
