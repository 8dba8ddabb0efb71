//! Chooses a bridge's client ID at the remote broker, for a file without `remote_clientid`. Pure.
//!
//! Mosquitto puts the host's name into it, so that one file serves many sites. A pod's name changes, so here the ID belongs
//! to the log. It is stored as the user of the bridge's session.

use sha2::{Digest as _, Sha256};

use super::state::Session;

/// Every broker accepts 23 letters and digits, of which the hash takes 12.
const NAME_LENGTH: usize = 11;
const HASH_BYTES: usize = 6;

/// The generated ID of a bridge, or `None` if it uses its name. `stored` is its session in the log, and `salt` that of a
/// log which outlives the pod.
///
/// A bridge that the log has keeps its ID, and so its session at the remote broker. No ID is generated for a log that ends
/// with the pod, because each pod would leave another session there.
pub fn generated(name: &str, stored: Option<&Session>, salt: Option<u64>) -> Option<String> {
    if let Some(session) = stored {
        return session.user.clone();
    }
    // With a hash, the ID is the same after a start that could not store it. The salt itself must stay secret.
    let hash = Sha256::new().chain_update(salt?.to_le_bytes()).chain_update(name).finalize();
    let mut id: String = name.chars().filter(char::is_ascii_alphanumeric).take(NAME_LENGTH).collect();
    id.extend(hash.iter().take(HASH_BYTES).map(|byte| format!("{byte:02x}")));
    Some(id)
}
