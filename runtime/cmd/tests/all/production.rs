//! A production run: devices with one image, one host name and one token.

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ListParams, Patch, PatchParams};
use serde_json::json;

use crate::agents::until;
use crate::machine::{Machine, first};

const RESTRICTED: &str = "node-restriction.kubernetes.io/line";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clones_wait_for_approval_and_get_their_own_names_and_the_tokens_labels() {
    let server = first(&[]).await;
    let labels = format!("site=north,{RESTRICTED}=3");
    let options =
        ["--ttl=0", "--max-uses=2", "--require-approval", "--with-node-id", "--node-label", &labels];
    let token = server.ok(&[&["token", "create"][..], &options[..]].concat());
    let url = server.url();
    let arguments =
        ["--node-ip=127.0.0.1", "--node-label=site=own", "--server", &url, "--token", token.trim()];
    let [mut good, mut bad] = [(); 2].map(|()| Machine::agent("gw", &arguments));
    for agent in [&mut good, &mut bad] {
        agent.spawn();
        let agent = &*agent;
        until("the reason", agent, || async {
            agent.errors().contains("sampan node approve gw-").then_some(())
        })
        .await;
    }
    let pending = server.ok(&["node", "pending"]);
    let row = |agent: &Machine| {
        let rows = pending.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>());
        let mut own = rows.filter(|row| agent.errors().contains(row[1]));
        own.next().unwrap_or_else(|| panic!("{pending}"))
    };
    let (approved, denied) = (row(&good), row(&bad));
    assert!(approved[0] != denied[0] && approved[2] == "127.0.0.1", "{pending}");
    server.ok(&["node", "deny", denied[1]]);
    assert!(bad.ended().contains("has denied"), "{}", bad.errors());
    assert!(bad.refused().contains("has denied"), "it keeps its key");

    let name = approved[0];
    server.ok(&["node", "approve", name]);
    let nodes = Api::<Node>::all(server.client().await);
    let node = until("the node", &good, || async { nodes.get_opt(name).await.unwrap() }).await;
    let labels = node.metadata.labels.unwrap();
    assert_eq!((labels["site"].as_str(), labels[RESTRICTED].as_str()), ("north", "3"));
    let tokens = server.ok(&["token", "list"]);
    for shown in ["never", "1/2", "require-approval,with-node-id", "site=north"] {
        assert!(tokens.contains(shown), "{tokens}");
    }

    // The name stays, and an administrator's change of a label does too.
    good.stop();
    let change = json!({"metadata": {"labels": {"site": "south"}}});
    nodes.patch(name, &PatchParams::default(), &Patch::Merge(&change)).await.unwrap();
    good.add_arguments(&["--max-pods=17"]);
    good.spawn();
    let node = until("the next start", &good, || async {
        let node = nodes.get(name).await.unwrap();
        let has_restarted = node.status.as_ref()?.capacity.as_ref()?.get("pods")?.0 == "17";
        has_restarted.then_some(node)
    })
    .await;
    assert_eq!(node.metadata.labels.unwrap()["site"], "south");
    assert_eq!(nodes.list(&ListParams::default()).await.unwrap().items.len(), 1);
}
