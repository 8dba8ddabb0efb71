//! Digests of templates, and the UIDs of the objects that a node creates.
//!
//! The servers keep such a UID at adoption, so that the pod goes on running. Half of it is a digest of the other half and
//! of the Delegation's name, so a node cannot choose the UID of an object that exists elsewhere.

use serde::Serialize;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

/// The digest of a value's JSON: 128 bits in hexadecimal digits.
pub(super) fn digest(value: &impl Serialize) -> String {
    let text = serde_json::to_vec(value).unwrap_or_default();
    let mut digits = sampan_util::hex::encode(&Sha256::digest(text));
    digits.truncate(32);
    digits
}

/// A new UID for an object that a node creates under this Delegation.
pub(super) fn new_uid(delegation: &str) -> String {
    let (random, _) = Uuid::new_v4().as_u64_pair();
    uid(delegation, random)
}

/// Whether a UID is from [`new_uid`] for this Delegation.
pub(super) fn is_made_under(delegation: &str, given: &str) -> bool {
    Uuid::parse_str(given).is_ok_and(|parsed| uid(delegation, parsed.as_u64_pair().0) == given)
}

fn uid(delegation: &str, random: u64) -> String {
    let digest = Sha256::new().chain_update(random.to_be_bytes()).chain_update(delegation).finalize();
    let check = digest.iter().take(8).fold(0, |sum, byte| (sum << 8) | u64::from(*byte));
    // The two highest bits are the variant of a UUID.
    let with_variant = (check >> 2) | (1 << 63);
    Uuid::from_u64_pair(random, with_variant).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uid_counts_only_under_its_own_delegation() {
        let made = new_uid("a.node");
        assert_ne!(made, new_uid("a.node"));
        assert!(is_made_under("a.node", &made));
        assert!(!is_made_under("a.other", &made));
        assert!(!is_made_under("a.node", &made.to_uppercase()));
        assert!(!is_made_under("a.node", &Uuid::new_v4().to_string()));
        assert!(!is_made_under("a.node", ""));
    }
}
