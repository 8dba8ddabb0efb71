//! The data directory: its path and its content.
//!
//! ```text
//! db/          the store                    tls/       certificates and keys, the cluster joined
//! images/      imported images              cache/     compiled code
//! kubelet/     pods: volumes                logs/      sampan's log and events, the OTLP spool
//! runtime/     containers: records          server     the API's URL
//! agent/       the node's mirror            snapshots/ scheduled snapshots
//! manifests/   objects that the server applies
//! runtime/registry/  the images that were pushed to `sampan dev`, and its registry's port
//! runtime/meter/  the bytes of the node's month, and back-offs
//! runtime/upgrade/  the control socket, the journal of upgrades
//! runtime/bundles/, runtime/releases/  verified bundles, and the files of their releases
//! runtime/factory/  the manifests and registries.yaml that the first start has found
//! runtime/restore.json  a restore that is not finished
//! factory-reset  a reset that was confirmed and is not finished
//! replaced-…/  keys and databases that were replaced by those of a snapshot
//! ```
//!
//! Other entries are ignored. Earlier versions refuse them, so new files belong into these directories.

use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::error::{CommandError, WithContext};
use crate::mode::Mode;

/// The file in the data directory with the API's URL of the last run.
pub const SERVER_FILE: &str = "server";
/// The default file with the settings of image registries.
pub const REGISTRIES_FILE: &str = "registries.yaml";
/// The prefix of directories with the keys and databases that a restore has replaced; the time follows.
pub const REPLACED_PREFIX: &str = "replaced-";
/// The temporary directory for restored keys.
pub const RESTORING_DIR: &str = "tls.restoring";

/// The file that exists while a factory reset is not finished.
pub const RESET_FILE: &str = "factory-reset";

/// The known entries of a data directory.
const ENTRIES: [&str; 19] = [
    RESET_FILE,
    REGISTRIES_FILE,
    "db",
    "tls",
    "tls.joining",
    RESTORING_DIR,
    "images",
    "cache",
    "runtime",
    "kubelet",
    "logs",
    "agent",
    "snapshots",
    "manifests",
    "static-pods",
    "storage",
    "server",
    "kubeconfig.yaml",
    "lost+found",
];

/// The given directory, or the mode's default.
pub fn choose(mode: Mode, given: Option<PathBuf>) -> Result<PathBuf, CommandError> {
    let path = match (given, mode) {
        (Some(path), _) => path,
        (None, Mode::Server | Mode::Agent) => PathBuf::from("/var/lib/sampan"),
        (None, Mode::Dev) => user_data_home()?.join("sampan"),
    };
    std::path::absolute(&path).with_context(|| format!("data directory {}", path.display()))
}

/// Checks that the selected directory exists and can be read. `None`: no cluster was found.
pub fn readable(selected: Option<PathBuf>) -> Result<PathBuf, CommandError> {
    let missing = |place: String| {
        CommandError::new(format!("no readable data directory at {place}; name one with --data-dir"))
    };
    let Some(path) = selected else {
        let usual = [Mode::Server, Mode::Dev].into_iter().filter_map(|mode| choose(mode, None).ok());
        return Err(missing(usual.map(|path| path.display().to_string()).collect::<Vec<_>>().join(" or ")));
    };
    match std::fs::read_dir(&path) {
        Ok(_) => Ok(path),
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            Err(unusable(&path, "read", error))
        }
        Err(_) => Err(missing(path.display().to_string())),
    }
}

fn user_data_home() -> Result<PathBuf, CommandError> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    absolute("XDG_DATA_HOME").or_else(|| Some(absolute("HOME")?.join(".local/share"))).ok_or_else(|| {
        CommandError::new("neither XDG_DATA_HOME nor HOME is set; name a directory with --data-dir")
    })
}

/// The error for a data directory that cannot be used, with advice for the user.
fn unusable(path: &Path, what: &str, error: std::io::Error) -> CommandError {
    let denied =
        error.kind() == std::io::ErrorKind::PermissionDenied && !rustix::process::geteuid().is_root();
    let root = if denied { "run this as root ('sudo'), or " } else { "" };
    CommandError::caused(
        format!("data directory {} cannot be {what}; {root}name another with --data-dir", path.display()),
        error,
    )
}

/// The name of an entry that sampan does not know, if the directory has one.
pub fn stray_entry(path: &Path) -> Result<Option<String>, CommandError> {
    let entries = std::fs::read_dir(path).map_err(|error| unusable(path, "read", error))?;
    let mut names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    Ok(names.find(|name| !is_known(name)))
}

/// Whether sampan knows an entry of the data directory.
pub fn is_known(name: &str) -> bool {
    // A crash may leave `NAME.new` beside a file that was being replaced.
    ENTRIES.contains(&name.trim_end_matches(".new")) || name.starts_with(REPLACED_PREFIX)
}

/// A directory of another program in which a node would delete files, such as `kubelet` in `/var/lib`. A node creates
/// its own only after `images/blobs`.
fn conflicting_entry(path: &Path) -> Option<&'static str> {
    let is_ours = ["images/blobs", "tls/machine.key"].iter().any(|name| path.join(name).exists());
    let has_files =
        |name: &&str| std::fs::read_dir(path.join(name)).is_ok_and(|mut all| all.next().is_some());
    ["kubelet/pods", "runtime/containers", "runtime/sandboxes"]
        .into_iter()
        .find(has_files)
        .filter(|_| !is_ours)
}

/// Creates the directory if it is missing; refuses one whose use would harm another program. Changes nothing else.
pub fn prepare(path: &Path) -> Result<(), CommandError> {
    if !path.exists() {
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        return made.map_err(|error| unusable(path, "created", error));
    }
    if let Some(name) = stray_entry(path)? {
        tracing::info!(path = %path.join(name).display(), "an unknown entry of the data directory is ignored");
    }
    if let Some(name) = conflicting_entry(path) {
        return Err(CommandError::new(format!(
            "{} belongs to another program, and sampan would delete files there; name another directory with --data-dir",
            path.join(name).display()
        )));
    }
    let mode = std::fs::metadata(path)
        .with_context(|| format!("data directory {}", path.display()))?
        .permissions()
        .mode();
    if mode & 0o022 != 0 {
        return Err(CommandError::new(format!(
            "data directory {} can be written by other users; 'chmod go-w {}' corrects that",
            path.display(),
            path.display()
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_directory_is_made_for_us_alone() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("a/b");
        prepare(&path).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        for name in ["db", "storage", "static-pods", "manifests"] {
            std::fs::create_dir(path.join(name)).unwrap();
        }
        prepare(&path).unwrap();
    }

    #[test]
    fn stray_entries_are_found_and_do_not_prevent_a_start() {
        let path = tempfile::tempdir().unwrap();
        for name in ["registries.yaml", "server.new"] {
            std::fs::write(path.path().join(name), "x").unwrap();
        }
        assert_eq!(stray_entry(path.path()).unwrap(), None);
        std::fs::write(path.path().join("thesis.tex"), "x").unwrap();
        assert_eq!(stray_entry(path.path()).unwrap().as_deref(), Some("thesis.tex"));
        prepare(path.path()).unwrap();
    }

    #[test]
    fn the_pods_of_another_kubelet_are_protected() {
        let path = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(path.path().join("kubelet/pods/1234")).unwrap();
        let text = prepare(path.path()).unwrap_err().to_string();
        assert!(text.contains("kubelet/pods belongs to another program"), "{text}");
        std::fs::create_dir_all(path.path().join("images/blobs")).unwrap();
        prepare(path.path()).unwrap();
    }
}
