//! `APIService`: names the service whose server serves a version of an API group. Without a service, this server
//! does.

use sampan_api::defaults::fill::{self, Object, child};
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::ObjectMeta;
use sampan_api::scheme::{GroupVersion, Scheme};
use sampan_api::{names, time};
use serde_json::{Value, json};

use super::old;
use super::plain::{PLAIN, Plain};
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::validation::checks::{Errors, in_range, required, subdomain};
use crate::validation::view::{int, is_set, list, member, part, text};

/// Sets the defaults.
pub(super) fn complete(object: &mut Object) {
    let service = child(object, "spec").and_then(|spec| child(spec, "service"));
    if let Some(service) = service {
        fill::absent(service, "port", 443);
    }
}

/// The strategy of `APIService` objects.
pub(super) const SERVICES: Plain = Plain {
    check: |object, _| check(object),
    columns: &[
        NAME,
        column("Service", "The reference to the service that hosts this API endpoint."),
        column("Available", "Whether this service is available."),
        AGE,
    ],
    cells: |object, now| {
        vec![name(object), service(object).into(), available(object).into(), age(object, now)]
    },
    status: Some(|cx, object| match part(member(object, "spec"), "service").filter(|_| !is_ours(object)) {
        Some(_) => json!({}),
        None => json!({"conditions": [{"type": "Available", "status": "True", "reason": "Local",
            "message": "Local APIServices are always available", "lastTransitionTime": time::format_seconds(cx.now)}]}),
    }),
    warnings: |_, object| {
        let spec = member(object, "spec");
        let asked = part(spec, "service").filter(|_| is_ours(object));
        let why = || {
            let (group, version) = (text(spec, "group"), text(spec, "version"));
            format!("spec.service: is ignored; this server serves {group}/{version} itself")
        };
        asked.map(|_| why()).into_iter().collect()
    },
    check_name: names::is_path_segment,
    ..PLAIN
};

/// Whether this server serves the group and version itself.
fn is_ours(object: &Value) -> bool {
    let spec = member(object, "spec");
    Scheme::built_in().group_version(text(spec, "group"), text(spec, "version")).is_some()
}

fn service(object: &Value) -> String {
    match part(member(object, "spec"), "service").filter(|_| !is_ours(object)) {
        Some(service) => format!("{}/{}", text(service, "namespace"), text(service, "name")),
        None => "Local".to_owned(),
    }
}

fn available(object: &Value) -> String {
    let conditions = list(member(object, "status"), "conditions");
    match conditions.iter().find(|condition| text(condition, "type") == "Available") {
        Some(condition) if text(condition, "status") == "True" => "True".to_owned(),
        Some(condition) => format!("{} ({})", text(condition, "status"), text(condition, "reason")),
        None => "Unknown".to_owned(),
    }
}

fn check(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    let (group, version) = (text(spec, "group"), text(spec, "version"));
    let (name, wanted) = (ObjectMeta::of(object).name(), format!("{version}.{group}"));
    if name != wanted {
        let why = format!("must be `spec.version+\".\"+spec.group`: {wanted:?}");
        out.push(FieldError::invalid(&FieldPath::new("metadata").child("name"), name, why));
    }
    if !group.is_empty() {
        subdomain(group, &path.child("group"), &mut out);
    }
    required(spec, "version", &path, &mut out);
    for (field, most) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
        in_range(int(spec, field).unwrap_or_default(), 1, most, &path.child(field), &mut out);
    }
    let Some(service) = part(spec, "service") else { return out };
    for field in ["namespace", "name"] {
        required(service, field, &path.child("service"), &mut out);
    }
    in_range(
        int(service, "port").unwrap_or_default(),
        1,
        65_535,
        &path.child("service").child("port"),
        &mut out,
    );
    if is_set(spec, "insecureSkipTLSVerify") && !text(spec, "caBundle").is_empty() {
        let why = "may not be true if caBundle is present";
        out.push(FieldError::invalid(&path.child("insecureSkipTLSVerify"), true, why));
    }
    out
}

/// The `APIService` objects for the built-in APIs. Versions that Kubernetes has removed are left out.
pub fn local() -> Vec<Value> {
    let scheme = Scheme::built_in();
    let is_shown = |gv: &&GroupVersion| {
        gv.group != "sampan.dev"
            && scheme.resources_of(gv).iter().any(|resource| old::warning(resource).is_none())
    };
    let shown = scheme.group_versions().iter().filter(is_shown).enumerate();
    let object = |(index, gv): (usize, &GroupVersion)| {
        let priority = 18_000 - 10 * i64::try_from(index).unwrap_or_default();
        let of_version = if gv.version.contains("beta") { 9 } else { 15 };
        json!({
            "metadata": {"name": format!("{}.{}", gv.version, gv.group),
                "labels": {"kube-aggregator.kubernetes.io/automanaged": "onstart"}},
            "spec": {"group": gv.group, "version": gv.version, "groupPriorityMinimum": priority, "versionPriority": of_version},
        })
    };
    shown.map(object).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validation::testing::texts;

    #[test]
    fn what_is_served_here_is_local_whatever_an_object_says() {
        let all = local();
        assert!(all.iter().any(|object| object["metadata"]["name"] == "v1beta1.metrics.k8s.io"));
        assert!(all.iter().all(|object| check(object).is_empty()));
        assert!(!all.iter().any(|object| object["metadata"]["name"] == "v1beta1.extensions"));
        let elsewhere = |group: &str| {
            json!({"metadata": {"name": format!("v1beta1.{group}")}, "spec": {"group": group, "version": "v1beta1",
                "groupPriorityMinimum": 100, "versionPriority": 100, "service": {"namespace": "n", "name": "s", "port": 443}}})
        };
        assert_eq!(service(&elsewhere("metrics.k8s.io")), "Local");
        assert_eq!(service(&elsewhere("a.b")), "n/s");
        assert_eq!(texts(&check(&elsewhere("a.b"))), [""; 0]);
    }
}
