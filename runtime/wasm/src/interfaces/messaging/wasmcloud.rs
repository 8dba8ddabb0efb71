//! `wasmcloud:messaging/consumer` over the broker that the container's variables name: version 0.2 blocks, version 0.3
//! is asynchronous and has streams as bodies.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use sampan_images::application;
use sampan_mqtt_wire::{Message, topic};
use sampan_wasi::Slot;
use tokio::sync::oneshot;
use wasmtime::component::{Accessor, HasSelf, Source, StreamConsumer, StreamReader, StreamResult};
use wasmtime::{AsContextMut, Result, StoreContextMut};

use super::Connection;
use super::bindings::wasmcloud::messaging0_2_0::consumer as v2;
use super::bindings::wasmcloud::messaging0_3_0::consumer as v3;
use crate::guest::Guest;
use crate::mqtt::{self, Broker, Error, Unsupported, Variables, subject};

/// How long a request waits for its reply if the guest does not say.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

impl From<Message> for v2::BrokerMessage {
    fn from(message: Message) -> Self {
        Self {
            reply_to: subject::reply_to(&message),
            subject: topic::to_subject(&message.topic),
            body: message.payload,
        }
    }
}

impl v3::BrokerMessage {
    /// A received message, with its body as a stream of this store.
    ///
    /// # Errors
    /// When the store has no room for the stream.
    pub(crate) fn new(store: impl AsContextMut, message: Message) -> Result<Self> {
        let v2::BrokerMessage { subject, body, reply_to } = message.into();
        Ok(Self { subject, body: StreamReader::new(store, body)?, reply_to })
    }
}

impl From<Error> for v3::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::InvalidTopic(_) => Self::SubjectInvalid,
            Error::Refused(_) => Self::AccessDenied,
            Error::NoReply => Self::Timeout,
            Error::Unreachable(_) => Self::BrokerUnavailable,
            Error::TooLarge(_) => Self::MessageTooLarge,
            Error::TooManyConnections => Self::QuotaExceeded,
            Error::Unsupported(error) => Self::Other(error.to_string()),
        }
    }
}

fn connection(guest: &Guest) -> Result<Connection, Error> {
    let named = Broker::of_container(Variables(guest.launch.environment()), &application::Broker::default());
    Connection::new(guest, named.map_err(Unsupported::Setting)?.ok_or(Unsupported::NoBroker)?)
}

impl Connection {
    async fn request(&self, message: Message, limit: Duration) -> Result<Message, Error> {
        Box::pin(self.publisher.request(&self.container, &self.launch, message, limit)).await
    }
}

impl v2::Host for Guest {
    async fn request(
        &mut self,
        subject: String,
        body: Vec<u8>,
        timeout_ms: u32,
    ) -> Result<Result<v2::BrokerMessage, String>> {
        let connection = connection(self);
        let limit = Duration::from_millis(timeout_ms.into());
        let reply = async { connection?.request(subject::message(&subject, body, None), limit).await };
        Ok(reply.await.map(Into::into).map_err(|error| error.to_string()))
    }

    async fn publish(&mut self, message: v2::BrokerMessage) -> Result<Result<(), String>> {
        let connection = connection(self);
        let message = subject::message(&message.subject, message.body, message.reply_to.as_deref());
        Ok(async { connection?.publish(message).await }.await.map_err(|error| error.to_string()))
    }
}

type Host = Accessor<Slot, HasSelf<Guest>>;

/// Collects a body, and sends it when wasmtime drops the collector at the stream's end.
struct BodyCollector {
    bytes: Vec<u8>,
    limit: usize,
    /// Dropped when the body is too large.
    done: Option<oneshot::Sender<Vec<u8>>>,
}

impl StreamConsumer<Slot> for BodyCollector {
    type Item = u8;

    fn poll_consume(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        store: StoreContextMut<'_, Slot>,
        source: Source<'_, u8>,
        _finish: bool,
    ) -> Poll<Result<StreamResult>> {
        let mut source = source.as_direct(store);
        let offered = source.remaining()?;
        let length = offered.len();
        if self.bytes.len() + length > self.limit {
            self.done = None;
            return Poll::Ready(Ok(StreamResult::Dropped));
        }
        self.bytes.extend_from_slice(offered);
        source.mark_read(length);
        Poll::Ready(Ok(StreamResult::Completed))
    }
}

impl Drop for BodyCollector {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            drop(done.send(std::mem::take(&mut self.bytes)));
        }
    }
}

/// Reads a body to its end, and finds the broker for it.
async fn collect(host: &Host, body: StreamReader<u8>) -> Result<Result<(Connection, Vec<u8>), Error>> {
    let (done, bytes) = oneshot::channel();
    let connection = host.with(|mut access| connection(access.get()));
    let limit = host.with(|mut access| mqtt::max_message_bytes(access.get().container()));
    host.with(|access| body.pipe(access, BodyCollector { bytes: Vec::new(), limit, done: Some(done) }))?;
    let bytes = bytes.await.map_err(|_| Error::TooLarge(limit));
    Ok(connection.and_then(|connection| Ok((connection, bytes?))))
}

/// Logs why the broker is not available, because this version's errors do not say.
fn log_and_convert(host: &Host, error: Error) -> v3::Error {
    if matches!(error, Error::Unreachable(_) | Error::Refused(_)) {
        host.with(|mut access| access.get().container().log.line(&format!("error: {error}")));
    }
    error.into()
}

impl v3::Host for Guest {}

impl v3::HostWithStore<Slot> for HasSelf<Guest> {
    async fn request(
        host: &Host,
        subject: String,
        body: StreamReader<u8>,
        timeout_ms: Option<u32>,
    ) -> Result<Result<v3::BrokerMessage, v3::Error>> {
        let limit = timeout_ms.map_or(DEFAULT_TIMEOUT, |millis| Duration::from_millis(millis.into()));
        let reply = match collect(host, body).await? {
            Ok((connection, body)) => connection.request(subject::message(&subject, body, None), limit).await,
            Err(error) => Err(error),
        };
        match reply {
            Ok(reply) => host.with(|access| v3::BrokerMessage::new(access, reply)).map(Ok),
            Err(error) => Ok(Err(log_and_convert(host, error))),
        }
    }

    async fn publish(host: &Host, message: v3::BrokerMessage) -> Result<Result<(), v3::Error>> {
        let published = match collect(host, message.body).await? {
            Ok((connection, body)) => {
                let message = subject::message(&message.subject, body, message.reply_to.as_deref());
                connection.publish(message).await
            }
            Err(error) => Err(error),
        };
        Ok(published.map_err(|error| log_and_convert(host, error)))
    }
}
