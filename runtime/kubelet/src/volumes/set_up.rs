//! Sets up and updates all volumes of a pod.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, ProjectedVolumeSource, Volume};
use parking_lot::Mutex;

use super::claims::{ClaimVolume, Claims, NodeLabels};
use super::error::{PathError, PayloadError, SetUpError, VolumeError};
use super::payload::{self, DEFAULT_MODE, Payload, Total};
use super::tokens::Tokens;
use super::{
    Content, Mounted, MountedVolumes, atomic, empty_dir, group, host_path, huge_pages, image, source, subpath,
};
use crate::env::field::PodAddresses;
use crate::env::{ReferencedNames, ReferencedObjects};
use crate::isolated::{self, Purpose};
use crate::objects::Objects;
use crate::paths::Paths;
use crate::pod::resources::Amounts;
use crate::pod::restart::{self, Policy};
use crate::pod::spec;

/// The directories with the files of images, by the names of the volumes that show them.
pub type ImageFiles = BTreeMap<String, Result<PathBuf, SetUpError>>;

/// The result of setting up a pod's volumes.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The volumes that have failed. None of them holds up another.
    pub errors: Vec<VolumeError>,
    /// The other volumes.
    pub mounted: MountedVolumes,
    /// When the first token in them must be renewed.
    pub resync_at: Option<Timestamp>,
    /// Warnings for the user.
    pub warnings: Vec<String>,
    /// The claims that begin empty here, although earlier pods have probably had data in them.
    pub emptied: Vec<String>,
    /// Containers whose `subPath` mounts are copies of old files.
    pub outdated: BTreeSet<String>,
}

/// The work on the disk for one volume.
enum VolumeSetUp {
    EmptyDir { memory: bool, size: Option<u64> },
    HugePages { options: String },
    HostPath { path: PathBuf },
    Image { files: PathBuf },
    Claim { claim: ClaimVolume, read_only: bool },
    Files { payload: Payload, plugin: &'static str, in_memory: bool, content: Content },
}

impl VolumeSetUp {
    /// Whether the volume belongs to the pod, and is not a folder of the node that others may use.
    fn is_own(&self) -> bool {
        match self {
            Self::EmptyDir { .. } | Self::HugePages { .. } | Self::Files { .. } => true,
            Self::Claim { claim, read_only, .. } => claim.is_provisioned && !read_only,
            Self::HostPath { .. } | Self::Image { .. } => false,
        }
    }
}

/// Sets up volumes. Shared by all pods.
#[derive(Debug)]
pub struct Volumes {
    paths: Paths,
    objects: Arc<Objects>,
    tokens: Tokens,
    claims: Claims,
    allocatable: Amounts,
    /// The UIDs of the pods that mount the directory of all pods' logs.
    log_collectors: Mutex<BTreeSet<String>>,
    /// The volumes that have got their pod's `fsGroup`, by the pod's UID. Their modes are its containers' from then on.
    grouped: Mutex<BTreeMap<String, BTreeSet<String>>>,
}

impl Volumes {
    /// A `Volumes` that uses these directories.
    pub fn new(
        paths: Paths,
        objects: Arc<Objects>,
        (tokens, claims): (Tokens, Claims),
        allocatable: Amounts,
    ) -> Self {
        Self {
            paths,
            objects,
            tokens,
            claims,
            allocatable,
            log_collectors: Mutex::default(),
            grouped: Mutex::default(),
        }
    }

    /// Whether a pod mounts the directory of all pods' logs. Some collectors never list that, but find pods in the API.
    pub fn has_log_collector(&self) -> bool {
        !self.log_collectors.lock().is_empty()
    }

    /// The folders of the claims of the node's pods.
    pub fn claims(&self) -> &Claims {
        &self.claims
    }

    /// Sets up the pod's volumes, or updates them. Volumes of images show the directories in `images`. If there is a
    /// `group`, the files of volumes that belong to this pod alone get that group.
    pub async fn set_up(
        &self,
        pod: &Pod,
        pod_addresses: &PodAddresses,
        node: &NodeLabels,
        mut images: ImageFiles,
        group: Option<u32>,
    ) -> Outcome {
        let used = used_volumes(pod);
        let volumes = spec::spec(pod).and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
        let mut errors = Vec::new();
        let mut work = Vec::new();
        let mut resync_at = None;
        let mut total = Total::default();
        for volume in volumes.iter().filter(|volume| used.contains(volume.name.as_str())) {
            let prepared = self.prepare(pod, volume, pod_addresses, (node, &mut images)).await;
            if let Ok((VolumeSetUp::Files { payload, .. }, _)) = &prepared
                && let Err(error) = total.add_all(payload)
            {
                errors.push(VolumeError { volume: volume.name.clone(), source: error.into() });
                continue;
            }
            match prepared {
                Ok((task, due)) => {
                    resync_at = [resync_at, due].into_iter().flatten().min();
                    work.push((volume.name.clone(), task));
                }
                Err(source) => errors.push(VolumeError { volume: volume.name.clone(), source }),
            }
        }
        if work.is_empty() {
            return Outcome { errors, ..Outcome::default() };
        }
        let (paths, uid) = (self.paths.clone(), spec::uid(pod).to_owned());
        let grouped = self.grouped.lock().get(&uid).cloned().unwrap_or_default();
        let written =
            tokio::task::spawn_blocking(move || set_up_on_disk(&paths, &uid, work, group, &grouped)).await;
        let mut outcome = written.unwrap_or_else(|error| {
            errors.push(VolumeError { volume: String::new(), source: SetUpError::Interrupted(error) });
            Outcome::default()
        });
        if group.is_some() {
            self.grouped
                .lock()
                .entry(spec::uid(pod).to_owned())
                .or_default()
                .extend(outcome.mounted.keys().cloned());
        }
        outcome.errors.append(&mut errors);
        outcome.resync_at = resync_at;
        outcome
    }

    /// Removes the pod's volumes.
    pub async fn release(&self, uid: &str) -> std::io::Result<()> {
        self.tokens.forget(uid);
        self.log_collectors.lock().remove(uid);
        self.grouped.lock().remove(uid);
        self.claims.forget(uid);
        let (paths, uid) = (self.paths.clone(), uid.to_owned());
        tokio::task::spawn_blocking(move || {
            huge_pages::unmount_all(&paths.pod(&uid)).and_then(|()| paths.remove_volumes(&uid))
        })
        .await
        .unwrap_or_else(|error| Err(std::io::Error::other(error)))
    }

    async fn prepare(
        &self,
        pod: &Pod,
        volume: &Volume,
        pod_addresses: &PodAddresses,
        (node, images): (&NodeLabels, &mut ImageFiles),
    ) -> Result<(VolumeSetUp, Option<Timestamp>), SetUpError> {
        if source::is_claim(volume) {
            let claim = self.claims.open(pod, volume, node).await?;
            let read_only = volume.persistent_volume_claim.as_ref().and_then(|source| source.read_only);
            return Ok((VolumeSetUp::Claim { claim, read_only: read_only == Some(true) }, None));
        }
        if let Some(name) = source::unsupported(volume) {
            return Err(SetUpError::UnsupportedSource(name));
        }
        if let Some(source) = &volume.empty_dir {
            if let Some(medium) = source.medium.as_deref().filter(|medium| !matches!(*medium, "" | "Memory"))
            {
                return Ok((VolumeSetUp::HugePages { options: huge_pages::options(pod, medium)? }, None));
            }
            let (memory, size) = (empty_dir::in_memory(source), empty_dir::size(source));
            return Ok((VolumeSetUp::EmptyDir { memory, size }, None));
        }
        if let Some(source) = &volume.host_path {
            let (path, type_) = (source.path.clone(), source.type_.clone().unwrap_or_default());
            let logs = self.paths.logs();
            let checked = isolated::run(Purpose::Inspect, source.path.as_ref(), move || {
                host_path::check(&path, &type_).map(|()| mounts_logs(path.as_ref(), &logs))
            });
            if checked.await.map_err(PathError::Unresponsive)?? {
                let is_new = self.log_collectors.lock().insert(spec::uid(pod).to_owned());
                if is_new {
                    // A runtime that sees the directory listed gives earlier logs their files.
                    drop(std::fs::read_dir(self.paths.logs()).map(Iterator::count));
                }
            }
            return Ok((VolumeSetUp::HostPath { path: source.path.clone().into() }, None));
        }
        if volume.image.is_some() {
            let files = images.remove(&volume.name).ok_or(SetUpError::ImageNotPulled)??;
            return Ok((VolumeSetUp::Image { files }, None));
        }
        let refs = self.objects.fetch(spec::namespace(pod), &ReferencedNames::of_volume(volume)).await?;
        let files = |payload: Payload, plugin, is_secret: bool, content| {
            let in_memory = is_secret || spares_flash(pod, &payload);
            VolumeSetUp::Files { payload, plugin, in_memory, content }
        };
        if let Some(source) = &volume.config_map {
            let optional = source.optional == Some(true);
            let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
            let payload = config_map(&refs, &source.name, source.items.as_deref(), mode, optional)?;
            return Ok((files(payload, "configmap", false, Content::Configuration), None));
        }
        if let Some(source) = &volume.secret {
            let name = source.secret_name.as_deref().unwrap_or_default();
            let optional = source.optional == Some(true);
            let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
            let payload = secret(&refs, name, source.items.as_deref(), mode, optional)?;
            return Ok((files(payload, "secret", true, Content::Configuration), None));
        }
        if let Some(source) = &volume.downward_api {
            let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
            let items = source.items.as_deref().unwrap_or_default();
            let payload = payload::downward(pod, pod_addresses, &self.allocatable, items, mode)?;
            return Ok((files(payload, "downward-api", false, Content::Replaced), None));
        }
        let Some(source) = &volume.projected else {
            return Err(SetUpError::NoSource);
        };
        let (payload, due) = self.projected(pod, volume, source, pod_addresses, &refs).await?;
        // Tokens change regularly, and containers are not restarted for that.
        let only_maps =
            source.sources.iter().flatten().all(|part| part.config_map.is_some() || part.secret.is_some());
        let content = if only_maps { Content::Configuration } else { Content::Replaced };
        Ok((files(payload, "projected", true, content), due))
    }

    async fn projected(
        &self,
        pod: &Pod,
        volume: &Volume,
        projected: &ProjectedVolumeSource,
        pod_addresses: &PodAddresses,
        refs: &ReferencedObjects,
    ) -> Result<(Payload, Option<Timestamp>), SetUpError> {
        let mode = projected.default_mode.unwrap_or(DEFAULT_MODE);
        let mut payload = Payload::new();
        let mut total = Total::default();
        let mut due = None;
        for part in projected.sources.iter().flatten() {
            let files = if let Some(source) = &part.config_map {
                let optional = source.optional == Some(true);
                config_map(refs, &source.name, source.items.as_deref(), mode, optional)?
            } else if let Some(source) = &part.secret {
                secret(refs, &source.name, source.items.as_deref(), mode, source.optional == Some(true))?
            } else if let Some(source) = &part.downward_api {
                let items = source.items.as_deref().unwrap_or_default();
                payload::downward(pod, pod_addresses, &self.allocatable, items, mode)?
            } else if let Some(source) = &part.service_account_token {
                let token = self.tokens.get(pod, &volume.name, source).await?;
                due = [due, Some(token.renew_at)].into_iter().flatten().min();
                payload::token(
                    &source.path,
                    &token.text,
                    mode,
                    rustix::process::geteuid().is_root().then_some(pod),
                )?
            } else {
                return Err(SetUpError::UnsupportedProjection);
            };
            total.add_all(&files)?;
            payload.extend(files);
        }
        Ok((payload, due))
    }
}

/// Whether a path of the host contains the directory of logs. Blocking.
fn mounts_logs(path: &Path, logs: &Path) -> bool {
    path.canonicalize().is_ok_and(|path| logs.canonicalize().is_ok_and(|logs| logs.starts_with(path)))
}

fn config_map(
    refs: &ReferencedObjects,
    name: &str,
    items: Option<&[k8s_openapi::api::core::v1::KeyToPath]>,
    mode: i32,
    optional: bool,
) -> Result<Payload, PayloadError> {
    match refs.config_map(name) {
        Ok(map) => payload::config_map(map, items, mode, optional),
        Err(_) if optional => Ok(Payload::new()),
        Err(error) => Err(error.into()),
    }
}

fn secret(
    refs: &ReferencedObjects,
    name: &str,
    items: Option<&[k8s_openapi::api::core::v1::KeyToPath]>,
    mode: i32,
    optional: bool,
) -> Result<Payload, PayloadError> {
    match refs.secret(name) {
        Ok(secret) => payload::secret(secret, items, mode, optional),
        Err(_) if optional => Ok(Payload::new()),
        Err(error) => Err(error.into()),
    }
}

/// The volumes that containers mount or use as devices; all others are not set up.
pub fn used_volumes(pod: &Pod) -> BTreeSet<&str> {
    spec::mounted_volumes(pod).chain(spec::device_volumes(pod)).collect()
}

/// Carries out the work on the disk. Paths that users chose have been checked already.
fn set_up_on_disk(
    paths: &Paths,
    uid: &str,
    work: Vec<(String, VolumeSetUp)>,
    group: Option<u32>,
    grouped: &BTreeSet<String>,
) -> Outcome {
    let mut outcome = Outcome::default();
    for (volume, task) in work {
        let written = matches!(task, VolumeSetUp::Files { .. });
        let given = group.filter(|_| task.is_own() && (written || !grouped.contains(&volume)));
        let done = match task {
            VolumeSetUp::EmptyDir { memory, size } => {
                make_empty_dir(paths, uid, &volume, memory, size, &mut outcome.warnings)
            }
            VolumeSetUp::HugePages { options } => {
                mount_pages(paths.volume(uid, huge_pages::PLUGIN, &volume), &options)
            }
            VolumeSetUp::HostPath { path } => {
                Ok(Mounted { path, read_only: false, content: Content::Written })
            }
            VolumeSetUp::Claim { claim, read_only } => {
                if claim.is_new && claim.predates_pod {
                    outcome.emptied.push(claim.claim);
                }

                Ok(Mounted { path: PathBuf::from(claim.path), read_only, content: Content::Written })
            }
            VolumeSetUp::Image { files } => image::create_link(paths, uid, &volume, &files)
                .map(|()| Mounted { path: files, read_only: true, content: Content::Written })
                .map_err(SetUpError::MountImage),
            VolumeSetUp::Files { mut payload, plugin, in_memory, content } => {
                if let Some(group) = group {
                    group::readable(&mut payload, group);
                }
                write_files(paths, (uid, &volume, plugin), &payload, in_memory).map(|path| Mounted {
                    path,
                    read_only: true,
                    content,
                })
            }
        };
        let done = done.and_then(|mounted| match given {
            None => Ok(mounted),
            Some(group) => {
                let change_group = if written { group::change_group_of_files } else { group::change_group };
                let given = change_group(&mounted.path, group);
                given.map(|()| mounted).map_err(|source| SetUpError::ChangeGroup { group, source })
            }
        });
        match done {
            Ok(mounted) => drop(outcome.mounted.insert(volume, mounted)),
            Err(source) => outcome.errors.push(VolumeError { volume, source }),
        }
    }
    outcome.outdated = subpath::outdated(&paths.subpaths(uid), &outcome.mounted);
    outcome
}

fn mount_pages(path: PathBuf, options: &str) -> Result<Mounted, SetUpError> {
    huge_pages::mount(&path, options).map_err(SetUpError::MountHugePages)?;
    Ok(Mounted { path, read_only: false, content: Content::Written })
}

fn make_empty_dir(
    paths: &Paths,
    uid: &str,
    volume: &str,
    memory: bool,
    size: Option<u64>,
    warnings: &mut Vec<String>,
) -> Result<Mounted, SetUpError> {
    let on_disk = paths.volume(uid, empty_dir::PLUGIN, volume);
    // An existing directory is kept: the free space in memory may have changed since.
    let in_memory =
        paths.memory_volume(uid, empty_dir::PLUGIN, volume).filter(|_| memory && !on_disk.exists());
    if memory && in_memory.is_none() && !on_disk.exists() {
        warnings.push(format!(
            "emptyDir \"{volume}\" with medium Memory is stored on disk: this machine has no tmpfs with enough free space"
        ));
    }
    if let Some((path, bytes)) = in_memory.as_ref().zip(size) {
        empty_dir::mount_sized(path, bytes).map_err(SetUpError::MountTmpfs)?;
    }
    let path = in_memory.unwrap_or(on_disk);
    empty_dir::create(&path, memory).map_err(|error| PathError::create(&path, error))?;
    Ok(Mounted { path, read_only: false, content: Content::Written })
}

/// Whether files that the node can write again belong in memory. A pod that runs to completion would cost the device
/// several blocks for each of them, at every run of a CronJob.
fn spares_flash(pod: &Pod, payload: &Payload) -> bool {
    // A machine's tmpfs is often mounted `noexec`.
    let has_program = payload.values().any(|file| file.mode & 0o111 != 0);
    restart::pod_policy(pod) != Policy::Always && !has_program
}

/// Writes the files of a volume of a pod (by UID), named by volume and plugin; returns their directory.
fn write_files(
    paths: &Paths,
    (uid, volume, plugin): (&str, &str, &str),
    payload: &Payload,
    in_memory: bool,
) -> Result<PathBuf, SetUpError> {
    let on_disk = paths.volume(uid, plugin, volume);
    // An existing volume keeps its place, because containers have mounted it.
    let path = match paths.memory_volume(uid, plugin, volume) {
        Some(path) if !on_disk.exists() && (in_memory || path.exists()) => path,
        _ => on_disk,
    };
    atomic::write(&path, payload).map_err(|source| SetUpError::Write { path: path.clone(), source })?;
    Ok(path)
}
