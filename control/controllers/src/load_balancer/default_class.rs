//! The ingress class whose ingresses the nodes serve. It is made where it is missing when the controllers start,
//! and belongs to the cluster's users from then on.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::IngressClass;
use sampan_api::ingress::{CLASS, CONTROLLER, IS_DEFAULT};
use sampan_client::Reader;
use serde_json::json;

use super::plan::view;
use crate::create_missing;

/// The class to make, if it is missing: the default one, unless another is.
fn plan(classes: &[Arc<IngressClass>]) -> Option<IngressClass> {
    let classes: Vec<_> = classes.iter().map(|class| view(class)).collect();
    if classes.iter().any(|class| class.name == CLASS) {
        return None;
    }
    let default = !classes.iter().any(|class| class.is_default);
    let class = json!({
        "metadata": {"name": CLASS, "annotations": {IS_DEFAULT: default.to_string()}},
        "spec": {"controller": CONTROLLER},
    });
    // It is written above, and the test reads it.
    sampan_client::from_json(&class).ok()
}

/// Makes the class if it is missing.
pub(super) async fn ensure(client: &kube::Client, classes: &Reader<IngressClass>) {
    create_missing(client, classes, plan).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_class_is_the_default_unless_there_is_one() {
        let made = plan(&[]).unwrap();
        assert_eq!(made.metadata.annotations.as_ref().unwrap()[IS_DEFAULT], "true");
        let mut other = made.clone();
        other.metadata.name = Some("other".to_owned());
        let beside = plan(&[Arc::new(other)]).unwrap();
        assert_eq!(beside.metadata.annotations.unwrap()[IS_DEFAULT], "false");
        assert_eq!(plan(&[Arc::new(made)]), None);
    }
}
