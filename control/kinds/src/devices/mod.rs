//! Dynamic resource allocation (`resource.k8s.io`): devices that pods can claim. Objects are stored and validated
//! as in Kubernetes; but as no device driver runs on the nodes of this cluster, claims stay pending, and so do pods
//! with claims.

mod validation;

use sampan_api::defaults::fill::{self, Object, child, each};
use serde_json::{Value, json};

use super::plain::{PLAIN, Plain};
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::validation::view::{list, member, part, text};

/// The strategy on which those of all kinds in this module are based.
const STORED: Plain = Plain {
    warnings: |cx, _| {
        let kind = &cx.requested.kind;
        vec![format!(
            "{kind}: no device driver (DRA) runs in this cluster; pods that claim devices stay pending"
        )]
    },
    ..PLAIN
};

/// Sets the defaults of an object of any of these kinds.
pub(super) fn complete(object: &mut Object) {
    let Some(spec) = child(object, "spec") else { return };
    // The spec of a `ResourceClaimTemplate` contains the spec of a claim.
    match spec.contains_key("spec") {
        true => child(spec, "spec").into_iter().for_each(complete_claim),
        false => complete_claim(spec),
    }
}

fn complete_claim(spec: &mut Object) {
    let Some(devices) = child(spec, "devices") else { return };
    for request in each(devices, "requests") {
        child(request, "exactly").into_iter().for_each(complete_request);
        each(request, "firstAvailable").for_each(complete_request);
    }
}

fn complete_request(request: &mut Object) {
    fill::zero(request, "allocationMode", "ExactCount");
    if fill::text(request, "allocationMode") == "ExactCount" {
        fill::zero(request, "count", 1);
    }
    each(request, "tolerations").for_each(|toleration| fill::zero(toleration, "operator", "Equal"));
}

/// `DeviceClass`.
pub(super) const CLASSES: Plain =
    Plain { check: |object, _| validation::class(object), has_generation: true, ..STORED };

/// `ResourceClaim`.
pub(super) const CLAIMS: Plain = Plain {
    check: validation::claim,
    check_status: |object, _| validation::status(object),
    columns: &[
        NAME,
        column("State", "A summary of the current state (allocated, pending, reserved, etc.)."),
        AGE,
    ],
    cells: |object, now| vec![name(object), state(object).into(), age(object, now)],
    status: Some(|_, _| json!({})),
    ..STORED
};

/// `ResourceClaimTemplate`.
pub(super) const TEMPLATES: Plain = Plain { check: validation::template, ..STORED };

/// `ResourceSlice`.
pub(super) const SLICES: Plain = Plain {
    check: validation::slice,
    columns: &[
        NAME,
        column("Node", "The node that has the devices."),
        column("Driver", "The driver of the devices."),
        column("Pool", "The pool to which the devices belong."),
        AGE,
    ],
    cells: |object, now| {
        let spec = member(object, "spec");
        vec![
            name(object),
            text(spec, "nodeName").into(),
            text(spec, "driver").into(),
            text(member(spec, "pool"), "name").into(),
            age(object, now),
        ]
    },
    has_generation: true,
    field_labels: &["spec.driver", "spec.nodeName"],
    ..STORED
};

/// The state of a claim as `kubectl get` shows it.
fn state(claim: &Value) -> String {
    let (deleted, status) =
        (part(member(claim, "metadata"), "deletionTimestamp").is_some(), member(claim, "status"));
    let allocated = part(status, "allocation").is_some();
    let states = [
        ("deleted", deleted),
        ("pending", !allocated && !deleted),
        ("allocated", allocated),
        ("reserved", allocated && !list(status, "reservedFor").is_empty()),
    ];
    states.into_iter().filter(|(_, holds)| *holds).map(|(state, _)| state).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_show_their_state() {
        for (claim, expected) in [
            (json!({}), "pending"),
            (json!({"status": {"allocation": {}}}), "allocated"),
            (json!({"status": {"allocation": {}, "reservedFor": [{}]}}), "allocated,reserved"),
            (json!({"metadata": {"deletionTimestamp": "x"}}), "deleted"),
        ] {
            assert_eq!(state(&claim), expected);
        }
    }

    #[test]
    fn requests_are_for_one_device_where_nothing_is_said() {
        let request =
            || json!({"devices": {"requests": [{"name": "a", "exactly": {"deviceClassName": "c"}}]}});
        let expected = json!({"deviceClassName": "c", "allocationMode": "ExactCount", "count": 1});
        let mut claim = json!({"spec": request()});
        complete(claim.as_object_mut().unwrap());
        assert_eq!(claim["spec"]["devices"]["requests"][0]["exactly"], expected);
        let mut template = json!({"spec": {"spec": request()}});
        complete(template.as_object_mut().unwrap());
        assert_eq!(template["spec"]["spec"]["devices"]["requests"][0]["exactly"], expected);
    }
}
