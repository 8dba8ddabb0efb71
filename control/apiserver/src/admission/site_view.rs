//! Sites are a view that a controller keeps. A user's change would be undone at once, so it is refused with advice.

use async_trait::async_trait;
use sampan_api::sites;
use sampan_api::status::Status;
use serde_json::Value;

use super::{Operation, Plugin, Review};

pub(super) struct ReadOnlySites;

#[async_trait]
impl Plugin for ReadOnlySites {
    async fn validate(&self, review: &Review<'_>, _object: Option<&Value>) -> Result<(), Status> {
        let is_site = review.resource.group == "sampan.dev" && review.resource.plural == "sites";
        let is_controller = review.user.component_name() == Some("kube-controller-manager");
        if !is_site || is_controller || review.operation == Operation::Delete {
            return Ok(());
        }
        Err(review.forbid(&format!(
            "a Site only shows the nodes and namespaces with the label {}; put labels and annotations on the \
             namespace {}",
            sites::LABEL,
            sites::namespace(review.name)
        )))
    }
}
