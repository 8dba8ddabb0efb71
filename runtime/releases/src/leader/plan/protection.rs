//! Decides before a switch which claims are copied, and finds what the update brings that can write them.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PersistentVolume;
use sampan_api::meta::ObjectMeta;
use sampan_api::phases::ReleaseReason;
use sampan_manifests::Target;
use sampan_rollout::objects::escape;
use sampan_volumes::volume;
use serde_json::{Value, json};

use super::action::Version;
use super::claims::{ClaimName, name_of};
use super::hook_order::{in_order, is_awaited};
use super::inputs::required_inputs;
use super::reach::{Reach, Route, has_pods};
use super::turn::{Flow, Turn, failed};
use super::{copies, hooks, jobs};
use crate::model::hashes;
use crate::model::state::{Access, Basis, ClaimDirectory, DataCopy, Input, Switch, Update, Writer};
use crate::model::workloads::{is, is_job, text};

/// The annotation of a claim that is never copied, with `"false"`, or that any update may write, with `"true"`.
const COPY: &str = "sampan.dev/copy-before-update";

/// A claim of the release that has a volume.
struct Claim<'a> {
    name: ClaimName<'a>,
    volume: &'a str,
    /// What its annotation [`COPY`] says.
    is_wanted: Option<bool>,
}

/// Something with pods that an update starts.
struct Newcomer<'a> {
    target: Target,
    reach: Reach<'a>,
    /// Whether it is a hook or a Job that the update waits for.
    is_run: bool,
}

impl Claim<'_> {
    fn key(&self) -> String {
        format!("{}/{}", self.name.0, self.name.1)
    }

    fn route_from(&self, newcomer: &Newcomer<'_>) -> Option<Route> {
        // The author knows of a way that no manifest shows.
        let declared = (self.is_wanted == Some(true)).then_some(Route::Network);
        newcomer.reach.route_to(self.name).or(declared)
    }
}

fn claims<'a>(turn: &Turn<'a>, versions: [&Version; 2]) -> Flow<Vec<Claim<'a>>> {
    let mut claims = Vec::new();
    for live in turn.claims()? {
        let name = name_of(live);
        let volume = text(live, "/spec/volumeName");
        if volume.is_empty() || !versions.iter().any(|version| version.knows_claim(name)) {
            continue;
        }
        // The annotation in the new version counts, although it is not applied yet.
        let manifests = versions.iter().flat_map(|version| &version.objects);
        let own = manifests.filter(|it| text(it, "/kind") == "PersistentVolumeClaim" && name_of(it) == name);
        let wishes =
            own.chain([live]).filter_map(|it| ObjectMeta::of(it).annotation(COPY)?.parse::<bool>().ok());
        claims.push(Claim { name, volume, is_wanted: wishes.min() });
    }
    Ok(claims)
}

/// The ConfigMaps and Secrets of the device that a version's pods read. The address of a database may be in them.
fn device_settings<'a>(turn: &Turn<'a>, version: &Version) -> Flow<Vec<&'a Value>> {
    let is_shipped = |input: &Input| {
        let is_it = |it: &&Value| {
            text(it, "/kind") == input.kind.name() && name_of(it) == (&input.namespace, &input.name)
        };
        let shipped = version.objects.iter().find(is_it);
        shipped.is_some_and(|it| ObjectMeta::of(it).annotation("sampan.dev/create-only").is_none())
    };
    let inputs: BTreeSet<Input> =
        version.objects.iter().chain(&version.hooks).flat_map(required_inputs).collect();
    let mut found = Vec::new();
    for input in inputs.iter().filter(|input| input.key.is_none() && !is_shipped(input)) {
        let (namespace, name) = (escape(&input.namespace), escape(&input.name));
        found.extend(turn.get(format!("/api/v1/namespaces/{namespace}/{}/{name}", input.kind.plural()))?);
    }
    Ok(found)
}

fn newcomers<'a>(
    turn: &Turn<'a>,
    [version, previous]: [&'a Version; 2],
    changed: &[bool],
    switch: &Switch,
) -> Flow<Vec<Newcomer<'a>>> {
    let mut release: Vec<&Value> =
        version.objects.iter().chain(&version.hooks).chain(&previous.objects).collect();
    release.extend(device_settings(turn, version)?);
    let mut found: Vec<Newcomer<'a>> = Vec::new();
    for event in [switch.pre_hooks, switch.post_hooks].into_iter().flatten() {
        for (position, hook, _) in in_order(version, event, switch.basis) {
            if !is_awaited(hook) {
                continue;
            }
            let (target, _) = hooks::read(turn, version, position)?;
            if found.iter().all(|known| known.target != *target) {
                found.push(Newcomer {
                    target: target.clone(),
                    reach: Reach::of(hook, &release),
                    is_run: true,
                });
            }
        }
    }
    let jobs = jobs::of(turn, version);
    for (position, (object, target)) in version.objects.iter().zip(turn.targets(version)?).enumerate() {
        let job = jobs.iter().find(|job| job.position == position && jobs::is_requested(&switch.runs, job));
        let is_new = if is_job(object) { job.is_some() } else { changed.get(position) != Some(&false) };
        if is_new
            && has_pods(object)
            && let Some(target) = target
        {
            let is_run = job.is_some_and(|job| !job.is_suspended);
            found.push(Newcomer { target: target.clone(), reach: Reach::of(object, &release), is_run });
        }
    }
    Ok(found)
}

/// The directory of a claim, or why it cannot be copied.
fn directory(turn: &Turn<'_>, claim: &Claim<'_>) -> Flow<Result<ClaimDirectory, String>> {
    let held = turn.get(format!("/api/v1/persistentvolumes/{}", escape(claim.volume)))?;
    let held: PersistentVolume =
        held.and_then(|held| sampan_client::from_json(held).ok()).unwrap_or_default();
    let Some((node, path)) = volume::provisioned_on(&held).zip(volume::path(&held)) else {
        return Ok(Err("its volume is one of yours".to_owned()));
    };
    // The update waits for any other node.
    let is_given_up =
        |live: &Value| !is(live, "Ready") && live.pointer("/spec/unschedulable") == Some(&json!(true));
    if copies::node(turn, node)?.is_none_or(is_given_up) {
        return Ok(Err(format!("node {node} is gone, or offline and cordoned")));
    }
    Ok(Ok(ClaimDirectory { claim: claim.key(), node: node.to_owned(), path: path.to_owned() }))
}

fn writer(newcomer: &Newcomer<'_>, copied: &[&Claim<'_>]) -> Writer {
    let mut writer = Writer {
        target: newcomer.target.clone(),
        claims: BTreeSet::new(),
        is_remote: false,
        is_suspended: !newcomer.is_run && newcomer.target.is("batch", "Job"),
        access: Access::None,
    };
    for claim in copied {
        let Some(route) = claim.route_from(newcomer) else { continue };
        writer.claims.insert(claim.key());
        writer.is_remote |= route == Route::Network;
    }
    writer
}

/// Adds the copy that an update needs to its switch, once the nodes have found room for it.
pub(super) fn prepare(
    turn: &Turn<'_>,
    next: &Update,
    versions: [&Version; 2],
    changed: &[bool],
    switch: &mut Switch,
) -> Flow<()> {
    let policy = if turn.at.status.fallback().is_some() { turn.at.spec.copy_claims } else { Some(false) };
    let claims = claims(turn, versions)?;
    let newcomers = newcomers(turn, versions, changed, switch)?;
    let is_exposed =
        |claim: &Claim<'_>| newcomers.iter().any(|it| it.is_run && claim.route_from(it).is_some());

    let mut copied = Vec::new();
    let mut directories = Vec::new();
    for claim in &claims {
        let is_chosen = policy.unwrap_or_else(|| claim.is_wanted == Some(true) || is_exposed(claim));
        if !is_chosen || claim.is_wanted == Some(false) {
            continue;
        }
        let why = match directory(turn, claim)? {
            Ok(directory) => {
                copied.push(claim);
                directories.push(directory);
                continue;
            }
            Err(why) => format!("the claim {} cannot be copied, because {why}", claim.key()),
        };
        if policy == Some(true) {
            return failed(format!("{why}; annotate it with {COPY}=false"));
        }
        let message =
            format!("Warning: {why}. A rollback leaves it as the update's hooks and Jobs have made it");
        switch.remarks.push((ReleaseReason::ClaimNotCopied, message));
    }
    let is_at_stake = |claim: &Claim<'_>| is_exposed(claim) && copied.iter().all(|it| it.name != claim.name);
    let writes_node = newcomers.iter().any(|it| it.is_run && it.reach.has_host_path());
    let has_earlier_data = claims.iter().any(is_at_stake)
        || switch.basis == Basis::RecoveredData
        || (writes_node && turn.at.status.current.is_some());
    switch.is_repeatable = !has_earlier_data;
    if copied.is_empty() {
        return Ok(());
    }

    let mut writers = Vec::from_iter(newcomers.iter().map(|newcomer| writer(newcomer, &copied)));
    // With all data back, all work is to be done again.
    writers.retain(|writer| !writer.claims.is_empty() || (policy == Some(true) && writer.target.runs_once()));
    let id = hashes::key(&json!([turn.at.uid, next.revision.bundle.digest, next.since]));
    let copy = DataCopy {
        name: format!("{}-{}", turn.at.name, id.get(..10).unwrap_or_default()),
        claims: directories,
        serial: switch.runs.serial,
        is_kept: false,
        writers: Some(writers),
    };
    copies::check_room(turn, &copy)?;
    switch.copy = Some(copy);
    Ok(())
}
