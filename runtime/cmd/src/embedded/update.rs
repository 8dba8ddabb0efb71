//! The progress of a bundle that the program has applied.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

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

/// An update that the server carries out. It goes on if this is dropped, and after a restart.
pub struct Update {
    offer: Arc<(Inbox, Bundle)>,
    last_step: Option<String>,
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
            let step = read.map_err(|error| Error::Operation(error.into()))?.map_err(|why| {
                Error::Operation(format!("the release {} {why}", self.offer.1.contents.name).into())
            })?;
            if step.is_none() || step != self.last_step {
                self.last_step.clone_from(&step);
                return Ok(step);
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
