//! Retained readings. A broker retains one message for each topic, so each series of a device that has several also gets
//! a topic of its own. Pure.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use sampan_guest::mqtt::Message;

use crate::{Series, topic_level};

/// The longest name of a series in a topic.
const MAX_LEVEL_BYTES: usize = 1024;

/// The series whose readings are retained.
#[derive(Default)]
pub struct RetainedSeries {
    prefix: String,
    entries: Vec<Entry>,
}

struct Entry {
    device: String,
    series: Series,
    own_topic: Option<String>,
}

impl RetainedSeries {
    /// `prefix` has the first levels of all topics, and `all` each retained series with its device's levels.
    pub fn new<'a>(prefix: &str, all: impl IntoIterator<Item = (&'a str, &'a Series)>) -> Self {
        let all: Vec<_> = all.into_iter().collect();
        let mut entries = Vec::new();
        for &(device, series) in &all {
            let others = all.iter().filter(|other| other.0 == device && other.1 != series);
            let others: Vec<_> = others.map(|(_, other)| *other).collect();
            let own_topic =
                (!others.is_empty()).then(|| format!("{prefix}/{device}/latest/{}", level(series, &others)));
            entries.push(Entry { device: device.to_owned(), series: series.clone(), own_topic });
        }
        Self { prefix: prefix.to_owned(), entries }
    }

    /// The topics with retained readings, for [`Broker::set_devices`](crate::Broker::set_devices).
    pub fn topics(&self) -> BTreeSet<String> {
        let mut topics = BTreeSet::new();
        for entry in &self.entries {
            topics.insert(format!("{}/{}/readings", self.prefix, entry.device));
            topics.extend(entry.own_topic.clone());
        }
        topics
    }

    /// The messages for a reading, given the one that is not retained.
    pub fn messages(&self, device: &str, series: &Series, message: Message) -> Vec<Message> {
        let Some(entry) = self.entries.iter().find(|entry| entry.device == device && entry.series == *series)
        else {
            return vec![message];
        };
        let message = Message { retain: true, ..message };
        let copy = entry.own_topic.clone().map(|topic| Message { topic, ..message.clone() });
        [message].into_iter().chain(copy).collect()
    }
}

/// The measurement, and the tags in which the series differs from another of that measurement.
fn level(series: &Series, others: &[&Series]) -> String {
    let escape = |text: &str| topic_level(text).replace(',', "%2C").replace('=', "%3D");
    let mut level = escape(&series.measurement);
    for (key, value) in &series.tags {
        let differs =
            |other: &&Series| other.measurement == series.measurement && other.tags.get(key) != Some(value);
        if others.iter().any(differs) {
            level.push_str(&format!(",{}={}", escape(key), escape(value)));
        }
    }
    if level.len() <= MAX_LEVEL_BYTES {
        return level;
    }
    let mut hasher = DefaultHasher::new();
    level.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(measurement: &str, kind: &str) -> Series {
        let tags = [("site".to_owned(), "hall".to_owned()), ("type".to_owned(), kind.to_owned())].into();
        Series { measurement: measurement.into(), tags }
    }

    #[test]
    fn each_of_a_devices_several_series_is_retained_in_a_topic_of_its_own() {
        let all = [series("m", "coil"), series("m", "a/b,c"), series("power", "coil")];
        let retained =
            RetainedSeries::new("p", all.iter().map(|series| ("d/1", series)).chain([("d/2", &all[0])]));
        let topics = [
            "p/d/1/latest/m,type=a%2Fb%2Cc",
            "p/d/1/latest/m,type=coil",
            "p/d/1/latest/power",
            "p/d/1/readings",
            "p/d/2/readings",
        ];
        assert!(retained.topics().iter().eq(topics));
        let sent = |device, series| -> Vec<_> {
            let messages = retained.messages(device, series, Message::new("readings", "1"));
            messages.into_iter().map(|message| (message.topic, message.retain)).collect()
        };
        assert_eq!(sent("d/1", &all[2]), [("readings".into(), true), ("p/d/1/latest/power".into(), true)]);
        assert_eq!(sent("d/2", &all[0]), [("readings".into(), true)]);
        assert_eq!(sent("d/2", &all[1]), [("readings".into(), false)]);
    }
}
