//! A server renews a metered node's lease while the node's kubelet reports.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Api, PostParams};
use sampan_agent::{Link, LinkConfig, NodeRouter};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::cluster::*;

const PERIOD: Duration = Duration::from_millis(200);

#[tokio::test(flavor = "multi_thread")]
async fn the_connection_stands_for_the_lease_until_the_kubelet_hangs() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    let (dir, router, stop) = (tempfile::tempdir().unwrap(), NodeRouter::new("n1"), CancellationToken::new());
    let report = router.lease_delegate();
    let (endpoint, directory) = (metered_endpoint(&authority, "n1"), dir.path().to_owned());
    let config = LinkConfig { endpoint, seeds: vec![one.address()], directory, router, timing: FAST };
    let (_link, _) = Link::start(config, stop.clone()).unwrap();
    for _ in 0..5 {
        assert!(!report(PERIOD), "the kubelet must create the lease");
        tokio::time::sleep(PERIOD).await;
    }
    let leases: Api<Lease> = Api::namespaced(one.admin(), "kube-node-lease");
    let lease = from(json!({"metadata": {"name": "n1"}, "spec": {"holderIdentity": "n1"}}));
    leases.create(&PostParams::default(), &lease).await.unwrap();
    let renewed = || async { leases.get("n1").await.unwrap().spec.unwrap().renew_time };
    let mut last = None;
    for _ in 0..3 {
        let renewal =
            || async { renewed().await.filter(|time| report(PERIOD) && Some(time) != last.as_ref()) };
        let reporting = || {
            report(PERIOD);
            renewal()
        };
        let time = eventually("the server renews the lease", reporting).await;
        last = Some(time);
    }
    let lease = leases.get("n1").await.unwrap();
    let (annotations, renewal) =
        (lease.metadata.annotations.unwrap(), lease.spec.unwrap().renew_time.unwrap().0);
    assert_eq!(annotations["sampan.dev/link-renewed-at"], format!("{renewal:.6}"));
    assert!(annotations["sampan.dev/link-heard-at"][..19] <= annotations["sampan.dev/link-renewed-at"][..19]);
    assert!(annotations["sampan.dev/link-sent-bytes"].parse::<u64>().unwrap() > 1200);
    eventually("the renewals end without reports", || async {
        let before = renewed().await;
        tokio::time::sleep(5 * PERIOD).await;
        (renewed().await == before).then_some(())
    })
    .await;
    assert_eq!(one.tunnels.connected().len(), 1);
    stop.cancel();
}
