//! Sends heartbeats on a stream that stays open: an idle leader sends nothing else, and opening a stream for each
//! heartbeat would cost more than the heartbeat itself.
//!
//! Each heartbeat is answered before the next one is sent. If the answer does not come in time, the stream is
//! replaced, so that a late answer is never taken for the answer to a later heartbeat. The late answer is still read,
//! as it shows that the member is alive.

use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::time::timeout;

use crate::network::{AppendResults, PeerRoute, Rpc, admitted, failed, out_of_place, rpc_error};
use crate::peers::{Link, PeerError};
use crate::types::TypeConfig;
use crate::wire::{Kind, Message, convert};

/// How long to wait for a late answer.
const LATE: Duration = Duration::from_secs(2);

/// Sends the requests one after the other and yields their results; `idle` keeps the open stream between two requests.
pub(crate) fn send_all<'s, S>(
    route: &'s PeerRoute,
    idle: &'s mut Option<Link>,
    input: S,
    within: Duration,
) -> AppendResults<'s>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    Box::pin(stream::unfold(Some((idle, input)), move |state| async move {
        let (idle, mut input) = state?;
        let request = input.next().await?;
        let result = send(route, idle, &request, within).await;
        let more = matches!(result, Ok(Ok(_)));
        Some((result, more.then_some((idle, input))))
    }))
}

async fn send(
    route: &PeerRoute,
    idle: &mut Option<Link>,
    request: &AppendEntriesRequest<TypeConfig>,
    within: Duration,
) -> Result<AppendResult<TypeConfig>, Rpc> {
    let append = convert::append(request).map_err(|error| failed(route.target, &error))?;
    // openraft may drop this future before the timeout has passed.
    let unanswered = route.unanswered();
    let late = PeerError::Timeout { member: route.target, within };
    let answer = timeout(within, exchange(route, idle, Message::Append(append), within)).await;
    let answer = answer.unwrap_or(Err(late));
    unanswered.answered();
    match answer.inspect_err(|error| route.record_failure(error)).map_err(rpc_error)? {
        Message::Appended(appended) => {
            convert::raft_appended(appended).map_err(|why| failed(route.target, &why))
        }
        other => Err(out_of_place(route.target, &other)),
    }
}

async fn exchange(
    route: &PeerRoute,
    idle: &mut Option<Link>,
    message: Message,
    within: Duration,
) -> Result<Message, PeerError> {
    let (link, is_new) = match idle.take() {
        Some(link) => (link, false),
        None => (route.stream(Kind::Append, within).await?, true),
    };
    let mut sent = PendingHeartbeat(Some(link));
    let answer = match &mut sent.0 {
        Some(link) => {
            // The first heartbeat is sent right after the request to open the stream, without waiting for its answer:
            // between members that are far apart, a second round trip would exceed the heartbeat's timeout.
            link.outgoing.send(message).await?;
            if is_new {
                admitted(route, link).await?;
            }
            link.incoming.next().await?
        }
        None => None,
    };
    let link = sent.0.take();
    let answer = answer.ok_or_else(|| PeerError::broken(route.target, "it ended without a response"))?;
    *idle = link;
    Ok(answer)
}

/// A stream on which an answer is outstanding. If it is dropped before the answer has come, a task reads the answer
/// and discards it.
struct PendingHeartbeat(Option<Link>);

impl Drop for PendingHeartbeat {
    fn drop(&mut self) {
        // There is no runtime any more while the process exits.
        if let (Some(mut link), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async move { timeout(LATE, link.incoming.next()).await.is_ok() });
        }
    }
}
