//! One `[[inputs.modbus]]`: its controller, its options, and its devices.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sampan_guest::device::serial::Parity;
use sampan_guest::modbus::{Echo, Framing, Table, Workarounds};
use sampan_telegraf::config::{Budget, Defaults, Filter, Result, Section};
use sampan_telegraf::{Series, Tags};

use super::fields::{self, Entry, Group};
use super::plan::{self, Block};
use super::{Device, Field, Link, Options};
use crate::codec::Location;

const MAX_BITS: u16 = 2000;
const MAX_WORDS: u16 = 125;
const TIMEOUT: Duration = Duration::from_secs(1);
const HEARTBEAT: Duration = Duration::from_secs(15 * 60);
const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);
/// Telegraf's keys that change neither which values are read nor what they are.
const IGNORED: [&str; 11] = [
    "alias",
    "collection_jitter",
    "collection_offset",
    "debug_connection",
    "id",
    "labels",
    "log_level",
    "precision",
    "rs485",
    "startup_error_behavior",
    "time_source",
];

/// How an input's fields become series and requests.
struct Layout<'a> {
    filter: Filter<'a>,
    has_type_tag: bool,
    max_bits: u16,
    max_words: u16,
    reads_coils_from_zero: bool,
}

/// The input's devices, without their topics.
pub fn read(
    input: &Section<'_>,
    defaults: &Defaults,
    budget: &Budget,
    warnings: &mut Vec<String>,
) -> Result<Vec<Device>> {
    let name = input.string("name")?.ok_or_else(|| input.missing("name"))?;
    let (link, workarounds) = (link(input)?, input.section("workarounds")?);
    let options = options(input, &workarounds, defaults)?;
    warnings.extend(without_effect(&workarounds, link.framing()));
    let layout = Layout::read(input, &workarounds, defaults)?;
    let locations = [("both", Location::Both), ("lower", Location::Lower), ("upper", Location::Upper)];
    let location = workarounds.choice("string_register_location", &locations)?.unwrap_or(Location::Both);
    let groups = fields::read(input, location, warnings)?;
    warnings.extend(IGNORED.iter().filter(|key| input.has(key)).map(|key| input.about(key, "has no effect")));
    if input.has("heartbeat") && options.heartbeat.is_none() {
        warnings.push(input.about("heartbeat", "has no effect without on_change"));
    }
    workarounds.finish()?;
    input.finish()?;

    let (mut devices, mut seen) = (BTreeMap::new(), BTreeSet::new());
    for group in groups {
        if group.unit == 0 && link.framing() == Framing::Rtu {
            return Err(input
                .about("slave_id", "is 0 or missing: with RTU that is a broadcast, which gets no response"));
        }
        let device = devices.entry(group.unit).or_insert_with(|| Device {
            name: name.into(),
            topic: String::new(),
            unit: group.unit,
            link: link.clone(),
            options,
            series: Vec::new(),
            fields: Vec::new(),
            blocks: Vec::new(),
        });
        layout
            .add(group, device, &mut seen, budget)
            .map_err(|error| input.about("name", &format!("{name:?}: {error}")))?;
    }
    if options.heartbeat.is_none()
        && devices.values().flat_map(|device| &device.fields).any(|field| field.deadband > 0.0)
    {
        warnings.push(input.about("deadband", "has no effect without on_change"));
    }
    devices.retain(|_, device| !device.blocks.is_empty());
    if devices.is_empty() {
        warnings.push(input.about("name", &format!("{name:?} has no field to read")));
    }
    Ok(devices.into_values().collect())
}

fn link(input: &Section<'_>) -> Result<Link> {
    let controller = input.string("controller")?.ok_or_else(|| input.missing("controller"))?;
    if let Some(mode @ ("ASCII" | "ASCIIoverTCP")) = input.string("transmission_mode")? {
        return Err(input.about("transmission_mode", &format!("is {mode}: Modbus ASCII is not supported")));
    }
    let baud = input.integer("baud_rate", u32::MAX)?.filter(|baud| *baud > 0).unwrap_or(19_200);
    let data_bits = input.integer("data_bits", 8_u8)?.filter(|bits| *bits > 0).unwrap_or(8);
    let stop_bits = input.integer("stop_bits", 2_u8)?.unwrap_or(1).max(1);
    let parities = [("N", Parity::None), ("E", Parity::Even), ("O", Parity::Odd)];
    let parity = input.choice("parity", &parities)?.unwrap_or(Parity::Even);
    let invalid = || input.about("controller", "must be tcp://HOST:PORT or file:///dev/DEVICE");
    if let Some(address) = controller.strip_prefix("tcp://").map(|address| address.trim_end_matches('/')) {
        let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
        if host.is_empty() || host.contains(['/', ' ']) || !port.parse::<u16>().is_ok_and(|port| port > 0) {
            return Err(invalid());
        }
        let modes = [("auto", Framing::Tcp), ("TCP", Framing::Tcp), ("RTUoverTCP", Framing::Rtu)];
        let framing = input.choice("transmission_mode", &modes)?.unwrap_or(Framing::Tcp);
        return Ok(Link::Tcp { address: address.into(), framing });
    }
    let path = controller.strip_prefix("file://").unwrap_or(controller);
    if !path.contains('/') || path.contains("://") {
        return Err(invalid());
    }
    input.choice("transmission_mode", &[("auto", ()), ("RTU", ())])?;
    if input.has("rs485") {
        return Err(input
            .about("rs485", "is not supported: the adapter or the device tree must switch the direction"));
    }
    if data_bits != 8 {
        return Err(input.about("data_bits", "must be 8 for RTU"));
    }
    Ok(Link::Serial { path: path.into(), baud, data_bits, parity, stop_bits })
}

fn options(input: &Section<'_>, workarounds: &Section<'_>, defaults: &Defaults) -> Result<Options> {
    let positive = |key, default| -> Result<_> {
        Ok(input.duration(key)?.filter(|duration| !duration.is_zero()).unwrap_or(default))
    };
    let interval = positive("interval", defaults.interval)?;
    if interval < SHORTEST_INTERVAL {
        return Err(input.about("interval", "must be at least 10ms"));
    }
    Ok(Options {
        interval,
        timeout: positive("timeout", TIMEOUT)?,
        busy_retries: input.integer("busy_retries", u32::MAX)?.unwrap_or(0),
        busy_wait: input.duration("busy_retries_wait")?.unwrap_or_default(),
        pause_after_connect: workarounds.duration("pause_after_connect")?.unwrap_or_default(),
        pause_between_requests: workarounds.duration("pause_between_requests")?.unwrap_or_default(),
        closes_after_poll: workarounds.flag("close_connection_after_gather")?,
        heartbeat: input.flag("on_change")?.then_some(positive("heartbeat", HEARTBEAT)?),
        requires_timestamp: input.flag("require_timestamp")?,
        writes_multiple: workarounds.flag("write_multiple")?,
        retains: input.flag("retain")?,
        workarounds: tolerated(workarounds)?,
    })
}

fn tolerated(section: &Section<'_>) -> Result<Workarounds> {
    let mut workarounds = Workarounds::default();
    workarounds.echo = match section.boolean("local_echo")? {
        None => Echo::Detect,
        Some(true) => Echo::Present,
        Some(false) => Echo::Absent,
    };
    workarounds.ignores_extra_bytes = section.flag("ignore_extra_bytes")?;
    workarounds.ignores_length = section.flag("ignore_length_field")?;
    workarounds.ignores_transaction = section.flag("ignore_transaction_id")?;
    workarounds.ignores_unit = section.flag("ignore_unit_id")?;
    Ok(workarounds)
}

/// Warnings about the workarounds that are for the other framing.
fn without_effect(workarounds: &Section<'_>, framing: Framing) -> Vec<String> {
    let (keys, warning) = match framing {
        Framing::Tcp => (&["local_echo"][..], "has no effect with Modbus TCP"),
        Framing::Rtu => (
            &["ignore_length_field", "ignore_transaction_id", "ignore_unit_id"][..],
            "has no effect with RTU",
        ),
    };
    keys.iter().filter(|key| workarounds.has(key)).map(|key| workarounds.about(key, warning)).collect()
}

/// The position of a series among the device's, to which it is added if it is new.
fn series_index(device: &mut Device, series: Series, budget: &Budget) -> Result<usize> {
    if let Some(index) = device.series.iter().position(|other| *other == series) {
        return Ok(index);
    }
    budget.spend_on_tags(&series.tags)?;
    device.series.push(series);
    Ok(device.series.len() - 1)
}

impl<'a> Layout<'a> {
    fn read(input: &Section<'a>, workarounds: &Section<'a>, defaults: &Defaults) -> Result<Self> {
        let is_single = workarounds.flag("one_request_per_field")?;
        let limit = |key, max| -> Result<_> {
            let limit = workarounds.integer(key, max)?.filter(|limit| *limit > 0).unwrap_or(max);
            Ok(if is_single { 0 } else { limit })
        };
        Ok(Self {
            filter: Filter::read(input, &defaults.tags)?,
            has_type_tag: !input.flag("exclude_register_type_tag")?,
            max_bits: limit("max_bit_registers_per_request", MAX_BITS)?,
            max_words: limit("max_word_registers_per_request", MAX_WORDS)?,
            reads_coils_from_zero: workarounds.flag("read_coils_starting_at_zero")?,
        })
    }

    /// Adds a group's fields and requests to its device. `seen` has the unit, series and name of the input's fields.
    fn add(
        &self,
        group: Group,
        device: &mut Device,
        seen: &mut BTreeSet<(u8, usize, String)>,
        budget: &Budget,
    ) -> Result<()> {
        let mut spans = Vec::new();
        for entry in group.entries {
            let (field, series) = match entry {
                Entry::Omitted(addresses) => {
                    spans.push((addresses, None));
                    continue;
                }
                Entry::Field(field, measurement, tags) => {
                    (field, Series { measurement, tags: Tags::clone(&tags) })
                }
            };
            let series = self.filter.apply(&self.tagged(series, device, group.table), &field.name);
            let series = series.map(|series| series_index(device, series, budget)).transpose()?;
            if series.is_some_and(|series| !seen.insert((device.unit, series, field.name.clone()))) {
                return Err(format!(
                    "the field {field} of slave {} is duplicated in its measurement",
                    device.unit
                ));
            }
            let is_used = series.is_some() || field.is_writable;
            if field.factor.is_some() && self.max_words > 0 && field.span().len() > self.max_words.into() {
                return Err(format!(
                    "the field {field} and its scale factor do not fit into max_word_registers_per_request"
                ));
            }
            spans.push((field.span(), is_used.then_some(device.fields.len())));
            device.fields.extend(is_used.then_some(Field { series, ..field }));
        }
        let limit = usize::from(if group.table.has_bits() { self.max_bits } else { self.max_words });
        let mut blocks = plan::blocks(group.table, spans, group.optimization, limit);
        if let Some(Block { table: Table::Coils, addresses, .. }) = blocks.first_mut()
            && self.reads_coils_from_zero
            && addresses.end <= limit
        {
            addresses.start = 0;
        }
        device.blocks.extend(blocks);
        Ok(())
    }

    /// Adds the plugin's own tags.
    fn tagged(&self, mut series: Series, device: &Device, table: Table) -> Series {
        let kind = match table {
            Table::Coils => "coil",
            Table::DiscreteInputs => "discrete_input",
            Table::HoldingRegisters => "holding_register",
            Table::InputRegisters => "input_register",
        };
        let own = [("name", device.name.clone()), ("slave_id", device.unit.to_string())];
        for (key, value) in own.into_iter().chain(self.has_type_tag.then(|| ("type", kind.into()))) {
            series.tags.entry(key.into()).or_insert(value);
        }
        series
    }
}
