//! One forwarded connection: a stream for data and one for errors.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::SinkExt as _;
use sampan_streaming::spdy::frame::Frame;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

use super::tunnel::{self, Reader, Streams, Tunnels, Writer};
use crate::error::Error;
use crate::print::printable;

/// Pings keep proxies from closing an idle connection.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How long the server gets to deliver data to which the pod has not responded. It does not report the delivery, and
/// discards the data when the connection ends.
const LINGER: Duration = Duration::from_secs(10);
/// Maximum size of an error message, in bytes.
const MAX_MESSAGE: usize = 64 << 10;

/// Why a connection has not ended in order.
enum Failure {
    /// The client or the pod has reset it, which is their own affair.
    Reset,
    Error(Error),
}

/// The local connection. It is reset when it is dropped before both directions have ended.
struct Client {
    stream: TcpStream,
    is_complete: bool,
}

impl Client {
    fn new(stream: TcpStream) -> Self {
        // Without TCP_NODELAY the connection works too, only slower.
        drop(stream.set_nodelay(true));
        Self { stream, is_complete: false }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if !self.is_complete {
            drop(self.stream.set_zero_linger());
        }
    }
}

/// Copies both directions until they have ended. After a failure, and if the future is dropped, the client gets a reset, so
/// that it does not take partial data for complete.
pub(super) async fn forward(tunnels: &Tunnels<'_>, client: TcpStream, port: u16) -> Result<(), Error> {
    let mut client = Client::new(client);
    match copy(tunnels, &mut client, port).await {
        Ok(()) | Err(Failure::Reset) => Ok(()),
        Err(Failure::Error(error)) => Err(error),
    }
}

async fn copy(tunnels: &Tunnels<'_>, client: &mut Client, port: u16) -> Result<(), Failure> {
    let (mut tunnel, streams) = tunnels.take(port).await.map_err(Failure::Error)?;
    let (from_client, to_client) = client.stream.split();
    let is_unanswered = Cell::new(false);
    tokio::try_join!(
        upload(from_client, &mut tunnel.writer, streams, &is_unanswered),
        download(&mut tunnel.reader, to_client, streams, &is_unanswered)
    )?;
    client.is_complete = true;
    if is_unanswered.get() {
        tokio::time::sleep(LINGER).await;
    } else {
        tunnels.idle.keep(tunnel);
    }
    Ok(())
}

async fn upload(
    mut client: ReadHalf<'_>,
    writer: &mut Writer,
    streams: Streams,
    is_unanswered: &Cell<bool>,
) -> Result<(), Failure> {
    let mut buffer = vec![0; 32 << 10];
    loop {
        let Ok(count) = tokio::time::timeout(PING_INTERVAL, client.read(&mut buffer)).await else {
            writer.send(Frame::Ping(1)).await?;
            continue;
        };
        let count = count.map_err(|_| Failure::Reset)?;
        let bytes = Bytes::copy_from_slice(buffer.get(..count).unwrap_or_default());
        writer.send(Frame::Data { stream: streams.data, bytes, end: count == 0 }).await?;
        if count == 0 {
            return Ok(());
        }
        is_unanswered.set(true);
    }
}

async fn download(
    reader: &mut Reader,
    mut client: WriteHalf<'_>,
    streams: Streams,
    is_unanswered: &Cell<bool>,
) -> Result<(), Failure> {
    let (mut message, mut has_data_ended, mut have_errors_ended) = (Vec::new(), false, false);
    while !(has_data_ended && have_errors_ended) {
        let frame = match next(reader, streams).await {
            Err(_) if !message.is_empty() => return Err(reported(&message)),
            frame => frame?,
        };
        let Frame::Data { stream, bytes, end } = frame else { continue };
        if stream == streams.data {
            is_unanswered.set(is_unanswered.get() && bytes.is_empty());
            client.write_all(&bytes).await.map_err(|_| Failure::Reset)?;
            has_data_ended = end;
            if end {
                client.shutdown().await.map_err(|_| Failure::Reset)?;
            }
        } else {
            message.extend_from_slice(&bytes);
            have_errors_ended = end;
            if (end && !message.is_empty()) || message.len() > MAX_MESSAGE {
                return Err(reported(&message));
            }
        }
    }
    Ok(())
}

/// The failure that the server has described on the stream for errors.
fn reported(message: &[u8]) -> Failure {
    Failure::Error(Error::Stream(printable(&String::from_utf8_lossy(message))))
}

/// The next frame; a reset and the connection's end are failures.
async fn next(reader: &mut Reader, streams: Streams) -> Result<Frame, Failure> {
    match tunnel::next(reader, streams).await? {
        Frame::Reset { .. } => Err(Failure::Reset),
        frame => Ok(frame),
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Error(tunnel::lost(&error))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_client_gets_small_writes_at_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        assert!(Client::new(accepted).stream.nodelay().unwrap());
    }
}
