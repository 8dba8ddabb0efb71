//! Persistent volumes: claims are bound to volumes or get new ones, and volumes are released and removed
//! when their claims go.
//!
//! Flow: a change puts the claims and volumes that it may matter to into queues; for each a pure plan
//! ([`claim`], [`volume`]) says what is to be done, [`act`] does it. A volume is bound from both sides, its own
//! first and only if it has not changed meanwhile, so that no two claims ever have one. Volumes in folders of
//! nodes are made here ([`provision`]); other provisioners are asked as in Kubernetes, by an annotation.
//! A new volume takes the directory of an earlier claim of its name, if no volume names that ([`unclaimed`], [`recover`]).

mod act;
mod claim;
mod default_class;
mod ephemeral;
mod provision;
mod recover;
#[cfg(test)]
mod testing;
mod unclaimed;
mod usage;
mod volume;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{CachedPod, Change, ObjectKey, Reader, Recorder, SharedInformers, WorkQueue};
use sampan_volumes::{Binding, claims_of_pod};
use tokio_util::sync::CancellationToken;

use crate::ControllerError;
use act::Actor;
use unclaimed::Unclaimed;

/// How many claims, and how many volumes, are worked on at once.
const WORKERS: usize = 4;
/// How many nodes are asked for their directories at once.
const NODE_WORKERS: usize = 16;
/// How soon to look again at a claim whose volume could not be made: a node may be ready by then.
const RETRY: Duration = Duration::from_secs(15);

/// What the plans look at.
#[derive(Clone)]
struct Readers {
    claims: Reader<PersistentVolumeClaim>,
    volumes: Reader<PersistentVolume>,
    classes: Reader<StorageClass>,
    pods: Reader<CachedPod>,
    nodes: Reader<Node>,
    namespaces: Reader<Namespace>,
    unclaimed: Unclaimed,
}

/// Claims and volumes that are to be looked at.
#[derive(Clone, Default)]
struct Queues {
    claims: WorkQueue<ObjectKey>,
    volumes: WorkQueue<String>,
    /// Pods with claims of their own to be made.
    pods: WorkQueue<ObjectKey>,
}

/// Adds the controllers' handlers; the future is the controllers.
pub(crate) fn run(
    client: kube::Client,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let readers = Readers {
        claims: informers.reader(),
        volumes: informers.reader(),
        classes: informers.reader(),
        pods: informers.reader(),
        nodes: informers.reader(),
        namespaces: informers.reader(),
        unclaimed: Unclaimed::default(),
    };
    readers.unclaimed.listen(informers);
    let queues = Queues::default();
    listen(informers, &readers, &queues);
    let recorder = Recorder::new(client.clone(), "persistentvolume-controller", "");
    let actor = Actor { client, recorder };
    async move {
        let synced = readers.claims.synced().await
            && readers.volumes.synced().await
            && readers.classes.synced().await
            && readers.pods.synced().await
            && readers.namespaces.synced().await
            && readers.nodes.synced().await;
        if !synced {
            return;
        }
        tokio::join!(
            shutdown.run_until_cancelled(default_class::ensure(&actor.client, &readers.classes)),
            work_on_claims(&actor, &readers, &queues, &shutdown),
            work_on_volumes(&actor, &readers, &queues, &shutdown),
            work_on_nodes(&actor, &readers, &shutdown),
            ephemeral::work(&actor, &readers, &queues, &shutdown),
        );
    }
}

async fn work_on_claims(actor: &Actor, readers: &Readers, queues: &Queues, shutdown: &CancellationToken) {
    let (actor, readers) = (actor.clone(), readers.clone());
    run_workers("volume-claims", queues.claims.clone(), WORKERS, shutdown.clone(), move |key: ObjectKey| {
        let (actor, readers) = (actor.clone(), readers.clone());
        async move { reconcile_claim(&actor, &readers, &key).await }
    })
    .await;
}

async fn reconcile_claim(actor: &Actor, readers: &Readers, key: &ObjectKey) -> Result<Next, ControllerError> {
    let Some(claim) = readers.claims.get(key) else { return Ok(Next::Wait) };
    let uses = |pod: &Arc<CachedPod>| {
        claims_of_pod(&pod.metadata, pod.spec.as_deref()).iter().any(|used| used.name == key.name)
    };
    let (volumes, classes, nodes) = match Binding::of(&claim) {
        Binding::Free => (readers.volumes.list(), readers.classes.list(), nodes_for(readers, &claim)),
        Binding::PreBound(name) | Binding::Complete(name) => {
            let named = readers.volumes.get(&ObjectKey::new("", name));
            (named.into_iter().collect(), Vec::new(), Vec::new())
        }
    };
    let mut pods = readers.pods.in_namespace(&key.namespace);
    pods.retain(uses);
    let seen =
        claim::Observed { claim: &claim, volumes: &volumes, classes: &classes, pods: &pods, nodes: &nodes };
    let mut plan = claim::plan(&seen);
    let mut next = Next::Wait;
    let provisions = |action: &claim::Action| matches!(action, claim::Action::Provision(_));
    if let Some(claim::Action::Provision(volume)) = plan.pop_if(|action| provisions(action)) {
        plan.extend(Box::pin(recover::plan(actor, readers, &seen, volume)).await);
        if !plan.iter().any(provisions) {
            next = Next::After(unclaimed::SHORT_RETRY);
        }
    }
    let failed = |action: &claim::Action| {
        matches!(action, claim::Action::RecordEvent { reason: "ProvisioningFailed", .. })
    };
    let next = if plan.iter().any(failed) { Next::After(RETRY) } else { next };
    for action in plan {
        actor.on_claim(&claim, action).await?;
    }
    Ok(next)
}

/// The nodes that may get a claim's volume. Unless the scheduler has chosen one, those of its namespace's site, or central ones.
fn nodes_for(readers: &Readers, claim: &PersistentVolumeClaim) -> Vec<Arc<Node>> {
    let meta = &claim.metadata;
    if meta.annotations.as_ref().is_some_and(|all| all.contains_key(sampan_volumes::names::SELECTED_NODE)) {
        return readers.nodes.list();
    }
    let namespace = meta.namespace.as_deref().unwrap_or_default();
    crate::site_rules::allowed_nodes(&readers.nodes, &readers.namespaces, namespace, None)
}

async fn work_on_volumes(actor: &Actor, readers: &Readers, queues: &Queues, shutdown: &CancellationToken) {
    let (actor, readers) = (actor.clone(), readers.clone());
    run_workers("volumes", queues.volumes.clone(), WORKERS, shutdown.clone(), move |name: String| {
        let (actor, readers) = (actor.clone(), readers.clone());
        async move {
            let Some(volume) = readers.volumes.get(&ObjectKey::new("", &name)) else { return Ok(Next::Wait) };
            let claim = claim_key(&volume).and_then(|key| readers.claims.get(&key));
            match volume::plan(&volume, claim.as_deref()) {
                Some(action) => actor.on_volume(&volume, action).await,
                None => Ok::<_, ControllerError>(Next::Wait),
            }
        }
    })
    .await;
}

async fn work_on_nodes(actor: &Actor, readers: &Readers, shutdown: &CancellationToken) {
    let (actor, readers, queue) = (actor.clone(), readers.clone(), readers.unclaimed.queue.clone());
    run_workers("volume-directories", queue, NODE_WORKERS, shutdown.clone(), move |node: String| {
        let (actor, readers) = (actor.clone(), readers.clone());
        async move { Ok::<_, ControllerError>(readers.unclaimed.list_node(&actor, &readers, &node).await) }
    })
    .await;
}

/// The claim that a volume is bound to or kept for.
fn claim_key(volume: &PersistentVolume) -> Option<ObjectKey> {
    let claim = sampan_volumes::volume::claim_ref(volume)?;
    Some(ObjectKey::new(claim.namespace.clone()?, claim.name.clone()?))
}

/// Puts into the queues what a change may matter to.
fn listen(informers: &mut SharedInformers, readers: &Readers, queues: &Queues) {
    let queue = queues.clone();
    informers.on_change(move |change: &Change<PersistentVolumeClaim>| {
        queue.claims.add(change.key());
        let volume = change.object().spec.as_ref().and_then(|spec| spec.volume_name.clone());
        if let Some(volume) = volume.filter(|name| !name.is_empty()) {
            queue.volumes.add(volume);
        }
    });
    let (queue, claims) = (queues.clone(), readers.claims.clone());
    informers.on_change(move |change: &Change<PersistentVolume>| {
        queue.volumes.add(change.key().name);
        match claim_key(change.object()) {
            Some(claim) => queue.claims.add(claim),
            // Any claim may take it.
            None => add_free(&queue, &claims),
        }
    });
    let (queue, claims) = (queues.clone(), readers.claims.clone());
    informers.on_change(move |_: &Change<StorageClass>| add_free(&queue, &claims));
    let queue = queues.clone();
    informers.on_change(move |change: &Change<CachedPod>| {
        let matters = match change {
            Change::Updated { old, new } => {
                let node = |pod: &CachedPod| pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
                node(old) != node(new)
            }
            _ => true,
        };
        let (pod, key) = (change.object(), change.key());
        let claims = if matters { claims_of_pod(&pod.metadata, pod.spec.as_deref()) } else { Vec::new() };
        if claims.iter().any(|claim| claim.made_for_pod) {
            queue.pods.add(key.clone());
        }
        for claim in claims {
            queue.claims.add(ObjectKey::new(&key.namespace, claim.name));
        }
    });
}

/// Claims without a volume.
fn add_free(queues: &Queues, claims: &Reader<PersistentVolumeClaim>) {
    for claim in claims.list_where(|claim| Binding::of(claim) == Binding::Free) {
        queues.claims.add(ObjectKey::of(claim.as_ref()));
    }
}
