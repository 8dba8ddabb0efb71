//! The producers' side of the exporter: bounded queues of encoded records.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use sampan_trace::Sampler;
use tokio::sync::Notify;

use crate::budget::Class;
use crate::otlp::{self, LogRecord, Resource};

/// The capacity of each queue in bytes.
const CAPACITY: usize = 1 << 20;
/// From this many bytes on a queue is emptied without waiting for the next round.
pub(crate) const FLUSH_THRESHOLD: usize = CAPACITY / 8;

/// Takes records for the exporter, and never blocks. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Telemetry(pub(crate) Arc<Inbox>);

#[derive(Debug)]
pub(crate) struct Inbox {
    /// The attributes of every resource.
    common: Mutex<Arc<BTreeMap<String, String>>>,
    pub(crate) metric_interval: Duration,
    pub(crate) sampler: Sampler,
    pub(crate) wake: Notify,
    /// One for each class that is exported.
    queues: Mutex<BTreeMap<Class, Queue>>,
}

#[derive(Debug, Default)]
struct Queue {
    requests: VecDeque<Vec<u8>>,
    bytes: usize,
    /// The records that did not fit.
    overflow: u64,
}

impl Telemetry {
    /// Exports a line of sampan's own log: `TIME LEVEL TEXT`.
    pub fn own_log(&self, line: &str) {
        let Some((time, rest)) = line.trim_end().split_once(' ') else { return };
        let Some((level, text)) = rest.trim_start().split_once(' ') else { return };
        let time = time.parse().unwrap_or_else(|_| Timestamp::now());
        let record = LogRecord::new(time, text.to_owned()).with_severity(level);
        let resource = Resource::new(&self.0.common(), &[("service.version", env!("CARGO_PKG_VERSION"))]);
        self.0.push(Class::OwnLog, otlp::logs(resource, "sampan", vec![record]));
    }

    /// Changes the node's name in all later records.
    pub fn set_node(&self, name: &str) {
        let mut common = self.0.common.lock();
        Arc::make_mut(&mut *common).insert("k8s.node.name".to_owned(), name.to_owned());
    }

    /// Whether logs are exported, and with them events.
    #[must_use]
    pub fn exports_logs(&self) -> bool {
        self.0.exports(Class::Events)
    }
}

impl Inbox {
    pub(crate) fn new(
        common: BTreeMap<String, String>,
        metric_interval: Duration,
        sampler: Sampler,
        active: &[Class],
    ) -> Self {
        let queues = Mutex::new(active.iter().map(|class| (*class, Queue::default())).collect());
        Self { common: Mutex::new(Arc::new(common)), metric_interval, sampler, wake: Notify::new(), queues }
    }

    pub(crate) fn common(&self) -> Arc<BTreeMap<String, String>> {
        Arc::clone(&self.common.lock())
    }

    pub(crate) fn exports(&self, class: Class) -> bool {
        self.queues.lock().contains_key(&class)
    }

    pub(crate) fn push(&self, class: Class, request: Vec<u8>) {
        let mut queues = self.queues.lock();
        let Some(queue) = queues.get_mut(&class) else { return };
        if queue.bytes + request.len() > CAPACITY {
            queue.overflow += otlp::count(class.signal(), &request);
            return;
        }
        // What is not spooled stays here during an outage, and must not cause a round for each record.
        let is_backlog = !class.is_spooled() && queue.bytes >= FLUSH_THRESHOLD;
        queue.bytes += request.len();
        queue.requests.push_back(request);
        if queue.bytes >= FLUSH_THRESHOLD && !is_backlog {
            self.wake.notify_one();
        }
    }

    /// The bytes in a queue.
    pub(crate) fn waiting(&self, class: Class) -> usize {
        self.queues.lock().get(&class).map_or(0, |queue| queue.bytes)
    }

    /// Takes the oldest records, about `size` bytes of them.
    pub(crate) fn take(&self, class: Class, size: usize) -> Vec<u8> {
        let (mut queues, mut batch) = (self.queues.lock(), Vec::new());
        let Some(queue) = queues.get_mut(&class) else { return batch };
        while batch.len() < size
            && let Some(request) = queue.requests.pop_front()
        {
            queue.bytes -= request.len();
            batch.extend(request);
        }
        batch
    }

    /// The number of records that did not fit since the last call.
    pub(crate) fn take_overflow(&self, class: Class) -> u64 {
        self.queues.lock().get_mut(&class).map_or(0, |queue| std::mem::take(&mut queue.overflow))
    }
}
