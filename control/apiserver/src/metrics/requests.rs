//! The metrics of requests, by resource and verb. They are not in the process's recorder, which cannot remove series:
//! those of a custom resource must go with its definition.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sampan_api::scheme::Scheme;

use super::BUCKETS;

const REQUESTS: &str = "apiserver_request_total";
const LATENCY: &str = "apiserver_request_duration_seconds";
const LONG_RUNNING: &str = "apiserver_longrunning_requests";

/// The labels of a request. All values are validated names, which need no escaping; `resource` is empty for a request
/// that is not for a served resource.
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
    fn text(&self, dry_run: Option<&str>) -> String {
        let Self { group, resource, version, subresource, scope, verb, .. } = self;
        let component = if resource.is_empty() { "" } else { "apiserver" };
        let dry_run = dry_run.map(|value| format!(r#"dry_run="{value}","#)).unwrap_or_default();
        format!(
            r#"component="{component}",{dry_run}group="{group}",resource="{resource}",scope="{scope}",subresource="{subresource}",verb="{verb}",version="{version}""#
        )
    }
}

/// The values of the requests with the same labels.
#[derive(Debug, Default)]
pub(super) struct Series {
    /// The number of responses with each status code.
    responses: Vec<(u16, u64)>,
    /// The number of durations up to each bound of [`BUCKETS`], and at last the number of all.
    buckets: [u64; BUCKETS.len() + 1],
    total: Duration,
    /// The number of long-running requests in progress.
    pub(super) running: u64,
}

impl Series {
    pub(super) fn count_response(&mut self, code: u16) {
        match self.responses.iter_mut().find(|(known, _)| *known == code) {
            Some((_, count)) => *count += 1,
            None => self.responses.push((code, 1)),
        }
    }

    pub(super) fn record_duration(&mut self, duration: Duration) {
        let first = BUCKETS.partition_point(|bound| *bound < duration.as_secs_f64());
        self.buckets.iter_mut().skip(first).for_each(|count| *count += 1);
        self.total += duration;
    }
}

/// See the module's description.
#[derive(Debug, Default)]
pub(crate) struct RequestMetrics(Mutex<BTreeMap<Labels, Arc<Mutex<Series>>>>);

impl RequestMetrics {
    pub(super) fn series(&self, labels: Labels) -> Arc<Mutex<Series>> {
        Arc::clone(self.0.lock().entry(labels).or_default())
    }

    /// Removes the series of resources that are no longer served.
    pub(crate) fn retain(&self, scheme: &Scheme) {
        self.0.lock().retain(|labels, _| {
            labels.resource.is_empty()
                || scheme.by_gvr(&labels.group, &labels.version, &labels.resource).is_some()
        });
    }

    /// Appends all series as Prometheus text.
    pub(super) fn render(&self, out: &mut String) -> fmt::Result {
        let [mut requests, mut latency, mut running] = [const { String::new() }; 3];
        for (labels, series) in &*self.0.lock() {
            let (series, text) = (series.lock(), labels.text(labels.dry_run.or(Some(""))));
            for (code, count) in &series.responses {
                writeln!(requests, r#"{REQUESTS}{{code="{code}",{text}}} {count}"#)?;
            }
            let [bounded @ .., all] = series.buckets;
            if labels.dry_run.is_none() {
                writeln!(running, "{LONG_RUNNING}{{{}}} {}", labels.text(None), series.running)?;
            } else if all > 0 {
                for (bound, count) in BUCKETS.iter().zip(bounded) {
                    writeln!(latency, r#"{LATENCY}_bucket{{{text},le="{bound}"}} {count}"#)?;
                }
                writeln!(latency, r#"{LATENCY}_bucket{{{text},le="+Inf"}} {all}"#)?;
                writeln!(latency, "{LATENCY}_sum{{{text}}} {}", series.total.as_secs_f64())?;
                writeln!(latency, "{LATENCY}_count{{{text}}} {all}")?;
            }
        }
        writeln!(out, "# TYPE {REQUESTS} counter\n{requests}")?;
        writeln!(out, "# TYPE {LATENCY} histogram\n{latency}")?;
        writeln!(out, "# TYPE {LONG_RUNNING} gauge\n{running}")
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
            series.lock().record_duration(Duration::from_millis(milliseconds));
        }
        let mut text = String::new();
        metrics.render(&mut text).unwrap();
        let labels =
            r#"component="",dry_run="",group="",resource="",scope="",subresource="",verb="GET",version="""#;
        let buckets = [("0.001", 0), ("0.005", 1), ("0.25", 2), ("60", 2), ("+Inf", 3)];
        let buckets =
            buckets.map(|(bound, count)| format!(r#"{LATENCY}_bucket{{{labels},le="{bound}"}} {count}"#));
        let others = [
            format!(r#"{REQUESTS}{{code="200",{labels}}} 2"#),
            format!("{LATENCY}_sum{{{labels}}} 61.255"),
            format!("{LATENCY}_count{{{labels}}} 3"),
        ];
        for line in buckets.into_iter().chain(others) {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}
