//! The data format `json_v2`: readings from any JSON, by paths of GJSON.

mod path;
mod rows;
mod scalar;
mod walk;

use std::collections::BTreeMap;

use gjson::{Kind, Value as Json};

pub use self::path::Path;
use self::rows::{Row, product};
use self::walk::{Node, Walk};
use super::parser::Limit;
use super::{Parsed, json};
use crate::convert::Type;
use crate::timestamp::Format;

/// The longest measurement, and the longest name that is made of nested keys.
const MAX_NAME_BYTES: usize = 256;
/// Each level takes several frames of the stack.
const MAX_DEPTH: usize = 32;

/// One section `json_v2`.
pub struct Config {
    pub measurement: String,
    pub measurement_path: Option<Path>,
    pub timestamp: Option<(Path, Format)>,
    pub selectors: Vec<Selector>,
    pub objects: Vec<Object>,
}

/// A section `field` or `tag`.
pub struct Selector {
    pub path: Path,
    pub is_optional: bool,
    pub role: Role,
    pub rename: Option<String>,
    pub wanted: Option<Type>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Field,
    Tag,
}

/// A section `object`.
pub struct Object {
    pub path: Path,
    pub is_optional: bool,
    /// Their paths begin at the object. If there are any, only their values are taken.
    pub selectors: Vec<Selector>,
    pub keys: Keys,
}

/// What becomes of an object's members, by their keys. Nested keys are joined with `_`.
#[derive(Default)]
pub struct Keys {
    pub timestamp: Option<(String, Format)>,
    pub included: Vec<String>,
    pub excluded: Vec<String>,
    pub tags: Vec<String>,
    pub renames: BTreeMap<String, String>,
    pub types: BTreeMap<String, Type>,
    /// Whether a nested value is named by its own key alone.
    pub omits_parents: bool,
}

/// The readings of all sections. Each is built when it is asked for.
pub fn parse(
    text: &str,
    configs: &[Config],
    mut limit: Limit,
    now: i64,
) -> Result<impl Iterator<Item = Parsed>, String> {
    // The crate `gjson` takes valid JSON for granted, and limits neither the number of values nor their depth.
    if depth(&json::value(text)?) > MAX_DEPTH {
        return Err(format!("it has more than {MAX_DEPTH} levels of objects and arrays"));
    }
    let reading_bytes = limit.reading_bytes;
    let mut all = Vec::new();
    for config in configs {
        let measurement = config.measurement(text)?;
        limit.reading_bytes = reading_bytes + measurement.len();
        all.push((config.rows(text, &mut limit)?, measurement));
    }
    Ok(all.into_iter().flat_map(move |(rows, measurement)| {
        rows.into_iter().map(move |row| row.into_parsed(&measurement, now))
    }))
}

impl Config {
    fn measurement(&self, text: &str) -> Result<String, String> {
        let json = self.measurement_path.as_ref().map(|path| path.get(text)).unwrap_or_default();
        if is_container(json.kind()) || json.str().is_empty() {
            return Ok(self.measurement.clone());
        }
        check_name(json.str())?;
        Ok(json.str().into())
    }

    fn rows(&self, text: &str, limit: &mut Limit) -> Result<Vec<Row>, String> {
        let mut time = None;
        if let Some((path, format)) = &self.timestamp {
            time = Some(parse_time(&path.get(text), format, &path.text)?);
        }
        let mut values = Vec::new();
        for selector in &self.selectors {
            values = product(values, selector.rows(text, limit)?, limit)?;
        }
        let mut objects = Vec::new();
        for object in &self.objects {
            objects.extend(object.rows(text, limit)?);
        }
        let mut rows = product(objects, values, limit)?;
        for row in &mut rows {
            row.time = row.time.or(time);
        }
        Ok(rows)
    }
}

impl Selector {
    fn rows(&self, text: &str, limit: &mut Limit) -> Result<Vec<Row>, String> {
        let json = self.path.get(text);
        if !json.exists() {
            return missing(&self.path, self.is_optional).map(|()| Vec::new());
        }
        let last_key = self.path.text.rsplit('.').next().unwrap_or_default();
        let name = self.rename.as_deref().unwrap_or(last_key).replace(' ', "_");
        let node = Node { key: &name, name: &name, role: self.role, wanted: self.wanted, selector: None };
        let mut walk = Walk { keys: &Keys::default(), selected: None, limit };
        if json.kind() != Kind::Object {
            return walk.rows(&json, node);
        }
        // An object is a value only as a string.
        let mut row = None;
        if self.wanted == Some(Type::String) {
            walk.add_scalar(&json, node, &mut row)?;
        }
        Ok(Vec::from_iter(row))
    }
}

impl Object {
    fn rows(&self, text: &str, limit: &mut Limit) -> Result<Vec<Row>, String> {
        let json = self.path.get(text);
        if !json.exists() {
            return missing(&self.path, self.is_optional).map(|()| Vec::new());
        }
        let mut selected = BTreeMap::new();
        for selector in &self.selectors {
            if !selector.path.get(json.json()).exists() {
                missing(&selector.path, selector.is_optional)?;
            }
            selector.path.locate(json.json(), &mut |address| _ = selected.entry(address).or_insert(selector));
        }
        let selected = (!self.selectors.is_empty()).then_some(selected);
        let root = Node { key: "", name: "", role: Role::Field, wanted: None, selector: None };
        Walk { keys: &self.keys, selected, limit }.rows(&json, root)
    }
}

impl Keys {
    fn includes(&self, key: &str, kind: Kind) -> bool {
        if self.excluded.iter().any(|own| own == key) {
            return false;
        }
        let leads_to = |own: &String| own == key || (is_container(kind) && own.starts_with(key));
        self.included.is_empty() || self.included.iter().chain(&self.tags).any(leads_to)
    }
}

fn depth(json: &serde_json::Value) -> usize {
    let deepest = match json {
        serde_json::Value::Array(items) => items.iter().map(depth).max(),
        serde_json::Value::Object(members) => members.values().map(depth).max(),
        _ => return 0,
    };
    1 + deepest.unwrap_or_default()
}

fn is_container(kind: Kind) -> bool {
    matches!(kind, Kind::Object | Kind::Array)
}

fn missing(path: &Path, is_optional: bool) -> Result<(), String> {
    if is_optional {
        return Ok(());
    }
    Err(format!("it has nothing at the path {:?}; set optional = true if that is expected", path.text))
}

fn check_name(name: &str) -> Result<(), String> {
    if name.len() > MAX_NAME_BYTES {
        return Err(format!("a name is longer than {MAX_NAME_BYTES} bytes"));
    }
    Ok(())
}

fn parse_time(json: &Json<'_>, format: &Format, name: &str) -> Result<i64, String> {
    format.parse(json.str()).ok_or_else(|| format!("it has no timestamp in the timestamp_format at {name:?}"))
}
