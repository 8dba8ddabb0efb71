//! The process's counters and histograms whose series never end. An embedding program keeps the recorder of the `metrics` crate
//! for itself.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::exposition::{Exposition, Histogram, MetricType};

/// The upper bounds for the durations of requests, in seconds.
pub const LATENCIES: &[f64] = &[0.001, 0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];

type Labels = Vec<(&'static str, String)>;
/// The values by family and labels.
type Families<T> = Mutex<BTreeMap<&'static str, BTreeMap<Labels, T>>>;

static COUNTERS: Families<u64> = Mutex::new(BTreeMap::new());
static HISTOGRAMS: Families<Histogram> = Mutex::new(BTreeMap::new());

fn owned(labels: &[(&'static str, &str)]) -> Labels {
    labels.iter().map(|(name, value)| (*name, (*value).to_owned())).collect()
}

fn borrowed(labels: &Labels) -> Vec<(&str, &str)> {
    labels.iter().map(|(name, value)| (*name, value.as_str())).collect()
}

/// Adds one to a counter.
pub fn count(name: &'static str, labels: &[(&'static str, &str)]) {
    *COUNTERS.lock().entry(name).or_default().entry(owned(labels)).or_default() += 1;
}

/// Adds a duration to a histogram with these upper bounds in seconds.
pub fn observe(
    name: &'static str,
    bounds: &'static [f64],
    labels: &[(&'static str, &str)],
    duration: Duration,
) {
    let mut families = HISTOGRAMS.lock();
    let series = families.entry(name).or_default().entry(owned(labels));
    series.or_insert_with(|| Histogram::new(bounds)).record(duration);
}

/// Appends all of them.
pub fn render(out: &mut Exposition) {
    for (name, series) in COUNTERS.lock().iter() {
        out.family(name, MetricType::Counter, "");
        series.iter().for_each(|(labels, count)| out.sample(&borrowed(labels), count));
    }
    for (name, series) in HISTOGRAMS.lock().iter() {
        out.family(name, MetricType::Histogram, "");
        series.iter().for_each(|(labels, histogram)| out.histogram(&borrowed(labels), histogram));
    }
}
