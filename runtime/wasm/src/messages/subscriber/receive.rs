//! Takes what happens on a subscriber's connections.

use std::io;
use std::time::{Duration, Instant};

use sampan_mqtt_delivery::inbox::{ASSUMED_WINDOW, Delivery, Disposition, Key, Origin};
use sampan_mqtt_wire::{DUPLICATE, Packet, Qos, Version, kind, malformed};

use super::Subscriber;
use crate::messages::channel::Change;
use crate::messages::settings::WINDOW;
use crate::messages::shared::blocking;
use crate::mqtt::{Event, FIRST_PUBLISH_ID, Link, MAX_MESSAGE_BYTES};

/// The pause before the broker is made to send a large message again that could not be stored.
const REDELIVER_AFTER: Duration = Duration::from_secs(60);

impl Subscriber {
    pub(super) async fn handle(&mut self, origin: Origin, change: Change) {
        match change {
            Change::Connected(link) => self.connected(origin, link),
            Change::Failed(error) if origin == Origin::Adopted => self.fail_adoption(&error.to_string()),
            Change::Failed(error) => {
                self.shared.report_connection(&error);
                self.outbound.fail(&error);
                self.own.failed();
            }
            Change::Event(event) => {
                if let Err(error) = Box::pin(self.receive(origin, event)).await {
                    self.lost(origin, &error);
                }
            }
            Change::Lost(error) => self.lost(origin, &error),
        }
    }

    fn connected(&mut self, origin: Origin, mut link: Box<Link>) {
        if !link.is_resumed {
            self.inbox.session_ended(origin);
        }
        if origin == Origin::Own {
            if !link.is_resumed && self.own.claim.record().is_some_and(|record| record.is_established) {
                let message = format!(
                    "the MQTT broker {} no longer has the session {:?}, so the messages that came for it are lost; check \
                     that the broker stores its sessions, and for how long",
                    self.shared.settings.broker, self.own.session.client_id
                );
                self.shared.report("SessionLost", &message);
            }
            self.inbox.window = if link.version == Version::V5 { WINDOW } else { ASSUMED_WINDOW };
            self.outbound.connected(&mut link, Instant::now());
        }
        if let Some(channel) = self.channel(origin) {
            channel.connected(link);
        }
    }

    pub(super) fn lost(&mut self, origin: Origin, error: &io::Error) {
        // A broker that allows one connection for each login has ended this one for the orphan's.
        self.fail_adoption(&error.to_string());
        if origin == Origin::Own {
            self.own.lost(error, self.outbound.unacknowledged_topic());
            self.outbound.lost(error);
            self.inbox.disconnected(origin);
        }
    }

    /// Opens a new connection if messages were skipped, and the inbox is ready for them.
    pub(super) fn fetch_skipped(&mut self, origin: Origin, now: Instant) {
        if !self.inbox.wants_redelivery(origin, now) {
            return;
        }
        if let Some(channel) = self.channel(origin) {
            channel.renew();
        }
        self.inbox.disconnected(origin);
        if origin == Origin::Own {
            self.outbound.lost(&io::Error::other("the node has ended it to get messages again"));
        }
    }

    /// An error ends the connection.
    async fn receive(&mut self, origin: Origin, event: Event) -> io::Result<()> {
        let Some(version) = self.channel(origin).and_then(|channel| Some(channel.link()?.version)) else {
            return Ok(());
        };
        if !matches!(event, Event::Pong | Event::Sent) {
            if let Some(stop) = &mut self.stop {
                stop.extend();
            }
            if origin == Origin::Own {
                self.outbound.heard();
            }
        }
        match event {
            Event::Sent if origin == Origin::Own => self.outbound.sent(),
            Event::Sent | Event::Pong => {}
            Event::Oversized(packet, size) => {
                // Its properties are cut off, and the older version has none.
                if let Some(key) = self.deliver(origin, &packet, Version::V311, Some(size))? {
                    self.begin_draft(origin, key, (version, size)).await;
                }
            }
            Event::Fragment(bytes) => self.continue_draft(origin, bytes).await,
            Event::Packet(packet) if packet.kind == kind::PUBLISH => {
                self.deliver(origin, &packet, version, None)?;
            }
            Event::Packet(packet) => {
                let (id, code) = packet.acknowledgement(version).ok_or_else(malformed)?;
                let is_outbound =
                    origin == Origin::Own && id >= FIRST_PUBLISH_ID && packet.kind != kind::PUBREL;
                if is_outbound && let Some(link) = self.own.link() {
                    self.outbound.acknowledged(link, &packet)?;
                } else if let Some(channel) = self.channel(origin) {
                    channel.acknowledged(packet.kind, id, code)?;
                }
            }
        }
        Ok(())
    }

    /// Passes a message to the inbox; returns its key if it is new there.
    fn deliver(
        &mut self,
        origin: Origin,
        packet: &Packet,
        version: Version,
        oversize: Option<usize>,
    ) -> io::Result<Option<Key>> {
        let (mut message, id) = packet.message(version).ok_or_else(malformed)?;
        let is_reply = self.outbound.take_reply(&message, oversize);
        let is_wanted = !is_reply && self.shared.settings.matches_topic(&message.topic);
        let now = Instant::now();
        let Some(channel) = self.channel(origin) else { return Ok(None) };
        channel.touch();
        if message.qos != Qos::AtMostOnce {
            channel.unacknowledged += 1;
        }
        if self.inbox.skips(origin, message.qos, now) {
            return Ok(None);
        }
        let disposition = match oversize {
            _ if !is_wanted => Disposition::Ignore,
            None => Disposition::Handle,
            Some(size) if message.qos != Qos::AtMostOnce && size > MAX_MESSAGE_BYTES => {
                let topic = &message.topic;
                let why =
                    format!("it has {size} bytes, and no container can take more than {MAX_MESSAGE_BYTES}");
                self.shared
                    .report("MessageDiscarded", &format!("a message from {topic:?} is discarded: {why}"));
                Disposition::Ignore
            }
            Some(size) => {
                self.shared.report_too_large(&format!(
                    "a message from {:?} is not handled: it has {size} bytes",
                    message.topic
                ));
                Disposition::Hold
            }
        };
        let is_duplicate = packet.flags & DUPLICATE != 0;
        if matches!(disposition, Disposition::Handle) {
            self.shared.container().record_message();
        }
        // No handler can see these, and they may be large.
        message.properties.user = Vec::new();
        let token = (message.qos, id);
        Ok(self.inbox.receive(Delivery { origin, message, id, is_duplicate, disposition, token }, now))
    }

    async fn begin_draft(&mut self, origin: Origin, key: Key, (version, size): (Version, usize)) {
        let spool = self.spool.clone();
        match (blocking(move || spool.begin(version, size)).await, self.channel(origin)) {
            (Ok(draft), Some(channel)) => channel.draft = Some((key, draft)),
            (Err(error), _) => self.draft_failed(origin, &error),
            _ => {}
        }
    }

    async fn continue_draft(&mut self, origin: Origin, bytes: Vec<u8>) {
        let Some((key, mut draft)) = self.channel(origin).and_then(|channel| channel.draft.take()) else {
            return;
        };
        let spool = self.spool.clone();
        let written = blocking(move || {
            draft.append(&bytes)?;
            Ok(if draft.missing == 0 {
                (Some(spool.finish(draft)?), None)
            } else {
                (None, Some((key, draft)))
            })
        });
        match (written.await, self.channel(origin)) {
            (Ok((Some(file), _)), _) => self.inbox.set_file(key, file),
            (Ok((None, draft)), Some(channel)) => channel.draft = draft,
            (Err(error), _) => self.draft_failed(origin, &error),
            _ => {}
        }
    }

    fn draft_failed(&mut self, origin: Origin, error: &io::Error) {
        self.store_failed(error);
        self.inbox.skip_until(origin, Instant::now() + REDELIVER_AFTER);
    }
}
