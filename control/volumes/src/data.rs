//! The calls by which a node reads, copies and replaces the data of its claims.
//!
//! Data is replaced in two steps. First a *copy* is made beside the claim's directory, from that directory or by an
//! upload. Then the copy takes the directory's place, and what was there is kept.

use serde::{Deserialize, Serialize};

/// The name of the call with a [`Task`], below a node's `/sampan/v1/`. The response is an [`Outcome`].
pub const TASK: &str = "claims/task";
/// `POST` with the query `path`: a claim's directory as a stream of `sampan-archive`. 204 if it was never used.
pub const ARCHIVE: &str = "claims/archive";
/// A node of version 0.7 sends revisions of files in that stream only if this parameter is `true`.
pub const REVISIONS: &str = "revisions";
/// `POST` with the query `copy` and `offset`: the next bytes of such a stream, after [`Task::BeginUpload`].
pub const UPLOAD: &str = "claims/upload";

/// The directory in a node's storage directory with a directory for each copy.
pub const COPIES: &str = "sampan-copies";
/// The one with what copies have replaced, under the names of these copies.
pub const REPLACED: &str = "sampan-replaced";
/// The one with unfinished work.
pub const WORK: &str = ".sampan-work";

/// What a node is asked to do. Paths are those of volumes. Each task can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Task {
    /// Checks that the disk has room for a copy of these directories.
    CheckRoom {
        /// The directories.
        paths: Vec<String>,
    },
    /// Copies a directory as it is at one moment. It is [`Outcome::Busy`] if that needs the end of its pods.
    Copy {
        /// The name of the copy.
        copy: String,
        /// The directory.
        path: String,
    },
    /// Begins to receive a copy, in place of any other upload.
    BeginUpload {
        /// The name of the copy.
        copy: String,
        /// The directory that it is to replace.
        path: String,
        /// The names in it.
        entries: u64,
        /// The bytes of its files.
        bytes: u64,
        /// Whether the directory may have data.
        may_replace: bool,
    },
    /// Completes the upload.
    FinishUpload {
        /// The name of the copy.
        copy: String,
    },
    /// Keeps further pods from a directory that is about to be replaced. It is [`Outcome::Busy`] until that has happened.
    Close {
        /// The name of the copy.
        copy: String,
        /// The directory.
        path: String,
    },
    /// Puts a copy in the place of a directory, or closes that while pods use it.
    Replace {
        /// The name of the copy.
        copy: String,
        /// The directory.
        path: String,
    },
    /// Asks whether a copy has been put back, which a restored database may have forgotten.
    Recall {
        /// The name of the copy.
        copy: String,
    },
    /// Removes a copy with all its directories.
    Discard {
        /// The name of the copy.
        copy: String,
    },
    /// Removes a directory of the node's list, unless a pod uses it. The caller checks that no volume names it.
    Remove {
        /// The directory.
        path: String,
    },
    /// Creates an empty directory for a volume that has lost its own.
    Recreate {
        /// The directory.
        path: String,
    },
}

/// What has become of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    /// It is complete.
    Done,
    /// It goes on; the same call asks again.
    Working,
    /// These pods must end first. Others do not get the directory meanwhile.
    Busy(Vec<PodName>),
    /// The copy is in place, and the earlier data is at this path.
    Replaced(String),
    /// The copy has been put back earlier.
    PutBack,
    /// The node does not have the copy.
    NoCopy,
    /// The directory has data, and the task was not allowed to replace it.
    HasData,
    /// It has failed, for this reason.
    Failed(String),
}

/// A pod that uses a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodName {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its UID.
    pub uid: String,
    /// Whether a controller creates it again when it is deleted.
    pub is_replaced: bool,
}

/// The API path of one of these calls.
pub fn call_path(node: &str, call: &str) -> String {
    format!("/api/v1/nodes/{node}/proxy/sampan/v1/{call}")
}
