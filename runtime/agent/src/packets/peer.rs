//! The task that sends packets to one other node.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use sampan_transport::Stream;
use sampan_tunnel::streams::StreamError;
use sampan_util::backoff::Backoff;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};

use super::link::{PeerLink, Sent};
use super::{Message, Packets};

/// The time between two checks of the links while packets are being sent.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// A link without a response for this long is no longer used if there is another one.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Where probes cost money, both times are this many times as long.
const METERED_SLOWDOWN: u32 = 8;
/// How long after the last packet the links are still checked: until then, packets count as being sent.
const ACTIVE_PERIOD: Duration = Duration::from_secs(5);
/// The task ends when no packet was sent or received for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The largest number of packets that wait for the first link.
const MAX_BUFFERED: usize = 64;
/// The age at which a link has measured how long its datagrams may be.
const MTU_DISCOVERY_TIME: Duration = Duration::from_secs(3);
/// The largest number of messages that are taken from the queue at once.
const BATCH: usize = 64;

/// How a link is opened: over a connection to the node's machine, or by way of the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkKind {
    Machine,
    Servers,
}

/// The attempts to open one kind of link.
struct Attempts {
    by: LinkKind,
    in_progress: bool,
    next: Instant,
    backoff: Backoff,
}

impl Attempts {
    fn new(by: LinkKind, first: Duration, most: Duration) -> Self {
        Self { by, in_progress: false, next: Instant::now(), backoff: Backoff::new(first, most) }
    }
}

/// See the module's description.
pub(super) struct Peer {
    packets: Packets,
    node: String,
    links: Vec<PeerLink>,
    buffered: Vec<Bytes>,
    opening: FuturesUnordered<BoxFuture<'static, (LinkKind, Result<Stream, StreamError>)>>,
    attempts: [Attempts; 2],
    /// When the last packet was sent.
    sent: Instant,
    /// When probes began to be sent over the links; `None` while no packets are being sent.
    probing: Option<Instant>,
    /// Whether the node responds on no link. Then probes go on without packets, until the task ends.
    is_lost: bool,
    /// The checks of the links so far.
    checks: u32,
}

impl Peer {
    pub(super) fn new(packets: Packets, node: &str) -> Self {
        let seconds = Duration::from_secs;
        Self {
            packets,
            node: node.to_owned(),
            links: Vec::new(),
            buffered: Vec::new(),
            opening: FuturesUnordered::new(),
            attempts: [
                Attempts::new(LinkKind::Machine, seconds(2), seconds(60)),
                Attempts::new(LinkKind::Servers, Duration::from_millis(200), seconds(2)),
            ],
            sent: Instant::now(),
            probing: None,
            is_lost: false,
            checks: 0,
        }
    }

    pub(super) async fn run(mut self, mut inbox: mpsc::Receiver<Message>) {
        let mut look = tokio::time::interval(CHECK_INTERVAL);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut messages = Vec::with_capacity(BATCH);
        loop {
            let is_busy = self.sent.elapsed() < if self.is_lost { IDLE_TIMEOUT } else { ACTIVE_PERIOD };
            tokio::select! {
                count = inbox.recv_many(&mut messages, BATCH) => {
                    if count == 0 {
                        return;
                    }
                    messages.drain(..).for_each(|message| self.handle(message));
                }
                Some((by, made)) = self.opening.next(), if !self.opening.is_empty() => self.link_opened(by, made),
                _ = look.tick(), if is_busy => self.check_links(),
                () = tokio::time::sleep(ACTIVE_PERIOD), if !is_busy => {
                    self.probing = None;
                    self.set_lost(false);
                    let idle = self.links.iter().map(PeerLink::idle).min().unwrap_or(IDLE_TIMEOUT);
                    if self.sent.elapsed().min(idle) >= IDLE_TIMEOUT && self.forget(&inbox) {
                        return;
                    }
                }
            }
        }
    }

    /// Ends the task, unless new messages have arrived. Returns whether it ends.
    fn forget(&self, inbox: &mpsc::Receiver<Message>) -> bool {
        let mut peers = self.packets.0.peers.lock();
        let over = inbox.is_empty();
        if over {
            peers.remove(&self.node);
        }
        over
    }

    fn handle(&mut self, message: Message) {
        match message {
            Message::PeerLink(link) => self.add(link),
            Message::Located => {
                // An attempt at a former address would take seconds to fail.
                self.opening.clear();
                for attempts in &mut self.attempts {
                    attempts.in_progress = false;
                    attempts.next = Instant::now();
                }
            }
            Message::Packets(packets) => {
                let was_quiet = self.sent.elapsed() >= ACTIVE_PERIOD;
                self.sent = Instant::now();
                if was_quiet && !self.is_lost {
                    // No probes were sent meanwhile, so the links' silence means nothing.
                    self.probing = None;
                }
                if was_quiet || self.links.is_empty() {
                    self.open_links();
                }
                self.send(packets);
            }
        }
    }

    fn add(&mut self, link: PeerLink) {
        tracing::debug!(node = self.node, direct = link.is_direct(), "added a path for packets to a node");
        self.links.push(link);
        let buffered = std::mem::take(&mut self.buffered);
        self.send(buffered);
    }

    /// The best link: one that responds, a direct one if possible.
    fn best(&self) -> Option<&PeerLink> {
        let links = self.links.iter().filter(|link| !link.has_ended());
        links.min_by_key(|link| {
            let silent = self.is_silent(link);
            // Among links that do not respond, the one with the latest response is preferred.
            (silent, if silent { link.silence() } else { Duration::ZERO }, !link.is_direct(), link.age())
        })
    }

    fn is_silent(&self, link: &PeerLink) -> bool {
        let asked = self.probing.map_or(Duration::ZERO, |since| since.elapsed()).min(link.age());
        link.silence().min(asked) > SILENCE_TIMEOUT * self.slowdown()
    }

    /// The factor for the time between probes.
    fn slowdown(&self) -> u32 {
        let is_metered = self.packets.0.dialer.is_metered();
        if is_metered || self.links.iter().any(PeerLink::is_metered) { METERED_SLOWDOWN } else { 1 }
    }

    fn send(&mut self, packets: Vec<Bytes>) {
        let Some(link) = self.best() else {
            self.buffered.extend(packets);
            self.buffered.truncate(MAX_BUFFERED);
            return;
        };
        if let Sent::Slowly(longest) = link.send(packets)
            && link.age() > MTU_DISCOVERY_TIME
        {
            let longest = u16::try_from(longest).unwrap_or(u16::MAX);
            self.packets.0.mtu.send_if_modified(|mtu| {
                let shorter = longest < *mtu;
                *mtu = longest.min(*mtu);
                shorter
            });
        }
    }

    /// Sends a probe over each link, and opens those that are missing.
    fn check_links(&mut self) {
        self.links.retain(|link| !link.has_ended());
        let asked = self.probing.get_or_insert_with(Instant::now).elapsed();
        self.set_lost(
            asked > SILENCE_TIMEOUT * self.slowdown() && self.links.iter().all(|link| self.is_silent(link)),
        );
        if self.checks.is_multiple_of(self.slowdown()) {
            self.links.iter().for_each(PeerLink::ping);
        }
        self.checks = self.checks.wrapping_add(1);
        self.open_links();
    }

    fn set_lost(&mut self, is_lost: bool) {
        match (std::mem::replace(&mut self.is_lost, is_lost), is_lost) {
            (false, true) => self.packets.overlay().lose(&self.node),
            (true, false) => self.packets.overlay().regain(&self.node),
            _ => {}
        }
    }

    fn open_links(&mut self) {
        let is_good = |link: &&PeerLink| !link.has_ended() && !self.is_silent(link);
        let direct = self.links.iter().filter(is_good).any(PeerLink::is_direct);
        let any = self.links.iter().any(|link| is_good(&link));
        for attempts in &mut self.attempts {
            let wanted = match attempts.by {
                LinkKind::Machine => !direct,
                LinkKind::Servers => !any,
            };
            if !wanted || attempts.in_progress || attempts.next > Instant::now() {
                continue;
            }
            attempts.in_progress = true;
            let (by, packets, node) = (attempts.by, self.packets.clone(), self.node.clone());
            self.opening.push(Box::pin(async move {
                let made = match by {
                    LinkKind::Machine => packets.0.dialer.directly(&node).await,
                    LinkKind::Servers => packets.0.dialer.over_servers(&node).await,
                };
                (by, made)
            }));
        }
    }

    fn link_opened(&mut self, by: LinkKind, made: Result<Stream, StreamError>) {
        let attempts = self.attempts.iter_mut().find(|attempts| attempts.by == by);
        if let Some(attempts) = attempts {
            attempts.in_progress = false;
            let pause = attempts.backoff.next_delay();
            attempts.next = Instant::now() + pause;
            if made.is_ok() {
                attempts.backoff.reset();
            }
        }
        match made {
            Ok(stream) => {
                let overlay = &self.packets.0.overlay;
                self.add(match by {
                    LinkKind::Machine => PeerLink::with_connection(stream, &self.node, overlay),
                    LinkKind::Servers => PeerLink::new(stream, &self.node, overlay),
                });
            }
            Err(fault) => {
                tracing::debug!(node = self.node, ?by, %fault, "failed to open a path for packets to a node")
            }
        }
    }
}
