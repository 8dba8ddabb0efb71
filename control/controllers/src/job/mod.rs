//! Jobs: pods that run until enough of them have succeeded.
//!
//! Flow: a change of a job or of one of its pods → [`plan`] (pure) → [`act`]. Pods carry a finalizer
//! until the job's status has counted them, so that each is counted exactly once however often the
//! controller is interrupted; [`tally`] has the steps. The finalizers of pods whose job does not exist
//! any more are removed.

mod act;
pub(crate) mod alone;
mod deadline;
mod plan;
mod pod;
mod policy;
mod run;
mod tally;
#[cfg(test)]
mod tests;
mod verdict;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::batch::v1::Job;
use kube::api::{Api, Patch, PatchParams};
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{CachedPod, Change, ObjectKey, Reader, Recorder, SharedInformers, WorkQueue};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::ControllerError;
use crate::ownership::{
    self, Claim, claim, controller_key, controller_of, controller_reference, may_adopt, release, selector,
};
use crate::pod_control::{Expectations, Owner};
use crate::stand_in::StandIns;
use plan::{Observed, plan};

pub(crate) use act::{release as release_pod, to_patch};
pub(crate) use pod::{FINALIZER, is_held};

/// How many jobs are worked on at the same time.
const WORKERS: usize = 8;
/// How soon to check again whether the caches show the last write.
const CACHE_SYNC_RETRY: Duration = Duration::from_secs(1);
/// Jobs that name no manager, or this one, are managed here.
const MANAGER: &str = "kubernetes.io/job-controller";

/// An entry of the work queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Task {
    /// A job.
    Job(ObjectKey),
    /// A pod with a job's finalizer whose job does not exist.
    Pod(ObjectKey),
}

impl Owner for Job {}

struct Controller {
    stand_ins: StandIns,
    clock: sampan_clock::Clock,
    client: kube::Client,
    recorder: Recorder,
    jobs: Reader<Job>,
    pods: Reader<CachedPod>,
    expectations: Expectations,
    postponed: deadline::Postponed,
}

/// Adds the controller's handlers; the future is the controller. Must be called inside a tokio runtime.
pub(crate) fn run(
    client: kube::Client,
    stand_ins: StandIns,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let queue = WorkQueue::<Task>::new();
    let (sender, pods) = (queue.clone(), informers.reader::<CachedPod>());
    informers.on_change(move |change: &Change<Job>| {
        sender.add(Task::Job(change.key()));
        if let Change::Deleted(job) = change {
            let left = pods.owned_by(job.metadata.uid.as_deref().unwrap_or_default());
            let held = left.iter().filter(|pod| is_held(pod));
            held.for_each(|pod| sender.add(Task::Pod(ObjectKey::of(pod.as_ref()))));
        }
    });
    let (jobs, sender) = (informers.reader::<Job>(), queue.clone());
    informers.on_change(move |change: &Change<CachedPod>| {
        affected_tasks(change, &jobs).into_iter().for_each(|task| sender.add(task));
    });
    let controller = Arc::new(Controller {
        clock: sampan_clock::Clock::default(),
        recorder: Recorder::new(client.clone(), "job-controller", ""),
        client,
        stand_ins,
        jobs: informers.reader(),
        pods: informers.reader(),
        expectations: Expectations::default(),
        postponed: deadline::Postponed::default(),
    });
    async move {
        if !(controller.jobs.synced().await && controller.pods.synced().await) {
            return;
        }
        run_workers("job", queue, WORKERS, shutdown, move |task: Task| {
            let controller = controller.clone();
            async move {
                match task {
                    Task::Job(key) => controller.reconcile(key).await,
                    Task::Pod(key) => controller.free(&key).await,
                }
            }
        })
        .await;
    }
}

/// The tasks that follow from a change of a pod.
fn affected_tasks(change: &Change<CachedPod>, jobs: &Reader<Job>) -> Vec<Task> {
    let owners = ownership::affected_owners(change, jobs, selects);
    let mut tasks: Vec<Task> = owners.into_iter().map(Task::Job).collect();
    let pod = change.object();
    if !matches!(change, Change::Deleted(_)) && is_held(pod) && job_of(pod, jobs).is_none() {
        tasks.push(Task::Pod(change.key()));
    }
    tasks
}

fn selects(job: &Job, pod: &CachedPod) -> bool {
    let spec = job.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    spec.is_some_and(|labels| selector(labels).matches(&pod.metadata.labels.as_ref()))
}

/// The job that controls a pod, if there is one.
fn job_of(pod: &CachedPod, jobs: &Reader<Job>) -> Option<Arc<Job>> {
    let owner = controller_of(&pod.metadata)?;
    let job = jobs.get(&controller_key::<Job>(&pod.metadata)?)?;
    (job.metadata.uid.as_ref() == Some(&owner.uid)).then_some(job)
}

/// Whether another controller manages a job.
fn is_managed_elsewhere(job: &Job) -> bool {
    let manager = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    manager.is_some_and(|manager| manager != MANAGER)
}

impl Controller {
    async fn reconcile(&self, key: ObjectKey) -> Result<Next, ControllerError> {
        let _turn = self.stand_ins.turn(&key.namespace).await;
        let current = self.expectations.owner_is_current(&key, &self.jobs)
            && self.expectations.pods_are_current(&self.client, &key, &self.pods).await?;
        let Some(job) = self.jobs.get(&key) else {
            self.expectations.forget(&key);
            self.postponed.forget(&key);
            return Ok(Next::Wait);
        };
        if is_managed_elsewhere(&job) {
            return Ok(Next::Wait);
        }
        if !current {
            return Ok(Next::After(CACHE_SYNC_RETRY));
        }
        let Some(pods) = self.claim(&key, &job).await? else { return Ok(Next::After(CACHE_SYNC_RETRY)) };
        let plan = plan(Observed { job: &job, pods, clock: self.clock.read() });
        if deadline::is_exceeded(&job, plan.status.as_ref())
            && let Some(node) = self.stand_ins.runner(&job.metadata)
            && self.postponed.must_wait(&self.client, &key, &node).await
        {
            return Ok(Next::After(deadline::RETRY));
        }
        let again = plan.again;
        self.act(&key, &job, plan).await?;
        Ok(again.map_or(Next::Wait, Next::After))
    }

    /// The job's pods; nothing if some had to be adopted or released first.
    async fn claim(
        &self,
        key: &ObjectKey,
        job: &Job,
    ) -> Result<Option<Vec<Arc<CachedPod>>>, ControllerError> {
        let uid = job.metadata.uid.as_deref().unwrap_or_default();
        let deleting = job.metadata.deletion_timestamp.is_some();
        let labels = job.spec.as_ref().and_then(|spec| spec.selector.as_ref()).map(selector);
        let labels = labels.unwrap_or_else(sampan_api::selector::LabelSelector::nothing);
        let (mut own, mut adopted, mut released) = (Vec::new(), Vec::new(), Vec::new());
        for pod in self.pods.owned_by(uid).into_iter().chain(self.pods.without_controller(&key.namespace)) {
            match claim(uid, deleting, &labels, &pod.metadata) {
                Claim::Keep => own.push(pod),
                Claim::Adopt => adopted.push(pod),
                Claim::Release => released.push(pod),
                Claim::Ignore => {}
            }
        }
        if adopted.is_empty() && released.is_empty() {
            return Ok(Some(own));
        }
        let expect_write =
            |pod: Option<CachedPod>| pod.iter().for_each(|pod| self.expectations.wrote_pod(key, pod));
        for pod in released {
            act::release(&self.client, &pod, None).await?;
            expect_write(release(&self.client, uid, pod.as_ref()).await?);
        }
        if !adopted.is_empty() && may_adopt(&self.client, job).await? {
            for pod in adopted {
                expect_write(self.adopt(job, &pod).await?);
            }
        }
        Ok(None)
    }

    /// Makes the job the controller of a pod, and adds the finalizer.
    async fn adopt(&self, job: &Job, pod: &CachedPod) -> Result<Option<CachedPod>, ControllerError> {
        let ObjectKey { namespace, name } = ObjectKey::of(pod);
        let owners = [controller_reference(job)];
        let patch = json!({"metadata": {"uid": pod.metadata.uid, "ownerReferences": owners, "finalizers": [FINALIZER]}});
        let api = Api::<CachedPod>::namespaced(self.client.clone(), &namespace);
        match api.patch(&name, &PatchParams::default(), &Patch::Strategic(patch)).await {
            Ok(pod) => Ok(Some(pod)),
            Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => Ok(None),
            Err(error) => Err(ControllerError::api(format!("adopting pod {namespace}/{name}"))(error)),
        }
    }

    /// Takes the finalizer from a pod whose job does not exist any more.
    async fn free(&self, key: &ObjectKey) -> Result<Next, ControllerError> {
        let _turn = self.stand_ins.turn(&key.namespace).await;
        let Some(pod) = self.pods.get(key).filter(|pod| is_held(pod)) else { return Ok(Next::Wait) };
        // A controller of another kind may use the same finalizer to count its own pods.
        let is_foreign =
            controller_of(&pod.metadata).is_some() && controller_key::<Job>(&pod.metadata).is_none();
        if is_foreign || job_of(&pod, &self.jobs).is_some() {
            return Ok(Next::Wait);
        }
        // The cache of jobs may be late.
        if let (Some(job), Some(owner)) = (controller_key::<Job>(&pod.metadata), controller_of(&pod.metadata))
        {
            let api = Api::<Job>::namespaced(self.client.clone(), &job.namespace);
            let found = api.get_metadata_opt(&job.name).await;
            let found = found.map_err(ControllerError::api(format!("reading job {job}")))?;
            if found.is_some_and(|found| found.metadata.uid.as_ref() == Some(&owner.uid)) {
                return Ok(Next::Wait);
            }
        }
        let version = pod.metadata.resource_version.as_deref();
        // If the pod has changed, the watch queues it again.
        act::release(&self.client, &pod, version).await?;
        Ok(Next::Wait)
    }
}
