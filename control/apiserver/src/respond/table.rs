//! Tables: what `kubectl get` prints.

use jiff::Timestamp;
use sampan_api::scheme::Resource;
use serde_json::{Map, Value, json};

use crate::conversion;
use crate::request::negotiate::Include;
use sampan_kinds::custom_resource::table as custom_table;
use sampan_kinds::strategy::Strategy;

/// A table of objects (in the stored shape), without its list metadata.
pub(crate) struct TableMaker<'a> {
    pub(crate) strategy: &'a dyn Strategy,
    pub(crate) requested: &'a Resource,
    pub(crate) version: &'static str,
    pub(crate) include: Include,
    pub(crate) now: Timestamp,
}

impl TableMaker<'_> {
    /// The table of some objects.
    pub(crate) fn table(
        &self,
        objects: impl Iterator<Item = Value>,
        metadata: Value,
        headers: bool,
    ) -> Value {
        let rows: Vec<Value> = objects.map(|object| self.row(object)).collect();
        let columns: Vec<Value> = if headers { self.columns() } else { Vec::new() };
        json!({
            "kind": "Table",
            "apiVersion": format!("meta.k8s.io/{}", self.version),
            "metadata": metadata,
            "columnDefinitions": columns,
            "rows": rows,
        })
    }

    pub(super) fn columns(&self) -> Vec<Value> {
        if let Some(custom) = &self.requested.custom {
            return custom_table::columns(custom);
        }
        self.strategy
            .columns()
            .iter()
            .map(|c| {
                json!({
                    "name": c.name, "type": c.kind, "format": c.format,
                    "description": c.description, "priority": c.priority,
                })
            })
            .collect()
    }

    pub(super) fn cells(&self, object: &Value) -> Vec<Value> {
        match &self.requested.custom {
            Some(custom) => custom_table::cells(custom, object, self.now),
            None => self.strategy.cells(object, self.now),
        }
    }

    pub(super) fn row(&self, mut object: Value) -> Value {
        let cells = self.cells(&object);
        let object = match self.include {
            Include::None => None,
            Include::Metadata => Some(partial_as(self.requested, object, self.version)),
            Include::Object => {
                conversion::from_stored(self.requested, &mut object);
                Some(object)
            }
        };
        match object {
            Some(object) => json!({"cells": cells, "object": object}),
            None => json!({"cells": cells}),
        }
    }
}

/// The metadata of a stored object alone, as far as the requested shape has it.
pub(crate) fn partial_as(requested: &Resource, mut object: Value, version: &str) -> Value {
    if conversion::differs(requested) {
        conversion::from_stored(requested, &mut object);
    }
    partial(object, version)
}

/// An object's metadata alone.
pub(crate) fn partial(mut object: Value, version: &str) -> Value {
    let metadata = object.get_mut("metadata").map(Value::take).unwrap_or_else(|| Value::Object(Map::new()));
    json!({"kind": "PartialObjectMetadata", "apiVersion": format!("meta.k8s.io/{version}"), "metadata": metadata})
}
