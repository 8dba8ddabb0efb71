//! Where a container keeps its stores, databases and objects, and the warning for data that ends with its pod.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use sampan_cri::{ContainerConfig, Mount};

use super::Container;

/// The directory below which all of them are kept, if a volume is mounted there and none at their usual place.
const STATE_DIRECTORY: &str = "SAMPAN_STATE_DIR";
/// The most warnings for one container; guests choose the directories.
const MAX_WARNINGS: usize = 8;

/// One kind of data that the node keeps for guests.
#[derive(Clone, Copy)]
pub(crate) struct StateKind {
    /// The variable that names its directory.
    pub(super) variable: &'static str,
    /// Its directory without that variable.
    pub(super) usual: &'static str,
    /// Its name in a sentence.
    pub description: &'static str,
}

/// The directories about which a container's pod has got a warning.
#[derive(Default)]
pub(super) struct Warned(Mutex<BTreeSet<PathBuf>>);

impl StateKind {
    pub(crate) const STORES: Self =
        Self { variable: "SAMPAN_STORE_DIR", usual: "/var/lib/keyvalue", description: "a key-value store" };
    pub(crate) const DATABASES: Self =
        Self { variable: "SAMPAN_SQLITE_DIR", usual: "/var/lib/sqlite", description: "SQLite databases" };
    pub(crate) const OBJECTS: Self =
        Self { variable: "SAMPAN_BLOB_DIR", usual: "/var/lib/blobstore", description: "objects" };
}

/// The variables that move each kind of data for which the user has chosen no place into the state directory.
pub(super) fn variables(environment: &[(String, String)], mounts: &[Mount]) -> Vec<(String, String)> {
    let variable = |name: &str| environment.iter().rfind(|(known, _)| known == name).map(|(_, value)| value);
    let Some(state) = variable(STATE_DIRECTORY).map(Path::new) else { return Vec::new() };
    if mount_of(state, mounts).is_none_or(|mount| mount.read_only) {
        return Vec::new();
    }
    let mut moved = Vec::new();
    for kind in [StateKind::STORES, StateKind::DATABASES, StateKind::OBJECTS] {
        let usual = Path::new(kind.usual);
        // A mount may also be that of a single store or database.
        let has_mount_below = mounts.iter().any(|mount| Path::new(&mount.container_path).starts_with(usual));
        if variable(kind.variable).is_some() || has_mount_below || mount_of(usual, mounts).is_some() {
            continue;
        }
        let directory = state.join(usual.file_name().unwrap_or_default());
        moved.push((kind.variable.to_owned(), directory.to_string_lossy().into_owned()));
    }
    moved
}

/// The innermost mount that contains a path.
fn mount_of<'a>(path: &Path, mounts: &'a [Mount]) -> Option<&'a Mount> {
    let containing = mounts.iter().filter(|mount| path.starts_with(&mount.container_path));
    containing.max_by_key(|mount| Path::new(&mount.container_path).components().count())
}

/// With what the data in a directory ends; `None` if it outlasts the pod.
fn lifetime(directory: &Path, config: &ContainerConfig) -> Option<&'static str> {
    match mount_of(directory, &config.mounts) {
        Some(mount) if config.persistent_mounts.contains(&mount.container_path) => None,
        Some(_) => Some("pod"),
        None => Some("container"),
    }
}

impl Container {
    /// Records a warning event, once, if data that a guest keeps in this directory does not outlast its pod.
    pub(crate) fn check_persistence(&self, directory: &Path, what: &str) {
        // The user has chosen which parts outlast the pod.
        if self.config.persistent_mounts.iter().any(|mount| Path::new(mount).starts_with(directory)) {
            return;
        }
        let Some(lifetime) = lifetime(directory, &self.config) else { return };
        let mut warned = self.warned.0.lock();
        if warned.len() >= MAX_WARNINGS || !warned.insert(directory.to_owned()) {
            return;
        }
        let directory = directory.display();
        let message = format!(
            "The container keeps {what} in {directory}, which is on no claim and is lost with the {lifetime}; mount a \
             PersistentVolumeClaim there"
        );
        self.account.event("DataNotPersistent", &message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_directory_takes_what_has_no_volume_of_its_own() {
        let state = (STATE_DIRECTORY, "/data");
        for (given, mounted, expected) in [
            (&[][..], &["/data"][..], "/var/lib/keyvalue"),
            (&[state], &[], "/var/lib/keyvalue"),
            (&[state], &["/data"], "/data/keyvalue"),
            (&[state], &["/data", "/var/lib/sqlite"], "/data/keyvalue"),
            (&[state], &["/data", "/var/lib/keyvalue/"], "/var/lib/keyvalue"),
            (&[state], &["/data", "/var/lib"], "/var/lib/keyvalue"),
            (&[state], &["/data", "/var/lib/keyvalue/default"], "/var/lib/keyvalue"),
            (&[state, ("SAMPAN_STORE_DIR", "/own")], &["/data"], "/own"),
        ] {
            let mount = |path: &&str| Mount {
                container_path: (*path).into(),
                host_path: "/v".into(),
                read_only: false,
            };
            let mounts: Vec<_> = mounted.iter().map(mount).collect();
            let mut environment: Vec<_> =
                given.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
            environment.extend(variables(&environment, &mounts));
            let chosen = environment.iter().rfind(|(name, _)| name == StateKind::STORES.variable);
            assert_eq!(chosen.map_or(StateKind::STORES.usual, |(_, value)| value), expected, "{mounted:?}");
        }
    }
}
