//! A rolling upgrade and the way back: servers and nodes of two versions in one cluster.
//!
//! The test runs with the present binary in place of the older one (whose behaviour it emulates),
//! and with the released binary, whose path is in `SAMPAN_PREVIOUS`.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::{Api, ListParams, ObjectMeta, PostParams, WatchEvent, WatchParams};
use serde_json::json;

use crate::agents::{create, joining, node_ready, ready};
use crate::cluster::{TEST_TIMEOUT, restarts_of};
use crate::machine::{Build, Machine, leader, reads, three_of, write};

/// The level of both versions.
const NEW: &str = "The cluster is at level 3 (0.4).";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_cluster_is_upgraded_machine_by_machine_and_goes_back() {
    rolling(Build::Emulating("0.7")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous version's binary: SAMPAN_PREVIOUS=PATH"]
async fn a_cluster_of_the_previous_version_is_upgraded_machine_by_machine() {
    let path = std::env::var_os("SAMPAN_PREVIOUS").expect("SAMPAN_PREVIOUS");
    rolling(Build::Other(PathBuf::from(path))).await;
}

#[tokio::test]
async fn an_unknown_emulated_version_is_refused_with_the_known_ones() {
    let mut machine = Machine::server("s1", &["--cluster-init"]);
    machine.build = Build::Emulating("0.1");
    let line = machine.refused();
    assert!(line.contains("--emulated-version") && line.contains("0.7, 0.8"), "{line}");
    assert!(!machine.data_dir().exists(), "nothing was begun");
}

/// The output of the present binary's `sampan member list` on a server of any version.
fn members(server: &Machine) -> String {
    let mut command = crate::cluster::sampan();
    let output = command.args(["member", "list", "--data-dir"]).arg(server.data_dir()).output().unwrap();
    assert!(output.status.success(), "{output:?}\n{}", server.errors());
    String::from_utf8(output.stdout).unwrap()
}

async fn reaches(server: &Machine, level: &str) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !members(server).contains(level) {
        assert!(Instant::now() < deadline, "{}\n{}", members(server), server.errors());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Writes continuously through one server until stopped; returns the names of all acknowledged objects.
async fn writes(client: kube::Client, prefix: String, stop: Arc<AtomicBool>) -> Vec<String> {
    let maps = Api::<ConfigMap>::default_namespaced(client);
    let mut written = Vec::new();
    loop {
        let name = format!("{prefix}-{}", written.len());
        let map = ConfigMap {
            metadata: ObjectMeta { name: Some(name.clone()), ..ObjectMeta::default() },
            ..ConfigMap::default()
        };
        match maps.create(&PostParams::default(), &map).await {
            Ok(_) => written.push(name),
            // An earlier try succeeded, but its response was lost.
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => written.push(name),
            // The server that is being replaced may be the leader.
            Err(_) => {
                tokio::time::sleep(Duration::from_millis(20)).await;
                continue;
            }
        }
        if stop.load(Ordering::SeqCst) {
            return written;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The names of a watch's events from now on, up to `last`.
async fn watched(client: kube::Client, from: String, last: String) -> Vec<String> {
    let maps = Api::<ConfigMap>::default_namespaced(client);
    let mut events = maps.watch(&WatchParams::default(), &from).await.unwrap().boxed();
    let mut names = Vec::new();
    while let Some(event) = events.next().await {
        if let WatchEvent::Added(map) = event.unwrap() {
            names.push(map.metadata.name.unwrap());
        }
        if names.last() == Some(&last) {
            return names;
        }
    }
    panic!("the watch ended: {names:?}")
}

/// Restarts a server as `build`, while another one is written to and a third one is watched.
async fn replace(servers: &mut [Machine; 3], place: usize, build: &Build, step: &str) {
    let (writer, watcher) =
        (servers[(place + 1) % 3].client().await, servers[(place + 2) % 3].client().await);
    let maps = Api::<ConfigMap>::default_namespaced(watcher.clone());
    let from = maps.list(&ListParams::default()).await.unwrap().metadata.resource_version.unwrap();
    let last = format!("{step}-last");
    let watch = tokio::spawn(watched(watcher, from, last.clone()));
    let stop = Arc::new(AtomicBool::new(false));
    let write_all = tokio::spawn(writes(writer, step.to_owned(), Arc::clone(&stop)));
    tokio::time::sleep(Duration::from_millis(300)).await;

    servers[place].stop();
    servers[place].build = build.clone();
    servers[place].start().await;
    tokio::time::sleep(Duration::from_millis(300)).await;

    stop.store(true, Ordering::SeqCst);
    let mut written = write_all.await.unwrap();
    assert!(written.len() > 5, "{step}: {written:?}");
    for server in &*servers {
        assert!(
            reads(server, written.last().unwrap()).await,
            "{step}: {} reads what was written",
            server.name
        );
    }
    write(&servers[place], &last).await;
    written.push(last);
    let seen = tokio::time::timeout(TEST_TIMEOUT, watch).await.expect("the watch sees the last").unwrap();
    assert_eq!(seen, written, "{step}: a watch tells of each once, in order");
}

/// Starts a node with a pod.
async fn node(name: &str, build: &Build, server: &Machine) -> Machine {
    let mut agent = joining(name, server);
    agent.build = build.clone();
    agent.spawn();
    let client = server.client().await;
    node_ready(&client, &agent, "True").await;
    let pod = json!({
        "metadata": {"name": format!("on-{name}")},
        "spec": {"nodeName": name, "terminationGracePeriodSeconds": 1, "containers": [
            {"name": "c", "image": "sampan/hello-http"},
        ]},
    });
    create(&client, &agent, pod).await;
    agent
}

/// The pod of a node, once it is ready.
async fn pod_of(agent: &Machine, servers: &[Machine; 3]) -> Pod {
    let client = servers[1].client().await;
    node_ready(&client, agent, "True").await;
    ready(&client, agent, &format!("on-{}", agent.name)).await
}

async fn rolling(old: Build) {
    let mut servers = three_of(old.clone()).await;
    // One node of each version from the beginning.
    let mut nodes =
        [node("late", &old, &servers[0]).await, node("early", &Build::Present, &servers[1]).await];
    let before = [pod_of(&nodes[0], &servers).await, pod_of(&nodes[1], &servers).await];

    for (place, step) in [(2, "third"), (1, "second")] {
        replace(&mut servers, place, &Build::Present, step).await;
        reaches(&servers[place], NEW).await;
    }
    // Once with an older leader, once with a newer one.
    for step in ["one", "other"] {
        for server in &servers {
            write(server, &format!("{step}-{}", server.name)).await;
        }
        if leader(&servers, &servers[1]) == 0 {
            replace(&mut servers, 0, &old, "handed-over").await;
        }
    }
    // One server returns to the old version while that is possible, and is upgraded again.
    replace(&mut servers, 2, &old, "back").await;
    replace(&mut servers, 2, &Build::Present, "again").await;
    reaches(&servers[2], NEW).await;
    for (agent, before) in nodes.iter().zip(&before) {
        let now = pod_of(agent, &servers).await;
        assert_eq!(
            (now.metadata.uid.as_ref(), restarts_of(&now)),
            (before.metadata.uid.as_ref(), restarts_of(before))
        );
    }

    replace(&mut servers, 0, &Build::Present, "last").await;
    for server in &servers {
        reaches(server, NEW).await;
    }
    replace(&mut servers, 1, &old, "back-at-last").await;
    // Nodes may be upgraded at any time.
    for (agent, before) in nodes.iter().zip(&before) {
        let now = pod_of(agent, &servers).await;
        assert_eq!(
            (now.metadata.uid.as_ref(), restarts_of(&now)),
            (before.metadata.uid.as_ref(), restarts_of(before))
        );
    }
    nodes[0].stop();
    nodes[0].build = Build::Present;
    nodes[0].spawn();
    let now = pod_of(&nodes[0], &servers).await;
    assert_eq!(now.metadata.uid, before[0].metadata.uid);
}
