//! The steps of loading, for callers that choose and read the files themselves.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use sampan_resources::{Budget, Consumer};
use sampan_util::{bounded, text};

use super::files::{Loaded, entries, is_manifest};

/// The largest file of manifests, in bytes.
pub const MAX_FILE: u64 = 64 << 20;

/// Which files of a directory are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Only those in the directory itself.
    Top,
    /// Also those in its subdirectories. As in kubectl, links to directories are not followed.
    Recursive,
}

/// The YAML and JSON files of a directory, sorted by name, without hidden ones.
pub fn files_in(directory: &Path, depth: Depth) -> io::Result<Vec<PathBuf>> {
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

/// The text of a file of manifests, in any editor's encoding.
///
/// # Errors
/// Those of the file, and when it has more than [`MAX_FILE`] bytes or the machine cannot spare the memory.
pub fn read_file(path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    read_text(file, size, &Budget::default())
}

/// The same for a stream, such as standard input.
///
/// # Errors
/// See [`read_file`].
pub fn read_stream(stream: impl Read) -> io::Result<String> {
    read_text(stream, 0, &Budget::default())
}

/// Reads in steps that double, each with a lease. `size` is what is known to come.
fn read_text(mut stream: impl Read, size: u64, budget: &Budget) -> io::Result<String> {
    /// Decoding copies the text, and again if its lines end with `\r\n`.
    const COPIES: u64 = 3;
    let (mut bytes, mut leases, mut step) = (Vec::new(), Vec::new(), size.saturating_add(1).max(4096));
    while size.max(bytes.len() as u64) <= MAX_FILE {
        leases.push(budget.try_acquire(Consumer::Files, COPIES * step)?);
        let part = bounded::read_to_end((&mut stream).take(step), step)?;
        let is_last = (part.len() as u64) < step;
        bytes.extend(part);
        if is_last {
            return text::decode(&bytes).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why));
        }
        step = (bytes.len() as u64).min((MAX_FILE + 1).saturating_sub(bytes.len() as u64));
    }
    Err(bounded::too_large(MAX_FILE))
}

/// Parses the text of a file. An object with invalid fields is returned both as a manifest and as errors.
pub fn parse(file: &Path, text: &str) -> Loaded {
    let mut loaded = Loaded::default();
    if let Some(content) = loaded.parse(file, text, &Budget::default()) {
        (loaded.manifests, loaded.errors) = (content.manifests, content.errors);
    }
    loaded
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

    #[test]
    fn a_stream_is_read_up_to_the_limit_and_the_budget() {
        let read = |length, size, budget| {
            let text = read_text(io::repeat(b'a').take(length), size, &Budget::new(budget, Default::default));
            text.map(|text| text.len() as u64).map_err(|error| error.kind())
        };
        assert_eq!(read(100_000, 0, 8 << 20), Ok(100_000));
        assert_eq!(read(8192, 0, 8 << 20), Ok(8192));
        assert_eq!(read(4 << 20, 4 << 20, 8 << 20), Err(io::ErrorKind::OutOfMemory));
        assert_eq!(read(0, MAX_FILE + 1, 8 << 20), Err(io::ErrorKind::FileTooLarge));
        assert_eq!(read(u64::MAX, MAX_FILE, 1 << 30), Err(io::ErrorKind::FileTooLarge));
    }

    #[test]
    fn a_short_text_that_expands_beyond_the_budget_is_an_error_of_its_file() {
        let level = |n: usize| format!("  a{n}: &a{n} [{}]\n", vec![format!("*a{}", n - 1); 10].join(", "));
        let parse = |levels: usize| {
            let aliases: String = (1..=levels).map(level).collect();
            let text = format!(
                "apiVersion: a/v1\nkind: A\nmetadata: {{name: a}}\nspec:\n  a0: &a0 {{b: c}}\n{aliases}"
            );
            let mut loaded = Loaded::default();
            let content = loaded.parse(Path::new("a.yaml"), &text, &Budget::new(8 << 20, Default::default));
            content.map(|content| content.manifests.len()).ok_or_else(|| loaded.errors[0].to_string())
        };
        assert_eq!(parse(2), Ok(1));
        for levels in [5, 40] {
            assert!(parse(levels).unwrap_err().starts_with("a.yaml: the objects need about "), "{levels}");
        }
    }
}
