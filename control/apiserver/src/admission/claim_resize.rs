//! PersistentVolumeClaimResize: a claim grows only if its storage class says that its volumes can.

use async_trait::async_trait;
use sampan_api::status::Status;
use serde_json::Value;

use super::{Operation, Plugin, Review};
use crate::objects::ObjectReader;
use sampan_kinds::storage_parts::class_of;
use sampan_kinds::validation::resources::quantity_of;
use sampan_kinds::validation::view::{is_set, member, text, walk};

const REFUSAL: &str = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";

pub(super) struct ClaimResize {
    objects: ObjectReader,
}

impl ClaimResize {
    pub(super) fn new(objects: ObjectReader) -> Self {
        Self { objects }
    }
}

#[async_trait]
impl Plugin for ClaimResize {
    async fn validate(&self, review: &Review<'_>, claim: Option<&Value>) -> Result<(), Status> {
        let (Some(old), Some(claim)) = (review.old, claim) else { return Ok(()) };
        if review.operation != Operation::Update || !review.is_core("persistentvolumeclaims") {
            return Ok(());
        }
        let size = |claim| quantity_of(walk(claim, &["spec", "resources", "requests"]), "storage");
        if size(claim) <= size(old) {
            return Ok(());
        }
        if text(member(old, "status"), "phase") != "Bound" {
            return Err(review.forbid("Only bound persistent volume claims can be expanded"));
        }
        let class = self.objects.object("storage.k8s.io/storageclasses", "", class_of(old)).await?;
        if class.is_some_and(|class| is_set(&class, "allowVolumeExpansion")) {
            Ok(())
        } else {
            Err(review.forbid(REFUSAL))
        }
    }
}
