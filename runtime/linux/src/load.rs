//! Loads an image archive into containerd. The CRI has no call for that, so containerd's own `ctr` does it.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use async_trait::async_trait;
use sampan_cri::{ImageError, ImageInfo, ImageLoader, ImageService as _, WriteArchive};

use crate::LinuxImages;
use crate::calls::REQUEST_TIMEOUT;
use crate::client::call_with_timeout;
use crate::find::PROGRAM_DIRECTORIES;
use crate::proto::cri;

/// The time limit for an import, which copies the image to a disk that may be slow.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(3600);
/// The CRI learns of an import from an event; it is asked this often, with this pause.
const POLL_ATTEMPTS: u32 = 300;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[async_trait]
impl ImageLoader for LinuxImages {
    /// [`ImageError::Unsupported`] names a runtime that is not containerd, or says that `ctr` is missing.
    async fn load(&self, name: &str, id: &str, archive: WriteArchive) -> Result<ImageInfo, ImageError> {
        if let Some(found) = self.status(name).await?.filter(|found| found.id == id) {
            return Ok(found);
        }
        let unsupported = |why: String| ImageError::Unsupported { name: name.to_owned(), why };
        let failed = |why: String| ImageError::Store(format!("failed to load {name} into containerd: {why}"));
        let mut client = self.client.runtime();
        let version =
            call_with_timeout(REQUEST_TIMEOUT, "Version", client.version(cri::VersionRequest::default()))
                .await;
        let runtime = version.map_err(|error| failed(sampan_util::error::chain(&error)))?.runtime_name;
        if runtime != "containerd" {
            return Err(unsupported(format!(
                "the container runtime {runtime} cannot load images from a bundle; containerd can"
            )));
        }
        let Some(command) = ctr(self.client.socket()) else {
            return Err(unsupported(
                "containerd's program ctr, which loads images, is not installed".to_owned(),
            ));
        };
        import(command, archive).await.map_err(|error| failed(error.to_string()))?;
        for _ in 0..POLL_ATTEMPTS {
            if let Some(found) = self.status(name).await?.filter(|found| found.id == id) {
                return Ok(found);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(failed("the runtime does not list the image after its import".to_owned()))
    }
}

/// The command that imports an archive from its standard input. k3s has `ctr` inside its own program.
fn ctr(socket: &Path) -> Option<tokio::process::Command> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories: Vec<PathBuf> =
        PROGRAM_DIRECTORIES.into_iter().map(PathBuf::from).chain(std::env::split_paths(&path)).collect();
    let find = |name: &str| {
        directories
            .iter()
            .map(|directory| directory.join(name))
            .find(|file| file.is_absolute() && file.is_file())
    };
    let (program, first) =
        find("ctr").map(|file| (file, None)).or_else(|| Some((find("k3s")?, Some("ctr"))))?;
    let mut command = tokio::process::Command::new(program);
    command.args(first).arg("--address").arg(socket);
    // The runtime unpacks an image for its first container, with the snapshotter that it is configured for.
    command.args(["--namespace", "k8s.io", "images", "import", "--no-unpack", "-"]);
    Some(command)
}

async fn import(mut command: tokio::process::Command, archive: WriteArchive) -> io::Result<()> {
    let (reader, writer) = io::pipe()?;
    let child =
        command.stdin(reader).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    // This closes our copy of the reading end, so that the writer ends with the child.
    drop(command);
    let writing = tokio::task::spawn_blocking(move || {
        let mut to = BufWriter::with_capacity(64 << 10, writer);
        archive(&mut to).and_then(|()| to.flush())
    });
    let output =
        tokio::time::timeout(IMPORT_TIMEOUT, child.wait_with_output()).await.map_err(io::Error::other)??;
    match writing.await.map_err(io::Error::other)? {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
        _ if output.status.success() => Ok(()),
        _ => Err(io::Error::other(format!(
            "{} ({})",
            String::from_utf8_lossy(&output.stderr).trim(),
            output.status
        ))),
    }
}
