//! Whether a cron job's pods would have to wait for a node that is offline. Pure.

use std::sync::Arc;

use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::Node;
use sampan_api::sites::site_of;
use sampan_client::Change;
use sampan_scheduler::plugins::SiteRule;

use crate::node_lifecycle::plan::is_offline;
use crate::placement;

/// The name of one of the nodes on which a cron job's pods may run, if all of them are offline. `site` is the site to which
/// its namespace is bound.
pub(super) fn awaited_node(cron_job: &CronJob, site: Option<&str>, nodes: &[Arc<Node>]) -> Option<String> {
    let spec = cron_job.spec.as_ref()?.job_template.spec.as_ref()?.template.spec.as_ref()?;
    let sites = SiteRule::new(site, Some(spec));
    let is_named = spec.node_name.as_ref().is_some_and(|name| !name.is_empty());
    let allowed =
        nodes.iter().filter(|node| is_named || sites.check(site_of(node.metadata.labels.as_ref())).is_ok());
    let fitting = placement::fitting(spec, allowed);
    let awaited = fitting.iter().find(|node| is_offline(node))?;
    let is_any_online = fitting.iter().any(|node| !is_offline(node));
    awaited.metadata.name.clone().filter(|_| !is_any_online)
}

/// Whether a node has been offline, and no longer is.
pub(super) fn has_returned(change: &Change<Node>) -> bool {
    matches!(change, Change::Updated { old, new } if is_offline(old) && !is_offline(new))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_the_return_of_a_node_wakes_the_cron_jobs_that_wait() {
        let node = |ready: &str| {
            Arc::new(
                from_value(json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}})).unwrap(),
            )
        };
        for (old, new, expected) in
            [("Unknown", "True", true), ("True", "True", false), ("True", "Unknown", false)]
        {
            assert_eq!(has_returned(&Change::Updated { old: node(old), new: node(new) }), expected);
        }
    }

    #[test]
    fn a_cron_job_waits_only_if_every_node_for_its_pods_is_offline() {
        let node = |name: &str, site: &str, ready: &str, taint: &str| {
            let node = json!({
                "metadata": {"name": name, "labels": {sampan_api::sites::LABEL: site, "name": name}},
                "spec": {"taints": [{"key": taint, "effect": "NoSchedule"}]},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            });
            Arc::new(from_value::<Node>(node).unwrap())
        };
        let nodes = [
            node("a1", "a", "Unknown", "node.kubernetes.io/unreachable"),
            node("a2", "a", "True", "reserved"),
            node("b1", "b", "False", "node.kubernetes.io/not-ready"),
            node("b2", "b", "True", "node.kubernetes.io/disk-pressure"),
            node("central", "", "Unknown", "node.kubernetes.io/unreachable"),
        ];
        for (site, mut spec, expected) in [
            (None, json!({"nodeName": "a1"}), Some("a1")),
            (None, json!({"nodeName": "a2"}), None),
            (None, json!({"nodeName": "unknown"}), None),
            (Some("b"), json!({"nodeSelector": {"name": "b1"}}), Some("b1")),
            (Some("b"), json!({}), None),
            (Some("a"), json!({}), Some("a1")),
            (Some("a"), json!({"tolerations": [{"key": "reserved", "operator": "Exists"}]}), None),
            (Some("c"), json!({}), None),
            (None, json!({}), Some("central")),
            (None, json!({"tolerations": [{"key": sampan_api::sites::LABEL, "operator": "Exists"}]}), None),
        ] {
            spec["containers"] = json!([]);
            let job = json!({"spec": {"template": {"spec": spec}}});
            let cron_job = from_value(json!({"spec": {"schedule": "@daily", "jobTemplate": job}})).unwrap();
            assert_eq!(awaited_node(&cron_job, site, &nodes).as_deref(), expected, "{site:?} {spec}");
        }
    }
}
