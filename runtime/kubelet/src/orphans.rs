//! Removes directories of deleted pods that remained because the node stopped in the middle of their removal.

use std::collections::HashSet;
use std::path::PathBuf;

use crate::paths::{Paths, remove_tree};
use crate::volumes::{empty_dir, huge_pages};

/// Directories that an earlier run left, each with the UID of its pod.
#[derive(Debug, Default)]
pub struct Leftovers {
    found: Vec<(String, PathBuf)>,
}

impl Leftovers {
    /// Finds the directories. Must be called before the first pod is added, so that a new pod's
    /// directories are never taken for old ones.
    pub fn find(paths: &Paths) -> Self {
        let pods = paths.all_pods().chain(paths.memory_pods());
        let by_uid = pods.flat_map(|root| entries(&root));
        let logs = paths
            .all_logs()
            .flat_map(|root| entries(&root))
            .map(|(name, path)| (uid_of_logs(&name).to_owned(), path));
        Self { found: by_uid.chain(logs).collect() }
    }

    /// Removes the directories of pods that are not in `known`.
    pub async fn remove(self, known: &HashSet<String>) {
        let gone: Vec<PathBuf> =
            self.found.into_iter().filter(|(uid, _)| !known.contains(uid)).map(|(_, path)| path).collect();
        if gone.is_empty() {
            return;
        }
        tracing::info!(count = gone.len(), "removing directories of pods that are gone");
        let removed = tokio::task::spawn_blocking(move || {
            for path in gone {
                if path.parent().is_some_and(|root| root.ends_with("logs")) {
                    crate::unsent_logs::keep_pod(&path);
                }
                let unmounted = huge_pages::unmount_all(&path).and_then(|()| empty_dir::unmount_all(&path));
                if let Err(error) = unmounted.and_then(|()| remove_tree(&path)) {
                    tracing::warn!(path = %path.display(), %error, "failed to remove orphaned pod directory");
                }
            }
        });
        removed.await.ok();
    }
}

fn entries(root: &std::path::Path) -> Vec<(String, PathBuf)> {
    let Ok(entries) = std::fs::read_dir(root) else { return Vec::new() };
    entries.flatten().map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path())).collect()
}

/// The UID in the name of a log directory.
fn uid_of_logs(name: &str) -> &str {
    name.rsplit('_').next().unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_directories_of_unknown_pods_go() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::on_disk_only(dir.path());
        for path in ["pods/u1/volumes", "pods/u2/volumes", "logs/ns_a_u1", "logs/ns_b_u2", "other"] {
            std::fs::create_dir_all(dir.path().join(path)).unwrap();
        }
        let leftovers = Leftovers::find(&paths);
        std::fs::create_dir_all(dir.path().join("pods/u3")).unwrap();
        leftovers.remove(&HashSet::from(["u1".to_owned()])).await;
        let left = |path: &str| dir.path().join(path).exists();
        assert!(left("pods/u1") && left("logs/ns_a_u1") && left("other"));
        assert!(left("pods/u3"), "made since");
        assert!(!left("pods/u2") && !left("logs/ns_b_u2"));
    }
}
