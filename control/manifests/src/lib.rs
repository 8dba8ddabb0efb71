//! Manifests: parsed, validated, sorted, and applied as `kubectl apply` does.
//!
//! Used by `sampan dev PATH`, by releases, and for the data directory's subdirectory `manifests`.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod apply;
mod directory;
mod documents;
mod duplicates;
mod files;
mod footprint;
mod images;
pub mod inspect;
mod inventory;
mod order;
mod outline;
mod prune;
pub mod random;
mod retry;
mod sources;

use serde_json::Value;

pub use apply::{
    Applier, ApplyError, DryRun, LAST_APPLIED, Outcome, Target, changed_keys, has_generated_keys, warning,
};
pub use directory::{DIRECTORY, DirectorySync};
pub use documents::{Location, Manifest, ManifestError, read_one, without_empty_documents};
pub use duplicates::duplicates;
pub use files::{Loaded, load};
pub use footprint::ManifestFootprint;
pub use images::{container_images, visit_image_volumes};
pub use inventory::{Applied, Inventory, superfluous, union};
pub use order::{rank, sort};
pub use outline::escape_like_go;
pub use prune::{DataDeletion, Protection, Pruned, holds_data, is_kept};
pub use retry::send_patiently;
pub use sources::{Depth, MAX_FILE, files_in, parse, read_file, read_stream};

impl Manifest {
    /// The object's kind.
    pub fn kind(&self) -> &str {
        self.object.get("kind").and_then(Value::as_str).unwrap_or_default()
    }

    /// Whether this is the custom resource definition of the other object's kind, which must exist first.
    pub fn defines(&self, other: &Self) -> bool {
        let text = |object: &Value, pointer: &str| {
            object.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
        };
        let version = text(&other.object, "/apiVersion");
        self.kind() == "CustomResourceDefinition"
            && text(&self.object, "/spec/names/kind") == other.kind()
            && version.split_once('/').is_some_and(|(group, _)| group == text(&self.object, "/spec/group"))
    }

    /// An error about the object that was found after parsing.
    pub fn error(&self, what: impl Into<String>) -> ManifestError {
        ManifestError { location: self.location.clone(), what: what.into() }
    }
}
