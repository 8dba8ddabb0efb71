//! A guest's output streams, for WASI 0.1, 0.2 and 0.3: a command's go to its client, a container's to its
//! log and to the attached sessions.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::AsyncWrite;
use wasmtime_wasi::cli::{IsTerminal, StdoutStream};
use wasmtime_wasi::p2::{OutputStream, Pollable, StreamResult};

use super::Pipe;
use crate::logs::{Log, LogStream, Source};

/// Output that goes into a pipe.
#[derive(Clone)]
pub(crate) struct PipeStream {
    pipe: Pipe,
    terminal: bool,
}

impl PipeStream {
    /// Output into `pipe`; for a terminal, line feeds are converted.
    #[must_use]
    pub(crate) fn new(pipe: Pipe, terminal: bool) -> Self {
        Self { pipe, terminal }
    }
}

/// Adds carriage returns: a terminal needs both characters to begin a new line.
#[must_use]
pub(crate) fn translate_newlines(bytes: Bytes, terminal: bool) -> Bytes {
    if !terminal || !bytes.contains(&b'\n') {
        return bytes;
    }
    let mut shown = Vec::with_capacity(bytes.len() + 16);
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        match line.split_last() {
            Some((b'\n', text)) => {
                shown.extend_from_slice(text);
                shown.extend_from_slice(b"\r\n");
            }
            _ => shown.extend_from_slice(line),
        }
    }
    shown.into()
}

impl IsTerminal for PipeStream {
    fn is_terminal(&self) -> bool {
        self.terminal
    }
}

impl StdoutStream for PipeStream {
    fn async_stream(&self) -> Box<dyn AsyncWrite + Send + Sync> {
        Box::new(self.clone())
    }

    fn p2_stream(&self) -> Box<dyn OutputStream> {
        Box::new(self.clone())
    }
}

impl OutputStream for PipeStream {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.pipe.push(translate_newlines(bytes, self.terminal));
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        Ok(self.pipe.room())
    }
}

#[async_trait::async_trait]
impl Pollable for PipeStream {
    async fn ready(&mut self) {
        std::future::poll_fn(|cx| self.pipe.poll_room(cx)).await;
    }
}

impl AsyncWrite for PipeStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let room = ready!(self.pipe.poll_room(cx));
        let now = bytes.get(..room).unwrap_or(bytes);
        self.pipe.push(translate_newlines(Bytes::copy_from_slice(now), self.terminal));
        Poll::Ready(Ok(now.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// The output streams of an attached session.
#[derive(Clone, Default)]
pub(crate) struct Session {
    /// Standard output.
    pub stdout: Pipe,
    /// Standard error.
    pub stderr: Pipe,
}

impl Session {
    fn pipe(&self, source: Source) -> &Pipe {
        match source {
            Source::Stdout => &self.stdout,
            Source::Stderr => &self.stderr,
        }
    }
}

/// The sessions that are attached to a container. Each gets all output from its start on: the guest
/// waits for the slowest session.
#[derive(Default)]
pub(crate) struct Sessions {
    /// Whether there are sessions; saves taking the lock if there are none.
    any: AtomicBool,
    all: Mutex<Vec<Session>>,
}

impl Sessions {
    /// Adds a session; it is attached until the guard is dropped.
    pub(crate) fn join(self: &Arc<Self>, session: Session) -> SessionGuard {
        let mut all = self.all.lock();
        all.push(session.clone());
        self.any.store(true, Relaxed);
        SessionGuard { sessions: self.clone(), session }
    }

    /// The container has ended: ends all sessions' output.
    pub(crate) fn end(&self) {
        for session in self.all.lock().iter() {
            session.stdout.end();
            session.stderr.end();
        }
    }

    /// Sends output to all sessions without waiting for room.
    pub(crate) fn push(&self, source: Source, bytes: &Bytes) {
        if self.any.load(Relaxed) {
            for session in self.all.lock().iter() {
                session.pipe(source).push(bytes.clone());
            }
        }
    }

    fn poll_room(&self, source: Source, cx: &Context<'_>) -> Poll<usize> {
        let mut room = usize::MAX;
        if self.any.load(Relaxed) {
            for session in self.all.lock().iter() {
                room = room.min(ready!(session.pipe(source).poll_room(cx)));
            }
        }
        Poll::Ready(room)
    }

    fn room(&self, source: Source) -> usize {
        if !self.any.load(Relaxed) {
            return usize::MAX;
        }
        self.all.lock().iter().map(|session| session.pipe(source).room()).min().unwrap_or(usize::MAX)
    }
}

/// Removes a session when dropped.
pub(crate) struct SessionGuard {
    sessions: Arc<Sessions>,
    session: Session,
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        // Wakes the guest if it waits for this session.
        self.session.stdout.close();
        self.session.stderr.close();
        let mut all = self.sessions.all.lock();
        all.retain(|session| !session.stdout.ptr_eq(&self.session.stdout));
        self.sessions.any.store(!all.is_empty(), Relaxed);
    }
}

/// One of a container's two output streams.
#[derive(Clone)]
pub(crate) struct ContainerStream {
    log: LogStream,
    sessions: Arc<Sessions>,
    source: Source,
    terminal: bool,
}

impl ContainerStream {
    /// Output to the log and the attached sessions of a container; `terminal`: sessions have a terminal.
    #[must_use]
    pub(crate) fn new(log: &Log, sessions: &Arc<Sessions>, source: Source, terminal: bool) -> Self {
        // A terminal has only one output stream.
        let shown_as = if terminal { Source::Stdout } else { source };
        Self { log: log.stream(source), sessions: sessions.clone(), source: shown_as, terminal }
    }

    fn show(&self, bytes: &Bytes) {
        if self.sessions.any.load(Relaxed) {
            self.sessions.push(self.source, &translate_newlines(bytes.clone(), self.terminal));
        }
    }
}

impl IsTerminal for ContainerStream {
    fn is_terminal(&self) -> bool {
        self.terminal
    }
}

impl StdoutStream for ContainerStream {
    fn async_stream(&self) -> Box<dyn AsyncWrite + Send + Sync> {
        Box::new(self.clone())
    }

    fn p2_stream(&self) -> Box<dyn OutputStream> {
        Box::new(self.clone())
    }
}

impl OutputStream for ContainerStream {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.show(&bytes);
        self.log.write(bytes)
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.log.flush()
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        Ok(self.log.check_write()?.min(self.sessions.room(self.source)))
    }
}

#[async_trait::async_trait]
impl Pollable for ContainerStream {
    async fn ready(&mut self) {
        loop {
            std::future::poll_fn(|cx| self.sessions.poll_room(self.source, cx)).await;
            self.log.ready().await;
            // Another writer may have filled a session's pipe during the wait for the log.
            if self.sessions.room(self.source) > 0 {
                return;
            }
        }
    }
}

impl AsyncWrite for ContainerStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let me = self.get_mut();
        let room = ready!(me.sessions.poll_room(me.source, cx));
        let now = bytes.get(..room).unwrap_or(bytes);
        let written = ready!(Pin::new(&mut me.log).poll_write(cx, now))?;
        me.show(&Bytes::copy_from_slice(now.get(..written).unwrap_or_default()));
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_carriage_returns() {
        for (text, terminal, shown) in
            [("a\nb\n\nc", true, "a\r\nb\r\n\r\nc"), ("a\n", false, "a\n"), ("a", true, "a"), ("", true, "")]
        {
            assert_eq!(translate_newlines(Bytes::from_static(text.as_bytes()), terminal), shown);
        }
    }

    #[test]
    fn a_session_that_leaves_is_written_to_no_more() {
        let sessions = Arc::<Sessions>::default();
        let one = Session::default();
        let other = Session::default();
        let first = sessions.join(one.clone());
        let _second = sessions.join(other.clone());
        sessions.push(Source::Stdout, &Bytes::from_static(b"a"));
        drop(first);
        sessions.push(Source::Stdout, &Bytes::from_static(b"b"));
        sessions.end();
        assert_eq!(other.stdout.take(9), crate::stdio::pipe::PipeRead::Bytes(Bytes::from_static(b"ab")));
        assert_eq!(sessions.all.lock().len(), 1);
    }
}
