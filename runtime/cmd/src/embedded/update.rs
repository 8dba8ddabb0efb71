//! The progress of a bundle that the program has applied.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use sampan_api::phases::ReleasePhase;
use sampan_base::error::WithContext as _;
use sampan_bundle::Bundle;
use sampan_releases::{Inbox, Permission};
use tokio_util::sync::CancellationToken;

use super::error::Error;

const POLL: Duration = Duration::from_millis(200);

/// Which bundles may replace the running one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum UpdateRule {
    /// Only a newer one.
    #[default]
    Newer,
    /// Also an older one, as with `--allow-downgrade`.
    AllowDowngrade,
    /// Also one that has failed before, as with `--force`.
    Force,
}

/// How far an update is. The manual's page on Releases describes the steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UpdatePhase {
    /// It has not begun, or waits for its window or for a pod that holds it.
    Waiting,
    /// The images are stored and compiled, and the objects are checked.
    Preparing,
    /// The data is copied and migrated, and the objects are applied.
    Applying,
    /// The new version must get ready.
    Verifying,
    /// The previous version comes back.
    RollingBack,
}

impl UpdatePhase {
    fn of(phase: ReleasePhase) -> Self {
        match phase {
            ReleasePhase::Fetching | ReleasePhase::Preparing | ReleasePhase::Checking => Self::Preparing,
            ReleasePhase::Applying | ReleasePhase::RollingOut => Self::Applying,
            ReleasePhase::Verifying | ReleasePhase::Pruning => Self::Verifying,
            ReleasePhase::RollingBack | ReleasePhase::Restoring => Self::RollingBack,
            _ => Self::Waiting,
        }
    }
}

/// An update that the server carries out. It goes on if this is dropped, and after a restart.
pub struct Update {
    offer: Arc<(Inbox, Bundle)>,
    last_step: Option<(ReleasePhase, String)>,
    ended: CancellationToken,
}

impl UpdateRule {
    pub(super) fn permission(self) -> Permission {
        match self {
            Self::Newer => Permission::Newer,
            Self::AllowDowngrade => Permission::AnyVersion,
            Self::Force => Permission::Any,
        }
    }
}

impl Update {
    pub(super) fn new(inbox: Inbox, bundle: Bundle, ended: CancellationToken) -> Self {
        Self { offer: Arc::new((inbox, bundle)), last_step: None, ended }
    }

    /// The phase of the step that [`Self::next_step`] has returned last.
    #[must_use]
    pub fn phase(&self) -> UpdatePhase {
        self.last_step.as_ref().map_or(UpdatePhase::Waiting, |(phase, _)| UpdatePhase::of(*phase))
    }

    /// What the update has to tell once it has ended, such as the claims that it has kept.
    #[must_use]
    pub fn remarks(&self) -> Vec<String> {
        self.offer.0.remarks(&self.offer.1)
    }

    /// Waits for the next step, and returns its description; `None` when the new version runs and is ready. Safe to cancel.
    ///
    /// # Errors
    /// [`Error::Operation`] if the update was rejected or rolled back, or is not ready; [`Error::Ended`] if the server has
    /// stopped.
    pub async fn next_step(&mut self) -> Result<Option<String>, Error> {
        loop {
            let offer = self.offer.clone();
            let read = tokio::task::spawn_blocking(move || offer.0.progress(&offer.1)).await;
            let step = read.map_err(Error::operation)?;
            let step = step.with_context(|| format!("the release {}", self.offer.1.contents.name));
            let Some(step) = step.map_err(Error::operation)? else { return Ok(None) };
            if self.last_step.as_ref() != Some(&step) {
                return Ok(Some(self.last_step.insert(step).1.clone()));
            }
            if self.ended.run_until_cancelled(tokio::time::sleep(POLL)).await.is_none() {
                return Err(Error::Ended("the update goes on at the next start".into()));
            }
        }
    }
}

impl fmt::Debug for Update {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.offer.1.contents.name;
        f.debug_struct("Update")
            .field("name", name)
            .field("last_step", &self.last_step)
            .finish_non_exhaustive()
    }
}
