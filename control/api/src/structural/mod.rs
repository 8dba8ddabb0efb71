//! Structural schemas: what a custom resource's definition says about its objects, ready to be applied.
//!
//! [`Schema::read`] takes it from the definition's OpenAPI schema, and [`conform()`] drops unknown fields and fills in
//! defaults; `sampan-kinds` validates schemas and objects. Built-in kinds have the schema table instead; `node` makes a
//! part of that table of a structural schema, for everything that walks it.

mod conform;
mod expression;
pub mod formats;
mod go_regex;
mod node;
pub mod patterns;
mod read;

use serde_json::Value;

pub use conform::{complete, conform, has_unknown};
pub use expression::Expression;
pub use read::{flag, text, texts};

pub(crate) use node::message;

/// What a value may be, and what it holds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Schema {
    /// Its type; none where any will do.
    pub kind: Option<Type>,
    /// Whether it may be null.
    pub nullable: bool,
    /// Whether unknown fields stay (`x-kubernetes-preserve-unknown-fields`).
    pub preserve_unknown: bool,
    /// Whether it is an object with a type and metadata of its own (`x-kubernetes-embedded-resource`).
    pub embedded: bool,
    /// Whether it is an integer or a text (`x-kubernetes-int-or-string`).
    pub int_or_string: bool,
    /// Whether server-side apply owns an object as a whole (`x-kubernetes-map-type: atomic`).
    pub atomic: bool,
    /// The fields of an object, by name.
    pub properties: Vec<(&'static str, Schema)>,
    /// What an object's other fields are.
    pub additional: Additional,
    /// What a list's elements are.
    pub items: Option<Box<Schema>>,
    /// What identifies a list's elements.
    pub list: List,
    /// What stands for a missing value.
    pub default: Option<Box<Value>>,
    /// What else a value must be.
    pub rules: Option<Box<Rules>>,
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// A list.
    Array,
    /// `true` or `false`.
    Boolean,
    /// A whole number.
    Integer,
    /// Any number.
    Number,
    /// Fields with names.
    Object,
    /// Text.
    String,
}

impl Type {
    /// Every type.
    pub const ALL: [Self; 6] =
        [Self::Array, Self::Boolean, Self::Integer, Self::Number, Self::Object, Self::String];

    /// As schemas spell it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Array => "array",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Object => "object",
            Self::String => "string",
        }
    }

    /// The type spelled so, if it is one.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|ty| ty.as_str() == text)
    }
}

/// Fields of an object beyond its properties.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Additional {
    /// There are none.
    #[default]
    None,
    /// They may be anything.
    Any,
    /// Each is like this.
    Each(Box<Schema>),
}

/// What identifies the elements of a list (`x-kubernetes-list-type`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum List {
    /// Nothing: the list is one value.
    #[default]
    Atomic,
    /// The elements themselves, each of which occurs once.
    Set,
    /// These fields of theirs.
    Map(&'static [&'static str]),
}

/// What a value must be beyond its type.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rules {
    /// The form of a text.
    pub format: Option<Box<str>>,
    /// A regular expression for texts.
    pub pattern: Option<Box<str>>,
    /// The least number, and whether it is too little itself.
    pub minimum: Option<(f64, bool)>,
    /// The greatest number, and whether it is too much itself.
    pub maximum: Option<(f64, bool)>,
    /// Numbers are multiples of this.
    pub multiple_of: Option<f64>,
    /// The least and the greatest number of characters.
    pub length: Limits,
    /// The least and the greatest number of elements.
    pub items: Limits,
    /// The least and the greatest number of fields.
    pub properties: Limits,
    /// One of these, unless there are none.
    pub values: Vec<Value>,
    /// Fields that must be there.
    pub required: Vec<&'static str>,
    /// All of these hold.
    pub all_of: Vec<Schema>,
    /// One or more of these hold.
    pub any_of: Vec<Schema>,
    /// Exactly one of these holds.
    pub one_of: Vec<Schema>,
    /// This does not hold.
    pub not: Option<Box<Schema>>,
    /// Expressions that are true (`x-kubernetes-validations`).
    pub expressions: Vec<Expression>,
}

/// The least and the greatest of something that is counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// No fewer.
    pub least: Option<usize>,
    /// No more.
    pub most: Option<usize>,
}

impl Schema {
    /// The schema of a property.
    pub fn property(&self, name: &str) -> Option<&Self> {
        let at = self.properties.binary_search_by(|(known, _)| (*known).cmp(name)).ok()?;
        self.properties.get(at).map(|(_, schema)| schema)
    }

    /// The schema of a field: a property's, or that of all other fields.
    pub fn field(&self, name: &str) -> Option<&Self> {
        self.property(name).or(match &self.additional {
            Additional::Each(schema) => Some(schema),
            Additional::None | Additional::Any => None,
        })
    }
}

/// Whether a field belongs to every object that stands alone, whatever its schema says.
pub fn is_common(name: &str) -> bool {
    matches!(name, "apiVersion" | "kind" | "metadata")
}
