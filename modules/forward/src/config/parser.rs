//! An input's `data_format` and `topic_parsing`, and the keys that parsers and processors share.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use sampan_telegraf::config::{Result, Section};

use super::{Context, json_v2};
use crate::convert::Type;
use crate::format::parser::Parser;
use crate::format::topic::{Position, Rule};
use crate::format::value::{self, DataType};
use crate::timestamp;

/// The keys of plugins that Telegraf accepts in any table, where they do nothing.
pub const MISPLACED: &str = "data_format data_type name_override name_prefix name_suffix tags order namepass namedrop \
                             tagpass tagdrop taginclude tagexclude fieldinclude fieldexclude fieldpass fielddrop";
const DATA_TYPES: [(&str, DataType); 11] = [
    ("integer", DataType::Exactly(Type::Integer)),
    ("int", DataType::Exactly(Type::Integer)),
    ("float", DataType::Exactly(Type::Float)),
    ("long", DataType::Exactly(Type::Float)),
    ("string", DataType::Exactly(Type::String)),
    ("str", DataType::Exactly(Type::String)),
    ("boolean", DataType::Exactly(Type::Boolean)),
    ("bool", DataType::Exactly(Type::Boolean)),
    ("base64", DataType::Base64),
    ("auto_integer", DataType::Preferably(Type::Integer)),
    ("auto_float", DataType::Preferably(Type::Float)),
];

/// A string such as `_/site/#/device`. The levels after a `#` count from the end.
struct Levels {
    named: Vec<(Position, String)>,
    count: usize,
    has_hash: bool,
}

pub(super) fn read(input: &Section<'_>, context: &mut Context<'_>) -> Result<Option<Parser>> {
    input.choice("data_format", &["influx", "json", "json_v2", "value"].map(|name| (name, ())))?;
    Ok(match input.peek("data_format") {
        Some("json_v2") => Some(Parser::JsonV2(json_v2::read_all(input, context)?)),
        Some("value") => Some(Parser::Value(value::Config {
            field: input.string("value_field_name")?.unwrap_or("value").into(),
            data_type: input.choice("data_type", &DATA_TYPES)?.unwrap_or(DataType::Exactly(Type::Integer)),
        })),
        _ => None,
    })
}

pub(super) fn topic_rules(input: &Section<'_>, context: &mut Context<'_>) -> Result<Vec<Rule>> {
    input.sections("topic_parsing")?.iter().map(|section| topic_rule(section, context)).collect()
}

fn topic_rule(section: &Section<'_>, context: &mut Context<'_>) -> Result<Rule> {
    let topic = levels(section, "topic", &["+"])?;
    let mut rule = Rule { min_levels: topic.count, max_levels: usize::MAX, ..Rule::default() };
    if !topic.has_hash {
        rule.max_levels = topic.count;
    }
    if rule.max_levels == 0 {
        context.warnings.push(section.about("topic", "is empty, so its topic_parsing has no effect"));
    }
    let mut named = |key| {
        let own = levels(section, key, &["_", ""])?;
        if !topic.has_hash && !own.named.is_empty() && own.count != topic.count {
            return Err(section.about(key, "must have as many levels as topic"));
        }
        rule.min_levels = rule.min_levels.max(own.count);
        Ok(own.named)
    };
    rule.measurement = match named("measurement")?.as_slice() {
        [] => None,
        [(position, _)] => Some(*position),
        _ => return Err(section.about("measurement", "may name only one level")),
    };
    rule.tags = named("tags")?;
    let mut types = types(&section.section("types")?, context)?;
    for (position, name) in named("fields")? {
        let wanted = types.remove(&name).unwrap_or(Type::String);
        rule.fields.push((position, name, wanted));
    }
    for name in types.keys() {
        context
            .warnings
            .push(section.about("types", &format!("has no effect on {name:?}, which is not in fields")));
    }
    rule.literals = topic.named;
    context.finish(section, MISPLACED)?;
    Ok(rule)
}

fn levels(section: &Section<'_>, key: &'static str, placeholders: &[&str]) -> Result<Levels> {
    let parts: Vec<_> = section.string(key)?.into_iter().flat_map(|text| text.split('/')).collect();
    let mut levels = Levels { named: Vec::new(), count: 0, has_hash: false };
    for (index, part) in parts.iter().enumerate() {
        if *part == "#" {
            if levels.has_hash {
                return Err(section.about(key, "may have only one #"));
            }
            levels.has_hash = true;
            continue;
        }
        levels.count += 1;
        let position = if levels.has_hash {
            Position::FromEnd(parts.len() - 1 - index)
        } else {
            Position::FromStart(index)
        };
        if !placeholders.contains(part) {
            levels.named.push((position, (*part).into()));
        }
    }
    Ok(levels)
}

/// The type that a key names. Telegraf's `json_v2` ignores a name that it does not know, so that is only a warning.
pub(super) fn value_type<'a>(
    section: &Section<'a>,
    key: &'a str,
    context: &mut Context<'_>,
) -> Result<Option<Type>> {
    let Some(name) = section.string(key)? else { return Ok(None) };
    let wanted = Type::from_name(name);
    if wanted.is_none() {
        let message = format!("has no effect, since {name:?} is not int, uint, float, bool or string");
        context.warnings.push(section.about(key, &message));
    }
    Ok(wanted)
}

/// A table of types by the names of fields.
pub(super) fn types(table: &Section<'_>, context: &mut Context<'_>) -> Result<BTreeMap<String, Type>> {
    let mut types = BTreeMap::new();
    for name in table.unread() {
        types.extend(value_type(table, name, context)?.map(|wanted| (name.to_owned(), wanted)));
    }
    Ok(types)
}

/// The key `timestamp_format`, which must be there.
pub fn timestamp_format(section: &Section<'_>, zone: TimeZone) -> Result<timestamp::Format> {
    let key = "timestamp_format";
    let name = section.string(key)?.ok_or_else(|| section.missing(key))?;
    timestamp::Format::new(name, zone).ok_or_else(|| {
        let expected =
            "unix, unix_ms, unix_us, unix_ns, RFC3339, or a layout of Go with a whole date and without MST";
        section.about(key, &format!("{name:?} is not supported: expected {expected}"))
    })
}

/// A list of strings.
pub fn list(section: &Section<'_>, key: &'static str) -> Result<Vec<String>> {
    Ok(section.strings(key)?.into_iter().map(str::to_owned).collect())
}
