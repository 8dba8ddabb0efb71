//! One instance of the guest that runs SQLite. It only runs within the calls of the guest that it works for, and is in
//! the same container's account.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::task::Poll;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::protocol::{End, Request, Response, Turn};
use super::rows::Rows;
use crate::account::InstanceAccount;
use crate::container::Container;
use crate::container::profile::Subject;
use crate::guest::HostState;
use crate::guest::instance::{self, InstanceContext};
use crate::stdio::output::PipeStream;
use crate::stdio::{Pipe, Stdin, Stdio};

/// See the module's description.
pub(super) struct Engine {
    guest: BoxFuture<'static, wasmtime::Result<()>>,
    requests: Pipe,
    responses: Pipe,
    /// Whether an exchange has not got to its end.
    pub has_failed: bool,
}

impl Engine {
    pub(super) async fn start(container: Arc<Container>, host: Arc<HostState>) -> io::Result<Self> {
        let program = host.sqlite().await.map_err(io::Error::other)?;
        let launch = container.launched()?.clone();
        let requests = Pipe::default();
        let responses = Pipe::default();
        let stdin = Stdin::new(requests.clone(), CancellationToken::new(), false);
        let streams =
            Stdio { stdout: Arc::new(PipeStream::new(responses.clone(), false)), ..container.streams(stdin) };
        let guest = Box::pin(async move {
            let Some(pre) = program.command() else { wasmtime::bail!("SQLite's module is not a command") };
            let account = InstanceAccount::command(&container.account, launch.descriptors())?;
            let mut start = InstanceContext::new(&container, Some(host), &launch, account, streams);
            start.subject = Subject::Helper;
            instance::execute(pre, start).await
        });
        Ok(Self { guest, requests, responses, has_failed: false })
    }

    /// Sends a request, and returns its end, and `rows` with its result.
    ///
    /// # Errors
    /// When the guest has ended or must end. It must then be dropped, and so it must if this is cancelled.
    pub(super) async fn exchange(
        &mut self,
        container: &Container,
        request: (Turn, &Request),
        rows: Rows,
    ) -> io::Result<(End, Rows)> {
        if std::mem::replace(&mut self.has_failed, true) {
            return Err(io::Error::other("SQLite has ended"));
        }
        let mut exchange =
            std::pin::pin!(round_trip(&self.requests, &self.responses, container, request, rows));
        let guest = &mut self.guest;
        // The response is usually there once the guest has had its turn, which spares the task a round through the scheduler.
        let exchanged = std::future::poll_fn(|cx| {
            if let done @ Poll::Ready(_) = exchange.as_mut().poll(cx) {
                return done;
            }
            if let Poll::Ready(ended) = guest.as_mut().poll(cx) {
                let cause = ended.err().map(|error| error.root_cause().to_string()).unwrap_or_default();
                return Poll::Ready(Err(io::Error::other(format!("SQLite has ended: {cause}"))));
            }
            exchange.as_mut().poll(cx)
        });
        let exchanged = exchanged.await;
        self.has_failed = exchanged.is_err();
        exchanged
    }
}

async fn round_trip(
    requests: &Pipe,
    responses: &Pipe,
    container: &Container,
    request: (Turn, &Request),
    mut rows: Rows,
) -> io::Result<(End, Rows)> {
    let message = postcard::to_vec(&request).map_err(io::Error::other)?;
    let prefix = u32::try_from(message.len()).map_err(io::Error::other)?.to_le_bytes();
    requests.write([&prefix[..], &message].concat().into()).await;
    // The decoded values take many times the bytes of the smallest ones.
    let max_page = container.account.node().largest_copy() / 8;
    loop {
        let length = read(responses, 4).await?[..].try_into().map_or(0, u32::from_le_bytes) as usize;
        if length > max_page {
            return Err(io::Error::other(format!("a row of the result is larger than {max_page} bytes")));
        }
        let message = read(responses, length).await?;
        let (Response { values, is_write, end }, page) =
            postcard::take_from_bytes(&message).map_err(io::Error::other)?;
        rows.is_of_write = is_write;
        rows.add(container, message.slice_ref(page), values).await?;
        if let Some(end) = end {
            return Ok((end, rows));
        }
    }
}

async fn read(pipe: &Pipe, length: usize) -> io::Result<Bytes> {
    let mut bytes = BytesMut::with_capacity(length);
    while bytes.len() < length {
        bytes.extend_from_slice(&pipe.next(length - bytes.len()).await.ok_or(ErrorKind::UnexpectedEof)?);
    }
    Ok(bytes.freeze())
}
