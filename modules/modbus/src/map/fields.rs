//! The three styles in which Telegraf's input lists fields: `register`, `request` and `metric`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use sampan_guest::modbus::Table;
use sampan_telegraf::Tags;
use sampan_telegraf::config::{Result, Section};

use super::plan::Optimization;
use super::{Field, factor};
use crate::codec::{Codec, Kind, Location, Order, Output};

const MEASUREMENT: &str = "modbus";
const FACTOR: &str = "scale_factor";
/// The types that a field may have if it is another's scale factor.
const FACTOR_TYPES: [&str; 4] = ["INT16", "UINT16", "FIXED", "UFIXED"];
/// The most registers in a read and in a write request.
const MAX_READ: u16 = 125;
const MAX_WRITTEN: u16 = 123;
const TABLES: [(&str, Table); 4] = [
    ("coil", Table::Coils),
    ("discrete", Table::DiscreteInputs),
    ("holding", Table::HoldingRegisters),
    ("input", Table::InputRegisters),
];
const LISTS: [(&str, Table); 4] = [
    ("coils", Table::Coils),
    ("discrete_inputs", Table::DiscreteInputs),
    ("holding_registers", Table::HoldingRegisters),
    ("input_registers", Table::InputRegisters),
];
const ABCD: Order = Order { swaps_bytes: false, swaps_words: false };
const BADC: Order = Order { swaps_bytes: true, swaps_words: false };
const CDAB: Order = Order { swaps_bytes: false, swaps_words: true };
const DCBA: Order = Order { swaps_bytes: true, swaps_words: true };
#[rustfmt::skip]
const ORDERS: [(&str, Order); 8] = [
    ("ABCD", ABCD), ("BADC", BADC), ("CDAB", CDAB), ("DCBA", DCBA),
    ("MSW-BE", ABCD), ("MSW-LE", BADC), ("LSW-BE", CDAB), ("LSW-LE", DCBA),
];
#[rustfmt::skip]
const REGISTER_ORDERS: [(&str, Order); 10] = [
    ("AB", ABCD), ("BA", DCBA),
    ("ABCD", ABCD), ("BADC", BADC), ("CDAB", CDAB), ("DCBA", DCBA),
    ("ABCDEFGH", ABCD), ("BADCFEHG", BADC), ("GHEFCDAB", CDAB), ("HGFEDCBA", DCBA),
];

/// Fields that may share requests.
pub struct Group {
    pub unit: u8,
    pub table: Table,
    pub optimization: Optimization,
    pub entries: Vec<Entry>,
}

pub enum Entry {
    /// A field with its measurement and tags.
    Field(Field, String, Rc<Tags>),
    /// Addresses that are read only to join requests.
    Omitted(Range<usize>),
}

/// What a `request` or a `metric` sets for its fields.
struct Parent<'a> {
    unit: u8,
    order: Order,
    location: Location,
    measurement: &'a str,
    tags: Rc<Tags>,
    fields: Vec<Section<'a>>,
}

pub fn read(input: &Section<'_>, location: Location, warnings: &mut Vec<String>) -> Result<Vec<Group>> {
    let styles = ["register", "request", "metric"].map(|style| (style, style));
    let style = input.choice("configuration_type", &styles)?.unwrap_or("register");
    let groups = match style {
        "request" => input.sections("request")?.iter().map(|section| request(section, location)).collect(),
        "metric" => metrics(input, location),
        _ => registers(input, location, warnings),
    }?;
    let others = ["slave_id", "request", "metric", "optimization", "optimization_max_register_fill"];
    for key in input.unread() {
        if (others.contains(&key) || LISTS.iter().any(|(list, _)| *list == key)) && input.has(key) {
            warnings.push(input.about(key, &format!("has no effect with configuration_type = {style:?}")));
        }
    }
    Ok(groups)
}

fn registers(input: &Section<'_>, location: Location, warnings: &mut Vec<String>) -> Result<Vec<Group>> {
    let unit = input.integer("slave_id", u8::MAX)?.unwrap_or(0);
    let has_ambiguous_floats = ambiguous_float(input)?.is_some();
    let mut groups = Vec::new();
    for (key, table) in LISTS {
        let mut entries = Vec::new();
        let sections = input.sections(key)?;
        for section in &sections {
            let addresses = section.addresses("address")?.unwrap_or_default();
            let first = *addresses.first().ok_or_else(|| section.missing("address"))?;
            if !addresses
                .iter()
                .map(|address| u32::from(*address))
                .eq((u32::from(first)..).take(addresses.len()))
            {
                return Err(section.about("address", "must be consecutive"));
            }
            let words = u16::try_from(addresses.len()).unwrap_or(u16::MAX);
            let codec = if table.has_bits() {
                flag(section, "data_type")?
            } else {
                register_codec(section, words, location, warnings)?
            };
            if codec.kind.length() != words {
                return Err(section
                    .about("address", &format!("must have {} entries for this type", codec.kind.length())));
            }
            let measurement = section.string("measurement")?.unwrap_or(MEASUREMENT).into();
            let field = field(section, (table, first), codec, &sections)?;
            if has_ambiguous_floats && !table.has_bits() && float32_words(section)? == Some(2) {
                continue;
            }
            entries.push(Entry::Field(field, measurement, Rc::default()));
        }
        if !entries.is_empty() {
            groups.push(Group { unit, table, optimization: Optimization::None, entries });
        }
    }
    Ok(groups)
}

/// The number of a field's registers, if it has the type `FLOAT32`.
fn float32_words(field: &Section<'_>) -> Result<Option<usize>> {
    let words = field.addresses("address")?.map_or(0, |addresses| addresses.len());
    Ok((field.string("data_type")? == Some("FLOAT32")).then_some(words))
}

/// Why an input's fields of `FLOAT32` on two registers are left out, if they are. On one or four registers, that type can only be what
/// older versions of Telegraf meant by it. Then nothing tells what it means on two, and a guess would give wrong values.
pub fn ambiguous_float(input: &Section<'_>) -> Result<Option<String>> {
    let mut first = None;
    let mut has_fixed = false;
    for key in ["holding_registers", "input_registers"] {
        for field in input.sections(key)? {
            match float32_words(&field)? {
                Some(2) if first.is_none() => first = Some(field),
                Some(1 | 4) => has_fixed = true,
                _ => {}
            }
        }
    }
    let why = "FLOAT32 on two registers is not read, because this input has it on another number too: write FLOAT32-IEEE, or \
               UFIXED if the map is for Telegraf before October 2025";
    Ok(if has_fixed { first.map(|field| field.about("data_type", why)) } else { None })
}

fn register_codec(
    section: &Section<'_>,
    words: u16,
    location: Location,
    warnings: &mut Vec<String>,
) -> Result<Codec> {
    let name = section.string("data_type")?.ok_or_else(|| section.missing("data_type"))?;
    let order =
        section.choice("byte_order", &REGISTER_ORDERS)?.ok_or_else(|| section.missing("byte_order"))?;
    let name = match (name, words) {
        ("FLOAT32", 1 | 4) => {
            let history = "FLOAT32 is read as UFIXED, as in older versions of Telegraf, because it is \
                           not on two registers: write UFIXED";
            warnings.push(section.about("data_type", history));
            "UFIXED"
        }
        _ => name,
    };
    let (kind, output) = match name {
        "FIXED" | "UFIXED" if matches!(words, 1 | 2 | 4) => {
            (Kind::Integer { words, signed: name == "FIXED" }, Output::Float)
        }
        "FIXED" | "UFIXED" => return Err(section.about("address", "must have 1, 2 or 4 entries")),
        "FLOAT32" => {
            let history = "FLOAT32 is read as IEEE 754, but older versions of Telegraf read it as UFIXED: \
                           write FLOAT32-IEEE or UFIXED";
            if words != 2 {
                return Err(section.about("data_type", history));
            }
            warnings.push(section.about("data_type", history));
            (Kind::Float { words }, Output::Float)
        }
        "FLOAT16-IEEE" | "FLOAT32-IEEE" | "FLOAT64-IEEE" => {
            (kind(section, "data_type", name.trim_end_matches("-IEEE"), words, location)?, Output::Native)
        }
        _ => (kind(section, "data_type", name, words, location)?, Output::Native),
    };
    let scale = section.number("scale")?.filter(|scale| *scale != 0.0);
    if matches!(kind, Kind::Bit(_) | Kind::Text { .. }) {
        return Ok(Codec { kind, order, scale: 1.0, output });
    }
    if section.string("byte_order")?.map(str::len) != Some(2 * usize::from(words)) {
        return Err(section.about("byte_order", "must have two letters for each address"));
    }
    if section.has(FACTOR) {
        return Ok(Codec { kind, order, scale: scale.unwrap_or(1.0), output: Output::Float });
    }
    Ok(Codec {
        kind,
        order,
        scale: scale.ok_or_else(|| section.about("scale", "is missing or zero"))?,
        output,
    })
}

fn request(section: &Section<'_>, location: Location) -> Result<Group> {
    let parent = Parent::read(section, location)?;
    let table = section.choice("register", &TABLES)?.unwrap_or(Table::HoldingRegisters);
    let optimization = optimization(section, None)?;
    section.finish()?;
    let entries = parent.fields.iter().map(|field| parent.entry(field, table)).collect::<Result<_>>()?;
    Ok(Group { unit: parent.unit, table, optimization, entries })
}

fn metrics(input: &Section<'_>, location: Location) -> Result<Vec<Group>> {
    let (optimization, mut groups) = (optimization(input, Some(50))?, BTreeMap::<_, Vec<_>>::new());
    for section in input.sections("metric")? {
        let parent = Parent::read(&section, location)?;
        section.finish()?;
        for field in &parent.fields {
            let table = field.choice("register", &TABLES)?.unwrap_or(Table::HoldingRegisters);
            groups.entry((parent.unit, table)).or_default().push(parent.entry(field, table)?);
        }
    }
    Ok(groups
        .into_iter()
        .map(|((unit, table), entries)| Group { unit, table, optimization, entries })
        .collect())
}

fn optimization(section: &Section<'_>, default_fill: Option<u16>) -> Result<Optimization> {
    const FILL: &str = "optimization_max_register_fill";
    let fill = section.integer(FILL, 2000_u16)?.filter(|fill| *fill > 0).or(default_fill);
    let choices = [
        ("none", Some(Optimization::None)),
        ("shrink", Some(Optimization::Shrink)),
        ("rearrange", Some(Optimization::Shrink)),
        ("aggressive", Some(Optimization::MaxInsert(usize::from(u16::MAX)))),
        ("max_insert", fill.map(|fill| Optimization::MaxInsert(fill.into()))),
    ];
    let choice = section.choice("optimization", &choices)?.unwrap_or(Some(Optimization::None));
    choice.ok_or_else(|| section.about(FILL, "is missing or zero"))
}

impl<'a> Parent<'a> {
    fn read(section: &Section<'a>, location: Location) -> Result<Self> {
        let fields = section.sections("fields")?;
        if fields.is_empty() {
            return Err(section.about("fields", "is missing or empty"));
        }
        Ok(Self {
            unit: section.integer("slave_id", u8::MAX)?.unwrap_or(0),
            order: section.choice("byte_order", &ORDERS)?.unwrap_or(ABCD),
            location,
            measurement: section.string("measurement")?.unwrap_or(MEASUREMENT),
            tags: section.tags("tags")?.into(),
            fields,
        })
    }

    fn entry(&self, section: &Section<'_>, table: Table) -> Result<Entry> {
        let address = section.integer("address", u16::MAX)?.ok_or_else(|| section.missing("address"))?;
        let codec = if table.has_bits() { flag(section, "output")? } else { self.codec(section)? };
        let addresses = usize::from(address)..usize::from(address) + usize::from(codec.kind.length());
        if addresses.end > 0x1_0000 {
            return Err(section.about("address", "leaves no room for the field's type"));
        }
        if section.flag("omit")? {
            if section.flag("writable")? {
                return Err(section.about("writable", "cannot be set for an omitted field"));
            }
            return Ok(Entry::Omitted(addresses));
        }
        let measurement = section.string("measurement")?.unwrap_or(self.measurement).into();
        Ok(Entry::Field(
            field(section, (table, address), codec, &self.fields)?,
            measurement,
            Rc::clone(&self.tags),
        ))
    }

    fn codec(&self, section: &Section<'_>) -> Result<Codec> {
        let name = section.string("type")?.ok_or_else(|| section.missing("type"))?;
        let length = section.integer("length", u16::MAX)?.unwrap_or(0);
        let kind = kind(section, "type", name, length, self.location)?;
        let scale = section.number("scale")?.filter(|scale| *scale != 0.0);
        let numbers = [("INT64", Output::Signed), ("UINT64", Output::Unsigned), ("FLOAT64", Output::Float)];
        let (scale, output) = match kind {
            Kind::Text { .. } if scale.is_some() => {
                return Err(section.about("scale", "cannot be set for a string"));
            }
            Kind::Text { .. } => (None, section.choice("output", &[("STRING", Output::Native)])?),
            _ if length > 0 => return Err(section.about("length", "can be set only for a string")),
            Kind::Bit(_) => (None, section.choice("output", &numbers)?.and(None)),
            Kind::Float { .. } => {
                (scale, section.choice("output", &[("FLOAT64", ())])?.and(None).or(Some(Output::Float)))
            }
            _ => {
                let is_scaled = scale.is_some() || section.has(FACTOR);
                (scale, section.choice("output", &numbers)?.or(is_scaled.then_some(Output::Float)))
            }
        };
        Ok(Codec {
            kind,
            order: self.order,
            scale: scale.unwrap_or(1.0),
            output: output.unwrap_or(Output::Native),
        })
    }
}

/// The codec of a coil or a discrete input, whose output type is named by `key`.
fn flag<'a>(section: &Section<'a>, key: &'a str) -> Result<Codec> {
    let output = section.choice(key, &[("UINT16", Output::Native), ("BOOL", Output::Bool)])?;
    // Telegraf's own sample sets some of these for coils, and documents that they do not apply.
    for ignored in ["type", "length", "bit", "scale", "byte_order"] {
        section.has(ignored);
    }
    Ok(Codec { kind: Kind::Flag, order: ABCD, scale: 1.0, output: output.unwrap_or(Output::Native) })
}

/// The type that `key` names; `words` is the length of a string.
fn kind(section: &Section<'_>, key: &str, name: &str, words: u16, location: Location) -> Result<Kind> {
    let (bit, signed) = (section.integer("bit", 15_u8)?.unwrap_or(0), name.starts_with("INT"));
    Ok(match name {
        "BIT" => Kind::Bit(bit),
        _ if bit > 0 => return Err(section.about("bit", "can be set only for the type BIT")),
        "INT8L" | "UINT8L" => Kind::Byte { shift: 0, signed },
        "INT8H" | "UINT8H" => Kind::Byte { shift: 8, signed },
        "INT16" | "UINT16" => Kind::Integer { words: 1, signed },
        "INT32" | "UINT32" => Kind::Integer { words: 2, signed },
        "INT64" | "UINT64" => Kind::Integer { words: 4, signed },
        "FLOAT16" => Kind::Float { words: 1 },
        "FLOAT32" => Kind::Float { words: 2 },
        "FLOAT64" => Kind::Float { words: 4 },
        "STRING" if (1..=MAX_READ).contains(&words) => Kind::Text { words, location },
        "STRING" => {
            return Err(section.about(key, &format!("STRING needs a length of 1 to {MAX_READ} registers")));
        }
        _ => return Err(section.about(key, &format!("{name:?} is not a known type"))),
    })
}

/// The address of a field's scale factor, which the map gives as such, or by the name of one of the field's `siblings`.
fn factor_address(section: &Section<'_>, siblings: &[Section<'_>]) -> Result<Option<u16>> {
    let Ok(Some(name)) = section.string(FACTOR) else {
        let address = section.integer(FACTOR, u16::MAX);
        return address
            .map_err(|_| section.about(FACTOR, "must be a field's name or an address from 0 to 65535"));
    };
    let mut named = siblings.iter().filter(|sibling| sibling.peek("name") == Some(name));
    let (Some(sibling), None) = (named.next(), named.next()) else {
        return Err(section.about(FACTOR, &format!("{name:?} must name exactly one field of the same list")));
    };
    // The fields of a metric may be in different tables.
    if sibling.peek("register").unwrap_or("holding") != section.peek("register").unwrap_or("holding") {
        return Err(section.about(FACTOR, &format!("{name:?} is in another type of register")));
    }
    let addresses = sibling.addresses("address").ok().flatten();
    let is_one_register = addresses.as_ref().is_none_or(|addresses| addresses.len() == 1);
    let kind = sibling.peek("type").or(sibling.peek("data_type"));
    // A part of a wider number would often pass for an exponent.
    if !is_one_register || kind.is_some_and(|kind| !FACTOR_TYPES.contains(&kind)) {
        return Err(section.about(FACTOR, &format!("{name:?} must be an integer of 16 bits")));
    }
    match addresses {
        Some(addresses) => Ok(addresses.first().copied()),
        None => sibling.integer("address", u16::MAX),
    }
}

/// Reads the keys that all styles share, and refuses unknown ones.
fn field(
    section: &Section<'_>,
    (table, address): (Table, u16),
    codec: Codec,
    siblings: &[Section<'_>],
) -> Result<Field> {
    let field = Field {
        name: section.string("name")?.ok_or_else(|| section.missing("name"))?.into(),
        table,
        address,
        codec,
        factor: factor_address(section, siblings)?,
        series: None,
        is_writable: section.flag("writable")?,
        min: section.number("min")?,
        max: section.number("max")?,
        deadband: section.number("deadband")?.unwrap_or(0.0),
    };
    section.finish()?;
    if let Some(factor) = field.factor {
        let own = usize::from(address)..field.end();
        if !matches!(codec.kind, Kind::Integer { .. }) {
            return Err(section.about(FACTOR, "needs an integer of 16, 32 or 64 bits"));
        }
        if own.contains(&factor.into()) {
            return Err(section.about(FACTOR, "is one of the field's own registers"));
        }
        if factor::span(own, factor).len() > MAX_READ.into() {
            return Err(section
                .about(FACTOR, "is too far from the field: one request of 125 registers must read both"));
        }
    }
    let refusal = match (table, codec.kind) {
        _ if field.deadband < 0.0 => ("deadband", "must not be negative"),
        _ if field.min.zip(field.max).is_some_and(|(min, max)| min > max) => ("min", "is greater than max"),
        (_, Kind::Text { .. }) if field.min.or(field.max).is_some() => {
            ("min", "and max cannot be set for a string")
        }
        _ if !field.is_writable => return Ok(field),
        (Table::DiscreteInputs | Table::InputRegisters, _) => {
            ("writable", "needs a coil or a holding register")
        }
        (_, Kind::Bit(_) | Kind::Byte { .. }) => {
            ("writable", "needs a whole register: writing a part would overwrite the rest")
        }
        (_, kind) if kind.length() > MAX_WRITTEN => ("writable", "allows at most 123 registers"),
        _ => return Ok(field),
    };
    Err(section.about(refusal.0, refusal.1))
}
