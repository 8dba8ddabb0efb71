//! Reads mounted files, and notices when they change.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// How often the files should be checked: WASI cannot watch a directory.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The limit of a ConfigMap.
pub const MAX_BYTES: u64 = 1 << 20;

/// What differs after an edit. Files are of one version if their stamp is the same before and after they are read.
#[derive(Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The directory with the current version of a ConfigMap. The node replaces the link to it atomically.
    version: Option<PathBuf>,
    /// In the order of their names.
    pub files: Vec<Entry>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Entry {
    pub name: String,
    pub path: PathBuf,
    /// `None` for what is no regular file, such as a link without a target.
    pub size: Option<u64>,
    modified: Option<SystemTime>,
}

impl Stamp {
    /// The stamp of a file, or of the files of a directory whose names are wanted.
    pub fn read(path: &Path, is_wanted: fn(&str) -> bool) -> io::Result<Self> {
        let version_in = |directory: &Path| fs::read_link(directory.join("..data")).ok();
        let metadata = fs::metadata(path)?;
        if !metadata.is_dir() {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let files = vec![Entry::new(name, path.to_owned(), Some(metadata))];
            return Ok(Self { version: path.parent().and_then(version_in), files });
        }
        let mut files: Vec<Entry> = Vec::new();
        for entry in fs::read_dir(path)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if !is_wanted(&name) {
                continue;
            }
            let file = path.join(&name);
            let metadata = fs::metadata(&file).ok();
            if !metadata.as_ref().is_some_and(fs::Metadata::is_dir) {
                // A sort would add kilobytes to each module.
                let index = files.partition_point(|other| other.name < name);
                files.insert(index, Entry::new(name, file, metadata));
            }
        }
        Ok(Self { version: version_in(path), files })
    }

    /// The size of all files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().filter_map(|file| file.size).sum()
    }
}

impl Entry {
    fn new(name: String, path: PathBuf, metadata: Option<fs::Metadata>) -> Self {
        let file = metadata.filter(fs::Metadata::is_file);
        let size = file.as_ref().map(fs::Metadata::len);
        Self { name, path, size, modified: file.and_then(|file| file.modified().ok()) }
    }
}

/// The content of a file of at most [`MAX_BYTES`].
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = Vec::with_capacity(file.metadata()?.len().min(MAX_BYTES + 1) as usize);
    file.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(io::Error::other("the file is larger than 1 MiB"));
    }
    Ok(bytes)
}
