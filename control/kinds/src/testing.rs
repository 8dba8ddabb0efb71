//! What the tests of kinds share.

use std::sync::Arc;

use jiff::Timestamp;
use sampan_api::scheme::by_gvr;
use serde_json::{Value, json};

use super::Settings;
use crate::strategy::{Context, Part, Strategy};

/// The strategy of a core resource.
pub(crate) fn strategy(plural: &str) -> Arc<dyn Strategy> {
    super::all(&Settings::default()).into_iter().find(|(resource, _)| resource.plural == plural).unwrap().1
}

/// A request for a part of a core resource.
pub(crate) fn context(plural: &str, part: Part) -> Context {
    let requested = Arc::clone(by_gvr("", "v1", plural).unwrap());
    Context { requested, part, now: Timestamp::UNIX_EPOCH }
}

/// A core object with its defaults, which are the same when they are applied again.
pub(super) fn defaulted(plural: &str, mut object: Value) -> Value {
    let resource = by_gvr("", "v1", plural).unwrap();
    super::complete(resource, &mut object);
    let once = object.clone();
    super::complete(resource, &mut object);
    assert_eq!(object, once);
    object
}

/// A deployment that is complete but for the members of its spec that are given.
pub(super) fn deployment(change: &Value) -> Value {
    let mut object = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default"},
        "spec": {
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "main", "image": "sampan/hello"}]},
            },
        },
    });
    for (name, value) in change.as_object().into_iter().flatten() {
        object["spec"][name] = value.clone();
    }
    let resource = by_gvr("apps", "v1", "deployments").unwrap();
    super::complete(resource, &mut object);
    object
}

/// A service as it is checked, complete but for the members of its spec that are given.
pub(super) fn service(change: &Value) -> Value {
    let mut object = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "default"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]},
    });
    for (name, value) in change.as_object().into_iter().flatten() {
        object["spec"][name] = value.clone();
    }
    super::complete(by_gvr("", "v1", "services").unwrap(), &mut object);
    super::service::prepared(&mut object);
    object
}

/// An object of a group as it is completed: `base` is its spec, and `change` the members that are different.
pub(super) fn made(group: &str, plural: &str, kind: &str, base: &Value, change: &Value) -> Value {
    let mut object = json!({
        "apiVersion": format!("{group}/v1"), "kind": kind, "metadata": {"name": "web", "namespace": "default"},
        "spec": base,
    });
    for (name, value) in change.as_object().into_iter().flatten() {
        object["spec"][name] = value.clone();
    }
    super::complete(by_gvr(group, "v1", plural).unwrap(), &mut object);
    object
}

/// The spec of something whose pods run until they are taken away.
pub(super) fn web() -> Value {
    json!({
        "selector": {"matchLabels": {"app": "web"}},
        "template": {
            "metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [{"name": "main", "image": "sampan/hello"}]},
        },
    })
}
