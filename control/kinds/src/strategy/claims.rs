//! What only one object in the cluster may have at a time: addresses and ports of services.
//!
//! A strategy names what an object claims and draws what the client left open; the registry writes and
//! deletes claims together with their object.

use std::collections::BTreeSet;

use rand::Rng;
use sampan_api::field::FieldError;
use serde_json::Value;

/// Something that one object alone may have.
#[derive(Clone, Debug, PartialEq)]
pub struct Claim {
    /// Its place below `/registry/`: `ranges/nodeports/30080`.
    pub key: String,
    /// The value at that key: the object that has it.
    pub holder: Value,
    /// The error for a client that asks for it when another object has it.
    pub refusal: FieldError,
}

/// What was drawn for an object, and what cannot be.
#[derive(Debug, Default)]
pub struct Draw {
    drawn: BTreeSet<String>,
    taken: BTreeSet<String>,
}

impl Draw {
    /// One of `count` things that is free as far as is known, by its number; `key` names its place.
    pub fn pick(&mut self, count: u32, key: impl Fn(u32) -> String) -> Option<u32> {
        if count == 0 {
            return None;
        }
        let start = rand::rng().random_range(..count);
        let mut candidates = (start..count).chain(0..start);
        let found = candidates.find(|number| !self.taken.contains(&key(*number)))?;
        let key = key(found);
        self.taken.insert(key.clone());
        self.drawn.insert(key);
        Some(found)
    }

    /// Notes that a client asked for something, so that it is not drawn for the same object.
    pub fn reserve(&mut self, key: String) {
        self.taken.insert(key);
    }

    /// Whether this was drawn, and not asked for by the client.
    pub fn drew(&self, key: &str) -> bool {
        self.drawn.contains(key)
    }

    /// Learns what is taken, and forgets what was drawn: it has to be drawn again.
    pub fn restart(&mut self, taken: impl Iterator<Item = String>) {
        self.taken.extend(taken);
        self.drawn.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_drawn_once_and_nothing_that_is_reserved() {
        let key = |number: u32| format!("r/{number}");
        let mut draw = Draw::default();
        draw.reserve(key(3));
        let mut drawn: Vec<u32> = std::iter::from_fn(|| draw.pick(5, key)).collect();
        drawn.sort_unstable();
        assert_eq!(drawn, [0, 1, 2, 4]);
        assert_eq!(draw.pick(0, key), None);
    }
}
