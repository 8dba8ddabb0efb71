//! The simulated devices behind one port, and the values of their fields at a time. Pure.

use std::collections::BTreeMap;
use std::f64::consts::TAU;

use sampan_guest::modbus::{Framing, Server, Table};
use serde_json::Value;

use crate::codec::{Codec, Kind};
use crate::map::{Device, Field, Link, factor};

const DEFAULT_PORT: u16 = 502;
/// The smallest simulated scale factor.
const FINEST_EXPONENT: i16 = -2;
/// The ranges of fields whose names contain these words. The first match counts.
const RANGES: [(&str, f64, f64); 8] = [
    ("factor", 0.9, 1.0),
    ("volt", 226.0, 234.0),
    ("current", 4.0, 12.0),
    ("power", 900.0, 2700.0),
    ("freq", 49.95, 50.05),
    ("temp", 18.0, 26.0),
    ("humid", 40.0, 60.0),
    ("pressure", 2.0, 4.0),
];
const COUNTERS: [&str; 5] = ["energy", "kwh", "count", "hours", "volume"];

#[derive(Debug, PartialEq)]
pub struct Model {
    framing: Framing,
    fields: Vec<(u8, Field)>,
    servers: Vec<Server>,
}

/// The models of a map's devices, by port.
pub fn models(devices: Vec<Device>) -> Result<BTreeMap<u16, Model>, String> {
    let mut models = BTreeMap::new();
    for device in devices {
        let (port, framing) = match &device.link {
            Link::Tcp { address, framing } => {
                (address.rsplit(':').next().and_then(|port| port.parse().ok()), *framing)
            }
            Link::Serial { .. } => (None, Framing::Tcp),
        };
        let port = port.unwrap_or(DEFAULT_PORT);
        let model =
            models.entry(port).or_insert_with(|| Model { framing, fields: Vec::new(), servers: Vec::new() });
        if model.framing != framing {
            return Err(format!("the map needs both TCP and RTU over TCP on port {port}"));
        }
        model.add(device);
    }
    Ok(models)
}

impl Model {
    fn add(&mut self, device: Device) {
        if !self.servers.iter().any(|server| server.unit == device.unit) {
            self.servers.push(Server { unit: device.unit, ..Server::default() });
        }
        let Some(server) = self.servers.iter_mut().find(|server| server.unit == device.unit) else { return };
        for block in &device.blocks {
            fn grow<T: Clone + Default>(values: &mut Vec<T>, length: usize) {
                values.resize(values.len().max(length), T::default());
            }
            match block.table {
                Table::Coils => grow(&mut server.coils, block.addresses.end),
                Table::DiscreteInputs => grow(&mut server.discrete_inputs, block.addresses.end),
                Table::HoldingRegisters => grow(&mut server.holding_registers, block.addresses.end),
                Table::InputRegisters => grow(&mut server.input_registers, block.addresses.end),
            }
        }
        let factors = factors(&device.fields);
        for field in &device.fields {
            if let Some((address, register)) = field.factor.zip(factors.get(&(field.table, field.factor))) {
                store(server, field.table, address, &[*register], u16::MAX);
            }
        }
        for field in device.fields {
            // A scale factor that is also published keeps its value.
            if factors.contains_key(&(field.table, Some(field.address))) {
                continue;
            }
            set(server, &field, 0.0);
            self.fields.push((device.unit, field));
        }
    }

    /// Whether both simulate the same fields.
    pub fn has_same_map(&self, other: &Self) -> bool {
        let lengths = |server: &Server| {
            (
                server.coils.len(),
                server.discrete_inputs.len(),
                server.holding_registers.len(),
                server.input_registers.len(),
            )
        };
        (self.framing, &self.fields) == (other.framing, &other.fields)
            && self.servers.iter().map(lengths).eq(other.servers.iter().map(lengths))
    }

    /// Takes the whole requests out of a connection's input, and returns the responses at this many seconds.
    pub fn answer(&mut self, input: &mut Vec<u8>, seconds: f64) -> std::io::Result<Vec<u8>> {
        let writable: Vec<_> = self.fields.iter().filter(|(_, field)| field.is_writable).collect();
        for (unit, field) in &self.fields {
            let is_written = writable.iter().any(|(other_unit, other)| {
                (other_unit, other.table) == (unit, field.table)
                    && usize::from(other.address.max(field.address)) < other.end().min(field.end())
            });
            if let Some(server) = self.servers.iter_mut().find(|server| server.unit == *unit && !is_written) {
                set(server, field, seconds);
            }
        }
        Server::answer_all(&mut self.servers, self.framing, input)
    }
}

/// The registers of the scale factors, by their tables and addresses. Each is the smallest with which its fields fit.
fn factors(fields: &[Field]) -> BTreeMap<(Table, Option<u16>), u16> {
    let mut factors = BTreeMap::new();
    for field in fields.iter().filter(|field| field.factor.is_some()) {
        let key = (field.table, field.factor);
        let register =
            |exponent: i16| if field.codec.order.swaps_bytes { exponent.swap_bytes() } else { exponent };
        let mut registers =
            (FINEST_EXPONENT..=*factor::EXPONENTS.end()).map(|exponent| register(exponent).cast_unsigned());
        let sharing = || fields.iter().filter(|other| (other.table, other.factor) == key);
        let fitting =
            || registers.find(|register| sharing().all(|field| fits(field, *register))).unwrap_or(0);
        factors.entry(key).or_insert_with(fitting);
    }
    factors
}

/// Whether a field can hold its largest value with this scale factor.
fn fits(field: &Field, register: u16) -> bool {
    let (low, high) = limits(field);
    let largest = field.codec.kind.range().map_or(0.0, |(_, max)| max as f64);
    factor::apply(field.codec, register)
        .is_ok_and(|codec| low.abs().max(high.abs()) / codec.scale.abs() < largest)
}

fn set(server: &mut Server, field: &Field, seconds: f64) {
    let table = if field.table == Table::InputRegisters {
        &server.input_registers
    } else {
        &server.holding_registers
    };
    let register = field.factor.and_then(|address| table.get(usize::from(address)));
    let scaled = register.map_or(Ok(field.codec), |register| factor::apply(field.codec, *register));
    let Ok(Codec { kind, scale, .. }) = scaled else { return };
    // Integers are rounded and clamped here, before their scale.
    let value: Value = match (kind, kind.range()) {
        (Kind::Text { words, .. }, _) => "SIMULATED".chars().take(words.into()).collect::<String>().into(),
        (_, Some((min, max))) => {
            // With a scale factor, the highest number may mean "not implemented".
            let max = max - i128::from(field.factor.is_some());
            (((number(field, seconds) / scale).round() as i128).clamp(min, max) as i64).into()
        }
        (_, None) => (number(field, seconds) / scale).into(),
    };
    let codec = Codec { scale: 1.0, ..field.codec };
    let Ok(words) = codec.encode(&value) else { return };
    let mask = match (kind, kind.range()) {
        (Kind::Bit(_) | Kind::Byte { .. }, Some((min, max))) => {
            codec.reorder(&[((max - min) as u16) << kind.shift()])
        }
        _ => Vec::new(),
    };
    store(server, field.table, field.address, &words, mask.first().copied().unwrap_or(u16::MAX));
}

/// Replaces the bits of `mask` from an address on.
fn store(server: &mut Server, table: Table, address: u16, words: &[u16], mask: u16) {
    let start = usize::from(address);
    let set_bit =
        |bits: &mut [bool]| bits.iter_mut().skip(start).zip(words).for_each(|(bit, new)| *bit = *new != 0);
    let set_words = |table: &mut [u16]| {
        table.iter_mut().skip(start).zip(words).for_each(|(word, new)| *word = *word & !mask | new)
    };
    match table {
        Table::Coils => set_bit(&mut server.coils),
        Table::DiscreteInputs => set_bit(&mut server.discrete_inputs),
        Table::HoldingRegisters => set_words(&mut server.holding_registers),
        Table::InputRegisters => set_words(&mut server.input_registers),
    }
}

/// A counter rises, and anything else swings about once a minute.
fn number(field: &Field, seconds: f64) -> f64 {
    let name = field.name.to_ascii_lowercase();
    let is_bit = matches!(field.codec.kind, Kind::Flag | Kind::Bit(_));
    if !is_bit && field.max.is_none() && COUNTERS.iter().any(|word| name.contains(word)) {
        return field.min.unwrap_or(100.0) + seconds * 0.05;
    }
    let (low, high) = limits(field);
    if field.is_writable {
        return if is_bit { low } else { f64::midpoint(low, high) };
    }
    let phase = f64::from(field.address) + TAU * seconds / 60.0;
    low + (high - low) * (0.5 + 0.4 * phase.sin() + 0.1 * (phase * 7.3).sin())
}

/// The range in which a field swings.
fn limits(field: &Field) -> (f64, f64) {
    let name = field.name.to_ascii_lowercase();
    let is_bit = matches!(field.codec.kind, Kind::Flag | Kind::Bit(_));
    let named = RANGES.iter().find(|(word, ..)| name.contains(word)).map(|(_, low, high)| (*low, *high));
    let (low, high) = if is_bit { (0.0, 1.0) } else { named.unwrap_or((0.0, 100.0)) };
    match (field.min, field.max) {
        (Some(min), None) if min >= high => (min, min + high - low),
        (None, Some(max)) if max <= low => (max - (high - low), max),
        (min, max) => (min.unwrap_or(low), max.unwrap_or(high)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::tests::devices;

    #[test]
    fn a_scale_factor_fits_its_fields_and_stays() {
        let map = r#"holding_registers = [
            { name = "power", byte_order = "AB", data_type = "INT16", address = [0], scale_factor = "sf" },
            { name = "sf", byte_order = "AB", data_type = "INT16", scale = 1, address = [1] },
            { name = "big", byte_order = "AB", data_type = "INT16", address = [2], scale_factor = 3, min = 5e5, max = 6e5 }]"#;
        let device = devices(map).remove(0);
        let mut model = models(vec![device.clone()]).unwrap().remove(&502).unwrap();
        for seconds in [0.0, 20.0] {
            let response = model.answer(&mut vec![0, 1, 0, 0, 0, 6, 1, 3, 0, 0, 0, 4], seconds).unwrap();
            let words: Vec<_> = response[9..].as_chunks().0.iter().copied().map(u16::from_be_bytes).collect();
            let value =
                |index| device.blocks[0].decode(&device.fields, index, &words).unwrap().as_f64().unwrap();
            assert_eq!((value(1), words[3]), (-1.0, 2));
            assert!((900.0..=2700.0).contains(&value(0)) && (5e5..=6e5).contains(&value(2)), "{words:?}");
        }
    }

    #[test]
    fn values_are_plausible_and_change_and_written_ones_stay() {
        let map = r#"holding_registers = [
            { name = "voltage", byte_order = "AB", data_type = "FIXED", scale = 0.1, address = [0] },
            { name = "energy", byte_order = "AB", data_type = "UFIXED", scale = 0.01, address = [1] },
            { name = "limit", byte_order = "AB", data_type = "UINT16", scale = 1, address = [2], writable = true }]"#;
        let mut model = models(devices(map)).unwrap().remove(&502).unwrap();
        let mut ask = |unit: u8, pdu: [u8; 5], seconds| {
            let response =
                model.answer(&mut [&[0, 1, 0, 0, 0, 6, unit][..], &pdu].concat(), seconds).unwrap();
            response[7..].as_chunks().0.iter().copied().map(u16::from_be_bytes).collect::<Vec<_>>()
        };
        let before = ask(1, [3, 0, 0, 0, 3], 0.0);
        ask(1, [6, 0, 2, 0, 7], 1.0);
        let after = ask(1, [3, 0, 0, 0, 3], 10.0);
        assert!(before[1] != after[1] && (2260..=2340).contains(&after[1]), "{after:?}");
        assert!(before[2] < after[2]);
        assert_eq!((before[3], after[3]), (50, 7));
        assert_eq!(ask(2, [3, 0, 0, 0, 1], 0.0), [0x830b]);
    }
}
