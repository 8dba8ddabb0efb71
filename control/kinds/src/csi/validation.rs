//! Validation of objects of storage drivers.

use std::collections::BTreeSet;

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::names;
use serde_json::Value;

use crate::parts::same_but;
use crate::storage_class::{parameters, provisioner};
use crate::validation::checks::{Errors, each, immutable, one_of, required};
use crate::validation::resources::quantity_value;
use crate::validation::selectors::label_selector;
use crate::validation::view::{list, map, member, part, text, texts};

const FS_GROUP_POLICIES: &[&str] = &["File", "None", "ReadWriteOnceWithFSType"];
const LIFECYCLE_MODES: &[&str] = &["Ephemeral", "Persistent"];

/// Checks that these fields are unchanged.
fn settled(fields: &[&str], object: &Value, old: Option<&Value>, path: &FieldPath, out: &mut Errors) {
    let Some(old) = old else { return };
    for field in fields {
        immutable(member(object, field), member(old, field), &path.child(field), out);
    }
}

pub(super) fn driver(driver: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut out = Errors::new();
    let (spec, path) = (member(driver, "spec"), FieldPath::new("spec"));
    one_of(text(spec, "fsGroupPolicy"), FS_GROUP_POLICIES, &path.child("fsGroupPolicy"), &mut out);
    for mode in texts(spec, "volumeLifecycleModes") {
        one_of(mode, LIFECYCLE_MODES, &path.child("volumeLifecycleModes"), &mut out);
    }
    let fields = ["attachRequired", "volumeLifecycleModes"];
    settled(&fields, spec, old.map(|old| member(old, "spec")), &path, &mut out);
    out
}

pub(super) fn node(node: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut out = Errors::new();
    let path = FieldPath::new("spec").child("drivers");
    let mut seen = BTreeSet::new();
    let drivers = |node| list(member(node, "spec"), "drivers");
    for (i, driver) in drivers(node).iter().enumerate() {
        let path = path.index(i);
        let name = text(driver, "name");
        required(driver, "name", &path, &mut out);
        if !name.is_empty() {
            each(&path.child("name"), name, names::is_dns1123_subdomain(&name.to_lowercase()), &mut out);
        }
        required(driver, "nodeID", &path, &mut out);
        if !seen.insert(name) {
            out.push(FieldError::duplicate(&path.child("name"), name));
        }
        let before = old.and_then(|old| drivers(old).iter().find(|before| text(before, "name") == name));
        // A node reports again how many volumes it can attach.
        if before.is_some_and(|before| !same_but(driver, before, &["allocatable"])) {
            out.push(FieldError::invalid(&path, driver.clone(), "field is immutable"));
        }
    }
    out
}

pub(super) fn capacity(capacity: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut out = Errors::new();
    let path = FieldPath::root();
    required(capacity, "storageClassName", &path, &mut out);
    let class = text(capacity, "storageClassName");
    if !class.is_empty() {
        each(&path.child("storageClassName"), class, names::is_dns1123_subdomain(class), &mut out);
    }
    for field in ["capacity", "maximumVolumeSize"] {
        if let Some(amount) = part(capacity, field) {
            quantity_value("storage", amount, &path.child(field), &mut out);
        }
    }
    label_selector(member(capacity, "nodeTopology"), &path.child("nodeTopology"), &mut out);
    settled(&["nodeTopology", "storageClassName"], capacity, old, &path, &mut out);
    out
}

pub(super) fn attachment(attachment: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut out = Errors::new();
    let (spec, path) = (member(attachment, "spec"), FieldPath::new("spec"));
    provisioner(text(spec, "attacher"), &path.child("attacher"), &mut out);
    let source = member(spec, "source");
    match (part(source, "persistentVolumeName"), part(source, "inlineVolumeSpec")) {
        (None, None) => {
            let why = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
            out.push(FieldError::required(&path.child("source"), why));
        }
        (Some(_), Some(_)) => {
            let why = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
            out.push(FieldError::forbidden(&path.child("source"), why));
        }
        _ => {}
    }
    required(spec, "nodeName", &path, &mut out);
    settled(&["spec"], attachment, old, &FieldPath::root(), &mut out);
    out
}

pub(super) fn attributes(class: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut out = Errors::new();
    provisioner(text(class, "driverName"), &FieldPath::new("driverName"), &mut out);
    let path = FieldPath::new("parameters");
    parameters(class, &path, &mut out);
    if map(class, "parameters").is_empty() {
        out.push(FieldError::required(&path, "must contain at least one key/value pair"));
    }
    settled(&["driverName", "parameters"], class, old, &FieldPath::root(), &mut out);
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts;

    #[test]
    fn each_kind_names_what_it_is_about() {
        for (check, good, bad, expected) in [
            (
                node as crate::plain::Check,
                json!({"spec": {"drivers": [{"name": "d", "nodeID": "n"}]}}),
                json!({"spec": {"drivers": [{"name": "d"}]}}),
                "spec.drivers[0].nodeID: Required value",
            ),
            (
                capacity,
                json!({"storageClassName": "c", "capacity": "1Gi"}),
                json!({}),
                "storageClassName: Required value",
            ),
            (
                attachment,
                json!({"spec": {"attacher": "a", "nodeName": "n", "source": {"persistentVolumeName": "v"}}}),
                json!({"spec": {"attacher": "a", "nodeName": "n", "source": {}}}),
                "spec.source: Required value: must specify exactly one of inlineVolumeSpec and persistentVolumeName",
            ),
            (
                attributes,
                json!({"driverName": "d", "parameters": {"iops": "1"}}),
                json!({"driverName": "d"}),
                "parameters: Required value: must contain at least one key/value pair",
            ),
        ] {
            assert_eq!(texts(&check(&good, None)), [""; 0]);
            assert_eq!(texts(&check(&good, Some(&good))), [""; 0]);
            assert_eq!(texts(&check(&bad, None)), [expected]);
        }
    }

    #[test]
    fn only_the_allocatable_count_of_a_nodes_driver_may_change() {
        let with = |id: &str, count: i32| json!({"spec": {"drivers": [{"name": "d", "nodeID": id, "allocatable": {"count": count}}]}});
        assert_eq!(node(&with("a", 2), Some(&with("a", 1))).len(), 0);
        assert_eq!(node(&with("b", 1), Some(&with("a", 1))).len(), 1);
    }
}
