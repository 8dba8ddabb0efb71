//! Reads a workload of any kind from the controllers' caches, and finds the nodes that it concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    Namespace, Node, PersistentVolume, PersistentVolumeClaim, PodSpec, ReplicationController,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::Api;
use sampan_client::shared::Watched;
use sampan_client::{CachedPod, ObjectKey, Reader, SharedInformers, WriteRevision};

use super::share::Live;
use crate::ownership::{controller_key, controller_of};
use crate::{ControllerError, daemon_set, placement, site_rules, stateful_set};

/// How often, and at which interval, a cache is asked whether it shows a write.
const CATCH_UP_TRIES: u32 = 500;
const CATCH_UP_PAUSE: Duration = Duration::from_millis(20);

/// Names a workload.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct WorkloadKey {
    pub(super) kind: String,
    pub(super) key: ObjectKey,
    pub(super) uid: String,
}

impl WorkloadKey {
    /// The key of an object itself, or of the Deployment or CronJob that controls it.
    pub(super) fn of<K: Watched>(object: &K) -> Self {
        let metadata = object.meta();
        let parent = controller_key::<Deployment>(metadata).or_else(|| controller_key::<CronJob>(metadata));
        match parent.zip(controller_of(metadata)) {
            Some((key, owner)) => Self { kind: owner.kind.clone(), key, uid: owner.uid.clone() },
            None => Self {
                kind: K::kind(&()).into_owned(),
                key: ObjectKey::of(object),
                uid: metadata.uid.clone().unwrap_or_default(),
            },
        }
    }
}

/// See the module.
#[derive(Clone)]
pub(super) struct Caches {
    deployments: Reader<Deployment>,
    replica_sets: Reader<ReplicaSet>,
    controllers: Reader<ReplicationController>,
    stateful_sets: Reader<StatefulSet>,
    daemon_sets: Reader<DaemonSet>,
    jobs: Reader<Job>,
    cron_jobs: Reader<CronJob>,
    revisions: Reader<ControllerRevision>,
    pods: Reader<CachedPod>,
    claims: Reader<PersistentVolumeClaim>,
    volumes: Reader<PersistentVolume>,
    nodes: Reader<Node>,
    pub(super) namespaces: Reader<Namespace>,
}

impl Caches {
    pub(super) fn new(informers: &mut SharedInformers) -> Self {
        Self {
            deployments: informers.reader(),
            replica_sets: informers.reader(),
            controllers: informers.reader(),
            stateful_sets: informers.reader(),
            daemon_sets: informers.reader(),
            jobs: informers.reader(),
            cron_jobs: informers.reader(),
            revisions: informers.reader(),
            pods: informers.reader(),
            claims: informers.reader(),
            volumes: informers.reader(),
            nodes: informers.reader(),
            namespaces: informers.reader(),
        }
    }

    /// Waits until they are filled; false if they have ended before.
    pub(super) async fn synced(&self) -> bool {
        self.deployments.synced().await
            && self.replica_sets.synced().await
            && self.controllers.synced().await
            && self.stateful_sets.synced().await
            && self.daemon_sets.synced().await
            && self.jobs.synced().await
            && self.cron_jobs.synced().await
            && self.revisions.synced().await
            && self.pods.synced().await
            && self.claims.synced().await
            && self.volumes.synced().await
            && self.nodes.synced().await
            && self.namespaces.synced().await
    }

    /// A workload, if it exists and is not a part of another one.
    pub(super) fn workload(&self, workload: &WorkloadKey) -> Option<Live> {
        let WorkloadKey { kind, key, uid } = workload;
        let is_whole = |found: WorkloadKey| found == *workload;
        let live = match kind.as_str() {
            "Deployment" => Live::Deployment(self.deployments.get(key)?, self.replica_sets.owned_by(uid)),
            "ReplicaSet" => {
                Live::ReplicaSet(self.replica_sets.get(key).filter(|set| is_whole(WorkloadKey::of(&**set)))?)
            }
            "ReplicationController" => Live::ReplicationController(self.controllers.get(key)?),
            "StatefulSet" => Live::StatefulSet(self.stateful_sets.get(key)?, self.revisions.owned_by(uid)),
            "DaemonSet" => Live::DaemonSet(self.daemon_sets.get(key)?, self.revisions.owned_by(uid)),
            "Job" => Live::Job(self.jobs.get(key).filter(|job| is_whole(WorkloadKey::of(&**job)))?),
            "CronJob" => Live::CronJob(self.cron_jobs.get(key)?, self.jobs.owned_by(uid)),
            _ => return None,
        };
        (live.metadata().uid.as_ref() == Some(uid)).then_some(live)
    }

    /// All workloads of a namespace.
    pub(super) fn workloads_in(&self, namespace: &str) -> Vec<WorkloadKey> {
        fn keys<K: Watched>(objects: &Reader<K>, namespace: &str) -> Vec<WorkloadKey> {
            objects.in_namespace(namespace).iter().map(|object| WorkloadKey::of(object.as_ref())).collect()
        }
        [
            keys(&self.deployments, namespace),
            keys(&self.replica_sets, namespace),
            keys(&self.controllers, namespace),
            keys(&self.stateful_sets, namespace),
            keys(&self.daemon_sets, namespace),
            keys(&self.jobs, namespace),
            keys(&self.cron_jobs, namespace),
        ]
        .concat()
    }

    /// The workload of a pod.
    pub(super) fn workload_of(&self, pod: &ObjectMeta) -> Option<WorkloadKey> {
        let owner = controller_of(pod)?;
        let key = ObjectKey::new(pod.namespace.as_deref()?, owner.name.as_str());
        match owner.kind.as_str() {
            "ReplicaSet" => Some(WorkloadKey::of(self.replica_sets.get(&key)?.as_ref())),
            "Job" => Some(WorkloadKey::of(self.jobs.get(&key)?.as_ref())),
            _ => Some(WorkloadKey { kind: owner.kind.clone(), key, uid: owner.uid.clone() }),
        }
    }

    pub(super) fn pods_of(&self, live: &Live) -> Vec<Arc<CachedPod>> {
        live.owners().into_iter().flat_map(|uid| self.pods.owned_by(uid)).collect()
    }

    /// The nodes on which the site rule lets a workload's pods run, by name.
    pub(super) fn allowed_nodes(&self, live: &Live) -> BTreeMap<String, Arc<Node>> {
        let namespace = live.metadata().namespace.as_deref().unwrap_or_default();
        let nodes = site_rules::allowed_nodes(&self.nodes, &self.namespaces, namespace, live.pod_spec());
        nodes.into_iter().map(|node| (ObjectKey::of(node.as_ref()).name, node)).collect()
    }

    /// The names of the nodes that fit a workload's newest template, and reach its volumes.
    pub(super) fn fitting(&self, live: &Live, nodes: &BTreeMap<String, Arc<Node>>) -> BTreeSet<String> {
        let Some(spec) = live.pod_spec() else { return BTreeSet::new() };
        let spec = match live {
            Live::DaemonSet(..) => &daemon_set::alone::tolerant(spec),
            _ => spec,
        };
        let volumes = self.volumes_of(live.metadata(), spec);
        let mut fitting = placement::fitting(spec, nodes.values());
        fitting.retain(|node| reaches_all(node, &volumes));
        fitting.into_iter().map(|node| ObjectKey::of(node.as_ref()).name).collect()
    }

    /// Whether a node reaches the volumes of the claims that a StatefulSet has made for an ordinal.
    pub(super) fn reaches_volumes(&self, live: &Live, node: &Node, ordinal: u32) -> bool {
        let Live::StatefulSet(set, _) = live else { return true };
        let pod = set.spec.as_ref().map(|spec| stateful_set::alone::pod(set, &spec.template, ordinal));
        let spec = pod.and_then(|pod| pod.spec).unwrap_or_default();
        reaches_all(node, &self.volumes_of(&set.metadata, &spec))
    }

    fn volumes_of(&self, workload: &ObjectMeta, spec: &PodSpec) -> Vec<Arc<PersistentVolume>> {
        let namespace = workload.namespace.as_deref().unwrap_or_default();
        let sources =
            spec.volumes.iter().flatten().filter_map(|volume| volume.persistent_volume_claim.as_ref());
        let bound = sources.filter_map(|source| {
            let claim = self.claims.get(&ObjectKey::new(namespace, source.claim_name.as_str()))?;
            self.volumes.get(&ObjectKey::new("", claim.spec.as_ref()?.volume_name.as_deref()?))
        });
        bound.collect()
    }

    /// Waits until the caches show a namespace as the API has it now, as far as an adoption reads or writes it.
    pub(super) async fn catch_up(
        &self,
        client: &kube::Client,
        namespace: &str,
    ) -> Result<(), ControllerError> {
        catch_up(client, namespace, &self.pods).await?;
        catch_up(client, namespace, &self.replica_sets).await?;
        catch_up(client, namespace, &self.jobs).await?;
        catch_up(client, namespace, &self.cron_jobs).await
    }
}

fn reaches_all(node: &Node, volumes: &[Arc<PersistentVolume>]) -> bool {
    let (name, labels) = (ObjectKey::of(node).name, node.metadata.labels.clone().unwrap_or_default());
    volumes.iter().all(|volume| sampan_volumes::reach::is_reachable(volume, &name, &labels))
}

async fn catch_up<K>(client: &kube::Client, namespace: &str, cache: &Reader<K>) -> Result<(), ControllerError>
where
    K: Watched + kube::Resource<Scope = NamespaceResourceScope>,
{
    let api = Api::<K>::namespaced(client.clone(), namespace);
    let kind = K::plural(&());
    for _ in 0..CATCH_UP_TRIES {
        let listed = api.list_metadata(&kube::api::ListParams::default()).await;
        let listed = listed.map_err(ControllerError::api(format!("listing {kind}")))?;
        let newest = listed.iter().map(WriteRevision::of).reduce(WriteRevision::later);
        // A deletion leaves no revision in a list, so the numbers of objects are compared too.
        if newest.is_none_or(|newest| cache.reflects(&newest))
            && cache.in_namespace(namespace).len() <= listed.items.len()
        {
            return Ok(());
        }
        tokio::time::sleep(CATCH_UP_PAUSE).await;
    }
    Err(ControllerError::Busy { object: format!("the {kind} of namespace {namespace}") })
}
