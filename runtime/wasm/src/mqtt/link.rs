//! One connection to a broker: the handshake, packets in both directions, and the keep-alive. It has no task of its own,
//! and does nothing unless its owner awaits [`Link::next`].

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use sampan_http::BoxedStream;
use sampan_mqtt_delivery::sender::Ending;
use sampan_mqtt_wire::{Capabilities, Connect, Limits, Packet, Version, kind, malformed};
use sampan_resources::Lease;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::{Instant, sleep_until, timeout};

use super::error::{ConnectionError, DialError, Refusal, Unsupported};
use super::{Broker, Error, dial, max_message_bytes};
use crate::container::{Container, Launch};

/// Reason codes from here on are failures.
pub(crate) const FAILED: u8 = 0x80;
/// The codes with which brokers refuse a version of the protocol.
const UNSUPPORTED_VERSION: [u8; 2] = [0x01, 0x84];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The size to which the buffers shrink.
const BUFFER_BYTES: usize = 4 << 10;
/// How much of an oversized packet is read at once.
const FRAGMENT_BYTES: usize = 32 << 10;

/// The session that a connection asks for.
#[derive(Clone)]
pub(crate) struct Session {
    /// Its name at the broker.
    pub client_id: String,
    /// The seconds for which it outlasts the connection; `None` for a clean session.
    pub expiry: Option<u32>,
    /// The most messages that the broker may send without an acknowledgement.
    pub window: Option<u16>,
}

/// Whether the owner of a link has room for another packet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// It has.
    On,
    /// It has not; the broker's packets wait in the network.
    Paused,
}

/// What happens on a link.
pub(crate) enum Event {
    /// A packet has arrived.
    Packet(Packet),
    /// A PUBLISH of this size is too large. The packet ends after its identifier.
    Oversized(Packet, usize),
    /// The next bytes of that PUBLISH, from its first one on.
    Fragment(Vec<u8>),
    /// The broker has responded to a PINGREQ.
    Pong,
    /// All packets have been passed to the network.
    Sent,
}

/// See the module's description.
pub(crate) struct Link {
    /// The version of the protocol.
    pub version: Version,
    /// What the broker allows.
    pub limits: Limits,
    /// What else it has announced.
    pub capabilities: Capabilities,
    /// Whether the broker still had the session.
    pub is_resumed: bool,
    wire: Wire,
}

/// The bytes of a connection.
struct Wire {
    reader: ReadHalf<BoxedStream>,
    writer: WriteHalf<BoxedStream>,
    input: Vec<u8>,
    /// How many of the next bytes belong to an oversized packet.
    unwanted: usize,
    max_packet_bytes: u32,
    output: Vec<u8>,
    is_flushed: bool,
    keep_alive: Duration,
    ping_at: Instant,
    /// Whether the broker has shown any sign of life since the last PINGREQ.
    is_alive: bool,
    /// How many PINGREQs were queued, and how many responses have arrived.
    pings: u64,
    pongs: u64,
    /// Ready when a network policy no longer allows the connection.
    forbidden: BoxFuture<'static, ()>,
    _descriptor: Lease,
}

/// The broker has sent a DISCONNECT.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
struct Dismissal {
    code: u8,
    cause: io::Error,
}

/// How a connection has ended, by the error of [`Link::next`].
pub(super) fn ending(error: &io::Error) -> Ending {
    if let Some(Dismissal { code, .. }) = error.get_ref().and_then(|cause| cause.downcast_ref()) {
        return Ending::Dismissed(*code);
    }
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => Ending::Closed,
        _ => Ending::Other,
    }
}

impl Link {
    /// Connects with MQTT 5, or with 3.1.1 if the broker does not understand that.
    ///
    /// # Errors
    /// When the broker cannot be reached, or refuses.
    pub(crate) async fn connect(
        container: &Container,
        launch: &Arc<Launch>,
        broker: &Broker,
        session: &Session,
    ) -> Result<Self, Error> {
        let mut cause = malformed();
        for version in [Version::V5, Version::V311] {
            let hello = Packet::connect(&Connect {
                version,
                client_id: &session.client_id,
                login: broker.login.as_ref(),
                will: None,
                keep_alive: broker.keep_alive,
                session_expiry: session.expiry,
                // A broker that knew the limit would drop larger messages without a word.
                max_packet_bytes: None,
                max_in_flight: session.window,
            });
            let hello = hello.map_err(|error| Unsupported::InvalidLogin(Arc::new(error)))?;
            let attempt = Box::pin(Self::attempt(container, launch, broker, (version, hello)));
            match crate::account::timeout_without_waits(CONNECT_TIMEOUT, attempt).await {
                Ok(Ok(Ok(link))) => return Ok(link),
                Ok(Ok(Err(error))) => cause = error,
                Ok(Err(error)) => return Err(error),
                Err(_) => return Err(Error::dial(broker, DialError::TimedOut)),
            }
        }
        Err(ConnectionError::Handshake { broker: broker.to_string(), cause: Arc::new(cause) }.into())
    }

    /// The inner error may mean that the broker does not know this version: old ones close the connection.
    async fn attempt(
        container: &Container,
        launch: &Arc<Launch>,
        broker: &Broker,
        (version, hello): (Version, Packet),
    ) -> Result<io::Result<Self>, Error> {
        let mut wire = Wire::open(container, launch, broker).await?;
        wire.send(&hello);
        let response = match wire.next_packet().await {
            Ok(packet) if packet.kind == kind::CONNACK => packet,
            Ok(_) => return Ok(Err(malformed())),
            Err(error) => return Ok(Err(error)),
        };
        if let Some(code) =
            response.connection_code().filter(|code| *code != 0 && !UNSUPPORTED_VERSION.contains(code))
        {
            return Err(Refusal::Connection { broker: broker.to_string(), code }.into());
        }
        Ok(response.acceptance(version).map(|(is_resumed, limits)| {
            if let Some(seconds) = limits.keep_alive.filter(|seconds| *seconds > 0) {
                wire.keep_alive = Duration::from_secs(seconds.into());
            }
            wire.ping_at = Instant::now() + wire.keep_alive;
            let capabilities = response.capabilities(version).unwrap_or_default();
            Self { version, limits, capabilities, is_resumed, wire }
        }))
    }

    /// Queues a packet.
    pub(crate) fn send(&mut self, packet: &Packet) {
        self.wire.send(packet);
    }

    /// Queues a packet that consists of an identifier.
    pub(crate) fn acknowledge(&mut self, kind: u8, id: u16) {
        self.send(&Packet::new(kind, &id.to_be_bytes()));
    }

    /// Queues a PINGREQ, and returns its number for [`Self::has_answered`].
    pub(crate) fn ping(&mut self) -> u64 {
        self.wire.ping()
    }

    /// Whether the broker has responded to a PINGREQ, and so has read all that was queued before it.
    pub(crate) fn has_answered(&self, ping: u64) -> bool {
        self.wire.pongs >= ping
    }

    /// Whether so much waits to be sent that the owner should not queue more.
    pub(crate) fn is_congested(&self) -> bool {
        self.wire.output.len() >= BUFFER_BYTES
    }

    /// Sends and receives until something happens. Dropping the future loses nothing.
    ///
    /// # Errors
    /// When the connection has ended.
    pub(crate) async fn next(&mut self, reading: ReadMode) -> io::Result<Event> {
        self.wire.next(reading).await
    }

    /// Sends what is queued, and ends the connection.
    pub(crate) async fn close(self) {
        self.close_with_expiry(None).await;
    }

    /// The same; a broker of MQTT 5 then keeps the session for so many seconds instead.
    pub(crate) async fn close_with_expiry(mut self, expiry: Option<u32>) {
        let has_session = self.version == Version::V5 && self.capabilities.session_expiry != Some(0);
        let body = match expiry {
            // The reason code, the length of the properties, and the Session Expiry Interval.
            Some(seconds) if has_session => [&[0, 5, 0x11][..], &seconds.to_be_bytes()].concat(),
            _ => Vec::new(),
        };
        self.send(&Packet::new(kind::DISCONNECT, &body));
        let Wire { reader, writer, output, .. } = &mut self.wire;
        let close = async {
            writer.write_all(output).await?;
            writer.shutdown().await?;
            // Closing with unread bytes would reset the connection before the broker has read everything.
            tokio::io::copy(reader, &mut tokio::io::sink()).await
        };
        // The broker sends again what was not acknowledged.
        let _ = timeout(CLOSE_TIMEOUT, close).await;
    }
}

impl Wire {
    async fn open(container: &Container, launch: &Arc<Launch>, broker: &Broker) -> Result<Self, Error> {
        let descriptor = container.account.take_descriptors(1).map_err(|_| Error::TooManyConnections)?;
        let net = container.net.clone();
        let (stream, remote) = dial::open(container, launch, broker).await?;
        let (reader, writer) = tokio::io::split(stream);
        Ok(Self {
            reader,
            writer,
            input: Vec::new(),
            unwanted: 0,
            max_packet_bytes: max_message_bytes(container).try_into().unwrap_or(u32::MAX),
            output: Vec::new(),
            is_flushed: true,
            keep_alive: Duration::from_secs(broker.keep_alive.into()),
            ping_at: Instant::now() + CONNECT_TIMEOUT,
            is_alive: true,
            pings: 0,
            pongs: 0,
            forbidden: Box::pin(async move { net.until_forbidden(remote).await }),
            _descriptor: descriptor,
        })
    }

    fn send(&mut self, packet: &Packet) {
        self.output.extend(packet.encode());
        self.is_flushed = false;
    }

    fn ping(&mut self) -> u64 {
        self.send(&Packet::new(kind::PINGREQ, &[]));
        self.pings += 1;
        self.pings
    }

    async fn next_packet(&mut self) -> io::Result<Packet> {
        loop {
            if let Event::Packet(packet) = self.next(ReadMode::On).await? {
                return Ok(packet);
            }
        }
    }

    async fn next(&mut self, reading: ReadMode) -> io::Result<Event> {
        loop {
            if reading == ReadMode::Paused {
                self.is_alive = true;
            } else if let Some(event) = self.take()? {
                return Ok(event);
            }
            self.input.reserve(BUFFER_BYTES / 2);
            // A broker that does not read gets no further acknowledgements to read.
            let reads = reading == ReadMode::On && self.output.len() <= 2 * self.max_packet_bytes as usize;
            tokio::select! {
                biased;
                () = &mut self.forbidden => return Err(io::Error::other("a network policy forbids the connection")),
                written = write(&mut self.writer, &self.output), if !self.is_flushed => match written? {
                    Some(length) => {
                        self.output.drain(..length);
                        // The PINGREQ may wait behind a large message.
                        self.is_alive |= !self.output.is_empty();
                    }
                    None => {
                        self.output.shrink_to(BUFFER_BYTES);
                        self.is_flushed = true;
                        return Ok(Event::Sent);
                    }
                },
                () = sleep_until(self.ping_at) => {
                    if !std::mem::take(&mut self.is_alive) {
                        return Err(io::Error::new(ErrorKind::TimedOut, "the broker does not respond"));
                    }
                    self.ping();
                    self.ping_at = Instant::now() + self.keep_alive;
                }
                read = self.reader.read_buf(&mut self.input), if reads => {
                    if read? == 0 {
                        return Err(io::Error::new(ErrorKind::UnexpectedEof, "the broker closed the connection"));
                    }
                    self.is_alive = true;
                }
            }
        }
    }

    /// The next packet among the received bytes that concerns the owner.
    fn take(&mut self) -> io::Result<Option<Event>> {
        if self.unwanted > 0 {
            let bytes: Vec<_> = self.input.drain(..self.unwanted.min(self.input.len())).collect();
            self.unwanted -= bytes.len();
            self.input.reserve(self.unwanted.min(FRAGMENT_BYTES));
            return Ok((!bytes.is_empty()).then_some(Event::Fragment(bytes)));
        }
        let packet = match Packet::take(&mut self.input, self.max_packet_bytes) {
            Ok(Some(packet)) => packet,
            Ok(None) => return Ok(None),
            Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                let Some((packet, size)) = Packet::beginning(&self.input) else { return Ok(None) };
                self.unwanted = size;
                let is_message = packet.kind == kind::PUBLISH;
                return if is_message { Ok(Some(Event::Oversized(packet, size))) } else { Err(error) };
            }
            Err(error) => return Err(error),
        };
        self.input.shrink_to(BUFFER_BYTES);
        match packet.kind {
            kind::PINGRESP => {
                self.pongs += 1;
                Ok(Some(Event::Pong))
            }
            kind::DISCONNECT => {
                let (code, cause) = packet.disconnection();
                Err(io::Error::other(Dismissal { code, cause }))
            }
            _ => Ok(Some(Event::Packet(packet))),
        }
    }
}

/// Writes some of the bytes and returns their number; flushes if there are none.
async fn write(writer: &mut WriteHalf<BoxedStream>, bytes: &[u8]) -> io::Result<Option<usize>> {
    if bytes.is_empty() {
        return writer.flush().await.map(|()| None);
    }
    match writer.write(bytes).await? {
        0 => Err(ErrorKind::WriteZero.into()),
        length => Ok(Some(length)),
    }
}
