//! The crate as a library: servers and agents inside the tests' own process.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, LogParams, PostParams};
use kube::runtime::wait::await_condition;
use sampan::{Cluster, DeleteAllData, Error};
use sampan_util::error::chain;
use serde_json::json;

use crate::cluster::{TEST_TIMEOUT, config_of, phase_of, range, services};
use crate::node_directory::NodeDirectory;
use crate::privileges::Privileges;

#[test]
fn a_program_runs_a_server_and_an_agent_and_starts_the_server_again() {
    // On a thread of its own, which cannot regain its privileges.
    let program = std::thread::spawn(|| {
        Privileges::usual().limit_this_thread().unwrap();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(run_cluster());
    });
    program.join().unwrap();
}

async fn run_cluster() {
    let (directory, range) = (NodeDirectory::new(), range());
    directory.assign_loopback_ranges();
    let builder = Cluster::builder(directory.path().join("server"))
        .server()
        .flag("cluster-init")
        .flag("disable-agent")
        .option("bind-address", "127.0.0.1")
        .option("https-listen-port", "0")
        .option("cluster-cidr", &range)
        .option("service-cidr", services(&range));
    let server = builder.clone().start().await.unwrap();
    let url = config_of(server.kubeconfig()).await.unwrap().cluster_url.to_string();
    let token = server.agent_token(Duration::from_secs(600)).await.unwrap();
    let agent = Cluster::builder(directory.data_dir()).agent(&url, &token);
    let agent = agent.option("node-name", "inside").option("local-listen-port", "0").start().await.unwrap();

    let pods: Api<Pod> = Api::default_namespaced(server.client().await.unwrap());
    let pod = json!({"metadata": {"name": "hello"},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "sampan/hello"}]}});
    pods.create(&PostParams::default(), &serde_json::from_value(pod).unwrap()).await.unwrap();
    let ended =
        await_condition(pods.clone(), "hello", |pod: Option<&Pod>| pod.map(phase_of) == Some("Succeeded"));
    tokio::time::timeout(TEST_TIMEOUT, ended).await.unwrap().unwrap();
    assert!(pods.logs("hello", &LogParams::default()).await.unwrap().contains("Hello"));
    let own: Api<Pod> = Api::default_namespaced(agent.client().await.unwrap());
    assert_eq!(own.get("hello").await.unwrap().spec.unwrap().node_name.as_deref(), Some("inside"));

    assert!(matches!(builder.clone().start().await, Err(Error::Ended(_))), "the directory is in use");
    agent.stop().await.unwrap();
    server.stop().await.unwrap();
    let server = builder.clone().start().await.unwrap();
    let pods: Api<Pod> = Api::default_namespaced(server.client().await.unwrap());
    assert_eq!(phase_of(&pods.get("hello").await.unwrap()), "Succeeded");

    assert!(matches!(builder.factory_reset(DeleteAllData).await, Err(Error::Operation(_))), "it runs");
    server.stop().await.unwrap();
    builder.factory_reset(DeleteAllData).await.unwrap();
    let server = builder.start().await.unwrap();
    let pods: Api<Pod> = Api::default_namespaced(server.client().await.unwrap());
    assert!(pods.get_opt("hello").await.unwrap().is_none());
    server.stop().await.unwrap();
}

#[tokio::test]
async fn invalid_options_are_named_and_nothing_starts() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    for (name, value, part) in [
        ("colour", "red", "'colour'"),
        ("max-pods", "many", "many"),
        ("container-runtime-endpoint", "/nowhere.sock", "run_child_process"),
    ] {
        let error = Cluster::builder(&data).option(name, value).start().await.unwrap_err();
        assert!(matches!(error, Error::Options(_)) && chain(&error).contains(part), "{error:?}");
    }
    for flag in ["help", "version"] {
        assert!(matches!(Cluster::builder(&data).flag(flag).start().await, Err(Error::Options(_))));
    }
    assert!(!data.exists());
}
