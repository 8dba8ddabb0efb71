//! Tells nodes which ranges of pod addresses are in use, and users when the ranges run out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node, ObjectReference};
use kube::api::{Api, ObjectMeta, PostParams};
use sampan_client::{Change, EventType, Recorder, SharedInformers};
use sampan_join::{PodRanges, RangeUsage};
use sampan_network::Cidrs;
use sampan_network::overlay::{POD_CIDRS, POD_CIDRS_KEY};
use sampan_process::components::Components;
use sampan_process::health::{Health, WarningSource};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::STOP_TIMEOUT;

/// How often the warning is repeated: an event is kept for an hour.
const REPEAT_INTERVAL: Duration = Duration::from_secs(50 * 60);
/// Nodes that join within this time are counted together. It is also the pause after a failure.
const PAUSE: Duration = Duration::from_secs(2);

/// Adds the warning to this server's health.
pub(super) fn report_health(components: &mut Components, health: &Health, ranges: PodRanges) {
    let source: Arc<WarningSource> = Arc::new(move || {
        let ranges = ranges.clone();
        async move { ranges.usage(Timestamp::now()).await.ok()?.warning() }.boxed()
    });
    health.set_pod_cidrs(&source);
    components.start("usage of pod addresses", STOP_TIMEOUT, |shutdown| async move {
        shutdown.cancelled().await;
        drop(source);
    });
}

/// The leader's task.
#[derive(Clone)]
pub(super) struct Monitor {
    pub(super) ranges: PodRanges,
    /// The cluster's first range.
    pub(super) first: Cidrs,
    pub(super) client: kube::Client,
    /// This server's name.
    pub(super) server: String,
}

impl Monitor {
    /// Adds the handlers; the future checks the ranges whenever a node was added or deleted.
    pub(super) fn run(
        self,
        informers: &mut SharedInformers,
        shutdown: CancellationToken,
    ) -> impl Future<Output = ()> + Send + 'static {
        let changed = Arc::new(Notify::new());
        let by_node = Arc::clone(&changed);
        informers.on_change(move |change: &Change<Node>| {
            if !matches!(change, Change::Updated { .. }) {
                by_node.notify_one();
            }
        });
        let recorder = Recorder::new(self.client.clone(), "pod-cidr-allocator", &self.server);
        let work = async move {
            loop {
                if self.check(&recorder).await {
                    drop(tokio::time::timeout(REPEAT_INTERVAL, changed.notified()).await);
                } else {
                    tokio::time::sleep(PAUSE).await;
                }
            }
        };
        shutdown.run_until_cancelled_owned(work).map(drop)
    }

    /// Returns false if the check must be repeated.
    async fn check(&self, recorder: &Recorder) -> bool {
        let Ok(usage) = self.ranges.usage(Timestamp::now()).await else { return false };
        if let Err(error) = self.publish(&usage).await {
            tracing::warn!(error = %sampan_util::error::chain(&error), "failed to publish the pod address ranges; retrying");
            return false;
        }
        if let Some(warning) = usage.warning() {
            tracing::warn!("{warning}");
            recorder.event(&reference(), EventType::Warning, "PodCIDRsRunningOut", warning);
        }
        tokio::time::sleep(PAUSE).await;
        true
    }

    /// Writes the ranges that are in use into the nodes' ConfigMap, if there are several.
    async fn publish(&self, usage: &RangeUsage) -> Result<(), kube::Error> {
        if usage.extra_in_use.is_empty() {
            return Ok(());
        }
        let (namespace, name) = POD_CIDRS;
        let ranges: Vec<String> =
            [self.first.to_string()].into_iter().chain(usage.extra_in_use.clone()).collect();
        let data = Some(BTreeMap::from([(POD_CIDRS_KEY.to_owned(), ranges.join("\n"))]));
        let api = Api::<ConfigMap>::namespaced(self.client.clone(), namespace);
        match api.get_opt(name).await? {
            Some(held) if held.data == data => return Ok(()),
            Some(held) => api.replace(name, &PostParams::default(), &ConfigMap { data, ..held }).await?,
            None => {
                let metadata = ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() };
                api.create(&PostParams::default(), &ConfigMap { metadata, data, ..ConfigMap::default() })
                    .await?
            }
        };
        tracing::info!(?ranges, "nodes have pod addresses of these ranges; firewalls must accept them all");
        Ok(())
    }
}

/// What the events are about.
fn reference() -> ObjectReference {
    let (namespace, name) = POD_CIDRS;
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("ConfigMap".to_owned()),
        namespace: Some(namespace.to_owned()),
        name: Some(name.to_owned()),
        ..ObjectReference::default()
    }
}
