//! A member whose database is damaged is rebuilt from the others, and does not vote on what it has lost.

use std::sync::Arc;
use std::time::Duration;

use sampan_raft::RaftStore;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::support::{Cluster, TIMING, config, eventually, get, put_surely};

/// Opens a member without its database, as soon as enough others have responded.
fn rebuild(cluster: &Cluster, number: usize) -> JoinHandle<Arc<RaftStore>> {
    let node = &cluster.nodes[number];
    let config = config(node.dir.path().to_owned(), node.member.clone());
    let peers = cluster.net.peers(node.member.id);
    tokio::spawn(async { RaftStore::rebuild_from_others(config, peers, &|_| ()).await.unwrap().unwrap() })
}

fn attach(cluster: &mut Cluster, number: usize, store: Arc<RaftStore>) {
    cluster.net.attach(&store);
    cluster.nodes[number].store = Some(store);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_or_a_follower_is_filled_again_and_can_lead_afterwards() {
    for (voters, was_leader) in [(2, false), (3, true), (3, false)] {
        let mut cluster = Cluster::of(voters).await;
        let leader = cluster.leader().await;
        let damaged = if was_leader { leader } else { cluster.other(&[leader]) };
        put_surely(&*cluster.store(damaged), "/before", "1").await;
        cluster.stop(damaged).await;
        let store = rebuild(&cluster, damaged).await.unwrap();
        attach(&mut cluster, damaged, Arc::clone(&store));
        eventually("the rebuild ends", || async { !store.is_rebuilding() }).await;
        assert_eq!(get(&*store, "/before").await.as_deref(), Some("1"));
        eventually("the member leads", || async {
            drop(store.transfer_leadership(Some(store.id())).await);
            cluster.leader().await == damaged
        })
        .await;
        put_surely(&*store, "/after", "2").await;
        drop(store);
        cluster.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_helps_no_member_to_lead_that_lacks_a_committed_write() {
    let mut cluster = Cluster::of(3).await;
    let complete = cluster.leader().await;
    let behind = cluster.other(&[complete]);
    let damaged = cluster.other(&[complete, behind]);
    cluster.stop(behind).await;
    put_surely(&*cluster.store(complete), "/committed", "1").await;
    cluster.stop(damaged).await;
    cluster.stop(complete).await;
    cluster.restart(behind).await;
    let elections = Duration::from_millis(3 * TIMING.election_max);
    let rebuilding = rebuild(&cluster, damaged);
    sleep(elections).await;
    assert!(!rebuilding.is_finished(), "one response is too few");

    // The member that has the write responds too, but never meets the one that lacks it.
    cluster.stop(behind).await;
    cluster.restart(complete).await;
    let store = rebuilding.await.unwrap();
    cluster.stop(complete).await;
    cluster.restart(behind).await;
    attach(&mut cluster, damaged, store);
    sleep(elections).await;
    for number in [behind, damaged] {
        assert!(!cluster.store(number).leadership().borrow().mine, "member {number} leads without the write");
    }

    cluster.restart(complete).await;
    eventually("the rebuild ends", || async { !cluster.store(damaged).is_rebuilding() }).await;
    assert_eq!(get(&*cluster.store(damaged), "/committed").await.as_deref(), Some("1"));
    cluster.end().await;
}
