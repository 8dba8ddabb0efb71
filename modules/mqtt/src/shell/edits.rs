//! What outlives the broker's starts within its container: the last valid files, and the problems that were reported.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use sampan_guest::problems::{Cause, Problem, Reporter};

use crate::broker::Losses;
use crate::config::Config;
use crate::files::Contents;
use crate::settings::{Loader, Report};

/// The time between two attempts to write the copy, each of which may wear the flash of a full volume.
const STORE_PAUSE: Duration = Duration::from_mins(5);

pub struct Edits {
    pub loader: Loader,
    /// What the former broker has left to the next.
    pub losses: Losses,
    report: Report,
    reporter: Reporter,
    unstored: Option<Unstored>,
}

/// A copy of the last valid files that has yet to be written.
struct Unstored {
    directory: PathBuf,
    error: String,
    retry_at: Instant,
}

impl Edits {
    pub fn new(loader: Loader) -> Self {
        Self {
            loader,
            losses: Losses::default(),
            report: Report::default(),
            reporter: Reporter::default(),
            unstored: None,
        }
    }

    /// Notes that settings are in use: logs what is new in their report, and keeps their files.
    pub fn adopt(&mut self, config: &Config, report: Report, contents: Contents) {
        let mut logged: Vec<_> = self.report.warnings.iter().collect();
        for warning in &report.warnings {
            if !logged.contains(&warning) {
                log::warn!("{warning}");
                logged.push(warning);
            }
        }
        for error in report.errors.iter().chain(&report.faults) {
            if !self.report.errors.contains(error) && !self.report.faults.contains(error) {
                log::error!("{error}");
            }
        }
        self.report = report;
        self.loader.adopt(contents);
        self.store(super::container::data_directory(config), Instant::now());
    }

    /// Notes that the files cannot be loaded at all, so that the running settings stay.
    pub fn refuse(&mut self, error: &str) {
        let error = format!("{error}; the last valid version stays in use");
        log::error!("{error}");
        self.report.errors = vec![error];
    }

    /// Reports the broker's problems together with those of its files.
    pub fn report(&mut self, mut problems: Vec<Problem>, now: Instant) {
        if let Some(unstored) = self.unstored.take_if(|unstored| unstored.retry_at <= now) {
            self.store(unstored.directory, now);
        }
        problems.extend(self.report.problems());
        // Without a volume there is nothing to lose: the copy would not outlive the pod anyway.
        if let Some(Unstored { directory, error, .. }) = &self.unstored
            && directory.as_os_str() != super::container::TEMPORARY_DIRECTORY
        {
            let message = format!(
                "failed to keep a copy of the valid configuration in {}: {error}; enlarge or repair that volume",
                directory.display()
            );
            problems.push(Problem::new("StorageFull", Cause::Other, message));
        }
        self.reporter.set(problems);
    }

    fn store(&mut self, directory: PathBuf, now: Instant) {
        let created = if directory.is_dir() { Ok(()) } else { std::fs::create_dir_all(&directory) };
        let stored = created.and_then(|()| self.loader.store(&directory));
        let retry_at = now + STORE_PAUSE;
        self.unstored = stored.err().map(|error| Unstored { directory, error: error.to_string(), retry_at });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Source;

    #[test]
    fn a_copy_that_cannot_be_written_is_tried_again_only_after_a_pause() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let source = Source::from_arguments(&["-c".into(), data.display().to_string()]).unwrap();
        let mut edits = Edits::new(Loader::new(source, |_| Ok(()), data.clone(), &[]));
        let start = Instant::now();
        std::fs::write(&data, "no directory").unwrap();
        edits.store(data.clone(), start);
        std::fs::remove_file(&data).unwrap();
        edits.report(Vec::new(), start + Duration::from_secs(10));
        assert!(!data.exists());
        edits.report(Vec::new(), start + STORE_PAUSE);
        assert!(data.join("last-valid").exists());
    }
}
