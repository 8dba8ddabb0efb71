//! Watches the pods of the manifests for a `sampan dev` in the foreground: prints their logs to standard error, and their
//! crashes and recoveries to standard output.
//!
//! Each pod of the cluster has a task, which waits until the pod or one of its owners is in the manifests. It goes on until
//! the pod is deleted, also during builds and after they have failed.

mod flood;
mod lines;
mod logs;
mod owners;
mod reports;
mod terminal;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ApiResource, DynamicObject};
use sampan_client::list_watch::{Event, list_watch};
use sampan_manifests::Applier;
use sampan_readiness::SETTLE;
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

pub(crate) use self::lines::printable;
use self::logs::{LogStreams, PodLogs, Runs};
use self::owners::Lineage;
pub(crate) use self::owners::Selection;
use self::reports::{Report, Reporter};
use sampan_base::output::print;
use sampan_process::live::text;

/// The name of the API client, which only reads.
const CLIENT_NAME: &str = "sampan-dev";
/// How long a report waits, so that the last lines of the container's log come before it.
const LOG_DELAY: Duration = Duration::from_millis(300);
/// The most reports that wait for one pod.
const MAX_PENDING_REPORTS: usize = 32;
/// The reasons of warning events that repeat a pod's status, or do not keep it from getting ready.
const UNINFORMATIVE: [&str; 4] = ["BackOff", "Failed", "FailedScheduling", "MissingImports"];

/// Whether the logs of pods are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Logs {
    /// They are printed.
    Printed,
    /// `--no-logs`.
    Hidden,
}

/// The settings of a `sampan dev` whose output a user reads while it runs.
#[derive(Clone, Copy, Debug)]
pub struct Foreground {
    logs: Logs,
    /// Earlier lines and exits are those of an earlier `sampan dev`.
    since: Timestamp,
}

impl Foreground {
    /// Must be called before the cluster starts.
    #[must_use]
    pub fn new(logs: Logs) -> Self {
        Self { logs, since: Timestamp::now() }
    }
}

/// What the tasks of all pods share.
struct Shared {
    api: Applier,
    selection: watch::Receiver<Selection>,
    streams: Option<LogStreams>,
}

/// The watch's end of a pod's task, which finishes its work when this is dropped.
struct TrackedPod {
    reporter: Reporter,
    reports: mpsc::Sender<(Instant, Report)>,
    runs: watch::Sender<Runs>,
}

/// Never returns.
pub(crate) async fn run(client: kube::Client, foreground: Foreground, selection: watch::Receiver<Selection>) {
    let Foreground { logs, since } = foreground;
    let streams = (logs == Logs::Printed).then(|| LogStreams::new(client.clone(), since));
    let api = Applier::new(client.clone(), CLIENT_NAME);
    let shared = Arc::new(Shared { api, selection, streams });
    let pods = track(&client, &ApiResource::erase::<Pod>(&()), |tracked: &mut Option<TrackedPod>, pod| {
        tracked.get_or_insert_with(|| TrackedPod::start(&shared, pod)).update(pod, since);
    });
    let jobs = track(&client, &ApiResource::erase::<Job>(&()), |is_reported: &mut bool, job| {
        if let Some(line) = reports::failed_job(job, since).filter(|_| !*is_reported) {
            *is_reported = true;
            sampan_util::spawn(report_job(shared.clone(), Lineage::owner_of(job), line));
        }
    });
    futures::future::join(pods, jobs).await;
}

/// Calls `update` with each version of each object of a kind, and with a state that lives as long as the object.
fn track<'a, State: Default + Send + 'a, Update: FnMut(&mut State, &Value) + Send + 'a>(
    client: &kube::Client,
    kind: &ApiResource,
    mut update: Update,
) -> futures::future::BoxFuture<'a, ()> {
    let (mut states, mut unlisted) = (HashMap::<String, State>::new(), HashSet::<String>::new());
    list_watch(Api::<DynamicObject>::all_with(client.clone(), kind), "", move |event| match event {
        Event::ListStarted => unlisted = states.keys().cloned().collect(),
        Event::ListEnded => states.retain(|uid, _| !unlisted.contains(uid)),
        Event::Listed(object) | Event::Put(object) => {
            let uid = object.metadata.uid.clone().unwrap_or_default();
            unlisted.remove(&uid);
            update(states.entry(uid).or_default(), &serde_json::json!(object));
        }
        Event::Deleted(object) => drop(states.remove(&object.metadata.uid.unwrap_or_default())),
        Event::Undecodable(..) | Event::Failed => {}
    })
}

impl TrackedPod {
    fn start(shared: &Arc<Shared>, pod: &Value) -> Self {
        let (reports, pending) = mpsc::channel(MAX_PENDING_REPORTS);
        let (runs, observed) = watch::channel(Runs::default());
        let (lineage, logs) = (Lineage::of_pod(pod), PodLogs::of(pod));
        sampan_util::spawn(follow_pod(shared.clone(), lineage, logs, observed, pending));
        Self { reporter: Reporter::default(), reports, runs }
    }

    fn update(&mut self, pod: &Value, since: Timestamp) {
        self.runs.send_replace(Runs::of(pod, since));
        for report in self.reporter.observe(pod, since) {
            // The queue is full only for a pod that is not in the manifests.
            drop(self.reports.try_send((Instant::now(), report)));
        }
    }
}

async fn follow_pod(
    shared: Arc<Shared>,
    mut lineage: Lineage,
    pod: PodLogs,
    runs: watch::Receiver<Runs>,
    reports: mpsc::Receiver<(Instant, Report)>,
) {
    lineage.complete(&shared.api).await;
    let (mut selection, mut lifetime) = (shared.selection.clone(), runs.clone());
    let selected = async { selection.wait_for(|now| now.contains(&lineage)).await.is_ok() };
    let deleted = async { while lifetime.changed().await.is_ok() {} };
    let is_selected = tokio::select! {
        biased;
        is_selected = selected => is_selected,
        () = deleted => false,
    };
    if !is_selected {
        return;
    }
    let logs = async {
        if let Some(streams) = &shared.streams {
            streams.print(&pod, &runs).await;
        }
    };
    futures::future::join(logs, print_reports(&shared.api, &pod, reports)).await;
}

async fn print_reports(api: &Applier, pod: &PodLogs, mut reports: mpsc::Receiver<(Instant, Report)>) {
    let name = pod.qualified_name();
    let mut next = reports.recv().await;
    while let Some((at, report)) = next {
        tokio::time::sleep_until(at + LOG_DELAY).await;
        let line = match report {
            Report::Failure(what) | Report::Problem(Some(what)) => what,
            Report::Problem(None) => "its problems are resolved".to_owned(),
            Report::Unready(what) => match last_warning(api, &pod.namespace, &pod.uid).await {
                Some(warning) => format!("{what}; {warning}"),
                None => what,
            },
            // A container without a probe is also ready between two crashes.
            Report::Recovery => match tokio::time::timeout_at(at + SETTLE, reports.recv()).await {
                Ok(later) => {
                    next = later;
                    continue;
                }
                Err(_) => "it is ready again".to_owned(),
            },
        };
        print(&format!("pod/{name}: {}\n", printable(&line)));
        next = reports.recv().await;
    }
}

/// Prints the failure of a Job that an object of the manifests has created. Those in the manifests are followed with the
/// other applied objects.
async fn report_job(shared: Arc<Shared>, mut owners: Lineage, line: String) {
    owners.complete(&shared.api).await;
    // The reports about its pods come first.
    tokio::time::sleep(LOG_DELAY).await;
    if shared.selection.borrow().contains(&owners) {
        print(&format!("{}\n", printable(&line)));
    }
}

/// The newest warning about a pod: only events tell of failed probes and mounts.
pub(crate) async fn last_warning(api: &Applier, namespace: &str, uid: &str) -> Option<String> {
    let about = format!("involvedObject.uid={uid},type=Warning");
    let events = api.list(namespace, "events", "fieldSelector", &about).await.ok()?;
    let events = events.iter().filter(|event| !UNINFORMATIVE.contains(&text(event, "/reason")));
    let last = events.max_by_key(|event| text(event, "/lastTimestamp"))?;
    Some(format!("{}: {}", text(last, "/reason"), text(last, "/message")))
}

/// The newest event of a pod's pulls and compilations, if that reports one in progress.
pub(crate) async fn image_progress(api: &Applier, namespace: &str, uid: &str) -> Option<String> {
    let about = format!("involvedObject.uid={uid},type=Normal");
    let events = api.list(namespace, "events", "fieldSelector", &about).await.ok()?;
    let stages = ["Pulling", "Pulled", "Compiling", "Compiled"];
    let staged = events.iter().filter_map(|event| {
        let stage = stages.iter().position(|reason| *reason == text(event, "/reason"))?;
        Some((text(event, "/lastTimestamp"), stage, event))
    });
    let (_, _, last) = staged.max_by_key(|(time, stage, _)| (*time, *stage))?;
    ["Pulling", "Compiling"].contains(&text(last, "/reason")).then(|| text(last, "/message").to_owned())
}
