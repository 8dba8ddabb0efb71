//! The OpenAPI documents of what is served, made when first asked for and kept compressed.

use std::collections::HashMap;
use std::hash::{Hash as _, Hasher as _};

use bytes::Bytes;
use parking_lot::Mutex;
use sampan_api::openapi::{self, Features};
use sampan_api::scheme::{GroupVersion, Scheme};
use sampan_api::status::Status;

/// The version that we claim to be: Kubernetes' and, behind the plus, our own.
pub(crate) const GIT_VERSION: &str = concat!("v1.35.0+sampan.", env!("CARGO_PKG_VERSION"));

const FEATURES: Features = Features { server_side_apply: true };
const LEVEL: i32 = 3;

/// The documents made so far, compressed.
#[derive(Default)]
pub(crate) struct Documents {
    /// Version 3: by group and version, with the hash of what they were made from.
    v3: Mutex<HashMap<GroupVersion, (String, Bytes)>>,
    v2: Mutex<Option<V2>>,
}

/// The one document of OpenAPI v2, in both forms, compressed.
#[derive(Clone)]
pub(crate) struct V2 {
    /// Changes when the served resources do.
    pub(crate) hash: String,
    json: Bytes,
    protobuf: Bytes,
}

impl V2 {
    /// The document as JSON.
    pub(crate) fn json(&self) -> Result<Vec<u8>, Status> {
        unpack(&self.json)
    }

    /// The document in the protobuf form that kubectl reads.
    pub(crate) fn protobuf(&self) -> Result<Vec<u8>, Status> {
        unpack(&self.protobuf)
    }
}

impl Documents {
    /// The v3 document of a group and version; `hash` is [`v3_hash`]'s.
    pub(crate) fn v3(&self, scheme: &Scheme, gv: &GroupVersion, hash: &str) -> Result<Vec<u8>, Status> {
        let kept = self.v3.lock().get(gv).cloned();
        if let Some((_, kept)) = kept.filter(|(of, _)| of == hash) {
            return unpack(&kept);
        }
        let text = v3_document(scheme, gv).to_string().into_bytes();
        self.v3.lock().insert(gv.clone(), (hash.to_owned(), pack(&text)?));
        Ok(text)
    }

    /// Drops the documents of groups and versions that are no longer served.
    pub(crate) fn retain(&self, scheme: &Scheme) {
        self.v3.lock().retain(|gv, _| scheme.group_versions().contains(gv));
    }

    /// The v2 document of everything that is served.
    pub(crate) fn v2(&self, scheme: &Scheme) -> Result<V2, Status> {
        let hash = v2_hash(scheme);
        if let Some(kept) = self.v2.lock().clone().filter(|kept| kept.hash == hash) {
            return Ok(kept);
        }
        let documents = scheme.group_versions().iter().map(|gv| v3_document(scheme, gv));
        let document = openapi::v2_document(documents, GIT_VERSION);
        let kept = V2 {
            hash,
            protobuf: pack(&openapi::v2_protobuf(&document))?,
            json: pack(document.to_string().as_bytes())?,
        };
        *self.v2.lock() = Some(kept.clone());
        Ok(kept)
    }
}

/// A text that changes when the v3 document of a group and version would.
pub(crate) fn v3_hash(scheme: &Scheme, gv: &GroupVersion) -> String {
    openapi::v3_hash(&gv.group, &gv.version, &scheme.resources_of(gv), GIT_VERSION, FEATURES)
}

fn v3_document(scheme: &Scheme, gv: &GroupVersion) -> serde_json::Value {
    openapi::v3_document(&gv.group, &gv.version, &scheme.resources_of(gv), GIT_VERSION, FEATURES)
}

fn v2_hash(scheme: &Scheme) -> String {
    let mut hasher = std::hash::DefaultHasher::new();
    scheme.group_versions().iter().for_each(|gv| v3_hash(scheme, gv).hash(&mut hasher));
    format!("{:016X}", hasher.finish())
}

fn pack(text: &[u8]) -> Result<Bytes, Status> {
    zstd::encode_all(text, LEVEL).map(Bytes::from).map_err(failed)
}

fn unpack(packed: &[u8]) -> Result<Vec<u8>, Status> {
    zstd::decode_all(packed).map_err(failed)
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn failed(error: std::io::Error) -> Status {
    Status::internal(format!("failed to cache the OpenAPI document: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_go_with_their_groups() {
        let (documents, scheme) = (Documents::default(), Scheme::built_in());
        let without_jobs = scheme.replaced(|resource| resource.group == "batch", &[]);
        for gv in scheme.group_versions().iter().filter(|gv| ["batch", "policy"].contains(&&*gv.group)) {
            documents.v3(scheme, gv, "").unwrap();
        }
        documents.retain(&without_jobs);
        let kept = documents.v3.lock();
        assert!(!kept.is_empty() && kept.keys().all(|gv| gv.group == "policy"));
    }
}
