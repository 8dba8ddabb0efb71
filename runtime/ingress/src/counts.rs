//! Counts the responses for each ingress by status.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use parking_lot::Mutex;
use sampan_client::ObjectKey;

/// The counts of a node since it started. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Counts(Arc<Mutex<BTreeMap<ObjectKey, BTreeMap<u16, u64>>>>);

impl Counts {
    /// Counts a response. The ingress's key is empty if no rule matched.
    pub(super) fn add(&self, ingress: &ObjectKey, status: StatusCode) {
        let mut held = self.0.lock();
        let counts = match held.get_mut(ingress) {
            Some(counts) => counts,
            None => held.entry(ingress.clone()).or_default(),
        };
        *counts.entry(status.as_u16()).or_default() += 1;
    }

    /// All counts: ingress, status, number.
    pub fn list(&self) -> Vec<(String, u16, u64)> {
        let held = self.0.lock();
        held.iter()
            .flat_map(|(ingress, counts)| {
                counts.iter().map(|(status, count)| (ingress.to_string(), *status, *count))
            })
            .collect()
    }
}
