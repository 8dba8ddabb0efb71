//! Keeps an undone edit from staying in the pods of the revision to which the template returns.
//!
//! A container reads the present settings at each start, whatever its pod's revision. So one that has started during the
//! edit's rollout, as after a power cut, has the edited value.

use jiff::Timestamp;
use sampan_api::meta::ObjectMeta;
use sampan_api::time;
use serde_json::Value;

use super::annotations::{BASELINE, HASH, load, store, template, template_pointer};
use crate::validation::view::{list, member, text, walk};

/// The entry of [`BASELINE`] that says since when pods may have other hashes than the template.
const CHANGED: &str = "changed";
/// The entry of [`HASH`] that makes an undo a new revision.
const UNDONE: &str = "undone";

/// Whether a write gives the template of a workload other hashes.
pub fn changes_hashes(workload: &Value, old: &Value) -> bool {
    template(workload).map(hashes) != template(old).map(hashes)
}

/// Completes such a write. `pods` are those of the workload.
pub fn record_change(workload: &mut Value, old: &Value, pods: &[Value], now: Timestamp) {
    let Some(pointer) = template_pointer(workload) else { return };
    let old_hashes = template(old).and_then(hashes);
    let new_hashes = template(workload).and_then(hashes);
    let pods: Vec<&Value> = pods.iter().filter(|pod| !ObjectMeta::of(pod).is_deleting()).collect();

    let mut baseline = load(workload, BASELINE);
    let is_rolled_out = pods.iter().all(|pod| hashes(pod) == old_hashes);
    let recorded = baseline.get(CHANGED).and_then(|since| time::parse(since));
    // The old pods of an unfinished rollout may have read any edit since its start.
    let since = if is_rolled_out { now } else { recorded.unwrap_or(now) };
    let has_read_edit = pods.iter().any(|pod| hashes(pod) == new_hashes && has_started_after(pod, since));

    baseline.insert(CHANGED.to_owned(), time::format_seconds(since));
    store(workload, BASELINE, &baseline);
    if has_read_edit && let Some(template) = workload.pointer_mut(pointer) {
        let mut entries = load(template, HASH);
        entries.insert(UNDONE.to_owned(), time::format_seconds(now));
        store(template, HASH, &entries);
    }
}

fn hashes(pod: &Value) -> Option<&str> {
    ObjectMeta::of(pod).annotation(HASH)
}

/// Whether one of a pod's running containers has started after that time.
fn has_started_after(pod: &Value, since: Timestamp) -> bool {
    let status = member(pod, "status");
    let containers = list(status, "initContainerStatuses").iter().chain(list(status, "containerStatuses"));
    let starts = containers.map(|container| text(walk(container, &["state", "running"]), "startedAt"));
    starts.filter_map(time::parse).any(|started| started > since)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{Group, Hashes, record};
    use super::*;

    /// The workload after a write at `second`, at which the settings have this hash.
    fn write(old: &Value, hash: &str, second: i64, pods: &[Value]) -> Value {
        let mut new = old.clone();
        record(&mut new, Some(old), Hashes::from([(Group::Start, Some(hash.to_owned()))]));
        if changes_hashes(&new, old) {
            record_change(&mut new, old, pods, Timestamp::from_second(second).unwrap());
        }
        new
    }

    /// A pod of the workload's template, whose container has started at `second`.
    fn pod(workload: &Value, second: i64) -> Value {
        let running = json!({"startedAt": Timestamp::from_second(second).unwrap().to_string()});
        let mut pod = template(workload).unwrap().clone();
        pod["status"] = json!({"containerStatuses": [{"state": {"running": running}}]});
        pod
    }

    #[test]
    fn an_undo_is_a_new_revision_only_if_an_old_pod_has_started_since_the_edit() {
        let spec = json!({"template": {"metadata": {}}});
        let created = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {}, "spec": spec});
        let first = write(&created, "a", 0, &[]);
        let good = write(&first, "b", 10, &[pod(&first, 1)]);
        for (started, is_new) in [(11, false), (20, false), (21, true), (35, true)] {
            let typo = write(&good, "c", 20, &[pod(&good, 11)]);
            let pods = [pod(&good, started), pod(&typo, 22)];
            let second_typo = write(&typo, "d", 30, &pods);
            let undone = write(&second_typo, "b", 40, &pods);
            assert_eq!(changes_hashes(&undone, &good), is_new, "{started}");
            assert_eq!(write(&undone, "b", 50, &pods), undone);
        }
    }
}
