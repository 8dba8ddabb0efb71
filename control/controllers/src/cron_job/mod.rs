//! Cron jobs: a job at each time of a schedule.
//!
//! Flow: a change of a cron job or of one of its jobs, or the time of the next one → [`plan`] (pure) → `act`.
//! A job's name follows from its time, so that none is started twice, and however many times were missed, only the
//! last is made up for. That includes the times at which all nodes for its pods were [`offline`].

pub(crate) mod alone;
mod offline;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, CronJobStatus, Job};
use k8s_openapi::api::core::v1::{Namespace, Node};
use kube::api::{Api, DeleteParams, ObjectMeta, Patch, PatchParams, PostParams, Preconditions};
use sampan_api::cron::SCHEDULED;
use sampan_api::sites::site_of;
use sampan_api::time;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{
    Change, EventType, ObjectKey, Reader, Recorder, SharedInformers, WorkQueue, WriteRevision,
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::ownership::{controller_key, controller_of, controller_reference};
use crate::pod_control::{Expectations, reference};
use crate::stand_in::StandIns;
use crate::{ControllerError, api_message, is_namespace_terminating};
use plan::{NODE_OFFLINE, Observed, Plan, plan, started};

pub use plan::is_future;
pub(crate) use plan::is_scheduled;

/// How many cron jobs are worked on at the same time.
const WORKERS: usize = 4;
/// How soon to check again whether the caches show the last write.
const CACHE_SYNC_RETRY: Duration = Duration::from_secs(1);

struct Controller {
    stand_ins: StandIns,
    clock: sampan_clock::Clock,
    client: kube::Client,
    recorder: Recorder,
    cron_jobs: Reader<CronJob>,
    jobs: Reader<Job>,
    nodes: Reader<Node>,
    namespaces: Reader<Namespace>,
    expectations: Expectations,
    /// The cron jobs that wait for a node.
    waiting: Arc<parking_lot::Mutex<HashSet<ObjectKey>>>,
    /// The last job that was made for each.
    made: parking_lot::Mutex<HashMap<ObjectKey, WriteRevision>>,
}

/// Adds the controller's handlers; the future is the controller. Must be called inside a tokio runtime.
pub(crate) fn run(
    client: kube::Client,
    stand_ins: StandIns,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let queue = WorkQueue::<ObjectKey>::new();
    let sender = queue.clone();
    informers.on_change(move |change: &Change<CronJob>| sender.add(change.key()));
    let sender = queue.clone();
    informers.on_change(move |change: &Change<Job>| {
        controller_key::<CronJob>(&change.object().metadata).into_iter().for_each(|key| sender.add(key));
    });
    let waiting = Arc::new(parking_lot::Mutex::new(HashSet::new()));
    let sender = queue.clone();
    let woken = Arc::clone(&waiting);
    informers.on_change(move |change: &Change<Node>| {
        // The next look would come with the next scheduled time, which takes the place of the missed one.
        if offline::has_returned(change) {
            woken.lock().drain().for_each(|key| sender.add(key));
        }
    });
    let controller = Arc::new(Controller {
        waiting,
        clock: sampan_clock::Clock::default(),
        recorder: Recorder::new(client.clone(), "cronjob-controller", ""),
        client,
        stand_ins,
        cron_jobs: informers.reader(),
        jobs: informers.reader(),
        nodes: informers.reader(),
        namespaces: informers.reader(),
        expectations: Expectations::default(),
        made: parking_lot::Mutex::default(),
    });
    async move {
        let synced = controller.cron_jobs.synced().await
            && controller.jobs.synced().await
            && controller.nodes.synced().await
            && controller.namespaces.synced().await;
        if !synced {
            return;
        }
        run_workers("cron-job", queue, WORKERS, shutdown, move |key: ObjectKey| {
            let controller = controller.clone();
            async move { controller.reconcile(key).await }
        })
        .await;
    }
}

impl Controller {
    async fn reconcile(&self, key: ObjectKey) -> Result<Next, ControllerError> {
        let _turn = self.stand_ins.turn(&key.namespace).await;
        let Some(cron_job) = self.cron_jobs.get(&key) else {
            self.expectations.forget(&key);
            self.made.lock().remove(&key);
            self.waiting.lock().remove(&key);
            return Ok(Next::Wait);
        };
        let made = self.made.lock().get(&key).copied();
        let current = self.expectations.owner_is_current(&key, &self.cron_jobs)
            && made.is_none_or(|made| self.jobs.reflects(&made));
        if !current {
            return Ok(Next::After(CACHE_SYNC_RETRY));
        }
        let jobs = self.jobs.owned_by(cron_job.metadata.uid.as_deref().unwrap_or_default());
        let namespace = self.namespaces.get(&ObjectKey::new("", &key.namespace));
        let site = namespace.as_ref().and_then(|namespace| site_of(namespace.metadata.labels.as_ref()));
        let runner = self.stand_ins.runner(&cron_job.metadata);
        // This comes before the look at the nodes, so that no return is missed.
        self.waiting.lock().insert(key.clone());
        let nodes = &runner.clone().map_or_else(|| self.nodes.list(), |node| vec![node]);
        let mut plan = plan(Observed { cron_job: &cron_job, jobs, nodes, site, clock: self.clock.read() });
        if plan.notices.iter().all(|notice| notice.reason != NODE_OFFLINE) || runner.is_some() {
            self.waiting.lock().remove(&key);
        }
        if runner.is_some() {
            // That node starts the jobs itself, so nothing is missed.
            plan.notices.retain(|notice| notice.reason != NODE_OFFLINE);
        }
        let again = plan.again;
        self.act(&key, &cron_job, plan).await?;
        Ok(again.map_or(Next::Wait, Next::After))
    }

    async fn act(&self, key: &ObjectKey, cron_job: &CronJob, plan: Plan) -> Result<(), ControllerError> {
        for notice in plan.notices {
            let kind = if notice.is_warning { EventType::Warning } else { EventType::Normal };
            self.event(cron_job, kind, notice.reason, notice.message);
        }
        for job in &plan.delete {
            self.delete(cron_job, job).await?;
        }
        let mut status = plan.status;
        let mut refusal = None;
        if let Some(due) = plan.start {
            match self.start(key, cron_job, due).await {
                Ok(Some(job)) => {
                    let before = status.or_else(|| cron_job.status.clone()).unwrap_or_default();
                    status = Some(started(&before, &job, due));
                }
                Ok(None) => {}
                // The status must follow the earlier jobs even while a quota refuses the next one.
                Err(error) => refusal = Some(error),
            }
        }
        if let Some(status) = status {
            self.write_status(key, cron_job, &status).await?;
        }
        refusal.map_or(Ok(()), Err)
    }

    /// Starts the job of a time; returns it, also where it was started before.
    async fn start(
        &self,
        key: &ObjectKey,
        cron_job: &CronJob,
        due: Timestamp,
    ) -> Result<Option<Job>, ControllerError> {
        let Some(job) = new_job(cron_job, due) else { return Ok(None) };
        let name = job.metadata.name.clone().unwrap_or_default();
        let api = Api::<Job>::namespaced(self.client.clone(), &key.namespace);
        match api.create(&PostParams::default(), &job).await {
            Ok(job) => {
                self.made.lock().insert(key.clone(), WriteRevision::of(&job));
                self.event(cron_job, EventType::Normal, "SuccessfulCreate", format!("Created job {name}"));
                Ok(Some(job))
            }
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => {
                let held =
                    api.get_opt(&name).await.map_err(ControllerError::api(format!("reading job {name}")))?;
                let owner = |job: &Job| controller_of(&job.metadata).map(|owner| owner.uid.clone());
                Ok(held.filter(|job| owner(job) == cron_job.metadata.uid))
            }
            Err(kube::Error::Api(status)) if is_namespace_terminating(&status) => Ok(None),
            Err(error) => {
                let message = format!("Error creating job: {}", api_message(&error));
                self.event(cron_job, EventType::Warning, "FailedCreate", message);
                Err(ControllerError::api(format!("creating job {name}"))(error))
            }
        }
    }

    async fn delete(&self, cron_job: &CronJob, job: &Job) -> Result<(), ControllerError> {
        let ObjectKey { namespace, name } = ObjectKey::of(job);
        let this_one = Preconditions { uid: job.metadata.uid.clone(), resource_version: None };
        let params = DeleteParams::background().preconditions(this_one);
        match Api::<Job>::namespaced(self.client.clone(), &namespace).delete(&name, &params).await {
            Ok(_) => {
                self.event(cron_job, EventType::Normal, "SuccessfulDelete", format!("Deleted job {name}"));
                Ok(())
            }
            Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => Ok(()),
            Err(error) => {
                self.event(
                    cron_job,
                    EventType::Warning,
                    "FailedDelete",
                    format!("Deleted job: {}", api_message(&error)),
                );
                Err(ControllerError::api(format!("deleting job {name}"))(error))
            }
        }
    }

    async fn write_status(
        &self,
        key: &ObjectKey,
        cron_job: &CronJob,
        status: &CronJobStatus,
    ) -> Result<(), ControllerError> {
        let meta =
            json!({"uid": cron_job.metadata.uid, "resourceVersion": cron_job.metadata.resource_version});
        let patch = json!({"metadata": meta, "status": to_patch(status)});
        let api = Api::<CronJob>::namespaced(self.client.clone(), &key.namespace);
        match api.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(cron_job) => {
                self.expectations.wrote_owner(&cron_job);
                Ok(())
            }
            // It has changed, which brings it back, or does not exist any more.
            Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => Ok(()),
            Err(error) => Err(ControllerError::api(format!("writing the status of cron job {key}"))(error)),
        }
    }

    fn event(&self, cron_job: &CronJob, kind: EventType, reason: &str, message: String) {
        self.recorder.event(&reference(cron_job), kind, reason, message);
    }
}

/// The job of a time.
pub(crate) fn new_job(cron_job: &CronJob, due: Timestamp) -> Option<Job> {
    let template = &cron_job.spec.as_ref()?.job_template;
    let meta = template.metadata.clone().unwrap_or_default();
    let mut annotations = meta.annotations.unwrap_or_default();
    annotations.insert(SCHEDULED.to_owned(), time::format_seconds(due));
    // Minutes, as no schedule asks for more.
    let name = format!("{}-{}", cron_job.metadata.name.as_deref()?, due.as_second() / 60);
    Some(Job {
        metadata: ObjectMeta {
            name: Some(name),
            labels: meta.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![controller_reference(cron_job)]),
            ..Default::default()
        },
        spec: template.spec.clone(),
        status: None,
    })
}

/// A merge patch that writes a status whole: what is not set is taken away.
fn to_patch(status: &CronJobStatus) -> Value {
    json!({
        "active": status.active,
        "lastScheduleTime": status.last_schedule_time,
        "lastSuccessfulTime": status.last_successful_time,
    })
}
