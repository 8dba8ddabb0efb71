//! `ClusterTrustBundle`: certificates of certificate authorities that pods may trust.

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::ObjectMeta;
use sampan_api::names;
use serde_json::Value;
use x509_parser::pem::Pem;

use super::certificate_signing_request::signer_name;
use super::plain::{PLAIN, Plain};
use crate::strategy::columns::{NAME, column, name};
use crate::validation::checks::{Errors, immutable};
use crate::validation::view::{member, text};

/// The strategy of `ClusterTrustBundle` objects.
pub(super) const TRUST_BUNDLES: Plain = Plain {
    check,
    columns: &[NAME, column("SignerName", "The signer that the bundle belongs to.")],
    cells: |object, _| {
        let signer = text(member(object, "spec"), "signerName");
        vec![name(object), if signer.is_empty() { "<none>".into() } else { signer.into() }]
    },
    field_labels: &["spec.signerName"],
    // The name of a signer's bundle begins with the signer's name and a colon, and the slash in the signer's name
    // is replaced by a colon, too.
    check_name: |name| names::is_dns1123_subdomain(&name.replace(':', ".")),
    ..PLAIN
};

fn check(object: &Value, old: Option<&Value>) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    let (signer, name) = (text(spec, "signerName"), ObjectMeta::of(object).name());
    let at = FieldPath::new("metadata").child("name");
    if signer.is_empty() {
        if name.contains(':') {
            let why = "ClusterTrustBundle without signer name must not have \":\" in its name";
            out.push(FieldError::invalid(&at, name, why));
        }
    } else {
        signer_name(signer, &path.child("signerName"), &mut out);
        let prefix = format!("{}:", signer.replace('/', ":"));
        if !name.starts_with(&prefix) {
            let why =
                format!("ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}");
            out.push(FieldError::invalid(&at, name, why));
        }
    }
    if let Some(old) = old {
        let before = member(member(old, "spec"), "signerName");
        immutable(member(spec, "signerName"), before, &path.child("signerName"), &mut out);
    }
    check_bundle(text(spec, "trustBundle"), &path.child("trustBundle"), &mut out);
    out
}

fn check_bundle(bundle: &str, path: &FieldPath, out: &mut Errors) {
    let mut refuse = |why: String| out.push(FieldError::invalid(path, "<value omitted>", why));
    let (mut seen, mut count) = (std::collections::BTreeSet::new(), 0);
    for (index, block) in Pem::iter_from_buffer(bundle.as_bytes()).enumerate() {
        let Ok(block) = block else { return refuse(format!("entry {index} is not a PEM block")) };
        count += 1;
        if block.label != "CERTIFICATE" {
            refuse(format!("entry {index} has bad block type: {}", block.label));
        } else if block.parse_x509().is_err() {
            refuse(format!("entry {index} does not parse as X.509"));
        } else if !seen.insert(block.contents) {
            refuse(format!("entry {index} is a duplicate"));
        }
    }
    if count == 0 {
        refuse("at least one trust anchor must be provided".to_owned());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bundles_hold_certificates_and_are_named_after_their_signers() {
        let made = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
        let (one, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        for (name, signer, bundle, expected) in [
            ("a", "", one.clone(), 0),
            ("a:b", "", one.clone(), 1),
            ("example.com:s:v1", "example.com/s", one.clone(), 0),
            ("other", "example.com/s", one.clone(), 1),
            ("a", "", String::new(), 1),
            ("a", "", format!("{one}{one}"), 1),
            ("a", "", key, 1),
        ] {
            let object =
                json!({"metadata": {"name": name}, "spec": {"signerName": signer, "trustBundle": bundle}});
            assert_eq!(check(&object, None).len(), expected, "{name} {signer}");
        }
    }
}
