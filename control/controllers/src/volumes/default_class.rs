//! The built-in storage classes, by which claims get folders of nodes. Each is made where it is missing when
//! the controllers start, and belongs to the cluster's users from then on.

use k8s_openapi::api::storage::v1::StorageClass;
use sampan_client::Reader;
use sampan_volumes::names;
use serde_json::json;

use crate::create_missing;

const IS_DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";

/// The class to make, if it is missing: the default one, unless another is.
fn plan(classes: &[std::sync::Arc<StorageClass>]) -> Option<StorageClass> {
    if classes.iter().any(|class| class.metadata.name.as_deref() == Some(names::DEFAULT_CLASS)) {
        return None;
    }
    let is_default = |class: &StorageClass| {
        let annotations = class.metadata.annotations.as_ref();
        annotations.and_then(|all| all.get(IS_DEFAULT)).is_some_and(|value| value == "true")
    };
    let default = !classes.iter().any(|class| is_default(class));
    class(&json!({"name": names::DEFAULT_CLASS, "annotations": {IS_DEFAULT: default.to_string()}}))
}

/// The class that enforces sizes, if it is missing.
fn plan_sized(classes: &[std::sync::Arc<StorageClass>]) -> Option<StorageClass> {
    if classes.iter().any(|class| class.metadata.name.as_deref() == Some(names::SIZED_CLASS)) {
        return None;
    }
    let parameters = Some([(names::ENFORCE_SIZE_PARAMETER.to_owned(), "true".to_owned())].into());
    Some(StorageClass { parameters, ..class(&json!({"name": names::SIZED_CLASS}))? })
}

fn class(metadata: &serde_json::Value) -> Option<StorageClass> {
    let class = json!({
        "metadata": metadata,
        "provisioner": names::LOCAL_PATH,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    });
    // It is written above, and the test reads it.
    sampan_client::from_json(&class).ok()
}

/// Makes the classes that are missing.
pub(super) async fn ensure(client: &kube::Client, classes: &Reader<StorageClass>) {
    create_missing(client, classes, plan).await;
    create_missing(client, classes, plan_sized).await;
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::testing::class;
    use super::*;

    #[test]
    fn the_class_is_the_default_unless_there_is_one() {
        let made = plan(&[class("manual", names::NO_PROVISIONER, "Immediate")]).unwrap();
        assert_eq!(made.metadata.annotations.as_ref().unwrap()[IS_DEFAULT], "true");
        let mut other = made.clone();
        other.metadata.name = Some("other".to_owned());
        let beside = plan(&[Arc::new(other)]).unwrap();
        assert_eq!(beside.metadata.annotations.unwrap()[IS_DEFAULT], "false");
        assert_eq!(plan(&[Arc::new(made)]), None);
    }

    #[test]
    fn a_cluster_with_only_the_default_class_gets_the_sized_one() {
        let sized = plan_sized(&[Arc::new(plan(&[]).unwrap())]).unwrap();
        assert_eq!(sized.parameters.as_ref().unwrap()["enforceSize"], "true");
        assert_eq!((sized.allow_volume_expansion, &sized.metadata.annotations), (Some(true), &None));
        assert_eq!(plan_sized(&[Arc::new(sized)]), None);
    }
}
