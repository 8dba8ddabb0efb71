//! Turns what a client has experienced into its pod's problems. Pure: the time comes in as data.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::time::Duration;

use sampan_mqtt_delivery::lag::Lag;

use super::{Options, refusal_cause};
use crate::problems::{Cause, ConnectionWatch, Problem};

/// For how long a loss stays a problem.
const LOSS_SHOWN: Duration = Duration::from_hours(1);

/// What the program's users call the client's settings, for the advice in [`Client::problems`](super::Client::problems).
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct SettingNames<'a> {
    /// The broker's address.
    pub broker: &'a str,
    /// The login and the certificates.
    pub credentials: &'a str,
    /// The client ID.
    pub client_id: &'a str,
    /// The size of the outbox.
    pub outbox_bytes: &'a str,
}

impl<'a> SettingNames<'a> {
    /// The variables of [`Options::from_env`], and the program's own setting for the size of the outbox.
    pub const fn variables(outbox_bytes: &'a str) -> Self {
        Self {
            broker: "SAMPAN_MQTT_BROKER",
            credentials: "SAMPAN_MQTT_USERNAME, SAMPAN_MQTT_PASSWORD and SAMPAN_MQTT_TLS_DIR",
            client_id: "SAMPAN_MQTT_CLIENT_ID",
            outbox_bytes,
        }
    }
}

/// The counters of a client's store.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    pub damaged: u64,
    pub rejected_bytes: u64,
    pub dropped_bytes: u64,
    /// The positions of the outbox's first message, and of its end.
    pub head: u64,
    pub end: u64,
}

pub(super) struct History {
    pub connection: ConnectionWatch,
    /// The filters that the program wants.
    pub filters: BTreeSet<String>,
    counters: Counters,
    /// The report of the first message that was set aside. Later ones would change the problem again and again.
    rejection: Option<String>,
    /// Why the outbox has not taken the last messages.
    write_error: Option<String>,
    damaged_at: Option<Duration>,
    dropped_at: Option<Duration>,
    /// `None` without a connection.
    lag: Option<Lag>,
}

impl History {
    pub fn new(options: &Options, counters: Counters) -> Self {
        let mut connection = ConnectionWatch::new(format!("the broker at {}", options.address), "");
        // The first attempt may take longer than a peer may be away.
        connection.failed(Duration::ZERO, "it has not responded yet");
        Self {
            connection,
            filters: BTreeSet::new(),
            counters,
            rejection: None,
            write_error: None,
            damaged_at: None,
            dropped_at: None,
            lag: None,
        }
    }

    pub fn connected(&mut self, now: Duration) {
        self.connection.connected(now);
        self.lag.insert(Lag::default()).observe(self.counters.head, self.counters.end, now);
    }

    pub fn disconnected(&mut self, error: &io::Error, now: Duration) {
        self.lag = None;
        match refusal_cause(error) {
            Some(cause) => self.connection.refused(now, cause, error),
            None => self.connection.failed(now, error),
        }
    }

    /// Records the result of adding messages to the outbox.
    pub fn stored(&mut self, result: &io::Result<()>) {
        match result {
            Ok(()) => self.write_error = None,
            // That is the message's fault.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {}
            Err(error) => self.write_error = Some(error.to_string()),
        }
    }

    /// Follows the store. `report` is that of a message that was just given up.
    pub fn count(&mut self, counters: Counters, report: Option<&str>, now: Duration) {
        if counters.damaged > self.counters.damaged {
            self.damaged_at = Some(now);
        }
        if counters.dropped_bytes > self.counters.dropped_bytes {
            self.dropped_at = Some(now);
        }
        if counters.rejected_bytes == 0 {
            self.rejection = None;
        } else if counters.rejected_bytes > self.counters.rejected_bytes && self.rejection.is_none() {
            self.rejection = report.map(str::to_owned);
        }
        if let Some(lag) = &mut self.lag {
            lag.observe(counters.head, counters.end, now);
        }
        self.counters = counters;
    }

    fn is_behind(&self, now: Duration) -> bool {
        self.lag.as_ref().is_some_and(|lag| lag.is_behind(now))
    }

    pub fn problems(
        &self,
        names: SettingNames<'_>,
        is_refused: impl Fn(&str) -> bool,
        now: Duration,
    ) -> Vec<Problem> {
        let SettingNames { broker, credentials, client_id, outbox_bytes } = names;
        let mut connection = self.connection.clone();
        connection.if_unreachable = format!("check that it runs, and check {broker}");
        connection.if_refused = format!("check {credentials}");
        connection.if_unstable =
            format!("another client may have the same ID: give each its own {client_id}");
        let mut problems = Vec::from_iter(connection.problem(now));
        if let Some(filter) = self.filters.iter().find(|filter| is_refused(filter)) {
            let message = format!(
                "the broker refuses the subscription to {filter}; allow it in the broker's access rules"
            );
            problems.push(Problem::new("SubscriptionRefused", Cause::Peer, message));
        }
        if self.is_behind(now) {
            let message = "messages wait for more than two minutes although the broker is connected; send fewer, \
                           raise the pod's CPU limit, or let the broker take more at a time (max_inflight_messages)";
            problems.push(Problem::new("FallingBehind", Cause::Peer, message));
        }
        let mut add = |reason, message| problems.push(Problem::new(reason, Cause::Other, message));
        let is_recent = |time: Option<Duration>| time.is_some_and(|time| now < time + LOSS_SHOWN);
        if self.counters.rejected_bytes > 0 {
            let example =
                self.rejection.as_ref().map(|report| format!(", such as {report}")).unwrap_or_default();
            let cure = "check the broker's access rules and limits";
            add(
                "MessagesRejected",
                format!("the broker has rejected messages, which are set aside{example}; {cure}"),
            );
        }
        if let Some(error) = &self.write_error {
            let cure = format!("raise {outbox_bytes}, or make room on the volume");
            add("StorageFull", format!("the outbox takes no new messages: {error}; {cure}"));
        }
        if is_recent(self.dropped_at) {
            let cure = format!("raise {outbox_bytes}, or make room on the volume");
            add(
                "MessagesDropped",
                format!("the outbox was full, and has dropped its oldest messages; {cure}"),
            );
        }
        if is_recent(self.damaged_at) {
            let cure = "check the disk of its volume";
            add(
                "DataLost",
                format!("messages are lost in a damaged file of the outbox, which the log names; {cure}"),
            );
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_behind_while_a_connected_broker_takes_minutes_for_its_messages() {
        let mut history = History::new(&Options::new("broker:1883", "id", "outbox"), Counters::default());
        let mut is_behind = |seconds, head, end| {
            let now = Duration::from_secs(seconds);
            if seconds == 1000 {
                history.connected(now);
            }
            history.count(Counters { head, end, ..Counters::default() }, None, now);
            history.is_behind(now)
        };
        assert!(!is_behind(0, 0, 10));
        assert!(!is_behind(999, 0, 10), "an outage is another problem");
        assert!(!is_behind(1000, 0, 20));
        assert!(!is_behind(1100, 10, 30));
        assert!(is_behind(1220, 20, 40));
        assert!(is_behind(1300, 30, 50), "the problem lasts while the next messages wait");
        assert!(!is_behind(1310, 50, 60));
    }
}
