//! Keeps an old pod running until its node has the images of its successor, where a link may fail during the download.
//!
//! Flow: the controller of a workload names the pods that its update would stop → [`plan`] (pure) → an annotation of each
//! pod asks its node for the images → the node's result is a condition of the pod. The controller leaves the pods alone
//! that are [`Waiting`]. The annotation also entitles the node to the images.

mod plan;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PodSpec, ServiceAccount};
use kube::api::{Api, Patch, PatchParams};
use sampan_api::next_images::{ANNOTATION, NextImages};
use sampan_client::shared::Watched;
use sampan_client::{CachedPod, EventType, ObjectKey, Reader, Recorder, SharedInformers};
use serde_json::json;

use crate::api_message;
use crate::pod_control::reference;
use crate::stand_in::StandIns;
pub(crate) use plan::report;
use plan::{Successor, Verdict};

/// How soon a workload with waiting pods is checked again: a node may have changed, or a request may have failed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// An update that stops pods before it starts their successors.
pub(crate) struct Update<'a> {
    /// The name or hash of the new revision.
    pub(crate) revision: &'a str,
    /// The spec of its pods.
    pub(crate) spec: &'a PodSpec,
    /// Whether the update replaces a pod.
    pub(crate) replaces: &'a (dyn Fn(&CachedPod) -> bool + Sync),
}

/// The pods whose nodes lack the images of their successors.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waiting(HashSet<String>);

impl Waiting {
    pub(crate) fn contains(&self, pod: &CachedPod) -> bool {
        pod.metadata.uid.as_ref().is_some_and(|uid| self.0.contains(uid))
    }

    /// When to run again, if the workload's own plan asks for `planned`.
    pub(crate) fn again(&self, planned: Option<Duration>) -> Option<Duration> {
        planned.into_iter().chain((!self.0.is_empty()).then_some(RECHECK_INTERVAL)).min()
    }
}

impl<'a> FromIterator<&'a CachedPod> for Waiting {
    fn from_iter<I: IntoIterator<Item = &'a CachedPod>>(pods: I) -> Self {
        Self(pods.into_iter().filter_map(|pod| pod.metadata.uid.clone()).collect())
    }
}

/// Asks nodes for images on behalf of one controller.
pub(crate) struct ImageGate {
    client: kube::Client,
    nodes: Reader<Node>,
    accounts: Reader<ServiceAccount>,
    stand_ins: StandIns,
}

impl ImageGate {
    pub(crate) fn new(client: kube::Client, stand_ins: StandIns, informers: &mut SharedInformers) -> Self {
        Self { client, nodes: informers.reader(), accounts: informers.reader(), stand_ins }
    }

    /// Waits until the caches are filled; false if they have ended before.
    pub(crate) async fn synced(&self) -> bool {
        self.nodes.synced().await && self.accounts.synced().await
    }

    /// Sends the requests that `update` needs to the nodes of a workload's `pods`, and withdraws all others.
    pub(crate) async fn sync<K: Watched>(
        &self,
        recorder: &Recorder,
        workload: &K,
        update: Option<Update<'_>>,
        pods: &[Arc<CachedPod>],
    ) -> Waiting {
        let (mut waiting, mut requests) = (Vec::new(), 0_usize);
        for pod in pods.iter().filter(|pod| crate::pods::is_active(pod)) {
            let update = update.as_ref().filter(|update| (update.replaces)(pod));
            let verdict = update.and_then(|update| self.decide(workload, update, pod));
            let lacks_images = verdict.as_ref().is_some_and(|verdict| verdict.waits);
            if lacks_images || (update.is_some() && self.lacks_share(workload, pod)) {
                waiting.push(pod.as_ref());
            }
            let request = verdict.map(|verdict| verdict.request);
            if request == NextImages::of(pod.metadata.annotations.as_ref()) {
                continue;
            }
            match self.annotate(pod, request.as_ref()).await {
                Ok(()) => requests += usize::from(request.is_some()),
                Err(error) => {
                    let (pod, why) = (ObjectKey::of(pod.as_ref()).name, api_message(&error));
                    let message = format!("Failed to set the annotation {ANNOTATION} of pod {pod}: {why}");
                    recorder.event(&reference(workload), EventType::Warning, "FailedUpdate", message);
                }
            }
        }
        if requests > 0 {
            let message = "Old pods keep running until their nodes have pulled the new images";
            recorder.event(&reference(workload), EventType::Normal, "PullingImages", message);
        }
        waiting.into_iter().collect()
    }

    /// Whether a pod's node stands in for the workload, and does not hold the new template with its objects yet.
    fn lacks_share<K: Watched>(&self, workload: &K, pod: &CachedPod) -> bool {
        let name = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
        crate::pods::phase(pod) == "Running"
            && self.stand_ins.is_unprepared(workload.meta(), name)
            && self
                .nodes
                .get(&ObjectKey::new("", name))
                .is_some_and(|node| plan::applies(workload.meta(), &node))
    }

    fn decide<K: Watched>(&self, workload: &K, update: &Update<'_>, pod: &CachedPod) -> Option<Verdict> {
        let node = self.nodes.get(&ObjectKey::new("", pod.spec.as_ref()?.node_name.as_deref()?))?;
        if !plan::applies(workload.meta(), &node) {
            return None;
        }
        let account = update.spec.service_account_name.as_deref().unwrap_or("default");
        let account = self.accounts.get(&ObjectKey::new(pod.metadata.namespace.as_deref()?, account));
        plan::plan(
            &Successor { revision: update.revision, spec: update.spec, account: account.as_deref() },
            pod,
        )
    }

    async fn annotate(&self, pod: &CachedPod, request: Option<&NextImages>) -> Result<(), kube::Error> {
        let ObjectKey { namespace, name } = ObjectKey::of(pod);
        let value = request.map(|request| json!(request).to_string());
        let patch = json!({"metadata": {"uid": pod.metadata.uid, "annotations": {ANNOTATION: value}}});
        let api = Api::<CachedPod>::namespaced(self.client.clone(), &namespace);
        match api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await {
            // The pod is gone, or another one has its name: the cache will show it.
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
            result => result.map(drop),
        }
    }
}
