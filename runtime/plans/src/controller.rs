//! The leader's loop around [`decide`]: it polls machines, stores the status, and only then lets machines restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use http::Method;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::ResourceExt as _;
use sampan_client::{EventType, Recorder};
use sampan_kinds::window::Window;
use sampan_manifests::{Applier, ApplyError};
use sampan_rollout::holds;
use sampan_rollout::mirror::mirror;
use sampan_rollout::node_call::{self, BoxError, CallError};
use sampan_rollout::objects::resource;
use sampan_rollout::sites::SiteWatch;
use sampan_util::backoff::Backoff;
use sampan_util::error::chain;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::decide::{Observed, OtherPlans, PendingEvent, Poll, Recheck, Responses, decide, refuse};
use crate::machines::{Machine, Machines, Servers, with_servers, with_sites};
use crate::protocol::{Action, CALL, Report, Request};
use crate::spec::{Spec, SpecError};
use crate::status::{Status, Step};

/// The source of events.
const COMPONENT: &str = "sampan-plans";
const COLLECTION: &str = "/apis/sampan.dev/v1/plans";
/// The shortest pause between rounds, and the longest one while machines work.
const BUSY_PAUSE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(10));
/// The pause while no machine works. No event tells of a new server without a node, or of a clock that was set.
const IDLE_PAUSE: Duration = Duration::from_secs(60);
/// How often upgraded servers, and agents that could not be upgraded, are polled again.
const RECHECK: Duration = Duration::from_secs(300);
/// How many polls are under way at a time.
const CONCURRENT_POLLS: usize = 32;

/// The ID of each Plan's present generation by its name, once the Plans are listed.
type Jobs = Option<BTreeMap<String, String>>;

/// Carries out all Plans, until the future is dropped. The client must have all permissions. Without Plans this is one
/// idle watch.
pub fn run(client: kube::Client, servers: Arc<dyn Servers>) -> BoxFuture<'static, ()> {
    let (sender, mut jobs) = watch::channel(None);
    let plans = mirror(resource(&client, ("sampan.dev", "Plan", "plans"), None), "", sender, |plan| {
        Some(job_of(&plan.uid().unwrap_or_default(), plan.metadata.generation.unwrap_or_default()))
    });
    let work = async move {
        while jobs.wait_for(has_plans).await.is_ok() {
            let (sender, nodes) = watch::channel(None);
            let controller = Controller {
                applier: Applier::new(client.clone(), COMPONENT),
                recorder: Recorder::new(client.clone(), COMPONENT, ""),
                client: client.clone(),
                servers: Arc::clone(&servers),
            };
            let rounds = controller.run(jobs.clone(), nodes).boxed();
            let gone = async { jobs.wait_for(|it| !has_plans(it)).await.is_ok() };
            let all_nodes = resource(&client, ("", "Node", "nodes"), None);
            tokio::select! {
                () = mirror(all_nodes, "", sender, |node| Some(Machine::of_node(node))) => {}
                () = rounds => {}
                _ = gone => {}
            }
        }
    };
    futures::future::join(plans, work.boxed()).map(drop).boxed()
}

fn has_plans(jobs: &Jobs) -> bool {
    jobs.as_ref().is_some_and(|jobs| !jobs.is_empty())
}

fn job_of(uid: &str, generation: i64) -> String {
    format!("{uid}/{generation}")
}

/// A Plan as the API has it.
pub(crate) struct Plan {
    object: Value,
    generation: i64,
    job: String,
    spec: Result<Spec, SpecError>,
    pub(crate) status: Status,
}

impl Plan {
    /// Reads all Plans, the oldest first.
    pub(crate) async fn list(applier: &Applier) -> Result<Vec<Self>, ApplyError> {
        let mut list = applier.request(Method::GET, COLLECTION, None).await?;
        let items =
            list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default();
        let mut plans: Vec<Self> = items.into_iter().map(Self::read).collect();
        plans.sort_by(|a, b| a.meta("creationTimestamp").cmp(b.meta("creationTimestamp")));
        Ok(plans)
    }

    fn read(mut object: Value) -> Self {
        let status = object.get_mut("status").map(Value::take).unwrap_or_default();
        let mut plan = Self {
            generation: object.pointer("/metadata/generation").and_then(Value::as_i64).unwrap_or_default(),
            job: String::new(),
            spec: Spec::read(object.get("spec").unwrap_or(&Value::Null)),
            // Machines report again what a damaged status has lost.
            status: sampan_client::from_json(&status).unwrap_or_default(),
            object,
        };
        plan.job = job_of(plan.meta("uid"), plan.generation);
        plan
    }

    fn meta(&self, field: &str) -> &str {
        self.object.get("metadata").and_then(|it| it.get(field)).and_then(Value::as_str).unwrap_or_default()
    }
}

/// What the Plans other than `plan` do.
fn other_plans(plans: &[Plan], plan: &Plan, spec: &Spec) -> OtherPlans {
    let mut others = OtherPlans::default();
    for other in plans.iter().filter(|other| other.job != plan.job) {
        let has_same_version = other.spec.as_ref().is_ok_and(|other| other.version == spec.version);
        for entry in &other.status.machines {
            if entry.is_active() {
                others.busy.insert(entry.name.clone());
            }
            if has_same_version && entry.server && entry.step != Step::Done {
                others.pending_servers.insert(entry.name.clone());
            }
        }
    }
    others
}

/// What a round leaves for the next one.
#[derive(Default)]
struct Round {
    /// The polls of each job.
    polls: BTreeMap<String, Vec<Poll>>,
    /// Whether a status has changed.
    has_progressed: bool,
    /// Whether some machine works.
    is_busy: bool,
    /// The time until the first window opens.
    opening: Option<Duration>,
}

/// The response to a [`Poll`].
enum Response {
    Report(String, Result<Report, CallError>),
    Fetch(String, Result<Report, CallError>),
    Holders(String, Vec<String>),
}

/// Why a round could not read the state of the cluster.
#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error(transparent)]
    Members(BoxError),
    #[error(transparent)]
    Plans(#[from] ApplyError),
}

struct Controller {
    client: kube::Client,
    applier: Applier,
    recorder: Recorder,
    servers: Arc<dyn Servers>,
}

impl Controller {
    async fn run(self, mut plans: watch::Receiver<Jobs>, mut nodes: watch::Receiver<Option<Machines>>) {
        if nodes.wait_for(Option::is_some).await.is_err() {
            return;
        }
        let mut sites = SiteWatch::start(&self.client);
        let mut backoff = Backoff::new(BUSY_PAUSE.0, BUSY_PAUSE.1);
        let (mut polls, mut rechecked) = (BTreeMap::<String, Vec<Poll>>::new(), None::<Instant>);
        loop {
            let Some(listed) = sites.read() else {
                sites.changed().await;
                continue;
            };
            let jobs: BTreeSet<String> =
                plans.borrow_and_update().iter().flat_map(BTreeMap::values).cloned().collect();
            polls.retain(|job, _| jobs.contains(job));
            let known = with_sites(nodes.borrow_and_update().clone().unwrap_or_default(), &listed);
            let recheck = if rechecked.is_none_or(|at| at.elapsed() >= RECHECK) {
                Recheck::Now
            } else {
                Recheck::Later
            };
            if recheck == Recheck::Now {
                rechecked = Some(Instant::now());
            }
            let round = self.round(polls, known, recheck).boxed().await.unwrap_or_else(|error| {
                tracing::debug!(why = chain(&error), "failed to advance the plans; retrying");
                Round { is_busy: true, ..Round::default() }
            });
            if round.has_progressed {
                backoff.reset();
            }
            let pause = if round.has_progressed || round.is_busy { backoff.next_delay() } else { IDLE_PAUSE };
            let pause = pause.min(round.opening.unwrap_or(IDLE_PAUSE));
            polls = round.polls;
            sleep(BUSY_PAUSE.0).await;
            tokio::select! {
                () = sleep(pause.saturating_sub(BUSY_PAUSE.0)) => {}
                Ok(()) = plans.changed() => {}
                Ok(()) = nodes.changed() => {}
                () = sites.changed() => {}
            }
        }
    }

    async fn round(
        &self,
        polls: BTreeMap<String, Vec<Poll>>,
        nodes: Machines,
        recheck: Recheck,
    ) -> Result<Round, RoundError> {
        let machines = with_servers(nodes, self.servers.members().await.map_err(RoundError::Members)?);
        let mut responses = BTreeMap::new();
        for (job, polls) in polls {
            let collected = self.poll(&job, polls, &machines).boxed().await;
            responses.insert(job, collected);
        }
        let (mut plans, mut round) = (Plan::list(&self.applier).await?, Round::default());
        for index in 0..plans.len() {
            let Some(plan) = plans.get(index) else { break };
            let (mut status, now) = (plan.status.clone(), Timestamp::now());
            let responses = responses.remove(&plan.job).unwrap_or_default();
            let decision = match &plan.spec {
                Ok(spec) => {
                    let (generation, others) = (plan.generation, &other_plans(&plans, plan, spec));
                    let observed = Observed {
                        spec,
                        generation,
                        machines: &machines,
                        responses: &responses,
                        others,
                        recheck,
                        now,
                    };
                    decide(&mut status, &observed)
                }
                Err(error) => refuse(&mut status, plan.generation, &chain(error), now),
            };
            if status != plan.status {
                // One Plan that cannot be written holds up no other.
                if let Err(error) = self.write(plan, &status).await {
                    tracing::warn!(
                        plan = plan.meta("name"),
                        why = chain(&error),
                        "failed to write the status of a plan; retrying"
                    );
                    round.is_busy = true;
                    continue;
                }
                round.has_progressed = true;
            }
            decision.notices.into_iter().for_each(|notice| self.record(plan, notice));
            // The next reports tell whether these have arrived.
            let begin = decision.begin.into_iter().map(|name| Poll::Call(name, Action::Begin)).collect();
            self.poll(&plan.job, begin, &machines).boxed().await;
            let opening = decision.opening;
            let is_restarting = status.machines.iter().any(|entry| entry.step == Step::Upgrading);
            round.is_busy |= !decision.polls.is_empty() && (opening.is_none() || is_restarting);
            // A server that is down is not polled, and no event tells of the return of one without a node.
            round.is_busy |= status.machines.iter().any(|entry| entry.server && entry.is_active());
            round.opening =
                round.opening.into_iter().chain(opening.map(|opens| Window::pause(now, opens))).min();
            round.polls.insert(plan.job.clone(), decision.polls);
            if let Some(plan) = plans.get_mut(index) {
                plan.status = status;
            }
        }
        Ok(round)
    }

    /// Replaces the status, unless the Plan has changed since it was read.
    async fn write(&self, plan: &Plan, status: &Status) -> Result<(), ApplyError> {
        let mut object = plan.object.clone();
        if let Some(members) = object.as_object_mut() {
            members.insert("status".to_owned(), json!(status));
        }
        let path = format!("{COLLECTION}/{}/status", plan.meta("name"));
        self.applier.request(Method::PUT, &path, Some(&object)).await.map(drop)
    }

    fn record(&self, plan: &Plan, notice: PendingEvent) {
        let name = plan.meta("name");
        let kind = if notice.is_warning {
            tracing::warn!(plan = name, "{}", notice.message);
            EventType::Warning
        } else {
            tracing::info!(plan = name, "{}", notice.message);
            EventType::Normal
        };
        let object = ObjectReference {
            api_version: Some("sampan.dev/v1".to_owned()),
            kind: Some("Plan".to_owned()),
            name: Some(name.to_owned()),
            uid: Some(plan.meta("uid").to_owned()),
            ..ObjectReference::default()
        };
        self.recorder.event(&object, kind, notice.reason, notice.message);
    }

    async fn poll(&self, job: &str, polls: Vec<Poll>, machines: &Machines) -> Responses {
        let mut asked = Vec::new();
        for poll in polls {
            asked.push(self.poll_machine(job, poll, machines).boxed());
        }
        let all: Vec<Response> =
            futures::stream::iter(asked).buffer_unordered(CONCURRENT_POLLS).collect().boxed().await;
        let mut responses = Responses::default();
        for response in all {
            match response {
                Response::Report(name, report) => drop(responses.reports.insert(name, report)),
                Response::Holders(name, holders) => drop(responses.holders.insert(name, holders)),
                Response::Fetch(arch, report) => {
                    responses
                        .fetches
                        .extend(report.ok().and_then(|it| it.progress).map(|progress| (arch, progress)));
                }
            }
        }
        responses
    }

    async fn poll_machine(&self, job: &str, poll: Poll, machines: &Machines) -> Response {
        let (name, action) = match poll {
            Poll::Call(name, action) => (name, action),
            Poll::Holders(name) => {
                let holders = holds::of_node(&self.client, &self.applier, &name).boxed().await;
                return Response::Holders(name, holders);
            }
        };
        let arch = if let Action::Fetch(fetch) = &action { Some(fetch.arch.clone()) } else { None };
        let job = arch.as_ref().map_or_else(|| job.to_owned(), |arch| format!("{job}/{arch}"));
        let request = json!(Request { job, action });
        let response = if machines.get(&name).is_some_and(|machine| machine.member.is_some()) {
            self.servers.call(&name, &request).await
        } else {
            node_call::call(&self.client, &name, CALL, &request).boxed().await
        };
        let report = response.and_then(|it| sampan_client::from_json(&it).map_err(CallError::transport));
        match arch {
            Some(arch) => Response::Fetch(arch, report),
            None => Response::Report(name, report),
        }
    }
}
