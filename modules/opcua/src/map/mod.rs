//! The map: Telegraf's `inputs.opcua` and `inputs.opcua_listener`, checked and in the form that the inputs need.
//! Parsing reads the certificates that the map names, and does no other I/O.

mod file;
mod input;
mod node;
mod server;
#[cfg(test)]
pub mod tests;

use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use opcua_types::{DataChangeFilter, DataChangeTrigger, QualifiedName, StatusCode};
use sampan_telegraf::Series;
use sampan_telegraf::config::Filter;

pub use self::file::{Purpose, parse};
pub use self::node::Address;
pub use self::server::{NamedFiles, default_server};
use crate::ua::{Scope, Server};

pub struct Map {
    pub inputs: Vec<Input>,
    pub warnings: Vec<String>,
    /// The first processor or aggregator that belongs in the forwarder's configuration, with its line.
    pub misplaced: Option<String>,
}

/// One section of the map. It has a session of its own.
#[derive(PartialEq)]
pub struct Input {
    pub name: String,
    /// Its level in topics.
    pub topic: String,
    pub server: Server,
    pub acquisition: Acquisition,
    pub style: Style,
    pub nodes: Vec<Node>,
    pub discovery: Option<Discovery>,
    /// Whether commands must have an ID and a timestamp.
    pub requires_timestamp: bool,
}

#[derive(Debug, PartialEq)]
pub enum Acquisition {
    Poll(Polling),
    Listen(Listening),
}

#[derive(Debug, PartialEq)]
pub struct Polling {
    pub interval: Duration,
    /// How often a failed read is repeated in one poll.
    pub retries: u32,
    pub retry_pause: Duration,
    /// After so many failed polls in a row, the session is replaced.
    pub error_threshold: u32,
}

#[derive(Debug, PartialEq)]
pub struct Listening {
    pub interval: Duration,
    /// The most monitored items of one request.
    pub batch_size: usize,
    pub events: Vec<Events>,
}

/// How values become readings.
#[derive(PartialEq)]
pub struct Style {
    pub filter: Filter<'static>,
    pub timestamp: Timestamp,
    /// How values of the type DateTime are written, as a layout of Go.
    pub time_layout: String,
    /// The statuses that count like good ones.
    pub valid_statuses: Vec<StatusCode>,
    pub has_data_type: bool,
    /// The tag `endpoint`, where the input's name is ambiguous.
    pub endpoint_tag: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timestamp {
    Gather,
    Server,
    Source,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub name: String,
    pub address: Address,
    /// The measurement and the tags, without `id` and before the input's filter.
    pub series: Rc<Series>,
    pub monitoring: Monitoring,
    /// The values that commands may set, if the node is writable.
    pub range: Option<RangeInclusive<f64>>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Monitoring {
    pub sampling_interval: Duration,
    pub queue_size: u32,
    pub discards_oldest: bool,
    pub filter: Option<DataChangeFilter>,
}

impl Monitoring {
    /// Whether the server need not report each change of the value.
    pub fn hides_changes(&self) -> bool {
        let hides = |filter: &DataChangeFilter| {
            filter.trigger == DataChangeTrigger::Status || filter.deadband_value > 0.0
        };
        self.filter.as_ref().is_some_and(hides)
    }
}

/// The events of one node.
#[derive(Clone, Debug, PartialEq)]
pub struct Events {
    pub notifier: Address,
    pub event_type: Address,
    /// The names of the fields, each with its browse path.
    pub fields: Vec<(String, Vec<QualifiedName>)>,
    pub source_names: Vec<String>,
    pub monitoring: Monitoring,
}

/// The variables that are found by browsing.
#[derive(Debug, PartialEq)]
pub struct Discovery {
    pub root: Address,
    pub scope: Scope,
    /// Patterns of browse paths, each with the series of its variables.
    pub patterns: Vec<(String, Rc<Series>)>,
}

impl Default for Monitoring {
    fn default() -> Self {
        Self { sampling_interval: Duration::ZERO, queue_size: 10, discards_oldest: true, filter: None }
    }
}

impl Node {
    /// The fields that a reading has beside the node's value.
    pub const RESERVED_NAMES: [&str; 2] = ["Quality", "DataType"];
}

impl Input {
    pub fn events(&self) -> &[Events] {
        match &self.acquisition {
            Acquisition::Poll(_) => &[],
            Acquisition::Listen(listening) => &listening.events,
        }
    }

    pub fn writable(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.range.is_some())
    }
}
