//! What outlives the broker's starts within its container: the last valid files, and the problems that were reported.

use std::path::PathBuf;

use sampan_guest::problems::{Cause, Problem, Reporter};

use crate::config::Config;
use crate::files::Contents;
use crate::settings::{Loader, Report};

pub struct Edits {
    pub loader: Loader,
    report: Report,
    reporter: Reporter,
    /// The directory in which the copy of the last valid files has yet to be written, and why.
    unstored: Option<(PathBuf, String)>,
}

impl Edits {
    pub fn new(loader: Loader) -> Self {
        Self { loader, report: Report::default(), reporter: Reporter::default(), unstored: None }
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
        for error in report.errors.iter().filter(|error| !self.report.errors.contains(error)) {
            log::error!("{error}");
        }
        self.report = report;
        self.loader.adopt(contents);
        self.store(super::container::data_directory(config));
    }

    /// Notes that the files cannot be loaded at all, so that the running settings stay.
    pub fn refuse(&mut self, error: &str) {
        let error = format!("{error}; the last valid version stays in use");
        log::error!("{error}");
        self.report.errors = vec![error];
    }

    /// Reports the broker's problems together with those of its files.
    pub fn report(&mut self, mut problems: Vec<Problem>) {
        if let Some((directory, _)) = self.unstored.take() {
            self.store(directory);
        }
        problems.extend(self.report.problems());
        // Without a volume there is nothing to lose: the copy would not outlive the pod anyway.
        if let Some((directory, error)) = &self.unstored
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

    fn store(&mut self, directory: PathBuf) {
        let created = if directory.is_dir() { Ok(()) } else { std::fs::create_dir_all(&directory) };
        let stored = created.and_then(|()| self.loader.store(&directory));
        self.unstored = stored.err().map(|error| (directory, error.to_string()));
    }
}
