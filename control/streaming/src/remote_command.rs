//! The streams of a command that runs elsewhere, as kubectl's `exec` and `attach` speak it: standard input, output
//! and error, the size of the terminal, and how it ended.
//!
//! Over SPDY the client opens a stream for each and says which it is; over WebSocket they are numbered channels.
//! How the end is reported differs with the protocol's version: [`Negotiated::tells_status`](crate::upgrade::Agreed).

use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::maybe_done;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::LINGER;
use crate::channels::{self, Framing};
use crate::spdy::{self, Opened};
use crate::substream::Substream;
use crate::upgrade::{Negotiated, Transport};

/// The versions over SPDY, the newest first. The fifth is there the same as the fourth.
pub const SPDY: [&str; 5] = [V5, V4, "v3.channel.k8s.io", V2, V1];
/// The versions over WebSocket.
pub const WEBSOCKET: [&str; 5] = [V5, V4, "v4.base64.channel.k8s.io", V1, "base64.channel.k8s.io"];

const V5: &str = "v5.channel.k8s.io";
const V4: &str = "v4.channel.k8s.io";
const V2: &str = "v2.channel.k8s.io";
const V1: &str = "channel.k8s.io";

/// How long the client may take to open its streams.
const OPENING: Duration = Duration::from_secs(30);
/// How long a command that was sent input may go on after its client has left. Its program may still have to be
/// compiled.
const GRACE: Duration = Duration::from_secs(300);
/// The same for a command with a terminal, whose user has hung up.
const TERMINAL_GRACE: Duration = Duration::from_secs(10);
/// The number of WebSocket channels, in the order of [`Kind`].
const CHANNELS: u8 = 5;

/// What a client wants to be connected to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamOptions {
    /// Standard input.
    pub stdin: bool,
    /// Standard output.
    pub stdout: bool,
    /// Standard error.
    pub stderr: bool,
    /// A terminal.
    pub tty: bool,
}

/// Columns and rows of a terminal.
pub type Size = (u16, u16);

/// The command's side of a connection.
#[derive(Debug)]
pub struct Session {
    /// What the client types or sends.
    pub stdin: Option<ReadHalf<Substream>>,
    /// What the client shows.
    pub stdout: Option<Substream>,
    /// The same for errors.
    pub stderr: Option<Substream>,
    /// The size of the client's terminal, once the client has sent it.
    pub size: watch::Receiver<Option<Size>>,
}

/// What a stream is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Stdin,
    Stdout,
    Stderr,
    Error,
    Resize,
}

impl Kind {
    const ALL: [Self; CHANNELS as usize] =
        [Self::Stdin, Self::Stdout, Self::Stderr, Self::Error, Self::Resize];

    fn name(self) -> &'static str {
        match self {
            Self::Stdin => "stdin",
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
            Self::Error => "error",
            Self::Resize => "resize",
        }
    }

    fn is_wanted(self, wanted: StreamOptions, agreed: &Negotiated) -> bool {
        match self {
            Self::Stdin => wanted.stdin,
            Self::Stdout => wanted.stdout,
            Self::Stderr => wanted.stderr,
            Self::Error => true,
            Self::Resize => {
                let old = agreed.transport == Transport::Spdy && ["", V1, V2].contains(&agreed.protocol);
                wanted.tty && !old
            }
        }
    }
}

/// The streams, by their [`Kind`].
type Streams = [Option<Substream>; CHANNELS as usize];

/// Runs `command` on a connection that goes on as agreed. What it returns is sent to the client as the command's
/// end, after all output; then the connection is shut down for writing.
///
/// Before version 5, a WebSocket client can end the input only by leaving. So a command that was sent input goes on
/// for a limited time without its client: it reads all that was sent, and its writes fail. Any other command is
/// dropped when the client leaves.
///
/// # Errors
/// When the connection broke, or the client did not open the streams that it wants.
pub async fn serve<C, F, R>(
    connection: C,
    agreed: &Negotiated,
    wanted: StreamOptions,
    command: F,
) -> io::Result<()>
where
    C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: FnOnce(Session) -> R,
    R: Future<Output = Vec<u8>>,
{
    let grace = if wanted.tty { TERMINAL_GRACE } else { GRACE };
    let finished = CancellationToken::new();
    match agreed.transport {
        Transport::Spdy => {
            let (mut opened, running) = spdy::serve_until(connection, finished.clone());
            let streams = async {
                let collected = timeout(OPENING, collect(&mut opened, wanted, agreed)).await;
                collected.map_err(io::Error::from).flatten()
            };
            run(running, streams, command, grace, finished).await
        }
        Transport::WebSocket => {
            let (channels, running) = channels::serve(connection, Framing::of(agreed.protocol), CHANNELS);
            let mut streams = Streams::default();
            for ((place, kind), channel) in streams.iter_mut().zip(Kind::ALL).zip(channels) {
                *place = kind.is_wanted(wanted, agreed).then_some(channel);
            }
            run(running, async { Ok(streams) }, command, grace, finished).await
        }
    }
}

/// Waits until the client has opened all that it wants.
async fn collect(
    opened: &mut mpsc::Receiver<Opened>,
    wanted: StreamOptions,
    agreed: &Negotiated,
) -> io::Result<Streams> {
    let mut streams = Streams::default();
    let is_missing =
        |(place, kind): (&Option<Substream>, Kind)| place.is_none() && kind.is_wanted(wanted, agreed);
    while streams.iter().zip(Kind::ALL).any(is_missing) {
        let Some(Opened { headers, stream }) = opened.recv().await else {
            return Err(io::ErrorKind::ConnectionReset.into());
        };
        // A stream that the command does not use is dropped, and so reset.
        let known = Kind::ALL.into_iter().zip(&mut streams);
        let mut wanted = known.filter(|(kind, _)| kind.is_wanted(wanted, agreed));
        if let Some((_, place)) = wanted.find(|(kind, _)| headers.get("streamtype") == Some(kind.name())) {
            *place = Some(stream);
        }
    }
    Ok(streams)
}

/// Runs the connection and the command side by side. Cancels `finished` when the command's exit status is written.
async fn run<F, R>(
    running: impl Future<Output = io::Result<()>>,
    streams: impl Future<Output = io::Result<Streams>>,
    command: F,
    grace: Duration,
    finished: CancellationToken,
) -> io::Result<()>
where
    F: FnOnce(Session) -> R,
    R: Future<Output = Vec<u8>>,
{
    let mut running = pin!(maybe_done(running));
    let mut streams = pin!(streams);
    let streams = tokio::select! {
        streams = &mut streams => streams,
        // The client may have opened its streams and sent its input before it left.
        () = &mut running => streams.await,
    }?;
    let [stdin, ..] = &streams;
    let has_input = stdin.as_ref().map(Substream::has_data);
    let mut command = Box::pin(execute(streams, command));
    tokio::select! {
        ended = &mut command => {
            ended?;
            finished.cancel();
            let _ = timeout(LINGER, &mut running).await;
        }
        () = &mut running => {
            if has_input.is_some_and(|has_input| has_input.load(Relaxed)) {
                drop(timeout(grace, command).await);
            }
        }
    }
    running.take_output().unwrap_or(Ok(()))
}

/// Runs the command, and sends its exit status.
async fn execute<F, R>(streams: Streams, command: F) -> io::Result<()>
where
    F: FnOnce(Session) -> R,
    R: Future<Output = Vec<u8>>,
{
    let [stdin, stdout, stderr, errors, resize] = streams;
    let (told, size) = watch::channel(None);
    let (stdin, mut stdin_end) = halves(stdin);
    let (resize, mut resize_end) = halves(resize);
    let ended = {
        let follow = async {
            if let Some(resize) = resize {
                follow_size(resize, &told).await;
            }
            std::future::pending::<()>().await;
        };
        let command = command(Session { stdin, stdout, stderr, size });
        tokio::select! {
            ended = command => ended,
            () = follow => Vec::new(),
        }
    };
    // Clients wait for the end of the streams that they write to as well.
    for end in [&mut stdin_end, &mut resize_end].into_iter().flatten() {
        end.shutdown().await?;
    }
    if let Some(mut errors) = errors {
        errors.write_all(&ended).await?;
        errors.shutdown().await?;
    }
    Ok(())
}

fn halves(stream: Option<Substream>) -> (Option<ReadHalf<Substream>>, Option<WriteHalf<Substream>>) {
    stream.map(split).unzip()
}

/// The client sends sizes as JSON objects, one after the other: `{"Width":80,"Height":24}`.
async fn follow_size(mut stream: ReadHalf<Substream>, told: &watch::Sender<Option<Size>>) {
    let (mut text, mut piece) = (Vec::new(), [0; 256]);
    while let Ok(count @ 1..) = stream.read(&mut piece).await {
        text.extend_from_slice(piece.get(..count).unwrap_or_default());
        while let Some(end) = text.iter().position(|byte| *byte == b'}') {
            let object: Vec<u8> = text.drain(..=end).collect();
            if let Some(size) = parse_size(&object) {
                told.send_replace(Some(size));
            }
        }
        // No size takes that much.
        if text.len() > piece.len() {
            return;
        }
    }
}

fn parse_size(object: &[u8]) -> Option<Size> {
    let object: serde_json::Value = serde_json::from_slice(object).ok()?;
    let number = |name| u16::try_from(object.get(name)?.as_u64()?).ok().filter(|number| *number > 0);
    Some((number("Width")?, number("Height")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read() {
        for (text, expected) in [
            ("{\"Width\":80,\"Height\":24}", Some((80, 24))),
            ("\n{ \"Height\" : 1, \"Width\" : 2 }", Some((2, 1))),
            ("{\"Width\":0,\"Height\":24}", None),
            ("{\"Width\":80}", None),
            ("{\"Width\":99999,\"Height\":24}", None),
        ] {
            assert_eq!(parse_size(text.as_bytes()), expected, "{text}");
        }
    }
}
