//! Marks a scheduled Job that a user creates again, as `kubectl create job --from` marks its own. Its node would otherwise
//! take it for the run that has happened, and report that outcome without starting it.

use async_trait::async_trait;
use sampan_api::cron::{INSTANTIATE, SCHEDULED};
use sampan_api::meta::{self, ObjectMeta};
use sampan_api::status::Status;
use serde_json::Value;

use super::{Operation, Plugin, Review};

/// The user of the controller of CronJobs.
const CONTROLLER: &str = "system:kube-controller-manager";

pub(super) struct MarkManualJobs;

#[async_trait]
impl Plugin for MarkManualJobs {
    async fn admit(&self, review: &Review<'_>, object: &mut Value) -> Result<(), Status> {
        let is_new_job = review.operation == Operation::Create && review.resource.kind == "Job";
        let is_by_user = review.user.name != CONTROLLER && review.user.node_name().is_none();
        if is_new_job && is_by_user && ObjectMeta::of(object).annotation(SCHEDULED).is_some() {
            meta::set_annotation(object, INSTANTIATE, "manual");
        }
        Ok(())
    }
}
