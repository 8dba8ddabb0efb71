//! Why a volume cannot be set up. With its causes, a [`VolumeError`] is the message of a `FailedMount` event.

use std::io;
use std::path::PathBuf;

use crate::ApiError;
use crate::act::image::EnsureImageError;
use crate::env::error::{DownwardApiError, ObjectNotFound};

/// The sources of persistent volumes that nodes mount.
const SUPPORTED_SOURCES: &str = "hostPath and local";

/// A volume that could not be set up. Kubernetes' message has a space before the colon that precedes the cause.
#[derive(Debug, thiserror::Error)]
#[error("MountVolume.SetUp failed for volume \"{volume}\" ")]
pub struct VolumeError {
    /// The volume's name.
    pub volume: String,
    /// The cause.
    pub source: SetUpError,
}

/// Why a volume of any type could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum SetUpError {
    /// The volume names no source.
    #[error("the volume has no source")]
    NoSource,
    /// The node does not support the source of this name.
    #[error("volume source \"{0}\" is not supported by this node")]
    UnsupportedSource(String),
    /// The node does not support a part of a projected volume.
    #[error("a projected source of this kind is not supported by this node")]
    UnsupportedProjection,
    /// A config map or secret could not be read.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The claim cannot be used.
    #[error(transparent)]
    Claim(#[from] ClaimError),
    /// A path of the node cannot be used.
    #[error(transparent)]
    Path(#[from] PathError),
    /// The volume's files cannot be built.
    #[error(transparent)]
    Payload(#[from] PayloadError),
    /// There is no token for the service account.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The medium of an `emptyDir` cannot be provided.
    #[error(transparent)]
    Medium(#[from] MediumError),
    /// The volume's image is not available.
    #[error(transparent)]
    Image(#[from] EnsureImageError),
    /// The volume is set up before its image was pulled.
    #[error("the volume's image has not been pulled yet")]
    ImageNotPulled,
    /// The image of this name was removed after its pull.
    #[error("image \"{0}\" was removed before it could be used")]
    ImageRemoved(String),
    /// The link to the image's files cannot be created.
    #[error("cannot mount the image's files")]
    MountImage(#[source] io::Error),
    /// A hugetlbfs cannot be mounted.
    #[error("cannot mount huge pages")]
    MountHugePages(#[source] io::Error),
    /// A tmpfs cannot be mounted.
    #[error("cannot mount a tmpfs")]
    MountTmpfs(#[source] io::Error),
    /// The volume's files cannot be written.
    #[error("cannot write {}", path.display())]
    Write {
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The pod's `fsGroup` cannot be applied.
    #[error("cannot change the volume's ownership to group {group}")]
    ChangeGroup {
        /// The group's ID.
        group: u32,
        /// The cause.
        source: io::Error,
    },
    /// The task that writes to the disk has panicked or was cancelled.
    #[error("volume setup was interrupted")]
    Interrupted(#[source] tokio::task::JoinError),
}

/// Why a pod's claim leads to no directory of this node.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// The claim or its volume could not be read.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The claim of this name does not exist.
    #[error("persistentvolumeclaim \"{0}\" not found")]
    NotFound(String),
    /// The claim is being deleted.
    #[error("persistentvolumeclaim \"{0}\" is being deleted")]
    Deleting(String),
    /// The claim of an ephemeral volume belongs to something other than the pod.
    #[error("persistentvolumeclaim \"{0}\" was not created for the pod")]
    NotOwned(String),
    /// The claim's directory is closed to further pods.
    #[error("the data of persistentvolumeclaim \"{0}\" is being copied or replaced")]
    Closed(String),
    /// The claim has no volume yet.
    #[error("persistentvolumeclaim \"{0}\" is not bound to a volume yet")]
    Unbound(String),
    /// The persistent volume of this name does not exist.
    #[error("persistentvolume \"{0}\" not found")]
    VolumeNotFound(String),
    /// The persistent volume does not name the claim.
    #[error("persistentvolume \"{volume}\" is bound to another claim than \"{claim}\"")]
    BoundToOther {
        /// The volume's name.
        volume: String,
        /// The claim's name.
        claim: String,
    },
    /// The persistent volume's node affinity excludes this node.
    #[error("persistentvolume \"{0}\" is on another node (its nodeAffinity does not match)")]
    OnOtherNode(String),
    /// The persistent volume is not a path of the node.
    #[error(
        "persistentvolume \"{volume}\" is of type \"{type_}\"; this node mounts {} only",
        SUPPORTED_SOURCES
    )]
    UnsupportedSource {
        /// The volume's name.
        volume: String,
        /// The name of the volume's source.
        type_: String,
    },
    /// A container mounts a raw device, or uses a file system as a device.
    #[error("volume {volume} has volumeMode {mode}, but is specified in {field}")]
    WrongMode {
        /// The volume's name.
        volume: String,
        /// The `volumeMode`.
        mode: &'static str,
        /// The container's field that names the volume.
        field: &'static str,
    },
    /// The persistent volume's path cannot be used.
    #[error(transparent)]
    Path(#[from] PathError),
}

/// Why a path of the node cannot be used as a volume.
#[derive(Debug, thiserror::Error)]
pub enum PathError {
    /// The type is none of those of `hostPath`.
    #[error("{0} is an invalid volume type")]
    InvalidType(String),
    /// The path is missing, or is not what its type requires.
    #[error("hostPath type check failed: {path} is not {expected}")]
    WrongType {
        /// The path.
        path: String,
        /// What the type requires.
        expected: &'static str,
    },
    /// The path of a persistent volume does not exist, and its type forbids creating it.
    #[error("{0} does not exist on this node")]
    NotFound(String),
    /// The same for a directory that was provisioned.
    #[error("{0} does not exist on this node any more")]
    Removed(String),
    /// The path was used before, so an empty directory must not silently replace it.
    #[error(
        "{0} does not exist on this node any more; mount its disk, move the data there, or create the directory \
         to begin with an empty volume"
    )]
    Lost(String),
    /// The same for a provisioned directory, which is also looked for in the storage directory.
    #[error("{path} does not exist on this node any more; mount its disk, move the data into {}, or create the \
         directory to begin with an empty volume; on a server, 'sampan snapshot restore FILE --claim NAMESPACE/NAME' brings back \
         saved data, and 'sampan volume recreate NAMESPACE/NAME' begins empty", storage.display())]
    ProvisionedLost {
        /// The path.
        path: String,
        /// The directory of provisioned volumes.
        storage: PathBuf,
    },
    /// The path cannot be created.
    #[error("cannot create {}", path.display())]
    Create {
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The links in the path cannot be followed.
    #[error("failed to resolve {path}")]
    Resolve {
        /// The path.
        path: String,
        /// The cause.
        source: io::Error,
    },
    /// The call on the path's file system did not return.
    #[error(transparent)]
    Unresponsive(io::Error),
}

impl PathError {
    pub(super) fn create(path: impl Into<PathBuf>, source: io::Error) -> Self {
        Self::Create { path: path.into(), source }
    }
}

/// Why the files of a volume cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum PayloadError {
    /// A config map or secret does not exist.
    #[error(transparent)]
    ObjectNotFound(#[from] ObjectNotFound),
    /// An item names a key that its object lacks.
    #[error("references non-existent {kind} key: {key}")]
    KeyNotFound {
        /// The object's kind.
        kind: &'static str,
        /// The key.
        key: String,
    },
    /// An item of the downward API is invalid.
    #[error(transparent)]
    DownwardApi(#[from] DownwardApiError),
    /// The pod's files exceed their limit.
    #[error("a pod's files from ConfigMaps, Secrets and its own fields may have {} MiB in all", super::payload::MAX_BYTES >> 20)]
    TooLarge,
    /// An item's path is empty, or leaves the volume.
    #[error("invalid path: {0}")]
    InvalidPath(String),
    /// An item's path could collide with the names that [`super::atomic`] uses.
    #[error("invalid path: must not start with '..': {0}")]
    ReservedPath(String),
}

/// Why there is no token for a service account.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The request failed.
    #[error("failed to fetch token")]
    Request(#[from] ApiError),
    /// The response has no status.
    #[error("failed to fetch token: the response contains no token")]
    EmptyResponse,
}

/// Why the medium of an `emptyDir` cannot be provided.
#[derive(Debug, thiserror::Error)]
pub enum MediumError {
    /// The node does not know the medium.
    #[error("emptyDir medium \"{0}\" is not supported by this node")]
    Unsupported(String),
    /// The pod has no limit for the medium's huge pages.
    #[error("medium {0} needs a resource limit for huge pages of that size")]
    NoLimit(String),
    /// The medium names no page size, and the pod has limits for several.
    #[error("the pod has huge pages of several sizes: name one, as in medium HugePages-2Mi")]
    AmbiguousSize,
}

/// Why a `subPath` cannot be mounted.
#[derive(Debug, thiserror::Error)]
pub enum SubPathError {
    /// The path is absolute, or has a `..`.
    #[error("subPath \"{0}\" must be a relative path without ..")]
    NotRelative(String),
    /// A link in the path leads out of the volume.
    #[error("subPath \"{0}\" leads out of the volume")]
    Escapes(String),
    /// The links in the volume's own path cannot be followed.
    #[error("failed to resolve the volume")]
    ResolveVolume(#[source] io::Error),
    /// The missing directories cannot be created.
    #[error("failed to create subPath \"{part}\"")]
    Create {
        /// The `subPath`.
        part: String,
        /// The cause.
        source: io::Error,
    },
    /// The path does not exist, or its links cannot be followed.
    #[error("failed to prepare subPath \"{part}\"")]
    Resolve {
        /// The `subPath`.
        part: String,
        /// The cause.
        source: io::Error,
    },
    /// The container's copy of the files cannot be written.
    #[error("failed to copy subPath \"{part}\"")]
    Copy {
        /// The `subPath`.
        part: String,
        /// The cause.
        source: io::Error,
    },
    /// The call on the volume's file system did not return.
    #[error(transparent)]
    Unresponsive(io::Error),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_has_the_volume_and_each_cause_once() {
        let full = || io::Error::other("disk full");
        let lost = PathError::ProvisionedLost { path: "/a".into(), storage: "/s".into() };
        let cases: [(SetUpError, &str); 4] = [
            (PayloadError::from(ObjectNotFound::Secret("s".into())).into(), "secret \"s\" not found"),
            (SetUpError::MountTmpfs(full()), "cannot mount a tmpfs: disk full"),
            (ClaimError::from(PathError::create("/a", full())).into(), "cannot create /a: disk full"),
            (
                lost.into(),
                "/a does not exist on this node any more; mount its disk, move the data into /s, or create the \
                 directory to begin with an empty volume; on a server, 'sampan snapshot restore FILE --claim NAMESPACE/NAME' \
                 brings back saved data, and 'sampan volume recreate NAMESPACE/NAME' begins empty",
            ),
        ];
        for (source, cause) in cases {
            let message = sampan_util::error::chain(&VolumeError { volume: "v".into(), source });
            assert_eq!(message, format!("MountVolume.SetUp failed for volume \"v\" : {cause}"));
        }
    }
}
