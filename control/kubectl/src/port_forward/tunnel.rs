//! The connections to the server: SPDY in WebSocket messages, as kubectl sends them. The simpler protocol of numbered channels
//! cannot end one direction alone.
//!
//! A stream that is not read holds up the others of its tunnel. So a tunnel carries one forwarded connection at a time, and is
//! then kept for the next one.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::time::{Duration, Instant};

use futures::{SinkExt as _, StreamExt as _};
use sampan_streaming::spdy::frame::{Decoder, Encoder, Frame};
use sampan_streaming::websocket;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::codec::{FramedRead, FramedWrite};

use crate::error::Error;
use crate::session::Session;

const PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
/// The most tunnels that are kept.
const MAX_IDLE: usize = 4;
/// An idle tunnel sends no pings, so a proxy may have forgotten an older one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the server may take to reply on an idle tunnel, whose path may be gone after a change of networks.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The IDs of streams have 31 bits.
const LAST_STREAM: u32 = 1 << 30;

pub(super) type Reader = FramedRead<Pin<Box<dyn AsyncRead>>, Decoder>;
pub(super) type Writer = FramedWrite<Pin<Box<dyn AsyncWrite>>, Encoder>;

/// The IDs of a forwarded connection's streams.
#[derive(Clone, Copy)]
pub(super) struct Streams {
    pub errors: u32,
    pub data: u32,
}

/// A connection to the server.
pub(super) struct Tunnel {
    pub reader: Reader,
    pub writer: Writer,
    next_stream: u32,
}

/// The tunnels to one pod.
pub(super) struct Tunnels<'a> {
    session: &'a Session,
    pod: &'a str,
    /// Each with the time since which it is idle, the newest last.
    idle: RefCell<Vec<(Instant, Tunnel)>>,
}

impl<'a> Tunnels<'a> {
    /// Opens the first tunnel to the pod with this path, so that a missing permission is reported at once.
    pub(super) async fn open(session: &'a Session, pod: &'a str) -> Result<Self, Error> {
        let tunnels = Self { session, pod, idle: RefCell::default() };
        tunnels.keep(tunnels.connect().await?);
        Ok(tunnels)
    }

    /// A tunnel with new streams to a port.
    pub(super) async fn take(&self, port: u16) -> Result<(Tunnel, Streams), Error> {
        // The server may have closed an idle tunnel. No data has been sent by then.
        while let Some(mut tunnel) = self.newest_idle() {
            match tokio::time::timeout(REPLY_TIMEOUT, tunnel.open_streams(port)).await {
                Ok(Ok(streams)) => return Ok((tunnel, streams)),
                Ok(Err(_)) => {}
                // The others have the same path.
                Err(_) => self.idle.borrow_mut().clear(),
            }
        }
        let mut tunnel = self.connect().await?;
        let streams = tunnel.open_streams(port).await.map_err(|error| lost(&error))?;
        Ok((tunnel, streams))
    }

    /// Keeps a tunnel whose streams have ended.
    pub(super) fn keep(&self, tunnel: Tunnel) {
        let mut idle = self.idle.borrow_mut();
        if idle.len() < MAX_IDLE && tunnel.next_stream < LAST_STREAM {
            idle.push((Instant::now(), tunnel));
        }
    }

    fn newest_idle(&self) -> Option<Tunnel> {
        let mut idle = self.idle.borrow_mut();
        idle.retain(|(since, _)| since.elapsed() < IDLE_TIMEOUT);
        idle.pop().map(|(_, tunnel)| tunnel)
    }

    async fn connect(&self) -> Result<Tunnel, Error> {
        let socket = self.session.upgrade(&format!("{}/portforward", self.pod), PROTOCOL).await?;
        let (read, write) = tokio::io::split(websocket::tunnel(socket));
        let reader = Reader::new(Box::pin(read), Decoder::new());
        let writer = Writer::new(Box::pin(write), Encoder::new());
        Ok(Tunnel { reader, writer, next_stream: 1 })
    }
}

impl Tunnel {
    async fn open_streams(&mut self, port: u16) -> io::Result<Streams> {
        // A client's IDs are odd.
        let streams = Streams { errors: self.next_stream, data: self.next_stream + 2 };
        self.next_stream += 4;
        let port = port.to_string();
        let request = streams.errors.to_string();
        for (stream, kind) in [(streams.errors, "error"), (streams.data, "data")] {
            let headers =
                [("streamtype", kind), ("port", &port), ("requestid", &request)].into_iter().collect();
            self.writer.feed(Frame::Open { stream, headers, end: stream == streams.errors }).await?;
        }
        self.writer.flush().await?;
        // Kubernetes discards data that arrives before its reply.
        loop {
            match next(&mut self.reader, streams).await? {
                Frame::Reply { stream, .. } if stream == streams.data => return Ok(streams),
                Frame::Reset { .. } => return Err(io::ErrorKind::ConnectionRefused.into()),
                _ => {}
            }
        }
    }
}

/// The next frame of these streams. Those of earlier ones may still arrive.
pub(super) async fn next(reader: &mut Reader, streams: Streams) -> io::Result<Frame> {
    loop {
        let frame = reader.next().await.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))?;
        if let Frame::Reply { stream, .. } | Frame::Reset { stream, .. } | Frame::Data { stream, .. } = frame
            && (stream == streams.errors || stream == streams.data)
        {
            return Ok(frame);
        }
    }
}

pub(super) fn lost(error: &io::Error) -> Error {
    Error::Stream(format!("lost the connection to the server: {error}"))
}
