//! The permissions of a node's key, and the pods of a node that is lost.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use kube::config::{AuthInfo, KubeConfigOptions, Kubeconfig};
use serde_json::json;

use crate::agents::{create, joining, node_ready, ready, until};
use crate::cluster::restarts_of;
use crate::machine::{Machine, first};

/// An API client with the key of a node.
async fn with_key_of(agent: &Machine, server: &Machine) -> kube::Client {
    let mut config = Kubeconfig::read_from(server.kubeconfig()).unwrap();
    let file = |name: &str| Some(agent.data_dir().join("tls").join(name).to_str().unwrap().to_owned());
    config.auth_infos[0].auth_info = Some(AuthInfo {
        client_certificate: file("machine-node.crt"),
        client_key: file("machine.key"),
        ..AuthInfo::default()
    });
    let config = kube::Config::from_custom_kubeconfig(config, &KubeConfigOptions::default()).await.unwrap();
    kube::Client::try_from(config).unwrap()
}

fn is_forbidden<T: std::fmt::Debug>(result: Result<T, kube::Error>) {
    assert!(matches!(&result, Err(kube::Error::Api(status)) if status.code == 403), "{result:?}");
}

fn on(node: &str, name: &str) -> serde_json::Value {
    json!({
        "metadata": {"name": name, "labels": {"app": "web"}},
        "spec": {
            "nodeName": node, "terminationGracePeriodSeconds": 1,
            "volumes": [{"name": "v", "secret": {"secretName": name}}],
            "containers": [{"name": "c", "image": "sampan/hello-http"}],
            "tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists",
                "effect": "NoExecute", "tolerationSeconds": 2}],
        },
    })
}

async fn secret(client: &kube::Client, name: &str) {
    let secret: Secret =
        serde_json::from_value(json!({"metadata": {"name": name}, "stringData": {"a": "b"}})).unwrap();
    Api::default_namespaced(client.clone()).create(&PostParams::default(), &secret).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nodes_key_allows_access_to_what_its_pods_need() {
    let server = first(&[]).await;
    let client = server.client().await;
    let (mut one, mut two) = (joining("one", &server), joining("two", &server));
    for agent in [&mut one, &mut two] {
        agent.spawn();
        node_ready(&client, agent, "True").await;
        secret(&client, &agent.name).await;
        create(&client, agent, on(&agent.name, &agent.name)).await;
        ready(&client, agent, &agent.name).await;
    }
    let stolen = with_key_of(&one, &server).await;
    let secrets = Api::<Secret>::default_namespaced(stolen.clone());
    secrets.get("one").await.unwrap();
    is_forbidden(secrets.get("two").await);
    is_forbidden(secrets.list(&ListParams::default()).await);
    is_forbidden(Api::<Secret>::all(stolen.clone()).list(&ListParams::default()).await);

    let pods = Api::<Pod>::default_namespaced(stolen.clone());
    is_forbidden(pods.get("two").await);
    for node in ["one", "two"] {
        let pod: Pod = serde_json::from_value(on(node, "more")).unwrap();
        is_forbidden(pods.create(&PostParams::default(), &pod).await);
    }
    let nodes = Api::<Node>::all(stolen);
    let patch = Patch::Merge(json!({"metadata": {"labels": {"a": "b"}}}));
    nodes.patch("one", &PatchParams::default(), &patch).await.unwrap();
    is_forbidden(nodes.patch("two", &PatchParams::default(), &patch).await);
    is_forbidden(
        nodes.patch_status("two", &PatchParams::default(), &Patch::Merge(json!({"status": {}}))).await,
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_gets_no_requests_and_loses_its_pods() {
    let server = first(&["--node-monitor-grace-period", "6s", "--node-status-update-frequency", "1s"]).await;
    let client = server.client().await;
    let beat = ["--node-status-update-frequency", "1s"];
    let mut agents = ["one", "two", "three"].map(|name| joining(name, &server));
    for agent in &mut agents {
        agent.add_arguments(&beat);
        agent.spawn();
        node_ready(&client, agent, "True").await;
    }
    let service: Service = serde_json::from_value(
        json!({"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}}),
    )
    .unwrap();
    Api::default_namespaced(client.clone()).create(&PostParams::default(), &service).await.unwrap();
    let [one, two, _] = &mut agents;
    for agent in [&*one, &*two] {
        secret(&client, &agent.name).await;
        create(&client, agent, on(&agent.name, &agent.name)).await;
        ready(&client, agent, &agent.name).await;
    }
    one.kill();
    node_ready(&client, one, "Unknown").await;
    let slices = Api::<EndpointSlice>::default_namespaced(client.clone());
    let of_service = ListParams::default().labels("kubernetes.io/service-name=web");
    until("its pod gets no requests", one, || async {
        let endpoints =
            slices.list(&of_service).await.ok()?.items.into_iter().flat_map(|slice| slice.endpoints);
        let ready = endpoints.filter(|e| e.conditions.as_ref().is_some_and(|c| c.ready == Some(true)));
        let nodes: Vec<_> = ready.filter_map(|endpoint| endpoint.node_name).collect();
        (nodes == ["two"]).then_some(())
    })
    .await;
    let pods = Api::<Pod>::default_namespaced(client.clone());
    until("its pod is to end", one, || async {
        pods.get("one").await.ok()?.metadata.deletion_timestamp.map(drop)
    })
    .await;

    // When the node is back, it stops the pods that were replaced.
    one.spawn();
    node_ready(&client, one, "True").await;
    until("its pod is gone", one, || async { pods.get_opt("one").await.ok()?.is_none().then_some(()) }).await;

    // A node that is stopped in order reports it immediately.
    two.stop();
    let found = Api::<Node>::all(client).get("two").await.unwrap();
    let conditions = found.status.unwrap().conditions.unwrap();
    assert!(conditions.iter().any(|c| c.type_ == "Ready" && c.status != "True"), "{conditions:?}");
    tokio::time::sleep(Duration::from_millis(500)).await;
    let taints = Api::<Node>::all(server.client().await).get("two").await.unwrap().spec.unwrap().taints;
    assert!(taints.unwrap().iter().any(|taint| taint.effect == "NoSchedule"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pods_of_an_autonomous_node_outlast_its_absence() {
    let server = first(&["--node-monitor-grace-period", "4s", "--node-status-update-frequency", "1s"]).await;
    let client = server.client().await;
    let mut agent = joining("site", &server);
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, "autonomous: true\nnode-status-update-frequency: 1s\n").unwrap();
    agent.add_arguments(&["--config", config.path().to_str().unwrap()]);
    agent.spawn();
    node_ready(&client, &agent, "True").await;
    secret(&client, "web").await;
    create(&client, &agent, on("site", "web")).await;
    let before = ready(&client, &agent, "web").await;
    agent.signal(rustix::process::Signal::STOP);
    node_ready(&client, &agent, "Unknown").await;
    // Longer than the pod's toleration.
    tokio::time::sleep(Duration::from_secs(4)).await;
    agent.signal(rustix::process::Signal::CONT);
    node_ready(&client, &agent, "True").await;
    let after = ready(&client, &agent, "web").await;
    assert_eq!((&after.metadata.uid, restarts_of(&after)), (&before.metadata.uid, restarts_of(&before)));
    assert_eq!(after.metadata.deletion_timestamp, None);
}
