//! The steps of loading, for callers that choose and read the files themselves.

use std::path::{Path, PathBuf};

use super::documents;
use super::files::{Loaded, entries, is_manifest};

/// Which files of a directory are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Only those in the directory itself.
    Top,
    /// Also those in its subdirectories. As in kubectl, links to directories are not followed.
    Recursive,
}

/// The YAML and JSON files of a directory, sorted by name, without hidden ones.
pub fn files_in(directory: &Path, depth: Depth) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in entries(directory)? {
        if !entry.is_dir() {
            files.extend(is_manifest(&entry).then_some(entry));
        } else if depth == Depth::Recursive && !entry.is_symlink() {
            files.extend(files_in(&entry, depth)?);
        }
    }
    Ok(files)
}

/// Parses the text of a file. An object with invalid fields is returned both as a manifest and as errors.
pub fn parse(file: &Path, text: &str) -> Loaded {
    let content = documents::read(file, text);
    Loaded { manifests: content.manifests, errors: content.errors, ..Loaded::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_to_a_parent_directory_repeats_no_file() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("inner/a.yaml");
        std::fs::create_dir(root.path().join("inner")).unwrap();
        std::fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink("..", root.path().join("inner/up")).unwrap();
        assert_eq!(files_in(root.path(), Depth::Recursive).unwrap(), [file]);
    }
}
