//! When a rejected update is checked again. Pure.

use std::time::Duration;

use jiff::Timestamp;
use sampan_util::backoff::exponential;

use super::Status;

/// After this time a rejected update is checked again: the cluster may have changed.
pub(super) const REJECTION_TTL: Duration = Duration::from_secs(600);
/// At a site, where each check costs traffic, that time doubles up to this one.
const MAX_REJECTION_TTL: Duration = Duration::from_secs(4 * 3600);

impl Status {
    /// Forgets the rejections that are old, or belong to another spec.
    pub(super) fn expire_rejections(&mut self, generation: i64, now: Timestamp) {
        if std::mem::replace(&mut self.observed_generation, generation) != generation {
            (self.rejected, self.rechecks) = (Vec::new(), None);
        }
        // Another check would displace the site's update to the good version.
        if self.site.is_some() && self.next.is_some() && !self.is_overdue() {
            return;
        }
        let (before, rechecks) = (self.rejected.len(), self.rechecks.unwrap_or_default());
        let ttl = exponential(REJECTION_TTL, MAX_REJECTION_TTL, rechecks);
        // A bundle without a record would only be rejected again.
        let refused = self.available.as_ref().filter(|available| available.refusal.is_some());
        self.rejected.retain(|rejected| {
            refused.is_some_and(|refused| refused.digest == rejected.digest)
                || now.duration_since(rejected.time).unsigned_abs() < ttl
        });
        if self.site.is_some() && self.rejected.len() < before {
            self.rechecks = Some(rechecks.saturating_add(1));
        }
    }
}
