//! The TCP sockets of a connection that this process relays, so that each end learns what has happened to the other.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Finds a dead server within two minutes. This machine answers the client's own keep-alives, so they cannot find it.
const SERVER_KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_mins(1))
    .with_interval(Duration::from_secs(10))
    .with_retries(6);

/// One side of a relayed connection. Unless it was shut down, closing it resets the connection, also when the process is
/// killed: the peer must not take half a message for a whole one.
#[derive(Debug)]
pub struct Relayed(TcpStream);

impl Relayed {
    /// The side of the client. It may pause or be out of reach for as long as the system's keep-alives allow, which is
    /// over two hours by default.
    #[must_use]
    pub fn client(stream: TcpStream) -> Self {
        let relayed = Self::new(stream);
        log_failure(relayed.socket().set_keepalive(true));
        relayed
    }

    /// The side of the server.
    #[must_use]
    pub fn server(stream: TcpStream) -> Self {
        let relayed = Self::new(stream);
        log_failure(relayed.socket().set_tcp_keepalive(&SERVER_KEEPALIVE));
        relayed
    }

    fn new(stream: TcpStream) -> Self {
        log_failure(stream.set_zero_linger());
        // The sender has decided how to group its bytes.
        log_failure(stream.set_nodelay(true));
        Self(stream)
    }

    fn socket(&self) -> SockRef<'_> {
        SockRef::from(&self.0)
    }
}

impl AsFd for Relayed {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Some systems refuse options once the peer has gone. The next read or write reports that.
fn log_failure(outcome: io::Result<()>) {
    if let Err(error) = outcome {
        tracing::debug!(%error, "failed to set an option of a relayed connection");
    }
}

impl AsyncRead for Relayed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Relayed {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.0).poll_shutdown(cx))?;
        // The message is whole, so the kernel may deliver its rest after the socket is closed.
        log_failure(self.socket().set_linger(None));
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use sampan_resources::Consumer;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;

    use super::*;
    use crate::buffers::Pools;
    use crate::buffers::copy::copy_bidirectional;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (near, listener.accept().await.unwrap().0)
    }

    /// A client, a server, and the task that relays between them.
    async fn relayed() -> (TcpStream, TcpStream, JoinHandle<io::Result<()>>) {
        let (client, front) = pair().await;
        let (back, server) = pair().await;
        let mut front = Relayed::client(front);
        let mut back = Relayed::server(back);
        let allowance = Pools::of(Consumer::Traffic).allowance();
        (
            client,
            server,
            tokio::spawn(async move { copy_bidirectional(&mut front, &mut back, &allowance).await }),
        )
    }

    /// All that arrives, and how the stream ends.
    async fn read_all(stream: &mut TcpStream) -> (Vec<u8>, Result<(), io::ErrorKind>) {
        let mut received = Vec::new();
        let end = stream.read_to_end(&mut received).await;
        (received, end.map(drop).map_err(|error| error.kind()))
    }

    #[tokio::test]
    async fn an_abort_of_either_side_follows_its_last_bytes_as_a_reset() {
        for client_aborts in [true, false] {
            let (client, server, _relay) = relayed().await;
            let (mut aborting, mut other) = if client_aborts { (client, server) } else { (server, client) };
            aborting.write_all(b"half").await.unwrap();
            aborting.set_zero_linger().unwrap();
            drop(aborting);
            assert_eq!(read_all(&mut other).await, (b"half".to_vec(), Err(io::ErrorKind::ConnectionReset)));
        }
    }

    #[tokio::test]
    async fn a_response_to_an_unread_upload_arrives_and_its_abort_is_no_orderly_end() {
        let (client, mut server, _relay) = relayed().await;
        let (mut reading, mut writing) = client.into_split();
        let upload = tokio::spawn(async move { while writing.write_all(&[0; 4096]).await.is_ok() {} });
        server.read_exact(&mut [0; 100]).await.unwrap();
        server.readable().await.unwrap();
        server.write_all(b"413").await.unwrap();
        server.set_zero_linger().unwrap();
        drop(server);
        let mut response = [0; 3];
        reading.read_exact(&mut response).await.unwrap();
        assert_eq!(&response, b"413");
        // Nothing more arrives until the reset, which ends the upload too.
        drop(reading.read(&mut response).await);
        let error = reading.as_ref().peer_addr().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotConnected);
        upload.await.unwrap();
    }

    #[tokio::test]
    async fn the_end_of_the_relay_resets_a_side_unless_its_message_was_whole() {
        let (mut client, mut server, relay) = relayed().await;
        client.write_all(b"whole").await.unwrap();
        client.shutdown().await.unwrap();
        assert_eq!(read_all(&mut server).await, (b"whole".to_vec(), Ok(())));
        relay.abort();
        assert_eq!(read_all(&mut client).await, (Vec::new(), Err(io::ErrorKind::ConnectionReset)));
    }
}
