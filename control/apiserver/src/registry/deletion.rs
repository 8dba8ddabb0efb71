//! What a deletion does to an object, decided without touching anything.

use jiff::{SignedDuration, Timestamp};
use sampan_api::meta::{self, FOREGROUND_DELETION, ORPHAN_DEPENDENTS, ObjectMeta};
use sampan_api::time;
use serde_json::Value;

use super::delete::{DeleteOptions, Propagation};
use sampan_kinds::strategy::{Context, Dependents, Strategy};

/// What is to be done.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Plan {
    /// The object is being deleted already; nothing changes.
    Wait,
    /// The object is marked as being deleted, and stays for now.
    Mark(Value),
    /// The object is removed.
    Remove,
}

/// Decides a deletion.
pub(super) fn plan(strategy: &dyn Strategy, cx: &Context, object: &Value, options: &DeleteOptions) -> Plan {
    let meta = ObjectMeta::of(object);
    // Less than nothing stands for the shortest time that lets the pod end by itself.
    let requested = options.grace_period_seconds.map(|seconds| if seconds < 0 { 1 } else { seconds });
    let grace = strategy.grace_period(object, options.grace_period_seconds).map(|seconds| seconds.max(0));
    let left = meta.deletion_grace_period_seconds().filter(|left| *left > 0 && grace.is_some());
    let left = left.filter(|_| meta.is_deleting());
    if left.is_some_and(|left| requested.is_none_or(|seconds| seconds >= left)) {
        // A further request may only shorten it.
        return Plan::Wait;
    }

    let mut next = object.clone();
    let dependents = dependents(strategy.dependents(cx), &meta, options.propagation);
    let changed = set_policy(&mut next, dependents);
    let held = !ObjectMeta::of(&next).finalizers().is_empty() || !strategy.may_be_removed(object);
    match (meta.deletion_timestamp(), left, grace) {
        (None, _, Some(seconds)) if seconds > 0 => Plan::Mark(mark(strategy, next, cx.now, seconds)),
        (None, ..) if held => Plan::Mark(mark(strategy, next, cx.now, 0)),
        (Some(since), Some(left), _) if held || requested != Some(0) => {
            let seconds = requested.unwrap_or_default();
            let moved = time::parse(since)
                .and_then(|at| at.checked_sub(SignedDuration::from_secs(left - seconds)).ok());
            meta::set(&mut next, "deletionTimestamp", time::format_seconds(moved.unwrap_or(cx.now)));
            meta::set(&mut next, "deletionGracePeriodSeconds", seconds);
            Plan::Mark(next)
        }
        // Only finalizers hold it: another request may delete it with another policy.
        (Some(_), None, _) if held && changed => Plan::Mark(next),
        (Some(_), None, _) if held => Plan::Wait,
        _ => Plan::Remove,
    }
}

/// What is done about an object's dependents: as the deletion says, else as the object's finalizers say,
/// else as is usual for the kind.
fn dependents(usual: Dependents, meta: &ObjectMeta<'_>, asked: Option<Propagation>) -> Propagation {
    let finalizers = meta.finalizers();
    match (usual, asked) {
        (Dependents::Ignored, _) => Propagation::Background,
        (_, Some(asked)) => asked,
        _ if finalizers.contains(&ORPHAN_DEPENDENTS) => Propagation::Orphan,
        _ if finalizers.contains(&FOREGROUND_DELETION) => Propagation::Foreground,
        (Dependents::Orphaned, None) => Propagation::Orphan,
        (Dependents::Deleted, None) => Propagation::Background,
    }
}

/// Gives an object the finalizer by which the garbage collector knows the policy. Whether that changed
/// anything.
fn set_policy(object: &mut Value, policy: Propagation) -> bool {
    let wanted = match policy {
        Propagation::Background => None,
        Propagation::Foreground => Some(FOREGROUND_DELETION),
        Propagation::Orphan => Some(ORPHAN_DEPENDENTS),
    };
    let finalizers = ObjectMeta::of(object).finalizers();
    let ours = |name: &&str| matches!(*name, FOREGROUND_DELETION | ORPHAN_DEPENDENTS);
    if finalizers.iter().copied().filter(ours).eq(wanted) {
        return false;
    }
    let others = finalizers.iter().copied().filter(|name| !ours(name));
    let next = others.chain(wanted).map(str::to_owned).collect();
    meta::set_finalizers(object, next);
    true
}

fn mark(strategy: &dyn Strategy, mut object: Value, now: Timestamp, seconds: i64) -> Value {
    let at = now.saturating_add(SignedDuration::from_secs(seconds)).unwrap_or(now);
    meta::set(&mut object, "deletionTimestamp", time::format_seconds(at));
    meta::set(&mut object, "deletionGracePeriodSeconds", seconds);
    let generation = ObjectMeta::of(&object).generation();
    if generation > 0 {
        meta::set_generation(&mut object, generation + 1);
    }
    strategy.prepare_for_deletion(&mut object);
    object
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use sampan_kinds::Settings;
    use sampan_kinds::strategy::Part;

    fn strategy(plural: &str) -> std::sync::Arc<dyn Strategy> {
        sampan_kinds::all(&Settings::default())
            .into_iter()
            .find(|(resource, _)| resource.is_core(plural))
            .unwrap()
            .1
    }

    fn context(plural: &str) -> Context {
        let requested = std::sync::Arc::clone(sampan_api::scheme::by_gvr("", "v1", plural).unwrap());
        Context { requested, part: Part::Main, now: "2026-01-01T00:01:00Z".parse().unwrap() }
    }

    fn decide(plural: &str, object: &Value, requested: Option<i64>) -> String {
        let options = DeleteOptions { grace_period_seconds: requested, ..DeleteOptions::default() };
        decide_with(plural, object, &options)
    }

    fn decide_with(plural: &str, object: &Value, options: &DeleteOptions) -> String {
        match plan(&*strategy(plural), &context(plural), object, options) {
            Plan::Wait => "wait".into(),
            Plan::Remove => "remove".into(),
            Plan::Mark(object) => {
                let meta = ObjectMeta::of(&object);
                let seconds = meta.deletion_grace_period_seconds().unwrap();
                let finalizers: String = meta.finalizers().iter().map(|f| format!(" {f}")).collect();
                format!("mark {} {seconds}{finalizers}", meta.deletion_timestamp().unwrap())
            }
        }
    }

    #[test]
    fn kinds_without_a_grace_period_go_unless_finalizers_hold_them() {
        let free = json!({"metadata": {"name": "a"}});
        let held = json!({"metadata": {"name": "a", "finalizers": ["example.com/f"]}});
        let deleting = |finalizers: Value| {
            json!({"metadata": {"name": "a", "finalizers": finalizers, "deletionGracePeriodSeconds": 0,
                "deletionTimestamp": "2026-01-01T00:00:00Z"}})
        };
        assert_eq!(decide("configmaps", &free, None), "remove");
        assert_eq!(decide("configmaps", &free, Some(30)), "remove");
        assert_eq!(decide("configmaps", &held, None), "mark 2026-01-01T00:01:00Z 0 example.com/f");
        assert_eq!(decide("configmaps", &deleting(json!(["example.com/f"])), None), "wait");
        assert_eq!(decide("configmaps", &deleting(json!([])), None), "remove");
    }

    #[test]
    fn pods_are_given_time_that_may_be_cut_but_not_extended() {
        let running = json!({"metadata": {"name": "p"}, "status": {"phase": "Running"},
            "spec": {"nodeName": "n", "terminationGracePeriodSeconds": 30}});
        let waiting = json!({"metadata": {"name": "p"}, "spec": {"terminationGracePeriodSeconds": 30}});
        let mut ending = running.clone();
        meta::set(&mut ending, "deletionTimestamp", "2026-01-01T00:00:30Z");
        meta::set(&mut ending, "deletionGracePeriodSeconds", 30);
        for (pod, requested, expected) in [
            (&running, None, "mark 2026-01-01T00:01:30Z 30"),
            (&running, Some(5), "mark 2026-01-01T00:01:05Z 5"),
            (&running, Some(0), "remove"),
            (&waiting, None, "remove"),
            (&ending, None, "wait"),
            (&ending, Some(60), "wait"),
            (&ending, Some(10), "mark 2026-01-01T00:00:10Z 10"),
            (&ending, Some(0), "remove"),
            (&running, Some(-1), "mark 2026-01-01T00:01:01Z 1"),
            (&ending, Some(-1), "mark 2026-01-01T00:00:01Z 1"),
        ] {
            assert_eq!(decide("pods", pod, requested), expected, "{requested:?} {pod}");
        }
    }

    #[test]
    fn policies_for_dependents_become_finalizers() {
        use Propagation::{Background, Foreground, Orphan};
        let object = |finalizers: Value| json!({"metadata": {"name": "a", "finalizers": finalizers}});
        let mut ending = object(json!(["foregroundDeletion"]));
        meta::set(&mut ending, "deletionTimestamp", "2026-01-01T00:00:00Z");
        meta::set(&mut ending, "deletionGracePeriodSeconds", 0);
        let at = "mark 2026-01-01T00:01:00Z 0";
        for (plural, object, propagation, expected) in [
            ("configmaps", object(json!([])), None, "remove".to_owned()),
            ("configmaps", object(json!([])), Some(Background), "remove".to_owned()),
            ("configmaps", object(json!([])), Some(Foreground), format!("{at} foregroundDeletion")),
            ("configmaps", object(json!([])), Some(Orphan), format!("{at} orphan")),
            ("configmaps", object(json!(["a/b"])), Some(Orphan), format!("{at} a/b orphan")),
            // What the object says holds where the deletion says nothing.
            ("configmaps", object(json!(["orphan"])), None, format!("{at} orphan")),
            ("configmaps", object(json!(["orphan"])), Some(Background), "remove".to_owned()),
            ("configmaps", object(json!(["orphan"])), Some(Foreground), format!("{at} foregroundDeletion")),
            // Asked again with another policy.
            ("configmaps", ending.clone(), None, "wait".to_owned()),
            ("configmaps", ending.clone(), Some(Background), "remove".to_owned()),
            ("configmaps", ending, Some(Orphan), "mark 2026-01-01T00:00:00Z 0 orphan".to_owned()),
            ("events", object(json!([])), Some(Foreground), "remove".to_owned()),
        ] {
            let options = DeleteOptions { propagation, ..DeleteOptions::default() };
            assert_eq!(decide_with(plural, &object, &options), expected, "{propagation:?} {object}");
        }
    }

    #[test]
    fn a_pod_that_has_time_left_keeps_its_policy() {
        let running = json!({"metadata": {"name": "p"}, "status": {"phase": "Running"},
            "spec": {"nodeName": "n", "terminationGracePeriodSeconds": 30}});
        let foreground = |seconds| DeleteOptions {
            grace_period_seconds: seconds,
            propagation: Some(Propagation::Foreground),
            ..DeleteOptions::default()
        };
        let marked = "mark 2026-01-01T00:01:30Z 30 foregroundDeletion";
        assert_eq!(decide_with("pods", &running, &foreground(None)), marked);
        assert_eq!(
            decide_with("pods", &running, &foreground(Some(0))),
            "mark 2026-01-01T00:01:00Z 0 foregroundDeletion"
        );
        let mut ending = running;
        meta::set(&mut ending, "deletionTimestamp", "2026-01-01T00:00:30Z");
        meta::set(&mut ending, "deletionGracePeriodSeconds", 30);
        assert_eq!(decide_with("pods", &ending, &foreground(None)), "wait");
    }

    #[test]
    fn a_namespace_ends_when_its_content_is_gone() {
        let full = json!({"metadata": {"name": "n"}, "spec": {"finalizers": ["kubernetes"]}});
        let Plan::Mark(marked) =
            plan(&*strategy("namespaces"), &context("namespaces"), &full, &DeleteOptions::default())
        else {
            panic!("a namespace with content stays for now");
        };
        assert_eq!(marked["status"]["phase"], "Terminating");
        assert_eq!(decide("namespaces", &marked, None), "wait");
        let mut empty = marked;
        empty["spec"]["finalizers"] = json!([]);
        assert_eq!(decide("namespaces", &empty, None), "remove");
    }
}
