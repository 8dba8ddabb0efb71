//! A container's termination message: its file is created before the container's start and read after its end.
//!
//! The message's file belongs to one container and is mounted at its `terminationMessagePath`. Where that path
//! lies in a volume the container writes into the volume, and the file is read there.
//!
//! A container with a directory for small files has the file there, in memory. A message moves to the disk when it is read.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use k8s_openapi::api::core::v1::{Container, Pod};
use sampan_cri::{ContainerStatus, Mount};

use crate::context::Context;
use crate::isolated::{self, Purpose};
use crate::paths::open_beneath;
use crate::pod::spec;
use crate::server::cri_log;

/// The longest message in bytes; of a longer one the last bytes are kept.
const MESSAGE_BYTES: u64 = 4096;
/// Instead of a missing message the end of the log is used: at most this many bytes and lines.
const LOG_BYTES: usize = 2048;
const LOG_LINES: usize = 80;
/// The file's name in a directory for small files.
const IN_MEMORY: &str = "message";
/// Files' modification times come from a coarse clock that lags behind by up to this.
const CLOCK_LAG: Duration = Duration::from_millis(10);

/// The path to which the container writes its message.
fn message_path(container: &Container) -> &str {
    container
        .termination_message_path
        .as_deref()
        .filter(|path| !path.is_empty())
        .unwrap_or("/dev/termination-log")
}

/// Creates the message's file. Returns the mount for it, unless the message's path lies in one of `mounts`: then
/// the container writes into that volume.
pub(super) fn create_file(
    context: &Context,
    pod: &Pod,
    (container, attempt): (&Container, u32),
    mounts: &[Mount],
    small_files: Option<&Path>,
) -> io::Result<Option<Mount>> {
    let path = message_path(container);
    let volume = innermost_mount(mounts.iter().map(|mount| mount.container_path.as_str()), path);
    let file = match (small_files, &volume) {
        (Some(directory), None) => directory.join(IN_MEMORY),
        _ => context.paths.termination_message(spec::uid(pod), &container.name, attempt),
    };
    if let Some(parent) = file.parent() {
        fs::create_dir_all(parent)?;
    }
    match volume {
        Some((volume, _)) => {
            let volume = mounts.iter().find(|mount| mount.container_path == volume);
            match fs::remove_file(&file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            volume.map_or(Ok(()), |volume| symlink(&volume.host_path, &file))?;
            Ok(None)
        }
        None => {
            File::create(&file)?;
            fs::set_permissions(&file, fs::Permissions::from_mode(0o666))?;
            Ok(Some(Mount { container_path: path.to_owned(), host_path: file, read_only: false }))
        }
    }
}

/// The innermost of the mounted paths that contains `path`, and the path within it.
fn innermost_mount<'a>(mounted: impl Iterator<Item = &'a str>, path: &str) -> Option<(&'a str, PathBuf)> {
    let inside = mounted.filter_map(|mount| {
        let rest = Path::new(path).strip_prefix(mount).ok()?;
        (!rest.as_os_str().is_empty()).then(|| (mount, rest.to_owned()))
    });
    inside.min_by_key(|(_, rest)| rest.components().count())
}

/// The message of an ended container, after the runtime's own message about its end.
pub(super) async fn read(context: &Context, pod: &Pod, status: &ContainerStatus) -> String {
    let sampan_cri::ContainerState::Exited(exit) = &status.state else { return String::new() };
    let ephemeral = crate::pod::ephemeral::container(pod, &status.name);
    let container = spec::container(pod, &status.name).map(|(_, container)| container);
    let Some(container) = container.or(ephemeral.as_ref()) else { return exit.message.clone() };
    let file = context.paths.termination_message(spec::uid(pod), &status.name, status.attempt);
    let mounted = container.volume_mounts.iter().flatten().map(|mount| mount.mount_path.as_str());
    let inside = innermost_mount(mounted, message_path(container)).map(|(_, rest)| rest);
    let from_log = container.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
    let (log, from_log) = (status.log_path.clone(), from_log && exit.code != 0);
    let since = exit.started_at.and_then(|time| time.checked_sub(CLOCK_LAG));
    // The file may lead into a volume that hangs. All runs of the container have their files in this directory.
    let directory = file.parent().unwrap_or(&file).to_owned();
    let small_files = context.paths.small_files(spec::uid(pod), &status.name, status.attempt);
    let read = move || {
        let in_memory = small_files.and_then(|directory| tail(&directory.join(IN_MEMORY), None, None).ok());
        let said = match in_memory {
            Some(said) => keep(said, &file),
            None => tail(&file, inside.as_deref(), since).unwrap_or_default(),
        };
        let said = String::from_utf8_lossy(&said).into_owned();
        if said.is_empty() && from_log { cri_log::last_lines(&log, LOG_LINES, LOG_BYTES) } else { said }
    };
    joined(&exit.message, isolated::run(Purpose::Inspect, &directory, read).await.unwrap_or_default())
}

/// Copies a message from memory to its file on the disk. The memory is freed when the pod ends, and a node that has missed
/// events reads all messages again.
fn keep(message: Vec<u8>, file: &Path) -> Vec<u8> {
    if !message.is_empty() && !file.exists() {
        let kept =
            fs::create_dir_all(sampan_util::file::parent(file)).and_then(|()| fs::write(file, &message));
        if let Err(error) = kept {
            tracing::debug!(path = %file.display(), %error, "failed to keep a termination message");
        }
    }
    message
}

fn joined(runtime: &str, own: String) -> String {
    match (runtime, own.as_str()) {
        ("", _) => own,
        (runtime, "") => runtime.to_owned(),
        (runtime, own) => format!("{runtime}: {own}"),
    }
}

/// The end of the message: of `file`, or, if `file` is a volume, of the file at `inside` in it. In a volume, a file
/// counts only if it was written after the container's start.
fn tail(file: &Path, inside: Option<&Path>, since: Option<SystemTime>) -> io::Result<Vec<u8>> {
    let volume = inside.and_then(|inside| Some((fs::read_link(file).ok()?, inside)));
    let (mut file, since) = match volume {
        Some((volume, inside)) => (open_beneath(&volume, inside)?, since),
        None => (File::open(file)?, None),
    };
    let metadata = file.metadata()?;
    if !metadata.is_file() || since.is_some_and(|since| metadata.modified().is_ok_and(|time| time < since)) {
        return Ok(Vec::new());
    }
    file.seek(SeekFrom::Start(metadata.len().saturating_sub(MESSAGE_BYTES)))?;
    sampan_util::bounded::read_to_end(file.take(MESSAGE_BYTES), MESSAGE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_bytes_of_a_message_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("0");
        let text: String = (0..2000).map(|n| format!("{n} ")).collect();
        fs::write(&file, &text).unwrap();
        assert_eq!(
            tail(&file, None, Some(SystemTime::now())).unwrap(),
            &text.as_bytes()[text.len() - 4096..]
        );
        assert_eq!(joined("wasm trap", "bye".into()), "wasm trap: bye");
        assert_eq!((joined("a", String::new()), joined("", "b".into())), ("a".into(), "b".into()));
    }

    #[test]
    fn a_message_in_a_volume_is_found_and_links_lead_nowhere() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, note) = (dir.path().join("volume"), dir.path().join("0"));
        fs::create_dir_all(volume.join("sub")).unwrap();
        fs::write(dir.path().join("secret"), "secret").unwrap();
        symlink(&volume, &note).unwrap();
        fs::write(volume.join("sub/message"), "bye").unwrap();
        symlink("../secret", volume.join("link")).unwrap();
        let read = |inside: &str, since| tail(&note, Some(Path::new(inside)), since);
        assert_eq!(read("sub/message", None).unwrap(), b"bye");
        let tomorrow = SystemTime::now() + Duration::from_secs(86_400);
        assert_eq!(read("sub/message", Some(tomorrow)).unwrap(), b"", "an earlier container's");
        assert!(read("link", None).is_err() && read("none", None).is_err());
    }

    #[test]
    fn the_innermost_volume_holds_the_message() {
        let mounts = ["/", "/tmp", "/tmp/deep", "/tmpfile"];
        let of = |path: &str| innermost_mount(mounts.into_iter(), path).map(|(mount, _)| mount);
        assert_eq!(of("/tmp/deep/x"), Some("/tmp/deep"));
        assert_eq!(of("/tmp/x"), Some("/tmp"));
        assert_eq!(of("/tmp"), Some("/"));
        assert_eq!(innermost_mount(["/tmp"].into_iter(), "/dev/termination-log"), None);
    }
}
