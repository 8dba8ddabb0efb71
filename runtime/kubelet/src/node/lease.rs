//! The node's lease: its heartbeat, which the store keeps in memory only.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, OwnerReference};
use kube::api::{Api, ObjectMeta, PostParams};
use tokio_util::sync::CancellationToken;

/// The namespace of nodes' leases.
const NAMESPACE: &str = "kube-node-lease";
/// The lease's duration in seconds.
const SECONDS: i32 = 40;
/// The pause after a failure.
const RETRY: Duration = Duration::from_millis(500);

/// Renews the lease of `node` every `period` until `shutdown`, except while `is_delegated` returns that a server does.
/// `uid` returns the UID of the node's present object: a lease that a deleted one owns is collected as garbage.
pub async fn run(
    client: kube::Client,
    mut node: Node,
    uid: impl Fn() -> String + Send,
    period: Duration,
    is_delegated: impl Fn() -> bool + Send,
    shutdown: CancellationToken,
) {
    let leases: Api<Lease> = Api::namespaced(client, NAMESPACE);
    let mut held: Option<Lease> = None;
    loop {
        node.metadata.uid = Some(uid()).filter(|uid| !uid.is_empty());
        let known = held.take().filter(|lease| !has_other_owner(lease, &node));
        let renewed = if is_delegated() { Ok(None) } else { renew(&leases, &node, known).await.map(Some) };
        let pause = match renewed {
            Ok(lease) => {
                held = lease;
                period
            }
            Err(error) => {
                tracing::debug!(error = crate::api_error::message(&error), "failed to renew node lease");
                RETRY
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Whether a lease belongs to an earlier object of the node. Writing it unread might bring it back after its deletion.
fn has_other_owner(lease: &Lease, node: &Node) -> bool {
    let mut owners = lease.metadata.owner_references.iter().flatten();
    owners.any(|owner| Some(&owner.uid) != node.metadata.uid.as_ref())
}

/// Renews a known lease; otherwise reads it, or creates it.
async fn renew(leases: &Api<Lease>, node: &Node, held: Option<Lease>) -> Result<Lease, kube::Error> {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let known = match held {
        Some(lease) => Some(lease),
        None => leases.get_opt(name).await?,
    };
    let Some(mut lease) = known else {
        return leases.create(&PostParams::default(), &new_lease(node)).await;
    };
    let spec = lease.spec.get_or_insert_default();
    spec.holder_identity = Some(name.to_owned());
    spec.lease_duration_seconds = Some(SECONDS);
    spec.renew_time = Some(MicroTime(Timestamp::now()));
    leases.replace(name, &PostParams::default(), &lease).await
}

fn new_lease(node: &Node) -> Lease {
    let name = node.metadata.name.clone().unwrap_or_default();
    let owner = node.metadata.uid.clone().map(|uid| OwnerReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: name.clone(),
        uid,
        ..Default::default()
    });
    Lease {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            namespace: Some(NAMESPACE.into()),
            owner_references: owner.map(|owner| vec![owner]),
            ..Default::default()
        },
        spec: Some(LeaseSpec {
            holder_identity: Some(name),
            lease_duration_seconds: Some(SECONDS),
            renew_time: Some(MicroTime(Timestamp::now())),
            ..Default::default()
        }),
    }
}
