//! Horizontal pod autoscalers: how many pods a target has follows what they use, or another value.
//!
//! Flow: every 15 seconds for each autoscaler → its target's scale, pods and metrics ([`readings`]) → [`plan`] (pure)
//! → the new size, then the status. Recent recommendations and changes of size are kept in memory, and only the leader
//! scales. Targets that may have no pods at all are handled by [`from_zero`].

mod error;
mod from_zero;
mod limits;
mod measured;
mod metric;
mod plan;
mod readings;
mod requests;

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v1::Scale as WrittenScale;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus};
use k8s_openapi::api::core::v1::{Node, ObjectReference, Service};
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use parking_lot::Mutex;
use sampan_api::selector::LabelSelector;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{CachedPod, Change, EventType, ObjectKey, Reader, Recorder, SharedInformers, WorkQueue};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::api_failure::{ApiFailure, ScaleError};
use crate::{ControllerError, discovery};
use error::MetricError;
use limits::History;
use metric::Reading;
use plan::{Event, Observed, Resize, Scale, plan};
use readings::MetricsClient;
use requests::RequestCounts;

const COMPONENT: &str = "horizontal-pod-autoscaler";

/// How often each autoscaler looks.
const PERIOD: Duration = Duration::from_secs(15);

/// The same for one with a pod at a site with a metered link, over which each reading travels.
const METERED_PERIOD: Duration = Duration::from_secs(120);

/// How many look at the same time.
const WORKERS: usize = 5;

const FAILED_GET_SCALE: &str = "the HPA controller was unable to get the target's current scale";

/// Adds the controller's handlers; the future is the controller. Must be called inside a tokio runtime.
pub(crate) fn run(
    client: kube::Client,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let queue = WorkQueue::<ObjectKey>::new();
    let sender = queue.clone();
    informers.on_change(move |change: &Change<HorizontalPodAutoscaler>| {
        // Changes of the status alone do not matter.
        if !matches!(change, Change::Updated { old, new } if old.spec == new.spec) {
            sender.add(change.key());
        }
    });
    let waiting = from_zero::WaitingServices::default();
    let autoscalers = informers.reader();
    waiting.follow(informers, autoscalers, queue.clone());
    let controller = Arc::new(Controller {
        recorder: Recorder::new(client.clone(), COMPONENT, ""),
        client,
        autoscalers: informers.reader(),
        pods: informers.reader(),
        nodes: informers.reader(),
        services: informers.reader(),
        waiting,
        histories: Mutex::default(),
    });
    async move {
        if !(controller.autoscalers.synced().await
            && controller.pods.synced().await
            && controller.services.synced().await)
        {
            return;
        }
        run_workers(COMPONENT, queue, WORKERS, shutdown, move |key: ObjectKey| {
            let controller = controller.clone();
            async move { controller.reconcile(&key).await }
        })
        .await;
    }
}

struct Controller {
    client: kube::Client,
    recorder: Recorder,
    autoscalers: Reader<HorizontalPodAutoscaler>,
    pods: Reader<CachedPod>,
    nodes: Reader<Node>,
    services: Reader<Service>,
    waiting: from_zero::WaitingServices,
    histories: Mutex<HashMap<ObjectKey, History>>,
}

/// What is scaled, as the API has it.
struct Target {
    api: Api<DynamicObject>,
    name: String,
    scale: WrittenScale,
}

impl Target {
    fn size(&self) -> Scale {
        let wanted = self.scale.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or_default();
        Scale { wanted, running: self.scale.status.as_ref().map_or(0, |status| status.replicas) }
    }

    /// Which pods it has, in the syntax of queries.
    fn selector(&self) -> &str {
        let selector = self.scale.status.as_ref().and_then(|status| status.selector.as_deref());
        selector.unwrap_or_default()
    }

    /// Changes its size, unless the object changed since it was read.
    async fn resize(&self, replicas: i32) -> Result<(), kube::Error> {
        let version = self.scale.metadata.resource_version.as_deref();
        let patch = json!({"metadata": {"resourceVersion": version}, "spec": {"replicas": replicas}});
        self.api.patch_scale(&self.name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
    }
}

/// The time until an autoscaler whose pods run on these nodes looks again.
fn period(mut nodes: impl Iterator<Item = Arc<Node>>) -> Duration {
    let is_metered_site = |node: Arc<Node>| {
        let labels = node.metadata.labels.as_ref();
        sampan_api::sites::site_of(labels).is_some()
            && labels.and_then(|labels| labels.get("sampan.dev/link")).is_some_and(|link| link == "metered")
    };
    if nodes.any(is_metered_site) { METERED_PERIOD } else { PERIOD }
}

/// Turns counts of requests into the rate since the last reading; other readings stay as they are.
fn to_rate(reading: Reading, is_empty: bool, history: &mut History) -> Result<Reading, MetricError> {
    let Reading::Requests(pods) = reading else { return Ok(reading) };
    if pods.is_empty() && !is_empty {
        return Err(MetricError::NoRequestCount);
    }
    let now = RequestCounts { at: Timestamp::now(), pods };
    // After the clock was set back, the time since the last count is unknown.
    let rate = requests::rate(history.counted.as_ref().filter(|before| before.at <= now.at), &now);
    history.counted = Some(now);
    Ok(Reading::One(rate))
}

impl Controller {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Next, ControllerError> {
        let Some(autoscaler) = self.autoscalers.get(key) else {
            self.histories.lock().remove(key);
            from_zero::mark(&self.client, &self.services, key, None).await?;
            return Ok(Next::Wait);
        };
        let target = match self.target(key, &autoscaler).await {
            Ok(target) => target,
            Err(why) => {
                self.record_events(&autoscaler, [(EventType::Warning, "FailedGetScale", why.to_string())]);
                let why = format!("{FAILED_GET_SCALE}: {why}");
                let status =
                    plan::unable_to_scale_status(&autoscaler, "FailedGetScale", &why, Timestamp::now());
                return self.write(key, &autoscaler, &status).await;
            }
        };
        if let Some(next) = self.scale_from_zero(key, &autoscaler, &target).await? {
            return Ok(next);
        }
        let selector = match LabelSelector::parse(target.selector()) {
            Ok(selector) if !target.selector().is_empty() => selector,
            found => {
                let missing = "the HPA target's scale is missing a selector".to_owned();
                let why = found.err().map_or(missing, |error| error.to_string());
                self.record_events(&autoscaler, [(EventType::Warning, "InvalidSelector", why.clone())]);
                let status =
                    plan::invalid_selector_status(&autoscaler, target.size(), &why, Timestamp::now());
                return self.write(key, &autoscaler, &status).await;
            }
        };
        let mut pods = self.pods.in_namespace(&key.namespace);
        pods.retain(|pod| selector.matches(&pod.metadata.labels.as_ref()));
        let metrics_client =
            MetricsClient { client: &self.client, namespace: &key.namespace, pods: target.selector() };
        let metrics = autoscaler.spec.as_ref().and_then(|spec| spec.metrics.as_deref()).unwrap_or_default();
        let mut history = self.histories.lock().get(key).cloned().unwrap_or_default();
        let mut readings = Vec::with_capacity(metrics.len());
        for metric in metrics {
            let reading = metrics_client.read(metric).await;
            readings.push(reading.and_then(|reading| to_rate(reading, pods.is_empty(), &mut history)));
        }
        let (scale, now) = (target.size(), Timestamp::now());
        let observed = Observed { autoscaler: &autoscaler, scale, pods: &pods, readings, now };
        let plan = plan(&observed, &mut history);
        self.record_events(&autoscaler, plan.events);
        let status = match &plan.resize {
            None => plan.status,
            Some(resize) => match self.resize(&autoscaler, &target, resize).await {
                Ok(()) => {
                    history.changes.push((now, resize.replicas.saturating_sub(scale.wanted)));
                    plan.status
                }
                Err(why) => {
                    let why = format!("the HPA controller was unable to update the target scale: {why}");
                    plan::unable_to_scale_status(&autoscaler, "FailedUpdateScale", &why, now)
                }
            },
        };
        self.histories.lock().insert(key.clone(), history);
        self.write(key, &autoscaler, &status).await?;
        let node = |pod: &Arc<CachedPod>| {
            self.nodes.get(&ObjectKey::new("", pod.spec.as_ref()?.node_name.as_ref()?))
        };
        Ok(Next::After(period(pods.iter().filter_map(node))))
    }

    /// Marks the services of a target that may have no pods, and starts its first pod if a client waits. `None` if the
    /// reconciliation is to continue.
    async fn scale_from_zero(
        &self,
        key: &ObjectKey,
        autoscaler: &HorizontalPodAutoscaler,
        target: &Target,
    ) -> Result<Option<Next>, ControllerError> {
        let waited_for = self.waiting.take(key);
        if !from_zero::goes_to_zero(autoscaler) {
            from_zero::mark(&self.client, &self.services, key, None).await?;
            return Ok(None);
        }
        let pods = target.pod_labels().await.map_err(ControllerError::api("reading the scale target"))?;
        from_zero::mark(&self.client, &self.services, key, Some(&pods)).await?;
        let service = from_zero::first_selecting_service(&waited_for, &self.services, &key.namespace, &pods);
        let Some(service) = service.filter(|_| target.size().wanted == 0) else { return Ok(None) };
        let resize = Resize { replicas: 1, reason: format!("a request is waiting for service {service:?}") };
        if self.resize(autoscaler, target, &resize).await.is_ok() {
            let (mut histories, now) = (self.histories.lock(), Timestamp::now());
            let history = histories.entry(key.clone()).or_default();
            history.recommended.push((now, 1));
            history.changes.push((now, 1));
        }
        Ok(Some(Next::After(PERIOD)))
    }

    /// What an autoscaler is about; why it cannot be scaled.
    async fn target(
        &self,
        key: &ObjectKey,
        autoscaler: &HorizontalPodAutoscaler,
    ) -> Result<Target, ScaleError> {
        let spec = autoscaler.spec.as_ref().ok_or(ScaleError::NoSpec)?;
        let named = &spec.scale_target_ref;
        let api_version = named.api_version.as_deref().unwrap_or("v1");
        let kind = discovery::resource_of(&self.client, api_version, &named.kind).await;
        let kind = kind
            .map_err(ApiFailure::from)?
            .ok_or_else(|| ScaleError::unknown_kind(&named.kind, api_version))?;
        let api = Api::<DynamicObject>::namespaced_with(self.client.clone(), &key.namespace, &kind);
        let scale = api.get_scale(&named.name).await.map_err(ApiFailure::from)?;
        Ok(Target { api, name: named.name.clone(), scale })
    }

    async fn resize(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        target: &Target,
        resize: &Resize,
    ) -> Result<(), ApiFailure> {
        let Resize { replicas, reason } = resize;
        let text = format!("New size: {replicas}; reason: {reason}");
        match target.resize(*replicas).await {
            Ok(()) => {
                self.record_events(autoscaler, [(EventType::Normal, "SuccessfulRescale", text)]);
                Ok(())
            }
            Err(error) => {
                let why = ApiFailure::from(error);
                self.record_events(
                    autoscaler,
                    [(EventType::Warning, "FailedRescale", format!("{text}; error: {why}"))],
                );
                Err(why)
            }
        }
    }

    fn record_events(&self, autoscaler: &HorizontalPodAutoscaler, events: impl IntoIterator<Item = Event>) {
        let meta = &autoscaler.metadata;
        let about = ObjectReference {
            api_version: Some("autoscaling/v2".to_owned()),
            kind: Some("HorizontalPodAutoscaler".to_owned()),
            namespace: meta.namespace.clone(),
            name: meta.name.clone(),
            uid: meta.uid.clone(),
            resource_version: meta.resource_version.clone(),
            field_path: None,
        };
        for (kind, reason, message) in events {
            self.recorder.event(&about, kind, reason, message);
        }
    }

    /// Writes the status where it is another, and comes back after the period.
    async fn write(
        &self,
        key: &ObjectKey,
        autoscaler: &HorizontalPodAutoscaler,
        status: &HorizontalPodAutoscalerStatus,
    ) -> Result<Next, ControllerError> {
        if autoscaler.status.as_ref() == Some(status) {
            return Ok(Next::After(PERIOD));
        }
        let api = Api::<HorizontalPodAutoscaler>::namespaced(self.client.clone(), &key.namespace);
        let patch = Patch::Merge(json!({"metadata": {"uid": autoscaler.metadata.uid}, "status": status}));
        match api.patch_status(&key.name, &PatchParams::default(), &patch).await {
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(Next::After(PERIOD)),
            result => result
                .map(|_| Next::After(PERIOD))
                .map_err(ControllerError::api(format!("writing the status of autoscaler {key}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_metered_site_slows_an_autoscaler_down() {
        let (site, link) = (sampan_api::sites::LABEL, "sampan.dev/link");
        for (labels, expected) in [
            (json!({site: "shop"}), PERIOD),
            (json!({link: "metered"}), PERIOD),
            (json!({site: "shop", link: "metered"}), METERED_PERIOD),
        ] {
            let node = serde_json::from_value(json!({"metadata": {"labels": labels}})).unwrap();
            assert_eq!(period([Arc::default(), Arc::new(node)].into_iter()), expected);
        }
    }
}
