//! The address families of a service: `ipFamilyPolicy` and `ipFamilies`, their defaults and their checks.
//!
//! `cluster` is always the list of the cluster's families; its first one is the default.

use sampan_api::field::{FieldError, FieldPath};
use serde_json::{Value, json};

use super::spec::{has_cluster_ip, is_headless};
use crate::service_range::family;
use crate::validation::checks::{Errors, one_of, parse_ip};
use crate::validation::view::{list, map, member, part, set, text, texts};

const FAMILIES: &[&str] = &["IPv4", "IPv6"];
const POLICIES: &[&str] = &["PreferDualStack", REQUIRED, SINGLE];
const SINGLE: &str = "SingleStack";
const REQUIRED: &str = "RequireDualStack";

/// Whether the service may have families that the cluster lacks: it has no address, and its endpoints are written by
/// hand.
fn may_have_any(spec: &Value) -> bool {
    is_headless(spec) && map(spec, "selector").is_empty()
}

/// Fills in what the client left open. `old` is null for a new service.
pub(super) fn complete(spec: &mut Value, old: &Value, cluster: &[&str]) {
    if !has_cluster_ip(spec) {
        return;
    }
    if part(spec, "ipFamilyPolicy").is_none() {
        let usual = if may_have_any(spec) { REQUIRED } else { SINGLE };
        let kept = part(old, "ipFamilyPolicy").filter(|_| may_have_any(spec) == may_have_any(old));
        set(spec, &["ipFamilyPolicy"], kept.cloned().unwrap_or_else(|| usual.into()));
    }
    let single = text(spec, "ipFamilyPolicy") == SINGLE;
    // A change of the policy alone releases the second address.
    for name in ["clusterIPs", "ipFamilies"] {
        if single
            && member(spec, name) == member(old, name)
            && let [first, _] = list(old, name)
        {
            set(spec, &[name], json!([first]));
        }
    }
    let mut families: Vec<&str> = texts(spec, "ipFamilies").collect();
    for address in texts(spec, "clusterIPs").skip(families.len()).filter_map(parse_ip) {
        families.push(family(address));
    }
    if families.is_empty() {
        families.extend(texts(old, "ipFamilies").next().or(cluster.first().copied()));
    }
    let available = if may_have_any(spec) { FAMILIES } else { cluster };
    if !single
        && available.len() == 2
        && let [first] = *families
    {
        families.extend(available.iter().copied().find(|other| *other != first));
    }
    let families = json!(families);
    set(spec, &["ipFamilies"], families);
}

/// Checks that the families agree with the policy, the addresses and the cluster.
pub(super) fn check(spec: &Value, cluster: &[&str]) -> Errors {
    let mut out = Errors::new();
    if !has_cluster_ip(spec) {
        return out;
    }
    let path = FieldPath::new("spec");
    let available = if may_have_any(spec) { FAMILIES } else { cluster };
    for (i, named) in texts(spec, "ipFamilies").enumerate() {
        let at = path.child("ipFamilies").index(i);
        let address = texts(spec, "clusterIPs").nth(i).unwrap_or_default();
        if !FAMILIES.contains(&named) {
            one_of(named, FAMILIES, &at, &mut out);
        } else if texts(spec, "ipFamilies").take(i).any(|earlier| earlier == named) {
            out.push(FieldError::duplicate(&at, named));
        } else if !available.contains(&named) {
            out.push(FieldError::invalid(&at, named, "not configured on this cluster"));
        } else if parse_ip(address).is_some_and(|address| family(address) != named) {
            let why = format!("expected an {named} value as indicated by `ipFamilies[{i}]`");
            out.push(FieldError::invalid(&path.child("clusterIPs").index(i), address, why));
        }
    }
    let (policy, at) = (text(spec, "ipFamilyPolicy"), path.child("ipFamilyPolicy"));
    one_of(policy, POLICIES, &at, &mut out);
    if policy == REQUIRED && available.len() < 2 {
        out.push(FieldError::invalid(&at, policy, "this cluster is not configured for dual-stack services"));
    }
    if policy == SINGLE && list(spec, "ipFamilies").len() == 2 {
        let why = "must be 'RequireDualStack' or 'PreferDualStack' when multiple IP families are specified";
        out.push(FieldError::invalid(&at, policy, why));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validation::testing::texts as words;

    const V4: &[&str] = &["IPv4"];
    const V6_FIRST: &[&str] = &["IPv6", "IPv4"];

    /// The policy and the families of a completed service, or its errors.
    fn outcome(mut spec: Value, old: &Value, cluster: &[&str]) -> String {
        spec["type"] = json!("ClusterIP");
        complete(&mut spec, old, cluster);
        let errors = words(&check(&spec, cluster)).join("; ");
        let families = texts(&spec, "ipFamilies").collect::<Vec<_>>().join(",");
        if errors.is_empty() { format!("{} {families}", text(&spec, "ipFamilyPolicy")) } else { errors }
    }

    #[test]
    fn families_follow_from_the_service_and_the_cluster() {
        for (spec, cluster, expected) in [
            (json!({}), V4, "SingleStack IPv4"),
            (json!({}), V6_FIRST, "SingleStack IPv6"),
            (json!({"clusterIPs": ["fd43::9"]}), FAMILIES, "SingleStack IPv6"),
            (json!({"clusterIPs": ["None"], "selector": {"a": "b"}}), V4, "SingleStack IPv4"),
            (json!({"clusterIPs": ["None"]}), V4, "RequireDualStack IPv4,IPv6"),
            (json!({"ipFamilyPolicy": "PreferDualStack"}), V4, "PreferDualStack IPv4"),
            (json!({"ipFamilyPolicy": "PreferDualStack"}), V6_FIRST, "PreferDualStack IPv6,IPv4"),
            (
                json!({"ipFamilyPolicy": REQUIRED, "ipFamilies": ["IPv6"]}),
                FAMILIES,
                "RequireDualStack IPv6,IPv4",
            ),
            (json!({"ipFamilyPolicy": REQUIRED}), V4, "not configured for dual-stack services"),
            (json!({"ipFamilies": ["IPv6"]}), V4, "not configured on this cluster"),
            (json!({"ipFamilies": FAMILIES}), FAMILIES, "when multiple IP families are specified"),
            (
                json!({"ipFamilies": V4, "clusterIPs": ["fd43::9"]}),
                FAMILIES,
                "as indicated by `ipFamilies[0]`",
            ),
        ] {
            let found = outcome(spec.clone(), &Value::Null, cluster);
            assert!(found.ends_with(expected), "{spec} in {cluster:?}: {found}");
        }
    }

    #[test]
    fn a_service_keeps_its_second_family_until_its_policy_changes() {
        let old = json!({"ipFamilyPolicy": REQUIRED, "ipFamilies": V6_FIRST, "clusterIPs": ["fd43::9", "10.43.0.9"]});
        assert_eq!(
            outcome(json!({"clusterIPs": old["clusterIPs"]}), &old, FAMILIES),
            "RequireDualStack IPv6,IPv4"
        );
        let mut single = old.clone();
        single["ipFamilyPolicy"] = json!(SINGLE);
        assert_eq!(outcome(single, &old, FAMILIES), "SingleStack IPv6");
    }
}
