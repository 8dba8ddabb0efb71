//! Finds the clients of services that have vanished, such as devices that lost their power.
//!
//! A client may pause or be out of reach for as long as it likes, as without a proxy. Only while the node is short of
//! descriptors or memory for new clients must the present ones show that they still exist.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::{BoxStream, StreamExt as _};
use sampan_http::buffers::relayed::Relayed;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use crate::system;

/// A client has vanished if it acknowledges nothing for so long.
const SILENCE: Duration = Duration::from_mins(2);
/// The probes during a shortage. They find a client within seconds if it has been silent for long enough already.
const PROBES: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_mins(1)).with_interval(Duration::from_secs(5));
/// Linux' default.
const RARE_PROBES: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_hours(2)).with_interval(Duration::from_secs(75));

/// How long after the last refusal a shortage is over.
const SHORTAGE_DURATION: Duration = Duration::from_mins(3);

/// Tells the open connections that a new client was refused for lack of room.
#[derive(Default)]
pub(super) struct Shortage(watch::Sender<()>);

/// A client's connection, which fails if the client does not respond during a shortage.
pub(super) struct ProbedClient {
    client: Relayed,
    /// True at the beginning of each shortage, and false at its end.
    shortages: BoxStream<'static, bool>,
}

impl Shortage {
    pub(super) fn report(&self) {
        self.0.send_replace(());
    }

    pub(super) fn watch(&self, client: Relayed) -> ProbedClient {
        let shortages =
            futures::stream::unfold((self.0.subscribe(), false), async |(mut refusals, was_short)| {
                if was_short {
                    // A shortage that goes on begins again at once, because its refusals have not been read.
                    tokio::time::sleep(SHORTAGE_DURATION).await;
                } else {
                    refusals.changed().await.ok()?;
                }
                Some((!was_short, (refusals, !was_short)))
            });
        ProbedClient { client, shortages: shortages.fuse().boxed() }
    }
}

impl ProbedClient {
    /// Follows the shortages. The copy always waits for a read or a write of the client, so both call this.
    fn follow(&mut self, cx: &mut Context<'_>) -> Pin<&mut Relayed> {
        while let Poll::Ready(Some(is_short)) = self.shortages.poll_next_unpin(cx) {
            let socket = SockRef::from(&self.client);
            let changed = if is_short { require_responses(&self.client) } else { allow_silence(&socket) };
            if let Err(error) = changed {
                tracing::debug!(%error, "failed to change the keep-alives of a service's client");
            }
        }
        Pin::new(&mut self.client)
    }
}

impl AsyncRead for ProbedClient {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.follow(cx).poll_read(cx, buf)
    }
}

impl AsyncWrite for ProbedClient {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.follow(cx).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.client).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.client).poll_shutdown(cx)
    }
}

/// Makes a connection fail when its peer is silent for two minutes. A listener passes that on to its connections.
///
/// # Errors
/// Those of the kernel.
pub fn require_responses(socket: &impl AsFd) -> io::Result<()> {
    let socket = SockRef::from(socket);
    socket.set_tcp_keepalive(&PROBES)?;
    system::set_user_timeout(&socket, SILENCE)
}

fn allow_silence(socket: &socket2::Socket) -> io::Result<()> {
    socket.set_tcp_keepalive(&RARE_PROBES)?;
    system::set_user_timeout(socket, Duration::ZERO)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Whether the client is probed after it has been idle for two more minutes.
    async fn is_probed_later(client: &mut ProbedClient) -> bool {
        tokio::time::timeout(SILENCE, client.read_u8()).await.unwrap_err();
        SockRef::from(&client.client).tcp_keepalive_time().unwrap() <= SILENCE
    }

    #[tokio::test]
    async fn a_client_is_probed_only_for_a_while_after_a_shortage() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let shortage = Shortage::default();
        let mut client = shortage.watch(Relayed::client(stream));
        tokio::time::pause();
        assert!(!is_probed_later(&mut client).await);
        shortage.report();
        assert!(is_probed_later(&mut client).await);
        assert!(!is_probed_later(&mut client).await);
    }
}
