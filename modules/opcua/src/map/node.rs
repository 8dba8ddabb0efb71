//! Nodes and groups: their IDs, tags, monitoring parameters and writable ranges.

use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use opcua_types::{ByteString, DataChangeFilter, DataChangeTrigger, DeadbandType, Guid, Identifier, NodeId};
use sampan_telegraf::config::{Result, Section};
use sampan_telegraf::{Series, Tags};

use super::{Monitoring, Node};

pub(super) const EXPECTED_ID: &str = "must be a node ID such as \"ns=2;s=Level\" or \"nsu=urn:plant;i=5\"";
/// The standard's limit for the identifier of a node.
const MAX_ID_BYTES: usize = 4096;

/// A node's ID, whose namespace may be named by its URI.
#[derive(Clone, Debug, PartialEq)]
pub struct Address {
    /// As the tag `id` has it.
    pub text: String,
    uri: Option<String>,
    /// With a URI, its index is not yet known.
    id: NodeId,
}

/// The parts of an ID that a group can set for its nodes.
#[derive(Clone, Default)]
pub(super) struct Namespace {
    /// Such as `ns=2` or `nsu=urn:plant`.
    prefix: Option<String>,
    identifier_type: Option<char>,
}

pub(super) struct Group {
    series: Rc<Series>,
    namespace: Namespace,
    sampling_interval: Duration,
}

impl Address {
    /// Parses an ID such as `i=85`, `ns=2;s=Level` or `nsu=urn:plant;g=…`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut uri = None;
        let mut index = 0;
        let mut identifier = text;
        if let Some(rest) = text.strip_prefix("nsu=") {
            // A URI may have semicolons, and so may a string after it.
            let end = [";i=", ";s=", ";g=", ";b="].into_iter().filter_map(|start| rest.find(start)).min()?;
            uri = Some(rest.get(..end).filter(|uri| !uri.is_empty())?.to_owned());
            identifier = rest.get(end + 1..)?;
        } else if let Some(rest) = text.strip_prefix("ns=") {
            let (number, rest) = rest.split_once(';')?;
            index = number.parse().ok()?;
            identifier = rest;
        }
        let identifier: Identifier = match identifier.split_once('=')? {
            (_, "") => return None,
            ("i", number) => number.parse::<u32>().ok()?.into(),
            ("s", name) => name.into(),
            ("g", guid) => guid.parse::<Guid>().ok()?.into(),
            ("b", bytes) => ByteString::from_base64(bytes)?.into(),
            _ => return None,
        };
        Some(Self { text: text.into(), uri, id: NodeId { namespace: index, identifier } })
    }

    /// The node's ID on a server with these namespaces.
    pub fn resolve<'a>(&self, mut namespaces: impl Iterator<Item = (u16, &'a str)>) -> Result<NodeId> {
        let Some(uri) = &self.uri else { return Ok(self.id.clone()) };
        let (namespace, _) = namespaces
            .find(|(_, known)| known == uri)
            .ok_or_else(|| format!("the server has no namespace {uri:?}"))?;
        Ok(NodeId { namespace, identifier: self.id.identifier.clone() })
    }

    pub(super) fn read(section: &Section<'_>, defaults: &Namespace) -> Result<Self> {
        if let Some(text) = section.long_string("id", MAX_ID_BYTES)? {
            let own = Namespace::read(section)?;
            if own.prefix.is_some()
                || own.identifier_type.is_some()
                || text_or_number(section, "identifier")?.is_some()
            {
                return Err(
                    section.about("id", "excludes namespace, namespace_uri, identifier_type and identifier")
                );
            }
            return Self::parse(text).ok_or_else(|| section.about("id", EXPECTED_ID));
        }
        let own = Namespace::read(section)?;
        let identifier =
            text_or_number(section, "identifier")?.ok_or_else(|| section.missing("id or identifier"))?;
        let prefix = own.prefix.or(defaults.prefix.clone());
        let prefix = prefix.ok_or_else(|| section.missing("namespace or namespace_uri"))?;
        let kind = own
            .identifier_type
            .or(defaults.identifier_type)
            .ok_or_else(|| section.missing("identifier_type"))?;
        Self::parse(&format!("{prefix};{kind}={identifier}")).ok_or_else(|| {
            section.about("identifier", &format!("does not fit the identifier_type \"{kind}\""))
        })
    }
}

impl From<NodeId> for Address {
    fn from(id: NodeId) -> Self {
        Self { text: id.to_string(), uri: None, id }
    }
}

impl Namespace {
    pub fn read(section: &Section<'_>) -> Result<Self> {
        let prefix = match (text_or_number(section, "namespace")?, section.string("namespace_uri")?) {
            (Some(_), Some(_)) => return Err(section.about("namespace_uri", "excludes namespace")),
            (Some(index), None) if index.parse::<u16>().is_err() => {
                return Err(section.about("namespace", "must be a number from 0 to 65535"));
            }
            (Some(index), None) => Some(format!("ns={index}")),
            (None, uri) => uri.map(|uri| format!("nsu={uri}")),
        };
        let types = [("s", 's'), ("i", 'i'), ("g", 'g'), ("b", 'b')];
        Ok(Self { prefix, identifier_type: section.choice("identifier_type", &types)? })
    }
}

impl Group {
    /// The group of the nodes that are in none.
    pub fn plain(name: &str) -> Self {
        let series = Rc::new(Series { measurement: name.into(), tags: Tags::new() });
        Self { series, namespace: Namespace::default(), sampling_interval: Duration::ZERO }
    }

    pub fn read(section: &Section<'_>, name: &str) -> Result<Self> {
        Ok(Self {
            series: Rc::new(Series {
                measurement: section.string("name")?.unwrap_or(name).into(),
                tags: tags(section)?,
            }),
            namespace: Namespace::read(section)?,
            sampling_interval: section.duration("sampling_interval")?.unwrap_or_default(),
        })
    }
}

pub(super) fn read(section: &Section<'_>, group: &Group) -> Result<Node> {
    let name = section.string("name")?;
    let own_tags = tags(section)?;
    let monitoring = monitoring(&section.section("monitoring_params")?, group)?;
    let range = range(section)?;
    // A misspelt key explains a missing one, so it is named first.
    for key in ["id", "identifier", "identifier_type", "namespace", "namespace_uri"] {
        section.has(key);
    }
    section.finish()?;
    let name = name.ok_or_else(|| section.missing("name"))?;
    if Node::RESERVED_NAMES.contains(&name) {
        return Err(section.about("name", &format!("{name:?} is that of another field of the readings")));
    }
    let mut series = group.series.clone();
    if !own_tags.is_empty() {
        Rc::make_mut(&mut series).tags.extend(own_tags);
    }
    Ok(Node {
        name: name.into(),
        address: Address::read(section, &group.namespace)?,
        series,
        monitoring,
        range,
    })
}

/// Telegraf wants a string, and people also write a number.
fn text_or_number(section: &Section<'_>, key: &'static str) -> Result<Option<String>> {
    if let Ok(Some(number)) = section.integer(key, u32::MAX) {
        return Ok(Some(number.to_string()));
    }
    Ok(section.long_string(key, MAX_ID_BYTES)?.map(String::from))
}

/// `default_tags`, or else the pairs that earlier versions of Telegraf take in `tags`.
fn tags(section: &Section<'_>) -> Result<Tags> {
    let pairs: Option<Tags> = section.get("tags", "a list of pairs such as [[\"hall\", \"2\"]]", |list| {
        let mut tags = Tags::new();
        for pair in list.as_array()? {
            let [key, value] = &pair.get_ref().as_array()?[..] else { return None };
            tags.insert(key.get_ref().as_str()?.into(), value.get_ref().as_str()?.into());
        }
        Some(tags)
    })?;
    let mut tags = pairs.unwrap_or_default();
    tags.extend(section.tags("default_tags")?);
    Ok(tags)
}

fn range(section: &Section<'_>) -> Result<Option<RangeInclusive<f64>>> {
    let min = section.number("min")?;
    let max = section.number("max")?;
    if !section.flag("writable")? {
        if min.is_some() || max.is_some() {
            return Err(section.about(if min.is_some() { "min" } else { "max" }, "needs writable = true"));
        }
        return Ok(None);
    }
    let range = min.unwrap_or(f64::NEG_INFINITY)..=max.unwrap_or(f64::INFINITY);
    if range.is_empty() {
        return Err(section.about("min", "is greater than max"));
    }
    Ok(Some(range))
}

fn monitoring(section: &Section<'_>, group: &Group) -> Result<Monitoring> {
    let defaults = Monitoring::default();
    let sampling_interval = section.duration("sampling_interval")?.filter(|interval| !interval.is_zero());
    let mut filter = None;
    if section.has("data_change_filter") {
        filter = Some(data_change_filter(&section.section("data_change_filter")?)?);
    }
    let monitoring = Monitoring {
        sampling_interval: sampling_interval.unwrap_or(group.sampling_interval),
        queue_size: section.integer("queue_size", u32::MAX)?.unwrap_or(defaults.queue_size),
        discards_oldest: section.boolean("discard_oldest")?.unwrap_or(defaults.discards_oldest),
        filter,
    };
    section.finish()?;
    Ok(monitoring)
}

fn data_change_filter(section: &Section<'_>) -> Result<DataChangeFilter> {
    let triggers = [
        ("Status", DataChangeTrigger::Status),
        ("StatusValue", DataChangeTrigger::StatusValue),
        ("StatusValueTimestamp", DataChangeTrigger::StatusValueTimestamp),
    ];
    let types = [
        ("None", DeadbandType::None),
        ("Absolute", DeadbandType::Absolute),
        ("Percent", DeadbandType::Percent),
    ];
    let trigger = section.choice("trigger", &triggers)?.unwrap_or(DataChangeTrigger::StatusValue);
    let kind = section.choice("deadband_type", &types)?;
    let value = section.number("deadband_value")?;
    section.finish()?;
    let deadband_value = match (kind, value) {
        (None, Some(_)) => return Err(section.missing("deadband_type")),
        (None | Some(DeadbandType::None), _) => 0.0,
        (_, None) => return Err(section.missing("deadband_value")),
        (_, Some(..0.0)) => return Err(section.about("deadband_value", "must not be negative")),
        (Some(DeadbandType::Percent), Some(percent)) if percent > 100.0 => {
            return Err(section.about("deadband_value", "must be at most 100 percent"));
        }
        (_, Some(value)) => value,
    };
    Ok(DataChangeFilter { trigger, deadband_type: kind.unwrap_or(DeadbandType::None) as u32, deadband_value })
}
