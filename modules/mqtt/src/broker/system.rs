//! Publishes Mosquitto's `$SYS` topics. They are computed only while a subscription can select them.

use std::time::Duration;

use sampan_mqtt_wire::Qos;

use super::{Broker, earliest};
use crate::message::Message;

/// The counters whose rates are published below `load/`.
const LOADS: [&str; 9] = [
    "messages/received",
    "messages/sent",
    "publish/dropped",
    "publish/received",
    "publish/sent",
    "bytes/received",
    "bytes/sent",
    "sockets",
    "connections",
];
const LOAD_MINUTES: [u32; 3] = [1, 5, 15];

/// What is counted only for these topics.
#[derive(Default)]
pub struct Traffic {
    pub received: Flow,
    pub sent: Flow,
    pub sockets: u64,
    pub logins: u64,
    pub expired_sessions: u64,
    pub most_clients: u64,
    most_memory: u64,
    loads: [Load; LOADS.len()],
    loads_at: Duration,
}

#[derive(Default)]
pub struct Flow {
    pub packets: u64,
    pub bytes: u64,
    pub payload_bytes: u64,
}

/// The moving averages of a counter's growth in a minute.
#[derive(Default)]
struct Load {
    count: u64,
    averages: [f64; LOAD_MINUTES.len()],
}

impl Load {
    fn update(&mut self, count: u64, minutes: f64) {
        let rate = count.saturating_sub(self.count) as f64 / minutes;
        self.count = count;
        for (average, window) in self.averages.iter_mut().zip(LOAD_MINUTES) {
            *average = rate + (*average - rate) * (-minutes / f64::from(window)).exp();
        }
    }
}

impl Broker {
    /// Publishes the changed topics, and goes on doing so while a subscription can select them.
    pub(super) fn publish_system_topics(&mut self) {
        for message in self.system_messages() {
            if self.state.retained.get(&message.topic).is_none_or(|former| former.payload != message.payload)
            {
                self.route_regardless(message, None);
            }
        }
    }

    /// Brings the topics up to date for their first subscriber, which gets them as retained messages.
    pub(super) fn retain_system_topics(&mut self) {
        for message in self.system_messages() {
            self.state.retain(message);
        }
    }

    /// The present values, if anybody wants them. It also plans the next ones.
    fn system_messages(&mut self) -> Vec<Message> {
        let is_wanted = self.state.routes.has_system_route();
        let interval = if is_wanted { self.config.sys_interval } else { None };
        self.system_topics_at = interval.map(|interval| self.state.now + interval);
        let Some(next) = self.system_topics_at else { return Vec::new() };
        earliest(&mut self.timer, next);
        let mut values = vec![
            ("version".to_owned(), "sampan".to_owned()),
            ("uptime".to_owned(), format!("{} seconds", self.state.now.as_secs())),
        ];
        values.extend(self.counts().into_iter().map(|(name, count)| (name.to_owned(), count.to_string())));
        self.update_loads();
        for (name, load) in LOADS.iter().zip(&self.traffic.loads) {
            for (minutes, average) in LOAD_MINUTES.iter().zip(load.averages) {
                // The code that formats floats would make the module larger.
                let hundredths = (average * 100.0 + 0.5) as u64;
                values.push((
                    format!("load/{name}/{minutes}min"),
                    format!("{}.{:02}", hundredths / 100, hundredths % 100),
                ));
            }
        }
        let message = |(name, value)| Message::status(format!("$SYS/broker/{name}"), value, Qos::AtMostOnce);
        values.into_iter().map(message).collect()
    }

    fn counts(&mut self) -> Vec<(&'static str, u64)> {
        let memory = &self.state.memory;
        let parts = [&memory.connections, &memory.messages, &memory.retained, &memory.sessions];
        let heap = parts.iter().map(|budget| budget.used() as u64).sum();
        self.traffic.most_memory = self.traffic.most_memory.max(heap);
        let sessions = self.state.sessions.values();
        let connected = self.client_count();
        let away = sessions.clone().filter(|session| session.connection.is_none()).count() as u64;
        let subscriptions = sessions.clone().map(|session| session.subscriptions.len() as u64).sum::<u64>();
        let shared = sessions.map(|session| session.groups().count() as u64).sum();
        let stored = self.backlogs().iter().map(|(_, one)| one.messages).sum();
        let traffic = &self.traffic;
        vec![
            ("clients/connected", connected),
            ("clients/active", connected),
            ("clients/disconnected", away),
            ("clients/inactive", away),
            ("clients/expired", traffic.expired_sessions),
            ("clients/maximum", traffic.most_clients),
            ("clients/total", self.state.sessions.len() as u64),
            ("heap/current", heap),
            ("heap/maximum", traffic.most_memory),
            ("bytes/received", traffic.received.bytes),
            ("bytes/sent", traffic.sent.bytes),
            ("messages/received", traffic.received.packets),
            ("messages/sent", traffic.sent.packets),
            ("messages/stored", stored),
            ("publish/bytes/received", traffic.received.payload_bytes),
            ("publish/bytes/sent", traffic.sent.payload_bytes),
            ("publish/messages/received", self.counters.received),
            ("publish/messages/sent", self.counters.sent),
            ("publish/messages/dropped", self.counters.dropped()),
            ("retained messages/count", self.state.retained.len() as u64),
            ("store/messages/count", stored),
            ("store/messages/bytes", self.log.used_bytes()),
            ("subscriptions/count", subscriptions - shared),
            ("shared_subscriptions/count", shared),
        ]
    }

    fn update_loads(&mut self) {
        let traffic = &mut self.traffic;
        let elapsed = self.state.now.saturating_sub(traffic.loads_at);
        if elapsed.is_zero() {
            return;
        }
        traffic.loads_at = self.state.now;
        let counts: [u64; LOADS.len()] = [
            traffic.received.packets,
            traffic.sent.packets,
            self.counters.dropped(),
            self.counters.received,
            self.counters.sent,
            traffic.received.bytes,
            traffic.sent.bytes,
            traffic.sockets,
            traffic.logins,
        ];
        for (load, count) in traffic.loads.iter_mut().zip(counts) {
            load.update(count, elapsed.as_secs_f64() / 60.0);
        }
    }
}
