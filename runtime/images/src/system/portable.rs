//! Syncs one file after the other.

use std::fs::{self, File};
use std::io;
use std::path::Path;

pub(super) fn sync_tree(root: &Path) -> io::Result<()> {
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            if kind.is_dir() {
                directories.push(entry.path());
            } else if kind.is_file() {
                rustix::fs::fsync(File::open(entry.path())?)?;
            }
        }
        rustix::fs::fsync(File::open(&directory)?)?;
    }
    // On macOS, `fsync` only hands data to the drive. This also empties the drive's cache, which is slow.
    File::open(root)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_not_followed() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("a/b")).unwrap();
        fs::write(root.path().join("a/b/file"), "x").unwrap();
        for (name, target) in [("a/loop", ".."), ("dangling", "missing")] {
            std::os::unix::fs::symlink(target, root.path().join(name)).unwrap();
        }
        sync_tree(root.path()).unwrap();
        assert!(sync_tree(&root.path().join("missing")).is_err());
    }
}
