//! Machines whose clocks are wrong by years, also in a network that blocks UDP, and clocks that are set while they run.

use std::os::unix::fs::FileExt;

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use kube::api::Api;
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::json;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use crate::agents::{create, joining, node_ready, ready, until};
use crate::cluster::{range, services};
use crate::machine::{Machine, first};
use crate::preload;

/// The address that the server advertises: only TCP reaches it, through [`forward`].
const ELSEWHERE: &str = "127.0.0.2";
const YEAR: i64 = 365 * 86_400;

/// Forwards TCP connections to the server.
async fn forward(listener: TcpListener, server: String) {
    loop {
        let (mut from, _) = listener.accept().await.unwrap();
        let server = server.clone();
        tokio::spawn(async move {
            let mut to = TcpStream::connect(server).await.unwrap();
            // Errors of a connection concern only its two ends.
            drop(copy_bidirectional(&mut from, &mut to).await);
        });
    }
}

/// The node's message about its clock, once it is Ready and reports that the clock is wrong.
async fn clock_of(nodes: &Api<Node>, agent: &Machine) -> String {
    until("it is Ready, and says that its clock is wrong", agent, || async {
        let conditions = nodes.get_opt(&agent.name).await.ok()??.status?.conditions?;
        let find = |wanted: &str| -> Option<&NodeCondition> {
            conditions.iter().find(|condition| condition.type_ == wanted && condition.status == "True")
        };
        find("Ready")?;
        find("ClockSkew")?.message.clone()
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_whose_clocks_are_wrong_by_years_join_and_return_over_tcp() {
    let directory = tempfile::tempdir().unwrap();
    let library = preload::library(directory.path(), "clock");
    let server = first(&["--advertise-address", ELSEWHERE]).await;
    let here = server.url().trim_start_matches("https://").to_owned();
    let port: u16 = here.rsplit_once(':').unwrap().1.parse().unwrap();
    let listener = TcpListener::bind((ELSEWHERE, port)).await.unwrap();
    let forwarding = tokio::spawn(forward(listener, here));
    let (url, token) = (format!("https://{ELSEWHERE}:{port}"), server.token("agent"));
    let agent =
        |name: &str| Machine::agent(name, &["--node-ip", "127.0.0.1", "--server", &url, "--token", &token]);
    let mut agents = [agent("slow"), agent("fast"), agent("right")];
    let [slow, fast, right] = &mut agents;
    slow.set_clock(&library, -6 * YEAR);
    fast.set_clock(&library, 6 * YEAR);
    for agent in [&mut *slow, fast, right] {
        agent.spawn();
    }
    let nodes = Api::<Node>::all(server.client().await);
    assert_eq!(clock_of(&nodes, slow).await, "the clock is about 6 years behind the servers'");
    assert_eq!(clock_of(&nodes, fast).await, "the clock is about 6 years ahead of the servers'");
    // This machine joined with a correct clock: by its present clock all certificates have expired.
    node_ready(&server.client().await, right, "True").await;
    right.stop();
    right.set_clock(&library, 20 * YEAR);
    right.spawn();
    assert_eq!(clock_of(&nodes, right).await, "the clock is about 20 years ahead of the servers'");
    for agent in &mut agents {
        agent.assert_runs();
        agent.stop();
        let log = agent.errors();
        assert!(log.contains("quic=false") && !log.contains("quic=true"), "{log}");
    }
    forwarding.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_reports_its_own_wrong_clock() {
    let directory = tempfile::tempdir().unwrap();
    let first = first(&[]).await;
    let _second = crate::machine::joined("s2", &first).await;
    let mut fast = Machine::server("s3", &[]);
    let (url, token) = (first.url(), first.token("server"));
    fast.set_arguments(&["server", "--bind-address", "127.0.0.1", "--server", &url, "--token", &token]);
    fast.set_clock(&preload::library(directory.path(), "clock"), 3 * 86_400);
    fast.start().await;
    let message = clock_of(&Api::all(first.client().await), &fast).await;
    assert!(message.contains("ahead of the servers'"), "{message}");
}

/// A server and an agent first start with clocks that are off by so many seconds, which are then corrected.
async fn first_start_with_a_wrong_clock(off_by: i64) {
    let directory = tempfile::tempdir().unwrap();
    let (library, path) = (preload::library(directory.path(), "clock"), directory.path().join("offset"));
    let file = std::fs::File::create(&path).unwrap();
    let set_clocks = |off_by: i64| file.write_all_at(&off_by.to_ne_bytes(), 0).unwrap();
    let wrong = || vec![("LD_PRELOAD", library.clone().into()), ("CLOCK_FILE", path.clone().into())];
    set_clocks(off_by);
    let cidr = range();
    let mut server = Machine::server(
        "s1",
        &["--cluster-init", "--cluster-cidr", &cidr, "--service-cidr", &services(&cidr)],
    );
    server.set_environment(wrong());
    server.start().await;
    // The client keeps its copy of the first kubeconfig, and the second agent its token.
    let (client, mut early, mut late) =
        (server.client().await, joining("early", &server), joining("late", &server));
    early.set_environment(wrong());
    early.spawn();
    node_ready(&client, &early, "True").await;

    set_clocks(0);
    late.spawn();
    for agent in [&early, &late] {
        node_ready(&client, agent, "True").await;
        let spec =
            json!({"nodeName": agent.name, "containers": [{"name": "c", "image": "sampan/hello-http"}]});
        create(&client, agent, json!({"metadata": {"name": agent.name}, "spec": spec})).await;
        ready(&client, agent, &agent.name).await;
    }
    // Its certificate ends in a day, by the right time.
    let kubeconfig =
        server.ok(&["kubeconfig", "--user", "jane", "--group", "system:masters", "--ttl", "24h"]);
    let file = directory.path().join("jane.yaml");
    std::fs::write(&file, kubeconfig).unwrap();
    let kubeconfig = Kubeconfig::read_from(file).unwrap();
    let config =
        kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await.unwrap();
    let jane = Api::<Node>::all(kube::Client::try_from(config).unwrap());
    until("a new certificate is accepted", &server, || async { jane.get("late").await.ok() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_first_starts_in_1970_works_once_its_clocks_are_set() {
    first_start_with_a_wrong_clock(30 - jiff::Timestamp::now().as_second()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_first_starts_in_the_future_works_once_its_clocks_are_set_back() {
    first_start_with_a_wrong_clock(20 * YEAR).await;
}
