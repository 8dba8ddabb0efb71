//! The passphrase that a cluster's snapshots have if the user gives none.
//!
//! It is derived from the key of service account tokens, which all servers share, which stays the same for the cluster's life, and
//! which a restore brings along. So it is stored nowhere, and whoever could derive it owns the cluster already.

use std::path::Path;

use sampan_archive::encrypted::Key;
use sampan_backup::Passphrase;
use sampan_util::{hex, kept};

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
}
