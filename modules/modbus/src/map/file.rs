//! Whole files: their inputs, and the devices' topics.

use std::collections::{BTreeMap, BTreeSet};

use sampan_telegraf::config::{self, Budget, Files, Ignored, Result, Variables};
use sampan_telegraf::topic_level;

use super::{Device, Map, fields, input};

/// The map of these files, or its first error.
pub fn parse(files: &Files, variables: Variables<'_>, budget: &Budget) -> Result<Map> {
    let mut map = config::read(files, variables, budget, |document| {
        let defaults = document.defaults()?;
        // A map with a misspelt section works in part.
        let inputs = document.exact_plugins("inputs", "modbus")?;
        let misspelling = document.check_spelling("inputs", "modbus").err();
        let Ignored { warnings, misplaced } = document.ignored_by_poller();
        let mut map = Map { devices: Vec::new(), warnings, misspelling, misplaced, ambiguity: None };
        for section in &inputs {
            map.devices.extend(input::read(section, &defaults, budget, &mut map.warnings)?);
            if section.string("configuration_type")?.is_none_or(|style| style == "register")
                && let Some(ambiguity) = fields::ambiguous_float(section)?
            {
                map.warnings.push(ambiguity.clone());
                map.ambiguity.get_or_insert(ambiguity);
            }
        }
        Ok(map)
    })?;
    if map.devices.is_empty() {
        return Err(map
            .misspelling
            .unwrap_or_else(|| "the map has no [[inputs.modbus]] with a field to read".into()));
    }
    assign_topics(&mut map);
    check_writable(&map.devices)?;
    Ok(map)
}

/// Names each device by its name and slave ID, and by its controller too where these are ambiguous.
fn assign_topics(map: &mut Map) {
    let mut controllers = BTreeMap::<_, BTreeSet<_>>::new();
    for Device { name, unit, link, .. } in &map.devices {
        controllers.entry((name.clone(), *unit)).or_default().insert(link.controller().to_owned());
    }
    for device in &mut map.devices {
        let (mut level, controller) = (topic_level(&device.name), device.link.controller());
        if controllers.get(&(device.name.clone(), device.unit)).is_some_and(|all| all.len() > 1) {
            level = format!("{level}@{}", topic_level(controller));
            map.warnings.push(format!(
                "several controllers have a slave {} named {:?}: one is {level} in topics",
                device.unit, device.name
            ));
            for series in &mut device.series {
                series.tags.entry("controller".into()).or_insert_with(|| controller.into());
            }
        }
        device.topic = format!("{level}/{}", device.unit);
    }
}

/// A command's topic must name one field.
fn check_writable(devices: &[Device]) -> Result<()> {
    let mut seen = BTreeSet::new();
    for device in devices {
        for field in device.fields.iter().filter(|field| field.is_writable) {
            if !seen.insert((&device.topic, &field.name)) {
                return Err(format!("{} has two writable fields named {:?}", device.topic, field.name));
            }
        }
    }
    Ok(())
}
