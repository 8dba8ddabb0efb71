//! Decides what a server does about a lost key that has no copy in the store. A sole server continues with a new one; one
//! of several servers cannot, because the others would not accept it.

use std::path::Path;

use sampan_join::{Joined, MachineKey};
use sampan_pki::TOKEN_KEY_FILE;

use sampan_base::error::{CommandError, WithContext};

/// The machine's identity in its cluster, if it has one. A server whose key is lost gets a new one; a store with other
/// members then refuses to open.
pub(super) fn joined(data_dir: &Path) -> Result<Option<Joined>, CommandError> {
    let tls = &data_dir.join("tls");
    let unusable = || "this machine's keys cannot be used".to_owned();
    // Agents have no database, and their keys must not be touched.
    if tls.exists() && data_dir.join("db/state.redb").exists() {
        MachineKey::load_or_replace(tls).with_context(unusable)?;
    }
    sampan_join::joined(tls).with_context(unusable)
}

/// The state of the key that signs service account tokens, before a missing one is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenKey {
    /// It is intact, or this is the first start.
    Intact,
    /// It is missing or damaged.
    Lost,
}

impl TokenKey {
    pub(super) fn find(tls: &Path) -> Self {
        let is_lost = sampan_join::joined_name(tls).is_some() && !sampan_pki::has_token_key(tls);
        if is_lost { Self::Lost } else { Self::Intact }
    }

    /// Refuses a new key in a cluster of several servers, and removes it, so that the next start is refused too. Just after
    /// its start, a store that has other members may report 0 `servers`.
    pub(super) fn check(self, tls: &Path, servers: usize) -> Result<(), CommandError> {
        if self == Self::Intact || servers == 1 {
            return Ok(());
        }
        let path = tls.join(TOKEN_KEY_FILE);
        for file in [sampan_util::kept::copy_of(&path), path.clone()].iter().filter(|file| file.exists()) {
            std::fs::remove_file(file).with_context(|| format!("{} cannot be removed", file.display()))?;
        }
        Err(CommandError::new(format!(
            "{} is missing or damaged, and all servers need the same one; copy it from another server",
            path.display()
        )))
    }
}
