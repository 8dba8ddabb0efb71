//! Whole files: their inputs, the settings that all inputs share, and the devices' topics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use toml::de::DeTable;

use super::input::{self, Defaults};
use super::section::{File, Result, Section};
use super::text::{Variables, expand};
use super::{Budget, Device, Map, topic_level};

/// Telegraf's default.
const INTERVAL: Duration = Duration::from_secs(10);

/// The map of these files, by their names and texts, or its first error.
pub fn parse(files: &BTreeMap<String, String>, variables: Variables<'_>, budget: &Budget) -> Result<Map> {
    let files = files.iter().map(|(name, text)| {
        let text = expand(text, variables, budget).map_err(|error| format!("{name}: {error}"))?;
        Ok(File { name: name.clone(), text })
    });
    let files = files.collect::<Result<Vec<_>>>()?;
    let tables = files.iter().map(|file| {
        DeTable::parse(&file.text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            let is_variable =
                file.text.bytes().skip(offset.saturating_sub(1)).take(2).any(|byte| byte == b'$');
            file.at(offset, if is_variable { "a variable is not set" } else { error.message() })
        })
    });
    let tables = tables.collect::<Result<Vec<_>>>()?;
    let mut defaults = Defaults { interval: INTERVAL, tags: BTreeMap::new() };
    let (mut inputs, mut map) = (Vec::new(), Map { devices: Vec::new(), warnings: Vec::new() });
    for (file, table) in files.iter().zip(&tables) {
        let (sections, ignored) = read_root(&Section::new(file, table.get_ref(), 0), &mut defaults)?;
        inputs.extend(sections);
        if !ignored.is_empty() {
            map.warnings.push(format!("{}: these have no effect: {}", file.name, ignored.join(", ")));
        }
    }
    for section in &inputs {
        map.devices.extend(input::read(section, &defaults, budget, &mut map.warnings)?);
    }
    if map.devices.is_empty() {
        return Err("the map has no [[inputs.modbus]] with a field to read".into());
    }
    assign_topics(&mut map);
    check_writable(&map.devices)?;
    Ok(map)
}

/// Returns a file's Modbus inputs, and the names of what is ignored.
fn read_root<'a>(root: &Section<'a>, defaults: &mut Defaults) -> Result<(Vec<Section<'a>>, Vec<String>)> {
    let (agent, plugins) = (root.section("agent")?, root.section("inputs")?);
    if let Some(interval) = agent.duration("interval")?.filter(|interval| !interval.is_zero()) {
        defaults.interval = interval;
    }
    defaults.tags.extend(root.tags("tags")?.into_iter().chain(root.tags("global_tags")?));
    if let (Some(host), false) = (agent.string("hostname")?, agent.flag("omit_hostname")?) {
        defaults.tags.insert("host".into(), host.into());
    }
    let inputs = plugins.sections("modbus")?;
    let mut ignored = Vec::new();
    let mut name = |parent: &str, section: &Section<'_>| {
        ignored.extend(section.unread().iter().map(|key| format!("{parent}{key}")));
    };
    name("agent.", &agent);
    name("inputs.", &plugins);
    for kind in ["outputs", "processors", "aggregators", "secretstores"] {
        name(&format!("{kind}."), &root.section(kind)?);
    }
    name("", root);
    Ok((inputs, ignored))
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
