//! A server's side of `sampan bundle apply`: hands the bundles in the inbox to their Releases, takes over those that
//! an earlier version of sampan has applied, and keeps copies of the statuses for the command.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kube::api::DynamicObject;
use sampan_api::phases::ReleaseReason;
use sampan_client::list_watch::{Event, list_watch};
use sampan_images::Digest;
use sampan_manifests::Applier;
use sampan_resources::Budget;
use sampan_util::backoff::Backoff;
use sampan_util::error::chain;
use serde_json::json;
use tokio::sync::Notify;

use crate::api::error::{IntakeError, ReleaseError};
use crate::api::memory::{self, MemoryError};
use crate::api::records::RecordError;
use crate::api::{self, COMPONENT, IfMissing, Release};
use crate::machine::{Machine, blocking};
use crate::model::package::{self, Package, PackageError, UNVERSIONED};
use crate::model::state::{self, Origin, PendingEvent, Status};
use crate::sources::inbox::{Inbox, InboxEntry};

/// How often the inbox is read if the kernel cannot report its changes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A bundle is stored before anything refers to it; so long it is kept without a reference.
const MIN_AGE: Duration = Duration::from_secs(120);

struct Intake {
    client: kube::Client,
    machine: Arc<Machine>,
    inbox: Inbox,
}

/// Runs on every server until the future is dropped. The client must have all permissions.
pub fn run(client: kube::Client, machine: Arc<Machine>) -> BoxFuture<'static, ()> {
    let changed = Arc::new(Notify::new());
    let notify = Arc::clone(&changed);
    let releases = list_watch(api::releases(&client), "", move |event: Event<DynamicObject>| {
        if !matches!(event, Event::Failed) {
            notify.notify_one();
        }
    });
    let intake = Intake { client, inbox: Inbox::new(&machine.data_dir), machine };
    let files = watch_directory(intake.inbox.offers_directory(), Arc::clone(&changed));
    let work = async move {
        let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
        loop {
            let pause = match Box::pin(intake.reconcile()).await {
                Ok(pause) => {
                    backoff.reset();
                    pause
                }
                Err(error) => {
                    tracing::warn!(
                        why = chain(&error),
                        "failed to hand over this server's bundles; retrying"
                    );
                    Some(backoff.next_delay())
                }
            };
            match pause {
                Some(pause) => drop(tokio::time::timeout(pause, changed.notified()).await),
                None => changed.notified().await,
            }
        }
    };
    futures::future::join_all([releases, files.boxed(), work.boxed()]).map(drop).boxed()
}

/// Signals when a file is moved into a directory, which is created if it is missing.
async fn watch_directory(directory: PathBuf, changed: Arc<Notify>) {
    loop {
        if let Err(error) = crate::sources::system::watch(directory.clone(), Arc::clone(&changed)).await {
            tracing::debug!(%error, "failed to watch the inbox of bundles; polling it");
            tokio::time::sleep(POLL_INTERVAL).await;
            changed.notify_one();
        }
    }
}

impl Intake {
    /// Does all that is to be done; returns the pause before it is needed again without a change.
    async fn reconcile(&self) -> Result<Option<Duration>, IntakeError> {
        let mut outcome = Ok(());
        for (name, file) in legacy_bundle_files(&self.machine.data_dir) {
            outcome = outcome.and(Box::pin(self.adopt(&name, &file)).await);
        }
        // An update must find the release that it replaces.
        if outcome.is_ok() {
            for (name, offered) in self.inbox.offers() {
                outcome = outcome.and(Box::pin(self.submit_offer(&name, &offered)).await);
            }
        }
        let statuses = api::statuses(&Applier::new(self.client.clone(), COMPONENT)).await?;
        let (inbox, machine) = (self.inbox.clone(), Arc::clone(&self.machine));
        let pause = blocking(move || {
            // This comes first, because it may free the space that the copies need.
            let pause = collect_bundles(&machine, &inbox, &statuses);
            inbox.write_statuses(&statuses).map_err(IntakeError::CopyStatuses)?;
            pause
        });
        let pause = pause.await??;
        outcome.map(|()| pause)
    }

    async fn submit_offer(&self, name: &str, offered: &InboxEntry) -> Result<(), IntakeError> {
        let (machine, digest) = (Arc::clone(&self.machine), offered.digest);
        let stored = blocking(move || {
            let bundle = machine.store().get(&digest)?;
            bundle.ok_or(PackageError::NotStored)
        });
        let release = Release::open(&self.client, name, IfMissing::Create).await?;
        let refused = |error: &dyn std::error::Error| {
            let message = format!("Refused a bundle from a file: {}", chain(error));
            PendingEvent { is_warning: true, reason: ReleaseReason::Refused, message }
        };
        let recorded = match stored.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(stored) => Box::pin(release.record_bundle(&self.machine, stored, offered.bundle())).await,
            Err(error) => Err(RecordError::Invalid(error)),
        };
        match recorded {
            Err(RecordError::Transient(error)) => return Err(error.into()),
            Err(RecordError::Invalid(error)) => release.record(refused(&error)),
            Ok(bundle) => {
                let mut offer = |status: &mut Status, _| {
                    Vec::from_iter(
                        status.offer(bundle.clone(), offered.permission).err().map(|error| refused(&error)),
                    )
                };
                let status = release.update(&mut offer).await?;
                // The copy comes before the offer is removed: from then on a waiting command reads the status.
                self.inbox.write_status(name, &status).map_err(IntakeError::Inbox)?;
            }
        }
        self.inbox.take(name, offered).map_err(IntakeError::Inbox)
    }

    /// Makes a file in the directory of manifests the running release. Once the release's inventory has the objects, the
    /// directory does not delete them with the file.
    async fn adopt(&self, name: &str, file: &Path) -> Result<(), IntakeError> {
        // A file that is too large, or that somebody has edited, stays an ordinary manifest.
        let Ok(footprint) = package::measure(std::fs::File::open(file)) else { return Ok(()) };
        let _lease = match memory::lease(&Budget::default(), footprint.peak() + footprint.values).await {
            Err(MemoryError::TooLarge { .. }) => return Ok(()),
            leased => leased.map_err(ReleaseError::from)?,
        };
        let Ok(bytes) = sampan_util::bounded::read_file(file, footprint.text) else { return Ok(()) };
        let Ok(package) = Package::of_manifests(&bytes) else { return Ok(()) };
        let release = Release::open(&self.client, name, IfMissing::Create).await?;
        let bundle = state::Bundle {
            version: UNVERSIONED.to_owned(),
            digest: Digest::of(&bytes).to_string(),
            record: release.put(&json!(package)).await?,
            origin: Origin::File,
            refusal: None,
        };
        release.claim(&package.objects).await?;
        let mut adopt = |status: &mut Status, now| {
            let message = format!("Took over {}", file.display());
            Vec::from_iter(status.adopt(bundle.clone(), now).then_some(PendingEvent {
                is_warning: false,
                reason: ReleaseReason::Adopted,
                message,
            }))
        };
        release.update(&mut adopt).await?;
        let removed = std::fs::remove_file(file).and_then(|()| sampan_util::file::sync_parent(file));
        removed.map_err(|source| IntakeError::RemoveManifest { path: file.to_owned(), source })
    }
}

/// The files `manifests/bundle-NAME.json` that are not skipped, by their names.
fn legacy_bundle_files(data_dir: &Path) -> Vec<(String, PathBuf)> {
    let entries =
        std::fs::read_dir(data_dir.join(sampan_manifests::DIRECTORY)).into_iter().flatten().flatten();
    let named = entries.filter_map(|entry| {
        let name = entry.file_name().to_str()?.strip_prefix("bundle-")?.strip_suffix(".json")?.to_owned();
        let is_skipped = entry.path().with_added_extension("skip").exists();
        (sampan_api::names::is_dns1123_label(&name).is_empty() && !is_skipped).then(|| (name, entry.path()))
    });
    named.collect()
}

/// Removes the bundles that no Release needs; returns when to try again. Blocks.
fn collect_bundles(
    machine: &Machine,
    inbox: &Inbox,
    statuses: &[(String, Status)],
) -> Result<Option<Duration>, IntakeError> {
    let needed = statuses.iter().flat_map(|(_, status)| status.bundles());
    let mut kept: Vec<Digest> = needed.filter_map(|bundle| bundle.digest.parse().ok()).collect();
    kept.extend(inbox.offers().iter().map(|(_, offered)| offered.digest));
    kept.extend(inbox.pinned_bundles());
    let store = machine.store();
    let mut unneeded = store.list()?;
    unneeded.retain(|bundle| !kept.contains(&bundle.digest));
    let (young, old): (Vec<_>, Vec<_>) = unneeded.iter().partition(|bundle| {
        let changed = std::fs::metadata(bundle.path("")).and_then(|directory| directory.modified());
        changed.is_ok_and(|changed| changed.elapsed().is_ok_and(|age| age < MIN_AGE))
    });
    kept.extend(young.iter().map(|bundle| bundle.digest));
    let has_run = old.is_empty() || store.retain(&kept)?;
    Ok((!young.is_empty() || !has_run).then_some(MIN_AGE))
}
