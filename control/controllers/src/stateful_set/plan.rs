//! Which pods a stateful set makes and deletes next: one after another, unless it says otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec, StatefulSetStatus};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodTemplateSpec};
use sampan_client::CachedPod;

use super::claims::{self, Change, ClaimsByName};
use super::identity::{self, ordinal};
use crate::history::HASH_LABEL;
use crate::image_gate::Waiting;
use crate::pods::{self, Availability};
use crate::replicas::seconds;
use crate::share::share;

/// The most pods that one plan makes. Each is a copy of the template, and their events bring the next plan about.
const BURST: usize = 16;

/// A template that the set has or had.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Revision {
    pub(super) name: String,
    pub(super) template: PodTemplateSpec,
}

/// The state that a plan is based on.
#[derive(Clone, Debug)]
pub(super) struct Observed<'a> {
    pub(super) set: &'a StatefulSet,
    /// The template that all pods had last.
    pub(super) current: &'a Revision,
    /// The newest.
    pub(super) update: &'a Revision,
    /// The pods that it controls.
    pub(super) pods: Vec<Arc<CachedPod>>,
    /// The only numbers for which it may make pods, on a node that stands in. The others count as healthy.
    pub(super) share: Option<&'a BTreeSet<u32>>,
    /// The old pods whose nodes lack the new images.
    pub(super) waiting: &'a Waiting,
    pub(super) claims: ClaimsByName,
    pub(super) now: Timestamp,
}

/// What to do, in this order.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    /// Claims whose owners change.
    pub(super) own: Vec<Change>,
    /// Pods that lack the labels of their identity.
    pub(super) relabel: Vec<(u32, Arc<CachedPod>)>,
    /// Claims to make.
    pub(super) claims: Vec<PersistentVolumeClaim>,
    /// Pods to make.
    pub(super) create: Vec<Pod>,
    /// Pods to delete.
    pub(super) delete: Vec<Arc<CachedPod>>,
    pub(super) status: StatefulSetStatus,
    /// When to run again although nothing changes.
    pub(super) again: Option<Duration>,
}

/// Whether to continue with the later pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    Continue,
    Wait,
}

pub(super) fn plan(observed: Observed<'_>) -> Plan {
    let Some(spec) = &observed.set.spec else { return Plan::default() };
    let view = View::new(&observed, spec);
    let mut plan = Plan { status: view.status(), ..Plan::default() };
    if observed.set.metadata.deletion_timestamp.is_none()
        && view.fill(&mut plan) == Flow::Continue
        && view.shrink(&mut plan) == Flow::Continue
    {
        view.roll(&mut plan);
    }
    plan.again = observed
        .pods
        .iter()
        .filter_map(|pod| match view.availability(pod) {
            Availability::In(rest) => Some(rest),
            _ => None,
        })
        .min();
    plan
}

struct View<'a> {
    observed: &'a Observed<'a>,
    spec: &'a StatefulSetSpec,
    /// The numbers that there should be. They may be billions, so nothing is built for each of them.
    wanted: Range<u32>,
    /// The pods with such numbers.
    replicas: BTreeMap<u32, Arc<CachedPod>>,
    /// Pods whose numbers are not wanted.
    surplus: BTreeMap<u32, Arc<CachedPod>>,
}

impl<'a> View<'a> {
    fn new(observed: &'a Observed<'a>, spec: &'a StatefulSetSpec) -> Self {
        let number = |count: i32| u32::try_from(count).unwrap_or_default();
        let start = number(spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or_default());
        let wanted = start..start.saturating_add(number(spec.replicas.unwrap_or(1)));
        let numbered =
            observed.pods.iter().filter_map(|pod| Some((ordinal(observed.set, pod)?, pod.clone())));
        let (replicas, surplus) = numbered.partition(|(ordinal, _)| wanted.contains(ordinal));
        Self { observed, spec, wanted, replicas, surplus }
    }

    /// The lowest numbers without a pod, as many as one plan makes.
    fn vacancies(&self) -> Vec<u32> {
        let is_vacant = |ordinal: &u32| self.wanted.contains(ordinal) && !self.replicas.contains_key(ordinal);
        match self.observed.share {
            Some(share) => share.iter().copied().filter(is_vacant).collect(),
            None => self.wanted.clone().filter(is_vacant).take(BURST).collect(),
        }
    }

    fn is_ordered(&self) -> bool {
        self.spec.pod_management_policy.as_deref() != Some("Parallel")
    }

    fn availability(&self, pod: &CachedPod) -> Availability {
        if pods::phase(pod) != "Running" {
            return Availability::NotReady;
        }
        pods::availability(pod, seconds(self.spec.min_ready_seconds), self.observed.now)
    }

    /// Whether a pod is available and stays.
    fn is_well(&self, pod: &CachedPod) -> bool {
        pod.metadata.deletion_timestamp.is_none() && self.availability(pod) == Availability::Available
    }

    /// Makes sure that there is a pod for each number.
    fn fill(&self, plan: &mut Plan) -> Flow {
        let present = self.replicas.iter().map(|(ordinal, pod)| (*ordinal, Some(pod)));
        let vacant = self.vacancies().into_iter().map(|ordinal| (ordinal, None));
        for (ordinal, pod) in present.chain(vacant).collect::<BTreeMap<_, _>>() {
            let flow = match pod {
                None => self.create(ordinal, plan),
                Some(pod) => self.keep(ordinal, pod, plan),
            };
            if flow == Flow::Wait && self.is_ordered() {
                return Flow::Wait;
            }
        }
        Flow::Continue
    }

    fn create(&self, ordinal: u32, plan: &mut Plan) -> Flow {
        let set = self.observed.set;
        if claims::is_going(set, ordinal, &self.observed.claims) {
            return Flow::Wait;
        }
        self.claim(ordinal, plan);
        let revision = if self.keeps_current(ordinal) { self.observed.current } else { self.observed.update };
        plan.create.push(identity::pod(set, &revision.template, &revision.name, ordinal));
        Flow::Wait
    }

    /// Makes the claims that a pod needs and that are not there.
    fn claim(&self, ordinal: u32, plan: &mut Plan) {
        let missing = |claim: &PersistentVolumeClaim| {
            claim.metadata.name.as_ref().is_some_and(|name| !self.observed.claims.contains_key(name))
        };
        plan.claims.extend(identity::claims(self.observed.set, ordinal).into_iter().filter(missing));
    }

    fn keep(&self, ordinal: u32, pod: &Arc<CachedPod>, plan: &mut Plan) -> Flow {
        let stays = pod.metadata.deletion_timestamp.is_none();
        if pods::has_ended(pod) {
            // The pod is to run, whatever ended it.
            plan.delete.extend(stays.then(|| pod.clone()));
            return Flow::Wait;
        }
        if stays {
            let set = self.observed.set;
            if pods::phase(pod) != "Running" {
                self.claim(ordinal, plan);
            }
            plan.own.extend(claims::changes(set, ordinal, pod, false, &self.observed.claims));
            let held = pod.metadata.labels.as_ref();
            if identity::labels(set, ordinal)
                .iter()
                .any(|(key, value)| held.and_then(|all| all.get(key)) != Some(value))
            {
                plan.relabel.push((ordinal, pod.clone()));
            }
        }
        if self.is_well(pod) { Flow::Continue } else { Flow::Wait }
    }

    /// Deletes pods that are not wanted any more, the highest number first.
    fn shrink(&self, plan: &mut Plan) -> Flow {
        // The lowest unavailable pod may be deleted although the others wait for it.
        let first_unwell =
            self.surplus.iter().find(|(_, pod)| !self.is_well(pod)).map(|(ordinal, _)| *ordinal);
        for (ordinal, pod) in self.surplus.iter().rev() {
            let changes = claims::changes(self.observed.set, *ordinal, pod, true, &self.observed.claims);
            plan.own.extend(changes);
            if pod.metadata.deletion_timestamp.is_none() {
                if self.is_ordered() && !self.is_well(pod) && first_unwell != Some(*ordinal) {
                    return Flow::Wait;
                }
                plan.delete.push(pod.clone());
            }
            if self.is_ordered() {
                return Flow::Wait;
            }
        }
        Flow::Continue
    }

    fn strategy(&self) -> Option<&str> {
        self.spec.update_strategy.as_ref()?.type_.as_deref()
    }

    fn keeps_current(&self, ordinal: u32) -> bool {
        self.strategy() != Some("OnDelete") && ordinal < partition(self.spec)
    }

    /// Lets the newest template take over from the highest number on, as many at a time as may be missing.
    fn roll(&self, plan: &mut Plan) {
        if self.strategy() == Some("OnDelete") {
            return;
        }
        let rolling =
            self.spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
        let most = rolling.and_then(|rolling| rolling.max_unavailable.as_ref()).map_or(1, |most| {
            let all = i32::try_from(self.wanted.len()).unwrap_or(i32::MAX);
            usize::try_from(share(most, all, 99)).unwrap_or_default().max(1)
        });
        let vacant = match self.observed.share {
            Some(_) => self.vacancies().len(),
            None => self.wanted.len() - self.replicas.len(),
        };
        let mut missing = vacant + self.replicas.values().filter(|pod| !self.is_well(pod)).count();
        let old = self.replicas.range(partition(self.spec)..).rev().map(|(_, pod)| pod);
        for pod in
            old.filter(|pod| pod.metadata.deletion_timestamp.is_none() && !has(pod, self.observed.update))
        {
            // One that does not work is missing already.
            if self.is_well(pod) {
                if missing >= most {
                    continue;
                }
                missing += 1;
            }
            // A pod that waits for images keeps its turn, so that the order holds.
            if !self.observed.waiting.contains(pod) {
                plan.delete.push(pod.clone());
            }
        }
    }

    fn status(&self) -> StatefulSetStatus {
        let Observed { set, current, update, .. } = self.observed;
        let all = || self.replicas.values().chain(self.surplus.values());
        let count = |wanted: &dyn Fn(&CachedPod) -> bool| {
            i32::try_from(all().filter(|pod| wanted(pod)).count()).unwrap_or(i32::MAX)
        };
        let stays = |pod: &CachedPod| pod.metadata.deletion_timestamp.is_none();
        let replicas = count(&|_| true);
        let ready = count(&|pod| self.availability(pod) != Availability::NotReady);
        let updated = count(&|pod| stays(pod) && has(pod, update));
        let mut kept = count(&|pod| stays(pod) && has(pod, current));
        let mut current = &current.name;
        let is_done =
            [replicas, ready, updated].iter().all(|count| *count == self.spec.replicas.unwrap_or(1));
        if is_done {
            (kept, current) = (updated, &update.name);
        }
        let some = |count: i32| Some(count).filter(|count| *count != 0);
        StatefulSetStatus {
            replicas,
            ready_replicas: some(ready),
            // Always written, as kubectl and others compare it.
            available_replicas: Some(count(&|pod| self.availability(pod) == Availability::Available)),
            current_replicas: some(kept),
            updated_replicas: some(updated),
            current_revision: Some(current.clone()),
            update_revision: Some(update.name.clone()),
            observed_generation: set.metadata.generation,
            collision_count: set.status.as_ref().and_then(|status| status.collision_count).or(Some(0)),
            conditions: set.status.as_ref().and_then(|status| status.conditions.clone()),
        }
    }
}

/// Numbers below this one keep the template that all pods had last.
fn partition(spec: &StatefulSetSpec) -> u32 {
    let number = |value: Option<i32>| value.and_then(|value| u32::try_from(value).ok()).unwrap_or_default();
    let partition =
        spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref()?.partition);
    number(spec.ordinals.as_ref().and_then(|ordinals| ordinals.start)).saturating_add(number(partition))
}

/// Whether the rolling update to a revision is going to replace a pod.
pub(super) fn is_replaced(set: &StatefulSet, update: &Revision, pod: &CachedPod) -> bool {
    let Some(spec) = set.spec.as_ref().filter(|_| !has(pod, update)) else { return false };
    let strategy = spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref());
    strategy != Some("OnDelete") && ordinal(set, pod).is_some_and(|ordinal| ordinal >= partition(spec))
}

/// Whether a pod was made from a revision.
fn has(pod: &CachedPod, revision: &Revision) -> bool {
    let label = pod.metadata.labels.as_ref().and_then(|labels| labels.get(HASH_LABEL));
    label == Some(&revision.name)
}
