//! Keeps the Delegations of each workload, and adopts what nodes report in them.
//!
//! Flow: a change of a workload, of one of its pods or Delegations, or of a node → open reports → [`seats`] (pure) → a
//! share for each seat (pure) → dry runs, if the share has changed → the Delegations.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Node, ObjectReference, ReplicationController};
use k8s_openapi::{Resource as _, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use parking_lot::Mutex;
use sampan_api::sites::site_of;
use sampan_client::shared::Watched;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{CachedPod, Change, EventType, ObjectKey, Recorder, SharedInformers, WorkQueue};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::admit::Admission;
use super::adopt::Adopter;
use super::caches::{Caches, WorkloadKey};
use super::delegation::{self, Delegation, DelegationSpec, NODE_LABEL, WorkloadRef};
use super::registry::StandIns;
use super::report::Report;
use super::seats::{self, Part, Seat, has_been_ready, is_cordoned, is_unschedulable, node_of, stands_in};
use super::share::{Live, Recipient};
use super::workload::Share;
use super::{adoption, identity};
use crate::node_lifecycle::plan::is_offline;
use crate::{ControllerError, api_message, job, placement, pods};

/// How many workloads are worked on at the same time.
const WORKERS: usize = 4;
/// How soon a workload is looked at again whose seats may change by time alone, or whose templates were refused.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How many digests of templates a Delegation keeps.
const MAX_ISSUED: usize = 16;
/// A node that has been ready for so long after a template was replaced has the new one, whatever its link.
const ISSUED_LIFETIME: Duration = Duration::from_secs(2 * 3600);

struct Controller {
    client: kube::Client,
    recorder: Recorder,
    caches: Caches,
    stand_ins: StandIns,
}

/// Queues workloads, but only in a cluster in which a node stands in.
#[derive(Clone)]
struct Trigger {
    queue: WorkQueue<WorkloadKey>,
    /// The names of these nodes.
    nodes: Arc<Mutex<HashSet<String>>>,
}

/// Adds the controller's handlers; the future is the controller. Must be called inside a tokio runtime.
pub(crate) fn run(
    client: kube::Client,
    stand_ins: StandIns,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let trigger = Trigger { queue: WorkQueue::new(), nodes: Arc::default() };
    let caches = Caches::new(informers);
    trigger.follow::<Deployment>(informers);
    trigger.follow::<ReplicaSet>(informers);
    trigger.follow::<ReplicationController>(informers);
    trigger.follow::<StatefulSet>(informers);
    trigger.follow::<DaemonSet>(informers);
    trigger.follow::<Job>(informers);
    trigger.follow::<CronJob>(informers);
    trigger.follow_dependents::<CachedPod>(informers, &caches, changes_seats);
    trigger.follow_dependents::<ControllerRevision>(informers, &caches, |_, _| true);
    trigger.follow_nodes(informers, &caches);
    let queue = trigger.queue.clone();
    informers.on_change(move |change: &Change<Delegation>| {
        let WorkloadRef { kind, namespace, name, uid, .. } = change.object().spec.workload.clone();
        queue.add(WorkloadKey { kind, key: ObjectKey::new(namespace, name), uid });
    });
    let delegations = informers.reader::<Delegation>();
    let recorder = Recorder::new(client.clone(), "stand-in-controller", "");
    let controller = Arc::new(Controller { client, recorder, caches, stand_ins });
    async move {
        if !(controller.caches.synced().await && delegations.synced().await) {
            return;
        }
        // The caches were filled in any order, so the handlers may have missed a workload or a node.
        for namespace in controller.caches.namespaces.list() {
            trigger.add(controller.caches.workloads_in(&ObjectKey::of(namespace.as_ref()).name));
        }
        run_workers("stand-in", trigger.queue, WORKERS, shutdown, move |key: WorkloadKey| {
            let controller = controller.clone();
            async move { controller.reconcile(&key).await }
        })
        .await;
    }
}

/// Whether a change of a pod matters to the seats: most are reports of its status.
fn changes_seats(old: &CachedPod, new: &CachedPod) -> bool {
    let facts = |pod: &CachedPod| (pods::is_active(pod), pods::has_ended(pod), is_unschedulable(pod));
    facts(old) != facts(new) || node_of(old) != node_of(new)
}

impl Trigger {
    fn add(&self, workloads: impl IntoIterator<Item = WorkloadKey>) {
        if !self.nodes.lock().is_empty() {
            workloads.into_iter().for_each(|workload| self.queue.add(workload));
        }
    }

    fn follow<K: Watched>(&self, informers: &mut SharedInformers) {
        let trigger = self.clone();
        informers
            .on_change(move |change: &Change<K>| trigger.add([WorkloadKey::of(change.object().as_ref())]));
    }

    fn follow_dependents<K: Watched>(
        &self,
        informers: &mut SharedInformers,
        caches: &Caches,
        matters: fn(&K, &K) -> bool,
    ) {
        let (trigger, caches) = (self.clone(), caches.clone());
        informers.on_change(move |change: &Change<K>| {
            if !matches!(change, Change::Updated { old, new } if !matters(old, new)) {
                trigger.add(caches.workload_of(change.object().meta()));
            }
        });
    }

    fn follow_nodes(&self, informers: &mut SharedInformers, caches: &Caches) {
        let (trigger, caches) = (self.clone(), caches.clone());
        informers.on_change(move |change: &Change<Node>| {
            let node = change.object();
            let mut sites = vec![site_of(node.metadata.labels.as_ref())];
            if let Change::Updated { old, new } = change {
                let facts = |node: &Node| (stands_in(node), is_offline(node), is_cordoned(node));
                if facts(old) == facts(new)
                    && old.metadata.labels == new.metadata.labels
                    && old.spec == new.spec
                {
                    return;
                }
                sites.push(site_of(old.metadata.labels.as_ref()));
            }
            let is_standing_in = stands_in(node) && !matches!(change, Change::Deleted(_));
            if is_standing_in {
                trigger.nodes.lock().insert(change.key().name);
            }
            for namespace in caches.namespaces.list() {
                let bound = site_of(namespace.metadata.labels.as_ref());
                if bound.is_none() || sites.contains(&bound) {
                    trigger.add(caches.workloads_in(&ObjectKey::of(namespace.as_ref()).name));
                }
            }
            // Only now, so that the last such node loses its Delegations.
            if !is_standing_in {
                trigger.nodes.lock().remove(&change.key().name);
            }
        });
    }
}

impl Controller {
    fn api(&self) -> Api<Delegation> {
        Api::all(self.client.clone())
    }

    async fn reconcile(&self, key: &WorkloadKey) -> Result<Next, ControllerError> {
        let previous = self.stand_ins.of(&key.uid);
        let mut adopted = Vec::new();
        for delegation in previous.iter().filter(|delegation| delegation.has_open_report()) {
            let id = Box::pin(self.adopt(key, delegation.name())).await?;
            adopted.extend(id.map(|id| (delegation.name(), id)));
        }
        // A node that gets its answer goes back to the servers' share, which must be the present one by then.
        let next = Box::pin(self.delegate(key, &previous)).await?;
        for (name, id) in adopted {
            self.answer(name, &id).await?;
        }
        Ok(next)
    }

    /// Adopts the report in a Delegation, and returns its ID.
    async fn adopt(&self, key: &WorkloadKey, name: &str) -> Result<Option<String>, ControllerError> {
        let delegation =
            self.api().get_opt(name).await.map_err(ControllerError::api("reading a delegation"))?;
        let Some(delegation) = delegation.filter(Delegation::has_open_report) else { return Ok(None) };
        let (id, node) = (Some(delegation.status.report_id.clone()), &delegation.spec.node_name);
        let report: Report = match serde_json::from_str(&delegation.status.report) {
            Ok(report) => report,
            Err(error) => {
                let message = format!("The report of node {node} cannot be read: {error}");
                self.event(key, EventType::Warning, "FailedAdopt", message);
                return Ok(id);
            }
        };
        let namespace = &key.key.namespace;
        let _turn = self.stand_ins.exclusive_turn(namespace).await;
        self.caches.catch_up(&self.client, namespace).await?;
        let Some(live) = self.caches.workload(key) else { return Ok(id) };
        let pods = &self.caches.pods_of(&live);
        let now = Timestamp::now();
        let plan = adoption::plan(&adoption::Observed {
            delegation: &delegation,
            report: &report,
            live: &live,
            pods,
            now,
        });
        let (pod_count, job_count) = (plan.create.len(), plan.create_jobs.len());
        let refusals = plan.refusals.iter().map(|(name, why)| (name.clone(), why.to_string())).collect();
        let mut adopter =
            Adopter { client: &self.client, node, workload: &delegation.spec.workload, refusals };
        let acted = adopter.act(plan).await;
        // The other controllers must not decide on what their caches showed before.
        self.caches.catch_up(&self.client, namespace).await?;
        acted?;
        for (name, why) in &adopter.refusals {
            let message = format!("Failed to adopt {name} from node {node}: {why}");
            self.event(key, EventType::Warning, "FailedAdopt", message);
        }
        if adopter.refusals.is_empty() && pod_count + job_count > 0 {
            let message =
                format!("Adopted what node {node} has started alone: {pod_count} pods, {job_count} jobs");
            self.event(key, EventType::Normal, "Adopted", message);
        }
        Ok(id)
    }

    /// Tells a node that its report is adopted. A later report, which may have come meanwhile, stays.
    async fn answer(&self, name: &str, id: &str) -> Result<(), ControllerError> {
        let held = self.api().get_opt(name).await.map_err(ControllerError::api("reading a delegation"))?;
        let Some(held) = held.filter(|held| held.status.report_id == id) else { return Ok(()) };
        let patch = json!({
            "metadata": {"resourceVersion": held.metadata.resource_version},
            "status": {"report": null, "adoptedId": id},
        });
        let written = self.api().patch_status(name, &PatchParams::default(), &Patch::Merge(patch)).await;
        written.map(drop).map_err(ControllerError::api(format!("answering the report in delegation {name}")))
    }

    async fn delegate(
        &self,
        key: &WorkloadKey,
        previous: &[Arc<Delegation>],
    ) -> Result<Next, ControllerError> {
        let live = self.caches.workload(key);
        let pods = live.as_ref().map(|live| self.caches.pods_of(live)).unwrap_or_default();
        let active =
            u32::try_from(pods.iter().filter(|pod| pods::is_active(pod)).count()).unwrap_or(u32::MAX);
        let Some((demand, live)) = live.and_then(|live| Some((live.demand(active)?, live))) else {
            self.withdraw(previous, &BTreeMap::new()).await?;
            return Ok(Next::Wait);
        };
        let nodes = &self.caches.allowed_nodes(&live);
        let fitting = &self.caches.fitting(&live, nodes);
        let now = Timestamp::now();
        let seats = {
            let reaches_volumes = &|node: &Node, ordinal| self.caches.reaches_volumes(&live, node, ordinal);
            seats::seats(&seats::Observed {
                demand,
                nodes,
                fitting,
                reaches_volumes,
                pods: &pods,
                previous,
                now,
            })
        };
        // One node gives up a seat before another one gets it.
        self.withdraw(previous, &seats).await?;
        self.unpin(&live, &pods, &seats).await?;

        let mut by_node: BTreeMap<&str, Vec<Arc<CachedPod>>> = BTreeMap::new();
        for pod in pods.iter().filter(|pod| !pods::has_ended(pod)) {
            by_node.entry(node_of(pod).unwrap_or_default()).or_default().push(Arc::clone(pod));
        }
        let mut admission = Admission::new(&self.client, &key.key.namespace);
        let mut needs_recheck = pods.iter().any(|pod| is_unschedulable(pod)) && !seats.is_empty();
        let mut has_old_templates = false;
        for (node, seat) in &seats {
            let is_settling =
                |node: &Arc<Node>| !is_offline(node) && !has_been_ready(node, RECHECK_INTERVAL, now);
            needs_recheck |= matches!(live, Live::CronJob(..)) && nodes.get(node).is_some_and(is_settling);
            let Seat::Given(part) = seat else {
                needs_recheck |= fitting.iter().any(|other| other != node);
                continue;
            };
            let fits = fitting.contains(node);
            let own = by_node.get(node.as_str()).map(Vec::as_slice).unwrap_or_default();
            let is_sole = fits && fitting.len() == 1 && !part.has_other_nodes;
            let Some(share) = live.share(&Recipient { part, fits, is_sole, pods: own }) else { continue };
            let mut spec = spec_of(key, &live, node, part);
            spec.is_updating = own.iter().any(|pod| share.workload.is_outdated(&pod.metadata));
            spec.source_digest = identity::digest(&(&share, &spec));
            let held = previous.iter().find(|held| held.spec.node_name == *node);
            let superseded_at = held.and_then(|held| held.spec.superseded_at);
            has_old_templates |= superseded_at.is_some();
            let forgets = superseded_at
                .is_some_and(|since| sampan_clock::elapsed(since, now) >= ISSUED_LIFETIME)
                && nodes.get(node).is_some_and(|node| has_been_ready(node, ISSUED_LIFETIME, now));
            if forgets || held.is_none_or(|held| held.spec.source_digest != spec.source_digest) {
                needs_recheck |= !self.write(key, spec, admission.admit(share).await, forgets).await?;
            }
        }
        Ok(match (needs_recheck, has_old_templates) {
            (true, _) => Next::After(RECHECK_INTERVAL),
            (false, true) => Next::After(ISSUED_LIFETIME / 2),
            (false, false) => Next::Wait,
        })
    }

    /// Deletes the Delegations of the nodes without a seat.
    async fn withdraw(
        &self,
        previous: &[Arc<Delegation>],
        seats: &BTreeMap<String, Seat>,
    ) -> Result<(), ControllerError> {
        for held in previous.iter().filter(|held| !seats.contains_key(&held.spec.node_name)) {
            match self.api().delete(held.name(), &DeleteParams::default()).await {
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                deleted => drop(deleted.map_err(ControllerError::api("deleting a delegation"))?),
            }
        }
        Ok(())
    }

    /// Deletes the pods that wait for a node which no longer has their seat. Their controller creates them again.
    async fn unpin(
        &self,
        live: &Live,
        pods: &[Arc<CachedPod>],
        seats: &BTreeMap<String, Seat>,
    ) -> Result<(), ControllerError> {
        for pod in pods.iter().filter(|pod| pods::is_active(pod) && node_of(pod).is_none()) {
            let Some(node) = placement::pinned_node(pod) else { continue };
            let is_seated = match (seats.get(node), live) {
                (Some(Seat::Given(part)), Live::StatefulSet(..)) => {
                    seats::ordinal_of(pod).is_some_and(|ordinal| part.ordinals.contains(&ordinal))
                }
                (seat, _) => seat.is_some(),
            };
            if is_seated && !self.caches.allowed_nodes(live).get(node).is_some_and(|node| is_cordoned(node)) {
                continue;
            }
            // It has never run, so a Job must not count it as a failure.
            if job::is_held(pod) {
                job::release_pod(&self.client, pod, None).await?;
            }
            let ObjectKey { namespace, name } = ObjectKey::of(pod.as_ref());
            let this_one = Preconditions { uid: pod.metadata.uid.clone(), resource_version: None };
            let api = Api::<CachedPod>::namespaced(self.client.clone(), &namespace);
            match api.delete(&name, &DeleteParams::default().preconditions(this_one)).await {
                Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
                deleted => drop(deleted.map_err(ControllerError::api(format!("deleting pod {name}")))?),
            }
        }
        Ok(())
    }

    /// Writes a Delegation with the result of its dry runs. Returns whether these have succeeded. If it `forgets`, pods of earlier
    /// templates are no longer adopted.
    async fn write(
        &self,
        key: &WorkloadKey,
        mut spec: DelegationSpec,
        admitted: Result<Share, kube::Error>,
        forgets: bool,
    ) -> Result<bool, ControllerError> {
        let name = delegation::name(&key.uid, &spec.node_name);
        let held = self.api().get_opt(&name).await.map_err(ControllerError::api("reading a delegation"))?;
        let is_admitted = admitted.is_ok();
        match admitted {
            Ok(share) if forgets => fill(&mut spec, &share, None),
            Ok(share) => fill(&mut spec, &share, held.as_ref()),
            Err(kube::Error::Api(status)) if (400..429).contains(&status.code) => {
                let (node, why) = (&spec.node_name, api_message(&kube::Error::Api(status)));
                let message =
                    format!("Node {node} cannot create pods of this template while it is offline: {why}");
                self.event(key, EventType::Warning, "FailedDelegate", message);
                // The node keeps what it has, and the update does not wait for it.
                let Some(held) = &held else { return Ok(false) };
                let workload = spec.workload;
                spec = DelegationSpec {
                    workload,
                    is_updating: false,
                    source_digest: String::new(),
                    ..held.spec.clone()
                };
            }
            Err(error) => return Err(ControllerError::api("checking a template by a dry run")(error)),
        }
        if held.as_ref().is_some_and(|held| held.spec == spec) {
            return Ok(is_admitted);
        }
        let labels = BTreeMap::from([(NODE_LABEL.to_owned(), spec.node_name.clone())]);
        let mut metadata =
            ObjectMeta { name: Some(name.clone()), labels: Some(labels), ..ObjectMeta::default() };
        metadata.resource_version = held.as_ref().and_then(|held| held.metadata.resource_version.clone());
        let object = json!({"apiVersion": Delegation::API_VERSION, "kind": Delegation::KIND, "metadata": metadata, "spec": spec});
        let (requests, body) =
            (kube::core::Request::new(self.api().resource_url()), object.to_string().into_bytes());
        let request = match held {
            Some(_) => requests.replace(&name, &PostParams::default(), body),
            None => requests.create(&PostParams::default(), body),
        };
        let failed = || ControllerError::api(format!("writing delegation {name}"));
        let request = request.map_err(kube::Error::BuildRequest).map_err(failed())?;
        match self.client.request_text(request).await {
            // The node has changed its status meanwhile.
            Err(kube::Error::Api(status)) if status.code == 409 => {
                Err(ControllerError::Busy { object: format!("delegation {name}") })
            }
            written => written.map(|_| is_admitted).map_err(failed()),
        }
    }

    fn event(&self, workload: &WorkloadKey, kind: EventType, reason: &str, message: String) {
        let api_version = match workload.kind.as_str() {
            "ReplicationController" => "v1",
            "Job" | "CronJob" => "batch/v1",
            _ => "apps/v1",
        };
        let about = ObjectReference {
            api_version: Some(api_version.to_owned()),
            kind: Some(workload.kind.clone()),
            namespace: Some(workload.key.namespace.clone()),
            name: Some(workload.key.name.clone()),
            uid: Some(workload.uid.clone()),
            ..ObjectReference::default()
        };
        self.recorder.event(&about, kind, reason, message);
    }
}

/// The fields of a spec that do not follow from the share.
fn spec_of(key: &WorkloadKey, live: &Live, node: &str, part: &Part) -> DelegationSpec {
    let workload = WorkloadRef {
        kind: key.kind.clone(),
        namespace: key.key.namespace.clone(),
        name: key.key.name.clone(),
        uid: key.uid.clone(),
        generation: live.metadata().generation.unwrap_or_default(),
    };
    DelegationSpec {
        node_name: node.to_owned(),
        workload,
        replicas: part.replicas,
        ordinals: part.ordinals.clone(),
        ..DelegationSpec::default()
    }
}

/// Sets the fields that follow from the admitted share.
pub(super) fn fill(spec: &mut DelegationSpec, share: &Share, held: Option<&Delegation>) {
    let given: Vec<String> = share.workload.templates().iter().map(identity::digest).collect();
    let earlier = held.map(|held| held.spec.issued.as_slice()).unwrap_or_default();
    for digest in given.iter().chain(earlier) {
        if !spec.issued.contains(digest) && spec.issued.len() < MAX_ISSUED {
            spec.issued.push(digest.clone());
        }
    }
    if earlier.iter().any(|digest| !given.contains(digest)) {
        let has_new = given.iter().any(|digest| !earlier.contains(digest));
        spec.superseded_at = match held.and_then(|held| held.spec.superseded_at) {
            Some(before) if !has_new => Some(before),
            _ => Some(Timestamp::now()),
        };
    }
    let named =
        share.workload.sample_pods().into_iter().flat_map(|pod| sampan_api::refs::of_pod(&json!(pod)));
    // A node gets tokens only for pods that the servers have.
    let readable = named.filter(|(plural, ..)| !matches!(*plural, "namespaces" | "serviceaccounts"));
    let references: BTreeSet<String> = readable.map(|(plural, _, name)| format!("{plural}/{name}")).collect();
    spec.references = references.into_iter().collect();
    spec.share = serde_json::to_string(share).unwrap_or_default();
}
