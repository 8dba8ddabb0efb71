//! Defaults of deployments, in each version that is accepted.

use sampan_api::defaults::fill::{self, Object, made};
use serde_json::Value;

use crate::old::Version;
use crate::replicas::defaults::{labels_from_template, template};

/// The largest number, which means "unlimited" in `extensions/v1beta1`.
const UNLIMITED: i32 = i32::MAX;

/// Sets the defaults.
pub(crate) fn apply(version: Version, object: &mut Object) {
    let (step, history, deadline): (Value, i32, i32) = match version {
        Version::AppsBeta1 => ("25%".into(), 2, 600),
        Version::Extensions => (1.into(), UNLIMITED, UNLIMITED),
        _ => ("25%".into(), 10, 600),
    };
    if version.may_change_selector() {
        labels_from_template(object, "matchLabels");
    }
    let Some(spec) = made(object, "spec") else { return };
    fill::absent(spec, "replicas", 1);
    fill::absent(spec, "revisionHistoryLimit", history);
    fill::absent(spec, "progressDeadlineSeconds", deadline);
    if let Some(strategy) = made(spec, "strategy") {
        fill::zero(strategy, "type", "RollingUpdate");
        if fill::text(strategy, "type") == "RollingUpdate"
            && let Some(rolling) = made(strategy, "rollingUpdate")
        {
            fill::absent(rolling, "maxUnavailable", step.clone());
            fill::absent(rolling, "maxSurge", step);
        }
    }
    template(spec);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn completed(version: Version, mut object: Value) -> Value {
        apply(version, object.as_object_mut().unwrap());
        object
    }

    #[test]
    fn each_version_has_its_own_defaults() {
        for (version, step, history, deadline) in [
            (Version::Stable, json!("25%"), 10, 600),
            (Version::AppsBeta2, json!("25%"), 10, 600),
            (Version::AppsBeta1, json!("25%"), 2, 600),
            (Version::Extensions, json!(1), UNLIMITED, UNLIMITED),
        ] {
            let spec = completed(version, json!({}))["spec"].clone();
            assert_eq!(spec["replicas"], 1);
            assert_eq!(spec["strategy"]["type"], "RollingUpdate");
            assert_eq!(spec["strategy"]["rollingUpdate"], json!({"maxUnavailable": step, "maxSurge": step}));
            assert_eq!(spec["revisionHistoryLimit"], history);
            assert_eq!(spec["progressDeadlineSeconds"], deadline);
        }
    }

    #[test]
    fn what_is_said_stays() {
        let spec = json!({"replicas": 0, "strategy": {"type": "Recreate"}, "revisionHistoryLimit": 0});
        let done = completed(Version::Stable, json!({"spec": spec}))["spec"].clone();
        assert_eq!(done["replicas"], 0);
        assert_eq!(done["strategy"], json!({"type": "Recreate"}));
        assert_eq!(done["revisionHistoryLimit"], 0);
        assert!(done.get("selector").is_none());
    }

    #[test]
    fn the_oldest_versions_took_selector_and_labels_from_the_template() {
        let object = json!({"spec": {"template": {"metadata": {"labels": {"a": "b"}}}}});
        let done = completed(Version::Extensions, object);
        assert_eq!(done["spec"]["selector"], json!({"matchLabels": {"a": "b"}}));
        assert_eq!(done["metadata"]["labels"], json!({"a": "b"}));
    }
}
