//! What outlasts a connection: the messages in both directions, and the subscriptions. It turns the broker's packets
//! into events and bytes to send; it has no socket and no clock.

use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

use sampan_mqtt_delivery::sender::Ending;
use sampan_mqtt_delivery::subscriptions::{Response, Resubscribe, Step, Subscriptions, Wish};

use super::dispatch::{Dispatch, Now};
use super::inbox::Inbox;
use super::wire::{self, Capabilities, Limits, Packet, kind, server};
use super::{Event, Options, Qos, Version, refusal};

/// The packet identifiers of subscriptions, which lie between those of messages.
const SUBSCRIPTION_IDS: RangeInclusive<u16> = 0x4001..=0x7fff;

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
    /// The user properties of its CONNECT.
    pub connect_properties: Vec<(String, String)>,
    /// Whether the broker is to keep no session.
    pub is_clean: bool,
    /// Whether subscriptions of MQTT 5 ask for Retain As Published.
    pub retains_as_published: bool,
    pub subscriptions: Subscriptions,
    /// The bytes to send.
    pub output: Vec<u8>,
    pub dispatch: Dispatch,
    pub inbox: Inbox,
    caution: Caution,
    /// How the connection has ended, if the broker has ended it.
    ending: Ending,
}

impl Session {
    pub(super) fn open(options: Options) -> io::Result<Self> {
        Ok(Self {
            dispatch: Dispatch::open(&options)?,
            inbox: Inbox::new(),
            options,
            limits: None,
            capabilities: None,
            is_resumed: false,
            max_qos: Qos::ExactlyOnce,
            receive_maximum: None,
            connect_properties: Vec::new(),
            is_clean: false,
            retains_as_published: false,
            subscriptions: Subscriptions::new(Resubscribe::All, SUBSCRIPTION_IDS),
            output: Vec::new(),
            caution: Caution::None,
            ending: Ending::Other,
        })
    }

    pub(super) fn backlog(&self) -> u64 {
        self.dispatch.store.backlog()
    }

    pub(super) fn set_filter(&mut self, filter: &str, qos: Option<Qos>) -> io::Result<()> {
        // An invalid filter is refused now, not when it is requested.
        Packet::subscription(self.options.version, filter, qos, *SUBSCRIPTION_IDS.start())?;
        self.subscriptions.set(filter, qos.map_or(Wish::Unsubscribe, Wish::Subscribe));
        Ok(())
    }

    /// Adds the requests for filters that are due to the output, up to one that the broker cannot serve.
    pub(super) fn request_filters(&mut self, now: Now) -> io::Result<Option<Event>> {
        let (Some(_), Some(broker)) = (self.limits, &self.capabilities) else { return Ok(None) };
        while let Some(step) = self.subscriptions.next_step(broker, now.running) {
            let (id, filter, qos) = match step {
                Step::Send(id, filter, qos) => (id, filter, qos.map(|qos| qos.min(self.max_qos))),
                Step::Unsupported(filter, feature) => {
                    let report = format!("the request for the filter {filter}: the broker has no {feature}");
                    return Ok(Some(Event::Discarded(report)));
                }
            };
            let mut packet = Packet::subscription(self.options.version, &filter, qos, id)?;
            if let Some(qos) = qos
                && self.retains_as_published
                && self.options.version == Version::V5
            {
                let retain_handling = server::RetainHandling::Always;
                packet = packet.with_options(server::Options {
                    qos,
                    no_local: false,
                    retain_as_published: true,
                    retain_handling,
                });
            }
            self.output.extend(packet.encode());
        }
        Ok(None)
    }

    /// Notes that the broker has ended the connection. [`Self::disconnected`] follows.
    pub(super) fn ended_by_broker(&mut self, ending: Ending) {
        self.caution = Caution::AwaitsPing;
        self.ending = ending;
    }

    pub(super) fn disconnected(&mut self, now: Now) {
        self.limits = None;
        self.output.clear();
        self.dispatch.disconnected(self.ending, now);
        self.ending = Ending::Other;
        self.inbox.disconnected();
    }

    pub(super) fn ping(&mut self, now: Now) {
        self.dispatch.sender.pinged(now.running);
        self.output.extend(Packet::new(kind::PINGREQ, &[]).encode());
    }

    /// When [`Session::fill`] has something to do without a packet of the broker.
    pub(super) fn next_wakeup(&self) -> Option<Duration> {
        self.limits?;
        [self.dispatch.sender.next_time(), self.subscriptions.next_time()].into_iter().flatten().min()
    }

    /// Adds what is due to the output; an error ends the connection.
    pub(super) fn fill(&mut self, now: Now) -> io::Result<Option<Event>> {
        if let bytes @ 1.. = std::mem::take(&mut self.dispatch.store.dropped) {
            return Ok(Some(Event::Discarded(format!(
                "the oldest {bytes} bytes of messages: the outbox is full"
            ))));
        }
        self.inbox.fill(&mut self.output);
        let Some(limits) = self.limits else { return Ok(None) };
        if let Some(event) = self.request_filters(now)? {
            return Ok(Some(event));
        }
        let needs_ping = self.dispatch.check(now)?;
        if needs_ping {
            self.ping(now);
        }
        if matches!(self.caution, Caution::AwaitsPing | Caution::AwaitsSecondPing) {
            return Ok(None);
        }
        let in_flight = if self.caution == Caution::SendsOne { 1 } else { limits.in_flight };
        let limits = Limits { qos: limits.qos.min(self.max_qos), in_flight, ..limits };
        let event = self.dispatch.fill(limits, now, &mut self.output)?;
        if self.caution == Caution::SendsOne && self.dispatch.has_written() {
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
                self.ended_by_broker(Ending::Dismissed(code));
                Err(error)
            }
            (_, None) => Err(wire::malformed()),
            (kind::PINGRESP, _) => {
                self.dispatch.sender.ponged(now.running);
                self.caution = match self.caution {
                    Caution::AwaitsPing | Caution::SendsOne => Caution::SendsOne,
                    Caution::AwaitsSecondPing | Caution::None => Caution::None,
                };
                Ok(None)
            }
            (kind::PUBLISH, _) => {
                let (message, id) = packet.message(version).ok_or_else(wire::malformed)?;
                Ok(self.inbox.arrived(packet, id, message.qos)?.then_some(Event::Message(message)))
            }
            (kind::PUBACK | kind::PUBREC | kind::PUBCOMP, _) => {
                if self.caution == Caution::SendsOne {
                    self.caution = Caution::None;
                }
                self.dispatch.receive(packet, now, &mut self.output)?;
                Ok(None)
            }
            (kind, _) => {
                let (id, code) = packet.acknowledgement(version).ok_or_else(wire::malformed)?;
                self.acknowledged(kind, id, code, now)
            }
        }
    }

    fn accepted(&mut self, packet: &Packet, now: Now) -> io::Result<()> {
        let (is_resumed, limits) =
            packet.acceptance(self.options.version).map_err(|error| refusal::classify(packet, error))?;
        self.dispatch.version = self.options.version;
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
            if wanted > 0 && known.is_some() && self.subscriptions.has_wanted() {
                log::warn!(
                    "the broker has lost the session, and with it any messages that waited for this client"
                );
            }
            self.inbox.session_lost();
        }
        self.limits = Some(limits);
        self.capabilities = Some(capabilities);
        self.is_resumed = is_resumed;
        self.subscriptions.connected(is_resumed);
        if self.caution != Caution::None || self.dispatch.trial().is_some() {
            self.caution = Caution::AwaitsPing;
            self.ping(now);
        }
        Ok(())
    }

    fn acknowledged(&mut self, kind: u8, id: u16, code: u8, now: Now) -> io::Result<Option<Event>> {
        match kind {
            kind::PUBREL => {
                self.inbox.released(id);
                self.output.extend(Packet::new(kind::PUBCOMP, &id.to_be_bytes()).encode());
            }
            kind::SUBACK | kind::UNSUBACK => match self.subscriptions.respond(id, code, now.running) {
                Some(Response::Granted(filter)) => return Ok(Some(Event::Subscribed(filter))),
                Some(Response::Refused { filter, is_repeated: false }) => {
                    let report = format!("the request for the filter {filter}: {}", wire::reason(code));
                    return Ok(Some(Event::Discarded(report)));
                }
                Some(Response::Refused { .. } | Response::Ended) | None => {}
            },
            _ => return Err(wire::malformed()),
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests;
