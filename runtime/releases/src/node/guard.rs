//! The guard of a site's node: it judges an update as the leader would, and goes back to the previous version if that
//! fails while the node has no server. See `leader/plan/guard.rs` for the leader's side.
//!
//! The previous version is a checkpoint of the node's stand-in, taken before the switch. The machines of a site tell each
//! other their verdicts, so that all go back.
//!
//! The checkpoint has the release's objects and Delegations, and is taken when the leader calls. To go back, the guard
//! puts them into the mirror's overlay. The node stays there, even with a server, until the leader has restored the
//! previous version and releases it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use futures::FutureExt as _;
use sampan_agent::{NodeRouter, StandIn};
use sampan_kubelet::claim_data::ClaimData;
use sampan_readiness::PartState;
use sampan_readiness::service::{self, PortCheck};
use sampan_rollout::node_call;
use sampan_util::backoff::Backoff;
use sampan_volumes::data::{self, Outcome};
use serde_json::{Value, json};
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;

use crate::model::calls::guard::{Answer, GUARD, INTERRUPTED, Order, Task, Terms};
use crate::model::health::{Restarts, Sample};
use crate::model::judge::{Judge, Look, Stage, State};
use crate::model::workloads::text;

/// The topic of the notes with a node's verdicts: the IDs of the revisions from which it has gone back, with the reasons.
const VERDICTS: &str = "rollbacks";
/// The pause between two looks at an update, and at one that has passed.
const LOOK_PAUSE: Duration = Duration::from_secs(2);
const IDLE_PAUSE: Duration = Duration::from_secs(60);
/// The longest pause between two questions whether the server is there, while its verdict is overdue.
const MAX_QUESTION_PAUSE: Duration = Duration::from_secs(120);
/// A leader calls at least every ten minutes. After this time with a server and without a call, the Release is gone.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// See the module.
pub struct Guard {
    stand_in: StandIn,
    neighbours: NodeRouter,
    /// The file with the site's versions.
    versions: PathBuf,
    /// By the names of the Releases. It is locked while a state changes.
    watched: Mutex<BTreeMap<String, Watched>>,
    called: Notify,
    /// The node's claims, once its kubelet exists.
    claims: OnceLock<(String, Arc<ClaimData>)>,
}

/// What is not stored of an update.
struct Watched {
    judge: Judge,
    /// When the leader last called, or the node last had no server.
    heard: Instant,
    next_question: Instant,
    questions: Backoff,
}

impl Default for Watched {
    fn default() -> Self {
        let (now, questions) = (Instant::now(), Backoff::new(LOOK_PAUSE * 5, MAX_QUESTION_PAUSE));
        Self { judge: Judge::default(), heard: now, next_question: now, questions }
    }
}

impl Guard {
    /// A guard that goes on with the updates of earlier runs.
    #[must_use]
    pub fn new(stand_in: StandIn, neighbours: NodeRouter, versions: PathBuf) -> Arc<Self> {
        Arc::new(Self {
            stand_in,
            neighbours,
            versions,
            watched: Mutex::default(),
            called: Notify::new(),
            claims: OnceLock::new(),
        })
    }

    /// Lets it put back the copies of the claims on the node with this name.
    pub fn set_claims(&self, node: String, claims: Arc<ClaimData>) {
        drop(self.claims.set((node, claims)));
    }

    /// The node's route for the leader's calls.
    pub fn route(self: &Arc<Self>) -> Router {
        let guard = Arc::clone(self);
        let handler = move |order: Value| {
            let guard = Arc::clone(&guard);
            async move { Ok(json!(guard.carry_out(serde_json::from_value(order)?).await)) }.boxed()
        };
        node_call::route(GUARD, Arc::new(handler))
    }

    /// The route of a node that has no guard, because it never runs without its server.
    pub fn absent_route() -> Router {
        node_call::route(GUARD, Arc::new(|_| async { Ok(json!(Answer::default())) }.boxed()))
    }

    fn state(&self, release: &str) -> Option<State> {
        serde_json::from_value(self.stand_in.checkpoint(release).state()?).ok()
    }

    async fn carry_out(&self, Order { release, task }: Order) -> Answer {
        let mut watched = self.watched.lock().await;
        let (checkpoint, state) = (self.stand_in.checkpoint(&release), self.state(&release));
        let mut answer = Answer::default();
        match (task, state) {
            (Task::Disarm, None) => return answer,
            (Task::Disarm, Some(_)) => {
                checkpoint.remove();
                watched.remove(&release);
            }
            // The leader must take over this verdict before anything else.
            (Task::Arm(_), Some(State { stage: Stage::WentBack(why), .. })) => answer.went_back = Some(why),
            (Task::Arm(terms), _) => {
                checkpoint.go_on();
                checkpoint.take(&terms.namespace, &terms.objects);
                // The state is written at once, and must not refer to copies that are not.
                answer.is_unsaved = !self.stand_in.flush().await;
                checkpoint.set_state(&json!(State::new(terms)));
                watched.insert(release.clone(), Watched::default());
            }
            (Task::Ask { id, progress }, Some(mut state)) if state.terms.id == id => {
                state.follow(progress);
                checkpoint.set_state(&json!(state));
                watched.entry(release.clone()).or_default().heard = Instant::now();
                if let Stage::WentBack(why) = state.stage {
                    answer.went_back = Some(why);
                }
            }
            (Task::Logs { id }, Some(state)) if state.terms.id == id => answer.logs = state.logs,
            (Task::Ask { .. } | Task::Logs { .. }, _) => {}
        }
        // What the leader takes for the node's state must be what starts after a power cut. After the switch a failure
        // holds nothing up: the rollback may be the cure for a full disk.
        self.stand_in.flush().await;
        self.called.notify_one();
        answer
    }

    /// Watches the updates, for ever. Without one it waits for a call.
    pub async fn run(&self) {
        let mut notes = self.neighbours.notes(VERDICTS);
        let mut posted = BTreeMap::new();
        loop {
            let (mut pause, mut verdicts) = (None, BTreeMap::new());
            let heard: Vec<(String, BTreeMap<String, String>)> = (notes.borrow_and_update().iter())
                .filter_map(|(node, note)| Some((node.clone(), serde_json::from_slice(note).ok()?)))
                .collect();
            for release in self.stand_in.checkpoints() {
                let Some(state) = self.look_after(&release, &heard).await else { continue };
                let is_resting = match state.stage {
                    Stage::WentBack(_) => self.put_back(&state.terms).await,
                    _ => state.stage == Stage::Passed,
                };
                let own = if is_resting { IDLE_PAUSE } else { LOOK_PAUSE };
                pause = Some(pause.map_or(own, |pause: Duration| pause.min(own)));
                if let Stage::WentBack(why) = state.stage {
                    verdicts.insert(format!("{release}/{}", state.terms.id), why);
                }
            }
            if verdicts != posted {
                self.neighbours.post_note(VERDICTS, json!(verdicts).to_string().into());
                posted = verdicts;
            }
            tokio::select! {
                () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
                () = self.called.notified() => {}
                Ok(()) = notes.changed() => {}
            }
        }
    }

    /// Takes another look at one update, and acts on it. `heard` are the verdicts of the site's other nodes.
    async fn look_after(&self, release: &str, heard: &[(String, BTreeMap<String, String>)]) -> Option<State> {
        let mut all = self.watched.lock().await;
        let (checkpoint, now) = (self.stand_in.checkpoint(release), Instant::now());
        let watched = all.entry(release.to_owned()).or_default();
        let is_alone = self.stand_in.is_alone();
        if is_alone {
            watched.heard = now;
        }
        let is_abandoned = now - watched.heard >= ABANDONED_AFTER;
        let state = if is_abandoned { None } else { self.state(release) };
        let Some(mut state) = state else {
            checkpoint.remove();
            all.remove(release);
            return None;
        };
        let key = format!("{release}/{}", state.terms.id);
        let of_neighbour = heard
            .iter()
            .find_map(|(node, verdicts)| Some(format!("on node {node}: {}", verdicts.get(&key)?)));
        let next = match (&state.stage, of_neighbour) {
            // A power cut may have come between the verdict and the rollback.
            (Stage::WentBack(_), _) => (!checkpoint.is_restored()).then(|| state.stage.clone()),
            (_, Some(why)) => Some(Stage::WentBack(why)),
            (Stage::Interrupted, None) if self.stand_in.has_server() => {
                checkpoint.go_on();
                (state, *watched) = (State::new(state.terms), Watched::default());
                None
            }
            (Stage::Interrupted, None) => (!checkpoint.is_restored()).then_some(Stage::Interrupted),
            (Stage::Passed, None) => None,
            (_, None) => {
                let mut look = self.look(release, &state.terms);
                if matches!(state.stage, Stage::Trial(_)) && look.sample.fault.is_none() {
                    look.sample.fault = self.dead_port(&state.terms).await;
                }
                let verdict = watched.judge.observe(&mut state, look, now);
                if verdict.is_some() && !is_alone && watched.next_question <= now {
                    // With a server the verdict is the leader's, which may have fallen silent.
                    watched.next_question = now + watched.questions.next_delay();
                    self.stand_in.doubt_server();
                }
                if is_alone { verdict } else { None }
            }
        };
        let goes_back = next.is_some();
        if let Some(stage) = next {
            let why = match &stage {
                Stage::WentBack(why) => why,
                _ => INTERRUPTED,
            };
            tracing::warn!(
                release,
                version = state.terms.version,
                why,
                "going back to the previous version without a server"
            );
            self.stand_in.warn(
                "RolledBack",
                format!("Went back from version {} of release {release}: {why}", state.terms.version),
            );
            // After a power cut the verdict is repeated, and the pods may be gone by then.
            if matches!(stage, Stage::WentBack(_)) && state.logs.is_empty() {
                state.logs = super::logs::of_failed(&self.stand_in, &self.neighbours, &state.terms).await;
            }
            state.stage = stage;
        }
        checkpoint.set_state(&json!(state));
        if goes_back {
            checkpoint.go_back(&state.terms.namespace, &state.terms.objects).await;
            if matches!(state.stage, Stage::WentBack(_)) {
                super::stamps::take_back(&self.versions, release, &state.terms.version).await;
            }
        }
        Some(state)
    }

    /// Puts back the copies of this node's claims, after the node has gone back; returns whether nothing is left to do. The
    /// leader finds that done when it takes over.
    async fn put_back(&self, terms: &Terms) -> bool {
        let Some(copy) = &terms.copy else { return true };
        let Some((node, claims)) = self.claims.get() else { return false };
        let mut is_complete = true;
        for directory in copy.claims.iter().filter(|directory| directory.node == *node) {
            let close = data::Task::Close { copy: copy.name.clone(), path: directory.path.clone() };
            if !matches!(claims.call(close).await, Outcome::Busy(_) | Outcome::Working) {
                continue;
            }
            is_complete = false;
            if let Outcome::Replaced(kept) = claims.replace_alone(&copy.name, &directory.path).await {
                self.stand_in.warn(
                    "ClaimRolledBack",
                    format!(
                        "The claim {} has its copy again; what it had is kept in {kept}",
                        directory.claim
                    ),
                );
            }
        }
        is_complete
    }

    /// A port that has worked before the update, and that this node's pods do not serve.
    async fn dead_port(&self, terms: &Terms) -> Option<String> {
        let workloads = self.stand_in.workloads(&terms.namespace);
        for guarded in &terms.ports {
            let state = match guarded.examine(&workloads) {
                PortCheck::Decided(state) => state,
                PortCheck::Probe(addresses) => {
                    let refusals = futures::future::join_all(
                        addresses.iter().copied().map(sampan_manifests::inspect::is_refused),
                    )
                    .await;
                    if refusals.contains(&false) { PartState::Works } else { service::refused(&addresses) }
                }
            };
            if let PartState::Broken(why) = state {
                return Some(format!("Service {}: {why}", guarded.service_name()));
            }
        }
        None
    }

    fn look(&self, release: &str, terms: &Terms) -> Look {
        let (arrived, awaited) = self.stand_in.checkpoint(release).arrivals(&terms.namespace, &terms.changed);
        let mut awaited =
            awaited.first().map(|object| format!("{} {} has not arrived", object.kind, object.name));
        let mut sample = Sample::default();
        for workload in self.stand_in.workloads(&terms.namespace) {
            let (kind, name) = (&workload.name.kind, &workload.name.name);
            if terms.changed.contains(&workload.name) && !workload.is_supplied {
                awaited.get_or_insert_with(|| format!("what {kind} {name} needs has not arrived"));
            }
            if !terms.judged.contains(&workload.name) {
                continue;
            }
            if let Some(shortfall) = &workload.shortfall {
                let cause = if workload.waits_for_peer { &mut sample.absent_peer } else { &mut sample.fault };
                cause.get_or_insert_with(|| format!("{kind} {name}: {shortfall}"));
            }
            // A Job's own limits say how often its pods may fail.
            if !matches!(kind.as_str(), "Job" | "CronJob") {
                let restarts = |pod: &Value| (text(pod, "/metadata/name").to_owned(), Restarts::of(pod));
                sample.restarts.extend(workload.pods.iter().map(restarts));
            }
        }
        Look { has_switched: !arrived.is_empty(), awaited, sample }
    }
}
