//! The connections to the server: SPDY in WebSocket messages, as kubectl sends them. The simpler protocol of numbered channels
//! cannot end one direction alone.
//!
//! A stream that is not read holds up the others of its tunnel. So a tunnel carries one forwarded connection at a time, and is
//! then kept for the next one.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use sampan_streaming::spdy::frame::{Decoder, Encoder, Frame};
use sampan_streaming::websocket;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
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
    pub idle: IdleTunnels,
}

/// The tunnels that carry no connection, each with the time since which it is idle, the newest last.
#[derive(Default)]
pub(super) struct IdleTunnels(RefCell<Vec<(Instant, Tunnel)>>);

impl<'a> Tunnels<'a> {
    /// Opens the first tunnel to the pod with this path, so that a missing permission is reported at once.
    pub(super) async fn open(session: &'a Session, pod: &'a str) -> Result<Self, Error> {
        let tunnels = Self { session, pod, idle: IdleTunnels::default() };
        tunnels.idle.keep(tunnels.connect().await?);
        Ok(tunnels)
    }

    /// A tunnel with new streams to a port.
    pub(super) async fn take(&self, port: u16) -> Result<(Tunnel, Streams), Error> {
        if let Some(taken) = self.idle.take(port).await {
            return Ok(taken);
        }
        let mut tunnel = self.connect().await?;
        let streams = tunnel.open_streams(port).await.map_err(|error| lost(&error))?;
        Ok((tunnel, streams))
    }

    async fn connect(&self) -> Result<Tunnel, Error> {
        let socket = self.session.upgrade(&format!("{}/portforward", self.pod), PROTOCOL).await?;
        Ok(Tunnel::new(websocket::tunnel(socket)))
    }
}

impl IdleTunnels {
    /// Keeps a tunnel whose streams have ended.
    pub(super) fn keep(&self, tunnel: Tunnel) {
        let mut idle = self.0.borrow_mut();
        if idle.len() < MAX_IDLE && tunnel.next_stream < LAST_STREAM {
            idle.push((Instant::now(), tunnel));
        }
    }

    /// The newest tunnel that still works, with new streams to a port.
    async fn take(&self, port: u16) -> Option<(Tunnel, Streams)> {
        // The server may have closed an idle tunnel. No data has been sent by then.
        loop {
            let mut tunnel = self.pop_newest()?;
            match tokio::time::timeout(REPLY_TIMEOUT, tunnel.open_streams(port)).await {
                Ok(Ok(streams)) => return Some((tunnel, streams)),
                Ok(Err(_)) => {}
                // The others have the same path.
                Err(_) => self.0.borrow_mut().clear(),
            }
        }
    }

    fn pop_newest(&self) -> Option<Tunnel> {
        let mut idle = self.0.borrow_mut();
        idle.retain(|(since, _)| since.elapsed() < IDLE_TIMEOUT);
        idle.pop().map(|(_, tunnel)| tunnel)
    }
}

impl Tunnel {
    fn new(connection: impl AsyncRead + AsyncWrite + 'static) -> Self {
        let (read, write) = tokio::io::split(connection);
        let reader = Reader::new(Box::pin(read), Decoder::new());
        let writer = Writer::new(Box::pin(write), Encoder::new());
        Self { reader, writer, next_stream: 1 }
    }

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

#[cfg(test)]
mod tests {
    use sampan_streaming::spdy::headers::Headers;

    use super::*;

    /// Adds an idle tunnel, and returns the server's end of it.
    fn add_silent(idle: &IdleTunnels) -> Tunnel {
        let (client, server) = tokio::io::duplex(4 << 10);
        idle.keep(Tunnel::new(client));
        Tunnel::new(server)
    }

    /// The same with a server that accepts the first data stream.
    async fn add_working(idle: &IdleTunnels) -> Tunnel {
        let mut server = add_silent(idle);
        server
            .writer
            .send(Frame::Reply { stream: 3, headers: Headers::default(), end: false })
            .await
            .unwrap();
        server
    }

    #[tokio::test(start_paused = true)]
    async fn a_tunnel_is_used_again_only_within_the_idle_timeout() {
        let idle = IdleTunnels::default();
        let _servers = [add_working(&idle).await, add_working(&idle).await];
        tokio::time::advance(IDLE_TIMEOUT / 2).await;
        assert!(idle.take(80).await.is_some());
        tokio::time::advance(IDLE_TIMEOUT / 2).await;
        assert!(idle.take(80).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_tunnel_that_the_server_has_closed_is_skipped() {
        let idle = IdleTunnels::default();
        let _server = add_working(&idle).await;
        drop(add_silent(&idle));
        assert!(idle.take(80).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_tunnel_that_does_not_reply_is_given_up_with_the_older_ones() {
        let idle = IdleTunnels::default();
        let _servers = [add_working(&idle).await, add_silent(&idle)];
        let taken = tokio::time::timeout(2 * REPLY_TIMEOUT, idle.take(80)).await;
        assert!(taken.unwrap().is_none());
    }
}
