//! Asks `sampan/opcua` for the subscribed values that have not changed; see [`sampan_telegraf::requests`]. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use sampan_guest::mqtt::{Message, Qos};
use sampan_telegraf::Now;
use sampan_telegraf::requests::{CURRENT, READ, REPUBLISH};

use crate::config::Config;

/// The least time between two requests to read.
const MIN_INTERVAL: Duration = Duration::from_secs(2);

pub struct Steady {
    /// The first levels of the pollers' topics.
    prefixes: BTreeSet<String>,
    /// The topic filters of the responses to requests to read.
    pub filters: Vec<String>,
    /// How often the values are read, so that none expires from `prometheus_client`.
    interval: Option<Duration>,
    read_at: Duration,
    /// Whether an output may lack values.
    pub needs_readings: bool,
    /// Whether a reading of such a poller has arrived.
    pub has_poller: bool,
}

impl Steady {
    pub fn new(config: &Config) -> Self {
        let expiration = config.exporters.iter().filter_map(|exporter| exporter.expiration).min();
        // One lost request does no harm.
        let interval = expiration.map(|expiration| (expiration / 3).max(MIN_INTERVAL));
        let mut prefixes = BTreeSet::new();
        let mut filters = Vec::new();
        for filter in config.inputs.iter().flat_map(|input| &input.topics) {
            let Some((prefix, input)) = split(filter, "readings") else { continue };
            prefixes.insert(prefix.to_owned());
            filters.extend(interval.map(|_| format!("{prefix}/{input}/{CURRENT}")));
        }
        Self {
            prefixes,
            filters,
            interval,
            read_at: interval.unwrap_or_default(),
            needs_readings: true,
            has_poller: false,
        }
    }

    pub fn observe(&mut self, topic: &str) {
        self.has_poller = self.has_poller || split(topic, "readings").is_some();
    }

    /// The requests that are due.
    pub fn requests(&mut self, now: Now) -> Vec<Message> {
        let level = if std::mem::take(&mut self.needs_readings) {
            REPUBLISH
        } else if self.interval.is_some() && now.running >= self.read_at {
            READ
        } else {
            return Vec::new();
        };
        self.read_at = now.running + self.interval.unwrap_or_default();
        let request = |prefix: &String| Message {
            // A broker whose access rules forbid it must not cause a problem.
            qos: Qos::AtMostOnce,
            // A poller that is away gets it later.
            retain: level == REPUBLISH,
            ..Message::new(format!("{prefix}/{level}"), now.unix.as_micros().to_string())
        };
        self.prefixes.iter().map(request).collect()
    }

    /// For the topic of a response to a request to read, that of the same input's readings.
    pub fn readings_topic(&self, topic: &str) -> Option<String> {
        let (prefix, input) = split(topic, CURRENT).filter(|(prefix, _)| self.prefixes.contains(*prefix))?;
        Some(format!("{prefix}/{input}/readings"))
    }
}

/// The prefix and the input of a topic or a filter `…opcua/INPUT/LAST`. Other programs' topics get no requests.
fn split<'a>(topic: &'a str, last: &str) -> Option<(&'a str, &'a str)> {
    let (prefix, input) = topic.strip_suffix(last)?.strip_suffix('/')?.rsplit_once('/')?;
    let is_poller = prefix.rsplit('/').next() == Some("opcua");
    (is_poller && !prefix.contains('+') && !prefix.starts_with('$')).then_some((prefix, input))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn readings_are_asked_for_once_and_only_an_exporter_asks_again() {
        for (output, later) in
            [("[[outputs.prometheus_client]]", &["opcua/read"][..]), ("[[outputs.http]]", &[])]
        {
            let mut steady = Steady::new(&config(output).unwrap());
            let mut topics = |seconds| {
                let now = Now { running: Duration::from_secs(seconds), unix: Duration::ZERO };
                Vec::from_iter(steady.requests(now).into_iter().map(|message| message.topic))
            };
            assert_eq!(topics(0), ["opcua/republish"]);
            assert!(topics(19).is_empty());
            assert_eq!(topics(20), later);
            assert_eq!(steady.filters.len(), later.len());
        }
    }
}
