//! Runs a Release with a selector of sites on the leader: it stores each decision, and only then tells the sites.
//!
//! Each site that can be reached has a task with the ordinary worker of a Release. A site that is offline has none, so it
//! costs nothing, and its trial goes on when it returns as after a change of the leader.
//!
//! The Release only assigns revisions: the good one, and the one in the waves as a candidate. A site at its data cap
//! prepares the candidate early, and switches only when a wave admits it. Sites share a fixed number of permits to
//! work. Before a site's trial ends, the leader calls its nodes, because their statuses outlast their links.

mod decide;
mod shared;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use sampan_rollout::mirror::{Mirrored, mirror};
use sampan_rollout::sites::SiteWatch;
use sampan_util::backoff::Backoff;
use sampan_util::error::chain;
use serde_json::json;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use self::decide::{Observed, Selection, SiteNode, SiteState, assign, decide};
use self::shared::Change;
pub(crate) use self::shared::Shared;
use crate::api::SiteScope;
use crate::api::error::ReleaseError;
use crate::api::{self, Release};
use crate::leader::worker::{Signals, Worker};
use crate::model::hashes;
use crate::model::state::{Desired, Report, Revision, SiteSummary, Status};

/// The pause during a rollout, after which windows and time limits are looked at again.
const ROLLOUT_PAUSE: Duration = Duration::from_secs(60);
/// The pause between rollouts, and between two collections of records.
const IDLE_PAUSE: Duration = Duration::from_secs(600);
/// The shortest time between two decisions. It grows with the number of sites, as their cost does.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
const INTERVAL_PER_SITE: Duration = Duration::from_millis(4);
/// The first and the longest pause after an error.
const RETRY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(60));

/// The excerpt of a SiteRelease.
#[derive(PartialEq)]
struct SiteRelease {
    uid: String,
    /// The UID of its Release.
    owner: String,
    summary: SiteSummary,
}

struct SiteTask {
    scope: Arc<SiteScope>,
    signals: Arc<Signals>,
    nodes: Vec<SiteNode>,
    _task: AbortOnDropHandle<()>,
}

struct Fleet {
    release: Arc<Release>,
    shared: Arc<Shared>,
    sites: SiteWatch,
    nodes: watch::Receiver<Mirrored<SiteNode>>,
    site_releases: watch::Receiver<Mirrored<SiteRelease>>,
    tasks: BTreeMap<String, SiteTask>,
    /// The revision in the waves whose records this leader has written and checked.
    prepared: Option<Revision>,
    collected: Instant,
}

/// Runs until the future is dropped.
pub(crate) async fn run(release: Arc<Release>, shared: Arc<Shared>, signals: Arc<Signals>) {
    let (sender, site_releases) = watch::channel(None);
    let named = format!("metadata.name={}", release.name);
    let watch = mirror(api::site_releases(&release.client), &named, sender, SiteRelease::of);
    let fleet = Fleet {
        release,
        sites: shared.sites.clone(),
        nodes: shared.nodes.clone(),
        shared,
        site_releases,
        tasks: BTreeMap::new(),
        prepared: None,
        collected: Instant::now(),
    };
    futures::future::join(watch, fleet.run(signals).boxed()).await;
}

impl SiteRelease {
    fn of(object: &DynamicObject) -> Option<Self> {
        Some(Self {
            uid: object.uid()?,
            owner: object.owner_references().first()?.uid.clone(),
            summary: api::status_of(&object.data).unwrap_or_default().site_summary(),
        })
    }
}

impl Fleet {
    async fn run(mut self, signals: Arc<Signals>) {
        let (mut changes, mut backoff) = (self.shared.changes.subscribe(), Backoff::new(RETRY.0, RETRY.1));
        loop {
            let pause = match Box::pin(self.reconcile()).await {
                Ok(pause) => {
                    backoff.reset();
                    pause
                }
                Err(error) => {
                    let (release, why) = (&self.release.name, chain(&error));
                    tracing::warn!(release, why, "failed to advance a rollout; retrying");
                    backoff.next_delay()
                }
            };
            let interval = INTERVAL_PER_SITE * u32::try_from(self.tasks.len()).unwrap_or(u32::MAX);
            let (earliest, latest) = (Instant::now() + interval.max(MIN_INTERVAL), Instant::now() + pause);
            let due = async {
                sleep_until(earliest).await;
                tokio::select! {
                    () = sleep_until(latest) => {}
                    () = signals.changed.notified() => {}
                    () = self.sites.changed() => {}
                    Ok(()) = self.nodes.changed() => {}
                    Ok(()) = self.site_releases.changed() => {}
                }
            };
            tokio::select! {
                () = due => {}
                () = wake_sites(&mut changes, &self.tasks) => {}
            }
        }
    }

    /// Makes the next decision; returns the pause before another one.
    async fn reconcile(&mut self) -> Result<Duration, ReleaseError> {
        let Some(sites) = self.observe() else { return Ok(IDLE_PAUSE) };
        Box::pin(self.plan()).await?;
        let (release, selection) = (Arc::clone(&self.release), Selection::of(&self.release.spec));
        let invalid = selection.as_ref().err().map(|error| chain(error));
        let selection = selection.unwrap_or_else(|_| Selection::nothing());
        let observed =
            Observed { release: &release.name, spec: &release.spec, selection: &selection, sites: &sites };
        let mut advance = |status: &mut Status, now| {
            status.rollout.get_or_insert_default().invalid.clone_from(&invalid);
            decide(status, &observed, now)
        };
        let status = release.update(&mut advance).await?;
        self.tell_sites(&status, &observed);
        if self.collected.elapsed() >= IDLE_PAUSE {
            self.collected = Instant::now();
            let uids: Vec<String> =
                self.site_releases.borrow().iter().flatten().map(|(_, one)| one.uid.clone()).collect();
            release.collect_records(&status).await?;
            release.collect_site_records(uids.iter().map(String::as_str).collect()).await?;
        }
        Ok(if status.next.is_some() { ROLLOUT_PAUSE } else { IDLE_PAUSE })
    }

    /// All sites by name; `None` until everything is listed.
    fn observe(&mut self) -> Option<BTreeMap<String, SiteState>> {
        let sites = self.sites.read();
        let (nodes, site_releases) = (self.nodes.borrow_and_update(), self.site_releases.borrow_and_update());
        let (nodes, site_releases) = (nodes.as_ref()?, site_releases.as_ref()?);
        let state = |(name, site): (String, _)| {
            let own = site_releases
                .get(&sampan_api::sites::namespace(&name))
                .filter(|one| one.owner == self.release.uid);
            (name, SiteState { site, nodes: Vec::new(), summary: own.map(|one| one.summary.clone()) })
        };
        let mut sites: BTreeMap<_, _> = sites?.into_iter().map(state).collect();
        for node in nodes.values() {
            if let Some(state) = sites.get_mut(&node.site) {
                state.nodes.push(node.clone());
            }
        }
        Some(sites)
    }

    /// Chooses the revision for the waves. It is rejected here if no site could read it.
    async fn plan(&mut self) -> Result<(), ReleaseError> {
        let release = &self.release;
        let (variables, key) = match release.variables().await {
            Ok(variables) => {
                let variables = variables.map(|variables| json!(variables));
                let key = variables.as_ref().map(hashes::key).unwrap_or_default();
                (variables, Ok(key))
            }
            Err(error) => (None, Err(chain(&error))),
        };
        let desired = Desired {
            generation: release.generation,
            suspended: release.spec.suspend,
            variables: key,
            in_rollout: None,
        };
        let status = release.update(&mut |status, now| status.plan(&desired, now)).await?;
        let before = self.prepared.take();
        let Some(next) = &status.next else { return Ok(()) };
        if before.is_none_or(|before| !before.is_same(&next.revision)) {
            let prepared = async {
                release.check_memory(&next.revision.bundle, None).await?;
                match &variables {
                    Some(variables) => release.put(variables).await.map(drop),
                    None => Ok(()),
                }
            };
            match Box::pin(prepared).await {
                Err(error) if error.is_permanent() => {
                    let report = Report::from(error);
                    return release
                        .update(&mut |status, now| status.advance(next, &report, now))
                        .await
                        .map(drop);
                }
                prepared => prepared?,
            }
        }
        self.prepared = Some(next.revision.clone());
        Ok(())
    }

    /// Starts and ends the tasks of sites, and wakes those for which something has changed.
    fn tell_sites(&mut self, status: &Status, observed: &Observed<'_>) {
        let mut before = std::mem::take(&mut self.tasks);
        for (name, state) in observed.sites.iter().filter(|(_, state)| observed.can_work_on(state)) {
            let assignment = assign(status, observed, name, state);
            if !assignment.is_selected && state.summary.is_none() {
                continue;
            }
            let task = match before.remove(name) {
                Some(mut task) => {
                    let has_changed = task.scope.assign(assignment);
                    let nodes_changed =
                        std::mem::replace(&mut task.nodes, state.nodes.clone()) != state.nodes;
                    task.signals.nodes_changed.fetch_or(nodes_changed, Ordering::Relaxed);
                    let is_needed = state.summary.as_ref().is_none_or(|summary| summary.has_rollback_request);
                    if has_changed || nodes_changed || is_needed {
                        task.signals.changed.notify_one();
                    }
                    task
                }
                None => {
                    let scope =
                        SiteScope::new(Arc::clone(&self.release), name, Arc::clone(&self.shared.permits));
                    scope.assign(assignment);
                    let (scope, signals) = (Arc::new(scope), Arc::new(Signals::default()));
                    let task =
                        sampan_util::spawn(serve_site(Arc::clone(&scope), Arc::clone(&signals)).boxed());
                    SiteTask {
                        scope,
                        signals,
                        nodes: state.nodes.clone(),
                        _task: AbortOnDropHandle::new(task),
                    }
                }
            };
            self.tasks.insert(name.clone(), task);
        }
    }
}

/// Wakes the sites whose workloads change. Never ends.
async fn wake_sites(changes: &mut broadcast::Receiver<Change>, tasks: &BTreeMap<String, SiteTask>) {
    let wake = |task: &SiteTask| task.signals.changed.notify_one();
    loop {
        match changes.recv().await {
            Ok(Change::AtSite(site)) => tasks.get(&site).into_iter().for_each(wake),
            Ok(Change::Anywhere) | Err(broadcast::error::RecvError::Lagged(_)) => {
                tasks.values().for_each(wake)
            }
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}

/// Works on a site's SiteRelease, and creates it again if it is deleted.
async fn serve_site(site: Arc<SiteScope>, signals: Arc<Signals>) {
    let mut backoff = Backoff::new(RETRY.0, RETRY.1);
    loop {
        let permit = site.permits.acquire(crate::api::Lane::Api).await;
        let opened = Box::pin(Release::open_at_site(&site)).await;
        drop(permit);
        match opened {
            Ok(release) => Worker::new(&release, Arc::clone(&signals)).run().boxed().await,
            Err(ReleaseError::NotFound) => {}
            Err(error) => {
                let (release, why) = (&site.fleet.name, chain(&error));
                tracing::warn!(
                    release,
                    site = site.name,
                    why,
                    "failed to read the release of a site; retrying"
                );
            }
        }
        sleep(backoff.next_delay()).await;
    }
}
