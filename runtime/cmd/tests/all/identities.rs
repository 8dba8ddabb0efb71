//! Agents whose servers have moved or were restored, and agents that share a key.

use std::process::Command;

use crate::agents::{holds, joining, node_ready, until};
use crate::machine::{Machine, first, joined, path, wait_for_voters};

/// Waits until a server reaches the agent; its Node object would also be ready from before.
async fn reached(server: &Machine, agent: &Machine) {
    let client = server.client_without_retries().await;
    until("the agent's connection", agent, || async {
        let request = http::Request::get("/api/v1/nodes/edge/proxy/healthz").body(Vec::new()).unwrap();
        client.request_text(request).await.ok()
    })
    .await;
}

/// Waits until the agent has stored a server's address.
async fn learned(server: &Machine, agent: &Machine) {
    let address = server.url().replace("https://", "");
    until("the server's address", agent, || async {
        holds(&agent.data_dir(), address.as_bytes()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_fetches_new_authorities_from_a_server_that_came_after_it() {
    let mut old = first(&[]).await;
    let mut agent = joining("edge", &old);
    agent.spawn();
    reached(&old, &agent).await;
    let new = joined("s2", &old).await;
    wait_for_voters(&new, 2).await;
    learned(&new, &agent).await;
    // On a busy machine the leader may not hand over in time.
    until("the removal", &new, || async {
        new.run(&["member", "remove", "s1"]).status.success().then_some(())
    })
    .await;
    let last = old.ended();
    assert!(last.contains("removed"), "{last}");
    reached(&new, &agent).await;

    // A running agent asks once an hour, and one that starts asks at once.
    agent.stop();
    let status = new.ok(&["certificate", "rotate-ca"]);
    assert!(status.contains("system:node:edge"), "{status}");
    agent.spawn();
    until("the new authorities", &agent, || async {
        (!new.ok(&["certificate", "status"]).contains("system:node:edge")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn an_agent_returns_to_restored_servers_at_an_address_that_it_learned_or_is_given() {
    let mut lost = first(&[]).await;
    let mut agent = joining("edge", &lost);
    agent.spawn();
    reached(&lost, &agent).await;
    let directory = tempfile::tempdir().unwrap();
    let (snapshot, secret) = (path(directory.path(), "snapshot"), path(directory.path(), "passphrase"));
    std::fs::write(&secret, "open sesame").unwrap();
    lost.ok(&["snapshot", "save", &snapshot, "--passphrase-file", &secret]);
    let restored = |name| {
        let server = Machine::server(name, &[]);
        server.ok(&["snapshot", "restore", &snapshot, "--passphrase-file", &secret]);
        server
    };
    let mut second = joined("s2", &lost).await;
    wait_for_voters(&lost, 2).await;
    let mut new = restored("s3");
    learned(&second, &agent).await;
    lost.kill();
    second.kill();

    // The agent knows this address only from its servers, and with another key.
    new.listens_where(&second);
    new.start().await;
    reached(&new, &agent).await;

    agent.stop();
    new.kill();
    let mut elsewhere = restored("s4");
    elsewhere.start().await;
    agent.set_arguments(&[
        "agent",
        "--local-listen-port",
        "0",
        "--node-ip",
        "127.0.0.1",
        "--server",
        &elsewhere.url(),
    ]);
    agent.spawn();
    reached(&elsewhere, &agent).await;
}

#[ignore = "takes more than a minute; .ci/deep runs it"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_data_directory_is_reported_with_the_cure() {
    let server = first(&[]).await;
    let (mut agent, mut copy) = (joining("edge", &server), joining("edge", &server));
    agent.spawn();
    node_ready(&server.client().await, &agent, "True").await;
    agent.stop();
    assert!(
        Command::new("cp").arg("-a").args([agent.data_dir(), copy.data_dir()]).status().unwrap().success()
    );
    agent.spawn();
    copy.spawn();
    until("the report", &server, || async {
        server.errors().find("two machines have the identity of one node")
    })
    .await;
}
