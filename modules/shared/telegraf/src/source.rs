//! An image's files: reading them when they change, and keeping the last valid ones for the next start.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub use sampan_files::CHECK_INTERVAL;
use sampan_files::{Backup, Entry, MAX_BYTES, Policy, Stamp};
use sampan_guest::problems::{Cause, Problem};

use crate::config::{self, Budget, Files, Variables};
use crate::{Image, settings};

/// JSON takes up to six bytes for one of the files.
const MAX_COPY_BYTES: u64 = 8 * MAX_BYTES;

type Parser<T> = Box<dyn Fn(&Files, Variables<'_>, &Budget) -> Result<T, String>>;

/// The mounted files, and what an image makes of them.
pub struct Source<T> {
    image: Image,
    parser: Parser<T>,
    find_mistake: fn(&T) -> Option<String>,
    path: PathBuf,
    /// The most bytes that loading the files may take.
    memory: u64,
    /// Where the last valid files are kept.
    backup: Option<Backup>,
    /// The content of the copy, while it could not be written.
    unsaved: Option<Vec<u8>>,
    seen: Option<Result<Stamp, String>>,
    /// What is wrong with the mounted files.
    error: Option<String>,
    has_valid_version: bool,
    /// What `find_mistake` says about the version in use.
    mistake: Option<String>,
}

impl<T> Source<T> {
    /// Follows the files that the image's variables name. The last valid ones are kept in the directory `data`, with
    /// their variables not replaced. Files count as valid if `parser` takes them.
    pub fn from_environment(
        image: Image,
        data: Option<&Path>,
        parser: impl Fn(&Files, Variables<'_>, &Budget) -> Result<T, String> + 'static,
    ) -> Result<Self, String> {
        let path =
            settings::variable(&image.variable(image.document)).unwrap_or_else(|| "/etc/config".into());
        let policy =
            Policy { subject: image.document, retry_pause: Duration::ZERO, max_bytes: MAX_COPY_BYTES };
        Ok(Self {
            image,
            parser: Box::new(parser),
            find_mistake: |_| None,
            path: path.into(),
            memory: settings::size(&image.memory_variable())?.unwrap_or(settings::LOAD_MEMORY),
            backup: data.map(|data| Backup::new(data.join(format!("last-{}.json", image.document)), policy)),
            unsaved: None,
            seen: None,
            error: None,
            has_valid_version: false,
            mistake: None,
        })
    }

    /// Names the mistakes with which files work in part. Such files replace no valid version, since readings would be lost.
    /// Without a valid version they run, with a [problem](Self::problem) that stops no Release.
    pub fn tolerating(self, find_mistake: fn(&T) -> Option<String>) -> Self {
        Self { find_mistake, ..self }
    }

    /// What the image starts with: the mounted files if they are valid, and otherwise the last valid ones of an earlier
    /// run. After an error, [`Source::edited`] still takes up the next edit.
    pub fn first(&mut self) -> Result<T, String> {
        let document = self.image.document;
        let error = match self.changed() {
            Some(Ok(parsed)) => return Ok(parsed),
            Some(Err(error)) => error,
            None => return Err(format!("failed to read the {document}")),
        };
        let Some(saved) = self.saved() else {
            let message = format!("invalid {document}: {error}");
            self.error = Some(error);
            return Err(message);
        };
        self.has_valid_version = true;
        self.mistake = (self.find_mistake)(&saved);
        self.reject(error);
        Ok(saved)
    }

    /// The new version after a valid edit. An invalid one is logged, and is the [`Source::problem`] until the next edit.
    pub fn edited(&mut self) -> Option<T> {
        self.changed()?.map_err(|error| self.reject(error)).ok()
    }

    /// Reports the mounted files as invalid, until the next edit.
    pub fn reject(&mut self, error: String) {
        log::error!("{}", self.describe(&error));
        self.error = Some(error);
    }

    /// What is wrong with the mounted files, with the file and the line.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// `InvalidConfiguration` for the mounted files, or else `StorageFull` while the copy of the valid ones is missing.
    pub fn problem(&self) -> Option<Problem> {
        if let Some(error) = self.error() {
            return Some(Problem::new("InvalidConfiguration", Cause::Settings, self.describe(error)));
        }
        if let Some(mistake) = &self.mistake {
            let message = format!("the {} runs without a part: {mistake}", self.image.document);
            return Some(Problem::new("InvalidConfiguration", Cause::Other, message));
        }
        self.backup.as_ref()?.write_problem()
    }

    fn describe(&self, error: &str) -> String {
        let consequence = if self.has_valid_version { "; the last valid one keeps running" } else { "" };
        format!("invalid {}{consequence}: {error}", self.image.document)
    }

    /// The result of parsing, at the first call and after the files have changed.
    fn changed(&mut self) -> Option<Result<T, String>> {
        self.save();
        let stamp = self.stamp();
        if self.seen.as_ref() == Some(&stamp) {
            return None;
        }
        let files = stamp.as_ref().map_err(String::clone).and_then(|stamp| self.read(stamp));
        // The files may be of two versions. The next call reads them again.
        if self.seen.is_some() && self.stamp() != stamp {
            return None;
        }
        self.seen = Some(stamp);
        Some(files.and_then(|files| {
            let parsed = self.parse(&files)?;
            match (self.find_mistake)(&parsed) {
                Some(mistake) if self.has_version_without_mistake() => return Err(mistake),
                mistake => self.mistake = mistake,
            }
            self.error = None;
            self.has_valid_version = true;
            self.unsaved = self.backup.as_ref().and_then(|_| serde_json::to_vec(&files).ok());
            drop(files);
            self.save();
            Ok(parsed)
        }))
    }

    fn has_version_without_mistake(&mut self) -> bool {
        if self.has_valid_version {
            return self.mistake.is_none();
        }
        self.saved().is_some_and(|saved| (self.find_mistake)(&saved).is_none())
    }

    /// The last valid version of an earlier run.
    fn saved(&mut self) -> Option<T> {
        let files =
            self.backup.as_mut()?.read(|bytes| serde_json::from_slice(&bytes).ok(), Instant::now())?;
        self.parse(&files).ok()
    }

    fn budget(&self) -> Budget {
        Budget::new(self.image, self.memory)
    }

    fn parse(&self, files: &Files) -> Result<T, String> {
        (self.parser)(files, &|name| std::env::var(name).ok(), &self.budget())
    }

    fn save(&mut self) {
        if let Some(backup) = &mut self.backup {
            self.unsaved.take_if(|bytes| backup.write(bytes, Instant::now()));
        }
    }

    fn stamp(&self) -> Result<Stamp, String> {
        let is_wanted =
            |name: &str| Path::new(name).extension().is_some_and(|end| end == "conf" || end == "toml");
        match Stamp::read(&self.path, is_wanted) {
            Ok(stamp) if stamp.files.is_empty() => {
                Err(format!("{} has no *.conf or *.toml file", self.path.display()))
            }
            read => read.map_err(|error| format!("failed to read {}: {error}", self.path.display())),
        }
    }

    fn read(&self, stamp: &Stamp) -> Result<Files, String> {
        if stamp.bytes() > MAX_BYTES {
            return Err("the files are larger than 1 MiB".into());
        }
        let budget = self.budget();
        let text = |Entry { name, path, .. }: &Entry| {
            let bytes = sampan_files::read(path);
            let bytes = bytes.map_err(|error| format!("failed to read {}: {error}", path.display()))?;
            // Most of a generated telegraf.conf is comments.
            let text = config::decode(&bytes, &budget).map_err(|error| format!("{name}: {error}"))?;
            Ok((name.clone(), text))
        };
        stamp.files.iter().map(text).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A source whose only valid text is `valid = true`.
    fn source(file: &Path, data: &Path) -> Source<()> {
        let mut source = Source::from_environment(crate::image::EXAMPLE, Some(data), |files, _, _| {
            let is_valid = files.iter().all(|(_, text)| text.contains("valid = true"));
            is_valid.then_some(()).ok_or_else(|| "a typo".to_owned())
        })
        .unwrap();
        source.path = file.to_owned();
        source
    }

    #[test]
    fn a_copy_that_cannot_be_saved_is_a_problem_until_it_is_and_then_serves_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a.conf");
        let data = directory.path().join("data");
        let reason = |source: &Source<()>| source.problem().map(|problem| (problem.reason, problem.cause));
        fs::write(&file, "valid = true\n").unwrap();
        fs::write(&data, "no directory").unwrap();
        let mut running = source(&file, &data);
        running.first().unwrap();
        assert_eq!(reason(&running), Some(("StorageFull".into(), Cause::Other)));

        fs::remove_file(&data).unwrap();
        assert_eq!(running.edited(), None);
        assert_eq!(reason(&running), None);

        fs::write(&file, "valid = treu\n").unwrap();
        let mut restarted = source(&file, &data);
        restarted.first().unwrap();
        assert_eq!(reason(&restarted), Some(("InvalidConfiguration".into(), Cause::Settings)));
    }

    #[test]
    fn the_copy_of_a_released_version_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let copy = directory.path().join(format!("last-{}.json", crate::image::EXAMPLE.document));
        fs::write(copy, r#"{"a.conf":"valid = true\n"}"#).unwrap();
        source(&directory.path().join("missing.conf"), directory.path()).first().unwrap();
    }

    #[test]
    fn a_tolerated_mistake_stops_no_files_that_had_it_and_refuses_an_edit_that_brings_it() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a.conf");
        let start = |text: &str| {
            fs::write(&file, text).unwrap();
            let read = |files: &Files, _: Variables<'_>, _: &Budget| Ok(files["a.conf"].trim().to_owned());
            let source = Source::from_environment(crate::image::EXAMPLE, Some(directory.path()), read);
            let mut source = source.unwrap().tolerating(|text| text.contains("typo").then(|| text.clone()));
            source.path.clone_from(&file);
            (source.first().unwrap(), source)
        };
        for (text, running, cause) in [
            ("typo = 1", "typo = 1", Some(Cause::Other)),
            ("typo = 2", "typo = 2", Some(Cause::Other)),
            ("type = 3", "type = 3", None),
            ("typo = 4", "type = 3", Some(Cause::Settings)),
        ] {
            let (version, source) = start(text);
            assert_eq!((version.as_str(), source.problem().map(|problem| problem.cause)), (running, cause));
        }
        let (_, mut source) = start("type = 5");
        fs::write(&file, "typo = 66").unwrap();
        assert_eq!((source.edited(), source.error()), (None, Some("typo = 66")));
    }
}
