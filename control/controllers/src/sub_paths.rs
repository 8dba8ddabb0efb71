//! Rolls out the edit of a ConfigMap or Secret that a workload mounts by `subPath`.
//!
//! It only sends the workload an empty patch. Admission then refreshes the hash in its template, and writes nothing if the
//! mounted keys are the same; see [`sampan_kinds::pod_settings`].

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use kube::core::{ApiResource, PartialObjectMeta};
use parking_lot::Mutex;
use sampan_client::list_watch::{Event, list_watch};
use sampan_client::shared::Watched;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{Change, ObjectKey, SharedInformers, WorkQueue};
use sampan_kinds::pod_settings::{self, Group, Source, SourceKind};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::{ControllerError, ignore_races};

/// How long an edit waits. Helm changes the template a moment after the ConfigMap, and both belong into one rollout.
/// It must be shorter than the kubelet's `ROLLOUT_DELAY`.
const DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Workload {
    kind: Arc<ApiResource>,
    key: ObjectKey,
}

/// What a workload mounts by `subPath`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Mounts {
    sources: BTreeSet<Source>,
    /// Zero while the workload has no baseline, because an edit before that would go unnoticed.
    delay: Duration,
}

struct Controller {
    client: kube::Client,
    queue: WorkQueue<Workload>,
    workloads: Mutex<HashMap<Workload, Mounts>>,
    /// Starts the watches of ConfigMaps and Secrets, which most clusters never need.
    needed: Notify,
}

impl std::fmt::Display for Workload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}/{}", self.kind.kind, self.key.namespace, self.key.name)
    }
}

impl Mounts {
    fn of(workload: &Value) -> Option<Self> {
        let reads = pod_settings::reads(pod_settings::template(workload)?).into_iter();
        let sources: BTreeSet<_> =
            reads.filter(|read| read.group == Group::SubPaths).map(|read| read.source).collect();
        let delay =
            if pod_settings::has_baseline(workload, Group::SubPaths) { DELAY } else { Duration::ZERO };
        (!sources.is_empty()).then_some(Self { sources, delay })
    }
}

/// Adds the controller's handlers; the future is the controller.
pub(crate) fn run(
    client: kube::Client,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let controller = Arc::new(Controller {
        client,
        queue: WorkQueue::new(),
        workloads: Mutex::default(),
        needed: Notify::new(),
    });
    controller.follow_workloads::<Deployment>(informers);
    controller.follow_workloads::<StatefulSet>(informers);
    controller.follow_workloads::<DaemonSet>(informers);
    async move {
        let client = controller.client.clone();
        let workers = run_workers("sub-paths", controller.queue.clone(), 1, shutdown, move |workload| {
            refresh(client.clone(), workload)
        });
        let watches = async {
            controller.needed.notified().await;
            tokio::join!(
                controller.follow_sources(SourceKind::ConfigMap, ApiResource::erase::<ConfigMap>(&())),
                controller.follow_sources(SourceKind::Secret, ApiResource::erase::<Secret>(&())),
            );
        };
        tokio::select! {
            () = workers => {}
            () = watches => {}
        }
    }
}

impl Controller {
    fn follow_workloads<K: Watched + Serialize>(self: &Arc<Self>, informers: &mut SharedInformers) {
        let controller = self.clone();
        let kind = Arc::new(ApiResource::erase::<K>(&()));
        informers.on_change(move |change: &Change<K>| {
            let mounts = match change {
                Change::Updated { old, new } if is_status_change(old.meta(), new.meta()) => return,
                Change::Added(new) | Change::Updated { new, .. } => Mounts::of(&json!(new.as_ref())),
                Change::Deleted(_) => None,
            };
            controller.set_mounts(Workload { kind: kind.clone(), key: change.key() }, mounts);
        });
    }

    fn set_mounts(&self, workload: Workload, mounts: Option<Mounts>) {
        let mut workloads = self.workloads.lock();
        let Some(mounts) = mounts else {
            workloads.remove(&workload);
            return;
        };
        if workloads.get(&workload) != Some(&mounts) {
            // An edit may have come before this change, or while no server was leading.
            self.queue.add_after(workload.clone(), mounts.delay);
            workloads.insert(workload, mounts);
            self.needed.notify_one();
        }
    }

    /// Watches the metadata of a kind, and keeps none of it.
    async fn follow_sources(&self, kind: SourceKind, resource: ApiResource) {
        let api = Api::<PartialObjectMeta<DynamicObject>>::all_with(self.client.clone(), &resource);
        list_watch(api, "", |event| match event {
            Event::ListEnded => self.enqueue(|_, _| true),
            Event::Put(object) | Event::Deleted(object) => {
                let ObjectKey { namespace, name } = ObjectKey::of(&object);
                let source = Source { kind, name };
                self.enqueue(|key, mounts| key.namespace == namespace && mounts.sources.contains(&source));
            }
            Event::ListStarted | Event::Listed(_) | Event::Undecodable(..) | Event::Failed => {}
        })
        .await;
    }

    fn enqueue(&self, is_affected: impl Fn(&ObjectKey, &Mounts) -> bool) {
        for (workload, mounts) in self.workloads.lock().iter() {
            if is_affected(&workload.key, mounts) {
                self.queue.add_after(workload.clone(), mounts.delay);
            }
        }
    }
}

fn is_status_change(old: &kube::api::ObjectMeta, new: &kube::api::ObjectMeta) -> bool {
    old.uid == new.uid && old.generation == new.generation && old.annotations == new.annotations
}

async fn refresh(client: kube::Client, workload: Workload) -> Result<Next, ControllerError> {
    let api = Api::<DynamicObject>::namespaced_with(client, &workload.key.namespace, &workload.kind);
    let patched = api.patch(&workload.key.name, &PatchParams::default(), &Patch::Merge(json!({}))).await;
    ignore_races(patched).map_err(ControllerError::api(format!("refreshing the settings of {workload}")))?;
    Ok(Next::Wait)
}
