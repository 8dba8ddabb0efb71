//! Brings the subscriptions of a session to the wanted ones. Pure.
//!
//! Obsolete filters end only after the broker has granted the new ones, so that no message falls between the two.

use std::collections::{BTreeMap, BTreeSet};

use super::identity::is_shared;
use crate::mqtt::FIRST_PUBLISH_ID;

/// A packet to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Subscribe(String),
    Unsubscribe(String),
}

/// See the module's description.
#[derive(Default)]
pub(super) struct Subscriptions {
    wanted: Vec<String>,
    /// The wanted filters that the broker has not granted.
    unconfirmed: BTreeSet<String>,
    /// The other filters that the session may have.
    obsolete: BTreeSet<String>,
    /// The filters that were requested on this connection and need no further request yet.
    requested: BTreeSet<String>,
    /// The requests without a response, by their identifiers.
    pending: BTreeMap<u16, Request>,
    last_id: u16,
}

impl Subscriptions {
    /// `known`: the filters that the session may have.
    pub(super) fn new(wanted: &[String], known: &[String]) -> Self {
        Self {
            wanted: wanted.to_vec(),
            unconfirmed: wanted.iter().cloned().collect(),
            obsolete: known.iter().filter(|filter| !wanted.contains(filter)).cloned().collect(),
            ..Self::default()
        }
    }

    /// A connection has resumed the session. Mosquitto does not keep shared subscriptions in it. The others are not
    /// requested again, which would bring their retained messages again.
    pub(super) fn resumed(&mut self) {
        self.unconfirmed.extend(self.wanted.iter().filter(|filter| is_shared(filter)).cloned());
        self.requested.clear();
        self.pending.clear();
    }

    /// A connection has a new session.
    pub(super) fn reset(&mut self) {
        *self = Self::new(&self.wanted, &[]);
    }

    /// No filter is wanted any more.
    pub(super) fn leave(&mut self) {
        self.obsolete.extend(std::mem::take(&mut self.wanted));
        self.unconfirmed.clear();
        self.requested.clear();
    }

    /// Makes the refused subscriptions due again.
    pub(super) fn retry(&mut self) {
        self.requested.clear();
    }

    /// Whether the session has the wanted filters, and no others.
    pub(super) fn is_settled(&self) -> bool {
        self.unconfirmed.is_empty() && self.obsolete.is_empty()
    }

    /// The next request to send, with its identifier.
    pub(super) fn next_request(&mut self) -> Option<(u16, Request)> {
        let is_due = |filter: &&String| !self.requested.contains(*filter);
        let (filter, request): (_, fn(String) -> Request) = if self.unconfirmed.is_empty() {
            (self.obsolete.iter().find(is_due)?.clone(), Request::Unsubscribe)
        } else {
            (self.unconfirmed.iter().find(is_due)?.clone(), Request::Subscribe)
        };
        self.requested.insert(filter.clone());
        self.last_id = self.last_id % (FIRST_PUBLISH_ID - 1) + 1;
        let request = request(filter);
        self.pending.insert(self.last_id, request.clone());
        Some((self.last_id, request))
    }

    /// Takes the broker's refusal of a subscription; returns its filter.
    pub(super) fn refused(&mut self, id: u16) -> Option<String> {
        let (Request::Subscribe(filter) | Request::Unsubscribe(filter)) = self.pending.remove(&id)?;
        Some(filter)
    }

    /// Takes any other response.
    pub(super) fn confirmed(&mut self, id: u16) {
        match self.pending.remove(&id) {
            Some(Request::Subscribe(filter)) => self.unconfirmed.remove(&filter),
            Some(Request::Unsubscribe(filter)) => self.obsolete.remove(&filter),
            None => false,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Grants the requests that are due now.
    fn round(subscriptions: &mut Subscriptions) -> Vec<String> {
        let requests: Vec<_> = std::iter::from_fn(|| subscriptions.next_request()).collect();
        requests.iter().for_each(|(id, _)| subscriptions.confirmed(*id));
        let show = |(_, request)| match request {
            Request::Subscribe(filter) => format!("+{filter}"),
            Request::Unsubscribe(filter) => format!("-{filter}"),
        };
        requests.into_iter().map(show).collect()
    }

    #[test]
    fn an_obsolete_filter_ends_after_the_new_one_is_granted() {
        let mut subscriptions = Subscriptions::new(&["new".into()], &["old".into(), "new".into()]);
        let (id, _) = subscriptions.next_request().unwrap();
        assert_eq!(subscriptions.refused(id).as_deref(), Some("new"));
        assert_eq!(round(&mut subscriptions), [""; 0]);
        subscriptions.retry();
        assert_eq!(round(&mut subscriptions), ["+new"]);
        assert!(!subscriptions.is_settled());
        assert_eq!(round(&mut subscriptions), ["-old"]);
        assert!(subscriptions.is_settled());
    }

    #[test]
    fn a_resumed_session_gets_only_its_shared_subscriptions_again() {
        let mut subscriptions = Subscriptions::new(&["$share/g/a".into(), "b".into()], &[]);
        round(&mut subscriptions);
        subscriptions.resumed();
        assert_eq!(round(&mut subscriptions), ["+$share/g/a"]);
        subscriptions.reset();
        assert_eq!(round(&mut subscriptions), ["+$share/g/a", "+b"]);
        subscriptions.leave();
        assert_eq!(round(&mut subscriptions), ["-$share/g/a", "-b"]);
    }
}
