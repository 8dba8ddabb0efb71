//! The update of a site that is ahead of a restored database; see `leader::restore`.
//!
//! Its nodes are refused, so nothing that is done here reaches what runs there. Before they are admitted again, the
//! database loses all workloads of the older version with their pods: a rolling update would start these once more.
//! Claims and all other objects stay.

use sampan_api::meta::ObjectMeta;
use sampan_bundle::{Hook, HookEvent};
use serde_json::Value;

use super::action::{Query, Version};
use super::jobs;
use super::turn::{Flow, Turn, pending};
use crate::model::calls::stamps::UNFINISHED_PREFIX;
use crate::model::state::{Report, Switch, Update, compare_versions};

/// The hooks before and after the objects. Those of a version that the site has installed have run already.
fn hook_events(is_installed: bool, hooks: &[Value]) -> (Option<HookEvent>, Option<HookEvent>) {
    if is_installed {
        return (None, None);
    }
    let has_early_hook =
        hooks.iter().filter_map(Hook::of).any(|hook| hook.events.contains(&HookEvent::PreUpgrade));
    (has_early_hook.then_some(HookEvent::PreUpgrade), Some(HookEvent::PostUpgrade))
}

/// The switch of a site whose nodes are refused.
pub(super) fn switch(turn: &Turn<'_>, next: &Update) -> Flow<Report> {
    if let Some(left) = turn.need(turn.seen.workload_left.as_ref(), || Query::RemoveWorkloads)? {
        return pending(format!("removing the older version's {left} from the database"));
    }
    let version = turn.version(Some(&next.revision))?;
    let nothing = Version::default();
    let found = turn.need(turn.seen.found.as_ref(), || Query::Snapshot(version.clone(), nothing.clone()))?;
    let runs = jobs::request(turn, &version, &nothing, &|_| true)?;
    let reported = turn.at.status.ahead.as_ref().map_or("", |ahead| ahead.version.as_str());
    let namespace = turn.at.site.map_or("", |(namespace, _)| namespace);
    let namespace = turn.get(format!("/api/v1/namespaces/{namespace}"))?.unwrap_or(&Value::Null);
    let unfinished = ObjectMeta::of(namespace).annotation(&format!("{UNFINISHED_PREFIX}{}", turn.at.name));
    let is_same = compare_versions(&next.revision.bundle.version, reported).is_eq();
    let (pre_hooks, post_hooks) = hook_events(is_same && unfinished != Some(reported), &version.hooks);
    let switch = Switch { snapshot: found.key.clone(), pre_hooks, post_hooks, runs, ..Switch::default() };
    Ok(Report::Cleared(Box::new(switch)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_newer_version_runs_hooks_and_only_early_ones_need_the_nodes_first() {
        let hook = |event: &str| json!({"metadata": {"annotations": {"helm.sh/hook": event}}});
        let late = Some(HookEvent::PostUpgrade);
        for (is_installed, event, expected) in [
            (true, "pre-upgrade", (None, None)),
            (false, "pre-upgrade", (Some(HookEvent::PreUpgrade), late)),
            (false, "pre-install", (None, late)),
        ] {
            assert_eq!(hook_events(is_installed, &[hook(event)]), expected);
        }
    }
}
