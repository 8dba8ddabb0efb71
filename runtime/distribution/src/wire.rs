//! The messages on a stream. They are encoded with postcard, so variants are only ever appended.

use sampan_engine::artifact::Target;
use sampan_images::{Digest, ImageDescription, ImageKind, Scope};
use serde::{Deserialize, Serialize};

use crate::Error;

/// A request. A stream begins with `Image`, `File` or `Code`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Looks up an image, and opens its parts.
    Image { name: String, kind: ImageKind, scope: Scope },
    /// Opens a file, as the part with that digest.
    File(Digest),
    /// Compiles a module, and opens the code as the part with the module's digest.
    Code(CodeRequest),
    /// Selects a part for reading, as a difference from `base` if the server has that.
    Select { part: Digest, base: Option<Possession> },
    /// Reads from the selected part. The response is that many bytes, without a frame.
    Read { offset: u64, length: u32 },
    /// The server has received an upload.
    Received,
}

/// A module that the client cannot afford to compile.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CodeRequest {
    pub module: Possession,
    pub flavor: sampan_images::Flavor,
    /// The names of the client's images with this module.
    pub images: Vec<String>,
    pub target: Target,
}

/// A file that the client has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Possession {
    pub digest: Digest,
    /// See [`crate::codec::proof`].
    pub proof: Digest,
}

/// A response.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The response takes longer; with the numbers of compiled functions and of all, or zeros.
    Working { done: u64, total: u64 },
    /// The request failed.
    Failed(Error),
    /// The image, if there is one. `is_complete`: whether all servers were searched.
    Image { image: Option<ImageDescription>, is_complete: bool },
    /// The file or the code can be selected.
    Ready,
    /// The server lacks the module. The roles change: the client responds with `Selected`, and serves reads until
    /// `Received`.
    Upload,
    /// The part can be read.
    Selected(Transfer),
}

/// The digest and the length of some bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    pub digest: Digest,
    pub size: u64,
}

/// A part, and the bytes that are sent for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transfer {
    pub decoded: Content,
    pub encoded: Content,
    pub encoding: Encoding,
}

/// How a part is encoded; see [`crate::codec`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Encoding {
    Plain,
    Compressed,
    Difference,
}
