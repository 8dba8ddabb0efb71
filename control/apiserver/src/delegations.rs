//! The API server's part in nodes that stand in for the controllers: what a Delegation entitles its node to, and the
//! exceptions that adoption needs. The rest is in the module `stand_in` of the controllers.

use sampan_api::meta::ObjectMeta;
use sampan_api::scheme::Resource;
use sampan_api::selector::LabelSelector;
use serde_json::Value;

use crate::auth::UserInfo;
use crate::cacher::{Caches, Page, Selection};

const GROUP: &str = "sampan.dev";
const PLURAL: &str = "delegations";
/// The label with the name of a Delegation's node. Its name ends with a dot and the same.
const NODE_LABEL: &str = "sampan.dev/node";
/// The user of the controllers.
const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";

/// Whether these name the resource of Delegations.
pub(crate) fn is_resource(group: &str, plural: &str) -> bool {
    (group, plural) == (GROUP, PLURAL)
}

/// Selects the Delegations of a node.
pub(crate) fn selector(node: &str) -> LabelSelector {
    LabelSelector::from_set([(NODE_LABEL, node)])
}

/// Whether the Delegation with this name is a node's. What stands before the first dot is a UID.
pub(crate) fn is_of(node: &str, name: &str) -> bool {
    name.split_once('.').is_some_and(|(_, own)| own == node)
}

/// Whether a template in one of a node's Delegations names an object.
pub(crate) async fn refer_to(caches: &Caches, node: &str, plural: &str, namespace: &str, name: &str) -> bool {
    let Some(cacher) = caches.cacher(&format!("{GROUP}/{PLURAL}")) else { return false };
    let own = Selection { labels: selector(node), ..Selection::default() };
    let wanted = Value::from(format!("{plural}/{name}"));
    for object in cacher.list(&own, Page::default()).objects {
        let Ok(loaded) = caches.load(&cacher, &object).await else { continue };
        let delegation = loaded.to_value(None, object.revision());
        let references = delegation.pointer("/spec/references").and_then(Value::as_array);
        if delegation.pointer("/spec/workload/namespace").and_then(Value::as_str) == Some(namespace)
            && references.is_some_and(|references| references.contains(&wanted))
        {
            return true;
        }
    }
    false
}

/// Whether a creation adopts a pod or a Job that a node has started alone. Such an object keeps its UID, by which the node
/// knows it, and its age. The controllers give no other new pod or Job a UID.
pub(crate) fn is_adoption(user: &UserInfo, resource: &Resource, object: &Value) -> bool {
    let is_adoptable = resource.is_core("pods") || (resource.group == "batch" && resource.plural == "jobs");
    user.name == CONTROLLER_MANAGER && is_adoptable && !ObjectMeta::of(object).uid().is_empty()
}

/// Whether a dry run completes a template for a Delegation. No quota refuses it: the pod would replace another one.
pub(crate) fn is_template_check(user: &UserInfo, is_dry_run: bool) -> bool {
    is_dry_run && user.name == CONTROLLER_MANAGER
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delegation_belongs_to_the_node_whose_whole_name_follows_the_uid() {
        assert!(is_of("gw.shop", "1234.gw.shop"));
        assert!(!is_of("shop", "1234.gw.shop"));
        assert!(!is_of("gw", "gw"));
    }
}
