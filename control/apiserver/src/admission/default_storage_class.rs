//! DefaultStorageClass: claims that name no class get the default one, where there is one.

use async_trait::async_trait;
use sampan_api::meta::ObjectMeta;
use sampan_api::status::Status;
use serde_json::Value;

use super::{Operation, Plugin, Review};
use crate::objects::ObjectReader;
use sampan_kinds::storage_class::is_default;
use sampan_kinds::storage_parts::CLASS_ANNOTATION;
use sampan_kinds::validation::view::{member, part, set, walk};

const PLACE: &str = "storage.k8s.io/storageclasses";

pub(super) struct DefaultStorageClass {
    objects: ObjectReader,
}

impl DefaultStorageClass {
    pub(super) fn new(objects: ObjectReader) -> Self {
        Self { objects }
    }
}

#[async_trait]
impl Plugin for DefaultStorageClass {
    async fn admit(&self, review: &Review<'_>, claim: &mut Value) -> Result<(), Status> {
        if review.operation != Operation::Create || !review.is_core("persistentvolumeclaims") {
            return Ok(());
        }
        // An empty name is a choice: a volume without a class.
        let is_named = part(member(claim, "spec"), "storageClassName").is_some()
            || part(walk(claim, &["metadata", "annotations"]), CLASS_ANNOTATION).is_some();
        if is_named {
            return Ok(());
        }
        let classes = self.objects.in_namespace(PLACE, "");
        if let Some(name) = newest(classes.iter().filter(|class| is_default(class))) {
            set(claim, &["spec", "storageClassName"], name.into());
        }
        Ok(())
    }
}

/// Of several default classes the newest one counts, and of those the first by name.
pub(super) fn newest<'a>(classes: impl Iterator<Item = &'a Value>) -> Option<&'a str> {
    let newest = classes.map(ObjectMeta::of).max_by(|a, b| {
        a.creation_timestamp().cmp(&b.creation_timestamp()).then_with(|| b.name().cmp(a.name()))
    });
    newest.map(|meta| meta.name())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_newest_default_class_is_taken() {
        let class = |name: &str, made: &str, default: &str| {
            json!({"metadata": {"name": name, "creationTimestamp": made,
                "annotations": {"storageclass.kubernetes.io/is-default-class": default}}})
        };
        let (old, new) = ("2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z");
        let classes = [
            class("a", old, "true"),
            class("c", new, "true"),
            class("b", new, "true"),
            class("d", new, "false"),
        ];
        let choose = |classes: &[Value]| newest(classes.iter().filter(|c| is_default(c))).map(str::to_owned);
        assert_eq!(choose(&classes).as_deref(), Some("b"));
        assert_eq!(choose(&classes[3..]), None);
    }
}
