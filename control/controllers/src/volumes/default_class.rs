//! The storage class `local-path`, by which claims get folders of nodes. It is made where it is missing when
//! the controllers start, and belongs to the cluster's users from then on.

use k8s_openapi::api::storage::v1::StorageClass;
use sampan_client::Reader;
use sampan_volumes::names;
use serde_json::json;

use crate::create_missing;

const NAME: &str = "local-path";
const IS_DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";

/// The class to make, if it is missing: the default one, unless another is.
fn plan(classes: &[std::sync::Arc<StorageClass>]) -> Option<StorageClass> {
    if classes.iter().any(|class| class.metadata.name.as_deref() == Some(NAME)) {
        return None;
    }
    let is_default = |class: &StorageClass| {
        let annotations = class.metadata.annotations.as_ref();
        annotations.and_then(|all| all.get(IS_DEFAULT)).is_some_and(|value| value == "true")
    };
    let default = !classes.iter().any(|class| is_default(class));
    let class = json!({
        "metadata": {"name": NAME, "annotations": {IS_DEFAULT: default.to_string()}},
        "provisioner": names::LOCAL_PATH,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    });
    // It is written above, and the test reads it.
    sampan_client::from_json(&class).ok()
}

/// Makes the class if it is missing.
pub(super) async fn ensure(client: &kube::Client, classes: &Reader<StorageClass>) {
    create_missing(client, classes, plan).await;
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
}
