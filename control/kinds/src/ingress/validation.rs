//! Validation of an ingress.

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::ingress::CLASS_ANNOTATION;
use sampan_api::names;
use serde_json::Value;

use crate::validation::checks::{Errors, each, ip, parse_ip, subdomain};
use crate::validation::view::{int, list, member, opt_text, part, text, texts, walk};

/// Substrings that a literally matched path must not contain.
const NOT_WITHIN: [&str; 5] = ["//", "/./", "/../", "%2f", "%2F"];
/// Suffixes that such a path must not have.
const NOT_AT_END: [&str; 2] = ["/..", "/."];

/// Checks that a new ingress names only one class, by field or by annotation.
pub(super) fn one_class(object: &Value) -> Errors {
    let annotation = opt_text(walk(object, &["metadata", "annotations"]), CLASS_ANNOTATION);
    let field = opt_text(member(object, "spec"), "ingressClassName");
    match (annotation, field) {
        (Some(annotation), Some(field)) if annotation != field => {
            let path = FieldPath::new("metadata.annotations").child(CLASS_ANNOTATION);
            let text = "must match `ingressClassName` when both are specified";
            vec![FieldError::invalid(&path, annotation, text)]
        }
        _ => Errors::new(),
    }
}

/// Validates the spec.
pub(super) fn spec(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    let (rules, default) = (list(spec, "rules"), part(spec, "defaultBackend"));
    if rules.is_empty() && default.is_none() {
        let text = "either `defaultBackend` or `rules` must be specified";
        out.push(FieldError::invalid(&path, Value::Array(Vec::new()), text));
    }
    if let Some(default) = default {
        backend(default, &path.child("defaultBackend"), &mut out);
    }
    for (i, rule) in rules.iter().enumerate() {
        host_and_paths(rule, &path.child("rules").index(i), &mut out);
    }
    for (i, tls) in list(spec, "tls").iter().enumerate() {
        let path = path.child("tls").index(i);
        for (i, name) in texts(tls, "hosts").enumerate() {
            host(name, &path.child("hosts").index(i), &mut out);
        }
        if let Some(name) = opt_text(tls, "secretName").filter(|name| !name.is_empty()) {
            subdomain(name, &path.child("secretName"), &mut out);
        }
    }
    if let Some(class) = opt_text(spec, "ingressClassName") {
        subdomain(class, &path.child("ingressClassName"), &mut out);
    }
    out
}

/// A DNS name, perhaps with `*` as its first label.
fn host(name: &str, path: &FieldPath, out: &mut Errors) {
    let complaints = if name.contains('*') {
        names::is_wildcard_dns1123_subdomain(name)
    } else {
        names::is_dns1123_subdomain(name)
    };
    each(path, name, complaints, out);
}

fn host_and_paths(rule: &Value, path: &FieldPath, out: &mut Errors) {
    if let Some(name) = opt_text(rule, "host").filter(|name| !name.is_empty()) {
        let at = path.child("host");
        if parse_ip(name).is_some() {
            out.push(FieldError::invalid(&at, name, "must be a DNS name, not an IP address"));
        }
        host(name, &at, out);
    }
    let Some(http) = part(rule, "http") else { return };
    let at = path.child("http").child("paths");
    if list(http, "paths").is_empty() {
        out.push(FieldError::required(&at, ""));
    }
    for (i, one) in list(http, "paths").iter().enumerate() {
        http_path(one, &at.index(i), out);
    }
}

fn http_path(one: &Value, path: &FieldPath, out: &mut Errors) {
    let (value, at) = (text(one, "path"), path.child("path"));
    let mut wrong = |text: String| out.push(FieldError::invalid(&at, value, text));
    match opt_text(one, "pathType") {
        None => return out.push(FieldError::required(&path.child("pathType"), "pathType must be specified")),
        Some("Exact" | "Prefix") => {
            if !value.starts_with('/') {
                wrong("must be an absolute path".to_owned());
            }
            for part in NOT_WITHIN.iter().filter(|part| value.contains(**part)) {
                wrong(format!("must not contain '{part}'"));
            }
            for end in NOT_AT_END.iter().filter(|end| value.ends_with(**end)) {
                wrong(format!("cannot end with '{end}'"));
            }
        }
        Some("ImplementationSpecific") => {
            if !value.is_empty() && !value.starts_with('/') {
                wrong("must be an absolute path".to_owned());
            }
        }
        Some(other) => {
            let known = &["Exact", "ImplementationSpecific", "Prefix"];
            out.push(FieldError::not_supported(&path.child("pathType"), other, known));
        }
    }
    backend(member(one, "backend"), &path.child("backend"), out);
}

fn backend(backend: &Value, path: &FieldPath, out: &mut Errors) {
    match (part(backend, "resource"), part(backend, "service")) {
        (Some(_), Some(_)) => {
            out.push(FieldError::invalid(path, "", "cannot set both resource and service backends"));
        }
        (Some(resource), None) => object_reference(resource, &path.child("resource"), out),
        (None, Some(found)) => service(found, path, out),
        (None, None) => out.push(FieldError::invalid(path, "", "resource or service backend is required")),
    }
}

fn service(service: &Value, path: &FieldPath, out: &mut Errors) {
    let (name, at) = (text(service, "name"), path.child("service"));
    if name.is_empty() {
        out.push(FieldError::required(&at.child("name"), ""));
    } else {
        each(&at.child("name"), name, names::is_dns1123_label(name), out);
    }
    let port = member(service, "port");
    let (number, name, at) = (int(port, "number").unwrap_or_default(), text(port, "name"), at.child("port"));
    match (name, number) {
        ("", 0) => out.push(FieldError::required(path, "port name or number is required")),
        ("", number) => {
            for text in names::is_port_number(number) {
                out.push(FieldError::invalid(&at.child("number"), number, text));
            }
        }
        (name, 0) => each(&at.child("name"), name, names::is_port_name(name), out),
        _ => out.push(FieldError::invalid(path, "", "cannot set both port name & port number")),
    }
}

/// A reference to an object of any kind in the same namespace.
fn object_reference(reference: &Value, path: &FieldPath, out: &mut Errors) {
    if let Some(group) = opt_text(reference, "apiGroup") {
        subdomain(group, &path.child("apiGroup"), out);
    }
    for field in ["kind", "name"] {
        match text(reference, field) {
            "" => out.push(FieldError::required(&path.child(field), "")),
            value => each(&path.child(field), value, names::is_path_segment(value), out),
        }
    }
}

/// Validates a status update.
pub(super) fn status(object: &Value) -> Errors {
    let mut out = Errors::new();
    let path = FieldPath::new("status.loadBalancer.ingress");
    let points = list(walk(object, &["status", "loadBalancer"]), "ingress");
    for (i, point) in points.iter().enumerate() {
        let path = path.index(i);
        if let Some(address) = opt_text(point, "ip").filter(|address| !address.is_empty()) {
            ip(address, &path.child("ip"), &mut out);
        }
        if let Some(name) = opt_text(point, "hostname").filter(|name| !name.is_empty()) {
            let at = path.child("hostname");
            if parse_ip(name).is_some() {
                out.push(FieldError::invalid(&at, name, "must be a DNS name, not an IP address"));
            }
            subdomain(name, &at, &mut out);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts as words;

    fn with_path(path: &str, kind: &str, backend: &Value) -> Value {
        json!({"spec": {"rules": [{"http": {"paths": [{"path": path, "pathType": kind, "backend": backend}]}}]}})
    }

    #[test]
    fn sound_ingresses_are_accepted() {
        let web = json!({"service": {"name": "web", "port": {"number": 80}}});
        for object in [
            json!({"spec": {"defaultBackend": web}}),
            json!({"spec": {"rules": [{"host": "*.example.com"}], "tls": [{"hosts": ["*.example.com"], "secretName": "a"}, {}]}}),
            with_path("/a", "Prefix", &web),
            with_path(
                "",
                "ImplementationSpecific",
                &json!({"service": {"name": "web", "port": {"name": "http"}}}),
            ),
            with_path(
                "/a",
                "Exact",
                &json!({"resource": {"apiGroup": "k8s.example.com", "kind": "Bucket", "name": "b"}}),
            ),
        ] {
            assert_eq!(words(&spec(&object)), [""; 0], "{object}");
        }
    }

    #[test]
    fn what_cannot_be_served_is_refused_in_kubernetes_words() {
        let web = json!({"service": {"name": "web", "port": {"number": 80}}});
        let at = "spec.rules[0].http.paths[0]";
        for (object, expected) in [
            (
                json!({}),
                vec!["spec: Invalid value: []: either `defaultBackend` or `rules` must be specified".to_owned()],
            ),
            (with_path("a", "Prefix", &web), vec![format!(r#"{at}.path: Invalid value: "a": must be an absolute path"#)]),
            (
                with_path("/a//b/..", "Exact", &web),
                vec![
                    format!(r#"{at}.path: Invalid value: "/a//b/..": must not contain '//'"#),
                    format!(r#"{at}.path: Invalid value: "/a//b/..": cannot end with '/..'"#),
                ],
            ),
            (
                with_path("/", "Glob", &web),
                vec![format!(
                    r#"{at}.pathType: Unsupported value: "Glob": supported values: "Exact", "ImplementationSpecific", "Prefix""#
                )],
            ),
            (
                with_path("/", "Exact", &json!({})),
                vec![format!(r#"{at}.backend: Invalid value: "": resource or service backend is required"#)],
            ),
            (
                with_path("/", "Exact", &json!({"service": {"name": "web"}})),
                vec![format!("{at}.backend: Required value: port name or number is required")],
            ),
            (
                with_path("/", "Exact", &json!({"service": {"name": "web", "port": {"name": "a", "number": 1}}})),
                vec![format!(r#"{at}.backend: Invalid value: "": cannot set both port name & port number"#)],
            ),
            (
                json!({"spec": {"rules": [{"host": "192.0.2.1"}]}}),
                vec![r#"spec.rules[0].host: Invalid value: "192.0.2.1": must be a DNS name, not an IP address"#.to_owned()],
            ),
        ] {
            assert_eq!(words(&spec(&object)), expected, "{object}");
        }
    }

    #[test]
    fn a_new_ingress_names_one_class() {
        let object = |annotation: &str| json!({"metadata": {"annotations": {CLASS_ANNOTATION: annotation}}, "spec": {"ingressClassName": "a"}});
        assert_eq!(words(&one_class(&object("a"))), [""; 0]);
        assert_eq!(
            words(&one_class(&object("b"))),
            [
                r#"metadata.annotations.kubernetes.io/ingress.class: Invalid value: "b": must match `ingressClassName` when both are specified"#
            ]
        );
    }
}
