//! The sections `[[inputs.mqtt_consumer.json_v2]]`.

use sampan_telegraf::config::{Result, Section};

use super::Context;
use super::parser::{MISPLACED, list, timestamp_format, types, value_type};
use crate::convert::Type;
use crate::format::json_v2::{Config, Keys, Object, Path, Role, Selector};
use crate::format::parser::MEASUREMENT;
use crate::timestamp::{self, Format};

pub(super) fn read_all(input: &Section<'_>, context: &mut Context<'_>) -> Result<Vec<Config>> {
    let sections = input.sections("json_v2")?;
    if sections.is_empty() {
        return Err(input.about("data_format", "needs a section [[inputs.mqtt_consumer.json_v2]]"));
    }
    sections.iter().map(|section| config(section, context)).collect()
}

fn config(section: &Section<'_>, context: &mut Context<'_>) -> Result<Config> {
    let config = Config {
        measurement: section.string("measurement_name")?.unwrap_or(MEASUREMENT).into(),
        measurement_path: path(section, "measurement_name_path")?,
        timestamp: with_format(section, path(section, "timestamp_path")?, context)?,
        selectors: selectors(section, [("tag", Role::Tag), ("field", Role::Field)], context)?,
        objects: section.sections("object")?.iter().map(|own| object(own, context)).collect::<Result<_>>()?,
    };
    if config.selectors.is_empty() && config.objects.is_empty() {
        context
            .warnings
            .push(section.about("json_v2", "has no section field or object, so it reads nothing"));
    }
    context.finish(section, MISPLACED)?;
    Ok(config)
}

fn object(section: &Section<'_>, context: &mut Context<'_>) -> Result<Object> {
    let keys = Keys {
        timestamp: with_format(section, section.string("timestamp_key")?.map(str::to_owned), context)?,
        included: list(section, "included_keys")?,
        excluded: list(section, "excluded_keys")?,
        tags: list(section, "tags")?,
        renames: section.tags("renames")?,
        types: types(&section.section("fields")?, context)?,
        omits_parents: section.flag("disable_prepend_keys")?,
    };
    let object = Object {
        path: path(section, "path")?.ok_or_else(|| section.missing("path"))?,
        is_optional: section.flag("optional")?,
        selectors: selectors(section, [("field", Role::Field), ("tag", Role::Tag)], context)?,
        keys,
    };
    if !object.selectors.is_empty() && !object.keys.types.is_empty() {
        let message = "has no effect beside sections field or tag: give each field its type";
        context.warnings.push(section.about("fields", message));
    }
    context.finish(section, MISPLACED)?;
    Ok(object)
}

/// The sections `field` and `tag`, in the order of `kinds`.
fn selectors(
    parent: &Section<'_>,
    kinds: [(&'static str, Role); 2],
    context: &mut Context<'_>,
) -> Result<Vec<Selector>> {
    let mut selectors = Vec::new();
    for (key, role) in kinds {
        for section in parent.sections(key)? {
            let mut wanted = value_type(&section, "type", context)?;
            if role == Role::Tag && wanted.take_if(|wanted| *wanted != Type::String).is_some() {
                context.warnings.push(section.about("type", "has no effect, since a tag is a string"));
            }
            selectors.push(Selector {
                path: path(&section, "path")?.ok_or_else(|| section.missing("path"))?,
                is_optional: section.flag("optional")?,
                role,
                rename: section.string("rename")?.map(str::to_owned),
                wanted,
            });
            context.finish(&section, MISPLACED)?;
        }
    }
    Ok(selectors)
}

fn path(section: &Section<'_>, key: &'static str) -> Result<Option<Path>> {
    let unsupported = |part| section.about(key, &format!("has {part:?}, which is not supported"));
    section.string(key)?.map(|text| Path::new(text).map_err(unsupported)).transpose()
}

/// Adds the section's format to the path or the key of its timestamp, if it has one.
fn with_format<T>(
    section: &Section<'_>,
    source: Option<T>,
    context: &mut Context<'_>,
) -> Result<Option<(T, Format)>> {
    let Some(source) = source else {
        for key in ["timestamp_format", "timestamp_timezone"] {
            if section.string(key)?.is_some() {
                context
                    .warnings
                    .push(section.about(key, "has no effect without timestamp_path or timestamp_key"));
            }
        }
        return Ok(None);
    };
    let name = section.string("timestamp_timezone")?.unwrap_or("UTC");
    let zone = timestamp::zone(name).ok_or_else(|| {
        section.about(
            "timestamp_timezone",
            &format!("{name:?} is not supported: expected a name such as Europe/Berlin"),
        )
    })?;
    let format = timestamp_format(section, zone)?;
    if matches!(format, Format::Unix(_)) && name != "UTC" {
        context.warnings.push(section.about("timestamp_timezone", "has no effect on a number since 1970"));
    }
    Ok(Some((source, format)))
}
