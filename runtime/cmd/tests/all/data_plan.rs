//! The cap of a node's month, and back-offs across restarts.

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Api, LogParams, Patch, PatchParams};
use serde_json::json;

use crate::agents::{create, joining, node_ready, until};
use crate::machine::{Machine, first};

/// Imports a command with 600 kB that cannot be compressed.
fn import(server: &Machine) {
    let mut module =
        wat::parse_str(r#"(module (memory (export "memory") 1) (func (export "_start")))"#).unwrap();
    // A custom section of 600,002 bytes, named `x`.
    module.extend([0, 0xC2, 0xCF, 0x24, 1, b'x']);
    let mut state = 1_u64;
    module.extend(
        std::iter::repeat_with(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            state.to_be_bytes()[0]
        })
        .take(600_000),
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), module).unwrap();
    server.ok(&["image", "import", "registry.invalid/large:v1", file.path().to_str().unwrap()]);
}

async fn annotate(nodes: &Api<Node>, cap: &str) {
    let patch = Patch::Merge(json!({"metadata": {"annotations": {"sampan.dev/data-cap": cap}}}));
    nodes.patch("edge", &PatchParams::default(), &patch).await.unwrap();
}

/// The message of the node's condition `DataCap`.
async fn condition(nodes: &Api<Node>) -> Option<String> {
    let conditions = nodes.get("edge").await.unwrap().status?.conditions?;
    conditions.into_iter().find(|condition| condition.type_ == "DataCap")?.message
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_the_cap_downloads_wait_and_commands_go_on_also_after_a_restart() {
    let server = first(&[]).await;
    let mut agent = joining("edge", &server);
    agent.add_arguments(&["--data-cap", "300k"]);
    agent.spawn();
    let client = server.client().await;
    node_ready(&client, &agent, "True").await;
    import(&server);
    let (nodes, pods) = (Api::<Node>::all(client.clone()), Api::<Pod>::default_namespaced(client.clone()));
    let pod = |name: &str, image: &str| {
        let spec = json!({"nodeName": "edge", "restartPolicy": "Never", "containers": [{"name": "c", "image": image}]});
        json!({"metadata": {"name": name}, "spec": spec})
    };
    create(&client, &agent, pod("large", "registry.invalid/large:v1")).await;
    let state = || async { pods.get("large").await.ok()?.status?.container_statuses?.pop()?.state };
    until("the pod says why it waits", &agent, || async {
        state().await?.waiting?.message.filter(|message| message.contains("data cap"))
    })
    .await;

    agent.stop();
    agent.spawn();
    let message = until("the condition", &agent, || async {
        condition(&nodes).await.filter(|message| message.contains("downloads wait"))
    })
    .await;
    assert!(message.contains(" of 0.30 MB") && message.contains("(downloads 0."), "{message}");
    create(&client, &agent, pod("hello", "sampan/hello")).await;
    until("kubectl logs", &agent, || async {
        pods.logs("hello", &LogParams::default()).await.ok().filter(|text| !text.is_empty())
    })
    .await;
    assert!(state().await.unwrap().terminated.is_none());

    annotate(&nodes, "50M").await;
    until("the pod has run", &agent, || async { state().await?.terminated }).await;
    until("the condition is gone", &agent, || async { condition(&nodes).await.is_none().then_some(()) })
        .await;
    let month = until("the month", &agent, || async {
        let month = nodes.get("edge").await.ok()?.metadata.annotations?;
        (month.get("sampan.dev/month-cap")? == "50000000").then_some(month)
    })
    .await;
    assert!(month["sampan.dev/month-bytes"].parse::<u64>().unwrap() >= 300_000, "{month:?}");
    assert!(month["sampan.dev/month-begins"].ends_with("-01"), "{month:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_token_is_not_tried_again_at_the_next_start_but_another_is() {
    let server = first(&[]).await;
    let (url, good) = (server.url(), server.token("agent"));
    let wrong = format!("{}.{}", good.rsplit_once('.').unwrap().0, "a".repeat(32));
    let arguments =
        |token| ["--node-ip", "127.0.0.1", "--link", "metered", "--server", url.as_str(), "--token", token];
    let mut agent = Machine::agent("edge", &arguments(wrong.as_str()));
    assert!(agent.refused().contains("token"));
    agent.spawn();
    until("the pause", &agent, || async { agent.errors().contains("the next begins in").then_some(()) })
        .await;
    agent.stop();
    agent.set_arguments(&["agent", "--local-listen-port", "0"]);
    agent.add_arguments(&arguments(good.as_str()));
    agent.spawn();
    node_ready(&server.client().await, &agent, "True").await;
}
