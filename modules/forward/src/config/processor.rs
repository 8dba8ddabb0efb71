//! The sections `[[processors.*]]`, and the order in which they run.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use sampan_telegraf::config::{self, Document, Filter, Result, Section};

use super::Context;
use super::parser::{MISPLACED, timestamp_format};
use crate::convert::{self, Type};
use crate::processors::{
    Conversion, Mapping, Patterns, Processor, Processors, Renamed, Scaling, Stages, Step, Target,
};
use crate::reading::Value;

type Reader = fn(&Section<'_>, &mut Context<'_>) -> Result<Vec<Step>>;

const READERS: [(&str, Reader); 6] = [
    ("converter", converter),
    ("enum", enumeration),
    ("override", overriding),
    ("pivot", pivot),
    ("rename", rename),
    ("scale", scale),
];
/// The lists of a converter's tables. A name that is in several goes by the first.
const TAG_TARGETS: &str = "measurement string integer unsigned boolean float timestamp";
const FIELD_TARGETS: &str =
    "measurement tag float integer unsigned boolean string timestamp base64_ieee_float32";

/// The processors, and why any processor or aggregator is left out. None is an error, because the broker keeps readings only for a
/// forwarder that has subscribed. The aggregators must have been read.
pub(super) fn read_all(document: &Document<'_>, context: &mut Context<'_>) -> (Processors, Vec<String>) {
    let mut mistakes = Vec::new();
    let mut placed = Vec::new();
    for (file, group) in document.group("processors").enumerate() {
        for (name, reader) in READERS {
            for section in group.sections(name).map_err(|error| mistakes.push(error)).unwrap_or_default() {
                match processor(&section, name, reader, context) {
                    Ok((order, processor)) => placed.push(((order, file, section.offset()), processor)),
                    Err(error) => mistakes.push(format!("{error}, in processors.{name}")),
                }
            }
        }
    }
    let mut is_incomplete =
        !mistakes.is_empty() || document.group("processors").any(|group| !group.unread().is_empty());
    for plugin in document.take_unread_processing() {
        mistakes.push(format!(
            "{plugin} is not supported: let a script do its work, as docs/scripts.md describes"
        ));
    }
    let unsupported = mistakes.len();
    mistakes.extend(document.check_spelling("processors", "converter").err());
    let stages = stages(document).map_err(|error| mistakes.push(error)).unwrap_or_default();
    is_incomplete |= mistakes.len() > unsupported;
    let list = BTreeMap::from_iter(placed).into_values().collect();
    (Processors { list, stages, is_incomplete }, mistakes)
}

fn stages(document: &Document<'_>) -> Result<Stages> {
    let mut stages = Stages::Both;
    for agent in document.group("agent") {
        let before = "skip_processors_before_aggregators";
        let after = "skip_processors_after_aggregators";
        match (agent.flag(before)?, agent.flag(after)?) {
            (true, true) => return Err(agent.about(before, &format!("and {after} exclude each other"))),
            (true, false) => stages = Stages::AfterAggregators,
            (false, true) => stages = Stages::BeforeAggregators,
            (false, false) => {}
        }
    }
    Ok(stages)
}

/// A processor with its `order`.
fn processor(
    section: &Section<'_>,
    name: &'static str,
    reader: Reader,
    context: &mut Context<'_>,
) -> Result<(i64, Processor)> {
    let order = section.number("order")?.unwrap_or_default() as i64;
    let filter = Filter::read_selectors(section)?.into_owned();
    let steps = reader(section, context)?;
    context.finish(section, MISPLACED)?;
    if steps.is_empty() {
        context.warnings.push(section.about(name, "has no rules, so only its filters act"));
    }
    Ok((order, Processor { name, filter, steps, has_warned: false }))
}

/// Reads each table of a list, and refuses its unknown keys.
fn tables<T>(
    parent: &Section<'_>,
    key: &'static str,
    context: &mut Context<'_>,
    read: fn(&Section<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    let mut all = Vec::new();
    for section in parent.sections(key)? {
        all.push(read(&section)?);
        context.finish(&section, MISPLACED)?;
    }
    Ok(all)
}

fn required(section: &Section<'_>, key: &'static str) -> Result<String> {
    section.string(key)?.map(str::to_owned).ok_or_else(|| section.missing(key))
}

fn patterns(section: &Section<'_>, key: &'static str) -> Result<Patterns> {
    Ok(Patterns(config::patterns(section, &[key])?.into_iter().map(String::from).collect()))
}

fn rename(section: &Section<'_>, context: &mut Context<'_>) -> Result<Vec<Step>> {
    tables(section, "replace", context, |replace| {
        let (kind, from) =
            match (replace.string("measurement")?, replace.string("tag")?, replace.string("field")?) {
                (Some(name), None, None) => (Renamed::Measurement, name),
                (None, Some(name), None) => (Renamed::Tag, name),
                (None, None, Some(name)) => (Renamed::Field, name),
                _ => return Err(replace.about("replace", "needs exactly one of measurement, tag and field")),
            };
        Ok(Step::Rename { kind, from: from.into(), to: required(replace, "dest")? })
    })
}

fn overriding(section: &Section<'_>, _: &mut Context<'_>) -> Result<Vec<Step>> {
    Ok(vec![Step::Override {
        name: section.string("name_override")?.map(str::to_owned),
        prefix: section.string("name_prefix")?.unwrap_or_default().into(),
        suffix: section.string("name_suffix")?.unwrap_or_default().into(),
        tags: section.tags("tags")?,
    }])
}

fn pivot(section: &Section<'_>, _: &mut Context<'_>) -> Result<Vec<Step>> {
    Ok(vec![Step::Pivot { tag: required(section, "tag_key")?, field: required(section, "value_key")? }])
}

fn scale(section: &Section<'_>, context: &mut Context<'_>) -> Result<Vec<Step>> {
    tables(section, "scaling", context, |scaling| {
        let fields = patterns(scaling, "fields")?;
        if fields.0.is_empty() {
            return Err(scaling.missing("fields"));
        }
        let input = (scaling.number("input_minimum")?, scaling.number("input_maximum")?);
        let output = (scaling.number("output_minimum")?, scaling.number("output_maximum")?);
        let (factor, origin, offset) = match (
            input,
            output,
            scaling.number("factor")?,
            scaling.number("offset")?,
        ) {
            ((Some(from), Some(to)), (Some(low), Some(high)), None, None) if from != to && low != high => {
                ((high - low) / (to - from), from, low)
            }
            ((None, None), (None, None), factor, offset) if factor.or(offset).is_some() => {
                (factor.unwrap_or(1.0), 0.0, offset.unwrap_or(0.0))
            }
            _ => {
                let message = "needs either factor or offset, or a minimum and a different maximum of both input and output";
                return Err(scaling.about("scaling", message));
            }
        };
        Ok(Step::Scale(Scaling { fields, origin, factor, offset }))
    })
}

fn enumeration(section: &Section<'_>, context: &mut Context<'_>) -> Result<Vec<Step>> {
    let mappings = tables(section, "mapping", context, |mapping| {
        let mut fields = patterns(mapping, "fields")?;
        let mut tags = patterns(mapping, "tags")?;
        fields.0.extend(mapping.string("field")?.map(str::to_owned));
        tags.0.extend(mapping.string("tag")?.map(str::to_owned));
        if fields.0.is_empty() && tags.0.is_empty() {
            return Err(mapping.about("mapping", "needs fields or tags"));
        }
        let table = mapping.section("value_mappings")?;
        let mut values = BTreeMap::new();
        for key in table.unread() {
            values.extend(value(&table, key)?.map(|value| (key.to_owned(), value)));
        }
        let destination = mapping.string("dest")?.map(str::to_owned);
        Ok(Mapping { fields, tags, destination, values, default: value(mapping, "default")? })
    })?;
    Ok(Vec::from_iter((!mappings.is_empty()).then_some(Step::Map(mappings))))
}

fn value<'a>(section: &Section<'a>, key: &'a str) -> Result<Option<Value>> {
    section.get(key, "a string, a finite number or a boolean", |value| {
        if let Some(integer) = value.as_integer() {
            return i64::from_str_radix(integer.as_str(), integer.radix()).ok().map(Value::Integer);
        }
        if let Some(float) = value.as_float() {
            return convert::float(float.as_str().parse().ok()?);
        }
        value.as_bool().map(Value::Boolean).or_else(|| Type::String.parse(value.as_str()?))
    })
}

fn converter(section: &Section<'_>, context: &mut Context<'_>) -> Result<Vec<Step>> {
    let tags = conversions(&section.section("tags")?, TAG_TARGETS, context)?;
    let fields = conversions(&section.section("fields")?, FIELD_TARGETS, context)?;
    let mut steps = Vec::new();
    if !tags.is_empty() {
        steps.push(Step::ConvertTags(tags));
    }
    if !fields.is_empty() {
        steps.push(Step::ConvertFields(fields));
    }
    Ok(steps)
}

fn conversions(
    table: &Section<'_>,
    keys: &'static str,
    context: &mut Context<'_>,
) -> Result<Vec<Conversion>> {
    let mut conversions = Vec::new();
    for key in keys.split(' ') {
        let names = patterns(table, key)?;
        if names.0.is_empty() {
            continue;
        }
        let target = match key {
            "measurement" => Target::Measurement,
            "tag" => Target::Tag,
            "timestamp" => Target::Timestamp(timestamp_format(table, TimeZone::UTC)?),
            "base64_ieee_float32" => Target::Float32,
            "integer" => Target::Field(Type::Integer),
            "unsigned" => Target::Field(Type::Unsigned),
            "float" => Target::Field(Type::Float),
            "boolean" => Target::Field(Type::Boolean),
            _ => Target::Field(Type::String),
        };
        conversions.push(Conversion { names, target });
    }
    context.finish(table, &format!("{MISPLACED} timestamp_format tag base64_ieee_float32"))?;
    Ok(conversions)
}
