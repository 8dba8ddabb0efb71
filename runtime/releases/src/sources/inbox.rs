//! The files through which `sampan bundle apply` and a server talk, whether the server runs or not:
//!
//! ```text
//! releases/inbox/NAME.json     the bundle that the command offers; the server removes the file when the Release has it
//! releases/inbox/held          the digests of the bundles that snapshots name
//! releases/status/NAME.json    the server's copy of the Release's status
//! ```
//!
//! The bundles themselves are in the machine's store. Everything here blocks.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sampan_api::phases::ReleasePhase;
use sampan_bundle::{Bundle, Contents};
use sampan_images::Digest;
use sampan_util::file;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::machine::write;
use crate::model::package::version_of;
use crate::model::state::{self, ClaimDirectory, KeptData, OfferError, Origin, Permission, Progress, Status};

/// How often a waiting command reads the status.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The inbox in a data directory.
#[derive(Clone)]
pub struct Inbox {
    directory: PathBuf,
}

/// Why the inbox does not take a bundle.
#[derive(Debug, thiserror::Error)]
pub enum InboxError {
    /// No Release can have the bundle's name.
    #[error("invalid bundle name {name:?}: {mistake}")]
    InvalidName {
        /// The bundle's name.
        name: String,
        /// The first rule for DNS labels that it breaks.
        mistake: String,
    },
    /// Its Release would refuse it.
    #[error(transparent)]
    Refused(#[from] OfferError),
}

/// Why an offered bundle is not ready, as the rest of a sentence about its release. Each has the status' message.
#[derive(Debug, thiserror::Error)]
pub enum WaitError {
    /// It was refused before it changed anything.
    #[error("has failed: {0}")]
    Rejected(String),
    /// The previous version is back.
    #[error("has failed: {0}")]
    RolledBack(String),
    /// There is no version to go back to, or the waves have stopped.
    #[error("has failed: {0}")]
    Failed(String),
    /// A workload for which it is not to blame is not ready.
    #[error("is installed, but not ready: {0}")]
    NotReady(String),
}

/// The content of a file in the inbox.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct InboxEntry {
    pub(crate) digest: Digest,
    version: String,
    pub(crate) permission: Permission,
}

impl InboxEntry {
    /// The bundle for the state machine, without its record.
    pub(crate) fn bundle(&self) -> state::Bundle {
        let (version, digest) = (self.version.clone(), self.digest.to_string());
        state::Bundle { version, digest, record: String::new(), origin: Origin::File, refusal: None }
    }

    fn of(bundle: &Bundle, permission: Permission) -> Self {
        Self { digest: bundle.digest, version: version_of(&bundle.contents), permission }
    }
}

fn read<T: DeserializeOwned>(file: &Path) -> Option<T> {
    sampan_util::kept::read_json(file)
}

/// The names of the files `NAME.json` in a directory.
fn names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".json")?.to_owned())).collect()
}

impl Inbox {
    /// The inbox of the server with this data directory.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self { directory: data_dir.join("runtime/releases") }
    }

    pub(crate) fn offers_directory(&self) -> PathBuf {
        self.directory.join("inbox")
    }

    fn offer_file(&self, name: &str) -> PathBuf {
        self.offers_directory().join(format!("{name}.json"))
    }

    fn status_file(&self, name: &str) -> PathBuf {
        self.directory.join("status").join(format!("{name}.json"))
    }

    /// Checks that the bundle's Release would accept it, by what this server last knew.
    ///
    /// # Errors
    /// See [`InboxError`].
    pub fn check(&self, bundle: &Bundle, permission: Permission) -> Result<(), InboxError> {
        self.check_contents(bundle.digest, &bundle.contents, permission)
    }

    /// The same for a bundle that is not stored yet.
    pub(crate) fn check_contents(
        &self,
        digest: Digest,
        contents: &Contents,
        permission: Permission,
    ) -> Result<(), InboxError> {
        let name = &contents.name;
        if let Some(mistake) = sampan_api::names::is_dns1123_label(name).first() {
            return Err(InboxError::InvalidName { name: name.clone(), mistake: mistake.to_string() });
        }
        let waiting = read::<InboxEntry>(&self.offer_file(name));
        let mut status: Status = read(&self.status_file(name)).unwrap_or_default();
        if let Some(waiting) = waiting {
            drop(status.offer(waiting.bundle(), waiting.permission));
        }
        let entry = InboxEntry { digest, version: version_of(contents), permission };
        Ok(status.offer(entry.bundle(), permission)?)
    }

    /// The names of the Releases for which offers wait for the server.
    #[must_use]
    pub fn offered(&self) -> Vec<String> {
        names(&self.offers_directory())
    }

    /// Whether an offer to this Release waits for the server.
    pub(crate) fn has_offer(&self, name: &str) -> bool {
        self.offer_file(name).exists()
    }

    /// What the update to a bundle has to tell, such as the claims that it has kept.
    #[must_use]
    pub fn remarks(&self, bundle: &Bundle) -> Vec<String> {
        let status = read::<Status>(&self.status_file(&bundle.contents.name)).unwrap_or_default();
        let mut lines = status.remarks_on(&bundle.digest.to_string()).to_vec();
        // The rollback before a downgrade belongs to another bundle, and an earlier one may have gone unnoticed.
        for KeptData { directory: ClaimDirectory { claim, node, path }, version } in &status.kept_data {
            if !lines.iter().any(|line| line.contains(path)) {
                lines.push(format!(
                    "The rollback of version {version} has moved data of the claim {claim} to {path} on node {node}"
                ));
            }
        }
        lines
    }

    /// Whether a release with the bundle's name runs, by what this server last knew.
    #[must_use]
    pub fn is_update(&self, bundle: &Bundle) -> bool {
        read::<Status>(&self.status_file(&bundle.contents.name))
            .is_some_and(|status| status.current.is_some())
    }

    /// Offers a bundle of the machine's store to its Release, now or when the server starts.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn offer(&self, bundle: &Bundle, permission: Permission) -> io::Result<()> {
        write(
            &self.offer_file(&bundle.contents.name),
            &sampan_util::kept::to_json(&InboxEntry::of(bundle, permission))?,
        )
    }

    /// Keeps the bundles with these digests in the machine's store, even if no Release needs them.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn hold(&self, digests: &BTreeSet<String>) -> io::Result<()> {
        if digests.is_empty() && self.pinned_bundles().is_empty() {
            return Ok(());
        }
        // A new file in this directory wakes the intake, which removes the other bundles.
        write(&self.offers_directory().join("held"), &sampan_util::kept::to_json(digests)?)
    }

    /// See [`Self::hold`].
    pub(crate) fn pinned_bundles(&self) -> Vec<Digest> {
        read(&self.offers_directory().join("held")).unwrap_or_default()
    }

    /// Waits until an offered bundle is ready, and passes each new state to `report`.
    ///
    /// # Errors
    /// See [`WaitError`].
    pub fn wait(&self, bundle: &Bundle, report: &mut dyn FnMut(&str)) -> Result<(), WaitError> {
        let mut last = String::new();
        while let Some((_, state)) = self.progress(bundle)? {
            if state == last {
                std::thread::sleep(POLL_INTERVAL);
            } else {
                report(&state);
                last = state;
            }
        }
        Ok(())
    }

    /// The phase of an offered bundle, and its description; `None` when it is ready.
    ///
    /// # Errors
    /// See [`WaitError`].
    pub fn progress(&self, bundle: &Bundle) -> Result<Option<(ReleasePhase, String)>, WaitError> {
        let name = &bundle.contents.name;
        if self.has_offer(name) {
            return Ok(Some((ReleasePhase::Pending, "Waiting for the server".to_owned())));
        }
        let status = read::<Status>(&self.status_file(name)).unwrap_or_default();
        let digest = bundle.digest.to_string();
        match status.progress(&digest) {
            Progress::Ready => Ok(None),
            Progress::Failed(why) if status.is_installed(&digest) => Err(WaitError::Failed(why)),
            Progress::Failed(why) if status.has_failed_after_switch(&digest) => {
                Err(WaitError::RolledBack(why))
            }
            Progress::Failed(why) => Err(WaitError::Rejected(why)),
            Progress::Unready(why) => Err(WaitError::NotReady(why)),
            Progress::Pending(state) => {
                Ok(Some((status.phase, state.trim_end_matches([':', ' ']).to_owned())))
            }
        }
    }

    /// The bundles that wait, by their names.
    pub(crate) fn offers(&self) -> Vec<(String, InboxEntry)> {
        let with_content = |name: String| read(&self.offer_file(&name)).map(|offered| (name, offered));
        names(&self.offers_directory()).into_iter().filter_map(with_content).collect()
    }

    /// Removes an offer, unless a later one has replaced it.
    pub(crate) fn take(&self, name: &str, offered: &InboxEntry) -> io::Result<()> {
        let path = self.offer_file(name);
        if read::<InboxEntry>(&path).as_ref() != Some(offered) {
            return Ok(());
        }
        std::fs::remove_file(&path)?;
        file::sync_parent(&path)
    }

    pub(crate) fn write_status(&self, name: &str, status: &Status) -> io::Result<()> {
        write(&self.status_file(name), &sampan_util::kept::to_json(status)?)
    }

    /// Keeps copies of these statuses, and of no others.
    pub(crate) fn write_statuses(&self, statuses: &[(String, Status)]) -> io::Result<()> {
        for name in names(&self.directory.join("status")) {
            if !statuses.iter().any(|(known, _)| *known == name) {
                std::fs::remove_file(self.status_file(&name))?;
            }
        }
        statuses.iter().try_for_each(|(name, status)| self.write_status(name, status))
    }
}
