//! What a node keeps on its user's behalf and never removes by itself: it lists that, names it when it is in the way, and
//! removes it on request. Blocking.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sampan_util::file;
use sampan_volumes::data::Outcome;
use sampan_volumes::directory::{Directory, Role};

use super::ClaimData;
use crate::context::Context;
use crate::paths::remove_tree;
use crate::volumes::claim_directories::describe;

/// How long all sizes may take. A list without them is better than none.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(2);

/// The directories beside those of volumes, with their sizes.
pub(crate) fn list(context: &Context) -> Vec<Directory> {
    let mut found = context.volumes.claims().directories().list_copies();
    let mut add =
        |role, path: &Path| found.extend(describe(path).map(|directory| Directory { role, ..directory }));
    for (role, parent, prefix) in &context.config.kept_directories {
        let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
        let mut paths: Vec<PathBuf> = entries
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
            .map(|entry| entry.path())
            .collect();
        paths.sort();
        paths.iter().for_each(|path| add(*role, path));
    }
    context.config.runtime.left_messages().iter().for_each(|path| add(Role::Messages, path));
    let deadline = Instant::now() + MEASURE_TIMEOUT;
    for directory in &mut found {
        directory.bytes = measure(Path::new(&directory.path), deadline);
    }
    found
}

/// The bytes of a directory's files; `None` if the time runs out.
fn measure(directory: &Path, deadline: Instant) -> Option<u64> {
    let mut bytes: u64 = 0;
    let mut pending = vec![directory.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            if Instant::now() > deadline {
                return None;
            }
            match entry.metadata() {
                Ok(found) if found.is_dir() => pending.push(entry.path()),
                Ok(found) => bytes = bytes.saturating_add(found.len()),
                Err(_) => {}
            }
        }
    }
    Some(bytes)
}

impl ClaimData {
    /// Adds what could be removed to an error about a full disk.
    pub(super) fn with_obstacles(&self, error: io::Error) -> io::Error {
        if error.kind() != io::ErrorKind::StorageFull {
            return error;
        }
        let mut kept = list(self.manager.context());
        kept.retain(|directory| {
            Path::new(&directory.path).starts_with(self.claims().directories().storage())
        });
        // One that could not be measured in time is large.
        let largest = kept.iter().max_by_key(|directory| directory.bytes.unwrap_or(u64::MAX));
        let named =
            largest.map(|directory| format!("{} takes room, and ", directory.path)).unwrap_or_default();
        let hint = format!("{error}; {named}'sampan volume ls' lists what can be removed");
        io::Error::new(error.kind(), hint)
    }

    /// See [`sampan_volumes::data::Task::Remove`].
    pub(super) fn remove(&self, path: &str) -> io::Result<Outcome> {
        let directories = self.claims().directories();
        // A caller must not remove just any directory of the machine.
        let mut listed = directories.list()?.into_iter().chain(list(self.manager.context()));
        let Some(Directory { role, .. }) = listed.find(|directory| directory.path == path) else {
            return Err(io::Error::other(format!("{path} is not a directory that this node keeps")));
        };
        let directory = Path::new(path);
        match role {
            Role::Volume if self.claims().uses(path) || !self.users(directory).is_empty() => {
                return Err(io::Error::other(format!("a pod uses {path}")));
            }
            Role::Volume | Role::Copy | Role::Replaced => {
                // Half a directory must never pass for a claim's data, so it loses its name first.
                let doomed = self.work().join("removed");
                // A full disk takes no new directory, and is the very reason for a removal.
                let renamed = file::make_private_dir(&self.work())
                    .and_then(|()| remove_tree(&doomed))
                    .and_then(|()| file::commit(directory, &doomed, file::Durability::Full));
                match renamed {
                    Err(error) if role == Role::Copy => return Err(error),
                    Err(_) => remove_tree(directory)?,
                    Ok(()) => remove_tree(&doomed)?,
                }
            }
            Role::Database | Role::Keys | Role::Messages => remove_tree(directory)?,
        }
        match role {
            Role::Volume => directories.remove(directory)?,
            // This fails while the same copy has other claims.
            Role::Copy | Role::Replaced => drop(directory.parent().map(std::fs::remove_dir)),
            Role::Database | Role::Keys | Role::Messages => {}
        }
        tracing::warn!(path, "removed a kept directory on request");
        Ok(Outcome::Done)
    }
}
