//! Reservations of values that only one object may have at a time: a cluster IP in the cluster, a node port at a site.
//!
//! A strategy lists an object's reservations and allocates the values that the client left unset; the registry writes
//! and deletes the reservations together with their object.

use std::collections::BTreeSet;

use rand::RngExt;
use sampan_api::field::FieldError;
use serde_json::Value;

/// The range in which no value is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RangeFull {
    /// All ranges of one of the service's address families.
    #[error("failed to allocate a serviceIP: range is full")]
    ClusterIps,
    /// The range of node ports.
    #[error("failed to allocate a nodePort: range is full")]
    NodePorts,
}

/// The reservation of a value for one object.
#[derive(Clone, Debug, PartialEq)]
pub struct Claim {
    /// The storage key below `/registry/`: `ranges/nodeports/30080`.
    pub key: String,
    /// The value at that key: the object that holds the reservation.
    pub holder: Value,
    /// Whether objects of different sites may hold it together.
    pub is_per_site: bool,
    /// The error for a client that requests the value while another object holds it.
    pub refusal: FieldError,
}

/// Allocates values for one object, and tracks those that are known to be taken.
#[derive(Debug, Default)]
pub struct Allocator {
    /// The values that were allocated in this attempt to write the object.
    allocated: BTreeSet<String>,
    /// The values that the client requested in this attempt.
    requested: BTreeSet<String>,
    /// The values that the store had when their range was last listed.
    taken: BTreeSet<String>,
}

impl Allocator {
    /// Begins an attempt to write the object. The previous attempt wrote nothing, so its values are free again.
    pub fn begin_attempt(&mut self) {
        self.allocated.clear();
        self.requested.clear();
    }

    /// Allocates one of `count` values that is not known to be taken, and returns its index; `key` maps an index to its
    /// storage key.
    pub fn pick(&mut self, count: u32, key: impl Fn(u32) -> String) -> Option<u32> {
        if count == 0 {
            return None;
        }
        let start = rand::rng().random_range(..count);
        let mut candidates = (start..count).chain(0..start);
        let found = candidates.find(|number| self.is_free(&key(*number)))?;
        self.allocated.insert(key(found));
        Some(found)
    }

    fn is_free(&self, key: &str) -> bool {
        !self.taken.contains(key) && !self.allocated.contains(key) && !self.requested.contains(key)
    }

    /// Records a value that the client requested, so that it is not allocated for the same object.
    pub fn reserve(&mut self, key: String) {
        self.requested.insert(key);
    }

    /// Whether this value was allocated, and not requested by the client.
    pub fn is_allocated(&self, key: &str) -> bool {
        self.allocated.contains(key)
    }

    /// Records which values of the range with this key prefix are taken. Those of an earlier list may be free by now.
    pub fn set_taken(&mut self, prefix: &str, taken: impl Iterator<Item = String>) {
        self.taken.retain(|key| !key.starts_with(prefix));
        self.taken.extend(taken);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_drawn_once_and_nothing_that_is_reserved() {
        let key = |number: u32| format!("r/{number}");
        let mut draw = Allocator::default();
        draw.reserve(key(3));
        let mut drawn: Vec<u32> = std::iter::from_fn(|| draw.pick(5, key)).collect();
        drawn.sort_unstable();
        assert_eq!(drawn, [0, 1, 2, 4]);
        assert_eq!(draw.pick(0, key), None);
    }

    #[test]
    fn a_value_is_free_again_once_the_store_no_longer_lists_it() {
        let address = |number: u32| format!("addresses/{number}");
        let port = |number: u32| format!("ports/{number}");
        let mut draw = Allocator::default();
        draw.set_taken("ports/", [port(0)].into_iter());
        draw.set_taken("addresses/", [address(0)].into_iter());
        draw.set_taken("addresses/", [address(1)].into_iter());
        assert_eq!(draw.pick(2, address), Some(0));
        assert_eq!(draw.pick(2, address), None);
        assert_eq!(draw.pick(1, port), None);
    }
}
