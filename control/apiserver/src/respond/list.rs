//! Lists, written a chunk at a time: a list of many objects takes little memory and lets other requests run.

use std::sync::Arc;

use sampan_api::status::Status;
use serde_json::{Value, json};

use super::Renderer;
use crate::cacher::{Listing, Object, TypeMeta};
use crate::conversion;
use crate::memory::cost;
use crate::request::ContinueToken;
use crate::request::negotiate::{Form, Format, Include};
use crate::views::Abridger;

/// A chunk ends with the object that makes it this large.
const CHUNK: usize = 64 << 10;

/// The part of a list that is not written yet.
pub(crate) struct ListWriter {
    /// The text before the first object, until it is written.
    head: Vec<u8>,
    objects: std::vec::IntoIter<Arc<Object>>,
    /// Writes the items of a node's list.
    pub(crate) abridger: Option<Abridger>,
}

impl ListWriter {
    pub(crate) fn new(renderer: &Renderer<'_>, listing: Listing) -> Self {
        Self {
            head: renderer.head(&listing).into_bytes(),
            objects: listing.objects.into_iter(),
            abridger: None,
        }
    }

    /// Whether the whole list is written.
    pub(crate) fn is_done(&self) -> bool {
        self.head.is_empty() && self.objects.len() == 0
    }

    /// The most memory that writing and sending takes at a time: two chunks, and an object's tree if it is not sent as
    /// it is cached, or has to be read from the store.
    pub(crate) fn cost(&self, renderer: &Renderer<'_>) -> u64 {
        let objects = self.objects.as_slice();
        let Some(largest) = objects.iter().max_by_key(|object| object.size()) else { return 0 };
        let total: usize = objects.iter().map(|object| object.size()).sum();
        let chunks = 2 * total.min(CHUNK + largest.size()) + size_of_val(objects);
        let is_copied = renderer.output.format == Format::Json
            && !matches!(renderer.output.form, Form::Table(_))
            && !conversion::differs(renderer.requested)
            && self.abridger.is_none()
            && !largest.is_stub();
        chunks as u64 + if is_copied { 0 } else { cost::of_object(largest).tree() }
    }

    /// The next chunk; `None` after the last.
    pub(crate) async fn next(&mut self, renderer: &Renderer<'_>) -> Result<Option<Vec<u8>>, Status> {
        if self.is_done() {
            return Ok(None);
        }
        let mut out = std::mem::take(&mut self.head);
        let is_yaml = renderer.output.format == Format::Yaml;
        if is_yaml && !out.is_empty() {
            out = yaml_head(out, self.objects.len());
        }
        let api_version = renderer.requested.api_version();
        let of = TypeMeta { api_version: &api_version, kind: &renderer.requested.kind };
        while out.len() < CHUNK
            && let Some(object) = self.objects.next()
        {
            let object =
                if object.is_stub() { Box::pin(renderer.registry.load(&object)).await? } else { object };
            let start = out.len();
            match &self.abridger {
                Some(abridger) => write(&mut out, &abridger.item(renderer.requested, &object)),
                None => renderer.write_item(&mut out, &object, of),
            }
            if is_yaml {
                let item: Value = serde_json::from_slice(&out.split_off(start)).unwrap_or_default();
                out.extend_from_slice(yaml(&Value::Array(vec![item])).as_bytes());
            } else if !self.is_done() {
                out.push(b',');
            }
        }
        if self.is_done() && !is_yaml {
            out.extend_from_slice(b"]}");
        }
        Ok(Some(out))
    }
}

impl Renderer<'_> {
    fn head(&self, listing: &Listing) -> String {
        let meta = |version| format!("meta.k8s.io/{version}");
        let (kind, api_version, rest) = match self.output.form {
            Form::Plain => {
                (self.requested.list_kind(), self.requested.api_version(), r#""items""#.to_owned())
            }
            Form::Partial(version) => {
                ("PartialObjectMetadataList".to_owned(), meta(version), r#""items""#.to_owned())
            }
            Form::Table(version) => {
                let columns = Value::from(self.table(version).columns());
                ("Table".to_owned(), meta(version), format!(r#""columnDefinitions":{columns},"rows""#))
            }
        };
        let metadata = metadata(listing, self.now);
        format!(r#"{{"apiVersion":"{api_version}","kind":"{kind}","metadata":{metadata},{rest}:["#)
    }

    fn write_item(&self, out: &mut Vec<u8>, object: &Object, of: TypeMeta<'_>) {
        let (revision, as_stored) = (object.revision(), !conversion::differs(self.requested));
        // As in Kubernetes, only the items of custom resources name their type.
        let named = self.requested.custom.is_some().then_some(of);
        match self.output.form {
            Form::Plain if as_stored => object.write(out, named, revision),
            Form::Partial(version) if as_stored => object.write_partial(out, version, revision),
            Form::Plain | Form::Partial(_) => write(out, &self.shaped(object.to_value(named, revision))),
            Form::Table(version) if as_stored && self.include == Include::Metadata => {
                out.extend_from_slice(br#"{"cells":"#);
                write(out, &self.table(version).cells(&object.to_value(Some(of), revision)).into());
                out.extend_from_slice(br#","object":"#);
                object.write_partial(out, version, revision);
                out.push(b'}');
            }
            Form::Table(version) => write(out, &self.table(version).row(object.to_value(Some(of), revision))),
        }
    }
}

/// The head of a list of `count` objects as YAML, with the key of the objects at its end.
fn yaml_head(mut json: Vec<u8>, count: usize) -> Vec<u8> {
    json.extend_from_slice(b"]}");
    let mut head: serde_json::Map<String, Value> = serde_json::from_slice(&json).unwrap_or_default();
    let key = ["items", "rows"].into_iter().find(|key| head.remove(*key).is_some()).unwrap_or_default();
    format!("{}{key}:{}\n", yaml(&head.into()), if count == 0 { " []" } else { "" }).into_bytes()
}

fn yaml(value: &Value) -> String {
    // Every tree of JSON has a form in YAML.
    serde_saphyr::to_string(value).unwrap_or_default()
}

fn write(out: &mut Vec<u8>, value: &Value) {
    // Writing a tree to memory cannot fail.
    let _ = serde_json::to_writer(out, value);
}

fn metadata(listing: &Listing, now: jiff::Timestamp) -> Value {
    let mut metadata = json!({"resourceVersion": listing.revision.to_string()});
    if let (Some(members), Some(next)) = (metadata.as_object_mut(), &listing.next) {
        let token =
            ContinueToken { issued: now.as_second(), revision: Some(listing.revision), from: next.clone() };
        members.insert("continue".into(), token.encode().into());
        if let Some(remaining) = listing.remaining {
            members.insert("remainingItemCount".into(), remaining.into());
        }
    }
    metadata
}
