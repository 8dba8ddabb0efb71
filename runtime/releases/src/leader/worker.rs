//! The loop of one Release or site on the leader: it follows the spec, and gives each concern its turn of planning and
//! acting. It may be cancelled at any point.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use jiff::Timestamp;
use kube::api::DynamicObject;
use sampan_client::list_watch::{Event, list_watch};
use sampan_util::backoff::Backoff;
use sampan_util::error::chain;
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::act::Shell;
use super::plan::{
    Concern, Conclusion, MIN_PAUSE, Memory, Plan, Seen, Situation, apply_all, max_pause, plan,
};
use crate::api::error::ReleaseError;
use crate::api::{self, Lane, Release};
use crate::model::hashes;
use crate::model::state::{Desired, Status};

/// Changes that watches report begin turns at most this often.
const MIN_RECONCILE_INTERVAL: Duration = Duration::from_millis(200);

/// How watches tell a worker that something has changed.
#[derive(Default)]
pub(crate) struct Signals {
    pub(crate) changed: Notify,
    /// The worker signals the end of each update.
    pub(crate) update_ended: Notify,
    /// Whether a node has come, gone or changed since the nodes were last supplied.
    pub(crate) nodes_changed: AtomicBool,
}

/// Objects whose changes call for a turn.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Watch {
    /// Their group, kind and plural.
    resource: [String; 3],
    namespace: Option<String>,
    field_selector: String,
}

pub(crate) struct Worker<'a> {
    release: &'a Release,
    signals: Arc<Signals>,
    shell: Shell<'a>,
    memory: Memory,
    backoff: Backoff,
    watches: Option<(BTreeSet<Watch>, AbortOnDropHandle<()>)>,
}

impl<'a> Worker<'a> {
    pub(crate) fn new(release: &'a Release, signals: Arc<Signals>) -> Self {
        let backoff = Backoff::new(MIN_PAUSE, max_pause(release.site.is_some()));
        Self {
            release,
            signals,
            shell: Shell::new(release),
            memory: Memory::default(),
            backoff,
            watches: None,
        }
    }

    /// Works until the object is deleted.
    pub(crate) async fn run(mut self) {
        loop {
            let lane = if self.memory.awaits_nodes() { Lane::Nodes } else { Lane::Api };
            let permit = match &self.release.site {
                Some(site) => site.permits.acquire(lane).await,
                None => None,
            };
            let started = Instant::now();
            let pause = match Box::pin(self.reconcile()).await {
                Err(ReleaseError::Deleted) => return,
                Err(error) => self.retry_after(&chain(&error)),
                Ok(pause) => pause,
            };
            drop(permit);
            if !pause.is_zero() {
                drop(tokio::time::timeout(pause, self.signals.changed.notified()).await);
                tokio::time::sleep_until(started + MIN_RECONCILE_INTERVAL).await;
            }
        }
    }

    fn retry_after(&mut self, why: &str) -> Duration {
        let release = self.release;
        tracing::warn!(
            release = release.name,
            site = release.site_name(),
            why,
            "failed to update a release; retrying"
        );
        self.backoff.next_delay()
    }

    /// Begins, replaces or drops the update; returns the status.
    async fn follow_spec(&mut self) -> Result<Status, ReleaseError> {
        let release = self.release;
        if let Some(site) = &release.site {
            let assignment = site.assignment();
            let own = hashes::key(self.shell.variables.insert(json!(assignment.variables)));
            let mut follow = |status: &mut Status, now| {
                status.site = Some(site.name.clone());
                status.follow(&assignment, &own, release.generation, now)
            };
            return release.update(&mut follow).await;
        }
        let variables = match release.variables().await {
            Ok(Some(variables)) => Ok(hashes::key(self.shell.variables.insert(json!(variables)))),
            Ok(None) => Ok(String::new()),
            Err(error) => Err(chain(&error)),
        };
        let desired = Desired {
            generation: release.generation,
            suspended: release.spec.suspend,
            variables,
            in_rollout: None,
        };
        release.update(&mut |status, now| status.plan(&desired, now)).await
    }

    /// Gives each concern a turn; returns the pause before the next ones.
    async fn reconcile(&mut self) -> Result<Duration, ReleaseError> {
        let release = self.release;
        let mut status = self.follow_spec().await?;
        release.is_committed.store(status.has_switched() || status.probation.is_some(), Ordering::Relaxed);
        if self.signals.nodes_changed.swap(false, Ordering::Relaxed) {
            self.memory.forget_nodes();
        }
        let mut pause = Duration::MAX;
        let mut fault = None;
        for concern in Concern::ALL {
            if self.memory.follow(&status, Instant::now()) {
                self.shell.begin_stage();
            }
            let conclusion = Box::pin(self.take_turn(concern, &status)).await;
            conclusion.events.into_iter().for_each(|event| release.record(event));
            if !conclusion.changes.is_empty() {
                let was_updating = status.next.is_some();
                status =
                    release.update(&mut |status, now| apply_all(&conclusion.changes, status, now)).await?;
                if was_updating && status.next.is_none() {
                    self.signals.update_ended.notify_one();
                }
            }
            // It may note as done what only these changes record, so it comes after them.
            self.memory = conclusion.memory;
            fault = fault.or(conclusion.fault);
            pause = pause.min(conclusion.pause);
            if pause.is_zero() {
                break;
            }
        }
        self.watch(&status);
        match fault {
            Some(why) => pause = pause.min(self.retry_after(&why)),
            None => self.backoff.reset(),
        }
        Ok(pause)
    }

    async fn take_turn(&mut self, concern: Concern, status: &Status) -> Box<Conclusion> {
        let release = self.release;
        let assignment = release.site.as_ref().map(|site| site.assignment());
        let site = release.site.as_ref().map(|site| site.namespace.as_str()).zip(assignment.as_deref());
        let mut seen = Seen::default();
        loop {
            let at = Situation {
                name: &release.name,
                uid: &release.uid,
                created: &release.created,
                spec: &release.spec,
                status,
                site,
                now: Timestamp::now(),
                instant: Instant::now(),
            };
            match plan(concern, at, &self.memory, &seen) {
                Plan::Act(action) => self.shell.act(*action, &at, &mut seen).await,
                Plan::End(conclusion) => return conclusion,
            }
        }
    }

    /// Watches the running release's workloads, and the objects that a rejected update lacks.
    fn watch(&mut self, status: &Status) {
        let mut wanted = BTreeSet::new();
        for input in status.rejected.iter().flat_map(|rejected| &rejected.missing) {
            wanted.insert(Watch {
                resource: ["", input.kind.name(), input.kind.plural()].map(str::to_owned),
                namespace: Some(input.namespace.clone()),
                field_selector: format!(
                    "metadata.name={}",
                    sampan_api::selector::fields::escape(&input.name)
                ),
            });
        }
        // Sites share the watches of their fleet.
        let monitored = if self.release.site.is_none() { self.memory.monitored() } else { &[] };
        for target in monitored {
            if target.group() == "apps" || target.runs_once() || target.is("", "ReplicationController") {
                let resource = [target.group(), &target.kind, &target.plural].map(str::to_owned);
                wanted.insert(Watch {
                    resource,
                    namespace: target.namespace.clone(),
                    field_selector: String::new(),
                });
            }
        }
        if wanted.is_empty() {
            self.watches = None;
        }
        if wanted.is_empty() || self.watches.as_ref().is_some_and(|(known, _)| *known == wanted) {
            return;
        }

        let mut watches = Vec::new();
        for Watch { resource: [group, kind, plural], namespace, field_selector } in &wanted {
            let objects = api::resource(&self.release.client, (group, kind, plural), namespace.as_deref());
            let signals = Arc::clone(&self.signals);
            watches.push(list_watch(objects, field_selector, move |event: Event<DynamicObject>| {
                if matches!(event, Event::ListEnded | Event::Put(_) | Event::Deleted(_)) {
                    signals.changed.notify_one();
                }
            }));
        }
        let task = sampan_util::spawn(futures::future::join_all(watches).map(drop).boxed());
        self.watches = Some((wanted, AbortOnDropHandle::new(task)));
    }
}
