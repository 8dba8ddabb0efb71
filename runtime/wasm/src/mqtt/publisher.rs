//! Sends a container's messages and requests. Nothing is stored: a call fails if the broker cannot be reached.
//!
//! Some brokers allow one connection for each identity, so a container that subscribes at a broker publishes on that
//! connection. Otherwise its instances share one for each broker, which is opened by the first call and closed after a
//! minute without one.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_mqtt_wire::{Message, Version, kind, malformed};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, sleep_until, timeout};

use super::error::{ConnectionError, Unsupported};
use super::outbound::ReplySender;
use super::{Broker, Command, Error, Event, Link, Outbound, ReadMode, Session, max_message_bytes};
use crate::account::Payer;
use crate::container::{Container, Launch};

/// How long a call waits for the broker to take its message.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(30);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before a connection is opened again for the messages of a lost one.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// How many publishers a container keeps that none of its instances holds.
const MAX_UNUSED: usize = 4;

/// The publishers of a container.
#[derive(Default)]
pub(crate) struct Publishers {
    /// The most recently used one first.
    known: Mutex<Vec<Arc<Publisher>>>,
    subscribers: Arc<Subscribers>,
}

/// The connections of a container's subscribers, each with its client ID.
type Subscribers = Mutex<Vec<(Broker, String, mpsc::Sender<Command>)>>;

/// A container's way to publish to one broker.
pub(crate) struct Publisher {
    broker: Broker,
    /// Those of its container, if that has [`Publishers`].
    subscribers: Option<Arc<Subscribers>>,
    /// The task of its own connection.
    connection: Mutex<Option<mpsc::Sender<Command>>>,
}

/// The task of a connection that only publishes.
struct Connection {
    container: Arc<Container>,
    launch: Arc<Launch>,
    broker: Broker,
    session: Session,
    outbound: Outbound,
    commands: mpsc::Receiver<Command>,
}

impl Publishers {
    /// Directs what a container publishes to a subscriber's connection, until the result is dropped.
    pub(crate) fn attach(
        publishers: Option<&Self>,
        broker: &Broker,
        client_id: &str,
    ) -> mpsc::Receiver<Command> {
        let (commands, received) = mpsc::channel(1);
        if let Some(Self { known, subscribers }) = publishers {
            // Without its sender a publisher's own connection closes, since the broker may allow only one.
            for publisher in known.lock().iter().filter(|known| known.can_use(broker, client_id)) {
                publisher.connection.lock().take();
            }
            let mut subscribers = subscribers.lock();
            subscribers.retain(|(_, _, commands)| !commands.is_closed());
            subscribers.push((broker.clone(), client_id.to_owned(), commands));
        }
        received
    }
}

impl Publisher {
    /// The container's publisher for a broker.
    pub(crate) fn of(publishers: Option<&Publishers>, broker: Broker) -> Arc<Self> {
        let subscribers = publishers.map(|publishers| publishers.subscribers.clone());
        let new = |broker| Arc::new(Self { broker, subscribers, connection: Mutex::default() });
        let Some(publishers) = publishers else { return new(broker) };
        let mut all = publishers.known.lock();
        let publisher = match all.iter().position(|known| known.broker == broker) {
            Some(index) => all.remove(index),
            None => new(broker),
        };
        let mut unused = 0;
        all.retain(|other| {
            if Arc::strong_count(other) > 1 {
                return true;
            }
            unused += 1;
            unused < MAX_UNUSED
        });
        all.insert(0, publisher.clone());
        publisher
    }

    /// Connects, unless it is connected.
    ///
    /// # Errors
    /// When the broker cannot be reached, or refuses.
    pub(crate) async fn connect(
        &self,
        container: &Arc<Container>,
        launch: &Arc<Launch>,
    ) -> Result<(), Error> {
        self.submit_in_time(container, launch, None).await
    }

    /// Publishes a message, and returns when the broker has acknowledged it.
    ///
    /// # Errors
    /// As above, and when the message is invalid. After a lost connection, the broker may have the message or not.
    pub(crate) async fn publish(
        &self,
        container: &Arc<Container>,
        launch: &Arc<Launch>,
        message: Message,
    ) -> Result<(), Error> {
        self.submit_in_time(container, launch, Some(message)).await
    }

    /// Publishes a message with a response topic of its own, and returns the first reply.
    ///
    /// # Errors
    /// As above, and when no reply comes within `limit`.
    pub(crate) async fn request(
        &self,
        container: &Arc<Container>,
        launch: &Arc<Launch>,
        mut message: Message,
        limit: Duration,
    ) -> Result<Message, Error> {
        // The broker drops a request for which nobody waits any more.
        message.properties.expiry = Some(u32::try_from(limit.as_secs() + 1).unwrap_or(u32::MAX));
        let (reply, mut replies) = mpsc::channel(1);
        let exchange = async {
            self.submit(container, launch, Some(message), Some(reply)).await?;
            replies.recv().await.unwrap_or_else(|| Err(self.timeout_error()))
        };
        timeout(limit, exchange).await.map_err(|_| Error::NoReply)?
    }

    async fn submit_in_time(
        &self,
        container: &Arc<Container>,
        launch: &Arc<Launch>,
        message: Option<Message>,
    ) -> Result<(), Error> {
        let submitted = timeout(PUBLISH_TIMEOUT, self.submit(container, launch, message, None)).await;
        let result = submitted.unwrap_or_else(|_| Err(self.timeout_error()));
        if result.as_ref().is_err_and(Error::is_outage) {
            container.record_absent_peer();
        }
        result
    }

    async fn submit(
        &self,
        container: &Arc<Container>,
        launch: &Arc<Launch>,
        message: Option<Message>,
        reply: Option<ReplySender>,
    ) -> Result<(), Error> {
        let limit = max_message_bytes(container);
        if message.as_ref().is_some_and(|message| message.payload.len() > limit) {
            return Err(Error::TooLarge(limit));
        }
        // The first connection may end before it comes to this message.
        for _ in 0..2 {
            let commands = self.commands(container, launch)?;
            let (done, result) = oneshot::channel();
            if let Ok(place) = commands.reserve().await {
                place.send(Command { message: message.clone(), reply: reply.clone(), done });
                if let Ok(result) = result.await {
                    return result;
                }
            }
        }
        Err(self.timeout_error())
    }

    fn can_use(&self, broker: &Broker, client_id: &str) -> bool {
        self.broker.is_same_account(broker)
            && self.broker.publisher_id.as_ref().is_none_or(|own| own == client_id)
    }

    /// The command channel of a subscriber, or else of the task of its own connection, which it starts if necessary.
    fn commands(
        &self,
        container: &Arc<Container>,
        launch: &Arc<Launch>,
    ) -> Result<mpsc::Sender<Command>, Error> {
        if let Some(subscribers) = &self.subscribers {
            let subscribers = subscribers.lock();
            let mut open = subscribers.iter().filter(|(_, _, commands)| !commands.is_closed());
            if let Some((_, _, commands)) = open.find(|(broker, id, _)| self.can_use(broker, id)) {
                return Ok(commands.clone());
            }
        }
        let mut current = self.connection.lock();
        if let Some(commands) = current.as_ref().filter(|commands| !commands.is_closed()) {
            return Ok(commands.clone());
        }
        if container.kill.is_cancelled() {
            // A killed container's calls outlive its subscriber for a moment. A clean session with the subscriber's client
            // ID would discard the messages that wait for the next container.
            return Err(self.timeout_error());
        }
        let random = getrandom::u64().map_err(Unsupported::Random)?;
        let named = self.broker.publisher_id.as_ref().or(self.broker.fallback_id.as_ref());
        let client_id = named.cloned().unwrap_or_else(|| format!("sampan{random:016x}"));
        let (commands, received) = mpsc::channel(1);
        let connection = Connection {
            container: container.clone(),
            launch: launch.clone(),
            broker: self.broker.clone(),
            outbound: Outbound::new(&client_id),
            session: Session { client_id, expiry: None, window: None },
            commands: received,
        };
        let run = container.ended.clone().run_until_cancelled_owned(connection.run());
        sampan_util::spawn(Payer::of(&container.account).poll(Box::pin(run)));
        Ok(current.insert(commands).clone())
    }

    fn timeout_error(&self) -> Error {
        ConnectionError::TimedOut { broker: self.broker.to_string() }.into()
    }
}

impl Connection {
    async fn run(mut self) {
        let Some(first) = self.commands.recv().await else { return };
        self.outbound.push(first);
        loop {
            let mut link =
                match Link::connect(&self.container, &self.launch, &self.broker, &self.session).await {
                    Ok(link) => link,
                    Err(error) => return self.outbound.fail(&error),
                };
            self.outbound.connected(&mut link, Instant::now());
            let Err(error) = self.serve(&mut link).await else {
                self.commands.close();
                return link.close().await;
            };
            drop(link);
            self.outbound.lost(&error);
            if !self.outbound.is_waiting() {
                return;
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Returns when the connection is no longer needed.
    async fn serve(&mut self, link: &mut Link) -> io::Result<()> {
        let mut idle_at = Instant::now() + IDLE_TIMEOUT;
        let mut is_open = true;
        loop {
            let now = Instant::now();
            self.outbound.advance(link, now)?;
            if !is_open || now >= idle_at {
                if !self.outbound.is_waiting() {
                    return Ok(());
                }
                idle_at = now + RECONNECT_PAUSE;
            }
            let wake_at = self.outbound.next_time().map_or(idle_at, |deadline| deadline.min(idle_at));
            tokio::select! {
                event = link.next(ReadMode::On) => self.handle(link, event?)?,
                command = self.commands.recv(), if is_open && self.outbound.has_room() => {
                    idle_at = Instant::now() + IDLE_TIMEOUT;
                    match command {
                        Some(command) => self.outbound.push(command),
                        None => is_open = false,
                    }
                }
                () = sleep_until(wake_at.into()) => {}
            }
        }
    }

    fn handle(&mut self, link: &mut Link, event: Event) -> io::Result<()> {
        if !matches!(event, Event::Sent) {
            self.outbound.heard();
        }
        match event {
            Event::Sent => self.outbound.sent(),
            Event::Oversized(packet, size) => {
                let (message, _) = packet.message(Version::V311).ok_or_else(malformed)?;
                self.outbound.take_reply(&message, Some(size));
            }
            Event::Packet(packet) if packet.kind == kind::PUBLISH => {
                let (message, _) = packet.message(link.version).ok_or_else(malformed)?;
                self.outbound.take_reply(&message, None);
            }
            Event::Packet(packet) => self.outbound.acknowledged(link, &packet)?,
            Event::Fragment(_) | Event::Pong => {}
        }
        Ok(())
    }
}
