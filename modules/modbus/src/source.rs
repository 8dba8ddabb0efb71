//! The map's files: reading them when they change, and keeping the last valid ones for the next start.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::PathBuf;
use std::time::SystemTime;

use sampan_guest::mirrored;

use crate::map::{self, Budget, Map};
use crate::settings;

/// The limit of a ConfigMap.
const MAX_BYTES: u64 = 1 << 20;

/// Texts by the names of their files.
type Files = BTreeMap<String, String>;
/// Differs after a change: the node's link to a ConfigMap's version, and the size and time of each file.
type Version = (Option<PathBuf>, Vec<(PathBuf, u64, Option<SystemTime>)>);

pub struct Source {
    path: PathBuf,
    /// The most bytes that loading a map may take.
    memory: u64,
    /// Where the last valid files are kept.
    copy: Option<PathBuf>,
    /// The content of the copy, while it could not be written.
    unsaved: Option<Vec<u8>>,
    seen: Option<Result<Version, String>>,
}

impl Source {
    pub fn from_environment(copy: Option<PathBuf>) -> Result<Self, String> {
        let (path, memory) = (settings::map_path(), settings::map_memory()?);
        Ok(Self { path, memory, copy, unsaved: None, seen: None })
    }

    /// The map or its error, at the first call and after the files have changed.
    pub fn changed(&mut self) -> Option<Result<Map, String>> {
        // A failure was logged at the first attempt.
        let _ = self.save();
        let version = self.version();
        if self.seen.as_ref() == Some(&version) {
            return None;
        }
        let files = version.clone().and_then(|version| read(&version, &Budget::new(self.memory)));
        // The files may be of two versions. The next call reads them again.
        if self.seen.is_some() && self.version() != version {
            return None;
        }
        self.seen = Some(version);
        Some(files.and_then(|files| {
            let map = self.parse(&files)?;
            self.unsaved = self.copy.as_ref().and_then(|_| serde_json::to_vec(&files).ok());
            drop(files);
            if let Err(error) = self.save() {
                log::warn!("failed to save a copy of the map: {error}");
            }
            Ok(map)
        }))
    }

    /// The last valid map of an earlier run.
    pub fn saved(&self) -> Option<Map> {
        let path = self.copy.as_ref()?;
        let bytes = mirrored::read(path).transpose()?;
        match bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(files) => self.parse(&files).ok(),
            Err(error) => {
                log::error!("the last valid map in {} is lost: {error}; mount a valid map", path.display());
                None
            }
        }
    }

    fn parse(&self, files: &Files) -> Result<Map, String> {
        map::parse(files, &|name| std::env::var(name).ok(), &Budget::new(self.memory))
    }

    fn save(&mut self) -> io::Result<()> {
        if let (Some(path), Some(bytes)) = (&self.copy, &self.unsaved) {
            mirrored::write(path, bytes)?;
        }
        self.unsaved = None;
        Ok(())
    }

    fn version(&self) -> Result<Version, String> {
        let list = || -> io::Result<Version> {
            let (mut paths, mut directory) =
                (vec![self.path.clone()], self.path.parent().unwrap_or(&self.path));
            if fs::metadata(&self.path)?.is_dir() {
                directory = &self.path;
                paths = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
                paths.retain(|path| path.extension().is_some_and(|end| end == "conf" || end == "toml"));
                paths.sort();
            }
            let describe = |path| fs::metadata(&path).map(|file| (path, file.len(), file.modified().ok()));
            Ok((
                fs::read_link(directory.join("..data")).ok(),
                paths.into_iter().map(describe).collect::<io::Result<_>>()?,
            ))
        };
        match list() {
            Ok((_, files)) if files.is_empty() => {
                Err(format!("{} has no *.conf or *.toml file", self.path.display()))
            }
            listed => listed.map_err(|error| format!("failed to read {}: {error}", self.path.display())),
        }
    }
}

fn read((_, files): &Version, budget: &Budget) -> Result<Files, String> {
    if files.iter().map(|(_, size, _)| size).sum::<u64>() > MAX_BYTES {
        return Err("the map's files are larger than 1 MiB".into());
    }
    let text = |(path, size, _): &(PathBuf, u64, _)| {
        let mut bytes = Vec::with_capacity(*size as usize);
        let read = File::open(path).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut bytes));
        read.map_err(|error| format!("failed to read {}: {error}", path.display()))?;
        // Most of a generated telegraf.conf is comments.
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let text = map::decode(&bytes, budget).map_err(|error| format!("{name}: {error}"))?;
        Ok((name, text))
    };
    files.iter().map(text).collect()
}
