//! The sessions of handlers at Mosquitto, through restarts, rollouts and scaling.

use sampan_mqtt_wire::{MAX_PACKET_BYTES, Packet, Version, kind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

/// The kinds of workloads, and whether a successor has the same name.
const KINDS: [(&str, bool); 5] =
    [("", true), ("StatefulSet", true), ("Deployment", false), ("DaemonSet", false), ("Job", false)];

impl Site {
    async fn send(&self, topic: &str, payload: &str, count: usize) {
        self.client("mosquitto_pub", &["-t", topic, "-m", payload, "--repeat", &count.to_string()]).await;
    }

    /// Waits until these containers together have handled so many such messages.
    async fn handled(&self, ids: &[&ContainerId], what: &str, count: usize) {
        let all = async || {
            let mut found = 0;
            for id in ids {
                found += self.lines(id, &format!("handled {what} ")).await.len();
            }
            found >= count
        };
        until(what, all).await;
    }

    /// Waits until the node remembers so many sessions.
    async fn has_sessions(&self, count: usize) {
        let sessions = || std::fs::read_dir(self.node.path("runtime/messages")).unwrap().count();
        until("the other sessions have ended", async || sessions() == count).await;
    }

    /// Makes the next containers reach the broker through a relay that refuses MQTT 5.
    async fn refuse_version_5(&mut self) {
        let (relay, port) = (TcpListener::bind((HOST, 0)).await.unwrap(), self.port);
        self.set("SAMPAN_MQTT_BROKER", &format!("mqtt://{}", relay.local_addr().unwrap()));
        let serve = move |mut client: tokio::net::TcpStream| async move {
            let mut input = Vec::new();
            client.read_buf(&mut input).await?;
            let hello = Packet::take(&mut input.clone(), MAX_PACKET_BYTES)?;
            if hello.is_none_or(|hello| hello.version() == Some(Version::V5)) {
                return client.write_all(&Packet::new(kind::CONNACK, &[0, 1]).encode()).await;
            }
            let mut broker = tokio::net::TcpStream::connect((HOST, port)).await?;
            broker.write_all(&input).await?;
            tokio::io::copy_bidirectional(&mut client, &mut broker).await.map(drop)
        };
        tokio::spawn(async move {
            loop {
                tokio::spawn(serve(relay.accept().await.unwrap().0));
            }
        });
    }
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn every_kind_of_workload_gets_what_comes_during_a_restart_of_the_node_and_between_two_pods() {
    let mut site = Site::subscribing(Handler::Sdk).await;
    for version in [5, 3] {
        if version == 3 {
            site.refuse_version_5().await;
        }
        let start_all = async |site: &mut Site, generation: u32| {
            let mut ids = Vec::new();
            for ((kind, is_named), group) in KINDS.into_iter().flat_map(|kind| [(kind, ""), (kind, "g")]) {
                let name = format!("v{version}{kind}{group}");
                site.own(kind, &name);
                site.set("SAMPAN_MQTT_GROUP", if group.is_empty() { "" } else { &name });
                ids.push(
                    site.start_ready(&format!("{name}-{}", if is_named { 0 } else { generation })).await,
                );
            }
            ids
        };
        let ids = start_all(&mut site, 1).await;
        futures::future::join_all(ids.iter().map(|id| site.stop(id, TEST_TIMEOUT))).await;
        site.send("in/a", "restart", 3).await;
        site.restart_node();
        let ids = start_all(&mut site, 1).await;
        for id in &ids {
            site.handled(&[id], "in/a restart", 3).await;
            site.delete(id, Succession::ThisNode, TEST_TIMEOUT).await;
        }
        site.send("in/a", "rollout", 3).await;
        for id in &start_all(&mut site, 2).await {
            site.handled(&[id], "in/a rollout", 3).await;
            site.stop(id, TEST_TIMEOUT).await;
            assert_eq!(site.lines(id, "called").await.len(), 3);
        }
    }
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn no_session_keeps_its_share_after_rollouts_scaling_and_kills() {
    let mut site = Site::subscribing(Handler::Sdk).await;
    for (round, (kind, has_own_ids)) in
        [("Deployment", true), ("StatefulSet", false), ("Job", false)].into_iter().enumerate()
    {
        if kind == "Job" {
            site.refuse_version_5().await;
        }
        let (name, topic) = (kind.to_lowercase(), format!("in/{round}"));
        site.own(kind, &name);
        site.set("SAMPAN_MQTT_GROUP", &name);
        site.set("SAMPAN_MQTT_TOPICS", &topic);
        let mut pods = Vec::new();
        for pod in (0..4).map(|number| format!("{name}-{number}")) {
            site.set(
                "SAMPAN_MQTT_CLIENT_ID",
                &if has_own_ids { format!("site7-{pod}") } else { String::new() },
            );
            pods.push(site.start_ready(&pod).await);
        }
        site.send(&topic, &format!("needs {name}"), 4).await;
        site.delete(&pods[3], Succession::ThisNode, TEST_TIMEOUT).await;
        site.delete(&pods[2], Succession::Peers, TEST_TIMEOUT).await;
        site.stop(&pods[1], Duration::ZERO).await;
        site.send(&topic, "meanwhile", 10).await;
        site.delete(&pods[1], Succession::ThisNode, Duration::ZERO).await;
        site.has_sessions(round + 1).await;
        site.write(&format!("config/{name}"), "");
        site.send(&topic, "after", 12).await;
        for (payload, count) in [("needs", 4), ("meanwhile", 10), ("after", 12)] {
            site.handled(&[&pods[0]], &format!("{topic} {payload}"), count).await;
        }
    }
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn a_group_gets_messages_again_after_the_brokers_restart() {
    const STORING: &str =
        "allow_anonymous true\npersistence true\nautosave_on_changes true\nautosave_interval 1";
    let mut site = Site::subscribing(Handler::Sdk).await;
    site.start_broker(STORING).await;
    site.set("SAMPAN_MQTT_GROUP", "all");
    let id = site.start_ready("pod").await;
    site.send("in/a", "before", 2).await;
    site.handled(&[&id], "in/a before", 2).await;
    site.stop_broker().await;
    until("the container is not ready", async || site.node.runtime.declares_unready(&id)).await;
    site.start_broker(STORING).await;
    site.ready(&id).await;
    site.send("in/a", "after", 2).await;
    site.handled(&[&id], "in/a after", 2).await;
    assert!(site.lines(&id, "error: the MQTT broker").await.is_empty(), "the broker had the session");
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn a_new_pod_takes_the_session_over_with_its_own_filters_unless_the_broker_refuses_it() {
    let mut site = Site::subscribing(Handler::Sdk).await;
    site.own("Deployment", "alarm");
    let old = site.start_ready("alarm-old").await;
    site.set("SAMPAN_MQTT_TOPICS", "in/+/temperature");
    let new = site.start_ready("alarm-new").await;
    site.send("in/hall/temperature", "once", 10).await;
    site.publish("in/hall/temperature", "last").await;
    site.handled(&[&new], "in/hall/temperature last", 1).await;
    assert_eq!(site.lines(&new, "handled").await.len(), 11);
    assert!(site.lines(&old, "").await.is_empty() && !site.node.runtime.declares_unready(&old));

    site.set("SAMPAN_MQTT_BROKER", &format!("mqtts://{HOST}:{}", site.port));
    let broken = site.start("alarm-broken").await;
    site.warning("BrokerUnreachable").await;
    site.publish("in/hall/temperature", "still").await;
    site.handled(&[&new], "in/hall/temperature still", 1).await;
    assert!(site.node.runtime.declares_unready(&broken));
    site.delete(&broken, Succession::ThisNode, TEST_TIMEOUT).await;

    site.delete(&new, Succession::ThisNode, TEST_TIMEOUT).await;
    site.publish("in/hall/temperature", "back").await;
    site.handled(&[&old], "in/hall/temperature back", 1).await;
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn a_handler_publishes_at_a_broker_that_allows_one_connection_for_each_login() {
    let mut site = Site::subscribing(Handler::Sdk).await;
    site.start_broker("allow_anonymous true\nuse_username_as_clientid true").await;
    site.set("SAMPAN_MQTT_USERNAME", "device");
    site.set("SAMPAN_MQTT_CLIENT_ID", "device");
    let id = site.start_ready("pod").await;
    site.client("mosquitto_pub", &["-u", "sensor", "-t", "in/a", "-m", "publish out", "--repeat", "40"])
        .await;
    site.handled(&[&id], "in/a publish", 40).await;
    assert_eq!(site.lines(&id, "").await.len(), 80, "one call each, and no errors");
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn the_last_replica_that_may_move_to_another_node_moves_its_failed_messages_and_says_that_the_group_is_empty()
 {
    let mut site = Site::subscribing(Handler::Sdk).await;
    site.own("Deployment", "alarm");
    site.set("SAMPAN_MQTT_GROUP", "all");
    site.set("SAMPAN_MQTT_DEAD_LETTER_TOPIC", "dead");
    site.observe("dead/#").await;
    let id = site.start_ready("alarm-1").await;
    site.publish("in/a", "fail").await;
    site.warning("HandlerFailed").await;
    site.delete(&id, Succession::Unknown, TEST_TIMEOUT).await;
    site.warning("GroupEmpty").await;
    assert_eq!(site.observed(1).await, "dead/in/a fail\n");
    site.has_sessions(0).await;
}
