//! A connection to a registry whose bytes count towards the node's month, and which breaks at the cap.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use sampan_http::BoxedStream;
use sampan_http::connect::{Connector, Origin, Scheme};
use sampan_meter::{Meter, Use};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Estimates of the bytes that open and close a connection, without TLS and with it.
const HANDSHAKES: (u64, u64) = (500, 7_500);

struct Counted {
    stream: BoxedStream,
    meter: Meter,
}

/// Opens a connection, unless the cap is reached.
pub(super) async fn connect(connector: &Connector, origin: &Origin, meter: Meter) -> io::Result<BoxedStream> {
    meter.allowance().map_err(io::Error::other)?;
    let stream = connector.connect(origin).await;
    // Errors of the kind `Other` come before the TLS handshake.
    if !stream.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::Other) {
        meter
            .record(Use::Downloads, if origin.scheme == Scheme::Https { HANDSHAKES.1 } else { HANDSHAKES.0 });
    }
    Ok(Box::new(Counted { stream: stream?, meter }))
}

impl Counted {
    /// A twentieth is added for the headers of packets and their acknowledgements.
    fn record(&self, bytes: usize) {
        self.meter.record(Use::Downloads, (bytes + bytes / 20) as u64);
    }
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.meter.allowance().map_err(io::Error::other)?;
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        self.record(buf.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Counted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        self.record(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
