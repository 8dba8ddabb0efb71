//! Decides which writes a webhook or policy applies to, by its rules, selectors and resource names.

use std::sync::Arc;

use sampan_api::meta::ObjectMeta;
use sampan_api::scheme::{Resource, Scheme};
use sampan_api::selector::labels::LabelSelector;
use sampan_api::status::Status;
use serde_json::Value;

use super::{Operation, Review};
use crate::objects::ObjectReader;
use sampan_kinds::validation::view::{list, part, text, texts};

impl Operation {
    /// As rules and reviews spell it.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The version of the resource in which a webhook or policy with these rules gets the object; `None` if no rule
/// matches. Unless `matchPolicy` is `Exact`, a rule also matches if it names another version of the same resource.
pub(super) fn version(
    rules: &[Value],
    policy: &str,
    review: &Review<'_>,
    scheme: &Scheme,
) -> Option<Arc<Resource>> {
    if rules.iter().any(|rule| matches(rule, review, review.resource)) {
        return Some(Arc::new(review.resource.clone()));
    }
    if policy == "Exact" {
        return None;
    }
    let storage = review.resource.storage.as_ref()?;
    let same = |resource: &&Arc<Resource>| resource.storage.as_ref() == Some(storage);
    let others: Vec<&Arc<Resource>> = scheme.resources().iter().filter(same).collect();
    let found = rules.iter().find_map(|rule| others.iter().find(|other| matches(rule, review, other)));
    found.map(|resource| Arc::clone(resource))
}

fn matches(rule: &Value, review: &Review<'_>, resource: &Resource) -> bool {
    let any = |field: &str, value: &str| texts(rule, field).any(|wanted| wanted == "*" || wanted == value);
    let in_namespace = resource.namespaced;
    let scope = match text(rule, "scope") {
        "Namespaced" => in_namespace,
        "Cluster" => !in_namespace,
        _ => true,
    };
    let resources = |wanted: &str| {
        let (plural, subresource) = wanted.split_once('/').unwrap_or((wanted, ""));
        (plural == "*" || plural == resource.plural)
            && (subresource == "*" || subresource == review.subresource)
    };
    let names = list(rule, "resourceNames");
    scope
        && any("operations", review.operation.as_str())
        && any("apiGroups", &resource.group)
        && any("apiVersions", &resource.version)
        && texts(rule, "resources").any(resources)
        && (names.is_empty() || texts(rule, "resourceNames").any(|name| name == review.name))
}

/// Whether `objectSelector` and `namespaceSelector` select a write.
pub(super) async fn selects(
    criteria: &Value,
    review: &Review<'_>,
    object: Option<&Value>,
    objects: &ObjectReader,
) -> Result<bool, Status> {
    if !selects_object(criteria, review, object) {
        return Ok(false);
    }
    let Some(selector) = selector(criteria, "namespaceSelector") else { return Ok(true) };
    if review.resource.is_core("namespaces") {
        // For a write to a namespace, the labels of the new namespace count, and those of the old one if it is
        // deleted.
        return Ok(object.or(review.old).is_some_and(|namespace| has_labels(&selector, namespace)));
    }
    if review.namespace.is_empty() {
        return Ok(true);
    }
    let namespace = objects.core("namespaces", "", review.namespace).await?;
    Ok(has_labels(&selector, &namespace.unwrap_or_default()))
}

/// Whether the new or the old object has the labels that `objectSelector` requires.
fn selects_object(criteria: &Value, review: &Review<'_>, object: Option<&Value>) -> bool {
    let Some(selector) = selector(criteria, "objectSelector") else { return true };
    [object, review.old].into_iter().flatten().any(|object| has_labels(&selector, object))
}

/// Whether an object has the labels that a selector wants.
pub(super) fn has_labels(selector: &LabelSelector, object: &Value) -> bool {
    match ObjectMeta::of(object).labels() {
        Some(labels) => selector.matches(labels),
        None => selector.matches_by(|_| None),
    }
}

/// The label selector in a field; `None` if it is missing or selects everything.
fn selector(criteria: &Value, name: &str) -> Option<LabelSelector> {
    // What cannot be read was never stored; nothing matches it.
    let selector =
        LabelSelector::from_json(Some(part(criteria, name)?)).unwrap_or_else(|_| LabelSelector::nothing());
    Some(selector).filter(|selector| !selector.is_everything())
}

#[cfg(test)]
mod tests {
    use sampan_api::scheme;
    use serde_json::json;

    use super::*;
    use crate::auth::UserInfo;
    use crate::warnings::Warnings;

    fn asked(
        group: &str,
        version: &str,
        plural: &str,
        subresource: &str,
        rule: Value,
        policy: &str,
    ) -> Option<String> {
        let resource = scheme::by_gvr(group, version, plural).unwrap();
        let (user, warnings, options) = (UserInfo::admin("a"), Warnings::default(), json!({}));
        let review = Review {
            operation: Operation::Create,
            resource,
            subresource,
            namespace: "default",
            name: "x",
            user: &user,
            old: None,
            options: &options,
            dry_run: false,
            warnings: &warnings,
        };
        super::version(&[rule], policy, &review, Scheme::built_in()).map(|resource| resource.to_string())
    }

    #[test]
    fn rules_match_by_operation_group_version_resource_and_scope() {
        let rule = |groups: &str, versions: &str, resources: &str, scope: &str| {
            json!({"operations": ["CREATE"], "apiGroups": [groups], "apiVersions": [versions],
                "resources": [resources], "scope": scope})
        };
        let (pods, deployments) = (Some("v1/pods".to_owned()), Some("apps/v1/deployments".to_owned()));
        for (rule, subresource, expected) in [
            (rule("", "v1", "pods", "*"), "", pods.clone()),
            (rule("*", "*", "*", "Namespaced"), "", pods.clone()),
            (rule("*", "*", "*", "Cluster"), "", None),
            (rule("apps", "*", "*", "*"), "", None),
            (rule("", "v1", "pods", "*"), "status", None),
            (rule("", "v1", "pods/*", "*"), "status", pods.clone()),
            (rule("", "v1", "*/status", "*"), "status", pods),
        ] {
            assert_eq!(
                asked("", "v1", "pods", subresource, rule.clone(), "Exact"),
                expected,
                "{rule} {subresource}"
            );
        }
        for (names, expected) in [(json!(["y"]), None), (json!(["x", "y"]), Some("v1/pods".to_owned()))] {
            let mut named = rule("", "v1", "pods", "*");
            named["resourceNames"] = names;
            assert_eq!(asked("", "v1", "pods", "", named, "Exact"), expected);
        }
        let old = rule("apps", "v1", "deployments", "*");
        assert_eq!(asked("apps", "v1beta1", "deployments", "", old.clone(), "Exact"), None);
        assert_eq!(asked("apps", "v1beta1", "deployments", "", old, "Equivalent"), deployments);
    }
}
