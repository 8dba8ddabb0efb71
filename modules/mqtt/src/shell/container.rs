//! What the broker gets from its container: the data directory, and the limits of the volume and of the memory.

use std::path::{Path, PathBuf};

use sampan_guest::problems;

use super::directory::Directory;
use super::node::sampan::toolbox::container::{self, Mount};
use crate::broker::Resources;
use crate::config::Config;
use crate::store::Lifetime;

/// Where the queues are kept without persistence.
pub const TEMPORARY_DIRECTORY: &str = "/tmp/mqtt";
const TEMPORARY_LOG_BYTES: u64 = 64 << 20;

fn mount_of(path: &Path) -> Option<Mount> {
    let around = container::mounts().into_iter().filter(|mount| path.starts_with(&mount.path));
    around.max_by_key(|mount| mount.path.len())
}

fn is_volume(mount: &Mount) -> bool {
    !mount.read_only && !matches!(&*mount.path, "/" | "/tmp")
}

fn has_volume(config: &Config) -> bool {
    mount_of(&config.persistence_location).is_some_and(|mount| is_volume(&mount))
}

pub fn check(config: &Config) -> Result<(), String> {
    if config.persistence == Some(true) && !has_volume(config) {
        let location = config.persistence_location.display();
        return Err(format!("persistence is true, but {location} is in no writable volume"));
    }
    Ok(())
}

/// Where the copy of the last valid files is kept. A volume serves for that also with `persistence false`.
pub fn data_directory(config: &Config) -> PathBuf {
    if has_volume(config) { config.persistence_location.clone() } else { TEMPORARY_DIRECTORY.into() }
}

/// Where that copy may be if the configuration is too broken to tell.
pub fn data_directories() -> Vec<PathBuf> {
    let mut all = vec![Config::default().persistence_location];
    all.extend(container::mounts().into_iter().filter(is_volume).map(|mount| PathBuf::from(mount.path)));
    all.push(TEMPORARY_DIRECTORY.into());
    all
}

/// Opens the log's directory.
pub fn resources(config: &Config) -> Result<Resources, String> {
    let location = &config.persistence_location;
    let (lifetime, path, wanted) = if config.persistence.unwrap_or_else(|| has_volume(config)) {
        (Lifetime::Persistent, location.as_path(), config.log_bytes)
    } else {
        (Lifetime::Temporary, Path::new(TEMPORARY_DIRECTORY), config.log_bytes.min(TEMPORARY_LOG_BYTES))
    };
    let mount = mount_of(path);
    let is_in_memory = mount.as_ref().is_some_and(|mount| mount.in_memory);
    if lifetime == Lifetime::Persistent {
        problems::keeps_data(path, "the broker's log of sessions and messages");
        if is_in_memory {
            log::warn!(
                "{} is an emptyDir in memory, so acknowledged messages end with the pod: use a PersistentVolumeClaim",
                location.display()
            );
        }
    } else if config.persistence.is_none() {
        log::warn!("sessions and messages end with the container: mount a volume at {}", location.display());
        if config.bridges.iter().any(|bridge| !bridge.outgoing.is_empty()) {
            problems::keeps_data(
                path,
                &format!("the bridges' backlog, for want of a volume at {},", location.display()),
            );
        }
    }
    // The rest of a volume is for the snapshot, the reserve and compaction.
    let possible =
        mount.map_or(u64::MAX, |mount| (mount.size - mount.size / 8).saturating_sub(1 << 20).max(256 << 10));
    let disk =
        Directory::open(path).map_err(|error| format!("failed to open {}: {error}", path.display()))?;
    let memory_bytes = container::describe().memory_limit.min(config.memory_limit.unwrap_or(u64::MAX));
    // Files in memory count against the pod's limit.
    let in_memory = if is_in_memory { memory_bytes / 4 } else { u64::MAX };
    let log_bytes = wanted.min(possible).min(in_memory);
    log::info!(
        "the log in {} may have {} KiB; the memory limit is {} MiB",
        path.display(),
        log_bytes >> 10,
        memory_bytes >> 20
    );
    let random = [(); 3].map(|()| wasip2::random::random::get_random_u64());
    let outlives_pod = lifetime == Lifetime::Persistent && !is_in_memory;
    Ok(Resources { disk: Box::new(disk), lifetime, outlives_pod, log_bytes, memory_bytes, random })
}
