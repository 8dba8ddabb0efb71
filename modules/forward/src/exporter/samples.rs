//! The newest value of each series, in Prometheus' text format. Pure.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use sampan_telegraf::config::matches;

use crate::config::Exporter;
use crate::format::prometheus;
use crate::reading::Reading;

/// The most memory for the samples, and what one takes without its name and labels.
const MAX_BYTES: usize = 1 << 20;
const SAMPLE_BYTES: usize = 80;

#[derive(Default)]
pub struct Samples {
    /// By `NAME{LABELS}`, whose order keeps the samples of a name together.
    all: BTreeMap<String, Sample>,
    bytes: usize,
}

struct Sample {
    value: f64,
    time: i64,
    arrived_at: Duration,
}

impl Samples {
    /// Takes a reading's values, and returns whether there was room for all.
    pub fn add(&mut self, reading: &Reading, config: &Exporter, now: Duration) -> bool {
        let mut labels = String::new();
        for (name, value) in prometheus::labels(reading, config.naming) {
            let separator = if labels.is_empty() { "" } else { "," };
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            _ = write!(labels, "{separator}{name}=\"{value}\"");
        }
        let mut has_room = true;
        for (name, value) in prometheus::samples(reading, config.naming) {
            let key = [&name, "{", &labels, "}"].concat();
            let sample = Sample { value, time: reading.time, arrived_at: now };
            match self.all.get_mut(&key) {
                Some(newer) if newer.time > reading.time => {}
                Some(older) => *older = sample,
                None if self.bytes + SAMPLE_BYTES + key.len() > MAX_BYTES => has_room = false,
                None => {
                    self.bytes += SAMPLE_BYTES + key.len();
                    self.all.insert(key, sample);
                }
            }
        }
        has_room
    }

    pub fn expire(&mut self, config: &Exporter, now: Duration) {
        let Some(expiration) = config.expiration else { return };
        self.all.retain(|_, sample| now < sample.arrived_at + expiration);
        self.bytes = self.all.keys().map(|key| SAMPLE_BYTES + key.len()).sum();
    }

    pub fn render(&self, config: &Exporter) -> String {
        // Growing step by step would take twice the memory.
        let mut text = String::with_capacity(self.bytes);
        let mut family = "";
        for (key, sample) in &self.all {
            let name = key.split('{').next().unwrap_or_default();
            if name != family {
                family = name;
                let is_in = |patterns: &[String]| patterns.iter().any(|pattern| matches(pattern, name));
                let kind = match (is_in(&config.counters), is_in(&config.gauges)) {
                    (true, _) => "counter",
                    (false, true) => "gauge",
                    (false, false) => "untyped",
                };
                _ = writeln!(text, "# TYPE {name} {kind}");
            }
            _ = write!(text, "{} {}", key.strip_suffix("{}").unwrap_or(key), sample.value);
            if config.has_timestamps {
                _ = write!(text, " {}", sample.time.div_euclid(1_000_000));
            }
            text.push('\n');
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;
    use crate::format::line::reading;

    fn exporter(keys: &str) -> Exporter {
        config(&format!("[[outputs.prometheus_client]]\n{keys}")).unwrap().exporters.remove(0)
    }

    #[test]
    fn the_newest_values_are_shown_by_family_until_they_expire() {
        let config = exporter("export_timestamp = true\nmetric_types = {counter = ['*_energy']}");
        let mut samples = Samples::default();
        for (line, second) in
            [(r#"m,t=a"b value=1,energy=2 5000000"#, 0), ("m value=3 7000000", 30), ("m value=4 6000000", 30)]
        {
            assert!(samples.add(&reading(line), &config, Duration::from_secs(second)));
        }
        let expected = "# TYPE m_energy counter\nm_energy{t=\"a\\\"b\"} 2 5\n# TYPE m untyped\nm{t=\"a\\\"b\"} 1 5\nm 3 7\n";
        assert_eq!(samples.render(&config), expected);
        samples.expire(&config, Duration::from_mins(1));
        assert_eq!(samples.render(&config), "# TYPE m untyped\nm 3 7\n");
    }

    #[test]
    fn a_full_exporter_takes_only_the_series_that_it_has() {
        let config = exporter("");
        let mut samples = Samples::default();
        let mut add = |id| samples.add(&reading(&format!("m,id={id} f=1")), &config, Duration::ZERO);
        assert!((0..20_000).position(|id| !add(id)).is_some_and(|count| count > 10_000));
        assert!(add(0));
    }
}
