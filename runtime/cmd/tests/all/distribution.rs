//! Images that agents get from servers.

use k8s_openapi::api::core::v1::Pod;
use kube::api::Api;
use serde_json::json;

use crate::agents::{create, joining, node_ready, until};
use crate::machine::{Machine, first, joined};

/// Imports a command that exits with a code.
fn import(machine: &Machine, code: i32) {
    let text = format!(
        r#"(module (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
             (memory (export "memory") 1) (func (export "_start") (call $exit (i32.const {code}))))"#
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), wat::parse_str(text).unwrap()).unwrap();
    machine.ok(&["image", "import", "registry.invalid/app:v1", file.path().to_str().unwrap()]);
}

/// Runs the image on the agent, and returns its exit code.
async fn run(client: &kube::Client, agent: &Machine, name: &str, policy: &str) -> i32 {
    let container = json!({"name": "c", "image": "registry.invalid/app:v1", "imagePullPolicy": policy});
    let pod =
        json!({"metadata": {"name": name}, "spec": {"restartPolicy": "Never", "containers": [container]}});
    create(client, agent, pod).await;
    let pods = Api::<Pod>::default_namespaced(client.clone());
    until(name, agent, || async {
        let status = pods.get(name).await.ok()?.status?.container_statuses?.pop()?;
        Some(status.state?.terminated?.exit_code)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_on_any_server_serves_the_cluster() {
    let one = first(&[]).await;
    let two = joined("s2", &one).await;
    let mut agent = joining("edge", &one);
    agent.spawn();
    let client = one.client().await;
    node_ready(&client, &agent, "True").await;
    import(&two, 11);
    assert_eq!(run(&client, &agent, "first", "IfNotPresent").await, 11);
    import(&one, 12);
    assert_eq!(run(&client, &agent, "present", "IfNotPresent").await, 11);
    assert_eq!(run(&client, &agent, "always", "Always").await, 12);
    // The agent stops while the servers still have a quorum.
    agent.stop();
}
