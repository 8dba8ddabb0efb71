//! The one writer of Prometheus' text exposition format.
//!
//! The recorder of the `metrics` crate does not serve here: it is global to the process, which may be a firmware's, cannot remove
//! a series, and writes no timestamps.

use std::fmt::{Display, Write};
use std::time::Duration;

/// The media type.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The type of a metric family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricType {
    /// A value that only rises.
    Counter,
    /// A value that rises and falls.
    Gauge,
    /// The buckets of a [`Histogram`].
    Histogram,
}

/// Metrics as text. Samples follow their family.
#[derive(Debug, Default)]
pub struct Exposition {
    text: String,
    family: String,
    /// The family's head, written before its first sample.
    head: String,
    /// The time of all samples in milliseconds since 1970; `None`: that of the scrape.
    at: Option<i64>,
}

/// Durations, counted in buckets.
#[derive(Clone, Debug)]
pub struct Histogram {
    /// The buckets' upper bounds in seconds, in ascending order.
    bounds: &'static [f64],
    /// The number of durations up to each bound.
    buckets: Vec<u64>,
    count: u64,
    sum: Duration,
}

impl Histogram {
    /// An empty histogram with these upper bounds in seconds, in ascending order.
    pub fn new(bounds: &'static [f64]) -> Self {
        Self { bounds, buckets: vec![0; bounds.len()], count: 0, sum: Duration::ZERO }
    }

    /// Whether nothing was recorded.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Counts a duration.
    pub fn record(&mut self, duration: Duration) {
        let first = self.bounds.partition_point(|bound| *bound < duration.as_secs_f64());
        self.buckets.iter_mut().skip(first).for_each(|count| *count += 1);
        self.count += 1;
        self.sum = self.sum.saturating_add(duration);
    }
}

impl Exposition {
    /// Metrics that were measured at this time, in milliseconds since 1970.
    pub fn at(unix_millis: i64) -> Self {
        Self { at: Some(unix_millis), ..Self::default() }
    }

    /// Begins a family; `help` may be empty. A family without samples is left out.
    pub fn family(&mut self, name: &str, kind: MetricType, help: &str) {
        let kind = match kind {
            MetricType::Counter => "counter",
            MetricType::Gauge => "gauge",
            MetricType::Histogram => "histogram",
        };
        let help = if help.is_empty() { String::new() } else { format!("# HELP {name} {help}\n") };
        name.clone_into(&mut self.family);
        self.head = format!("{help}# TYPE {name} {kind}\n");
    }

    /// Adds a sample of the family.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.line("", labels, &value);
    }

    /// Adds the samples of one histogram of the family.
    pub fn histogram(&mut self, labels: &[(&str, &str)], histogram: &Histogram) {
        let bounds = histogram.bounds.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        for (bound, count) in bounds.zip(histogram.buckets.iter().chain([&histogram.count])) {
            let mut labels = labels.to_vec();
            labels.push(("le", bound.as_str()));
            self.line("_bucket", &labels, count);
        }
        self.line("_sum", labels, &histogram.sum.as_secs_f64());
        self.line("_count", labels, &histogram.count);
    }

    fn line(&mut self, suffix: &str, labels: &[(&str, &str)], value: &dyn Display) {
        self.text.push_str(&self.head);
        self.head.clear();
        self.text.push_str(&self.family);
        self.text.push_str(suffix);
        for (index, (name, value)) in labels.iter().enumerate() {
            self.text.push(if index == 0 { '{' } else { ',' });
            self.text.push_str(name);
            self.text.push_str("=\"");
            for character in value.chars() {
                match character {
                    '\\' | '"' => self.text.extend(['\\', character]),
                    '\n' => self.text.push_str("\\n"),
                    _ => self.text.push(character),
                }
            }
            self.text.push('"');
        }
        let end = if labels.is_empty() { "" } else { "}" };
        // Writing to a string cannot fail.
        let _ = match self.at {
            Some(at) => writeln!(self.text, "{end} {value} {at}"),
            None => writeln!(self.text, "{end} {value}"),
        };
    }

    /// The complete text.
    pub fn finish(self) -> String {
        self.text
    }
}

/// Nanoseconds as seconds.
pub fn seconds(nanos: u64) -> String {
    format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_follow_their_family() {
        let mut text = Exposition::at(0);
        text.family("empty", MetricType::Gauge, "Nothing");
        text.family("used", MetricType::Counter, "What was used");
        text.sample(&[], seconds(1_500_000_000));
        text.sample(&[("a", "x"), ("b", "y\"z")], 2);
        let expected = "# HELP used What was used\n# TYPE used counter\nused 1.500000000 0\nused{a=\"x\",b=\"y\\\"z\"} 2 0\n";
        assert_eq!(text.finish(), expected);
    }

    #[test]
    fn label_values_are_escaped_and_empty_help_is_left_out() {
        for (value, escaped) in [("", ""), ("a\\b", r"a\\b"), ("a\nb", r"a\nb"), ("\"", r#"\""#)] {
            let mut text = Exposition::default();
            text.family("up", MetricType::Gauge, "");
            text.sample(&[("a", value)], 1);
            assert_eq!(text.finish(), format!("# TYPE up gauge\nup{{a=\"{escaped}\"}} 1\n"));
        }
    }

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let (mut text, mut histogram) = (Exposition::default(), Histogram::new(&[0.5, 1.0]));
        for millis in [500, 750, 2000] {
            histogram.record(Duration::from_millis(millis));
        }
        text.family("t", MetricType::Histogram, "Time");
        text.histogram(&[("a", "x")], &histogram);
        let expected = [
            r#"t_bucket{a="x",le="0.5"} 1"#,
            r#"t_bucket{a="x",le="1"} 2"#,
            r#"t_bucket{a="x",le="+Inf"} 3"#,
            r#"t_sum{a="x"} 3.25"#,
            r#"t_count{a="x"} 3"#,
        ];
        assert_eq!(text.finish().lines().skip(2).collect::<Vec<_>>(), expected);
    }
}
