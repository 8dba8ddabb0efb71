//! Takes over what pods that are gone have left: their stored messages, and those that the broker keeps in their
//! sessions. One orphan at a time is unsubscribed, emptied and ended, so that it no longer takes a share of a group.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use sampan_mqtt_delivery::inbox::Origin;

use super::{Done, Subscriber};
use crate::messages::channel::Channel;
use crate::messages::sessions::Claim;
use crate::messages::shared::blocking;

/// The pause after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// After so many failures in a row, an orphan is left to the next container.
const MAX_FAILURES: u32 = 3;

/// The state of a subscriber's adoptions.
#[derive(Default)]
pub(super) struct Adoption {
    /// The orphan's session.
    pub channel: Option<Channel>,
    /// Whether an orphan's stored messages are being moved.
    is_moving: bool,
    /// The PINGREQ on the own connection that shows that the broker has not ended it for the orphan's.
    ping: Option<u64>,
    /// When to look for an orphan; `None` until something changes.
    look_at: Option<Instant>,
    has_looked: bool,
    failures: u32,
    /// The client IDs of the orphans that it has given up.
    skipped: Vec<String>,
}

impl Adoption {
    /// A session may have become an orphan.
    pub(super) fn look_again(&mut self) {
        if self.failures == 0 || self.look_at.is_none() {
            self.look_at = Some(Instant::now());
        }
    }

    pub(super) fn next_time(&self, now: Instant) -> Option<Instant> {
        let channel = self.channel.as_ref().and_then(|channel| channel.next_time(now, true));
        channel.into_iter().chain(self.look_at.filter(|at| *at > now)).min()
    }
}

impl Subscriber {
    pub(super) fn advance_adoption(&mut self, now: Instant) {
        let Some(orphan) = &mut self.adoption.channel else { return self.look_for_orphan(now) };
        if !orphan.is_open() {
            return;
        }
        let Some(link) = self.own.link() else { return };
        let ping = *self.adoption.ping.get_or_insert_with(|| link.ping());
        if !link.has_answered(ping) {
            return;
        }
        orphan.request_filters(now);
        if !self.inbox.owes(Origin::Adopted)
            && orphan.is_drained(now)
            && let Some(orphan) = self.take_orphan()
        {
            self.adoption.failures = 0;
            self.spawn(orphan.end().map(|()| Done::Nothing).boxed());
        }
    }

    fn look_for_orphan(&mut self, now: Instant) {
        let adoption = &mut self.adoption;
        let is_due = !adoption.has_looked || adoption.look_at.is_some_and(|at| at <= now);
        if !is_due || adoption.is_moving || self.stop.is_some() || !self.own.is_subscribed() {
            return;
        }
        adoption.has_looked = true;
        // After a start of the node, a session becomes an orphan only when its pod has had time to return.
        adoption.look_at = Some(self.shared.sessions.grace_ends()).filter(|at| *at > now);
        let Some(claim) = self.own.claim.adopt(&adoption.skipped) else { return };
        adoption.is_moving = true;
        let shared = self.shared.clone();
        let spool = self.spool.clone();
        let orphan = claim.clone();
        let moved = blocking(move || {
            let (files, result) = spool.take_over(&orphan);
            Ok((shared.inspect(&spool, files), result))
        });
        let moved = moved.map(|moved| moved.unwrap_or_else(|error| (Vec::new(), Err(error))));
        self.spawn(moved.map(|(restored, result)| Done::TakenOver(claim, restored, result)).boxed());
    }

    /// Goes on with an orphan's session after its stored messages.
    pub(super) fn taken_over(&mut self, claim: Arc<Claim>, result: io::Result<()>) {
        self.adoption.is_moving = false;
        if self.stop.is_some() {
            return;
        }
        let Some(record) = claim.record() else { return };
        if let Err(error) = result {
            return self
                .count_failure(record.client_id, &format!("failed to move its stored messages: {error}"));
        }
        let is_reachable = record.broker == self.shared.settings.broker.to_string();
        if is_reachable && !record.filters.is_empty() && record.client_id != self.own.session.client_id {
            self.adoption.channel = Some(Channel::new(self.shared.clone(), claim, &[]));
            return;
        }
        if !is_reachable && record.is_established {
            let id = &record.client_id;
            let broker = &record.broker;
            self.shared.report(
                "SessionLeft",
                &format!("the session {id:?} of an earlier pod stays at the MQTT broker {broker}"),
            );
        }
        self.spawn(blocking(move || claim.end()).map(|_| Done::Nothing).boxed());
    }

    fn take_orphan(&mut self) -> Option<Channel> {
        let orphan = self.adoption.channel.take()?;
        self.inbox.disconnected(Origin::Adopted);
        self.inbox.session_ended(Origin::Adopted);
        self.adoption.ping = None;
        Some(orphan)
    }

    /// Leaves the orphan as it is, because its pod has returned or this one stops.
    pub(super) fn abandon_adoption(&mut self) {
        if let Some(orphan) = self.take_orphan() {
            self.spawn(orphan.close(None).map(|()| Done::Nothing).boxed());
        }
    }

    /// Ends the adoption in progress, to be tried again.
    pub(super) fn fail_adoption(&mut self, why: &str) {
        if let Some(orphan) = self.take_orphan() {
            self.count_failure(orphan.session.client_id.clone(), why);
        }
    }

    fn count_failure(&mut self, client_id: String, why: &str) {
        let adoption = &mut self.adoption;
        adoption.failures += 1;
        adoption.look_at = Some(Instant::now() + RETRY_AFTER);
        if adoption.failures >= MAX_FAILURES {
            let message = format!(
                "the MQTT session {client_id:?} of an earlier pod cannot be taken over, and keeps its messages and its \
                 share until it expires: {why}"
            );
            self.shared.report("SessionLeft", &message);
            adoption.failures = 0;
            adoption.skipped.push(client_id);
        }
    }
}
