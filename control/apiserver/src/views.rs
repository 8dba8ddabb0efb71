//! What spares nodes traffic in lists and watches: views, and lists that omit what the client holds. Pure.
//!
//! A view (`sampanView=NAME`) leaves out objects and fields that a part of a node does not read, and its watch has no
//! events for changes of those. It never shows more than the request would without it, and clients work with servers that
//! ignore it.
//!
//! A list request may have the [`digest`]s of the client's objects as its body, with the content type [`HELD`]. Each item
//! with one of these digests is replaced by the digest's position in the body.
//!
//! A view is part of a selection. A server keeps no state for a node beyond the watch itself, so any server can respond
//! after any outage. `ARCHITECTURE.md` lists the parameters.

use std::collections::HashMap;
use std::sync::Arc;

use sampan_api::scheme::Resource;
use sampan_api::selector::SelectorError;
use sampan_api::selector::labels::LabelSelector;
use sampan_api::status::Status;
use sampan_api::{meta, sites};
use sampan_kinds::pod;
use sampan_kinds::strategy::Strategy;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::cacher::{Object, TypeMeta};
use crate::conversion;
use crate::request::Query;

/// The content type of a list request's body of digests.
pub const HELD: &str = "application/vnd.sampan.held";

/// Identifies the content of an object.
pub type Digest = [u8; 8];

/// What a digest covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DigestScope {
    /// The content and the resourceVersion.
    Version,
    /// The content alone: in a view, the resourceVersion also changes with fields that are left out.
    Content,
}

/// The digest of an object. Its type and its managed fields do not count.
pub fn digest(mut object: Value, compared: DigestScope) -> Digest {
    if let Some(members) = object.as_object_mut() {
        members.remove("apiVersion");
        members.remove("kind");
    }
    meta::remove(&mut object, "managedFields");
    if compared == DigestScope::Content {
        meta::remove(&mut object, "resourceVersion");
    }
    Sha256::digest(object.to_string()).first_chunk().copied().unwrap_or_default()
}

/// A namespace (empty: any) and the labels of pods in it.
type PodSelector = (String, LabelSelector);

/// See the module's description.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum View {
    /// `overlay`, of Nodes: their sites and address ranges, and how to connect to them.
    Overlay,
    /// `policy`, of pod addresses: pods that have a node and have not ended. With `sampanNode`, pods of other nodes need an
    /// address, and must match one of `sampanPods` if that is given.
    Policy { node: String, pods: Option<Vec<PodSelector>> },
    /// `local`, of EndpointSlices: the endpoints on `sampanNode`. Slices that DNS may need are complete.
    Local { node: String },
    /// `service`, of EndpointSlices: all endpoints.
    Service,
}

impl View {
    /// The view that a request asks for. Unknown names are ignored, as servers without views ignore all.
    pub(crate) fn parse(query: &Query, resource: &Resource) -> Result<Option<Arc<Self>>, Status> {
        let Some(name) = query.get("sampanView").filter(|_| resource.custom.is_none()) else {
            return Ok(None);
        };
        let node = query.get("sampanNode").unwrap_or_default().to_owned();
        let view = match (name, resource.plural.as_str()) {
            ("overlay", "nodes") => Self::Overlay,
            ("policy", "podaddresses") => {
                let pods = query.get("sampanPods").map(pod_selectors).transpose();
                let invalid = |why| Status::bad_request(format!("invalid sampanPods parameter: {why}"));
                Self::Policy { node, pods: pods.map_err(invalid)? }
            }
            ("local", "endpointslices") => Self::Local { node },
            ("service", "endpointslices") => Self::Service,
            _ => return Ok(None),
        };
        Ok(Some(Arc::new(view)))
    }

    /// Whether the view has an object. It runs for each node's watch at each change, so it builds no tree.
    pub(crate) fn contains(&self, strategy: &dyn Strategy, object: &Object) -> bool {
        match self {
            Self::Overlay | Self::Service => true,
            Self::Policy { node, pods } => {
                let field = |label: &str| object.field(strategy, label).unwrap_or_default();
                let selects = |(namespace, labels): &PodSelector| {
                    (namespace.is_empty() || namespace == object.namespace())
                        && labels.matches_by(|name| object.label(name))
                };
                let is_peer = || {
                    !field("status.podIP").is_empty()
                        && pods.as_ref().is_none_or(|all| all.iter().any(selects))
                };
                let bound_to = field("spec.nodeName");
                !bound_to.is_empty()
                    && !matches!(field("status.phase"), "Succeeded" | "Failed")
                    && (node.is_empty() || bound_to == node || is_peer())
            }
            Self::Local { node } => {
                is_complete_slice(object) || {
                    let mut text = Vec::new();
                    object.write(&mut text, None, 0);
                    String::from_utf8_lossy(&text).contains(&format!(r#""nodeName":"{node}""#))
                }
            }
        }
    }

    /// Whether a change of an object shows in the view.
    pub(crate) fn differs(&self, before: &Object, now: &Object) -> bool {
        self.show(before, None, 0) != self.show(now, None, 0)
    }

    /// An object as the view has it.
    pub(crate) fn show(&self, object: &Object, of: Option<TypeMeta<'_>>, revision: u64) -> Value {
        let mut value = object.to_value(of, revision);
        match self {
            Self::Overlay => {
                let metadata = ["annotations", "creationTimestamp", "name", "resourceVersion"];
                retain(&mut value, "/metadata", |name| metadata.contains(&name));
                if let Some(site) = object.label(sites::LABEL) {
                    meta::set_label(&mut value, sites::LABEL, site);
                }
                let annotations = ["sampan.dev/machine", "sampan.dev/routed"];
                retain(&mut value, "/metadata/annotations", |name| annotations.contains(&name));
                retain(&mut value, "/spec", |name| name == "podCIDRs");
                retain(&mut value, "/status", |name| name == "addresses");
            }
            Self::Policy { .. } => {
                value = pod::address::view(&value);
                retain(&mut value, "/metadata", |name| name != "deletionTimestamp");
                retain(&mut value, "/status", |name| name != "phase");
            }
            Self::Local { .. } | Self::Service => {
                let metadata = ["labels", "name", "namespace", "resourceVersion", "uid"];
                retain(&mut value, "/metadata", |name| metadata.contains(&name));
            }
        }
        if let Self::Local { node } = self
            && !is_complete_slice(object)
            && let Some(endpoints) = value.get_mut("endpoints").and_then(Value::as_array_mut)
        {
            endpoints
                .retain(|endpoint| endpoint.get("nodeName").and_then(Value::as_str) == Some(node.as_str()));
        }
        value
    }
}

/// Whether DNS may need all endpoints of a slice: its Service is headless, or the slice cannot tell, because the
/// controller did not write it.
fn is_complete_slice(slice: &Object) -> bool {
    slice.label("service.kubernetes.io/headless").is_some()
        || slice.label("endpointslice.kubernetes.io/managed-by") != Some("endpointslice-controller.k8s.io")
}

/// What is wrong with the parameter `sampanPods`.
#[derive(Debug, thiserror::Error)]
enum PodSelectorsError {
    #[error(transparent)]
    Syntax(#[from] serde_json::Error),
    #[error(transparent)]
    Selector(#[from] SelectorError),
}

/// Reads `[[namespace, LabelSelector], ...]`.
fn pod_selectors(text: &str) -> Result<Vec<PodSelector>, PodSelectorsError> {
    let pairs: Vec<(String, Value)> = serde_json::from_str(text)?;
    let read =
        |(namespace, labels): (String, Value)| Ok((namespace, LabelSelector::from_json(Some(&labels))?));
    pairs.into_iter().map(read).collect()
}

fn retain(value: &mut Value, pointer: &str, keep: impl Fn(&str) -> bool) {
    if let Some(members) = value.pointer_mut(pointer).and_then(Value::as_object_mut) {
        members.retain(|name, _| keep(name));
    }
}

/// Writes the items of a list that has a view or digests.
pub(crate) struct Abridger {
    view: Option<Arc<View>>,
    /// The position of each digest in the request.
    held: HashMap<Digest, usize>,
}

impl Abridger {
    /// `None` for an ordinary list.
    pub(crate) fn new(view: Option<Arc<View>>, digests: &[u8]) -> Option<Self> {
        let held: HashMap<Digest, usize> = digests.as_chunks::<8>().0.iter().copied().zip(0..).collect();
        (view.is_some() || !held.is_empty()).then_some(Self { view, held })
    }

    pub(crate) fn item(&self, requested: &Resource, object: &Object) -> Value {
        let (mut item, compared) = match &self.view {
            Some(view) => (view.show(object, None, object.revision()), DigestScope::Content),
            None => (object.to_value(None, object.revision()), DigestScope::Version),
        };
        if self.view.is_none() && conversion::differs(requested) {
            conversion::from_stored(requested, &mut item);
        }
        if self.held.is_empty() {
            return item;
        }
        self.held.get(&digest(item.clone(), compared)).map_or(item, |position| Value::from(*position))
    }
}
