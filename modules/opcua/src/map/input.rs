//! One input: how it gets its values, and how they become readings.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use opcua_types::{QualifiedName, StatusCode};
use sampan_telegraf::config::{Budget, Defaults, Filter, Result, Section};
use sampan_telegraf::{Series, Tags};

use super::node::{self, Group};
use super::{
    Acquisition, Address, Discovery, Events, Input, Listening, Monitoring, NamedFiles, Node, Polling, Style,
    Timestamp, server,
};
use crate::ua::{MAX_VISITED, Scope};

const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);
const SUBSCRIPTION_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RFC_3339_NANO: &str = "2006-01-02T15:04:05.999999999Z07:00";
const BROWSE_BATCH: usize = 20;
/// Telegraf's keys that change neither which values are read nor what they are.
const IGNORED: [&str; 10] = [
    "alias",
    "client_trace",
    "collection_jitter",
    "collection_offset",
    "id",
    "labels",
    "log_level",
    "precision",
    "startup_error_behavior",
    "time_source",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Poller,
    Listener,
}

/// What the inputs of a map share while it is read.
pub(super) struct Loader<'a> {
    pub defaults: Defaults,
    pub budget: &'a Budget,
    pub named: &'a NamedFiles,
    pub warnings: Vec<String>,
}

impl Kind {
    pub fn plugin(self) -> &'static str {
        match self {
            Self::Poller => "opcua",
            Self::Listener => "opcua_listener",
        }
    }
}

impl Loader<'_> {
    /// Warns of those of these keys that the section has. `why` continues the sentence "KEY has no effect".
    pub fn ignore(&mut self, section: &Section<'_>, keys: &[&'static str], why: &str) {
        for key in keys.iter().filter(|key| section.has(key)) {
            self.warnings.push(section.about(key, &format!("has no effect{why}")));
        }
    }
}

pub(super) fn read(section: &Section<'_>, kind: Kind, loader: &mut Loader<'_>) -> Result<Input> {
    let name = section.string("name")?.unwrap_or(kind.plugin());
    let workarounds = section.section("workarounds")?;
    let style = style(section, &workarounds, &loader.defaults.tags)?;
    let acquisition = match kind {
        Kind::Poller => Acquisition::Poll(polling(section, &workarounds, loader)?),
        Kind::Listener => Acquisition::Listen(listening(section, &workarounds, loader)?),
    };
    for table in [workarounds, section.section("request_workarounds")?] {
        if table.boolean("use_unregistered_reads")? == Some(false) {
            loader.ignore(&table, &["use_unregistered_reads"], ": nodes are never registered");
        }
        table.finish()?;
    }
    let input = Input {
        name: name.into(),
        topic: String::new(),
        server: server::read(section, loader)?,
        acquisition,
        nodes: nodes(section, name, kind, &style, loader)?,
        style,
        discovery: discovery(&section.section("browse")?, name, loader)?,
        requires_timestamp: section.flag("require_timestamp")?,
    };
    loader.ignore(section, &IGNORED, "");
    section.finish()?;
    Ok(input)
}

fn style(section: &Section<'_>, workarounds: &Section<'_>, global_tags: &Tags) -> Result<Style> {
    const STATUSES: &str = "additional_valid_status_codes";
    let timestamps =
        [("gather", Timestamp::Gather), ("server", Timestamp::Server), ("source", Timestamp::Source)];
    let optional_fields = section.strings("optional_fields")?;
    if optional_fields.iter().any(|field| *field != "DataType") {
        return Err(section.about("optional_fields", "can only have \"DataType\""));
    }
    let status = |text: &str| {
        let digits = text.strip_prefix("0x").or(text.strip_prefix("0X"));
        let number = digits.map_or_else(|| text.parse(), |digits| u32::from_str_radix(digits, 16));
        number
            .map(StatusCode::from)
            .map_err(|_| workarounds.about(STATUSES, "must have numbers such as \"0x40900000\""))
    };
    Ok(Style {
        filter: Filter::read(section, global_tags)?.into_owned(),
        timestamp: section.choice("timestamp", &timestamps)?.unwrap_or(Timestamp::Gather),
        time_layout: section.string("timestamp_format")?.unwrap_or(RFC_3339_NANO).into(),
        valid_statuses: workarounds.strings(STATUSES)?.into_iter().map(status).collect::<Result<_>>()?,
        has_data_type: !optional_fields.is_empty(),
        endpoint_tag: None,
    })
}

fn interval(section: &Section<'_>, key: &'static str, default: Duration) -> Result<Duration> {
    let interval = section.duration(key)?.filter(|interval| !interval.is_zero()).unwrap_or(default);
    if interval < SHORTEST_INTERVAL {
        return Err(section.about(key, "must be at least 10ms"));
    }
    Ok(interval)
}

/// A count for which 0 stands for the default.
fn count(section: &Section<'_>, key: &'static str, max: u32) -> Result<Option<usize>> {
    Ok(section.integer(key, max)?.filter(|count| *count > 0).map(|count| count as usize))
}

fn polling(section: &Section<'_>, workarounds: &Section<'_>, loader: &mut Loader<'_>) -> Result<Polling> {
    const THRESHOLD: &str = "reconnect_error_threshold";
    loader.ignore(workarounds, &["monitored_items_batch_size"], " on a poller");
    let error_threshold = section.integer(THRESHOLD, u32::MAX)?.unwrap_or(1);
    if error_threshold == 0 {
        loader.ignore(section, &[THRESHOLD], " with 0: a session that works is kept");
    }
    Ok(Polling {
        interval: interval(section, "interval", loader.defaults.interval)?,
        retries: section.integer("read_retry_count", u32::MAX)?.unwrap_or(0),
        retry_pause: section
            .duration("read_retry_timeout")?
            .filter(|pause| !pause.is_zero())
            .unwrap_or(RETRY_PAUSE),
        error_threshold,
    })
}

fn listening(section: &Section<'_>, workarounds: &Section<'_>, loader: &mut Loader<'_>) -> Result<Listening> {
    const BEHAVIOR: &str = "connect_fail_behavior";
    loader.ignore(section, &["interval"], " on a listener; set subscription_interval");
    if section.choice(BEHAVIOR, &[("retry", true), ("error", false), ("ignore", false)])? == Some(false) {
        loader.ignore(section, &[BEHAVIOR], ": a connection is always tried again");
    }
    let mut all = Vec::new();
    for group in section.sections("events")? {
        all.extend(events(&group, loader.budget)?);
    }
    Ok(Listening {
        interval: interval(section, "subscription_interval", SUBSCRIPTION_INTERVAL)?,
        batch_size: count(workarounds, "monitored_items_batch_size", u32::MAX)?.unwrap_or(usize::MAX),
        events: all,
    })
}

fn nodes(
    section: &Section<'_>,
    name: &str,
    kind: Kind,
    style: &Style,
    loader: &mut Loader<'_>,
) -> Result<Vec<Node>> {
    let mut lists = vec![(Group::plain(name), section.sections("nodes")?)];
    for group in section.sections("group")? {
        let members = group.sections("nodes")?;
        if members.is_empty() {
            return Err(group.missing("nodes"));
        }
        if kind == Kind::Poller {
            loader.ignore(&group, &["sampling_interval"], " on a poller");
        }
        lists.push((Group::read(&group, name)?, members));
        group.finish()?;
    }
    let mut nodes = Vec::new();
    // The nodes by their names and IDs.
    let mut seen = HashMap::<_, Vec<_>>::new();
    for (group, members) in lists {
        for member in members {
            if kind == Kind::Poller {
                loader.ignore(&member, &["monitoring_params"], " on a poller");
            }
            loader.ignore(&member, &["data_type", "description"], "");
            let node = node::read(&member, &group)?;
            let namesakes = seen.entry((node.name.clone(), node.address.text.clone())).or_default();
            if namesakes.contains(&node.series) {
                return Err(
                    member.about("name", &format!("{:?} is repeated with the same ID and tags", node.name))
                );
            }
            namesakes.push(node.series.clone());
            loader.budget.spend_on_tags(&style.filter.modify(&node.series).tags)?;
            nodes.push(node);
        }
    }
    Ok(nodes)
}

fn events(section: &Section<'_>, budget: &Budget) -> Result<Vec<Events>> {
    let defaults = node::Namespace::read(section)?;
    let address = |section: &Section<'_>| {
        let address = Address::read(section, &defaults)?;
        section.finish().map(|()| address)
    };
    let field = |name: &str| {
        let path = name.split('/').map(qualified_name).collect::<Option<_>>();
        Ok((name.to_owned(), path.ok_or_else(|| section.about("fields", "has an empty name"))?))
    };
    let fields: Vec<_> = section.strings("fields")?.into_iter().map(field).collect::<Result<_>>()?;
    let source_names: Vec<String> = section.strings("source_names")?.into_iter().map(String::from).collect();
    let notifiers = section.sections("node_ids")?;
    if fields.is_empty() {
        return Err(section.missing("fields"));
    }
    if notifiers.is_empty() {
        return Err(section.missing("node_ids"));
    }
    if !section.has("event_type_node") {
        return Err(section.missing("event_type_node"));
    }
    let event_type = address(&section.section("event_type_node")?)?;
    let monitoring = Monitoring {
        sampling_interval: section.duration("sampling_interval")?.unwrap_or_default(),
        // With 0, the server takes its default for events.
        queue_size: section.integer("queue_size", u32::MAX)?.unwrap_or(0),
        ..Monitoring::default()
    };
    section.finish()?;
    let names = fields.iter().map(|(name, _)| name).chain(&source_names);
    let copy_bytes: usize = names.map(|name| 2 * (size_of::<String>() + name.len())).sum();
    let of_notifier = |notifier: &Section<'_>| {
        budget.spend(copy_bytes)?;
        Ok(Events {
            notifier: address(notifier)?,
            event_type: event_type.clone(),
            fields: fields.clone(),
            source_names: source_names.clone(),
            monitoring: monitoring.clone(),
        })
    };
    notifiers.iter().map(of_notifier).collect()
}

/// A name such as `Severity`, or `2:Text` with the index of a namespace.
fn qualified_name(text: &str) -> Option<QualifiedName> {
    let qualified = text.split_once(':').and_then(|(index, name)| Some((index.parse().ok()?, name)));
    let (namespace, name) = qualified.unwrap_or((0, text));
    (!name.is_empty()).then(|| QualifiedName::new(namespace, name))
}

fn discovery(section: &Section<'_>, name: &str, loader: &mut Loader<'_>) -> Result<Option<Discovery>> {
    let mut patterns = Vec::new();
    for path in section.sections("paths")? {
        let pattern = path.string("pattern")?.ok_or_else(|| path.missing("pattern"))?;
        fast_glob::validate(pattern)
            .map_err(|error| path.about("pattern", &format!("is invalid: {error}")))?;
        let series = Series {
            measurement: path.string("name")?.unwrap_or(name).into(),
            tags: path.tags("default_tags")?,
        };
        path.finish()?;
        patterns.push((pattern.to_owned(), Rc::new(series)));
    }
    let root = Address::parse(section.string("root")?.unwrap_or("ns=0;i=85"));
    let root = root.ok_or_else(|| section.about("root", node::EXPECTED_ID))?;
    let max_nodes = count(section, "max_nodes", u32::MAX)?.unwrap_or(MAX_VISITED);
    if max_nodes > MAX_VISITED {
        loader.ignore(section, &["max_nodes"], &format!(" above the limit of {MAX_VISITED}"));
    }
    let scope = Scope {
        depth: count(section, "depth", u32::MAX)?.unwrap_or(usize::MAX),
        max_nodes: max_nodes.min(MAX_VISITED),
        batch_size: count(section, "batch_size", u32::MAX)?.unwrap_or(BROWSE_BATCH),
    };
    section.finish()?;
    if patterns.is_empty() {
        let keys = ["root", "depth", "max_nodes", "batch_size"];
        loader.ignore(section, &keys, " without paths");
        return Ok(None);
    }
    Ok(Some(Discovery { root, scope, patterns }))
}
