//! Brings objects into the form that their schema gives them: removes unknown fields, adds defaults.

use serde_json::{Map, Value};

use super::{Additional, Schema, is_common};
use crate::codec::DecodeError;
use crate::schema;
use crate::strict;

const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// More unknown fields than this are dropped without being reported.
const MAX_UNKNOWN: usize = 100;

/// Drops an object's unknown fields and fills in its defaults. The answer is the paths of what was unknown.
/// Metadata must be as everywhere; other types are for [`super::validate`].
pub fn conform(schema: &Schema, object: &mut Value) -> Result<Vec<String>, DecodeError> {
    let mut walk = Walk { path: String::new(), unknown: Vec::new(), strict: true };
    walk.value(schema, object, true)?;
    Ok(walk.unknown)
}

/// Does the same to an object that was accepted before: by an older schema, perhaps.
pub fn complete(schema: &Schema, object: &mut Value) {
    let mut walk = Walk { path: String::new(), unknown: Vec::new(), strict: false };
    // Only metadata is refused, and that is left alone here.
    let _ = walk.value(schema, object, true);
}

/// Whether a value within an object has fields that would be dropped.
pub fn has_unknown(schema: &Schema, mut value: Value) -> bool {
    let mut walk = Walk { path: String::new(), unknown: Vec::new(), strict: false };
    walk.value(schema, &mut value, false).is_ok() && !walk.unknown.is_empty()
}

struct Walk {
    path: String,
    unknown: Vec<String>,
    /// Whether metadata is looked into.
    strict: bool,
}

impl Walk {
    /// `alone` where the value is an object with a type and metadata of its own.
    fn value(&mut self, schema: &Schema, value: &mut Value, alone: bool) -> Result<(), DecodeError> {
        match value {
            Value::Object(members) => self.members(schema, members, alone || schema.embedded),
            Value::Array(elements) => {
                let Some(items) = &schema.items else { return Ok(()) };
                for (index, element) in elements.iter_mut().enumerate() {
                    if element.is_null()
                        && !items.nullable
                        && let Some(default) = &items.default
                    {
                        *element = (**default).clone();
                    }
                    let length = self.enter(&format!("[{index}]"));
                    self.value(items, element, false)?;
                    self.path.truncate(length);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn members(
        &mut self,
        schema: &Schema,
        members: &mut Map<String, Value>,
        alone: bool,
    ) -> Result<(), DecodeError> {
        for (name, property) in &schema.properties {
            let missing = members.get(*name).is_none_or(|value| value.is_null() && !property.nullable);
            if let Some(default) = property.default.as_ref().filter(|_| missing) {
                members.insert((*name).to_owned(), (**default).clone());
            }
        }
        for (name, mut value) in std::mem::take(members) {
            let known = schema.field(&name);
            let common = alone && is_common(&name);
            let kept =
                common || known.is_some() || schema.preserve_unknown || schema.additional == Additional::Any;
            if !kept {
                self.unknown_field(&name);
                continue;
            }
            // A null that may not be one is nothing.
            if value.is_null() && known.is_some_and(|known| !known.nullable) {
                continue;
            }
            let length = self.enter(&name);
            if common && name == "metadata" {
                self.metadata(&mut value)?;
            } else if let Some(known) = known.filter(|_| !common) {
                self.value(known, &mut value, false)?;
            }
            self.path.truncate(length);
            members.insert(name, value);
        }
        Ok(())
    }

    fn metadata(&mut self, metadata: &mut Value) -> Result<(), DecodeError> {
        let Some(message) = schema::message(META).filter(|_| self.strict && !metadata.is_null()) else {
            return Ok(());
        };
        for unknown in strict::conform(message, metadata)? {
            self.unknown_field(&unknown);
        }
        Ok(())
    }

    /// Goes into a member or an element; the answer is where the path ended before.
    fn enter(&mut self, step: &str) -> usize {
        let length = self.path.len();
        if length > 0 && !step.starts_with('[') {
            self.path.push('.');
        }
        self.path.push_str(step);
        length
    }

    fn unknown_field(&mut self, name: &str) {
        if self.unknown.len() < MAX_UNKNOWN {
            let length = self.enter(name);
            self.unknown.push(self.path.clone());
            self.path.truncate(length);
        }
    }
}
