//! Keeps a `SnapshotSchedule` for each destination, and a `SnapshotFile` for each scheduled snapshot there.
//!
//! The files are the truth, and the objects follow them. The one exception is an object that a user deletes: its finalizer holds it
//! until its file is deleted too. So this module removes the finalizer before it deletes an object itself.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::ResourceExt as _;
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams,
    PostParams,
};
use parking_lot::Mutex;
use sampan_backup::{BackupError, Catalog, Destination, Observer, Outcome, Required, Schedule, Stored};
use sampan_client::{Change, EventType, Informer, Recorder};
use sampan_process::mounts;
use sampan_raft::RaftStore;
use sampan_util::error::chain;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::status::{Attempt, Status};
use crate::server::cluster_secret::ClusterSecret;
use sampan_config::settings::Settings;

const FINALIZER: &str = "sampan.dev/snapshot-file";
/// The label of a file with the name of its schedule.
const SCHEDULE_LABEL: &str = "sampan.dev/snapshot-schedule";
/// How many files of a destination have an object. A bucket with object lock keeps all that it has ever got.
const MAX_FILES: usize = 200;
/// The pause after a failed write doubles from this one on. A deletion that waits for its destination has the longest.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(1800);

/// See the module's description.
pub(super) struct Publisher {
    schedules: Api<DynamicObject>,
    files: Api<DynamicObject>,
    recorder: Recorder,
    store: Arc<RaftStore>,
    server: String,
    targets: Vec<Target>,
    changed: Arc<Notify>,
}

/// One destination.
struct Target {
    /// The name of its SnapshotSchedule.
    name: &'static str,
    destination: Destination,
    schedule: Schedule,
    /// A status with only what the flags say.
    settings: Status,
    catalog: tokio::sync::Mutex<Catalog>,
    /// The last attempt, until the API has it.
    attempt: Mutex<Option<Attempt>>,
    /// The time after which the schedule goes on.
    done_to: Mutex<Option<Timestamp>>,
}

fn resource(kind: &str, plural: &str) -> ApiResource {
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk("sampan.dev", "v1", kind), plural)
}

/// Records that the owner has the cluster's passphrase, which ends the problem that asks for that.
pub async fn record_fetched(secret: &ClusterSecret, client: kube::Client) -> Result<(), kube::Error> {
    let schedules = Api::<DynamicObject>::all_with(client, &schedule_kind());
    let annotations = json!({sampan_problems::PASSPHRASE_FETCHED: secret.passphrase_id()});
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    for schedule in schedules.list(&ListParams::default()).await? {
        schedules.patch(&schedule.name_any(), &PatchParams::default(), &patch).await?;
    }
    Ok(())
}

fn schedule_kind() -> ApiResource {
    resource("SnapshotSchedule", "snapshotschedules")
}

fn file_kind() -> ApiResource {
    resource("SnapshotFile", "snapshotfiles")
}

fn name_of(destination: &Destination) -> &'static str {
    match destination {
        Destination::Directory(_) => "directory",
        Destination::Bucket(_) => "bucket",
    }
}

fn status_of(schedule: &DynamicObject) -> Status {
    let status = schedule.data.get("status").cloned().unwrap_or_default();
    serde_json::from_value(status).unwrap_or_default()
}

impl Target {
    /// The next time that a stored status has, unless the flags have changed.
    fn due(&self, status: &Status) -> Option<Timestamp> {
        let is_same =
            status.destination == self.settings.destination && status.schedule == self.settings.schedule;
        if is_same { status.next_time } else { None }
    }
}

impl Publisher {
    /// `default_secret` is given if the snapshots have the cluster's own passphrase.
    pub(super) fn new(
        client: kube::Client,
        store: Arc<RaftStore>,
        settings: &Settings,
        wanted: &sampan_backup::Settings,
        default_secret: Option<&ClusterSecret>,
    ) -> Self {
        let args = &settings.snapshots;
        let required = Required { keys: !args.snapshot_without_keys, parts: !args.snapshot_without_data };
        let server = settings.node.name.clone();
        let target = |destination: &Destination| {
            let schedule = wanted.schedule.clone()?;
            let mut status = Status::default();
            status.destination = destination.to_string();
            status.schedule = schedule.to_string();
            status.server.clone_from(&server);
            status.has_data = required.parts && args.has_destination();
            status.has_keys = required.keys;
            status.passphrase_id = default_secret.map(ClusterSecret::passphrase_id);
            Some(Target {
                name: name_of(destination),
                destination: destination.clone(),
                schedule,
                settings: status,
                catalog: Catalog::new(destination.clone(), store.cluster_id().to_string(), required).into(),
                attempt: Mutex::default(),
                done_to: Mutex::default(),
            })
        };
        Self {
            targets: wanted.destinations.iter().filter_map(target).collect(),
            schedules: Api::all_with(client.clone(), &schedule_kind()),
            files: Api::all_with(client.clone(), &file_kind()),
            recorder: Recorder::new(client, "sampan", &server),
            store,
            server,
            changed: Arc::default(),
        }
    }

    /// The leader's task. It lists the files at its start, after each snapshot, and when an object is deleted.
    pub(super) async fn run(self: Arc<Self>, leadership: CancellationToken) {
        if !self.targets.is_empty() {
            self.follow(
                &self.files,
                |change| change.object().metadata.deletion_timestamp.is_some(),
                &leadership,
            );
            self.follow(&self.schedules, |change| matches!(change, Change::Deleted(_)), &leadership);
        }
        let work = async {
            let mut retry = RETRY_PAUSE;
            loop {
                let pause = match Box::pin(self.publish()).await {
                    Ok(pause) => {
                        retry = RETRY_PAUSE;
                        pause
                    }
                    Err(error) => {
                        tracing::debug!(
                            error = chain(&error),
                            "failed to publish the state of snapshots; retrying"
                        );
                        // Each attempt lists the bucket, which may cost money.
                        retry = sampan_util::backoff::doubled(retry, MAX_PAUSE);
                        Some(retry)
                    }
                };
                match pause {
                    Some(pause) => drop(tokio::time::timeout(pause, self.changed.notified()).await),
                    None => self.changed.notified().await,
                }
            }
        };
        leadership.run_until_cancelled(work).await;
    }

    fn follow(
        &self,
        api: &Api<DynamicObject>,
        matters: fn(&Change<DynamicObject>) -> bool,
        stop: &CancellationToken,
    ) {
        let mut informer =
            Informer::new(api.clone(), "").trim(|object| object.metadata.managed_fields = None);
        let changed = Arc::clone(&self.changed);
        informer.on_change(move |change| {
            if matters(change) {
                changed.notify_one();
            }
        });
        sampan_util::spawn(informer.run(stop.clone()));
    }

    /// Returns when it must be repeated although nothing changes.
    async fn publish(&self) -> Result<Option<Duration>, kube::Error> {
        let held = self.schedules.list(&ListParams::default()).await?.items;
        let mut pause = None;
        for target in &self.targets {
            let before = held.iter().find(|schedule| schedule.name_any() == target.name);
            pause = pause.or(Box::pin(self.publish_target(target, before)).await?);
        }
        for schedule in
            held.iter().filter(|one| self.targets.iter().all(|target| target.name != one.name_any()))
        {
            // The schedule of another server stays, and shows as late while this one leads without it.
            let author = status_of(schedule).server;
            if author == self.server || self.store.members().iter().all(|status| status.member.name != author)
            {
                for file in self.file_objects(&schedule.name_any()).await? {
                    self.forget(file).await?;
                }
                self.schedules.delete(&schedule.name_any(), &DeleteParams::default()).await?;
            }
        }
        Ok(pause)
    }

    async fn publish_target(
        &self,
        target: &Target,
        held: Option<&DynamicObject>,
    ) -> Result<Option<Duration>, kube::Error> {
        let before = held.map(status_of).unwrap_or_default();
        let mut status = Status::continued(target.settings.clone(), before.clone());
        let attempt = target.attempt.lock().clone();
        attempt.iter().for_each(|attempt| status.record_attempt(attempt));

        let objects = self.file_objects(target.name).await?;
        let mut catalog = target.catalog.lock().await;
        let listed = match mount_point(&target.destination, status.mount_point.clone()).await {
            Ok(point) => {
                status.mount_point = point;
                catalog.list().await
            }
            Err(error) => Err(error),
        };
        let mut pause = None;
        let mut newest = None;
        match listed {
            Ok(mut files) => {
                newest = files.iter().filter(|file| file.is_own).map(|file| file.listed.time).max();
                Box::pin(self.mirror(target, &mut catalog, &mut files, objects)).await?;
                status.record_files(&files, Timestamp::now());
            }
            // Keys that may only write never get a list. The objects stay as they are.
            Err(error) => {
                tracing::debug!(error = chain(&error), "failed to list snapshots");
                pause = objects
                    .iter()
                    .any(|file| file.metadata.deletion_timestamp.is_some())
                    .then_some(MAX_PAUSE);
            }
        }
        drop(catalog);

        let now = Timestamp::now();
        // A machine that is off at each of the schedule's times must not put its first snapshot off for ever.
        let before_due =
            target.due(&before).and_then(|due| due.checked_sub(jiff::SignedDuration::from_secs(1)).ok());
        let known =
            [*target.done_to.lock(), before_due, newest, attempt.as_ref().map(|attempt| attempt.begun)];
        let done_to = known.into_iter().flatten().max().map_or(now, |time| time.min(now));
        *target.done_to.lock() = Some(done_to);
        status.next_time = target.schedule.next(done_to);

        let mut wanted = held.cloned().unwrap_or_else(|| DynamicObject::new(target.name, &schedule_kind()));
        wanted.data = json!({"status": status});
        match held {
            Some(_) if status == before => {}
            Some(_) => drop(self.schedules.replace(target.name, &PostParams::default(), &wanted).await?),
            None => drop(self.schedules.create(&PostParams::default(), &wanted).await?),
        }
        target.attempt.lock().take_if(|last| Some(&*last) == attempt.as_ref());
        Ok(pause)
    }

    /// Deletes the files whose objects a user has deleted, and gives each other file an object.
    async fn mirror(
        &self,
        target: &Target,
        catalog: &mut Catalog,
        files: &mut Vec<Stored>,
        objects: Vec<DynamicObject>,
    ) -> Result<(), kube::Error> {
        let mut present = Vec::new();
        for object in objects {
            let position =
                files.iter().position(|file| describe(target, file).metadata.name == object.metadata.name);
            let Some((position, file)) = position.and_then(|position| Some((position, files.get(position)?)))
            else {
                self.forget(object).await?;
                continue;
            };
            if object.metadata.deletion_timestamp.is_some() {
                match catalog.delete(&file.listed.name).await {
                    Ok(()) => drop(files.remove(position)),
                    // Its object comes back below.
                    Err(error) => self.warn("SnapshotNotDeleted", chain(&error)),
                }
                self.forget(object).await?;
                continue;
            }
            let wanted = describe(target, file);
            if position >= MAX_FILES
                || object.data != wanted.data
                || !object.finalizers().iter().any(|one| one == FINALIZER)
            {
                self.forget(object).await?;
            } else {
                present.push(object.name_any());
            }
        }
        for wanted in files.iter().take(MAX_FILES).map(|file| describe(target, file)) {
            if !present.contains(&wanted.name_any()) {
                self.files.create(&PostParams::default(), &wanted).await?;
            }
        }
        Ok(())
    }

    async fn file_objects(&self, schedule: &str) -> Result<Vec<DynamicObject>, kube::Error> {
        let selection = ListParams::default().labels(&format!("{SCHEDULE_LABEL}={schedule}"));
        Ok(self.files.list(&selection).await?.items)
    }

    /// Removes an object, and leaves its file alone.
    async fn forget(&self, mut object: DynamicObject) -> Result<(), kube::Error> {
        let name = object.name_any();
        object.metadata.finalizers = None;
        self.files.replace(&name, &PostParams::default(), &object).await?;
        if object.metadata.deletion_timestamp.is_none() {
            self.files.delete(&name, &DeleteParams::default()).await?;
        }
        Ok(())
    }

    fn warn(&self, reason: &'static str, message: String) {
        let node = ObjectReference {
            kind: Some("Node".to_owned()),
            name: Some(self.server.clone()),
            uid: Some(self.server.clone()),
            ..ObjectReference::default()
        };
        self.recorder.event(&node, EventType::Warning, reason, message);
    }
}

/// The object of a file. Its name depends on the file's location, so that no object can lead to the deletion of another file.
fn describe(target: &Target, file: &Stored) -> DynamicObject {
    let location = target.destination.at(&file.listed.name).to_string();
    let hash = sampan_util::hex::encode(Sha256::digest(&location).split_at(4).0);
    let name = format!("{}-{}-{hash}", target.name, file.listed.time.strftime("%Y%m%d-%H%M%S"));
    let mut object = DynamicObject::new(&name, &file_kind()).data(json!({"status": {
        "location": location,
        "nodeName": file.listed.node,
        "creationTime": file.listed.time,
        "size": file.listed.size,
        "sound": file.is_sound(),
        "foreign": !file.is_own,
    }}));
    object.metadata.labels = Some([(SCHEDULE_LABEL.to_owned(), target.name.to_owned())].into());
    object.metadata.finalizers = Some(vec![FINALIZER.to_owned()]);
    object
}

/// The mount that a directory is on. `known` is the one that it was on.
async fn mount_point(
    destination: &Destination,
    known: Option<PathBuf>,
) -> Result<Option<PathBuf>, BackupError> {
    #[allow(irrefutable_let_patterns, reason = "a build without S3 has no other kind of destination")]
    let Destination::Directory(directory) = destination.clone() else { return Ok(None) };
    let found =
        tokio::task::spawn_blocking(move || mounts::removable::find(&directory, known.as_deref())).await;
    let found = found.map_err(|error| BackupError::Io {
        operation: "reading the mounts failed".to_owned(),
        source: error.into(),
    })?;
    found.map_err(|missing| BackupError::NotMounted { mount_point: missing.0 })
}

#[async_trait]
impl Observer for Publisher {
    async fn admit(&self, destination: &Destination) -> Result<(), BackupError> {
        let held = self.schedules.get_opt(name_of(destination)).await.ok().flatten();
        let known = held.map(|held| status_of(&held)).filter(|status| status.server == self.server);
        mount_point(destination, known.and_then(|status| status.mount_point)).await.map(drop)
    }

    async fn due(&self, destination: &Destination) -> Option<Timestamp> {
        let target = self.targets.iter().find(|target| target.name == name_of(destination))?;
        target.due(&status_of(&self.schedules.get_opt(target.name).await.ok()??))
    }

    async fn record(&self, destination: &Destination, begun: Timestamp, outcome: Outcome) {
        let attempt = Attempt::new(begun, outcome);
        if let Some(reason) = attempt.event() {
            if reason == "SnapshotIncomplete" {
                tracing::warn!("a scheduled snapshot is incomplete: {}", attempt.message);
            }
            self.warn(reason, format!("The snapshot to {destination}: {}", attempt.message));
        }
        if let Some(target) = self.targets.iter().find(|target| target.name == name_of(destination)) {
            *target.attempt.lock() = Some(attempt);
        }
        self.changed.notify_one();
    }
}
