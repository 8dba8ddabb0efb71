//! Validation of a request for a certificate.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use crate::validation::checks::{Errors, required_one_of};
use crate::validation::view::{int, list, member, text, texts};

const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

/// Validates the name of a signer.
pub(crate) fn signer_name(signer: &str, path: &FieldPath, out: &mut Errors) {
    let valid = signer.split_once('/').is_some_and(|(domain, name)| {
        domain.contains('.') && sampan_api::names::is_dns1123_subdomain(domain).is_empty() && !name.is_empty()
    });
    if signer.is_empty() {
        out.push(FieldError::required(path, ""));
    } else if !valid {
        let why = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        out.push(FieldError::invalid(path, signer, why));
    }
}

/// Checks a request.
pub(super) fn validate(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    let request = STANDARD.decode(text(spec, "request")).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let is_request = request.as_deref().is_some_and(|pem| {
        ["-----BEGIN CERTIFICATE REQUEST-----", "-----BEGIN NEW CERTIFICATE REQUEST-----"]
            .iter()
            .any(|head| pem.contains(head))
    });
    if !is_request {
        let why = "PEM block type must be CERTIFICATE REQUEST";
        out.push(FieldError::invalid(&path.child("request"), text(spec, "request"), why));
    }
    if list(spec, "usages").is_empty() {
        out.push(FieldError::required(&path.child("usages"), ""));
    }
    for (i, usage) in texts(spec, "usages").enumerate() {
        required_one_of(usage, USAGES, &path.child("usages").index(i), &mut out);
    }
    signer_name(text(spec, "signerName"), &path.child("signerName"), &mut out);
    if let Some(seconds) = int(spec, "expirationSeconds").filter(|seconds| *seconds < 600) {
        let why = "may not specify a duration less than 600 seconds (10 minutes)";
        out.push(FieldError::invalid(&path.child("expirationSeconds"), seconds, why));
    }
    out
}

/// Validates the conditions: a request cannot be both approved and denied, and `Approved`, `Denied` and `Failed`
/// conditions cannot be removed.
pub(super) fn conditions(object: &Value, old: &Value) -> Errors {
    let path = FieldPath::new("status").child("conditions");
    let of = |object, kind: &str| {
        let conditions = list(member(object, "status"), "conditions");
        conditions.iter().filter(|condition| text(condition, "type") == kind).count()
    };
    let mut out = Errors::new();
    if of(object, "Approved") > 0 && of(object, "Denied") > 0 {
        let conditions = list(member(object, "status"), "conditions").to_vec();
        let why = "Approved and Denied conditions are mutually exclusive";
        out.push(FieldError::invalid(&path, conditions, why));
    }
    for kind in ["Approved", "Denied", "Failed"] {
        if of(object, kind) < of(old, kind) {
            out.push(FieldError::forbidden(
                &path,
                format!("updates may not remove a condition of type {kind:?}"),
            ));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts;

    #[test]
    fn a_request_names_its_signer_and_what_it_is_for() {
        let request =
            STANDARD.encode("-----BEGIN CERTIFICATE REQUEST-----\nx\n-----END CERTIFICATE REQUEST-----\n");
        let good = json!({"request": request, "usages": ["client auth"],
            "signerName": "kubernetes.io/kube-apiserver-client"});
        assert_eq!(texts(&validate(&json!({"spec": good}))), [""; 0]);
        for (field, value, count) in [
            ("request", json!("YQ=="), 1),
            ("usages", json!([]), 1),
            ("usages", json!(["flying"]), 1),
            ("signerName", json!("mine"), 1),
            ("expirationSeconds", json!(60), 1),
        ] {
            let mut spec = good.clone();
            spec[field] = value;
            assert_eq!(validate(&json!({"spec": spec})).len(), count, "{field}");
        }
    }
}
