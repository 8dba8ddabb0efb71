//! The metrics of requests, by resource and verb. They are not among those of the process, whose series never end:
//! those of a custom resource must go with its definition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use sampan_api::scheme::Scheme;
use sampan_util::exposition::{Exposition, Histogram, MetricType};

use sampan_util::recorded::LATENCIES;

const REQUESTS: &str = "apiserver_request_total";
const LATENCY: &str = "apiserver_request_duration_seconds";
const SLI: &str = "apiserver_request_sli_duration_seconds";
const TERMINATIONS: &str = "apiserver_request_terminations_total";
const LONG_RUNNING: &str = "apiserver_longrunning_requests";

/// The labels of a request. `resource` is empty for a request that is not for a served resource.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Labels {
    pub(super) group: String,
    pub(super) resource: String,
    pub(super) version: String,
    pub(super) subresource: String,
    pub(super) scope: &'static str,
    pub(super) verb: &'static str,
    /// `None` for long-running requests, whose gauge has no such label.
    pub(super) dry_run: Option<&'static str>,
}

impl Labels {
    /// The labels in the order of their names.
    fn pairs<'a>(&'a self, code: Option<&'a str>, dry_run: Option<&'a str>) -> Vec<(&'a str, &'a str)> {
        let component = if self.resource.is_empty() { "" } else { "apiserver" };
        let pairs = [
            ("code", code),
            ("component", Some(component)),
            ("dry_run", dry_run),
            ("group", Some(self.group.as_str())),
            ("resource", Some(self.resource.as_str())),
            ("scope", Some(self.scope)),
            ("subresource", Some(self.subresource.as_str())),
            ("verb", Some(self.verb)),
            ("version", Some(self.version.as_str())),
        ];
        pairs.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

/// The values of the requests with the same labels.
#[derive(Clone, Debug)]
pub(super) struct Series {
    /// The number of responses with each status code.
    responses: Vec<(u16, u64)>,
    /// The same for requests that the server has ended to protect itself.
    terminations: Vec<(u16, u64)>,
    latency: Histogram,
    /// The latency without webhooks and queues.
    sli: Histogram,
    /// The number of long-running requests in progress.
    pub(super) running: u64,
}

impl Default for Series {
    fn default() -> Self {
        let (latency, sli) = (Histogram::new(LATENCIES), Histogram::new(LATENCIES));
        Self { responses: Vec::new(), terminations: Vec::new(), latency, sli, running: 0 }
    }
}

fn count_code(counts: &mut Vec<(u16, u64)>, code: u16) {
    match counts.iter_mut().find(|(known, _)| *known == code) {
        Some((_, count)) => *count += 1,
        None => counts.push((code, 1)),
    }
}

impl Series {
    pub(super) fn count_response(&mut self, code: u16) {
        count_code(&mut self.responses, code);
    }

    pub(super) fn count_termination(&mut self, code: u16) {
        count_code(&mut self.terminations, code);
    }

    /// Records a request's duration, of which it has `waited` for webhooks and in queues.
    pub(super) fn record_duration(&mut self, duration: Duration, waited: Duration) {
        self.latency.record(duration);
        self.sli.record(duration.saturating_sub(waited));
    }
}

/// See the module's description.
#[derive(Debug, Default)]
pub(crate) struct RequestMetrics {
    series: Mutex<BTreeMap<Labels, Arc<Mutex<Series>>>>,
    /// The short requests in progress that only read.
    pub(super) reading: Arc<AtomicU64>,
    /// The others.
    pub(super) mutating: Arc<AtomicU64>,
}

impl RequestMetrics {
    pub(super) fn series(&self, labels: Labels) -> Arc<Mutex<Series>> {
        Arc::clone(self.series.lock().entry(labels).or_default())
    }

    /// Removes the series of resources that are no longer served.
    pub(crate) fn retain(&self, scheme: &Scheme) {
        self.series.lock().retain(|labels, _| {
            labels.resource.is_empty()
                || scheme.by_gvr(&labels.group, &labels.version, &labels.resource).is_some()
        });
    }

    /// Appends all series as Prometheus text.
    pub(super) fn render(&self, out: &mut Exposition) {
        out.family("apiserver_current_inflight_requests", MetricType::Gauge, "");
        out.sample(&[("request_kind", "mutating")], self.mutating.load(Relaxed));
        out.sample(&[("request_kind", "readOnly")], self.reading.load(Relaxed));
        let live = self.series.lock();
        // Each series is copied once, so that the families agree with each other.
        let all: Vec<(&Labels, Series)> =
            live.iter().map(|(labels, series)| (labels, series.lock().clone())).collect();
        out.family(REQUESTS, MetricType::Counter, "");
        for (labels, series) in &all {
            for (code, count) in &series.responses {
                out.sample(&labels.pairs(Some(&code.to_string()), labels.dry_run.or(Some(""))), count);
            }
        }
        out.family(LATENCY, MetricType::Histogram, "");
        for (labels, series) in all.iter().filter(|(_, series)| !series.latency.is_empty()) {
            out.histogram(&labels.pairs(None, labels.dry_run.or(Some(""))), &series.latency);
        }
        // The next two metrics have no label for dry runs, and leave them out.
        let without_dry_runs = || all.iter().filter(|(labels, _)| labels.dry_run == Some(""));
        out.family(SLI, MetricType::Histogram, "");
        for (labels, series) in without_dry_runs().filter(|(_, series)| !series.sli.is_empty()) {
            out.histogram(&labels.pairs(None, None), &series.sli);
        }
        out.family(TERMINATIONS, MetricType::Counter, "");
        for (labels, series) in without_dry_runs() {
            for (code, count) in &series.terminations {
                out.sample(&labels.pairs(Some(&code.to_string()), None), count);
            }
        }
        out.family(LONG_RUNNING, MetricType::Gauge, "");
        for (labels, series) in all.iter().filter(|(labels, _)| labels.dry_run.is_none()) {
            out.sample(&labels.pairs(None, None), series.running);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let metrics = RequestMetrics::default();
        let series = metrics.series(Labels { verb: "GET", dry_run: Some(""), ..Labels::default() });
        for (code, milliseconds) in [(200, 5), (200, 250), (504, 61_000)] {
            series.lock().count_response(code);
            series.lock().record_duration(Duration::from_millis(milliseconds), Duration::from_millis(5));
        }
        series.lock().count_termination(504);
        let mut text = Exposition::default();
        metrics.render(&mut text);
        let text = text.finish();
        let labels =
            r#"component="",dry_run="",group="",resource="",scope="",subresource="",verb="GET",version="""#;
        let buckets = [("0.001", 0), ("0.005", 1), ("0.25", 2), ("60", 2), ("+Inf", 3)];
        let buckets =
            buckets.map(|(bound, count)| format!(r#"{LATENCY}_bucket{{{labels},le="{bound}"}} {count}"#));
        let without_dry_run = labels.replace(r#"dry_run="","#, "");
        let others = [
            format!(r#"{SLI}_bucket{{{without_dry_run},le="0.001"}} 1"#),
            format!("{SLI}_count{{{without_dry_run}}} 3"),
            format!(r#"{TERMINATIONS}{{code="504",{without_dry_run}}} 1"#),
            format!(r#"{REQUESTS}{{code="200",{labels}}} 2"#),
            format!("{LATENCY}_sum{{{labels}}} 61.255"),
            format!("{LATENCY}_count{{{labels}}} 3"),
        ];
        for line in buckets.into_iter().chain(others) {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}
