//! A server's files for nodes: encoded parts, compiled code, and the blobs that it has sent, which are the bases of later
//! differences. Any of them can be removed at any time. Everything here blocks.
//!
//! A file is named `<key>-<digest of its content>`, and is checked when it is opened.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use sampan_images::{Digest, durable};
use sampan_util::disk::available_space;
use sampan_util::file::Durability;
use tempfile::NamedTempFile;

use crate::codec;
use crate::wire::Content;

/// The most bytes of the files, and also of the images that were pulled for nodes.
const MAX_BYTES: u64 = 1 << 30;
/// The most files.
const MAX_FILES: usize = 1024;

/// An open file whose content is known.
#[derive(Clone)]
pub(super) struct Entry {
    pub file: Arc<File>,
    pub content: Content,
}

/// See the module.
pub(super) struct Cache {
    pub directory: PathBuf,
    pub tmp: PathBuf,
}

/// How many bytes a cache in `directory` may have, which has `used` now: a quarter of the space that it could fill.
pub(super) fn budget(directory: &Path, used: u64) -> u64 {
    (available_space(directory).unwrap_or(0).saturating_add(used) / 4).min(MAX_BYTES)
}

impl Cache {
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        let cache = Self { directory: root.join("files"), tmp: root.join("tmp") };
        durable::remove(&cache.tmp)?;
        durable::private_directory(&cache.tmp)?;
        durable::private_directory(&cache.directory)?;
        Ok(cache)
    }

    /// The file with a key, unless it is damaged.
    pub(super) fn get(&self, key: &Digest) -> Option<Entry> {
        let prefix = format!("{}-", key.hex());
        let names = durable::names(&self.directory).ok()?;
        let digest = names.iter().find_map(|name| Digest::from_hex(name.to_str()?.strip_prefix(&prefix)?))?;
        let path = self.path(key, &digest);
        let file = File::open(&path).ok()?;
        let Some(content) = codec::content(&file).ok().filter(|content| content.digest == digest) else {
            tracing::warn!(path = %path.display(), "removing a damaged file from the cache for nodes");
            let _ = durable::remove(&path);
            return None;
        };
        // Without this the file is only removed sooner.
        let _ = file.set_modified(SystemTime::now());
        Some(Entry { file: Arc::new(file), content })
    }

    /// The path of a file, which need not exist. A blob's key is its digest.
    pub(super) fn path(&self, key: &Digest, digest: &Digest) -> PathBuf {
        self.directory.join(format!("{}-{}", key.hex(), digest.hex()))
    }

    pub(super) fn draft(&self) -> io::Result<NamedTempFile> {
        NamedTempFile::new_in(&self.tmp)
    }

    /// Stores the file that is at the draft's path now.
    pub(super) fn put(&self, key: &Digest, draft: NamedTempFile) -> io::Result<Entry> {
        let file = File::open(draft.path())?;
        let content = codec::content(&file)?;
        self.trim();
        sampan_util::file::commit(draft.path(), &self.path(key, &content.digest), Durability::Unsynced)?;
        Ok(Entry { file: Arc::new(file), content })
    }

    /// Stores a draft, and makes it available by its digest too, so that it can be a base.
    pub(super) fn put_base(&self, key: &Digest, draft: NamedTempFile) -> io::Result<Entry> {
        let entry = self.put(key, draft)?;
        let digest = entry.content.digest;
        // A symbolic link does not keep the file from being counted and removed. Without it, the next version is sent
        // whole.
        let _ = std::os::unix::fs::symlink(
            format!("{}-{}", key.hex(), digest.hex()),
            self.path(&digest, &digest),
        );
        Ok(entry)
    }

    /// Keeps a blob beyond the removal of its image, if it is on the same file system.
    pub(super) fn link(&self, digest: &Digest, blob: &Path) {
        if fs::hard_link(blob, self.path(digest, digest)).is_ok() {
            self.trim();
        }
    }

    /// Removes the least recently used files beyond the limits. Open ones stay readable.
    pub(super) fn trim(&self) {
        let describe = |name| {
            let path = self.directory.join::<std::ffi::OsString>(name);
            let found = fs::symlink_metadata(&path).ok()?;
            // A blob that an image still has takes no further space.
            Some((found.modified().ok()?, if found.nlink() > 1 { 0 } else { found.len() }, path))
        };
        let mut files: Vec<_> =
            durable::names(&self.directory).unwrap_or_default().into_iter().filter_map(describe).collect();
        files.sort();
        let (mut bytes, mut count) = (files.iter().map(|(_, size, _)| size).sum::<u64>(), files.len());
        let budget = budget(&self.directory, bytes);
        for (_, size, path) in files {
            if (count > MAX_FILES || (bytes > budget && size > 0)) && durable::remove(&path).is_ok() {
                (bytes, count) = (bytes - size, count - 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_files_and_those_beyond_the_limit_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let (cache, key) = (Cache::open(directory.path()).unwrap(), Digest::of(b"key"));
        let draft = cache.draft().unwrap();
        fs::write(draft.path(), "content").unwrap();
        let path = cache.path(&key, &cache.put(&key, draft).unwrap().content.digest);
        // The file is sparse.
        let large = File::create(cache.directory.join("large")).unwrap();
        large.set_len(MAX_BYTES).unwrap();
        large.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        cache.trim();
        assert!(!cache.directory.join("large").exists() && cache.get(&key).is_some());
        fs::write(&path, "Content").unwrap();
        assert!(cache.get(&key).is_none() && !path.exists());
    }
}
