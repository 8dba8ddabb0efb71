//! The usage of this process, under the names that Prometheus' client libraries give it.

use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering::Relaxed};

use crate::exposition::Exposition;
use crate::exposition::MetricType::{Counter, Gauge};

static COUNTS_HEAP: AtomicBool = AtomicBool::new(false);
static LIVE_BYTES: AtomicIsize = AtomicIsize::new(0);

/// Adds the heap's live bytes to the metrics. Resident memory hides a small leak, because a third of a heap is free space.
/// All threads then share one counter, which makes allocations slower.
pub fn begin_counting_heap() {
    COUNTS_HEAP.store(true, Relaxed);
}

/// For the global allocator: counts a block's change of size.
#[inline]
pub fn count_heap(before: usize, after: usize) {
    if COUNTS_HEAP.load(Relaxed) {
        LIVE_BYTES.fetch_add(after.wrapping_sub(before).cast_signed(), Relaxed);
    }
}

/// What this process has used, as far as the system reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Usage {
    pub(crate) cpu_seconds: Option<f64>,
    pub(crate) resident_bytes: Option<f64>,
    /// Since the Unix epoch.
    pub(crate) start_seconds: Option<f64>,
}

/// CPU time, resident memory and start time in Prometheus' text format; without those that the system does not report.
#[must_use]
pub fn metrics() -> String {
    let mut text = render(crate::system::process_usage());
    if COUNTS_HEAP.load(Relaxed) {
        let mut heap = Exposition::default();
        heap.family("sampan_heap_live_bytes", Gauge, "Bytes that are allocated and not yet freed");
        heap.sample(&[], LIVE_BYTES.load(Relaxed));
        text.push_str(&heap.finish());
    }
    text
}

fn render(usage: Usage) -> String {
    let mut text = Exposition::default();
    for (name, kind, value) in [
        ("process_cpu_seconds_total", Counter, usage.cpu_seconds),
        ("process_resident_memory_bytes", Gauge, usage.resident_bytes),
        ("process_start_time_seconds", Gauge, usage.start_seconds),
    ] {
        if let Some(value) = value {
            text.family(name, kind, "");
            text.sample(&[], value);
        }
    }
    text.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_known_becomes_metrics() {
        let text = render(Usage {
            cpu_seconds: Some(1.75),
            resident_bytes: Some(2048.0),
            start_seconds: Some(1002.5),
        });
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            "process_cpu_seconds_total 1.75",
            "process_resident_memory_bytes 2048",
            "process_start_time_seconds 1002.5",
        ];
        assert_eq!(samples, expected);
        assert_eq!(render(Usage::default()), "");
    }
}
