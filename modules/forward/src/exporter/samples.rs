//! The newest value of each series, in Prometheus' text format. Pure.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::time::Duration;

use sampan_telegraf::Tags;
use sampan_telegraf::config::matches;

use crate::binary::fingerprint;
use crate::config::Exporter;
use crate::format::prometheus;
use crate::reading::{Reading, Value, encode_series};

/// The most memory for the samples, and what one takes without its name and labels.
const MAX_BYTES: usize = 1 << 20;
const SAMPLE_BYTES: usize = 80;
/// Room for the head of the response, which the server puts before the text.
const HEAD_BYTES: usize = 1 << 10;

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
    /// The fingerprint of its reading's measurement and tags.
    series: u64,
}

impl Samples {
    /// Takes the values of a reading that the output's filter leaves, and returns whether there was room for all.
    pub fn add(&mut self, reading: &Reading, config: &Exporter, now: Duration) -> bool {
        let series = fingerprint(&[&encode_series(&reading.series)]);
        // Without that tag, the series may be shared with sound nodes. The value then only expires.
        if has_failed(reading) && reading.series.tags.contains_key("id") {
            self.all.retain(|_, sample| sample.series != series || sample.time > reading.time);
            self.count_bytes();
        }
        let Some(reading) = &reading.filtered(&config.filter) else { return true };
        let mut labels = prometheus::labels(reading, config.naming);
        let common = render_labels(&labels);
        let mut has_room = true;
        for prometheus::Sample { name, original, value } in prometheus::samples(reading, config.naming) {
            let own = original.map(|original| {
                labels.insert(prometheus::FIELD_LABEL.into(), original);
                render_labels(&labels)
            });
            let key = [&name, "{", own.as_ref().unwrap_or(&common), "}"].concat();
            let sample = Sample { value, time: reading.time, arrived_at: now, series };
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
        self.count_bytes();
    }

    fn count_bytes(&mut self) {
        self.bytes = self.all.keys().map(|key| SAMPLE_BYTES + key.len()).sum();
    }

    pub fn render(&self, config: &Exporter) -> String {
        // Growing step by step would take twice the memory, and so would an estimate of the size.
        let mut length = Length(HEAD_BYTES);
        _ = self.write(config, &mut length);
        let mut text = String::with_capacity(length.0);
        _ = self.write(config, &mut text);
        text
    }

    fn write(&self, config: &Exporter, text: &mut impl fmt::Write) -> fmt::Result {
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
                writeln!(text, "# TYPE {name} {kind}")?;
            }
            write!(text, "{} {}", key.strip_suffix("{}").unwrap_or(key), sample.value)?;
            if config.has_timestamps {
                write!(text, " {}", sample.time.div_euclid(1_000_000))?;
            }
            writeln!(text)?;
        }
        Ok(())
    }
}

/// Counts the bytes of a text.
struct Length(usize);

impl fmt::Write for Length {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0 += text.len();
        Ok(())
    }
}

/// Whether a reading says that its OPC UA node has no good value, so that the former one no longer holds.
fn has_failed(reading: &Reading) -> bool {
    let quality = reading.fields.iter().find(|(name, _)| name == "Quality");
    let Some((_, Value::String(text))) = quality else { return false };
    // The text ends with the status, whose two highest bits are zero if it is good.
    let digits = text.trim_end_matches(')').rsplit_once("0x").map(|(_, digits)| digits);
    digits.and_then(|digits| u32::from_str_radix(digits, 16).ok()).is_some_and(|status| status >> 30 != 0)
}

fn render_labels(labels: &Tags) -> String {
    let mut text = String::new();
    for (name, value) in labels {
        let separator = if text.is_empty() { "" } else { "," };
        let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        _ = write!(text, "{separator}{name}=\"{value}\"");
    }
    text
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
    fn the_value_of_a_node_that_fails_goes_at_once() {
        let config = exporter("fieldexclude = ['Quality']");
        let mut samples = Samples::default();
        for line in [
            r#"m,id=a f=1,Quality="(0x0)" 1"#,
            r#"m,id=b f=2,Quality="(0x0)" 1"#,
            r#"m,id=a Quality="(0x808C0000)" 2"#,
        ] {
            samples.add(&reading(line), &config, Duration::ZERO);
        }
        assert_eq!(samples.render(&config), "# TYPE m_f untyped\nm_f{id=\"b\"} 2\n");
    }

    #[test]
    fn a_full_exporter_takes_only_the_series_that_it_has() {
        let config = exporter("");
        let mut samples = Samples::default();
        let mut add = |id| samples.add(&reading(&format!("m,id={id} f=1")), &config, Duration::ZERO);
        assert!((0..20_000).position(|id| !add(id)).is_some_and(|count| count > 10_000));
        assert!(add(0));
        let text = samples.render(&config);
        assert_eq!(text.capacity(), text.len() + HEAD_BYTES);
    }
}
