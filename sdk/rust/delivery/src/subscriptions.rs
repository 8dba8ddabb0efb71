//! Brings the subscriptions of a session to the wanted ones, through refusals and new connections. Times are durations
//! since the client's start.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use sampan_mqtt_wire::server::code;
use sampan_mqtt_wire::{Capabilities, Qos};

/// The pause before a refused request is repeated: the broker's access rules may be corrected at any time.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// Which filters are requested again when a connection resumes the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resubscribe {
    /// All, so that each connection brings their retained messages.
    All,
    /// Only the shared ones, which Mosquitto does not keep in a session, and which have no retained messages.
    Shared,
}

/// What a session should do with a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wish {
    /// Subscribe to it.
    Subscribe(Qos),
    /// End it now.
    Unsubscribe,
    /// End it once the broker has granted all subscriptions, so that no message falls between an old filter and a new one.
    Retire,
}

/// What is due for a filter.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Send a SUBSCRIBE with this identifier, or without a quality of service an UNSUBSCRIBE.
    Send(u16, String, Option<Qos>),
    /// Report that the broker lacks a feature that the filter needs. It would close the connection at a request.
    Unsupported(String, &'static str),
}

/// What the broker has done with a filter.
#[derive(Debug, PartialEq, Eq)]
pub enum Response {
    /// It has subscribed it.
    Granted(String),
    /// It has refused the request. `is_repeated` if it has done so before on this connection.
    #[allow(missing_docs, reason = "the variant explains them")]
    Refused { filter: String, is_repeated: bool },
    /// The filter is forgotten.
    Ended,
}

/// The filters of one session.
pub struct Subscriptions {
    resubscribe: Resubscribe,
    /// The packet identifiers that the shell leaves to subscriptions.
    ids: RangeInclusive<u16>,
    last_id: u16,
    filters: BTreeMap<String, Filter>,
}

struct Filter {
    wish: Wish,
    state: State,
    is_refused: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Due(Duration),
    Requested(u16),
    Granted,
    /// It waits for another connection.
    Unsupported,
}

impl Filter {
    fn new(wish: Wish) -> Self {
        Self { wish, state: State::Due(Duration::ZERO), is_refused: false }
    }

    fn qos(&self) -> Option<Qos> {
        match self.wish {
            Wish::Subscribe(qos) => Some(qos),
            Wish::Unsubscribe | Wish::Retire => None,
        }
    }
}

impl Subscriptions {
    /// A session without filters, whose requests use these packet identifiers.
    pub fn new(resubscribe: Resubscribe, ids: RangeInclusive<u16>) -> Self {
        Self { resubscribe, last_id: *ids.end(), ids, filters: BTreeMap::new() }
    }

    /// Makes a request for a filter due, also if it was requested before.
    pub fn set(&mut self, filter: &str, wish: Wish) {
        self.filters.insert(filter.to_owned(), Filter::new(wish));
    }

    /// Makes the end of all filters due.
    pub fn retire_all(&mut self) {
        for filter in self.filters.values_mut() {
            *filter = Filter::new(Wish::Retire);
        }
    }

    /// Takes a new connection, which has resumed the session or begun a new one.
    pub fn connected(&mut self, is_resumed: bool) {
        if !is_resumed {
            self.filters.retain(|_, filter| filter.qos().is_some());
        }
        for (name, filter) in &mut self.filters {
            let is_trusted = is_resumed && self.resubscribe == Resubscribe::Shared && !is_shared(name);
            if !is_trusted || filter.state != State::Granted {
                *filter = Filter::new(filter.wish);
            }
        }
    }

    /// Whether any subscription is wanted.
    pub fn has_wanted(&self) -> bool {
        self.filters.values().any(|filter| filter.qos().is_some())
    }

    /// Whether the session has the wanted filters, and no others.
    pub fn is_settled(&self) -> bool {
        self.filters.values().all(|filter| filter.state == State::Granted)
    }

    /// Whether the broker has refused the last request for a filter, or cannot serve it.
    pub fn is_refused(&self, filter: &str) -> bool {
        self.filters.get(filter).is_some_and(|filter| filter.is_refused)
    }

    /// When a refused request is repeated.
    pub fn next_time(&self) -> Option<Duration> {
        let retry_time = |filter: &Filter| match filter.state {
            State::Due(time) if filter.is_refused => Some(time),
            _ => None,
        };
        self.filters.values().filter_map(retry_time).min()
    }

    /// The next thing to do on an open connection.
    pub fn next_step(&mut self, broker: &Capabilities, now: Duration) -> Option<Step> {
        // A session cannot have a filter that the broker does not support.
        self.filters.retain(|name, filter| filter.qos().is_some() || lacking(broker, name).is_none());
        let may_retire =
            self.filters.values().all(|filter| filter.qos().is_none() || filter.state == State::Granted);
        let (name, filter) = self.filters.iter_mut().find(|(_, filter)| {
            let is_due = matches!(filter.state, State::Due(time) if time <= now);
            is_due && (filter.wish != Wish::Retire || may_retire)
        })?;
        if let Some(feature) = lacking(broker, name) {
            filter.state = State::Unsupported;
            filter.is_refused = true;
            return Some(Step::Unsupported(name.clone(), feature));
        }
        self.last_id = if self.last_id < *self.ids.end() { self.last_id + 1 } else { *self.ids.start() };
        filter.state = State::Requested(self.last_id);
        Some(Step::Send(self.last_id, name.clone(), filter.qos()))
    }

    /// Takes a SUBACK or an UNSUBACK. `None` if a later wish has replaced its request.
    pub fn respond(&mut self, id: u16, reason: u8, now: Duration) -> Option<Response> {
        let (name, filter) =
            self.filters.iter_mut().find(|(_, filter)| filter.state == State::Requested(id))?;
        let name = name.clone();
        // A retired filter is given up even if the broker keeps it, or else the session would never be settled.
        if reason >= code::UNSPECIFIED_ERROR && filter.wish != Wish::Retire {
            let is_repeated = filter.is_refused;
            filter.is_refused = true;
            filter.state = State::Due(now + RETRY_AFTER);
            return Some(Response::Refused { filter: name, is_repeated });
        }
        if filter.qos().is_none() {
            self.filters.remove(&name);
            return Some(Response::Ended);
        }
        filter.is_refused = false;
        filter.state = State::Granted;
        Some(Response::Granted(name))
    }
}

/// Whether a filter is that of a shared subscription, in the syntax of MQTT 5 or of some brokers before it.
pub fn is_shared(filter: &str) -> bool {
    filter.starts_with("$share/") || filter.starts_with("$queue/")
}

/// The feature that a filter needs and the broker has not.
fn lacking(broker: &Capabilities, filter: &str) -> Option<&'static str> {
    if !broker.shared_subscriptions && filter.starts_with("$share/") {
        Some("shared subscriptions")
    } else if !broker.wildcards && filter.contains(['+', '#']) {
        Some("wildcards")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WANTED: Wish = Wish::Subscribe(Qos::AtLeastOnce);

    /// Responds with a reason code to the requests that are due, and lists them.
    fn round(subscriptions: &mut Subscriptions, reason: u8, now: Duration) -> String {
        let steps: Vec<_> =
            std::iter::from_fn(|| subscriptions.next_step(&Capabilities::default(), now)).collect();
        let mut requests = Vec::new();
        for step in steps {
            let Step::Send(id, filter, qos) = step else { panic!("{step:?}") };
            subscriptions.respond(id, reason, now).unwrap();
            requests.push(format!("{}{filter}", if qos.is_some() { '+' } else { '-' }));
        }
        requests.join(" ")
    }

    #[test]
    fn a_retired_filter_ends_after_the_new_one_is_granted_and_a_refusal_is_not_final() {
        let mut subscriptions = Subscriptions::new(Resubscribe::Shared, 1..=9);
        subscriptions.set("old", Wish::Retire);
        subscriptions.set("new", WANTED);
        assert_eq!(round(&mut subscriptions, 0x87, Duration::ZERO), "+new");
        assert!(subscriptions.is_refused("new"));
        subscriptions.set("other", Wish::Unsubscribe);
        assert_eq!(round(&mut subscriptions, 0, Duration::ZERO), "-other");
        assert_eq!(subscriptions.next_time(), Some(RETRY_AFTER));
        assert_eq!(round(&mut subscriptions, 1, RETRY_AFTER), "+new");
        assert!(!subscriptions.is_settled());
        assert_eq!(round(&mut subscriptions, 0, RETRY_AFTER), "-old");
        assert!(subscriptions.is_settled() && !subscriptions.is_refused("new"));
    }

    #[test]
    fn the_policy_says_what_a_resumed_session_requests_again() {
        for (policy, again) in [(Resubscribe::Shared, "+$share/g/a"), (Resubscribe::All, "+$share/g/a +b")] {
            let mut subscriptions = Subscriptions::new(policy, 1..=2);
            subscriptions.set("$share/g/a", WANTED);
            subscriptions.set("b", WANTED);
            round(&mut subscriptions, 1, Duration::ZERO);
            subscriptions.connected(true);
            assert_eq!(round(&mut subscriptions, 1, Duration::ZERO), again);
            subscriptions.connected(false);
            assert_eq!(round(&mut subscriptions, 1, Duration::ZERO), "+$share/g/a +b");
            subscriptions.retire_all();
            assert_eq!(round(&mut subscriptions, 0, Duration::ZERO), "-$share/g/a -b");
        }
    }
}
