//! The kubelet's client with and without servers.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::authentication::v1::TokenRequest;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams, WatchEvent, WatchParams};
use sampan_agent::Agent;
use serde_json::json;

use crate::cluster::*;

fn ours() -> ListParams {
    ListParams::default().fields("spec.nodeName=n1")
}

fn pods(agent: &Agent) -> Api<Pod> {
    Api::all(agent.client())
}

/// Reads the objects that a kubelet reads, so that the mirror has them.
async fn read_all(agent: &Agent) {
    let client = agent.client();
    Api::<Node>::all(client.clone()).get("n1").await.unwrap();
    pods(agent).list(&ours()).await.unwrap();
    for name in ["files", "kube-root-ca.crt"] {
        Api::<ConfigMap>::namespaced(client.clone(), "default").get(name).await.unwrap();
    }
    Api::<Secret>::namespaced(client.clone(), "default").get("keys").await.unwrap();
    Api::<Service>::all(client.clone()).list(&ListParams::default()).await.unwrap();
    Api::<EndpointSlice>::all(client.clone()).list(&ListParams::default()).await.unwrap();
}

/// A service with an endpoint.
async fn serve(admin: &kube::Client) {
    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
    let slice = json!({
        "metadata": {"name": "web-1"}, "addressType": "IPv4", "endpoints": [{"addresses": ["10.42.0.1"]}],
    });
    let params = PostParams::default();
    Api::<Service>::namespaced(admin.clone(), "default").create(&params, &from(service)).await.unwrap();
    Api::<EndpointSlice>::namespaced(admin.clone(), "default").create(&params, &from(slice)).await.unwrap();
}

fn token_request(pod: &Pod) -> TokenRequest {
    from(json!({"metadata": {}, "spec": {"audiences": [], "expirationSeconds": 3600, "boundObjectRef": {
        "kind": "Pod", "apiVersion": "v1", "name": pod.metadata.name, "uid": pod.metadata.uid
    }}}))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_from_its_mirror_and_lists_again_when_a_server_is_back() {
    let authority = Authority::new();
    let [mut one] = servers(&authority, ["one"]).await;
    set_servers(&[&one], Some(&one));
    let admin = one.admin();
    furnish(&admin).await;
    node(&admin, "n1").await;
    let made = pod(&admin, "p", &["run"]).await;
    serve(&admin).await;
    let dir = tempfile::tempdir().unwrap();
    let first = agent(&authority, dir.path(), vec![one.address()]).await;
    read_all(&first).await;
    let accounts = |agent: &Agent| Api::<ServiceAccount>::namespaced(agent.client(), "default");
    let params = PostParams::default();
    let token =
        accounts(&first).create_token_request("default", &params, &token_request(&made)).await.unwrap();
    assert_eq!(first.api_link().borrow().generation, 1);
    first.stop().await;
    one.vanish().await;

    // The server's address comes only from the list that the first run stored.
    let second = agent(&authority, dir.path(), Vec::new()).await;
    let listed = pods(&second).list(&ours()).await.unwrap();
    let found = &listed.items[0].metadata;
    assert_eq!((listed.items.len(), &found.uid), (1, &made.metadata.uid));
    assert_eq!(found.resource_version, made.metadata.resource_version);
    assert_eq!(found.creation_timestamp, made.metadata.creation_timestamp);
    let services = Api::<Service>::all(second.client()).list(&ListParams::default()).await.unwrap();
    assert!(services.items.iter().any(|service| service.metadata.name.as_deref() == Some("web")));
    let slices = Api::<EndpointSlice>::all(second.client()).list(&ListParams::default()).await.unwrap();
    assert!(slices.items.iter().any(|slice| slice.endpoints[0].addresses == ["10.42.0.1"]));
    let secrets: Api<Secret> = Api::namespaced(second.client(), "default");
    assert_eq!(secrets.get("keys").await.unwrap().data.unwrap()["k"].0, b"a well kept secret");
    assert!(secrets.get_opt("others").await.unwrap().is_none());
    let cached = accounts(&second).create_token_request("default", &params, &token_request(&made)).await;
    assert_eq!(cached.unwrap().status.unwrap().token, token.status.unwrap().token);
    let version = listed.metadata.resource_version.unwrap();
    let watching = WatchParams::default().fields("spec.nodeName=n1");
    let mut watch = pods(&second).watch(&watching, &version).await.unwrap().boxed();
    let quiet = tokio::time::timeout(Duration::from_millis(300), watch.try_next()).await;
    assert!(quiet.is_err(), "nothing happens without a server: {quiet:?}");

    one.reappear().await;
    let event = tokio::time::timeout(TEST_TIMEOUT, watch.try_next()).await.unwrap().unwrap();
    assert!(matches!(&event, Some(WatchEvent::Error(status)) if status.code == 410), "{event:?}");
    pod(&one.admin(), "q", &["run"]).await;
    let link = *second.api_link().wait_for(|link| link.generation == 1).await.unwrap();
    assert_eq!(link.cached_before, 1);
    let listed = pods(&second).list(&ours()).await.unwrap();
    assert_eq!(listed.items.len(), 2);
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_without_a_server_is_reported_later_also_after_a_restart() {
    let authority = Authority::new();
    let [mut one] = servers(&authority, ["one"]).await;
    let admin = one.admin();
    furnish(&admin).await;
    node(&admin, "n1").await;
    pod(&admin, "p", &["run"]).await;
    let there =
        json!({"status": {"phase": "Running", "podIP": "10.42.0.9", "podIPs": [{"ip": "10.42.0.9"}]}});
    let made = Api::<Pod>::namespaced(admin.clone(), "default");
    let made = made.patch_status("p", &PatchParams::default(), &Patch::Merge(&there)).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let agent = agent(&authority, dir.path(), vec![one.address()]).await;
    read_all(&agent).await;
    let maps: Api<ConfigMap> = Api::namespaced(agent.client(), "default");
    assert!(maps.get_opt("optional").await.unwrap().is_none());
    one.vanish().await;
    agent.link().wait_for(|state| state.connected.is_none()).await.unwrap();
    let status =
        json!({"metadata": {"uid": made.metadata.uid}, "status": {"phase": "Failed", "message": "alone"}});
    let own: Api<Pod> = Api::namespaced(agent.client(), "default");
    own.patch_status("p", &PatchParams::default(), &Patch::Strategic(&status)).await.unwrap();
    let shown = own.get("p").await.unwrap().status.unwrap();
    assert_eq!((shown.message.as_deref(), shown.pod_ip.as_deref()), (Some("alone"), Some("10.42.0.9")));
    let other = json!({"metadata": {"uid": "another"}, "status": {"message": "wrong"}});
    own.patch_status("p", &PatchParams::default(), &Patch::Strategic(&other)).await.unwrap_err();
    assert!(maps.get_opt("optional").await.unwrap().is_none(), "the server said that there is none");
    // An object that was never read may exist on the server.
    let unknown = own.get("unknown").await.unwrap_err();
    assert!(matches!(unknown, kube::Error::Api(status) if status.code == 503));
    agent.stop().await;

    let agent = crate::cluster::agent(&authority, dir.path(), vec![one.address()]).await;
    let listed = pods(&agent).list(&ours()).await.unwrap();
    assert_eq!(listed.items[0].status.as_ref().unwrap().phase.as_deref(), Some("Failed"));
    one.reappear().await;
    let served = Api::<Pod>::namespaced(one.admin(), "default");
    let reported = crate::cluster::eventually("the server has the status", || async {
        served.get("p").await.unwrap().status.filter(|status| status.phase.as_deref() == Some("Failed"))
    });
    assert_eq!(reported.await.message.as_deref(), Some("alone"));
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nodes_lease_is_renewed_locally_and_then_at_the_server() {
    let authority = Authority::new();
    let [mut one] = servers(&authority, ["one"]).await;
    let admin = one.admin();
    node(&admin, "n1").await;
    let dir = tempfile::tempdir().unwrap();
    let agent = agent(&authority, dir.path(), vec![one.address()]).await;
    let leases: Api<Lease> = Api::namespaced(agent.client(), "kube-node-lease");
    let post = PostParams::default();
    let lease = from(json!({"metadata": {"name": "n1"}, "spec": {"holderIdentity": "n1"}}));
    let mut lease: Lease = leases.create(&post, &lease).await.unwrap();
    one.vanish().await;
    agent.link().wait_for(|state| state.connected.is_none()).await.unwrap();
    lease.spec.as_mut().unwrap().lease_duration_seconds = Some(7);
    let renewed = leases.replace("n1", &post, &lease).await.unwrap();
    assert_eq!(renewed.metadata.resource_version, lease.metadata.resource_version);
    assert_eq!(leases.get("n1").await.unwrap().spec.unwrap().lease_duration_seconds, Some(7));
    one.reappear().await;
    agent.link().wait_for(|state| state.connected.is_some()).await.unwrap();
    leases.replace("n1", &post, &renewed).await.unwrap();
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_mirror_a_node_waits_for_a_server() {
    let authority = Authority::new();
    let [mut one] = servers(&authority, ["one"]).await;
    let admin = one.admin();
    node(&admin, "n1").await;
    let seeds = vec![one.address()];
    one.vanish().await;
    let dir = tempfile::tempdir().unwrap();
    let agent = agent(&authority, dir.path(), seeds).await;
    let nodes: Api<Node> = Api::all(agent.client());
    let reading = tokio::spawn(async move { nodes.get("n1").await });
    tokio::time::sleep(Duration::from_millis(800)).await;
    assert!(!reading.is_finished(), "an empty list would be wrong");
    one.reappear().await;
    let found = tokio::time::timeout(TEST_TIMEOUT, reading).await.unwrap().unwrap().unwrap();
    assert_eq!(found.metadata.name.as_deref(), Some("n1"));
    let link = *agent.api_link().wait_for(|link| link.generation == 1).await.unwrap();
    assert_eq!(link.cached_before, 0, "nothing came from a cache");
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_without_any_server_is_refused() {
    let authority = Authority::new();
    let dir = tempfile::tempdir().unwrap();
    let config =
        sampan_agent::AgentConfig::new("n1", dir.path(), node_endpoint(&authority, "n1"), Vec::new());
    let refused = Agent::start(config).await.unwrap_err();
    assert!(matches!(refused, sampan_agent::AgentError::NoServers), "{refused}");
}
