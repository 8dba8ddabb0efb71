//! Restores one claim of a backup: into a running cluster, or into a directory.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod,
};
use kube::api::{Api, DeleteParams, ObjectMeta, Patch, PatchParams, PostParams, Preconditions};
use sampan_archive::{Encoder, MIN_RESERVE, Parser, Pruned};
use sampan_volumes::data::{Outcome, PodName, Task, WORK};
use sampan_volumes::directory::{Directory, Role};
use sampan_volumes::{Binding, names, volume};
use serde_json::json;
use tokio::time::Instant;

use crate::PartsReader;
use crate::node::NodeClient;
use crate::survey::Cursor;
use crate::{ClaimName, RecoveryError, Saved, SavedClaim, Survey};

/// The bytes of one request of an upload.
const PIECE: usize = 512 << 10;
/// The longest time between two pieces.
const MAX_SILENCE: Duration = Duration::from_secs(60);
/// How long a new claim may take to get its volume. It may wait for nodes to list their directories.
const BIND_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the pods of a claim may take to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(500);

/// The directory that a new file system has.
const LOST_AND_FOUND: &str = "lost+found";

/// A restore into a running cluster.
pub struct Restore<'a> {
    /// A client with all permissions.
    pub client: &'a kube::Client,
    /// The claim that gets the data. It is created if it does not exist.
    pub into: &'a ClaimName,
    /// The node for a claim that has no volume yet, instead of the saved claim's.
    pub node: Option<&'a str>,
    /// Whether the claim may have data, which is then kept beside it.
    pub may_replace: bool,
    /// The name of the copy on the node.
    pub label: &'a str,
    /// Gets sentences about the progress.
    pub report: &'a (dyn Fn(String) + Sync),
}

/// The directory of a claim.
struct Place {
    node: String,
    path: String,
}

/// The claim with this name in a backup, if it can be restored.
///
/// # Errors
/// With the reason why not.
pub fn find<'a>(survey: &'a Survey, name: &ClaimName) -> Result<(&'a Saved, &'a SavedClaim), RecoveryError> {
    let Some((saved, claim)) = survey.claim(name) else {
        let names = Vec::from_iter(survey.claims().map(|(_, claim)| claim.name.to_string()));
        let has = if names.is_empty() { "no claims".to_owned() } else { names.join(", ") };
        return Err(RecoveryError::Refused(format!("the snapshot does not have it; it has {has}")));
    };
    match (&saved.failure, saved.report) {
        (Some(why), _) => Err(RecoveryError::Refused(format!("it was not saved: {why}"))),
        (None, None) => Err(RecoveryError::Refused("no pod had used it before the snapshot".to_owned())),
        (None, Some(_)) => Ok((saved, claim)),
    }
}

/// Writes a saved claim to a directory of this machine, which must be missing or empty.
///
/// # Errors
/// When the directory has data or no room, or the backup cannot be read.
pub async fn extract(
    survey: &Survey,
    saved: &Saved,
    reader: PartsReader,
    to: &Path,
) -> Result<(), RecoveryError> {
    let failed = |source| RecoveryError::Place { path: to.to_owned(), source };
    crate::machine::remove_work(to).map_err(failed)?;
    // It may be the mount point of a new disk.
    let mut entries = std::fs::read_dir(to).into_iter().flatten().flatten();
    if entries.any(|entry| entry.file_name() != LOST_AND_FOUND) {
        return Err(failed(std::io::ErrorKind::DirectoryNotEmpty.into()));
    }
    sampan_archive::check_room(to, saved.size, MIN_RESERVE).map_err(failed)?;
    let mut cursor = Cursor::new(reader, survey);
    cursor.seek(&saved.part).await?;
    let staging = crate::machine::unpack(&mut cursor, saved, to.join(WORK)).await?;
    cursor.finish().await?;
    let staged = to.join(WORK).join("whole");
    staging.commit(&staged).and_then(|()| move_up(&staged, to)).map_err(failed)
}

/// Gives a directory the entries, the mode and the owner of one that was staged inside it.
fn move_up(staged: &Path, to: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(staged)? {
        let entry = entry?;
        std::fs::rename(entry.path(), to.join(entry.file_name()))?;
    }
    let metadata = staged.metadata()?;
    crate::machine::remove_work(to)?;
    // Only root gives files away, and only the owner changes a mode.
    drop(std::os::unix::fs::chown(to, Some(metadata.uid()), Some(metadata.gid())));
    drop(std::fs::set_permissions(to, metadata.permissions()));
    std::fs::File::open(to)?.sync_all()
}

/// Creates an empty directory for a claim that has lost its own. Returns the node.
///
/// # Errors
/// When the claim has no provisioned volume, or has data.
pub async fn recreate(client: &kube::Client, claim: &ClaimName) -> Result<String, RecoveryError> {
    let no_volume = || RecoveryError::Refused("there is no such claim with a volume".to_owned());
    let place = locate(client, claim).await?.ok_or_else(no_volume)?;
    match (NodeClient { client, name: &place.node }).run(&Task::Recreate { path: place.path }).await? {
        Outcome::HasData => Err(RecoveryError::HasData(vec![claim.clone()])),
        _ => Ok(place.node),
    }
}

/// Has a node remove a directory that it keeps, unless a volume names it.
///
/// # Errors
/// When a volume names it, or the node refuses.
pub async fn remove_kept(
    client: &kube::Client,
    node: &str,
    directory: &Directory,
) -> Result<(), RecoveryError> {
    let volumes =
        Api::<PersistentVolume>::all(client.clone()).list(&kube::api::ListParams::default()).await?;
    // A copy has the name of its claim's directory, and a volume of the user's may lead into one.
    let names = |held: &&PersistentVolume| match directory.role {
        Role::Volume => directory.is_named_by(node, held),
        _ => directory.contains(held),
    };
    if let Some(name) = volumes.iter().find(names).and_then(|held| held.metadata.name.as_ref()) {
        return Err(RecoveryError::Refused(format!("the volume {name} names it")));
    }
    (NodeClient { client, name: node }).run(&Task::Remove { path: directory.path.clone() }).await.map(drop)
}

/// The directory of a claim; `None` if it does not exist or has no volume yet.
async fn locate(client: &kube::Client, name: &ClaimName) -> Result<Option<Place>, RecoveryError> {
    let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), &name.namespace);
    let Some(claim) = claims.get_opt(&name.name).await? else { return Ok(None) };
    if claim.metadata.deletion_timestamp.is_some() {
        return Err(RecoveryError::Refused("the claim is being deleted; wait until it is gone".to_owned()));
    }
    let Binding::Complete(volume) = Binding::of(&claim) else { return Ok(None) };
    let held = Api::<PersistentVolume>::all(client.clone()).get(volume).await?;
    match volume::provisioned_on(&held).zip(volume::path(&held)) {
        Some((node, path)) => Ok(Some(Place { node: node.to_owned(), path: path.to_owned() })),
        None => Err(RecoveryError::Refused(format!(
            "its volume {volume} is one of yours, which sampan does not replace; --output DIR writes the data to a directory"
        ))),
    }
}

impl Restore<'_> {
    /// Uploads a saved claim to its node, ends the claim's pods, and puts the data in place.
    ///
    /// # Errors
    /// The claim's data is unchanged after each, unless the node has fallen silent at the last step.
    pub async fn run(
        &self,
        survey: &Survey,
        name: &ClaimName,
        reader: PartsReader,
    ) -> Result<(), RecoveryError> {
        let (saved, claim) = find(survey, name)?;
        let place = match locate(self.client, self.into).await? {
            Some(place) if self.node.is_some_and(|node| node != place.node) => {
                return Err(RecoveryError::Refused(format!(
                    "the claim has a volume on node {0}; if that is dead, 'sampan node replace {0} NEW' moves the volume",
                    place.node
                )));
            }
            Some(place) => place,
            None => Box::pin(self.provision(claim)).await?,
        };
        let node = NodeClient { client: self.client, name: &place.node };
        let copy = self.label.to_owned();
        // On a slow link this takes longer than a node waits for the first piece.
        let mut cursor = Cursor::new(reader, survey);
        cursor.seek(&saved.part).await?;
        let begin = Task::BeginUpload {
            copy: copy.clone(),
            path: place.path.clone(),
            entries: saved.size.entries,
            bytes: saved.size.bytes,
            may_replace: self.may_replace,
        };
        if node.run(&begin).await? == Outcome::HasData {
            return Err(RecoveryError::HasData(vec![self.into.clone()]));
        }
        let restored = async {
            self.upload(&node, cursor, saved).await?;
            // The pods that are stopped next say nothing about their release.
            let suspended = sampan_releases::restart::suspend_probations(self.client.clone(), true).await;
            suspended.map_err(std::io::Error::other)?;
            self.replace(&node, &place).await
        };
        let restored = Box::pin(restored).await;
        if restored.is_err() {
            // This also opens the directory for its pods again.
            let discarded = node.run(&Task::Discard { copy }).await;
            if let Err(error) = discarded {
                (self.report)(format!(
                    "failed to remove the upload, which 'sampan volume ls' may list: {error}"
                ));
            }
        }
        restored
    }

    /// Has a volume provisioned for the claim, which is created as it was saved if it does not exist.
    async fn provision(&self, saved: &SavedClaim) -> Result<Place, RecoveryError> {
        let node = self.node.unwrap_or(&saved.node);
        if Api::<Node>::all(self.client.clone()).get_opt(node).await?.is_none() {
            return Err(RecoveryError::NoNode(node.to_owned()));
        }
        let ClaimName { namespace, name } = self.into;
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), namespace);
        let annotations = BTreeMap::from([(names::SELECTED_NODE.to_owned(), node.to_owned())]);
        if claims.get_opt(name).await?.is_some() {
            let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
            claims.patch(name, &PatchParams::default(), &patch).await?;
        } else {
            let metadata = ObjectMeta {
                name: Some(name.clone()),
                labels: Some(saved.labels.clone()),
                annotations: Some(annotations),
                ..ObjectMeta::default()
            };
            // The class of a user's own volume provisions nothing.
            let storage_class_name =
                if saved.is_provisioned { saved.spec.storage_class_name.clone() } else { None };
            let spec = PersistentVolumeClaimSpec {
                volume_name: None,
                selector: None,
                storage_class_name,
                ..saved.spec.clone()
            };
            claims
                .create(
                    &PostParams::default(),
                    &PersistentVolumeClaim { metadata, spec: Some(spec), status: None },
                )
                .await?;
            (self.report)(format!("claim {} is created", self.into));
        }
        let deadline = Instant::now() + BIND_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(place) = locate(self.client, self.into).await? {
                return Ok(place);
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(RecoveryError::Refused(format!(
            "the claim has got no volume; 'sampan describe pvc -n {namespace} {name}' tells why"
        )))
    }

    async fn upload(
        &self,
        node: &NodeClient<'_>,
        mut cursor: Cursor,
        saved: &Saved,
    ) -> Result<(), RecoveryError> {
        let mut parser = Parser::default();
        let mut pruned = Pruned::new(Encoder(Vec::new()), saved.unused.clone());
        let mut offset = 0;
        let mut sent = Instant::now();
        loop {
            let bytes = cursor.next().await?;
            parser.push(bytes.as_deref().unwrap_or_default(), Some(&mut pruned))?;
            let pending = &mut pruned.sink.0;
            // An empty piece tells the node that the upload goes on.
            if pending.len() >= PIECE
                || (bytes.is_none() && !pending.is_empty())
                || sent.elapsed() >= MAX_SILENCE
            {
                let piece = Bytes::from(std::mem::take(pending));
                node.upload(self.label, offset, &piece).await?;
                offset += piece.len() as u64;
                sent = Instant::now();
            }
            if bytes.is_none() {
                break;
            }
        }
        cursor.finish().await?;
        node.run(&Task::FinishUpload { copy: self.label.to_owned() }).await.map(drop)
    }

    async fn replace(&self, node: &NodeClient<'_>, place: &Place) -> Result<(), RecoveryError> {
        let task = Task::Replace { copy: self.label.to_owned(), path: place.path.clone() };
        let deadline = Instant::now() + STOP_TIMEOUT;
        let mut deleted = Vec::new();
        let earlier = loop {
            match node.run(&task).await? {
                Outcome::Busy(pods) if Instant::now() < deadline => {
                    self.delete_pods(pods, &mut deleted).await?
                }
                Outcome::Busy(_) => return Err(node.error("the claim's pods do not end")),
                Outcome::Replaced(kept) => break format!("; its earlier data is in {kept}"),
                Outcome::Done => break String::new(),
                _ => return Err(node.error("it no longer has the upload; check the claim's data")),
            }
            tokio::time::sleep(PAUSE).await;
        };
        (self.report)(format!(
            "claim {} is restored in {} on node {}{earlier}",
            self.into, place.path, place.node
        ));
        Ok(())
    }

    /// Deletes those pods whose UIDs are not among the `deleted` ones yet.
    async fn delete_pods(&self, pods: Vec<PodName>, deleted: &mut Vec<String>) -> Result<(), RecoveryError> {
        if let Some(PodName { namespace, name, .. }) = pods.iter().find(|pod| !pod.is_replaced) {
            return Err(RecoveryError::Refused(format!(
                "pod {namespace}/{name} uses the claim, and nothing would create it again; delete it first"
            )));
        }
        for PodName { namespace, name, uid, .. } in pods {
            if deleted.contains(&uid) {
                continue;
            }
            // A StatefulSet gives its next pod the same name.
            let preconditions = Preconditions { uid: Some(uid.clone()), resource_version: None };
            let options = DeleteParams::default().preconditions(preconditions);
            match Api::<Pod>::namespaced(self.client.clone(), &namespace).delete(&name, &options).await {
                Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
                response => drop(response?),
            }
            (self.report)(format!("pod {namespace}/{name} is restarted"));
            deleted.push(uid);
        }
        Ok(())
    }
}
