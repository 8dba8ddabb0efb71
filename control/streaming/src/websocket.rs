//! WebSocket below the streams: the messages of an upgraded connection, and one stream of bytes in them.

use std::future::ready;
use std::io;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::{Sink, SinkExt, Stream, StreamExt};
use sampan_http::buffers::Sizes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

/// Longest message on a large machine. Clients send what they read at once, a megabyte at most.
const MAX_MESSAGE_BYTES: usize = 4 << 20;

/// The server's side of a connection that was upgraded to WebSocket.
pub async fn accept<C>(connection: C) -> WebSocketStream<C>
where
    C: AsyncRead + AsyncWrite + Unpin,
{
    let sizes = Sizes::of_this_machine();
    let longest = Some((sizes.budget() / 4).clamp(MAX_MESSAGE_BYTES / 4, MAX_MESSAGE_BYTES));
    let config = WebSocketConfig::default()
        .read_buffer_size(sizes.copy())
        .write_buffer_size(sizes.copy())
        .max_message_size(longest)
        .max_frame_size(longest);
    WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await
}

/// Messages whose end is a close with the status of a connection that has done its work (1000): clients take a
/// close without a status for a fault.
pub(crate) struct ClosesInOrder<S> {
    messages: S,
    closing: bool,
}

impl<S> ClosesInOrder<S> {
    pub(crate) fn new(messages: S) -> Self {
        Self { messages, closing: false }
    }
}

impl<S> Sink<Message> for ClosesInOrder<S>
where
    S: Sink<Message, Error = Error> + Unpin,
{
    type Error = Error;

    fn poll_ready(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.messages.poll_ready_unpin(context)
    }

    fn start_send(mut self: Pin<&mut Self>, message: Message) -> Result<(), Error> {
        self.messages.start_send_unpin(message)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.messages.poll_flush_unpin(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if !self.closing {
            let free = ready!(self.messages.poll_ready_unpin(context));
            self.closing = true;
            let close = CloseFrame { code: CloseCode::Normal, reason: "".into() };
            // Where the client closed first, its close has been answered.
            drop(free.and_then(|()| self.messages.start_send_unpin(Message::Close(Some(close)))));
        }
        self.messages.poll_close_unpin(context)
    }
}

/// The bytes in a connection's binary messages, without regard to where one ends. An empty message is no end.
pub fn tunnel<C>(messages: WebSocketStream<C>) -> impl AsyncRead + AsyncWrite + Send
where
    C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (write, read) = messages.split();
    let read = read.filter_map(|message| {
        ready(match message {
            Ok(Message::Binary(bytes)) => Some(Ok(bytes)),
            Ok(_) => None,
            Err(error) => Some(Err(broken(error))),
        })
    });
    let write = ClosesInOrder::new(write)
        .with(|bytes: Bytes| ready(Ok::<_, Error>(Message::Binary(bytes))))
        .sink_map_err(broken);
    tokio::io::join(StreamReader::new(read), SinkWriter::new(CopyToBytes::new(write)))
}

/// The content of one message.
#[derive(Debug, PartialEq, Eq)]
pub enum Payload {
    /// A text message.
    Text(String),
    /// A binary message.
    Binary(Bytes),
}

/// Sends messages on a connection that was upgraded to WebSocket, until they end or the client leaves. The client's
/// pings are answered, and its messages are dropped.
pub async fn send_all<C>(connection: C, payloads: impl Stream<Item = Payload>)
where
    C: AsyncRead + AsyncWrite + Unpin,
{
    exchange(connection, payloads, |_| ControlFlow::Continue(())).await;
}

/// The same, but `on_text` gets the client's text messages, and may end the connection.
pub async fn exchange<C>(
    connection: C,
    payloads: impl Stream<Item = Payload>,
    mut on_text: impl FnMut(&str) -> ControlFlow<()>,
) where
    C: AsyncRead + AsyncWrite + Unpin,
{
    let (write, mut read) = accept(connection).await.split();
    let messages = payloads.map(|payload| match payload {
        Payload::Text(text) => Ok(Message::text(text)),
        Payload::Binary(bytes) => Ok(Message::Binary(bytes)),
    });
    let listen = async {
        while let Some(Ok(message)) = read.next().await {
            if let Message::Text(text) = message
                && on_text(&text).is_break()
            {
                break;
            }
        }
    };
    tokio::select! {
        // An error means that the client has left.
        _ = messages.forward(ClosesInOrder::new(write)) => {}
        () = listen => {}
    }
}

pub(crate) fn broken(error: Error) -> io::Error {
    match error {
        Error::Io(error) => error,
        Error::ConnectionClosed | Error::AlreadyClosed => io::ErrorKind::ConnectionReset.into(),
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    }
}
