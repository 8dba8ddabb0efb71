//! The last step before the switch: waits for the window, for holds and for disk space, and then records what the hooks,
//! the verdict and a rollback need to know about the time before.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use sampan_bundle::{Hook, HookEvent};
use sampan_kinds::window::Window;
use sampan_readiness::references::refers_to;
use serde_json::Value;

use super::installed::Trace;
use super::objects::targets;
use super::probe::{affects_readiness, exempt_name};
use super::{MAX_CHECK_AGE, SITE_PAUSE, Worker};
use crate::api::Release;
use crate::error::ReleaseError;
use crate::package::Rendering;
use crate::serving::Depth;
use crate::state::{PendingEvent, Report, Status, Switch, Update, elapsed};
use crate::workloads::{images_for, is, text};

impl Worker<'_> {
    pub(super) async fn wait(
        &mut self,
        status: &Status,
        next: &Update,
        pause: &mut Duration,
    ) -> Result<Report, Report> {
        if status.awaits_wave {
            return Ok(Report::Pending("the site waits for its wave".to_owned()));
        }
        let (release, now) = (self.release, Timestamp::now());
        let opening =
            release.window().next_opening(now).map_err(|error| Report::Pending(error.to_string()))?;
        if let Some(opens) = opening {
            *pause = match release.site {
                Some(_) => elapsed(now, opens).min(SITE_PAUSE),
                None => Window::pause(now, opens),
            };
            return Ok(Report::Pending(format!("the maintenance window opens at {opens}")));
        }
        if status.is_fenced() {
            return Box::pin(self.switch_ahead(status, next)).await;
        }
        let holders = Box::pin(release.holders(&next.revision, status.current.as_ref())).await?;
        let held_for = next.held_since.map(|since| elapsed(since, now)).unwrap_or_default();
        let left = release.spec.hold_timeout().saturating_sub(held_for);
        if let Some(holders) = holders.as_ref().filter(|_| !left.is_zero()) {
            *pause = (*pause).min(left);
            return Ok(Report::Held(format!("the update is held by {holders}")));
        }
        let rendering = release.render(&next.revision).await?;
        let previous = match &status.current {
            Some(current) => release.render(current).await?,
            None => Rendering::default(),
        };
        if !status.is_direct(&next.revision.bundle) {
            Box::pin(release.check_pressure(&rendering, &previous.objects)).await?;
        }
        if self.checked.is_none_or(|checked| checked.elapsed() > MAX_CHECK_AGE) {
            return Ok(Report::Stale);
        }
        if let Some(holders) = holders {
            let message =
                format!("the update begins although it is held by {holders}: holdTimeout has passed");
            release.record(PendingEvent { is_warning: true, reason: "HoldExpired", message });
        }
        let mut copy = None;
        if release.spec.copy_claims && status.fallback().is_some() {
            copy = Box::pin(release.plan_copy(next, [&rendering, &previous])).await?;
        }
        let switch =
            Switch { copy, ..Box::pin(release.switch(status, &rendering, &previous.objects)).await? };
        if status.fallback().is_some() {
            Box::pin(self.arm_guards(&next.revision, (&rendering.objects, &previous.objects), &switch))
                .await?;
        }
        Ok(Report::Cleared(Box::new(switch)))
    }
}

impl Release {
    /// Waits while a node admits no pods, if the switch would end working ones there and start no others. A release that
    /// removes or repairs the cause goes on.
    async fn check_pressure(&self, rendering: &Rendering, previous: &[Value]) -> Result<(), Report> {
        let (objects, bindings) = (rendering.objects.as_slice(), &rendering.bindings);
        let mut nodes = self.nodes().await?;
        nodes.retain(|node| is(node, "Ready") && is(node, "DiskPressure"));
        let unchanged = if nodes.is_empty() { return Ok(()) } else { unchanged_objects(objects, previous) };
        for object in objects {
            let alone = std::slice::from_ref(object);
            let node = nodes.iter().find(|node| !images_for(alone, bindings, node, &|_| true).is_empty());
            let Some(node) = node.filter(|_| !unchanged.contains(&object)) else { continue };
            for target in targets(&self.applier, alone).await? {
                if !self.is_broken(&target).await? {
                    let name = text(node, "/metadata/name");
                    return Err(Report::Pending(format!(
                        "node {name} is short of disk space, and would start no pod of {target}; free some, or cordon the node"
                    )));
                }
            }
        }
        Ok(())
    }

    async fn switch(
        &self,
        status: &Status,
        rendering: &Rendering,
        previous: &[Value],
    ) -> Result<Switch, Report> {
        let objects = &rendering.objects;
        let found = self.snapshot(objects, previous).await?;
        let trace = Box::pin(self.find_trace(status, rendering, &found)).await?;
        let (pre_hooks, post_hooks) = status.hook_events(trace != Trace::Nothing);
        let mut exempt = BTreeSet::new();
        let unchanged = targets(&self.applier, unchanged_objects(objects, previous)).await?;
        for target in &unchanged {
            if affects_readiness(target) && self.is_broken(target).await? {
                exempt.insert(exempt_name(target));
            }
        }
        let mut rerun_jobs = BTreeSet::new();
        for (job, uid) in Box::pin(self.jobs_to_rerun(objects, &exempt)).await? {
            exempt.remove(&exempt_name(&job));
            rerun_jobs.insert(uid);
        }
        // Objects that the release takes over count like those of the running version. A first release that has failed is
        // no baseline for itself.
        let is_retry = status.is_repeat() && status.last_update_failed;
        let mut running = targets(&self.applier, Vec::from_iter(previous.iter().chain(&found))).await?;
        running.retain(|target| affects_readiness(target) && !is_retry);
        let baseline =
            Box::pin(self.inspect(&Vec::from_iter(running), Depth::Connections)).await?.baseline(&unchanged);
        let mut changed_secrets = Box::pin(self.changed_secrets(rendering, [pre_hooks, post_hooks])).await?;
        if trace == Trace::Data {
            let generated = objects.iter().filter(|object| sampan_manifests::has_generated_keys(object));
            changed_secrets.extend(generated.map(|secret| format!(
"Warning: the Secret {}/{} is generated although claims have earlier data. If it was ever edited, or the cluster has new keys, its values differ from those that the data needs",
text(secret, "/metadata/namespace"), text(secret, "/metadata/name"))));
        }
        let snapshot = self.put(&found.into()).await?;
        Ok(Switch {
            snapshot,
            pre_hooks,
            post_hooks,
            exempt,
            rerun_jobs,
            baseline,
            is_recovery: trace == Trace::Data,
            copy: None,
            changed_secrets,
        })
    }

    /// A sentence for each live Secret to which the release, or a hook of these events, gives other values.
    async fn changed_secrets(
        &self,
        rendering: &Rendering,
        events: [Option<HookEvent>; 2],
    ) -> Result<Vec<String>, ReleaseError> {
        let runs = |object: &&Value| {
            Hook::of(object)
                .is_some_and(|hook| hook.events.iter().any(|event| events.contains(&Some(*event))))
        };
        let applied = rendering.objects.iter().chain(rendering.hooks.iter().filter(runs));
        let secrets: Vec<&Value> = applied.filter(|object| text(object, "/kind") == "Secret").collect();
        let mut sentences = Vec::new();
        for secret in secrets {
            let Some(target) = targets(&self.applier, std::slice::from_ref(secret)).await?.pop_first() else {
                continue;
            };
            let keys =
                sampan_manifests::changed_keys(secret, &self.applier.get(&target).await?.unwrap_or_default());
            if !keys.is_empty() {
                sentences.push(format!("The update changes {} in the Secret {}/{}; the annotation sampan.dev/generate keeps a key as it is", keys.join(", "), target.namespace.unwrap_or_default(), target.name));
            }
        }
        Ok(sentences)
    }
}

/// The objects that a release leaves as they are, with the ConfigMaps, Secrets and claims that they name. Labels and
/// annotations do not count: charts put their version there.
pub(super) fn unchanged_objects<'a>(objects: &'a [Value], previous: &[Value]) -> Vec<&'a Value> {
    let is_same = |one: &Value, other: &Value| {
        let is_content = |(key, _): &(&String, &Value)| *key != "metadata";
        let (Some(members), Some(others)) = (one.as_object(), other.as_object()) else { return false };
        ["/metadata/name", "/metadata/namespace"].iter().all(|at| text(one, at) == text(other, at))
            && members.iter().filter(is_content).count() == others.iter().filter(is_content).count()
            && members.iter().filter(is_content).all(|(key, value)| others.get(key) == Some(value))
    };
    let (same, changed): (Vec<&Value>, Vec<&Value>) =
        objects.iter().partition(|object| previous.iter().any(|before| is_same(object, before)));
    let is_input =
        |object: &&Value| ["ConfigMap", "Secret", "PersistentVolumeClaim"].contains(&text(object, "/kind"));
    let inputs: Vec<&Value> = changed.into_iter().filter(is_input).collect();
    let is_untouched = |object: &&Value| {
        !inputs.iter().any(|input| {
            text(input, "/metadata/namespace") == text(object, "/metadata/namespace")
                && object.get("spec").is_some_and(|spec| refers_to(spec, text(input, "/metadata/name")))
        })
    };
    same.into_iter().filter(is_untouched).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_object_is_touched_by_a_change_of_its_content_or_of_what_it_reads() {
        let release = |chart: &str, image: &str, setting: &str| {
            let pod = |name: &str, image: &str, map: &str| {
                let spec = json!({"containers": [{"name": "settings", "image": image}], "volumes": [{"configMap": {"name": map}}]});
                json!({"kind": "Pod", "metadata": {"name": name, "labels": {"chart": chart}}, "spec": spec})
            };
            let map = json!({"kind": "ConfigMap", "metadata": {"name": "settings"}, "data": {"a": setting}});
            vec![map, pod("web", image, "settings"), pod("meter", "meter:1", "other")]
        };
        for (new, expected) in [
            (release("2", "web:1", "a"), vec!["settings", "web", "meter"]),
            (release("2", "web:2", "a"), vec!["settings", "meter"]),
            (release("2", "web:1", "b"), vec!["meter"]),
        ] {
            let found = unchanged_objects(&new, &release("1", "web:1", "a"));
            assert_eq!(Vec::from_iter(found.iter().map(|one| text(one, "/metadata/name"))), expected);
        }
    }
}
