//! Storage classes: which provisioner makes volumes for claims, and how.

mod columns;
mod validation;

use jiff::Timestamp;
use sampan_api::defaults::fill::{self, Object};
use sampan_api::field::FieldError;
use serde_json::Value;

pub(super) use validation::{parameters, provisioner};

use crate::strategy::{Column, Context, Strategy};
use crate::validation::view::{list, map, text};

/// The provisioner of directories on nodes.
const LOCAL_PATH: &str = "rancher.io/local-path";
/// The provisioners that need no installation: directories on nodes, and manually created volumes.
const PROVISIONERS: [&str; 2] = [LOCAL_PATH, "kubernetes.io/no-provisioner"];

/// Annotations that make a class the one of claims that name none.
const DEFAULT_CLASS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// Whether claims that name no class get this one.
pub fn is_default(class: &Value) -> bool {
    let annotations = class.pointer("/metadata/annotations").unwrap_or(&Value::Null);
    DEFAULT_CLASS.iter().any(|name| text(annotations, name) == "true")
}

/// Defaults of storage classes.
pub(super) fn complete(class: &mut Object) {
    fill::absent(class, "reclaimPolicy", "Delete");
    fill::absent(class, "volumeBindingMode", "Immediate");
}

/// The warning for a parameter with which the provisioner of directories refuses all claims.
fn parameter_warning(name: &str, value: &Value) -> Option<String> {
    let fault = match (name, value.as_str()) {
        ("enforceSize", Some("true" | "false")) => return None,
        ("enforceSize", _) => format!("unsupported value {value}: expected \"true\" or \"false\""),
        _ => "unknown parameter: expected enforceSize".to_owned(),
    };
    Some(format!("parameters.{name}: {fault}; claims of this class stay pending"))
}

/// The strategy of storage classes.
pub(super) struct StorageClasses;

impl Strategy for StorageClasses {
    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::validate(object)
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        let provisioner = text(object, "provisioner");
        let mut out = Vec::new();
        if !PROVISIONERS.contains(&provisioner) {
            out.push(format!(
                "provisioner: {provisioner:?} is not part of sampan: its claims stay pending until an external provisioner of that name creates their volumes, and nodes mount hostPath and local volumes only"
            ));
        }
        if provisioner == LOCAL_PATH {
            out.extend(
                map(object, "parameters").iter().filter_map(|(name, value)| parameter_warning(name, value)),
            );
        }
        if !list(object, "mountOptions").is_empty() {
            out.push("mountOptions: have no effect on node-local directories".to_owned());
        }
        out
    }

    fn prepare_for_update(&self, _cx: &Context, _object: &mut Value, _old: &Value) {}

    fn validate_update(&self, _cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        validation::validate_update(object, old)
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_parameters_and_values_are_named() {
        let warning = |name, value: &str| parameter_warning(name, &value.into());
        assert_eq!([warning("enforceSize", "true"), warning("enforceSize", "false")], [None, None]);
        assert!(
            warning("enforceSize", "yes")
                .unwrap()
                .starts_with("parameters.enforceSize: unsupported value \"yes\"")
        );
        assert!(warning("quota", "true").unwrap().starts_with("parameters.quota: unknown parameter"));
    }
}
