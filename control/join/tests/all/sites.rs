//! How a machine gets its site: from its token, from its name, or at its approval.

use sampan_join::{AdminClient, Decision, Joined, MachineRole, TokenOptions, TokenRole};
use sampan_pki::CertifiedSite;
use sampan_store::{Op, Storage as _, Txn};

use crate::harness::{Cluster, cluster, new_token};

const NODE: &[MachineRole] = &[MachineRole::Node];
const SITE: &str = "sampan.dev/site";

async fn token(cluster: &Cluster, options: TokenOptions) -> Result<String, String> {
    let created = cluster.admin().create_token_with(&new_token(TokenRole::Agent, Some(0)), &options).await;
    created.map(|created| created.token).map_err(|error| error.to_string())
}

fn fixed(site: &str) -> TokenOptions {
    TokenOptions { labels: [(SITE.to_owned(), site.to_owned())].into(), ..TokenOptions::default() }
}

fn from_name(pattern: &str) -> TokenOptions {
    TokenOptions { site_from_name: Some(pattern.to_owned()), ..TokenOptions::default() }
}

async fn site_of(cluster: &Cluster, node: &str) -> serde_json::Value {
    cluster.record(&format!("/sampan/node-labels/{node}")).await.unwrap()["labels"][SITE].clone()
}

#[tokio::test]
async fn by_its_name_a_machine_is_the_first_of_a_site_and_others_wait_for_approval() {
    let cluster = cluster().await;
    let (admin, token) = (cluster.admin(), token(&cluster, from_name("{site}-gw*")).await.unwrap());
    for (name, site) in [("shop-1-gw1", "shop-1"), ("shop-2-gw1", "shop-2")] {
        cluster.machine(name, NODE, &token).enroll().await.unwrap();
        assert_eq!(site_of(&cluster, name).await, site);
    }
    let [second, stranger] = ["shop-1-gw2", "raspberrypi"].map(|name| cluster.machine(name, NODE, &token));
    for machine in [&second, &stranger] {
        assert!(machine.refusal().await.contains("waiting for an administrator's approval"));
    }
    assert_eq!(admin.decide("shop-1-gw2", Decision::Approved).await.unwrap().site.unwrap(), "shop-1");
    second.enroll().await.unwrap();
    assert_eq!(site_of(&cluster, "shop-1-gw2").await, "shop-1");
    let refusal = admin.decide("raspberrypi", Decision::Approved).await.unwrap_err().to_string();
    assert!(refusal.contains("--site SITE"), "{refusal}");
}

#[tokio::test]
async fn an_approval_names_the_site() {
    let cluster = cluster().await;
    let options = TokenOptions { site_at_approval: true, ..TokenOptions::default() };
    let (admin, machine) =
        (cluster.admin(), cluster.machine("gw", NODE, &token(&cluster, options).await.unwrap()));
    assert!(machine.enroll().await.unwrap_err().may_pass());
    assert!(admin.decide("gw", Decision::Approved).await.is_err());
    assert!(admin.approve_at_site("gw", "Oslo").await.unwrap_err().to_string().contains("invalid site"));
    admin.approve_at_site("gw", "oslo").await.unwrap();
    machine.enroll().await.unwrap();
    assert_eq!(site_of(&cluster, "gw").await, "oslo");
}

#[tokio::test]
async fn a_site_that_cannot_be_enforced_is_refused() {
    let cluster = cluster().await;
    let valid = token(&cluster, fixed("oslo")).await.unwrap();
    cluster.register_node("central", true).await;
    assert!(cluster.machine("central", NODE, &valid).refusal().await.contains("not at the site \"oslo\""));
    for (options, why) in [
        (fixed("Oslo"), "invalid site"),
        (from_name("shop-*"), "invalid pattern"),
        (TokenOptions { site_at_approval: true, ..fixed("oslo") }, "only one of"),
    ] {
        assert!(token(&cluster, options).await.unwrap_err().contains(why), "{why}");
    }
}

fn certified(joined: &Joined) -> Option<(String, u64)> {
    CertifiedSite::from_pem(&joined.certificates[0].pem).map(|site| (site.name, site.serial))
}

#[tokio::test]
async fn a_database_that_does_not_know_a_machine_learns_its_site_from_its_certificate() {
    let cluster = cluster().await;
    let machine = cluster.machine("gw", NODE, &token(&cluster, fixed("oslo")).await.unwrap());
    let (mut joined, servers) = (machine.enroll().await.unwrap(), [cluster.url()]);
    assert_eq!(certified(&joined), Some(("oslo".to_owned(), 1)));
    let records = ["identities/node", "node-labels", "node-sites"].map(|kind| format!("/sampan/{kind}/gw"));
    let success = records.iter().map(|key| Op::Delete { key: key.clone().into(), end: None }).collect();
    cluster.storage.txn(Txn { success, ..Txn::default() }).await.unwrap();

    // A renewal keeps the site, and does not make the key known without it.
    sampan_join::renew(&mut joined, &servers, &[]).await.unwrap();
    assert_eq!(certified(&joined), Some(("oslo".to_owned(), 1)));
    assert_eq!(cluster.record(&records[0]).await, None);

    // Any request with the certificate recovers the site, also one that is forbidden.
    let identity = joined.identity(MachineRole::Node).unwrap();
    let client = AdminClient::new(&cluster.url(), &cluster.pki.ca_pem(), &identity).unwrap();
    client.tokens().await.unwrap_err();
    assert_eq!(site_of(&cluster, "gw").await, "oslo");
    sampan_join::renew(&mut joined, &servers, &[]).await.unwrap();
    assert_eq!(certified(&joined), Some(("oslo".to_owned(), 2)));
    cluster.admin().remove_node("gw").await.unwrap();
}
