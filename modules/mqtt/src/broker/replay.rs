//! Recognises the retained messages that a remote broker sends only because a bridge has subscribed again.
//!
//! A newly published message may have the flag RETAIN too. So each subscription accounts for the first retained
//! message of a topic, which is dropped if it is retained here already. Any further one is new, and so is a late one.

use std::collections::BTreeMap;
use std::time::Duration;

use sampan_mqtt_wire::server::Publish;
use sampan_mqtt_wire::topic;

use super::Broker;
use crate::message::QueueId;

/// For how long after the start of a connection its replays are expected.
const REPLAY_TIME: Duration = Duration::from_secs(120);

/// How many copies have come, by the hash of their topic.
pub type Replays = BTreeMap<QueueId, usize>;

impl Broker {
    pub(super) fn is_replay(&mut self, index: usize, local_topic: &str, packet: &Publish<'_>) -> bool {
        let Some((link, bridge)) = self.bridges.get_mut(index).zip(self.config.bridges.get(index)) else {
            return false;
        };
        let retained = &self.state.retained;
        let is_known = retained.get(local_topic).is_some_and(|known| {
            known.payload == packet.payload
                && known.properties == *packet.properties
                && !known.has_expired(self.unix_time)
        });
        let is_late = self.state.now > link.opened_at + REPLAY_TIME;
        // Topics that come and go must not fill the memory.
        link.replays.take_if(|replays| is_late || replays.len() > retained.len());
        let Some(replays) = link.replays.as_mut().filter(|_| packet.retain) else { return false };
        let copies = replays.entry(QueueId::of(local_topic)).or_default();
        *copies = copies.saturating_add(1);
        is_known
            && *copies
                <= bridge.incoming.iter().filter(|rule| topic::matches(&rule.filter, packet.topic)).count()
    }
}
