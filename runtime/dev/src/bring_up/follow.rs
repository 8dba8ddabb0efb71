//! Watches the applied objects for as long as the cluster runs: prints why they are not ready, what cannot work, and how
//! each service is reached.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Write as _;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use k8s_openapi::jiff::Timestamp;

use sampan_manifests::inspect::{self, Inspector};
use sampan_manifests::{Applier, ApplyError, Target};
use sampan_readiness::trial::{Observation, Outcome, Trial, settling_period};
use sampan_readiness::{PartState, Readiness, SETTLE, pod_readiness, readiness, restarts};
use sampan_runs::JobRecord;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use super::browser::Relays;
use super::current::{self, Outdated};
use super::stops::without_stops;
use super::{AppliedObject, NodeAddresses, Progress, cron_jobs, hints, reach};
use crate::pods::{image_progress, last_warning, printable};
use sampan_base::output::{print, print_notice};
use sampan_process::health::Health;
use sampan_process::live::{self, text};

/// The pause between two looks at the objects grows with the time since they were applied, from the first of these to the
/// second, and after the first announcement to the third while something is not ready, else to the fourth.
const FIRST_POLL: Duration = Duration::from_millis(10);
const POLL: Duration = Duration::from_millis(100);
const LATE_POLL: Duration = Duration::from_secs(1);
const IDLE_POLL: Duration = Duration::from_secs(30);
/// An object that is not ready after this time is printed with the reason.
const SLOW: Duration = Duration::from_secs(2);
/// After this time the services that work are announced, although others do not.
const STUCK: Duration = Duration::from_secs(10);
/// How long ready pods may take to open the target ports of their Services before that is reported.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(3);
/// The most lines that are printed about an object until it is ready again.
const MAX_LINES: usize = 20;

/// An applied object as it is now.
struct LiveObject<'a> {
    target: &'a Target,
    /// Null if it cannot be read, or was deleted.
    object: Value,
    /// Its own pods, or itself.
    pods: Vec<Value>,
    verdict: Readiness,
}

/// See the module's description.
pub(super) struct Follower<'a> {
    api: &'a Applier,
    applied: &'a [AppliedObject],
    node: &'a NodeAddresses,
    health: &'a Health,
    relays: &'a mut Relays,
    /// When the cluster had started.
    started: Timestamp,
    /// The causes that were printed about each object since it was last ready.
    causes: HashMap<&'a Target, BTreeSet<String>>,
    /// What was last found not to work, and printed.
    warnings: BTreeSet<String>,
    /// The records of the Jobs' runs.
    runs: HashMap<&'a Target, JobRecord>,
    /// Whether Jobs outlast their time to live. The next save would run one that is gone.
    pub(super) keeps_jobs: bool,
    /// Whether all objects have been ready.
    has_succeeded: bool,
    /// The images that a manifest may have meant.
    pub(super) images: Vec<String>,
}

impl<'a> Follower<'a> {
    pub(super) fn new(
        api: &'a Applier,
        applied: &'a [AppliedObject],
        node: &'a NodeAddresses,
        health: &'a Health,
        relays: &'a mut Relays,
        started: Timestamp,
    ) -> Self {
        Self {
            started,
            api,
            applied,
            node,
            health,
            relays,
            causes: HashMap::new(),
            warnings: BTreeSet::new(),
            runs: applied.iter().filter_map(|one| Some((&one.target, one.run.clone()?))).collect(),
            keeps_jobs: false,
            has_succeeded: false,
            images: Vec::new(),
        }
    }

    /// Never returns.
    pub(super) async fn run(mut self, progress: &watch::Sender<Progress>) {
        let begun = Instant::now();
        let mut trial = Trial::default();
        let mut announced = None;
        let mut is_slow = false;
        loop {
            let mut look = self.read_objects().await;
            self.record_runs(&mut look).await;
            self.replace_outdated_pods(&mut look).await;
            let mut observations = Vec::new();
            for (position, seen) in look.iter().enumerate() {
                observations.push(self.observation(seen, trial.is_settled(position)));
            }
            let elapsed = begun.elapsed();
            let outcome = trial.observe(&observations, elapsed);
            self.has_succeeded |= outcome == Outcome::Ready;
            let open: Vec<_> =
                (0..).zip(&look).filter(|(at, _)| !trial.is_settled(*at)).map(|(_, it)| it).collect();
            self.causes.retain(|target, _| open.iter().any(|seen| seen.target == *target));
            // Users change a cluster that has worked, and need no report of each rollout.
            let explains = elapsed >= SLOW && !self.has_succeeded;
            for seen in &open {
                self.explain(seen, explains).await;
            }
            let is_due = match (announced, outcome) {
                (None, Outcome::Waiting) => elapsed >= STUCK,
                (Some(_), Outcome::Waiting) => false,
                (before, now) => before != Some(now),
            };
            let has_warnings = outcome == Outcome::Ready && !self.warnings.is_empty();
            if is_due {
                let backends = self.inspect(&look, &open, LISTEN_TIMEOUT).await;
                self.announce(outcome, &open, &backends).await;
                announced = Some(outcome);
            } else if has_warnings || (explains && !std::mem::replace(&mut is_slow, true)) {
                // What was reported has had its time.
                let patience = if has_warnings { Duration::ZERO } else { LISTEN_TIMEOUT };
                let backends = self.inspect(&look, &open, patience).await;
                if has_warnings && self.warnings.is_empty() {
                    self.announce(outcome, &open, &backends).await;
                }
            }
            progress.send_replace(match outcome {
                Outcome::Waiting => Progress::Waiting(describe(&open)),
                Outcome::Failed => Progress::Failed(describe(&open)),
                Outcome::Ready => Progress::Ready,
            });
            let longest = match (announced, outcome) {
                (None, _) => POLL,
                (_, Outcome::Ready) => IDLE_POLL,
                _ => LATE_POLL,
            };
            let shortest = if outcome == Outcome::Ready { LATE_POLL } else { FIRST_POLL };
            tokio::time::sleep((elapsed / 10).max(shortest).min(longest)).await;
        }
    }

    async fn read_object(&self, target: &'a Target) -> Result<LiveObject<'a>, ApplyError> {
        let Some(object) = self.api.get(target).await? else {
            let verdict = self.of_deleted();
            return Ok(LiveObject { target, object: Value::Null, pods: Vec::new(), verdict });
        };
        // Only `--watch`, which adds the hash, replaces the Jobs that have failed.
        if cron_jobs::is_cron_job(&object) && current::hash(&object).is_some() {
            let (verdict, pods) = cron_jobs::readiness_of_jobs(self.api, &object, self.started).await?;
            return Ok(LiveObject { target, object, pods, verdict });
        }
        let is_pod = target.is("", "Pod");
        let object = if is_pod { without_stops(object) } else { object };
        let pods = if is_pod { vec![object.clone()] } else { live::pods_of(self.api, &object).await? };
        let pods: Vec<_> = pods.into_iter().map(without_stops).collect();
        Ok(LiveObject { target, verdict: readiness(&object, &pods), object, pods })
    }

    async fn read_objects(&self) -> Vec<LiveObject<'a>> {
        let mut look = Vec::new();
        for AppliedObject { target, .. } in self.applied {
            look.push(match self.read_object(target).await {
                Ok(seen) => seen,
                Err(error) => {
                    let verdict = Readiness::InProgress(format!("it cannot be read: {error}"));
                    LiveObject { target, object: Value::Null, pods: Vec::new(), verdict }
                }
            });
        }
        // After a restart, the statuses in the API may still be those that the earlier process wrote.
        let unconfirmed = self.health.unready_pods();
        for seen in look.iter_mut().filter(|seen| seen.verdict.is_ready()) {
            let is_stale = |pod: &Value| {
                let uid = text(pod, "/metadata/uid");
                is_running(pod) && unconfirmed.as_ref().is_none_or(|unready| unready.contains(uid))
            };
            // A DaemonSet wants no pod before there is a node.
            if seen.pods.iter().any(is_stale) || (seen.target.kind == "DaemonSet" && unconfirmed.is_none()) {
                seen.verdict = Readiness::InProgress("its pods are starting".to_owned());
            }
        }
        look
    }

    /// Deletes the pods of earlier versions that no controller replaces.
    async fn replace_outdated_pods(&self, look: &mut [LiveObject<'a>]) {
        // Later changes are a user's own, with kubectl, and behave as in any cluster.
        if self.has_succeeded {
            return;
        }
        for seen in look {
            for pod in &seen.pods {
                if current::outdated(&seen.object, pod) != Some(Outdated::MustBeDeleted) {
                    continue;
                }
                let (namespace, name) = (text(pod, "/metadata/namespace"), text(pod, "/metadata/name"));
                // The next look tries again.
                drop(
                    self.api
                        .request(
                            http::Method::DELETE,
                            &format!("/api/v1/namespaces/{namespace}/pods/{name}"),
                            None,
                        )
                        .await,
                );
                seen.verdict = Readiness::InProgress("its pods are being replaced".to_owned());
            }
        }
    }

    /// Records the ends of Jobs, and judges each by its record. It may then delete itself.
    async fn record_runs(&mut self, look: &mut [LiveObject<'a>]) {
        for seen in look {
            let Some(record) = self.runs.get_mut(seen.target) else { continue };
            if !seen.object.is_null() {
                if !record.owns(&seen.object) {
                    // The user has made it again, and that is the run which counts now.
                    *record = JobRecord::of_found(&seen.object, record.inputs.clone(), &seen.pods);
                }
                record.observe(&seen.object, &seen.pods);
                if record.holds(&seen.object) && !self.keeps_jobs {
                    // The next look tries again.
                    drop(self.api.mark_recorded(seen.target).await);
                }
            }
            if record.outcome != sampan_runs::Outcome::Open {
                seen.verdict = record.readiness(None, &[]);
            }
        }
    }

    /// The verdict about an object that no longer exists. After the first success, users may delete what they like.
    fn of_deleted(&self) -> Readiness {
        if self.has_succeeded { Readiness::Ready } else { Readiness::Failed("it was deleted".to_owned()) }
    }

    fn observation(&self, seen: &LiveObject<'_>, is_settled: bool) -> Observation {
        // The controller of a DaemonSet may not have seen the new node yet.
        let mut settle = if seen.target.kind == "DaemonSet" { SETTLE } else { Duration::ZERO };
        if seen.verdict.is_ready() && !is_settled {
            let running = seen.pods.iter().filter(|pod| is_running(pod));
            let periods = running.map(|pod| settling_period(pod, |at| self.health.has_handler(at)));
            settle = periods.max().unwrap_or(settle);
        }
        Observation {
            verdict: seen.verdict.clone(),
            restarts: seen.pods.iter().map(restarts).sum(),
            settle,
            has_ended: has_ended(seen),
        }
    }

    /// Prints, once for each cause, why an object has failed, and with `all` also why it is not ready yet.
    async fn explain(&mut self, seen: &LiveObject<'a>, all: bool) {
        let line = match &seen.verdict {
            Readiness::Failed(cause) if has_ended(seen) => format!("failed: {cause}"),
            Readiness::Failed(cause) => format!("is not ready: {cause}"),
            Readiness::InProgress(cause) if all => {
                let warning = self.last_event(seen).await.map(|warning| format!("; {warning}"));
                format!("is not ready: {cause}{}", warning.unwrap_or_default())
            }
            _ => return,
        };
        let line = match seen.pods.iter().find_map(|pod| hints::of_pod(pod, &self.images)) {
            Some(hint) => format!("{line}\nhint: {hint}"),
            None => line,
        };
        let printed = self.causes.entry(seen.target).or_default();
        if printed.len() < MAX_LINES && printed.insert(line.clone()) {
            // A termination message is a pod's own output.
            let lines: Vec<_> = line.lines().map(printable).collect();
            print(&format!("{} {}\n", seen.target, lines.join("\n")));
        }
    }

    /// The newest warning about a pod that is not ready, or else how far its image has come.
    async fn last_event(&self, seen: &LiveObject<'_>) -> Option<String> {
        let pod = seen.pods.iter().find(|pod| !pod_readiness(pod).is_ready())?;
        let (namespace, uid) = (text(pod, "/metadata/namespace"), text(pod, "/metadata/uid"));
        match last_warning(self.api, namespace, uid).await {
            None if text(pod, "/status/phase") == "Pending" => image_progress(self.api, namespace, uid).await,
            warning => warning,
        }
    }

    /// Prints what is newly found not to work, and returns the Services with their backends. `open` are the objects that are no
    /// success yet. Pods get `patience` to open their ports.
    async fn inspect<'s>(
        &mut self,
        look: &'s [LiveObject<'a>],
        open: &[&LiveObject<'a>],
        patience: Duration,
    ) -> Vec<(&'s Value, Vec<PartState>)> {
        let applied: Vec<_> = look.iter().map(|seen| &seen.object).collect();
        let inspector = Inspector {
            api: self.api,
            applied: &applied,
            unproven: &unproven_pods(open),
            is_refused: Some(&|_, address| inspect::is_refused(address).boxed()),
            deadline: Instant::now() + patience,
        };
        let inspections: Vec<_> = look.iter().map(|seen| inspector.inspect(&seen.object)).collect();
        let mut warnings = BTreeSet::new();
        let mut found = Vec::new();
        for (seen, findings) in look.iter().zip(join_all(inspections).await) {
            let states: Vec<_> =
                findings.unwrap_or_default().into_iter().map(|finding| finding.state).collect();
            for state in &states {
                if let PartState::Broken(why) = state {
                    warnings.insert(format!("{}: {why}", seen.target));
                }
            }
            if seen.pods.iter().any(|pod| current::outdated(&seen.object, pod) == Some(Outdated::Stays)) {
                warnings.insert(format!(
                    "{}: pods of an earlier version stay, because its rollout is paused or has a partition",
                    seen.target
                ));
            }
            if seen.target.is("", "Service") && !seen.object.is_null() {
                found.push((&seen.object, states));
            }
        }
        for warning in warnings.difference(&self.warnings) {
            print(&format!("warning: {warning}\n"));
        }
        self.warnings = warnings;
        found
    }

    /// Prints the outcome, and how each service is reached.
    async fn announce(
        &mut self,
        outcome: Outcome,
        open: &[&LiveObject<'_>],
        services: &[(&Value, Vec<PartState>)],
    ) {
        let mut lines = Vec::new();
        for (service, backends) in services {
            let ways = reach::access_lines(service, backends, self.node, self.relays).await;
            lines.extend(ways.into_iter().map(|way| (text(service, "/metadata/name"), way)));
        }
        let names: Vec<_> = open.iter().map(|seen| seen.target.to_string()).collect();
        let mut text = match outcome {
            Outcome::Ready if self.warnings.is_empty() => "\nEverything runs.\n".to_owned(),
            Outcome::Ready => {
                "\nThe workloads are ready, but not everything will work: see the warnings.\n".to_owned()
            }
            Outcome::Failed => format!("\nFailed: {}.\n", names.join(", ")),
            Outcome::Waiting => format!("\nStill waiting for {}.\n", names.join(", ")),
        };
        if !lines.is_empty() {
            text.push('\n');
        }
        let width = lines.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
        for (name, way) in lines {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "  {name:<width$}  {way}");
        }
        print(&text);
        for (service, backends) in services {
            for place in reach::from_outside(service, backends, self.node) {
                print_notice(&format!(
                    "other machines reach {} at {place}",
                    live::text(service, "/metadata/name")
                ));
            }
        }
        if self
            .applied
            .iter()
            .any(|applied| applied.target.kind == "Ingress" || applied.target.kind == "Gateway")
            && let Some(line) = reach::ingress_line(self.node, self.relays).await
        {
            print_notice(&line);
        }
        // Otherwise a Service may be missing only until its pods are ready.
        if outcome == Outcome::Ready {
            self.relays.close_unused();
        }
    }
}

/// The UIDs of the pods that may be ready only for a moment: they have just started, or have crashed before.
fn unproven_pods<'s>(open: &[&'s LiveObject<'_>]) -> Vec<&'s str> {
    let mut uids = Vec::new();
    for seen in open {
        let pods = seen.pods.iter().filter(|pod| seen.verdict.is_ready() || restarts(pod) > 0);
        uids.extend(pods.map(|pod| text(pod, "/metadata/uid")));
    }
    uids
}

/// Whether the API has a pod as running and ready.
fn is_running(pod: &Value) -> bool {
    text(pod, "/status/phase") == "Running" && pod_readiness(pod).is_ready()
}

/// Whether an object is gone, or is a Job or a pod of which nothing runs any more.
fn has_ended(seen: &LiveObject<'_>) -> bool {
    (seen.object.is_null() || ["Job", "Pod"].contains(&seen.target.kind.as_str()))
        && seen.pods.iter().all(|pod| ["Failed", "Succeeded"].contains(&text(pod, "/status/phase")))
}

/// The objects with their causes.
fn describe(open: &[&LiveObject<'_>]) -> String {
    let one = |seen: &&LiveObject<'_>| {
        format!(
            "{}: {}",
            seen.target,
            seen.verdict.cause().unwrap_or("its containers have only just started")
        )
    };
    open.iter().map(one).collect::<Vec<_>>().join("; ")
}
