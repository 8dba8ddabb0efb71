//! A service's addresses: how they agree, and what of them may change.

use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use super::spec::{NONE, has_cluster_ip, is_headless};
use crate::validation::checks::{Errors, ip, is_dual_stack, parse_ip};
use crate::validation::view::{list, member, text, texts};

const ONCE: &str = "may not change once set";

/// Validates the addresses.
pub(super) fn check(spec: &Value, path: &FieldPath, out: &mut Errors) {
    if !has_cluster_ip(spec) {
        return;
    }
    let (one, all) = (text(spec, "clusterIP"), member(spec, "clusterIPs").clone());
    let at = path.child("clusterIPs");
    match (one, texts(spec, "clusterIPs").next()) {
        ("", Some(_)) => {
            out.push(FieldError::invalid(
                &at,
                all.clone(),
                "must be empty when `clusterIP` is not specified",
            ));
        }
        ("", None) => {}
        (_, None) => out.push(FieldError::required(&at, "")),
        (one, Some(first)) if one != first => {
            out.push(FieldError::invalid(&at, all.clone(), "first value must match `clusterIP`"));
        }
        _ => {}
    }
    let before = out.len();
    let given: Vec<&str> = texts(spec, "clusterIPs").collect();
    for (i, address) in given.iter().enumerate() {
        if i == 0 && *address == NONE {
            if given.len() > 1 {
                out.push(FieldError::invalid(&at, all.clone(), "'None' must be the first and only value"));
            }
        } else {
            ip(address, &at.index(i), out);
        }
    }
    if given.len() > 2 {
        out.push(FieldError::invalid(&at, all.clone(), "may only hold up to 2 values"));
    }
    let parsed: Vec<_> = given.iter().filter_map(|address| parse_ip(address)).collect();
    if out.len() == before && given.len() == 2 && !is_dual_stack(&parsed) {
        out.push(FieldError::invalid(&at, all, "may specify no more than one IP for each IP family"));
    }
}

/// An address stays as long as the service has one.
pub(super) fn change(spec: &Value, old: &Value, path: &FieldPath, out: &mut Errors) {
    if !has_cluster_ip(spec) || !has_cluster_ip(old) || (is_headless(spec) && is_headless(old)) {
        return;
    }
    let (now, before) = (texts(spec, "clusterIPs").next(), texts(old, "clusterIPs").next());
    if before.is_some() && now != before {
        let at = path.child("clusterIPs").index(0);
        out.push(FieldError::invalid(&at, member(spec, "clusterIPs").clone(), ONCE));
    }
    match (texts(spec, "clusterIPs").nth(1), texts(old, "clusterIPs").nth(1)) {
        (Some(now), Some(before)) if now != before => {
            let at = path.child("clusterIPs").index(1);
            out.push(FieldError::invalid(&at, member(spec, "clusterIPs").clone(), ONCE));
        }
        _ => {}
    }
    let first = |spec| list(spec, "ipFamilies").first().cloned();
    if is_headless(spec) == is_headless(old) && first(old).is_some() && first(spec) != first(old) {
        let at = path.child("ipFamilies").index(0);
        out.push(FieldError::invalid(&at, member(spec, "ipFamilies").clone(), ONCE));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::service;
    use crate::validation::testing::texts as words;

    #[test]
    fn addresses_agree_with_each_other() {
        for (given, expected) in [
            (json!({"clusterIP": "None"}), vec![]),
            (json!({"clusterIP": "10.43.0.9"}), vec![]),
            (
                json!({"clusterIP": "x"}),
                vec![
                    r#"spec.clusterIPs[0]: Invalid value: "x": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"#,
                ],
            ),
            (
                json!({"clusterIP": "10.43.0.9", "clusterIPs": ["10.43.0.8"]}),
                vec![r#"spec.clusterIPs: Invalid value: ["10.43.0.8"]: first value must match `clusterIP`"#],
            ),
        ] {
            let mut out = Errors::new();
            check(&service(&given)["spec"], &FieldPath::new("spec"), &mut out);
            assert_eq!(words(&out), expected, "{given}");
        }
    }

    #[test]
    fn an_address_may_not_change() {
        let with =
            |address: &str| json!({"type": "ClusterIP", "clusterIP": address, "clusterIPs": [address]});
        for (now, before, good) in [
            (with("10.43.0.1"), with("10.43.0.1"), true),
            (with("10.43.0.2"), with("10.43.0.1"), false),
            (with("None"), with("10.43.0.1"), false),
            (with("10.43.0.1"), json!({"type": "ExternalName"}), true),
        ] {
            let mut out = Errors::new();
            change(&now, &before, &FieldPath::new("spec"), &mut out);
            assert_eq!(out.is_empty(), good, "{now} {before}");
        }
    }
}
