//! What a budget of `policy/v1beta1` means in `policy/v1`.

use sampan_api::defaults::fill::{Object, child};
use serde_json::json;

use crate::old::Version;

/// A label that no pod has: by it a selector selects nothing.
const NEVER: &str = "pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match";

/// An empty selector selected nothing in the beta, and selects every pod since.
pub(crate) fn apply(version: Version, object: &mut Object) {
    if version == Version::PolicyBeta1
        && let Some(selector) = child(object, "spec").and_then(|spec| spec.get_mut("selector"))
        && selector.as_object().is_some_and(Object::is_empty)
    {
        *selector = json!({"matchExpressions": [{"key": NEVER, "operator": "Exists"}]});
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn an_empty_selector_of_the_beta_goes_on_selecting_nothing() {
        for (version, selector, kept) in [
            (Version::PolicyBeta1, json!({}), false),
            (Version::PolicyBeta1, json!({"matchLabels": {"a": "b"}}), true),
            (Version::Stable, json!({}), true),
        ] {
            let before = json!({"spec": {"selector": selector}});
            let mut object = before.clone();
            object.as_object_mut().into_iter().for_each(|members| apply(version, members));
            assert_eq!(object == before, kept, "{version:?} {before}");
        }
        apply(Version::PolicyBeta1, &mut Object::from_iter([("spec".to_owned(), Value::Null)]));
    }
}
