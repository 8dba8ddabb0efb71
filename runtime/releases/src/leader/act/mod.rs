//! Carries out the actions of a plan with the API and the nodes. It decides nothing about the course of an update.

mod dry_run;
mod look;
mod nodes;
mod objects;
mod read;
mod remove;
mod scaling;

use std::collections::HashSet;
use std::sync::Arc;

use http::Method;
use sampan_api::meta;
use sampan_manifests::{DryRun, Target};
use sampan_rollout::sites::AHEAD_PREFIX;
use sampan_util::error::chain;
use serde_json::{Value, json};

use super::plan::{
    Action, Applying, Effect, Fault, FaultKind, Found, HOOKS_ID, Query, Seen, Situation, Version, orders,
};
use super::restore::stamp_version;
use crate::api::error::ReleaseError;
use crate::api::inventory::{object_error, targets};
use crate::api::{Release, optional};
use crate::model::calls::stamps::{Notice, UNFINISHED_PREFIX};
use crate::model::package::Rendering;
use crate::model::state::Revision;
use crate::sources::source_change::source_changes;

/// The shell of one Release or site.
pub(super) struct Shell<'a> {
    release: &'a Release,
    /// The variables as they were last read.
    pub(super) variables: Option<Value>,
    completed: nodes::Completed,
    /// The nodes that have confirmed their pods to this leader; see [`super::restart`].
    confirmed: HashSet<String>,
}

impl From<ReleaseError> for Fault {
    fn from(error: ReleaseError) -> Self {
        let kind = if error.is_permanent() {
            FaultKind::Permanent
        } else if error.is_webhook_failure() {
            FaultKind::Webhook
        } else {
            FaultKind::Transient
        };
        Self { kind, message: chain(&error) }
    }
}

impl From<sampan_manifests::ApplyError> for Fault {
    fn from(error: sampan_manifests::ApplyError) -> Self {
        ReleaseError::from(error).into()
    }
}

/// The object at a position that a plan has named.
fn object_at(objects: &[Value], position: usize) -> Result<&Value, Fault> {
    let missing =
        || Fault { kind: FaultKind::Permanent, message: format!("the bundle has no object {position}") };
    objects.get(position).ok_or_else(missing)
}

fn target_error(target: &Target, source: sampan_manifests::ApplyError) -> ReleaseError {
    ReleaseError::Object { object: format!("{} {}", target.kind, target.name), source }
}

fn version(revision: &Revision, rendering: Rendering) -> Version {
    Version { revision: Some(revision.clone()), rendering: Arc::new(rendering) }
}

/// Records the objects that a version takes over from others than the previous one.
async fn take_over(release: &Release, version: &Version, previous: &Version) -> Result<Found, ReleaseError> {
    let found = objects::snapshot(release, &version.objects, &previous.objects).await?;
    let has_workloads = found.iter().any(|object| sampan_readiness::pod_selector(object).is_some());
    let targets = targets(&release.applier, &found).await?;
    Ok(Found { key: release.put(&found.into()).await?, targets, has_workloads })
}

impl<'a> Shell<'a> {
    pub(super) fn new(release: &'a Release) -> Self {
        Self { release, variables: None, completed: nodes::Completed::new(), confirmed: HashSet::new() }
    }

    /// Forgets which calls the nodes have completed.
    pub(super) fn begin_stage(&mut self) {
        self.completed.clear();
    }

    /// Carries out an action, and adds its result or its failure to what the turn has seen.
    pub(super) async fn act(&mut self, action: Action, at: &Situation<'_>, seen: &mut Seen) {
        let result = match &action {
            Action::Query(query) => Box::pin(self.query(query.clone(), at, seen)).await,
            Action::Effect(effect) => Box::pin(self.effect(effect, at)).await,
        };
        match (result, action) {
            (Err(fault), action) => seen.faults.insert(action, fault),
            (Ok(()), Action::Effect(effect)) => seen.done.push(effect),
            (Ok(()), Action::Query(_)) => {}
        }
    }

    async fn query(&mut self, query: Query, at: &Situation<'_>, seen: &mut Seen) -> Result<(), Fault> {
        let release = self.release;
        let applier = &release.applier;
        match query {
            Query::Render(revision) => {
                let rendered = version(&revision, release.render(&revision).await?);
                seen.versions.insert(revision, rendered);
            }
            Query::RenderNew(revision) => {
                let rendered = version(&revision, release.render_new(&revision).await?);
                seen.versions.insert(revision, rendered);
            }
            Query::Resolve(version) => {
                let mut resolved = Vec::new();
                for object in &version.objects {
                    resolved.push(targets(applier, [object]).await?.pop_first());
                }
                seen.targets.insert(version, resolved);
            }
            Query::Images(bundle) => {
                let package = release.images(&bundle).await?;
                seen.packages.insert(bundle, package);
            }
            Query::Nodes => seen.nodes = Some(release.nodes().await?),
            Query::Get(path) => {
                let object = optional(applier.request(Method::GET, &path, None).await)?;
                seen.objects.insert(path, object);
            }
            Query::Claims => seen.claims = Some(read::claims(release).await?),
            Query::Look(targets) => look::look(release, &targets, &mut seen.looks).await?,
            Query::Hook(version, position) => {
                let hook = object_at(&version.hooks, position)?;
                let target = applier.target(hook).await.map_err(|error| object_error(hook, error))?;
                let live = applier.get(&target).await.map_err(|error| object_error(hook, error))?;
                seen.hooks.insert(position, (target, live));
            }
            Query::Fits(version, position) => {
                let job = object_at(&version.objects, position)?;
                let changed = match applier.change_job(&applier.target(job).await?, job, DryRun::Server).await
                {
                    Err(error) if error.is_refusal() => None,
                    changed => changed?,
                };
                seen.fits.insert((version, position), changed.is_some());
            }
            Query::Inspect(targets, depth) => {
                let findings = look::inspect(release, &targets, depth).await?;
                seen.findings.insert((targets, depth), findings);
            }
            Query::Confirm(pods) => {
                let node = nodes::confirm(release, &pods, &mut self.confirmed).await;
                seen.unconfirmed.insert(pods, node);
            }
            Query::Missing(inputs) => {
                let missing = read::find_missing(release, &inputs).await?;
                seen.missing.insert(inputs, missing);
            }
            Query::Holders(foreign) => {
                let all = seen.nodes.as_deref().unwrap_or_default();
                seen.holders = Some(nodes::holders(release, all, &foreign).await?);
            }
            Query::Snapshot(version, previous) => {
                seen.found = Some(take_over(release, &version, &previous).await?);
            }
            Query::Inventory => {
                let (recorded, _) = release.inventory().read(applier).await?;
                seen.has_inventory = Some(recorded.values().any(|targets| !targets.is_empty()));
            }
            Query::Directories(node) => {
                let directories = read::directories(release, &node).await?;
                seen.directories.insert(node, directories);
            }
            Query::ChangedSecrets(version, events) => {
                seen.changed_secrets = Some(read::changed_secrets(release, &version, events).await?);
            }
            Query::ChangesSource(version) => {
                seen.changes_source = Some(!source_changes(release, &version.objects).await?.is_empty());
            }
            Query::Kept => seen.kept = Some(objects::kept(release).await?),
            Query::ImagesInUse => seen.images_in_use = Some(read::images_in_use(release).await?),
            Query::Logs(targets) => seen.logs = Some(look::logs(release, &targets, at).await?),
            Query::Distribute(version, task) => {
                let all = release.nodes().await?;
                let supply = nodes::distribute(
                    release,
                    orders(at.name, at.site.is_some(), &version, &all, &task),
                    &mut self.completed,
                )
                .await;
                seen.supplies.insert((version, task), supply);
            }
            Query::CallGuards(task) => {
                let heard = nodes::call_guards(release, task.clone()).await?;
                seen.guards.insert(task, heard);
            }
            Query::CallClaims(node, task) => {
                let outcome = nodes::call_claims(release, &node, &task).await;
                seen.claim_tasks.insert((node, task), outcome);
            }
            Query::SendStamp(version, stage) => {
                let site = release.site_name().unwrap_or_default();
                let stamp = stamp_version(applier, site, &release.name, &version, stage).await?;
                // Every site has a variable with its name.
                let has_variables = at.site.is_some_and(|(_, assignment)| assignment.variables.len() > 1);
                let notice =
                    Notice { site: site.to_owned(), release: release.name.clone(), stamp, has_variables };
                let obstacles = nodes::send_stamp(release, &notice, &mut self.completed).await?;
                seen.unstamped.insert((version, stage), obstacles);
            }
            Query::RemoveWorkloads => seen.workload_left = Some(remove::remove_workloads(release).await?),
            Query::RemoveFailedPods(claims, writers) => {
                seen.stopped = Some(remove::remove_failed_pods(release, &claims, &writers).await?)
            }
            Query::RestorePolicies(version) => {
                seen.has_policies = Some(scaling::restore_policies(release, &version).await?);
            }
        }
        Ok(())
    }

    async fn effect(&self, effect: &Effect, at: &Situation<'_>) -> Result<(), Fault> {
        let release = self.release;
        let applier = &release.applier;
        match effect {
            Effect::CheckMemory(new, running) => release.check_memory(new, running.as_ref()).await?,
            Effect::StoreVariables => {
                if let Some(variables) = &self.variables {
                    release.put(variables).await?;
                }
            }
            Effect::DryRun(version, previous) => dry_run::check(applier, version, previous).await?,
            Effect::Stamp(version, stage) => {
                let site = release.site_name().unwrap_or_default();
                stamp_version(applier, site, &release.name, version, *stage).await?;
            }
            Effect::AdmitNodes => {
                let ahead = format!("{AHEAD_PREFIX}{}", release.name);
                let unfinished = format!("{UNFINISHED_PREFIX}{}", release.name);
                let annotations =
                    json!({ahead: null, unfinished: null, sampan_api::sites::CAUGHT_UP: at.now});
                let patch = json!({"metadata": {"annotations": annotations}});
                let path = format!("/api/v1/namespaces/{}", at.site.map_or("", |(namespace, _)| namespace));
                applier.request(Method::PATCH, &path, Some(&patch)).await?;
            }
            Effect::Displace(version, previous) => objects::displace(release, version, previous).await?,
            Effect::Apply(version, Applying::Again) => {
                objects::restore(release, &version.objects, &[]).await?
            }
            Effect::Apply(version, Applying::OnTrial)
                if version.objects.iter().any(scaling::deletes_when_scaled) =>
            {
                let mut withheld = version.objects.clone();
                scaling::withhold_policies(release, &mut withheld).await?;
                objects::apply(release, &withheld).await?;
            }
            Effect::Apply(version, _) => objects::apply(release, &version.objects).await?,
            Effect::CreateJob(version, position, run) => {
                let mut job = object_at(&version.objects, *position)?.clone();
                run.annotate(&mut job);
                objects::apply_each(release, &[job], &|_| true).await?;
            }
            Effect::ChangeJob(version, position) => {
                let job = object_at(&version.objects, *position)?;
                let changed = applier.change_job(&applier.target(job).await?, job, DryRun::None).await;
                changed.map_err(|error| object_error(job, error))?;
            }
            Effect::DeleteJob(target) => {
                applier.delete(target).await.map_err(|error| target_error(target, error))?
            }
            Effect::MarkRecorded(target) => {
                applier.mark_recorded(target).await.map_err(|error| target_error(target, error))?;
            }
            Effect::CreatePrerequisites(version) => {
                objects::create_prerequisites(release, &version.objects).await?
            }
            Effect::CreateHook(version, position, id, run) => {
                let mut hook = object_at(&version.hooks, *position)?.clone();
                meta::set_annotation(&mut hook, HOOKS_ID, id);
                if applier.target(&hook).await?.runs_once() {
                    run.annotate(&mut hook);
                }
                // This waits until the earlier object is gone.
                objects::apply_each(release, &[hook], &|_| true).await?;
            }
            Effect::DeleteHook(target) => {
                let deleted = match applier.get(target).await? {
                    Some(_) if target.runs_once() => applier.delete(target).await,
                    Some(live) => applier.delete_unprotected(target, &live).await,
                    None => Ok(()),
                };
                deleted.map_err(|error| target_error(target, error))?;
            }
            Effect::Prune(version, previous, deletion) => {
                objects::prune(release, version, &previous.hooks, *deletion).await?;
            }
            Effect::Revert(previous, snapshot) => objects::revert(release, previous, snapshot).await?,
            Effect::DeletePods(pods) => remove::delete_pods(release, pods).await?,
            Effect::ReplaceStuckPods(targets) => look::replace_stuck_pods(release, targets).await?,
            Effect::CompleteScaling(targets) => scaling::complete_scaling(release, targets).await?,
            Effect::CollectRecords => {
                release.collect_records(at.status).await?;
                // An inventory that an earlier version has stored has no owner, or the Release.
                release.own_inventory().await?;
            }
        }
        Ok(())
    }
}
