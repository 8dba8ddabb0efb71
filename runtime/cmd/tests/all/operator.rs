//! An operator built with kube-rs, in two replicas with leader election: for each Boat it keeps a ConfigMap, writes
//! the Boat's status, and holds a finalizer. It runs as a user with only the permissions for that.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams,
};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::finalizer::{self, Event, finalizer};
use kube::runtime::watcher;
use kube::{Client, Resource, ResourceExt};
use serde_json::{Value, json};

use crate::agents::until;
use crate::cluster::client_of;
use crate::machine::{Machine, first};

const INSTALLATION: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: boats.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: boats, kind: Boat}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: operator, namespace: default}
rules:
- {apiGroups: ['', example.com], resources: [configmaps, boats, boats/status], verbs: [list, watch, create, patch]}
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: operator, namespace: default}
roleRef: {kind: Role, name: operator}
subjects: [{kind: Group, name: operators}]
";
/// A lease that has not changed for so long is taken over.
const LEASE: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(200);

fn resource(group: &str, kind: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind))
}

fn api(client: &Client, group: &str, kind: &str) -> Api<DynamicObject> {
    Api::default_namespaced_with(client.clone(), &resource(group, kind))
}

struct Replica {
    name: &'static str,
    client: Client,
}

impl Replica {
    /// Runs the controller whenever this replica holds the lease.
    async fn run(self: Arc<Self>) {
        let mut seen = (None, Instant::now());
        loop {
            while !self.lead(&mut seen).await.unwrap_or(false) {}
            let streaming = watcher::Config::default().streaming_lists();
            let controller = Controller::new_with(
                api(&self.client, "example.com", "Boat"),
                streaming,
                resource("example.com", "Boat"),
            )
            .owns_with(
                api(&self.client, "", "ConfigMap"),
                resource("", "ConfigMap"),
                watcher::Config::default(),
            )
            .run(reconcile, |_, _, _| Action::requeue(RETRY), Arc::clone(&self));
            tokio::select! {
                _ = Box::pin(controller.count()) => {}
                () = async { while self.lead(&mut seen).await.unwrap_or(false) {} } => {}
            }
        }
    }

    /// Takes or renews the lease, after a pause. `seen` is its last version, and when that was first seen.
    async fn lead(&self, seen: &mut (Option<String>, Instant)) -> kube::Result<bool> {
        tokio::time::sleep(RETRY).await;
        let leases = api(&self.client, "coordination.k8s.io", "Lease");
        let held = json!({"spec": {"holderIdentity": self.name, "renewTime": format!("{:.6}", jiff::Timestamp::now())}});
        let Some(lease) = leases.get_opt("operator").await? else {
            let lease = DynamicObject::new("operator", &resource("coordination.k8s.io", "Lease")).data(held);
            return leases.create(&PostParams::default(), &lease).await.map(|_| true);
        };
        if seen.0 != lease.resource_version() {
            *seen = (lease.resource_version(), Instant::now());
        }
        if lease.data["spec"]["holderIdentity"] != self.name && seen.1.elapsed() < LEASE {
            return Ok(false);
        }
        leases.replace("operator", &PostParams::default(), &lease.data(held)).await.map(|_| true)
    }
}

async fn reconcile(
    boat: Arc<DynamicObject>,
    replica: Arc<Replica>,
) -> Result<Action, finalizer::Error<kube::Error>> {
    let boats = api(&replica.client, "example.com", "Boat");
    finalizer(&boats, "example.com/moor", boat, |event| async {
        let Event::Apply(boat) = event else { return Ok(Action::await_change()) };
        let (name, manager) = (boat.name_any(), PatchParams::apply("operator"));
        let metadata =
            json!({"name": name, "ownerReferences": [boat.controller_owner_ref(&resource("example.com", "Boat"))]});
        let map =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": boat.data["spec"]});
        api(&replica.client, "", "ConfigMap").patch(&name, &manager, &Patch::Apply(map)).await?;
        let status = json!({"by": replica.name, "observedGeneration": boat.metadata.generation});
        let status = json!({"apiVersion": "example.com/v1", "kind": "Boat", "status": status});
        boats.patch_status(&name, &manager, &Patch::Apply(status)).await.map(|_| Action::await_change())
    })
    .await
}

/// Waits until the object `junk` has a value at `pointer`; `null`: until it has none, or is deleted.
async fn has(server: &Machine, objects: &Api<DynamicObject>, pointer: &str, wanted: Value) {
    until(pointer, server, || async {
        let object = json!(objects.get_opt("junk").await.ok()?);
        (*object.pointer(pointer).unwrap_or(&Value::Null) == wanted).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_keeps_its_objects_and_a_second_replica_takes_over() {
    let server = first(&[]).await;
    std::fs::create_dir_all(server.data_dir().join("manifests")).unwrap();
    std::fs::write(server.data_dir().join("manifests/operator.yaml"), INSTALLATION).unwrap();
    let kubeconfig = server.kubeconfig().with_file_name("operator.yaml");
    std::fs::write(
        &kubeconfig,
        server.ok(&["kubeconfig", "--user", "op", "--group", "crew", "--group", "operators"]),
    )
    .unwrap();
    let (admin, client) = (server.client().await, client_of(&kubeconfig).await.unwrap());
    let refusal = api(&client, "", "Secret").get("a").await.unwrap_err().to_string();
    assert!(refusal.contains("User \"op\" cannot get"), "{refusal}");
    let start = |name| tokio::spawn(Arc::new(Replica { name, client: client.clone() }).run());
    let (boats, maps) = (api(&admin, "example.com", "Boat"), api(&admin, "", "ConfigMap"));
    let paint = async |color: &str| {
        let boat = json!({"apiVersion": "example.com/v1", "kind": "Boat", "metadata": {"name": "junk"}, "spec": {"color": color}});
        boats.patch("junk", &PatchParams::apply("user"), &Patch::Apply(boat)).await.ok()
    };
    until("the definition", &server, || paint("red")).await;

    let one = start("one");
    has(&server, &boats, "/status", json!({"by": "one", "observedGeneration": 1})).await;
    has(&server, &boats, "/metadata/finalizers", json!(["example.com/moor"])).await;
    let two = start("two");
    maps.delete("junk", &DeleteParams::default()).await.unwrap();
    has(&server, &maps, "/data/color", json!("red")).await;

    one.abort();
    paint("blue").await.unwrap();
    has(&server, &boats, "/status", json!({"by": "two", "observedGeneration": 2})).await;
    has(&server, &maps, "/data/color", json!("blue")).await;
    boats.delete("junk", &DeleteParams::default()).await.unwrap();
    has(&server, &boats, "", Value::Null).await;
    has(&server, &maps, "", Value::Null).await;
    two.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_managers_apply_to_one_new_object_at_once() {
    let server = first(&[]).await;
    let maps = api(&server.client().await, "", "ConfigMap");
    let apply = async |number: usize| {
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "shared"}, "data": {number.to_string(): "x"}});
        maps.patch("shared", &PatchParams::apply(&format!("m{number}")), &Patch::Apply(map)).await.unwrap()
    };
    futures::future::join_all((0..40).map(apply)).await;
    assert_eq!(maps.get("shared").await.unwrap().data["data"].as_object().unwrap().len(), 40);
}
