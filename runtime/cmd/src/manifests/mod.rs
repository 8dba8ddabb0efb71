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

use sampan_util::text;
use serde_json::Value;

use crate::error::{CommandError, Doing};

pub(crate) use apply::{Applier, Outcome, Refusal, Target};
pub(crate) use documents::{Manifest, Mistake, without_empty_documents};
pub(crate) use files::load;
pub(crate) use folder::{FOLDER, Folder};
pub(crate) use notes::{Applied, Notes, superfluous, union};
pub(crate) use order::sort;

/// Reads a configuration file with one document.
pub(crate) fn load_one(file: &std::path::Path) -> Result<Value, CommandError> {
    let bytes = std::fs::read(file).doing(|| format!("{} cannot be read", file.display()))?;
    let document = text::decode(&bytes).and_then(|text| documents::read_one(&text));
    document.map_err(|what| CommandError::new(format!("{}: {what}", file.display())))
}

/// An error with all mistakes, a line each.
#[allow(clippy::print_stderr, reason = "the command line's own voice")]
pub(crate) fn report(mistakes: &[Mistake]) -> CommandError {
    mistakes.iter().for_each(|mistake| eprintln!("{mistake}"));
    CommandError::new(match mistakes.len() {
        1 => "there is an error in the manifests".to_owned(),
        count => format!("there are {count} errors in the manifests"),
    })
}

impl Manifest {
    /// The object's kind.
    pub(crate) fn kind(&self) -> &str {
        self.object.get("kind").and_then(Value::as_str).unwrap_or_default()
    }

    /// Whether this is the custom resource definition of the other object's kind, which must exist first.
    pub(crate) fn defines(&self, other: &Self) -> bool {
        let text = |object: &Value, pointer: &str| {
            object.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
        };
        let version = text(&other.object, "/apiVersion");
        self.kind() == "CustomResourceDefinition"
            && text(&self.object, "/spec/names/kind") == other.kind()
            && version.split_once('/').is_some_and(|(group, _)| group == text(&self.object, "/spec/group"))
    }

    /// An error about the object that was found after parsing.
    pub(crate) fn mistake(&self, what: impl Into<String>) -> Mistake {
        Mistake { place: self.place.clone(), what: what.into() }
    }
}
