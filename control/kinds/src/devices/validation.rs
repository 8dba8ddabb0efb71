//! Validation of resource claims, their templates, device classes and resource slices, beyond the rules of single
//! fields in the schema.

use std::collections::BTreeSet;

use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use crate::validation::admission::expression;
use crate::validation::checks::{Errors, dns_label, immutable, one_of, required, subdomain};
use crate::validation::view::{int, is_set, list, member, opt_text, part, text, texts};

const MAX_REQUESTS: usize = 32;

/// Validates a `ResourceClaim` and returns the errors.
pub(super) fn claim(object: &Value, old: Option<&Value>) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    match old {
        Some(old) => immutable(spec, member(old, "spec"), &path, &mut out),
        None => devices(member(spec, "devices"), &path.child("devices"), &mut out),
    }
    out
}

/// Validates a `ResourceClaimTemplate` and returns the errors.
pub(super) fn template(object: &Value, old: Option<&Value>) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    match old {
        Some(old) => immutable(spec, member(old, "spec"), &path, &mut out),
        None => {
            let path = path.child("spec").child("devices");
            devices(member(member(spec, "spec"), "devices"), &path, &mut out);
        }
    }
    out
}

fn devices(devices: &Value, path: &FieldPath, out: &mut Errors) {
    let requests = list(devices, "requests");
    if requests.len() > MAX_REQUESTS {
        out.push(FieldError::too_many(&path.child("requests"), requests.len(), MAX_REQUESTS));
    }
    let mut names = BTreeSet::new();
    for (i, request) in requests.iter().enumerate() {
        let (path, name) = (path.child("requests").index(i), text(request, "name"));
        dns_label(name, &path.child("name"), out);
        if !names.insert(name.to_owned()) {
            out.push(FieldError::duplicate(&path.child("name"), name));
        }
        let choices = list(request, "firstAvailable");
        match part(request, "exactly") {
            None if choices.is_empty() => {
                out.push(FieldError::required(
                    &path,
                    "exactly one of `exactly` or `firstAvailable` is required",
                ));
            }
            Some(_) if !choices.is_empty() => {
                let why =
                    "exactly one of `exactly` or `firstAvailable` is required, but multiple fields are set";
                out.push(FieldError::invalid(&path, Value::Null, why));
            }
            Some(exactly) => check_request(exactly, &path.child("exactly"), out),
            None => {}
        }
        for (i, choice) in choices.iter().enumerate() {
            let path = path.child("firstAvailable").index(i);
            dns_label(text(choice, "name"), &path.child("name"), out);
            names.insert(format!("{name}/{}", text(choice, "name")));
            check_request(choice, &path, out);
        }
    }
    for (i, constraint) in list(devices, "constraints").iter().enumerate() {
        check_names(constraint, &names, &path.child("constraints").index(i), out);
    }
    for (i, config) in list(devices, "config").iter().enumerate() {
        let path = path.child("config").index(i);
        check_names(config, &names, &path, out);
        if part(config, "opaque").is_none() {
            out.push(FieldError::required(&path.child("opaque"), ""));
        }
    }
}

/// Checks that the requests to which a constraint or configuration refers exist in the claim.
fn check_names(of: &Value, names: &BTreeSet<String>, path: &FieldPath, out: &mut Errors) {
    for (i, name) in texts(of, "requests").enumerate().filter(|(_, name)| !names.contains(*name)) {
        let why = "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
        out.push(FieldError::invalid(&path.child("requests").index(i), name, why));
    }
}

fn check_request(request: &Value, path: &FieldPath, out: &mut Errors) {
    match text(request, "deviceClassName") {
        "" => out.push(FieldError::required(&path.child("deviceClassName"), "")),
        class => subdomain(class, &path.child("deviceClassName"), out),
    }
    let (mode, count) = (text(request, "allocationMode"), int(request, "count").unwrap_or_default());
    one_of(mode, &["All", "ExactCount"], &path.child("allocationMode"), out);
    if mode == "All" && count != 0 {
        let why = "must not be specified when allocationMode is 'All'";
        out.push(FieldError::invalid(&path.child("count"), count, why));
    } else if mode == "ExactCount" && count <= 0 {
        out.push(FieldError::invalid(&path.child("count"), count, "must be greater than zero"));
    }
    selectors(request, path, out);
}

/// Validates device selectors: CEL expressions with the variable `device`.
fn selectors(of: &Value, path: &FieldPath, out: &mut Errors) {
    for (i, selector) in list(of, "selectors").iter().enumerate() {
        let path = path.child("selectors").index(i).child("cel");
        match part(selector, "cel") {
            None => out.push(FieldError::required(&path, "")),
            Some(cel) => {
                drop(expression(text(cel, "expression"), &["device"], &path.child("expression"), out))
            }
        }
    }
}

/// Validates the status of a claim and returns the errors.
pub(super) fn status(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (status, path) = (member(object, "status"), FieldPath::new("status").child("reservedFor"));
    if part(status, "allocation").is_none() && !list(status, "reservedFor").is_empty() {
        out.push(FieldError::forbidden(&path, "may not be specified when `allocated` is not set"));
    }
    out
}

/// Validates a `DeviceClass` and returns the errors.
pub(super) fn class(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    selectors(spec, &path, &mut out);
    for (i, config) in list(spec, "config").iter().enumerate() {
        if part(config, "opaque").is_none() {
            out.push(FieldError::required(&path.child("config").index(i).child("opaque"), ""));
        }
    }
    out
}

/// Validates a `ResourceSlice` and returns the errors. A slice lists devices of one pool and the nodes that can use
/// them.
pub(super) fn slice(object: &Value, old: Option<&Value>) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    match text(spec, "driver") {
        "" => out.push(FieldError::required(&path.child("driver"), "")),
        driver => subdomain(driver, &path.child("driver"), &mut out),
    }
    let (pool, at) = (member(spec, "pool"), path.child("pool"));
    required(pool, "name", &at, &mut out);
    if int(pool, "resourceSliceCount").unwrap_or_default() <= 0 {
        let count = int(pool, "resourceSliceCount").unwrap_or_default();
        out.push(FieldError::invalid(&at.child("resourceSliceCount"), count, "must be greater than zero"));
    }
    let places = [
        opt_text(spec, "nodeName").is_some_and(|name| !name.is_empty()),
        part(spec, "nodeSelector").is_some(),
        is_set(spec, "allNodes"),
        is_set(spec, "perDeviceNodeSelection"),
    ];
    if places.into_iter().filter(|is_given| *is_given).count() != 1 {
        let why =
            "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
        out.push(FieldError::required(&path, why));
    }
    let mut names = BTreeSet::new();
    for (i, device) in list(spec, "devices").iter().enumerate() {
        let (name, path) = (text(device, "name"), path.child("devices").index(i).child("name"));
        dns_label(name, &path, &mut out);
        if !names.insert(name) {
            out.push(FieldError::duplicate(&path, name));
        }
    }
    if let Some(old) = old {
        let before = member(old, "spec");
        immutable(member(spec, "driver"), member(before, "driver"), &path.child("driver"), &mut out);
        immutable(member(spec, "nodeName"), member(before, "nodeName"), &path.child("nodeName"), &mut out);
        let name = |spec| member(member(spec, "pool"), "name").clone();
        immutable(&name(spec), &name(before), &path.child("pool").child("name"), &mut out);
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn claims_ask_for_devices_of_a_class() {
        let exactly = json!({"deviceClassName": "gpu.example.com", "allocationMode": "ExactCount", "count": 1,
            "selectors": [{"cel": {"expression": "device.driver == 'gpu.example.com'"}}]});
        let of = |devices: Value| json!({"spec": {"devices": devices}});
        let good = of(
            json!({"requests": [{"name": "a", "exactly": exactly}], "constraints": [{"requests": ["a"]}]}),
        );
        assert_eq!(claim(&good, None), []);
        for (devices, expected) in [
            (json!({"requests": [{"name": "a"}]}), 1),
            (json!({"requests": [{"name": "a", "exactly": exactly}, {"name": "a", "exactly": exactly}]}), 1),
            (json!({"constraints": [{"requests": ["b"]}]}), 1),
            (json!({"requests": [{"name": "a", "exactly": {"allocationMode": "All", "count": 2}}]}), 2),
            (
                json!({"requests": [{"name": "a", "exactly": {"deviceClassName": "c", "allocationMode": "All",
                    "selectors": [{"cel": {"expression": "pod.x"}}]}}]}),
                1,
            ),
        ] {
            assert_eq!(claim(&of(devices.clone()), None).len(), expected, "{devices}");
        }
        assert_eq!(claim(&of(json!({})), Some(&good)).len(), 1);
    }

    #[test]
    fn slices_are_somewhere() {
        let of = |place: &str, value: Value| json!({"spec": {"driver": "a.b", "pool": {"name": "p", "resourceSliceCount": 1}, place: value}});
        assert_eq!(slice(&of("nodeName", json!("n")), None), []);
        assert_eq!(slice(&of("allNodes", json!(false)), None).len(), 1);
        assert_eq!(slice(&of("nodeName", json!("m")), Some(&of("nodeName", json!("n")))).len(), 1);
    }
}
