//! The columns that `kubectl get` shows for a service account.

use jiff::Timestamp;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::validation::view::list;

/// The columns of service accounts.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column(
        "Secrets",
        "Secrets is a list of the secrets in the same namespace that pods running using this ServiceAccount are allowed to use. Pods are only limited to this list if this service account has a \"kubernetes.io/enforce-mountable-secrets\" annotation set to \"true\". The \"kubernetes.io/enforce-mountable-secrets\" annotation is deprecated since v1.32. Prefer separate namespaces to isolate access to mounted secrets. This field should not be used to find auto-generated service account token secrets for use outside of pods. Instead, tokens can be requested directly using the TokenRequest API, or service account token secrets can be manually created. More info: https://kubernetes.io/docs/concepts/configuration/secret",
    ),
    AGE,
];

/// The cells of a service account.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![name(object), list(object, "secrets").len().into(), age(object, now)]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_are_counted() {
        let now = "2025-01-03T00:00:00Z".parse().unwrap();
        let object = json!({
            "metadata": {"name": "n", "creationTimestamp": "2025-01-01T00:00:00Z"},
            "secrets": [{"name": "a"}],
        });
        assert_eq!(cells(&object, now), [json!("n"), json!(1), json!("2d")]);
    }
}
