//! The passphrase that a cluster's snapshots have if the user gives none.
//!
//! It is derived from the key of service account tokens, which all servers share, which stays the same for the cluster's life, and
//! which a restore brings along. So it is stored nowhere, and whoever could derive it owns the cluster already.

use std::path::Path;

use kube::api::{Api, DynamicObject, ListParams, Patch, PatchParams};
use sampan_archive::encrypted::Key;
use sampan_backup::Passphrase;
use sampan_problems::PASSPHRASE_FETCHED;
use sampan_util::{hex, kept};
use serde_json::json;

use super::publish::schedule_kind;
use sampan_base::error::{CommandError, WithContext};

/// The secret of a cluster for its snapshots.
pub struct ClusterSecret(Key);

impl ClusterSecret {
    /// The secret of the server with this data directory.
    pub fn read(data_dir: &Path) -> Result<Self, CommandError> {
        let path = data_dir.join("tls").join(sampan_pki::TOKEN_KEY_FILE);
        let key =
            kept::read_as_kept(&path).and_then(|key| key.ok_or_else(|| std::io::ErrorKind::NotFound.into()));
        let key = key.with_context(|| {
            format!("failed to read {}, from which the passphrase of snapshots is derived", path.display())
        })?;
        // The file's checksum is white space, and not all versions write it.
        Ok(Self(Key::derive(key.trim_ascii(), "snapshots")))
    }

    /// The passphrase.
    #[must_use]
    pub fn passphrase(&self) -> Passphrase {
        Passphrase::of_random(self.derive("passphrase").bytes().first_chunk().copied().unwrap_or_default())
    }

    /// A name for the passphrase that does not reveal it.
    pub(super) fn passphrase_id(&self) -> String {
        hex::encode(self.derive("passphrase id").bytes().split_at(4).0)
    }

    /// The secret from which the keys of shared files are derived.
    pub(super) fn of_shared_files(&self) -> Key {
        self.derive("shared files")
    }

    fn derive(&self, purpose: &str) -> Key {
        Key::derive(self.0.bytes(), purpose)
    }

    /// Records that the owner has the passphrase, which ends the problem that asks for that.
    pub async fn record_fetched(&self, client: kube::Client) -> Result<(), kube::Error> {
        let schedules = Api::<DynamicObject>::all_with(client, &schedule_kind());
        let patch =
            Patch::Merge(json!({"metadata": {"annotations": {PASSPHRASE_FETCHED: self.passphrase_id()}}}));
        for schedule in schedules.list(&ListParams::default()).await? {
            schedules
                .patch(&schedule.metadata.name.unwrap_or_default(), &PatchParams::default(), &patch)
                .await?;
        }
        Ok(())
    }
}
