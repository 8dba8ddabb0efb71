//! Metered links, and the counters of traffic.

use std::time::Duration;

use sampan_transport::{Connection, EndpointConfig, ProtocolRange, Purpose, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::{Cluster, KINDS, Kind};

fn metered(config: &mut EndpointConfig) {
    config.set_metered(None);
}

async fn send(from: &Connection, to: &Connection, length: usize) {
    let mut stream = from.open(Purpose::Control).await.unwrap();
    let (sent, mut received) = (vec![7; length], vec![0; length]);
    let sending = async {
        stream.write_all(&sent).await.unwrap();
        stream.flush().await.unwrap();
    };
    let receiving = async {
        let (_, mut stream) = to.accept().await.unwrap();
        stream.read_exact(&mut received).await.unwrap();
        stream
    };
    let _open = tokio::join!(sending, receiving);
    assert!(sent == received);
}

#[tokio::test]
async fn both_sides_know_of_a_metered_link_unless_one_is_older() {
    for kind in KINDS {
        for (server, node, is_metered) in [(4, 4, true), (3, 4, false), (4, 3, false)] {
            let cluster = Cluster::with(
                |config| config.protocols = ProtocolRange::upto(server),
                |config| {
                    metered(config);
                    config.protocols = ProtocolRange::upto(node);
                },
            );
            let (dialled, accepted) = cluster.pair(kind).await;
            assert_eq!((dialled.is_metered(), accepted.is_metered()), (is_metered, is_metered), "{kind:?}");
            send(&accepted, &dialled, 100_000).await;
        }
        let cluster = Cluster::new();
        let (dialled, accepted) = cluster.pair(kind).await;
        assert!(!dialled.is_metered() && !accepted.is_metered());
    }
}

#[tokio::test]
async fn a_metered_connection_is_silent_and_outlives_the_idle_timeout() {
    let hasty = |config: &mut EndpointConfig| {
        (config.keep_alive, config.idle_timeout) = (Duration::from_millis(10), Duration::from_millis(500));
    };
    let cluster = Cluster::with(hasty, |config| {
        hasty(config);
        metered(config);
    });
    let (dialled, accepted) = cluster.pair(Kind::Quic).await;
    // The end of the handshake may take any time on a busy machine.
    let silent = async {
        loop {
            let before = dialled.traffic();
            tokio::time::sleep(Duration::from_secs(1)).await;
            if dialled.traffic() == before {
                return;
            }
        }
    };
    tokio::time::timeout(crate::support::TEST_TIMEOUT, silent).await.unwrap();
    send(&accepted, &dialled, 10).await;
}

#[tokio::test]
async fn the_traffic_of_a_node_adds_up_over_its_connections() {
    let cluster = Cluster::with(|_| {}, metered);
    for kind in KINDS {
        let (dialled, accepted) = cluster.pair(kind).await;
        send(&dialled, &accepted, 200_000).await;
    }
    let (nodes, servers) = (cluster.server.traffic(Role::Node), cluster.node.traffic(Role::Server));
    assert_eq!((nodes.len(), nodes[0].0.as_str(), servers[0].0.as_str()), (1, "edge", "one"));
    assert!(nodes[0].1.received > 405_000 && servers[0].1.sent > 405_000, "{nodes:?} {servers:?}");
    assert!(nodes[0].1.sent < 100_000, "{nodes:?}");
}
