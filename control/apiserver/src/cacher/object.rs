//! One cached object: the bytes that clients get, and what selectors ask for.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sampan_api::codec::footprint::Footprint;
use sampan_api::meta::ObjectMeta;
use sampan_resources::Lease;
use serde_json::Value;

use super::packed::Packed;
use super::texts::StringList;
use crate::quota::Class;
use sampan_kinds::strategy::Strategy;
use sampan_kinds::validation::view::member;

/// An object as of one revision, immutable and shared.
///
/// The bytes are the object's JSON behind `{"metadata":{"resourceVersion":"N",`. What stands before
/// them (kind, version, revision) is written when the object is served, so that the same bytes
/// serve every form of an answer: alone, in a list, in a watch event, as the last state of a
/// deleted object.
///
/// A *stub* has only what selectors ask for; [`super::Caches::load`] gives it its bytes before it is written.
#[derive(Debug)]
pub(crate) struct Object {
    revision: u64,
    tail: Packed,
    /// Where the metadata ends in `tail`.
    metadata_end: usize,
    /// The texts at [`KEY`], [`REFERENCES`], [`VERSION`] and from [`FIELDS`] on; then name and value of each label.
    texts: StringList,
    /// The index of the first label in `texts`.
    labels: usize,
    /// See [`Object::valid_at`]; 0 for none.
    valid_at: AtomicU64,
    /// The room for `tail`, for kinds that have stubs.
    _memory: Option<Lease>,
}

const KEY: usize = 0;
/// What the object refers to, as `plural/name`, a line each.
const REFERENCES: usize = 1;
/// See [`Object::version`]; empty for none.
const VERSION: usize = 2;
/// Values of the strategy's field labels, in their order.
const FIELDS: usize = 3;

impl Object {
    /// From the bytes in the store.
    pub(crate) fn from_stored(
        strategy: &dyn Strategy,
        key: &str,
        stored: &[u8],
        revision: u64,
    ) -> Result<Self, serde_json::Error> {
        let value = crate::stored::read(strategy, stored)?;
        Ok(Self::new(strategy, key, &value).at(revision))
    }

    /// An object that has no revision yet.
    pub(crate) fn new(strategy: &dyn Strategy, key: &str, value: &Value) -> Self {
        let references = strategy.references(value).join("\n");
        let version = strategy.stored_version(value).unwrap_or_default();
        let fields: Vec<_> = strategy.field_labels().iter().map(|l| strategy.field_value(value, l)).collect();
        let labels = ObjectMeta::of(value).labels().into_iter().flatten();
        let texts = [key, &references, &version]
            .into_iter()
            .chain(fields.iter().map(AsRef::as_ref))
            .chain(labels.flat_map(|(name, value)| [name, value.as_str().unwrap_or_default()]));
        let (tail, metadata_end) = tail(value);
        let (texts, labels) = (texts.collect(), FIELDS + fields.len());
        Self { revision: 0, tail, metadata_end, texts, labels, valid_at: AtomicU64::new(0), _memory: None }
    }

    fn text(&self, index: usize) -> &str {
        self.texts.get(index).unwrap_or_default()
    }

    /// The object with the revision at which it was stored.
    pub(super) fn at(self, revision: u64) -> Self {
        Self { revision, ..self }
    }

    /// See [`Packed::pack`].
    pub(super) fn packed(mut self, base: &mut Arc<[u8]>, memory: Option<Lease>) -> Self {
        self.tail.pack(base);
        Self { _memory: memory, ..self }
    }

    /// The object without its content.
    pub(super) fn into_stub(self) -> Self {
        let tail = Packed::Absent { length: self.tail.len(), nodes: self.footprint().nodes };
        Self { tail, ..self }
    }

    /// The memory of its text and its tree. It scans the content, which a stub has done in advance.
    pub(crate) fn footprint(&self) -> Footprint {
        let nodes = match &self.tail {
            Packed::Whole(bytes) => Footprint::of_json(bytes).nodes,
            Packed::Difference { length, .. } => {
                let mut text = Vec::new();
                self.tail.write(&mut text, *length);
                Footprint::of_json(&text).nodes
            }
            Packed::Absent { nodes, .. } => *nodes,
        };
        Footprint { text: self.size() as u64, nodes }
    }

    /// Whether its content is only in the store.
    pub(crate) fn is_stub(&self) -> bool {
        matches!(self.tail, Packed::Absent { .. })
    }

    /// A late revision at which the store had this state, unless it is the current one in the cache.
    pub(super) fn valid_at(&self) -> Option<u64> {
        Some(self.valid_at.load(Ordering::Acquire)).filter(|revision| *revision > 0)
    }

    pub(crate) fn set_valid_at(&self, revision: u64) {
        self.valid_at.store(revision, Ordering::Release);
    }

    /// The bytes for the store: everything but the resourceVersion, which the store knows.
    pub(crate) fn to_stored(&self, TypeMeta { api_version, kind }: TypeMeta<'_>) -> Vec<u8> {
        let head = format!(r#"{{"apiVersion":"{api_version}","kind":"{kind}","metadata":{{"#);
        let mut out = head.into_bytes();
        self.tail.write(&mut out, self.tail.len());
        out
    }

    /// Where the object lies among those of its kind: `namespace/name`, or the name alone.
    pub(crate) fn key(&self) -> &str {
        self.text(KEY)
    }

    /// The revision of its last change.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// The API version of the stored object, if a webhook converts between the versions of its kind.
    pub(crate) fn version(&self) -> Option<&str> {
        Some(self.text(VERSION)).filter(|version| !version.is_empty())
    }

    /// Its name.
    pub(crate) fn name(&self) -> &str {
        self.key().rsplit_once('/').map_or(self.key(), |(_, name)| name)
    }

    /// Its namespace; empty where it has none.
    pub(crate) fn namespace(&self) -> &str {
        self.key().rsplit_once('/').map_or("", |(namespace, _)| namespace)
    }

    /// A label's value.
    pub(crate) fn label(&self, name: &str) -> Option<&str> {
        let at = (self.labels..).step_by(2).find(|at| self.texts.get(*at).is_none_or(|key| key == name))?;
        self.texts.get(at + 1)
    }

    /// The value of a field label.
    pub(crate) fn field(&self, strategy: &dyn Strategy, label: &str) -> Option<&str> {
        match label {
            "metadata.name" => Some(self.name()),
            "metadata.namespace" => Some(self.namespace()),
            other => {
                let at = strategy.field_labels().iter().position(|l| *l == other)?;
                self.texts.get(FIELDS + at).filter(|_| FIELDS + at < self.labels)
            }
        }
    }

    /// Its labels.
    pub(super) fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        (self.labels..).step_by(2).map_while(|at| self.texts.get(at).zip(self.texts.get(at + 1)))
    }

    /// The names of the objects of a resource that it refers to.
    pub(super) fn references(&self, plural: &str) -> impl Iterator<Item = &str> {
        self.text(REFERENCES).lines().filter_map(move |line| line.strip_prefix(plural)?.strip_prefix('/'))
    }

    /// Whether two objects differ at most in their revisions. Not for stubs.
    pub(super) fn has_same_content(&self, other: &Self) -> bool {
        let text = |object: &Self| {
            let mut text = Vec::new();
            object.write(&mut text, None, 0);
            text
        };
        self.tail.len() == other.tail.len() && text(self) == text(other)
    }

    /// Whether it refers to this object of its namespace.
    pub(crate) fn refers_to(&self, plural: &str, name: &str) -> bool {
        self.references(plural).any(|known| known == name)
    }

    /// Roughly how many bytes it takes in a response.
    pub(crate) fn size(&self) -> usize {
        self.tail.len() + 256
    }

    /// Roughly how many bytes it holds in memory, at most.
    pub(crate) fn memory(&self) -> usize {
        if self.is_stub() { self.texts.size() + 256 } else { self.size() }
    }

    /// What it counts for the quota.
    pub(crate) fn charge(&self, class: Class) -> u64 {
        class.charge(self.tail.len(), self.texts.size())
    }

    /// Appends the JSON as of `revision`, with its type where one is given.
    pub(crate) fn write(&self, out: &mut Vec<u8>, of: Option<TypeMeta<'_>>, revision: u64) {
        out.reserve(self.tail.len() + 128);
        self.write_head(out, of, revision);
        self.tail.write(out, self.tail.len());
    }

    /// Appends its metadata alone, as a `PartialObjectMetadata` of this version of `meta.k8s.io`.
    pub(crate) fn write_partial(&self, out: &mut Vec<u8>, version: &str, revision: u64) {
        let of = TypeMeta { api_version: &format!("meta.k8s.io/{version}"), kind: "PartialObjectMetadata" };
        self.write_head(out, Some(of), revision);
        self.tail.write(out, self.metadata_end);
        out.push(b'}');
    }

    fn write_head(&self, out: &mut Vec<u8>, of: Option<TypeMeta<'_>>, revision: u64) {
        out.push(b'{');
        if let Some(TypeMeta { api_version, kind }) = of {
            out.extend_from_slice(b"\"kind\":\"");
            out.extend_from_slice(kind.as_bytes());
            out.extend_from_slice(b"\",\"apiVersion\":\"");
            out.extend_from_slice(api_version.as_bytes());
            out.extend_from_slice(b"\",");
        }
        out.extend_from_slice(b"\"metadata\":{\"resourceVersion\":\"");
        out.extend_from_slice(revision.to_string().as_bytes());
        out.extend_from_slice(b"\"");
        if self.metadata_end > 1 {
            out.push(b',');
        }
    }

    /// The object as a tree, as of `revision`.
    pub(crate) fn to_value(&self, of: Option<TypeMeta<'_>>, revision: u64) -> Value {
        let mut text = Vec::new();
        self.write(&mut text, of, revision);
        // The text was made from a tree by us.
        serde_json::from_slice(&text).unwrap_or_default()
    }
}

/// The type of an object, as its JSON names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TypeMeta<'a> {
    /// `v1`, `apps/v1`.
    pub(crate) api_version: &'a str,
    /// `Pod`.
    pub(crate) kind: &'a str,
}

/// The JSON after `{"metadata":{"resourceVersion":"N",`: the rest of the metadata first, then the
/// other members without the type. Also returns where the metadata ends.
fn tail(value: &Value) -> (Packed, usize) {
    let mut out = Vec::with_capacity(4096);
    write_members(&mut out, member(value, "metadata"), &["resourceVersion"]);
    let metadata_end = out.len();
    write_members(&mut out, value, &["apiVersion", "kind", "metadata"]);
    (Packed::Whole(out.into()), metadata_end)
}

/// Appends the members of an object and its closing brace.
fn write_members(out: &mut Vec<u8>, object: &Value, except: &[&str]) {
    for (name, value) in object.as_object().into_iter().flatten() {
        if except.contains(&name.as_str()) {
            continue;
        }
        if !out.is_empty() {
            out.push(b',');
        }
        // Writing to memory cannot fail.
        drop(serde_json::to_writer(&mut *out, name));
        out.push(b':');
        drop(serde_json::to_writer(&mut *out, value));
    }
    out.push(b'}');
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn written(value: Value) -> Value {
        let (tail, metadata_end) = tail(&value);
        let (texts, valid_at) = (["ns/a"].into_iter().collect(), AtomicU64::new(0));
        let object =
            Object { revision: 3, tail, metadata_end, texts, labels: FIELDS, valid_at, _memory: None };
        object.to_value(Some(TypeMeta { api_version: "v1", kind: "Pod" }), 7)
    }

    #[test]
    fn a_stub_has_the_footprint_of_its_content() {
        for (data, nodes) in
            [(json!("x".repeat(100_000)), 0..2000), (json!(vec![json!({"a": 0}); 1000]), 640_000..800_000)]
        {
            let (tail, metadata_end) = tail(&json!({"metadata": {"name": "a"}, "data": data}));
            let (texts, valid_at) = (["ns/a"].into_iter().collect(), AtomicU64::new(0));
            let object =
                Object { revision: 3, tail, metadata_end, texts, labels: FIELDS, valid_at, _memory: None };
            let footprint = object.footprint();
            assert!(nodes.contains(&footprint.nodes), "{footprint:?}");
            assert_eq!(object.into_stub().footprint(), footprint);
        }
    }

    #[test]
    fn an_object_is_served_with_its_type_and_the_revision_asked_for() {
        let cases = [
            (
                json!({"apiVersion": "x", "kind": "y", "metadata": {"name": "a", "resourceVersion": "1"}, "spec": {"b": 1}}),
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "resourceVersion": "7"}, "spec": {"b": 1}}),
            ),
            (
                json!({"data": {"k": "v"}, "metadata": {"name": "a"}}),
                json!({"apiVersion": "v1", "kind": "Pod", "data": {"k": "v"}, "metadata": {"name": "a", "resourceVersion": "7"}}),
            ),
            (
                json!({"metadata": {}}),
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"resourceVersion": "7"}}),
            ),
        ];
        for (stored, served) in cases {
            assert_eq!(written(stored), served);
        }
    }
}
