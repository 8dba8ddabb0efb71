//! Manifests: parsed, validated, sorted, and applied as `kubectl apply` does.
//!
//! Used by `sampan dev PATH`, and for the data directory's folder `manifests`.

mod apply;
mod documents;
mod files;
mod folder;
mod notes;
mod order;
mod outline;

use serde_json::Value;

pub use apply::{Applier, Outcome, Refusal, Target};
pub use documents::{Manifest, Mistake, Place, read_one, without_empty_documents};
pub use files::load;
pub use folder::{FOLDER, Folder};
pub use notes::{Applied, Notes, superfluous, union};
pub use order::sort;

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
    pub fn mistake(&self, what: impl Into<String>) -> Mistake {
        Mistake { place: self.place.clone(), what: what.into() }
    }
}
