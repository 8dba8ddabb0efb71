//! Keeps a bundle from cutting the line by which the next one comes.
//!
//! A bundle may contain a Release, and the Secrets with its keys and credentials. If they would change how a Release with a
//! URL gets its bundles, updates and rollbacks leave them out. They are applied here, after the update has succeeded, as
//! soon as a bundle can be found and verified with them.

use std::sync::Arc;
use std::time::Duration;

use sampan_api::phases::ReleaseReason;
use sampan_manifests::Target;
use sampan_rollout::duration::{SpecDuration, duration};
use sampan_util::error::chain;
use serde_json::Value;
use tokio::sync::Notify;

use crate::api::error::ReleaseError;
use crate::api::{COLLECTION, Release};
use crate::machine::Machine;
use crate::model::spec::Spec;
use crate::model::state::{PendingEvent, Status};
use crate::model::workloads::text;
use crate::sources::follow::SourceError;

/// The fields of a Release with which a wrong value ends all updates.
const FIELDS: [&str; 11] = [
    "/spec/interval",
    "/spec/timeout",
    "/spec/url",
    "/spec/ref",
    "/spec/secretRef",
    "/spec/certSecretRef",
    "/spec/insecure",
    "/spec/verify",
    "/spec/suspend",
    "/spec/window",
    "/spec/postBuild/substituteFrom",
];
/// The longest interval to which a bundle may raise that of a Release.
const MAX_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);

/// An object of a bundle that would change how a Release gets its bundles.
pub(crate) struct Change {
    pub(crate) manifest: Value,
    /// The object as it would be stored.
    preview: Value,
    /// The live Releases that it concerns.
    releases: Vec<Value>,
}

/// Why the changes of a bundle are held back.
#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error(transparent)]
    Release(#[from] ReleaseError),
    #[error("the Release {release} would get no updates: {reason}")]
    DeadEnd { release: String, reason: &'static str },
    #[error("the Release {release} would get no updates")]
    Source { release: String, source: Box<SourceError> },
}

fn is_release(object: &Value) -> bool {
    (text(object, "/apiVersion"), text(object, "/kind")) == ("sampan.dev/v1", "Release")
}

/// Whether a live Release follows a URL, and needs this object for that.
fn needs(release: &Value, target: &Target) -> bool {
    let spec = release.get("spec").and_then(|spec| sampan_client::from_json::<Spec>(spec).ok());
    let Some(spec) = spec.filter(|spec| spec.url.is_some()) else { return false };
    let mut secrets =
        [&spec.verify.secret_ref, &spec.secret_ref, &spec.cert_secret_ref].into_iter().flatten();
    if target.is("", "Secret") {
        secrets.any(|one| one.name == target.name && target.namespace.as_deref() == Some(one.namespace()))
    } else {
        target.is("sampan.dev", "Release") && target.name == text(release, "/metadata/name")
    }
}

/// Why a changed spec would never bring another bundle, whatever its URL has.
fn find_dead_end(live: &Value, changed: &Value) -> Option<&'static str> {
    let gains = |field: &str| {
        let is_set = |object: &Value| object.pointer(field).is_some_and(|value| value != false);
        is_set(changed) && !is_set(live)
    };
    let is_exact = |object: &Value| {
        text(object, "/spec/ref/semver")
            .trim_start_matches(['=', 'v', ' '])
            .parse::<semver::Version>()
            .is_ok()
    };
    // `None` if it is invalid.
    let interval = |object: &Value| {
        let given = object.pointer("/spec/interval").and_then(Value::as_str).map(str::to_owned);
        Some(duration(given.map(SpecDuration::try_from).transpose().ok()?, 0))
    };
    match text(changed, "/spec/url") {
        "" => Some("it has no url"),
        _ if gains("/spec/suspend") => Some("it is suspended"),
        _ if gains("/spec/ref/digest") => Some("it follows a digest"),
        _ if is_exact(changed) && !is_exact(live) => Some("it follows one version"),
        _ if interval(changed).is_none() => Some("its interval is invalid"),
        _ if interval(changed) > interval(live).max(Some(MAX_INTERVAL)) => {
            Some("its interval is longer than a week")
        }
        _ => None,
    }
}

/// Those of the objects that would change how a Release gets its bundles.
pub(crate) async fn source_changes(
    release: &Release,
    objects: &[Value],
) -> Result<Vec<Change>, ReleaseError> {
    if release.site.is_some() {
        return Ok(Vec::new());
    }
    let (all, mut changes) = (release.list(COLLECTION).await?, Vec::new());
    for manifest in objects {
        if !is_release(manifest)
            && (text(manifest, "/apiVersion"), text(manifest, "/kind")) != ("v1", "Secret")
        {
            continue;
        }
        let target = release.applier.target(manifest).await?;
        let releases: Vec<Value> = all.iter().filter(|other| needs(other, &target)).cloned().collect();
        if releases.is_empty() {
            continue;
        }
        let Some(live) = release.applier.get(&target).await? else {
            continue;
        };
        let preview = match release.applier.dry_run(manifest).await {
            Ok(preview) => preview,
            // Whoever applies it reports the refusal.
            Err(error) if error.is_refusal() => continue,
            Err(error) => return Err(error.into()),
        };
        if FIELDS.iter().chain(&["/data"]).any(|field| preview.pointer(field) != live.pointer(field)) {
            changes.push(Change { manifest: manifest.clone(), preview, releases });
        }
    }
    Ok(changes)
}

/// Checks that each Release would still get bundles after all the changes.
async fn try_changes(
    release: &Release,
    changes: &[Change],
    machine: &Arc<Machine>,
) -> Result<(), ChangeError> {
    let mut concerned: Vec<&Value> = changes.iter().flat_map(|change| &change.releases).collect();
    concerned.sort_by_key(|live| text(live, "/metadata/name"));
    concerned.dedup();
    let previews: Vec<Value> = changes.iter().map(|change| change.preview.clone()).collect();
    for live in concerned {
        let name = text(live, "/metadata/name");
        let changed = previews.iter().find(|one| is_release(one) && text(one, "/metadata/name") == name);
        let changed = changed.unwrap_or(live);
        if let Some(reason) = find_dead_end(live, changed) {
            return Err(ChangeError::DeadEnd { release: name.to_owned(), reason });
        }
        let trial = Release::of(&release.client, changed, previews.clone())?;
        let probed =
            Box::pin(crate::sources::follow::probe(&trial, machine, text(live, "/status/current/version")))
                .await;
        probed.map_err(|error| ChangeError::Source { release: name.to_owned(), source: Box::new(error) })?;
    }
    Ok(())
}

/// Applies the running release's changes if they work; returns whether they still wait.
async fn change_source(release: &Release, machine: &Arc<Machine>) -> Result<bool, ReleaseError> {
    let before = release.update(&mut |_, _| Vec::new()).await?;
    let is_due = before.source_change.is_some() && !before.has_switched();
    let Some(current) = before.current.as_ref().filter(|_| is_due) else {
        return Ok(before.source_change.is_some());
    };
    let changes = source_changes(release, &release.render(current).await?.objects).await?;
    let refusal = try_changes(release, &changes, machine).await.err().map(|error| chain(&error));
    if refusal.is_none() {
        for Change { manifest, .. } in &changes {
            let (target, ..) = release.applier.apply(manifest).await?;
            let message = format!("Applied {target}: updates arrive with it");
            release.record(PendingEvent { is_warning: false, reason: ReleaseReason::SourceChanged, message });
        }
    }
    let message = refusal.map(|why| format!("a change of the source is not applied, because {why}"));
    let mut record = |status: &mut Status, _| {
        if status.current != before.current || status.has_switched() {
            return Vec::new();
        }
        let is_new = std::mem::replace(&mut status.source_change, message.clone()) != message;
        let notice =
            |message| PendingEvent { is_warning: true, reason: ReleaseReason::SourceChangeHeld, message };
        Vec::from_iter(message.clone().filter(|_| is_new).map(notice))
    };
    Ok(release.update(&mut record).await?.source_change.is_some())
}

/// Tries the changes of each new release, and again at the Release's interval until they work.
pub(crate) async fn run(release: &Release, machine: &Arc<Machine>, update_ended: &Notify) {
    loop {
        let is_waiting = Box::pin(change_source(release, machine)).await.unwrap_or_else(|error| {
            tracing::warn!(
                release = release.name,
                why = chain(&error),
                "failed to change the source of a release; retrying"
            );
            true
        });
        let ended = update_ended.notified();
        if is_waiting {
            drop(tokio::time::timeout(release.spec.interval(), ended).await);
        } else {
            ended.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_spec_that_follows_nothing_is_never_seen_to_work() {
        let url = "oci://registry.invalid/shop";
        for (live, changed, is_dead) in [
            (json!({"url": url}), json!({"url": "oci://other.invalid/shop", "suspend": false}), false),
            (json!({"url": url}), json!({}), true),
            (json!({"url": url}), json!({"url": url, "ref": {"semver": "1.4.0"}}), true),
            (json!({"url": url}), json!({"url": url, "ref": {"semver": "1.4.x"}, "interval": "24h"}), false),
            (json!({"url": url}), json!({"url": url, "interval": "8760h"}), true),
            (json!({"url": url}), json!({"url": url, "interval": "1m5x"}), true),
            (json!({"url": url}), json!({"url": url, "suspend": true}), true),
            (json!({"url": url, "suspend": true}), json!({"url": url, "suspend": true}), false),
            (json!({"url": url}), json!({"url": url, "ref": {"digest": "sha256:0"}}), true),
        ] {
            assert_eq!(
                find_dead_end(&json!({"spec": live}), &json!({"spec": changed})).is_some(),
                is_dead,
                "{changed}"
            );
        }
    }
}
