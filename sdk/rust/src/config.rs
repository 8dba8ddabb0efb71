//! Reads a mounted ConfigMap or Secret, and reads it again when it changes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::host::{self, wasi::config::store};

/// The symbolic link to the folder with all files of the current version; the node replaces it atomically.
const VERSION: &str = "..data";
/// How often reading is tried again if the version changes meanwhile.
const ATTEMPTS: u32 = 10;

/// The present value of a key: the file of that name in `/etc/config`, else the environment variable.
///
/// # Errors
/// When the file cannot be read, or is not UTF-8.
pub fn get(key: &str) -> io::Result<Option<String>> {
    host::require()?;
    store::get(key).map_err(|(store::Error::Upstream(why) | store::Error::Io(why))| io::Error::other(why))
}

/// The values of a mounted ConfigMap or Secret by their keys, all of the same version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    folder: PathBuf,
    values: BTreeMap<String, String>,
}

impl Config {
    /// Reads the ConfigMap or Secret that is mounted at a folder. Values that are not UTF-8 are ignored.
    ///
    /// # Errors
    /// When the folder or a file cannot be read.
    pub fn open(folder: impl Into<PathBuf>) -> io::Result<Self> {
        let folder = folder.into();
        let values = read(&folder)?;
        Ok(Self { folder, values })
    }

    /// The value of a key.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// Reads all values again, and returns whether any of them changed. After an error the old values remain.
    ///
    /// # Errors
    /// As [`Config::open`].
    pub fn refresh(&mut self) -> io::Result<bool> {
        let values = read(&self.folder)?;
        let changed = values != self.values;
        self.values = values;
        Ok(changed)
    }
}

fn read(folder: &Path) -> io::Result<BTreeMap<String, String>> {
    let version = || fs::read_link(folder.join(VERSION)).ok();
    for _ in 0..ATTEMPTS {
        let before = version();
        let values = files(folder);
        // If the version changed, the values may be mixed, or a file may be missing: read again.
        if version() == before {
            return values;
        }
    }
    Err(io::Error::new(ErrorKind::WouldBlock, "the configuration changes all the time"))
}

fn files(folder: &Path) -> io::Result<BTreeMap<String, String>> {
    let mut values = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        if name.starts_with("..") || !fs::metadata(entry.path())?.is_file() {
            continue;
        }
        match fs::read_to_string(entry.path()) {
            Ok(value) => drop(values.insert(name, value)),
            Err(error) if error.kind() == ErrorKind::InvalidData => {}
            Err(error) => return Err(error),
        }
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Writes a version in the same way as a node.
    fn mount(folder: &Path, version: &str, value: &[u8]) {
        let data = folder.join(version);
        fs::create_dir(&data).unwrap();
        fs::write(data.join("greeting"), value).unwrap();
        let new = folder.join("..new");
        symlink(version, &new).unwrap();
        fs::rename(new, folder.join(VERSION)).unwrap();
        let _ = symlink("..data/greeting", folder.join("greeting"));
    }

    #[test]
    fn values_follow_what_is_mounted() {
        let folder = tempfile::tempdir().unwrap();
        mount(folder.path(), "..1", b"Hello");
        let mut config = Config::open(folder.path()).unwrap();
        assert_eq!((config.get("greeting"), config.get("none")), (Some("Hello"), None));
        assert!(!config.refresh().unwrap());
        mount(folder.path(), "..2", b"Ahoy");
        assert!(config.refresh().unwrap());
        assert_eq!(config.get("greeting"), Some("Ahoy"));
        mount(folder.path(), "..3", b"\xff");
        assert!(config.refresh().unwrap() && config.get("greeting").is_none());
        assert!(Config::open(folder.path().join("none")).is_err());
    }
}
