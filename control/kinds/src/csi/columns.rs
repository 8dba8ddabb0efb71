//! The columns that `kubectl get` shows for objects of storage drivers.

use jiff::Timestamp;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name, or};
use crate::validation::view::{is_set, list, member, opt_text, text, texts, walk};

const fn typed(name: &'static str, kind: &'static str, description: &'static str) -> Column {
    Column { name, kind, format: "", description, priority: 0 }
}

pub(super) const DRIVER: &[Column] = &[
    NAME,
    typed("AttachRequired", "boolean", "Whether volumes of the driver must be attached to a node first."),
    typed("PodInfoOnMount", "boolean", "Whether the driver gets information about the pod that mounts."),
    typed("StorageCapacity", "boolean", "Whether the driver says how much room it has."),
    column("TokenRequests", "The audiences of the tokens that the driver wants of pods."),
    typed("RequiresRepublish", "boolean", "Whether the driver is called again for volumes in use."),
    column("Modes", "The kinds of volumes that the driver has."),
    AGE,
];

pub(super) fn driver(driver: &Value, now: Timestamp) -> Vec<Value> {
    let spec = member(driver, "spec");
    let modes: Vec<&str> = texts(spec, "volumeLifecycleModes").collect();
    let audiences: Vec<&str> =
        list(spec, "tokenRequests").iter().map(|request| text(request, "audience")).collect();
    vec![
        name(driver),
        is_set(spec, "attachRequired").into(),
        is_set(spec, "podInfoOnMount").into(),
        is_set(spec, "storageCapacity").into(),
        or(&audiences.join(","), "<unset>"),
        is_set(spec, "requiresRepublish").into(),
        or(&modes.join(","), "<none>"),
        age(driver, now),
    ]
}

pub(super) const NODE: &[Column] =
    &[NAME, typed("Drivers", "integer", "How many storage drivers the node has."), AGE];

pub(super) fn node(node: &Value, now: Timestamp) -> Vec<Value> {
    vec![name(node), list(member(node, "spec"), "drivers").len().into(), age(node, now)]
}

pub(super) const CAPACITY: &[Column] = &[
    NAME,
    column("StorageClassName", "The storage class that the capacity is about."),
    column("Capacity", "How much room there is."),
];

pub(super) fn capacity(capacity: &Value, _now: Timestamp) -> Vec<Value> {
    let room = opt_text(capacity, "capacity").unwrap_or("<unset>");
    vec![name(capacity), text(capacity, "storageClassName").into(), room.into()]
}

pub(super) const ATTACHMENT: &[Column] = &[
    NAME,
    column("Attacher", "The driver that attaches the volume."),
    column("PV", "The persistent volume."),
    column("Node", "The node to which the volume is to be attached."),
    typed("Attached", "boolean", "Whether it is."),
    AGE,
];

pub(super) fn attachment(attachment: &Value, now: Timestamp) -> Vec<Value> {
    let spec = member(attachment, "spec");
    vec![
        name(attachment),
        text(spec, "attacher").into(),
        text(walk(spec, &["source"]), "persistentVolumeName").into(),
        text(spec, "nodeName").into(),
        is_set(member(attachment, "status"), "attached").into(),
        age(attachment, now),
    ]
}

pub(super) const ATTRIBUTES: &[Column] =
    &[NAME, column("DriverName", "The driver that knows the settings."), AGE];

pub(super) fn attributes(class: &Value, now: Timestamp) -> Vec<Value> {
    vec![name(class), text(class, "driverName").into(), age(class, now)]
}
