//! Reservations of values that only one object in the cluster may have at a time: cluster IPs and node ports.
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
    /// The error for a client that requests the value while another object holds it.
    pub refusal: FieldError,
}

/// Allocates values for one object, and tracks those that are known to be taken.
#[derive(Debug, Default)]
pub struct Allocator {
    allocated: BTreeSet<String>,
    taken: BTreeSet<String>,
}

impl Allocator {
    /// Allocates one of `count` values that is not known to be taken, and returns its index; `key` maps an index to its
    /// storage key.
    pub fn pick(&mut self, count: u32, key: impl Fn(u32) -> String) -> Option<u32> {
        if count == 0 {
            return None;
        }
        let start = rand::rng().random_range(..count);
        let mut candidates = (start..count).chain(0..start);
        let found = candidates.find(|number| !self.taken.contains(&key(*number)))?;
        let key = key(found);
        self.taken.insert(key.clone());
        self.allocated.insert(key);
        Some(found)
    }

    /// Records a value that the client requested, so that it is not allocated for the same object.
    pub fn reserve(&mut self, key: String) {
        self.taken.insert(key);
    }

    /// Whether this value was allocated, and not requested by the client.
    pub fn is_allocated(&self, key: &str) -> bool {
        self.allocated.contains(key)
    }

    /// Marks these values as taken, and discards the allocations so far, which have to be repeated.
    pub fn restart(&mut self, taken: impl Iterator<Item = String>) {
        self.taken.extend(taken);
        self.allocated.clear();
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
}
