//! What outlasts a connection: the messages in both directions, and the subscriptions. It turns the broker's packets
//! into events and bytes to send; it has no socket and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use super::inbox::Inbox;
use super::sender::{Now, Read, Sender};
use super::wire::{self, Capabilities, Limits, Packet, kind, server};
use super::{Event, Options, Qos, Version, refusal};

/// Where the identifiers of subscriptions begin.
const SUBSCRIPTION_IDS: u16 = 0x4000;
/// Reason codes from here on are failures.
const FAILED: u8 = 0x80;

/// After the broker has closed a connection, it may do so again, and messages without acknowledgements would be lost.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caution {
    None,
    /// Messages wait for the response to a ping.
    AwaitsPing,
    /// One message is sent.
    SendsOne,
    /// That message has no acknowledgement, so the others wait for the response to a ping after it.
    AwaitsSecondPing,
}

pub(super) struct Session {
    pub options: Options,
    /// `Some` from the broker's acceptance to the end of the connection.
    pub limits: Option<Limits>,
    /// What the broker has announced last.
    pub capabilities: Option<Capabilities>,
    /// Whether the broker had the session at the last connection.
    pub is_resumed: bool,
    pub max_qos: Qos,
    /// The most unacknowledged messages that a broker of MQTT 5 may send.
    pub receive_maximum: Option<u16>,
    /// Whether the broker is to keep no session.
    pub is_clean: bool,
    /// Whether subscriptions of MQTT 5 ask for Retain As Published.
    pub retains_as_published: bool,
    /// The filters that the broker has refused, or cannot serve, since they were last requested.
    pub refused_filters: BTreeSet<String>,
    /// The bytes to send.
    pub output: Vec<u8>,
    pub sender: Sender,
    pub inbox: Inbox,
    /// The pings of this connection without a response.
    pings: u32,
    /// When the last ping was sent.
    last_ping: Duration,
    caution: Caution,
    /// Filters; one without a quality of service is being unsubscribed.
    filters: BTreeMap<String, Option<Qos>>,
    requests: BTreeMap<u16, String>,
    last_request: u16,
    /// The reports of filters that the broker cannot serve.
    unsupported: BTreeMap<String, &'static str>,
}

impl Session {
    pub(super) fn open(options: Options) -> io::Result<Self> {
        Ok(Self {
            sender: Sender::open(&options)?,
            inbox: Inbox::default(),
            options,
            limits: None,
            capabilities: None,
            is_resumed: false,
            max_qos: Qos::ExactlyOnce,
            receive_maximum: None,
            is_clean: false,
            retains_as_published: false,
            refused_filters: BTreeSet::new(),
            output: Vec::new(),
            pings: 0,
            last_ping: Duration::ZERO,
            caution: Caution::None,
            filters: BTreeMap::new(),
            requests: BTreeMap::new(),
            last_request: 0,
            unsupported: BTreeMap::new(),
        })
    }

    pub(super) fn backlog(&self) -> u64 {
        self.sender.store.backlog()
    }

    pub(super) fn set_filter(&mut self, filter: &str, qos: Option<Qos>) -> io::Result<()> {
        self.last_request = SUBSCRIPTION_IDS | ((self.last_request + 1) % SUBSCRIPTION_IDS);
        let allowed = qos.map(|qos| qos.min(self.max_qos));
        let mut packet = Packet::subscription(self.options.version, filter, allowed, self.last_request)?;
        if let Some(qos) =
            allowed.filter(|_| self.retains_as_published && self.options.version == Version::V5)
        {
            let retain_handling = server::RetainHandling::Always;
            packet = packet.with_options(server::Options {
                qos,
                no_local: false,
                retain_as_published: true,
                retain_handling,
            });
        }
        self.refused_filters.remove(filter);
        self.filters.insert(filter.to_owned(), qos);
        let Some(broker) = self.limits.and(self.capabilities.as_ref()) else { return Ok(()) };
        // The broker would close each connection.
        if qos.is_some() && !broker.wildcards && filter.contains(['+', '#']) {
            self.unsupported.insert(filter.to_owned(), "wildcards");
        } else if qos.is_some() && !broker.shared_subscriptions && filter.starts_with("$share/") {
            self.unsupported.insert(filter.to_owned(), "shared subscriptions");
        } else {
            self.requests.insert(self.last_request, filter.to_owned());
            self.output.extend(packet.encode());
        }
        Ok(())
    }

    pub(super) fn closed_by_broker(&mut self) {
        self.caution = Caution::AwaitsPing;
        self.sender.closed_by_broker();
    }

    pub(super) fn disconnected(&mut self) {
        (self.limits, self.pings) = (None, 0);
        self.output.clear();
        self.requests.clear();
        self.sender.settle();
        self.sender.rewind();
        self.inbox.disconnected();
    }

    pub(super) fn ping(&mut self, now: Now) {
        (self.pings, self.last_ping) = (self.pings.saturating_add(1), now.running);
        self.output.extend(Packet::new(kind::PINGREQ, &[]).encode());
    }

    /// When [`Session::fill`] has something to do without a packet of the broker.
    pub(super) fn next_wakeup(&self) -> Option<Duration> {
        let unconfirmed = self.sender.due(Read::Unconfirmed).filter(|_| self.pings == 0);
        [unconfirmed, self.sender.due(Read::Confirmed), self.sender.paced_until()].into_iter().flatten().min()
    }

    /// Adds what is due to the output; an error ends the connection.
    pub(super) fn fill(&mut self, now: Now) -> io::Result<Option<Event>> {
        if let bytes @ 1.. = std::mem::take(&mut self.sender.store.dropped) {
            return Ok(Some(Event::Discarded(format!(
                "the oldest {bytes} bytes of messages: the outbox is full"
            ))));
        }
        if let Some((filter, lack)) = self.unsupported.pop_first() {
            self.refused_filters.insert(filter.clone());
            return Ok(Some(Event::Discarded(format!(
                "the request for the filter {filter}: the broker has no {lack}"
            ))));
        }
        self.inbox.fill(&mut self.output);
        let Some(limits) = self.limits.filter(|_| matches!(self.caution, Caution::None | Caution::SendsOne))
        else {
            return Ok(None);
        };
        self.sender.check_acknowledgements(now)?;
        let in_flight = if self.caution == Caution::SendsOne { 1 } else { limits.in_flight };
        let limits = Limits { qos: limits.qos.min(self.max_qos), in_flight, ..limits };
        let event = self.sender.fill(limits, now, &mut self.output)?;
        // It follows the messages, because its response shows that the broker has read all that were sent until now.
        if self.pings == 0 && self.sender.due(Read::Unconfirmed).is_some_and(|due| due <= now.running) {
            self.ping(now);
        }
        if self.caution == Caution::SendsOne && self.sender.has_written() {
            self.caution = Caution::AwaitsSecondPing;
            self.ping(now);
        }
        Ok(event)
    }

    /// Handles a packet of the broker; an error ends the connection.
    pub(super) fn receive(&mut self, packet: &Packet, now: Now) -> io::Result<Option<Event>> {
        let version = self.options.version;
        match (packet.kind, self.limits) {
            (kind::CONNACK, None) => self.accepted(packet, now).map(|()| Some(Event::Connected)),
            (kind::DISCONNECT, _) => {
                let (code, error) = packet.disconnection();
                self.caution = Caution::AwaitsPing;
                self.sender.dismissed(code);
                Err(error)
            }
            (_, None) => Err(wire::malformed()),
            (kind::PINGRESP, _) => {
                self.pings = self.pings.saturating_sub(1);
                self.caution = match self.caution {
                    Caution::AwaitsPing | Caution::SendsOne => Caution::SendsOne,
                    Caution::AwaitsSecondPing | Caution::None => Caution::None,
                };
                if self.pings == 0 {
                    self.sender.confirm(self.last_ping, now);
                }
                Ok(None)
            }
            (kind::PUBLISH, _) => {
                let (message, id) = packet.message(version).ok_or_else(wire::malformed)?;
                Ok(self.inbox.arrived(id, message.qos)?.then_some(Event::Message(message)))
            }
            (kind::PUBACK | kind::PUBREC | kind::PUBCOMP, _) => {
                if self.caution == Caution::SendsOne {
                    self.caution = Caution::None;
                }
                self.sender.receive(packet, now, &mut self.output)
            }
            (kind, _) => {
                let (id, code) = packet.acknowledgement(version).ok_or_else(wire::malformed)?;
                self.acknowledged(kind, id, code)
            }
        }
    }

    fn accepted(&mut self, packet: &Packet, now: Now) -> io::Result<()> {
        let (is_resumed, limits) =
            packet.acceptance(self.options.version).map_err(|error| refusal::classify(packet, error))?;
        self.sender.version = self.options.version;
        let capabilities = packet.capabilities(self.options.version).ok_or_else(wire::malformed)?;
        let wanted = if self.is_clean { 0 } else { self.options.session_expiry };
        let known = self.capabilities.as_ref();
        if let Some(seconds) = capabilities.session_expiry
            && seconds < wanted
            && known.is_none_or(|known| known.session_expiry != Some(seconds))
        {
            log::warn!(
                "the broker keeps the session for {seconds} seconds instead of {wanted}: \
                 after a longer outage, messages for this client are lost"
            );
        }
        if !is_resumed {
            if wanted > 0 && known.is_some() && self.filters.values().any(Option::is_some) {
                log::warn!(
                    "the broker has lost the session, and with it any messages that waited for this client"
                );
            }
            self.inbox.session_lost();
        }
        (self.limits, self.capabilities, self.is_resumed) = (Some(limits), Some(capabilities), is_resumed);
        self.filters.clone().iter().try_for_each(|(filter, qos)| self.set_filter(filter, *qos))?;
        if self.caution != Caution::None || self.sender.trial().has_begun() {
            self.caution = Caution::AwaitsPing;
            self.ping(now);
        }
        Ok(())
    }

    fn acknowledged(&mut self, kind: u8, id: u16, code: u8) -> io::Result<Option<Event>> {
        match kind {
            kind::PUBREL => {
                self.inbox.released(id);
                self.output.extend(Packet::new(kind::PUBCOMP, &id.to_be_bytes()).encode());
            }
            kind::SUBACK | kind::UNSUBACK => match self.requests.remove(&id).ok_or_else(wire::malformed)? {
                filter if code >= FAILED => {
                    let why = wire::reason(code);
                    self.refused_filters.insert(filter.clone());
                    return Ok(Some(Event::Discarded(format!("the request for the filter {filter}: {why}"))));
                }
                filter if kind == kind::SUBACK => return Ok(Some(Event::Subscribed(filter))),
                filter => self.filters.retain(|other, qos| qos.is_some() || *other != filter),
            },
            _ => return Err(wire::malformed()),
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests;
