//! Brings the store of bundles to this version's format.

use std::path::Path;
use std::time::Duration;

use sampan_upgrade::Directory;
use sampan_util::error::chain;

/// How often the journal of upgrades is read while an upgrade is on trial.
const TRIAL_CHECK: Duration = Duration::from_secs(5);

/// Encrypts the manifests of stored bundles in the background, once no rollback can bring back a version that could not read them.
pub(crate) fn migrate(data_dir: &Path) {
    let (upgrades, store) = (Directory::new(data_dir), sampan_releases::store(data_dir));
    sampan_util::spawn(async move {
        while upgrades.held_level().is_some() {
            tokio::time::sleep(TRIAL_CHECK).await;
        }
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || store.encrypt_stored_manifests()).await {
            tracing::warn!(
                error = chain(&error),
                "failed to encrypt the manifests of stored bundles; the next start tries again"
            );
        }
    });
}
