//! Tokens for many devices: limits of uses, approval, unique names, labels.

use futures::future::join_all;
use sampan_join::{
    Decision, JoinError, Joined, KEY_FILE, MachineRole, TokenOptions, TokenRole, UniqueName, enroll_as,
};
use sampan_pki::CertificateLifetime;

use crate::harness::{Cluster, Machine, cluster, cluster_with, new_token};

const NODE: &[MachineRole] = &[MachineRole::Node];

async fn token(cluster: &Cluster, options: TokenOptions) -> String {
    cluster.admin().create_token_with(&new_token(TokenRole::Agent, Some(0)), &options).await.unwrap().token
}

/// Joins as a clone of an image with a machine ID.
async fn as_clone(machine: &Machine, always: bool) -> Result<Joined, JoinError> {
    let unique = UniqueName { base: machine.wanted.name.clone(), machine_id: b"same".to_vec(), always };
    Box::pin(enroll_as(&machine.wanted, Some(&unique))).await
}

async fn name_of_clone(machine: &Machine) -> String {
    for _ in 0..10 {
        match as_clone(machine, false).await {
            // A loaded machine may be too slow for a handshake; a refusal is an error.
            Err(JoinError::Unreachable { .. }) => {}
            outcome => return outcome.unwrap().name,
        }
    }
    panic!("the server does not respond")
}

/// As if the server's response had been lost: only the key remains.
fn lose_response(machine: &Machine) {
    std::fs::create_dir(machine.joining_dir()).unwrap();
    std::fs::copy(machine.wanted.dir.join(KEY_FILE), machine.joining_dir().join(KEY_FILE)).unwrap();
    std::fs::remove_dir_all(&machine.wanted.dir).unwrap();
}

#[tokio::test]
async fn the_limit_of_uses_is_exact_on_several_servers_and_a_retry_is_free() {
    let cluster = cluster().await;
    let second = cluster.second_server().await;
    let token = token(&cluster, TokenOptions { max_uses: Some(5), ..TokenOptions::default() }).await;
    let mut machines: Vec<_> = (0..16).map(|n| cluster.machine(&format!("n{n}"), NODE, &token)).collect();
    for machine in machines.iter_mut().step_by(2) {
        machine.wanted.server.clone_from(&second);
    }
    let outcomes = join_all(machines.iter().map(|machine| machine.enroll())).await;
    let refusals: Vec<_> = outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).collect();
    assert_eq!(refusals.len(), 11, "{refusals:?}");
    assert!(refusals.iter().all(|error| !error.may_pass() && error.to_string().contains("used up")));
    let admitted = machines.iter().find(|machine| machine.wanted.dir.exists()).unwrap();
    lose_response(admitted);
    admitted.enroll().await.unwrap();
    let listed = cluster.admin().tokens().await.unwrap().remove(0);
    assert_eq!((listed.uses, listed.expires), (Some(5), None));
    // Older servers, which would ignore the limit, look only here.
    assert_eq!(cluster.record(&format!("/sampan/tokens/{}", listed.id)).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_hundred_clones_join_at_once_from_one_address() {
    let cluster = cluster().await;
    let token = token(&cluster, TokenOptions { node_id: true, ..TokenOptions::default() }).await;
    let machines: Vec<_> = (0..200).map(|_| cluster.machine("gw", NODE, &token)).collect();
    let names = join_all(machines.iter().map(name_of_clone)).await;
    assert!(names.iter().all(|name| UniqueName::extends("gw", name)), "{names:?}");
    assert_eq!(names.iter().collect::<std::collections::BTreeSet<_>>().len(), 200);
    lose_response(&machines[7]);
    assert_eq!(as_clone(&machines[7], false).await.unwrap().name, names[7]);
}

#[tokio::test]
async fn an_id_is_appended_only_on_request() {
    let cluster = cluster().await;
    let plain = cluster.token(TokenRole::Agent).await;
    let [first, second, third] = [(); 3].map(|()| cluster.machine("gw", NODE, &plain));
    assert_eq!(as_clone(&first, false).await.unwrap().name, "gw");
    assert!(as_clone(&second, false).await.unwrap_err().to_string().contains("--with-node-id"));
    assert_ne!(as_clone(&second, true).await.unwrap().name, as_clone(&third, true).await.unwrap().name);
    // An older agent offers no names, and keeps its own.
    let token = token(&cluster, TokenOptions { node_id: true, ..TokenOptions::default() }).await;
    assert_eq!(cluster.machine("old", NODE, &token).enroll().await.unwrap().name, "old");
}

#[tokio::test]
async fn machines_wait_for_approval_in_a_bounded_queue() {
    let cluster = cluster_with(CertificateLifetime::default(), |config| config.max_waiting = 2).await;
    let admin = cluster.admin();
    let token = token(&cluster, TokenOptions { approval: true, ..TokenOptions::default() }).await;
    let [mut a, b, c] = ["a", "b", "c"].map(|name| cluster.machine(name, NODE, &token));
    for (machine, why) in
        [(&a, "node approve a"), (&b, "node approve b"), (&a, "node approve a"), (&c, "too many")]
    {
        let error = machine.enroll().await.unwrap_err();
        assert!(error.may_pass() && error.to_string().contains(why), "{error}");
    }
    let requests = admin.join_requests().await.unwrap();
    assert_eq!((requests.len(), requests[0].address), (2, Some(cluster.address.ip())));
    assert_eq!(admin.tokens().await.unwrap()[0].waiting, 2);

    admin.decide("b", Decision::Denied).await.unwrap();
    let denial = b.enroll().await.unwrap_err();
    assert!(denial.is_denial());
    // Machines of version 0.4 recognize a denial by these words.
    assert!(denial.to_string().starts_with("an administrator has denied this machine's request to join"));
    assert!(c.refusal().await.contains("node approve c"), "a denial makes room");

    // An approval holds for one key and one name.
    admin.decide("a", Decision::Approved).await.unwrap();
    assert!(cluster.machine("a", NODE, &token).enroll().await.unwrap_err().may_pass());
    a.wanted.name = "other".to_owned();
    assert!(a.refusal().await.contains("node approve other"));
    let approved = admin.decide("other", Decision::Approved).await.unwrap();
    assert_eq!(a.enroll().await.unwrap().key.id(), approved.key);

    let left = admin.join_requests().await.unwrap();
    assert_eq!(left.len(), 1);
    admin.revoke_token(&token).await.unwrap();
    assert_eq!(
        cluster.record(&format!("/sampan/join-requests/{}/{}", left[0].token, left[0].key)).await,
        None
    );
    assert!(c.refusal().await.contains("revoked"));
}

#[tokio::test]
async fn options_that_cannot_be_enforced_are_refused() {
    let cluster = cluster().await;
    let label = |key: &str| TokenOptions {
        labels: [(key.to_owned(), "x".to_owned())].into(),
        ..TokenOptions::default()
    };
    token(&cluster, label("site")).await;
    let refusal = async |role: TokenRole, options: TokenOptions| {
        cluster.admin().create_token_with(&new_token(role, None), &options).await.unwrap_err().to_string()
    };
    assert!(refusal(TokenRole::Agent, label("a b")).await.contains("invalid label"));
    let approval = TokenOptions { approval: true, ..TokenOptions::default() };
    assert!(refusal(TokenRole::Server, approval).await.contains("only for agents"));
}
