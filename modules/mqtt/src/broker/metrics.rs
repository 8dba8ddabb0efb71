//! Counts what the broker does and drops, and reports it: in the container's log, and to Prometheus.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use super::Broker;
use super::connection::{Phase, Role};
use crate::message::{Message, QueueId};
use crate::store::Backlog;

/// Each kind of trouble is logged at most once in this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// So many of the longest queues get a series of their own, beside the bridges.
const NAMED_QUEUES: usize = 10;

/// Why a message is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    Denied,
    Expired,
    Invalid,
    LogFull,
    NoRule,
    QueueLimit,
    RetainedFull,
    SessionEnded,
    SlowClient,
    TooLarge,
}

/// The label and the explanation of each reason.
const LOSSES: [(Loss, &str, &str); 10] = [
    (Loss::Denied, "denied", "the topic is not allowed"),
    (Loss::Expired, "expired", "their expiry interval has passed"),
    (Loss::Invalid, "invalid", "the remote broker rejects them"),
    (Loss::LogFull, "log_full", "the log is full"),
    (Loss::NoRule, "no_rule", "no line `topic` selects them"),
    (Loss::QueueLimit, "queue_limit", "the queue is at max_queued_messages or max_queued_bytes"),
    (Loss::RetainedFull, "retained_full", "the memory for retained messages is full"),
    (Loss::SessionEnded, "session_ended", "the session has ended"),
    (Loss::SlowClient, "slow_client", "it reads too slowly, and its queue in memory is full"),
    (Loss::TooLarge, "too_large", "they exceed a limit of the size"),
];

#[derive(Default)]
pub struct Counters {
    pub received: u64,
    pub sent: u64,
    pub held_back: u64,
    pub abandoned: u64,
    refused_connections: u64,
    refused_subscriptions: u64,
    refused_remotely: u64,
    losses: BTreeMap<Loss, u64>,
    reported: BTreeMap<&'static str, Duration>,
}

impl Counters {
    pub fn dropped(&self) -> u64 {
        self.losses.values().sum()
    }

    fn may_report(&mut self, now: Duration, kind: &'static str) -> bool {
        let is_due = self.reported.get(kind).is_none_or(|last| now >= *last + REPORT_INTERVAL);
        if is_due {
            self.reported.insert(kind, now);
        }
        is_due
    }

    fn report(&mut self, now: Duration, kind: &'static str, text: std::fmt::Arguments<'_>) {
        log::log!(if self.may_report(now, kind) { log::Level::Warn } else { log::Level::Debug }, "{text}");
    }

    pub fn refuse(&mut self, now: Duration, peer: &str, why: &str) {
        self.refused_connections += 1;
        self.report(now, "connection", format_args!("refused a connection from {peer}: {why}"));
    }

    pub fn refuse_subscription(&mut self, now: Duration, subject: &str, why: &str) {
        self.refused_subscriptions += 1;
        self.report(now, "subscription", format_args!("refused the {subject}: {why}"));
    }

    pub fn refused_remotely(&mut self, now: Duration, bridge: &str, reason: u8) {
        self.refused_remotely += 1;
        let why = sampan_mqtt_wire::reason(reason);
        self.report(
            now,
            "remote",
            format_args!("bridge {bridge}: the remote broker refuses a message: {why}"),
        );
    }

    pub fn keep_rejected(&mut self, now: Duration, bridge: &str, message: &Message, why: &str) {
        let what = format!("a message of {:?} with {} bytes", message.topic, message.payload.len());
        let cure = "permit its topic and size at the remote broker, or set sampan_bridge_drop_rejected true";
        self.report(
            now,
            "rejected",
            format_args!("bridge {bridge} sets aside {what}, and tries it again later: {why}; {cure}"),
        );
    }

    pub fn keep_unselected(&mut self, now: Duration, bridge: &str, topic: &str) {
        let cure = "restore that line, or set sampan_bridge_drop_unselected true";
        self.report(
            now,
            "unselected",
            format_args!(
                "bridge {bridge} keeps messages of {topic:?}, which no line `topic` selects any more: {cure}"
            ),
        );
    }

    pub fn report_disk(&mut self, now: Duration, text: &str) {
        if self.may_report(now, "disk") {
            log::error!("{text}");
        }
    }
}

/// Text in Prometheus' format.
#[derive(Default)]
struct Exposition(String);

impl Exposition {
    /// Adds a metric, whose samples are labels in braces and values.
    fn family(&mut self, name: &str, help: &str, samples: impl IntoIterator<Item = (String, u64)>) {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        _ = writeln!(self.0, "# HELP sampan_mqtt_{name} {help}\n# TYPE sampan_mqtt_{name} {kind}");
        for (labels, value) in samples {
            _ = writeln!(self.0, "sampan_mqtt_{name}{labels} {value}");
        }
    }
}

fn labels(pairs: &[(&str, &str)]) -> String {
    let escape = |value: &str| value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    format!(
        "{{{}}}",
        pairs
            .iter()
            .map(|(name, value)| format!("{name}=\"{}\"", escape(value)))
            .collect::<Vec<_>>()
            .join(",")
    )
}

impl Broker {
    /// Counts dropped messages of a queue, or from its client.
    pub(super) fn count_loss(&mut self, loss: Loss, id: QueueId, count: u64) {
        let Some((_, label, why)) = LOSSES.iter().find(|(other, ..)| *other == loss).filter(|_| count > 0)
        else {
            return;
        };
        let total = self.counters.losses.entry(loss).or_default();
        *total += count;
        let total = *total;
        if self.counters.may_report(self.state.now, label) {
            let (kind, name) = self.state.describe(id);
            log::warn!("dropped {count} messages of {kind} {name:?}, {total} in all for this reason: {why}");
        }
        self.record_loss(loss, id, why);
        if matches!(loss, Loss::LogFull | Loss::QueueLimit | Loss::SlowClient) {
            self.repair_retained(id);
        }
    }

    pub(super) fn client_count(&self) -> u64 {
        self.connections
            .values()
            .filter(|one| one.phase == Phase::Open && matches!(one.role, Role::Client(_)))
            .count() as u64
    }

    /// Each queue's messages on the disk and in memory; bridges first, and then the longest.
    pub(super) fn backlogs(&self) -> Vec<(QueueId, Backlog)> {
        let measure = |(id, queue): (&QueueId, &super::queue::Queue)| {
            let Backlog { messages, bytes } = self.log.backlog(*id);
            (
                *id,
                Backlog {
                    messages: messages + queue.memory_count() as u64,
                    bytes: bytes + queue.memory_bytes() as u64,
                },
            )
        };
        let mut all: Vec<_> = self.state.queues.iter().map(measure).collect();
        all.sort_unstable_by_key(|(id, backlog)| {
            (self.state.describe(*id).0 != "bridge", u64::MAX - backlog.bytes)
        });
        all
    }

    pub fn metrics(&self) -> String {
        let (mut text, counters, log, backlogs) =
            (Exposition::default(), &self.counters, &self.log, self.backlogs());
        let subscriptions: usize =
            self.state.sessions.values().map(|session| session.subscriptions.len()).sum();
        for (name, help, value) in [
            ("clients", "Connected clients.", self.client_count()),
            ("sessions", "Sessions, with or without a connection.", self.state.sessions.len() as u64),
            ("subscriptions", "Subscriptions.", subscriptions as u64),
            ("retained_messages", "Retained messages.", self.state.retained.len() as u64),
            (
                "backlog_messages",
                "Unacknowledged messages of all queues.",
                backlogs.iter().map(|(_, one)| one.messages).sum(),
            ),
            ("received_messages_total", "Messages from clients and bridges.", counters.received),
            ("sent_messages_total", "Messages to clients and bridges.", counters.sent),
            ("held_back_messages_total", "Messages that found no room in the log.", counters.held_back),
            (
                "refused_connections_total",
                "Connections that ended before a login.",
                counters.refused_connections,
            ),
            ("refused_subscriptions_total", "Refused subscriptions.", counters.refused_subscriptions),
            ("abandoned_sessions_total", "Sessions that were ended to make room.", counters.abandoned),
            (
                "bridge_refusals_total",
                "Refusals by remote brokers of messages that are kept.",
                counters.refused_remotely,
            ),
            ("log_bytes", "The size of the log.", log.used_bytes()),
            ("log_limit_bytes", "The limit of the log.", log.max_bytes()),
            ("log_writable", "0 while the volume is full or fails.", log.is_writable().into()),
            ("log_commits_total", "Commits of the log.", log.commits()),
            ("log_written_bytes_total", "Bytes of written records.", log.statistics.written_bytes),
            ("log_write_errors_total", "Failed writes.", log.statistics.write_errors),
            (
                "log_damaged_records_total",
                "Records that were damaged, unreadable or missing.",
                log.statistics.damaged,
            ),
            ("max_packet_bytes", "The largest packet that the broker accepts.", self.max_packet_bytes as u64),
        ] {
            text.family(name, help, [(String::new(), value)]);
        }
        let losses = LOSSES.map(|(loss, label, _)| {
            (labels(&[("reason", label)]), counters.losses.get(&loss).copied().unwrap_or(0))
        });
        text.family("dropped_messages_total", "Dropped messages.", losses);
        self.queue_metrics(&backlogs, &mut text);
        self.bridge_metrics(&mut text);
        self.memory_metrics(&mut text);
        text.0
    }

    fn queue_metrics(&self, backlogs: &[(QueueId, Backlog)], text: &mut Exposition) {
        let bridges = self.bridges.iter().flat_map(|link| [link.session, link.rejected]);
        let bridges = bridges.filter(|id| self.state.queues.contains_key(id)).count();
        let named = backlogs.iter().zip(0..).filter(|((_, backlog), rank)| {
            *rank < bridges || (*rank < bridges + NAMED_QUEUES && backlog.messages > 0)
        });
        let named = named.map(|((id, backlog), _)| {
            let (kind, name) = self.state.describe(*id);
            (labels(&[("kind", kind), ("name", name)]), backlog)
        });
        text.family(
            "queue_messages",
            "Messages of the bridges and the longest queues.",
            named.clone().map(|(key, one)| (key, one.messages)),
        );
        text.family(
            "queue_bytes",
            "Bytes of the bridges and the longest queues.",
            named.map(|(key, one)| (key, one.bytes)),
        );
    }

    fn memory_metrics(&self, text: &mut Exposition) {
        let memory = &self.state.memory;
        let parts = [
            ("connections", &memory.connections),
            ("messages", &memory.messages),
            ("retained", &memory.retained),
            ("sessions", &memory.sessions),
        ];
        let parts = parts.iter().map(|(part, budget)| (labels(&[("part", part)]), budget));
        text.family(
            "memory_bytes",
            "Memory in use.",
            parts.clone().map(|(key, budget)| (key, budget.used() as u64)),
        );
        text.family(
            "memory_limit_bytes",
            "The limit of each part of the memory.",
            parts.map(|(key, budget)| (key, budget.limit() as u64)),
        );
    }

    fn bridge_metrics(&self, text: &mut Exposition) {
        let all = self
            .bridges
            .iter()
            .zip(&self.config.bridges)
            .map(|(link, bridge)| (labels(&[("bridge", &bridge.name)]), link));
        let is_connected =
            |id| self.state.sessions.get(&id).is_some_and(|session| session.connection.is_some());
        let connected = all.clone().map(|(key, link)| (key, is_connected(link.session).into()));
        text.family("bridge_connected", "1 while the bridge is connected.", connected);
        text.family(
            "bridge_connections_total",
            "Accepted connections.",
            all.clone().map(|(key, link)| (key, link.connections)),
        );
        let rates = all.map(|(key, link)| (key, link.sender.rate(self.state.now).unwrap_or(0).into()));
        text.family("bridge_rate_limit", "The most messages a second; 0 for no limit.", rates);
    }
}
