//! Keeps the binaries on the disk in step with the journal: which one is at the installed path, and which one runs commands.

use std::io;
use std::path::Path;

use crate::directory::Directory;
use crate::journal::Journal;
use crate::launch::{Launched, log};
use crate::staging::{Staging, installed_stamp};

/// The files of a service.
pub(crate) struct Installation<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) launched: &'a Launched,
    pub(crate) staging: Staging,
    /// Reads the level of the service's database, if it has one.
    pub(crate) stored_level: &'a dyn Fn() -> Option<u16>,
}

impl Installation<'_> {
    /// Puts a confirmed binary without a way back at the installed path, and ends the redirect to it.
    pub(crate) fn install(&self, journal: &mut Journal, binary: &Path) -> io::Result<()> {
        // If this process is killed before the journal is written, the next start finds the installed binary replaced.
        let installed = self.staging.install(binary).map(|()| journal.redirect = None);
        self.save(journal);
        installed
    }

    /// Puts the previous binary at the installed path, in place of a still older one.
    pub(crate) fn keep_previous(&self, journal: &mut Journal) {
        if let Some(redirect) = journal.redirect.as_mut().filter(|redirect| redirect.stamp.is_none())
            && let Some(previous) = redirect.fallback.as_ref().map(|fallback| fallback.sha256.clone())
            && (previous == redirect.installed
                || self.staging.locate(&previous).is_some_and(|path| self.staging.install(&path).is_ok()))
        {
            redirect.installed = previous;
            if self.staging.is_beside(&redirect.sha256) {
                redirect.stamp = installed_stamp(self.launched.installed());
            }
        }
        self.save(journal);
    }

    /// Writes the journal if it has changed, and directs commands to the binary that runs the service.
    pub(crate) fn save(&self, journal: &Journal) {
        if self.directory.journal() != *journal
            && let Err(error) = self.directory.write(journal)
        {
            log(&format!("failed to write the journal of upgrades: {error}"));
        }
        let redirect = journal.redirect.as_ref();
        let target = redirect.and_then(|redirect| Some((redirect.running(), redirect.stamp.as_deref()?)));
        if let Err(error) = self.staging.direct_commands(target) {
            log(&format!("failed to direct commands to the running version: {error}"));
        }
    }
}
