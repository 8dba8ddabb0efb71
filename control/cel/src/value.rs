//! Values of expressions. Values from objects are borrowed, not copied.

use std::borrow::Cow;
use std::net::IpAddr;
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Map, Value};

use super::authorization::{AccessCache, AccessCheck, AccessDecision};
use super::eval::EvalError;
use sampan_api::quantity::Quantity;
use sampan_api::structural::{Schema, Type};
use sampan_api::time;

/// A value.
#[derive(Clone, Debug)]
pub enum Val<'a> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// A floating-point number.
    Double(f64),
    /// A string.
    String(Cow<'a, str>),
    /// Bytes.
    Bytes(Cow<'a, [u8]>),
    /// A list.
    List(Items<'a>),
    /// A map.
    Map(Fields<'a>),
    /// A timestamp.
    Time(Timestamp),
    /// A duration.
    Duration(SignedDuration),
    /// The type of a value.
    Type(&'static str),
    /// A resource quantity: `100m`.
    Quantity(Quantity),
    /// An IP address.
    Address(IpAddr),
    /// A CIDR range: its address and its prefix length.
    Range(IpAddr, u8),
    /// A semantic version: `1.2.3-alpha`.
    Version(Rc<([u64; 3], String)>),
    /// A URL, as a validated string.
    Url(Cow<'a, str>),
    /// A named string format.
    Format(&'static str),
    /// An optional value.
    Optional(Option<Rc<Val<'a>>>),
    /// An authorizer, and the check that the calls on it have described so far.
    Access(&'a AccessCache, Rc<AccessCheck>),
    /// The decision on an authorization check.
    Decision(Rc<AccessDecision>),
    /// A value whose computation failed. The error is raised where the value is used.
    Failed(Rc<EvalError>),
}

/// The elements of a list.
#[derive(Clone, Debug)]
pub enum Items<'a> {
    /// The elements of an object's field, and their schema.
    Given(&'a [Value], Option<&'a Schema>),
    /// Elements that an expression computed.
    Made(Rc<Vec<Val<'a>>>),
}

/// The entries of a map.
#[derive(Clone, Debug)]
pub enum Fields<'a> {
    /// The fields of an object, and its schema.
    Given(&'a Map<String, Value>, Option<&'a Schema>),
    /// Entries that an expression computed.
    Made(Rc<Vec<(Val<'a>, Val<'a>)>>),
}

impl<'a> Val<'a> {
    /// A timestamp, unless its computation has overflowed. CEL's begin with the year 1.
    pub(crate) fn time(at: Option<Timestamp>) -> Result<Self, EvalError> {
        let at = at.filter(|at| *at >= Timestamp::constant(-62_135_596_800, 0));
        at.map(Self::Time).ok_or_else(|| EvalError::new("timestamp overflow"))
    }

    /// A duration, unless its computation has overflowed. As in Go, its nanoseconds must fit 64 bits.
    pub(crate) fn duration(length: Option<SignedDuration>) -> Result<Self, EvalError> {
        let length = length.filter(|length| i64::try_from(length.as_nanos()).is_ok());
        length.map(Self::Duration).ok_or_else(|| EvalError::new("integer overflow"))
    }

    /// A value of an object, typed as its schema says.
    pub fn of(value: &'a Value, schema: Option<&'a Schema>) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(flag) => Self::Bool(*flag),
            Value::Number(number) => match (number.as_i64(), schema.and_then(|schema| schema.kind)) {
                (Some(whole), kind) if kind != Some(Type::Number) => Self::Int(whole),
                _ => Self::Double(number.as_f64().unwrap_or_default()),
            },
            Value::String(text) => text_of(text, schema),
            Value::Array(items) => {
                Self::List(Items::Given(items, schema.and_then(|schema| schema.items.as_deref())))
            }
            Value::Object(members) => Self::Map(Fields::Given(members, schema)),
        }
    }

    /// A map from these names to these values.
    pub fn named(values: impl IntoIterator<Item = (String, Self)>) -> Self {
        let entries = values.into_iter().map(|(name, value)| (Self::text(name), value));
        Self::Map(Fields::Made(Rc::new(entries.collect())))
    }

    /// The value as JSON; `None` if JSON cannot express it.
    pub fn to_json(&self) -> Option<Value> {
        Some(match self {
            Self::Null => Value::Null,
            Self::Bool(flag) => (*flag).into(),
            Self::Int(number) => (*number).into(),
            Self::Uint(number) => (*number).into(),
            Self::Double(number) => (*number).into(),
            Self::List(items) => {
                Value::Array(items.iter().map(|item| item.to_json()).collect::<Option<_>>()?)
            }
            Self::Map(fields) => {
                let entry = |(key, value): (Self, Self)| match key {
                    Self::String(key) => Some((key.into_owned(), value.to_json()?)),
                    _ => None,
                };
                Value::Object(fields.iter().map(entry).collect::<Option<_>>()?)
            }
            Self::Bytes(bytes) => STANDARD.encode(bytes).into(),
            Self::Type(_) | Self::Format(_) | Self::Optional(_) => return None,
            Self::Access(..) | Self::Decision(_) | Self::Failed(_) => return None,
            other => super::functions::string(other)?.into(),
        })
    }

    /// A computed list.
    pub(super) fn list(items: Vec<Self>) -> Self {
        Self::List(Items::Made(Rc::new(items)))
    }

    /// A computed string.
    pub(super) fn text(text: impl Into<String>) -> Self {
        Self::String(Cow::Owned(text.into()))
    }

    /// An optional value.
    pub(super) fn maybe(value: Option<Self>) -> Self {
        Self::Optional(value.map(Rc::new))
    }

    /// What `type()` returns.
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Time(_) => "google.protobuf.Timestamp",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::Type(_) => "type",
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Address(_) => "net.IP",
            Self::Range(..) => "net.CIDR",
            Self::Version(_) => "kubernetes.Semver",
            Self::Url(_) => "kubernetes.URL",
            Self::Format(_) => "kubernetes.NamedFormat",
            Self::Optional(_) => "optional_type",
            Self::Access(..) => "kubernetes.authorization.Authorizer",
            Self::Decision(_) => "kubernetes.authorization.Decision",
            Self::Failed(_) => "error",
        }
    }
}

/// The field name that an identifier in an expression stands for: CEL escapes reserved words and characters that
/// identifiers cannot contain, with underscores around them.
pub(super) fn plain_name(name: &str) -> String {
    if !name.contains("__") {
        return name.to_owned();
    }
    let mut plain = name.to_owned();
    for (word, character) in
        [("__underscores__", "__"), ("__dot__", "."), ("__dash__", "-"), ("__slash__", "/")]
    {
        plain = plain.replace(word, character);
    }
    let reserved = plain.strip_prefix("__").and_then(|rest| rest.strip_suffix("__"));
    reserved.map(str::to_owned).unwrap_or(plain)
}

/// Converts a string; some formats have types of their own.
fn text_of<'a>(text: &'a str, schema: Option<&'a Schema>) -> Val<'a> {
    let format = schema.and_then(|schema| schema.rules.as_ref()?.format.as_deref());
    let typed = match format {
        Some("date-time") => time::parse(text).map(Val::Time),
        Some("date") => time::parse(&format!("{text}T00:00:00Z")).map(Val::Time),
        Some("duration") => sampan_api::duration::parse_go(text).map(Val::Duration),
        _ => None,
    };
    typed.unwrap_or(Val::String(Cow::Borrowed(text)))
}

impl<'a> Items<'a> {
    /// The number of elements.
    pub fn len(&self) -> usize {
        match self {
            Self::Given(items, _) => items.len(),
            Self::Made(items) => items.len(),
        }
    }

    /// Whether the list is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The element at an index.
    pub(super) fn get(&self, index: usize) -> Option<Val<'a>> {
        match self {
            Self::Given(items, schema) => items.get(index).map(|item| Val::of(item, *schema)),
            Self::Made(items) => items.get(index).cloned(),
        }
    }

    /// Iterates over the elements.
    pub(super) fn iter(&self) -> impl Iterator<Item = Val<'a>> + '_ {
        (0..self.len()).filter_map(move |index| self.get(index))
    }
}

impl<'a> Fields<'a> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        match self {
            Self::Given(members, _) => members.len(),
            Self::Made(entries) => entries.len(),
        }
    }

    /// Whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value of a key.
    pub(super) fn get(&self, key: &Val<'a>) -> Option<Val<'a>> {
        match (self, key) {
            (Self::Given(members, schema), Val::String(name)) => {
                let field = schema.and_then(|schema| schema.field(name));
                members.get(&**name).map(|value| Val::of(value, field))
            }
            (Self::Given(..), _) => None,
            (Self::Made(entries), key) => {
                entries.iter().find(|(known, _)| known == key).map(|(_, value)| value.clone())
            }
        }
    }

    /// The value of a field by its identifier in an expression, in which invalid characters are escaped as words
    /// between underscores.
    pub(super) fn select(&self, name: &str) -> Option<Val<'a>> {
        let exact = self.get(&Val::text(name));
        if exact.is_some() || !name.contains("__") {
            return exact;
        }
        self.get(&Val::text(plain_name(name)))
    }

    /// Iterates over the entries.
    pub(super) fn iter(&self) -> Box<dyn Iterator<Item = (Val<'a>, Val<'a>)> + '_> {
        match self {
            Self::Given(members, schema) => Box::new(members.iter().map(move |(name, value)| {
                let field = schema.and_then(|schema| schema.field(name));
                (Val::String(Cow::Borrowed(name.as_str())), Val::of(value, field))
            })),
            Self::Made(entries) => Box::new(entries.iter().cloned()),
        }
    }
}
