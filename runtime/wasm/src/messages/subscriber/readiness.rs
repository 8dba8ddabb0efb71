//! Tells the kubelet, the user and the node's other subscribers how a subscriber does.

use std::time::Instant;

use futures::FutureExt as _;

use super::{Done, Subscriber};
use crate::trigger::status::Availability;

/// What was told last, so that only changes are told.
#[derive(Default)]
pub(super) struct Declared {
    is_subscribed: bool,
    is_blocked: bool,
}

impl Subscriber {
    pub(super) fn declare(&mut self, availability: &mut Availability, now: Instant) {
        if self.stop.is_some() {
            // One that only yields its session to a successor stays as ready as it was.
            if self.shared.container().stop.is_cancelled() {
                availability.set_down();
            }
            return;
        }
        let is_subscribed = self.own.is_subscribed();
        let is_blocked = self.inbox.is_blocked(now);
        if is_subscribed && !is_blocked {
            availability.set_up();
        } else {
            availability.set_down();
        }
        if is_blocked && !self.declared.is_blocked {
            let message = format!(
                "a message that fails or takes long holds up all others, because it cannot be stored: {}; correct the \
                 handler, or set SAMPAN_MQTT_DEAD_LETTER_TOPIC",
                self.store_error
            );
            self.shared.report("MessageStoreFailed", &message);
        }
        if is_subscribed != self.declared.is_subscribed {
            self.record_subscription(is_subscribed);
        }
        self.declared = Declared { is_subscribed, is_blocked };
    }

    fn record_subscription(&mut self, is_subscribed: bool) {
        let claim = self.own.claim.clone();
        let settings = &self.shared.settings;
        if !is_subscribed {
            return claim.set_subscribed(None);
        }
        claim.set_subscribed(Some(&settings.broker));
        // The filters of earlier containers have ended, so no later one needs to end them.
        let has_changed = claim.update(|record| {
            record.filters.clone_from(&settings.filters);
            record.is_established = true;
        });
        if has_changed {
            self.spawn(self.shared.clone().save(claim).map(|()| Done::Nothing).boxed());
        }
    }
}
