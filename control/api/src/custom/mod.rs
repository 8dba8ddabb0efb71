//! Custom resources: what a definition (`CustomResourceDefinition`) makes the API serve.
//!
//! [`Definition::read`] turns a valid definition into rows of the scheme, one for each version. A row carries
//! the [`Custom`] that says how its objects are formed and shown; for as long as it lives, the schema table
//! knows the resource too.

mod definition;
mod jsonpath;

use std::collections::HashMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock, OnceLock, PoisonError, RwLock, Weak};

use serde_json::Value;

use crate::codec::footprint::Footprint;
use crate::schema::Message;
use crate::structural::{self, Schema};

pub use definition::Definition;
pub use jsonpath::{IndexOutOfBounds, JsonPath, JsonPathError};

/// What is served now, by name.
static SERVED: LazyLock<RwLock<HashMap<&'static str, Weak<Custom>>>> = LazyLock::new(RwLock::default);

/// One version of a custom resource.
pub struct Custom {
    /// The name of its type in the schema table. It is of this very schema: another one has another name.
    name: &'static str,
    kind: (&'static str, &'static str, &'static str),
    /// The kind of its lists; empty if the definition names none.
    pub(crate) list_kind: String,
    /// What its objects hold.
    pub schema: Schema,
    /// Whether statuses are written through `/status` alone.
    pub has_status: bool,
    /// Where its objects have their number of replicas.
    pub scale: Option<Scale>,
    /// What `kubectl get` shows beside the name.
    pub columns: Vec<Column>,
    /// Fields by which objects can be selected: `spec.color`.
    pub selectable: &'static [&'static str],
    /// The warning for users of a deprecated version.
    pub deprecation: Option<String>,
    /// The webhook that converts objects between versions; `None`: only `apiVersion` differs between them.
    pub conversion: Option<Arc<Conversion>>,
    /// Its OpenAPI schema as it was written, compressed.
    document: Box<[u8]>,
    /// The memory that [`Self::document`] takes.
    pub footprint: Footprint,
    message: OnceLock<&'static Message>,
}

/// A conversion webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conversion {
    /// How to reach it (`clientConfig`).
    pub client: Value,
    /// The versions of `ConversionReview` that it accepts.
    pub versions: Vec<String>,
}

/// Where the `scale` subresource reads and writes.
#[derive(Clone, Debug, PartialEq)]
pub struct Scale {
    /// The wanted number of replicas: names from the object on.
    pub spec: Vec<Box<str>>,
    /// The number that there is.
    pub status: Vec<Box<str>>,
    /// The selector of its pods, as text.
    pub selector: Option<Vec<Box<str>>>,
}

/// A column of `kubectl get`.
#[derive(Clone, Debug, PartialEq)]
pub struct Column {
    /// Its title.
    pub name: String,
    /// The type of its cells: `string`, `integer`, `number`, `boolean`, `date`.
    pub kind: String,
    /// Their format.
    pub format: String,
    /// What it shows.
    pub description: String,
    /// 0 is always shown; more only in wide output.
    pub priority: i64,
    /// Where its cells come from.
    pub path: JsonPath,
}

impl Custom {
    /// Its message in the schema table.
    pub fn message(&self) -> &'static Message {
        self.message.get_or_init(|| structural::message(self.name, self.kind, &self.schema))
    }

    /// Its OpenAPI schema, as the definition has it.
    pub fn document(&self) -> Value {
        // Compressed by us, from a tree.
        let length = usize::try_from(self.footprint.text).unwrap_or_default();
        let text = zstd::bulk::decompress(&self.document, length).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }
}

/// The custom resource with this name in the schema table, if it is served.
pub(crate) fn find(name: &str) -> Option<Arc<Custom>> {
    SERVED.read().unwrap_or_else(PoisonError::into_inner).get(name)?.upgrade()
}

/// Makes a custom resource known to [`find`], and drops those that were deleted. Returns the one that is served.
fn announce(custom: Arc<Custom>) -> Arc<Custom> {
    let mut served = SERVED.write().unwrap_or_else(PoisonError::into_inner);
    served.retain(|_, custom| custom.strong_count() > 0);
    // Another thread may have read the same definition meanwhile. If ours replaced that entry, the resource would be
    // unknown as soon as ours is dropped, although the other is still served.
    if let Some(known) = served.get(custom.name).and_then(Weak::upgrade) {
        return known;
    }
    served.insert(custom.name, Arc::downgrade(&custom));
    custom
}

impl fmt::Debug for Custom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl PartialEq for Custom {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Custom {}

impl Hash for Custom {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

#[cfg(test)]
mod tests;
