//! The part of the schema table that stands for a structural schema: what patches and server-side apply need to
//! know of a custom resource.

use super::{Additional, List, Schema, Type, is_common};
use crate::intern;
use crate::schema::{self, Field, Kind, ListType, MapType, Message, MessageRef, Patch, Shape, UnknownFields};

const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The message of a whole custom resource.
pub(crate) fn message(
    name: &'static str,
    kind: (&'static str, &'static str, &'static str),
    schema: &Schema,
) -> &'static Message {
    let mut fields = common();
    let own = schema.properties.iter().filter(|(name, _)| !is_common(name));
    fields.extend(own.map(|(name, schema)| field(name, schema)));
    schema::add(name, Some(kind), false, others(schema), fields).get()
}

/// What every object has that stands alone.
fn common() -> Vec<Field> {
    let text = |name| plain(name, Shape::One, Kind::String);
    let metadata = schema::reference(META).map(|meta| plain("metadata", Shape::One, Kind::Message(meta)));
    [text("apiVersion"), text("kind")].into_iter().chain(metadata).collect()
}

fn plain(name: &'static str, shape: Shape, kind: Kind) -> Field {
    Field {
        name,
        tag: 0,
        kind,
        shape,
        required: false,
        always: false,
        pointer: true,
        newer: false,
        inline: false,
        list_type: None,
        map_type: None,
        patch: Patch::default(),
        default: None,
        rules: None,
    }
}

fn field(name: &'static str, schema: &Schema) -> Field {
    let list_type = match &schema.list {
        List::Atomic => ListType::Atomic,
        List::Set => ListType::Set,
        List::Map(keys) => ListType::Map(keys),
    };
    let map_type = schema.atomic.then_some(MapType::Atomic);
    match (&schema.additional, &schema.items) {
        (_, Some(items)) if schema.kind == Some(Type::Array) => {
            Field { list_type: Some(list_type), ..plain(name, Shape::List, one(items)) }
        }
        (Additional::Each(each), _) => Field { map_type, ..plain(name, Shape::Map, one(each)) },
        _ if schema.kind == Some(Type::Object) && !is_message(schema) => {
            Field { map_type, ..plain(name, Shape::Map, Kind::Json) }
        }
        _ => {
            // Defaults of keys also help to identify the elements of lists.
            let default =
                schema.default.as_ref().filter(|default| !default.is_object() && !default.is_array());
            let default = default.map(|default| intern::text(&default.to_string()));
            Field { map_type, default, ..plain(name, Shape::One, one(schema)) }
        }
    }
}

/// Whether an object's fields have names that are known.
fn is_message(schema: &Schema) -> bool {
    !schema.properties.is_empty() || schema.embedded
}

/// The type of one value. Lists within lists, and maps within either, are one value as a whole.
fn one(schema: &Schema) -> Kind {
    match schema.kind {
        _ if schema.int_or_string => Kind::IntOrString,
        Some(Type::Boolean) => Kind::Bool,
        Some(Type::Integer) => Kind::Int64,
        Some(Type::Number) => Kind::Double,
        Some(Type::String) => Kind::String,
        Some(Type::Object) if is_message(schema) => Kind::Message(object(schema)),
        Some(Type::Array | Type::Object) | None => Kind::Json,
    }
}

fn object(schema: &Schema) -> MessageRef {
    let mut fields = if schema.embedded { common() } else { Vec::new() };
    let own = schema.properties.iter().filter(|(name, _)| !schema.embedded || !is_common(name));
    fields.extend(own.map(|(name, schema)| field(name, schema)));
    schema::add("", None, schema.atomic, others(schema), fields)
}

/// How to treat members that the schema does not name.
fn others(schema: &Schema) -> UnknownFields {
    if schema.preserve_unknown || schema.additional == Additional::Any {
        UnknownFields::Kept
    } else {
        UnknownFields::Refused
    }
}
