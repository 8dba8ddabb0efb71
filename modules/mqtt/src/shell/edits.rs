//! What outlives the broker's starts within its container: the last valid files, and the problems that were reported.

use std::time::Instant;

use sampan_guest::problems::{Problem, Reporter};

use crate::broker::Losses;
use crate::config::Config;
use crate::files::Contents;
use crate::settings::{Loader, Report};

pub struct Edits {
    pub loader: Loader,
    /// What the former broker has left to the next.
    pub losses: Losses,
    report: Report,
    reporter: Reporter,
}

impl Edits {
    pub fn new(loader: Loader) -> Self {
        Self { loader, losses: Losses::default(), report: Report::default(), reporter: Reporter::default() }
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
        self.loader.adopt(contents, &super::container::data_directory(config), Instant::now());
    }

    /// Notes that the files cannot be loaded at all, so that the running settings stay.
    pub fn refuse(&mut self, error: &str) {
        let error = format!("{error}; the last valid version stays in use");
        log::error!("{error}");
        self.report.errors = vec![error];
    }

    /// Reports the broker's problems together with those of its files.
    pub fn report(&mut self, mut problems: Vec<Problem>, now: Instant) {
        problems.extend(self.report.problems());
        problems.extend(self.loader.check_copy(now));
        self.reporter.set(problems);
    }
}
