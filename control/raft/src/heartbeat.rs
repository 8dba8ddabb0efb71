//! Sends heartbeats on a stream that stays open: an idle leader sends nothing else, and opening a stream for each
//! heartbeat would cost more than the heartbeat itself.
//!
//! Each heartbeat is answered before the next one is sent. A follower that is far away, or waits for its disk, answers
//! late, and must hear its leader meanwhile. So the heartbeat is repeated on new streams, and the first answer counts. The other
//! streams are dropped, so that a late answer is never taken for the answer to a later heartbeat.

use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt, stream};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::time::{Instant, sleep};

use crate::election::LONG_TIMEOUT;
use crate::network::{AppendResults, PeerRoute, Rpc, admitted, failed, out_of_place, rpc_error};
use crate::peers::{Link, PeerError};
use crate::types::TypeConfig;
use crate::wire::{Kind, Message, convert};

/// How many repetitions wait for their answers at a time. A connection has 64 streams.
const MAX_REPETITIONS: u32 = 16;
/// A member whose disk lets it answer nothing for so long counts as unreachable.
const STALL: Duration = Duration::from_secs(10);

/// What is kept between two heartbeats to one member.
pub(crate) struct Heartbeats {
    idle: Option<Link>,
    /// When the member last answered, or else when this leader began.
    answered_at: Instant,
}

impl Heartbeats {
    pub(crate) fn new() -> Self {
        Self { idle: None, answered_at: Instant::now() }
    }

    /// Sends the requests one after the other and yields their results. Each is repeated after every `interval`.
    pub(crate) fn send_all<'s, S>(
        &'s mut self,
        route: &'s PeerRoute,
        input: S,
        interval: Duration,
    ) -> AppendResults<'s>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(stream::unfold(Some((self, input)), move |state| async move {
            let (this, mut input) = state?;
            let request = input.next().await?;
            let result = this.send(route, &request, interval).await;
            let more = matches!(result, Ok(Ok(_)));
            Some((result, more.then_some((this, input))))
        }))
    }

    async fn send(
        &mut self,
        route: &PeerRoute,
        request: &AppendEntriesRequest<TypeConfig>,
        interval: Duration,
    ) -> Result<AppendResult<TypeConfig>, Rpc> {
        let message =
            Message::Append(convert::append(request).map_err(|error| failed(route.target, &error))?);
        let began = Instant::now();
        let patience = self.answered_at + STALL;
        let mut attempts = FuturesUnordered::new();
        attempts.push(exchange(route, self.idle.take(), message.clone(), LONG_TIMEOUT, patience));
        let outcome = loop {
            tokio::select! {
                biased;
                Some(outcome) = attempts.next() => match outcome {
                    // A repetition has made room for a newer one.
                    Err(PeerError::Timeout { .. }) if began.elapsed() < LONG_TIMEOUT => {}
                    outcome => break outcome,
                },
                () = sleep(interval) => {
                    route.suspect();
                    attempts.push(exchange(route, None, message.clone(), MAX_REPETITIONS * interval, patience));
                }
            }
        };
        let (answer, link) = outcome.inspect_err(|error| route.record_failure(error)).map_err(rpc_error)?;
        self.idle = Some(link);
        match answer {
            Message::Appended(appended) => {
                let result = convert::raft_appended(appended).map_err(|why| failed(route.target, &why))?;
                self.answered_at = Instant::now();
                route.record_contact();
                Ok(result)
            }
            other => Err(out_of_place(route.target, &other)),
        }
    }
}

/// Returns the answer with its stream. Until `patience`, a member counts as reachable if it merely accepts a new stream.
async fn exchange(
    route: &PeerRoute,
    idle: Option<Link>,
    message: Message,
    within: Duration,
    patience: Instant,
) -> Result<(Message, Link), PeerError> {
    let exchanging = async {
        let is_new = idle.is_none();
        let mut link = match idle {
            Some(link) => link,
            None => route.stream(Kind::Append, within).await?,
        };
        // The heartbeat does not wait until its stream is accepted, which would take a second round trip.
        link.outgoing.send(message).await?;
        if is_new {
            admitted(route, &mut link).await?;
            if Instant::now() < patience {
                route.record_contact();
            }
        }
        let answer = link.incoming.next().await?;
        Ok((answer.ok_or_else(|| PeerError::broken(route.target, "it ended without a response"))?, link))
    };
    let late = PeerError::Timeout { member: route.target, within };
    tokio::time::timeout(within, exchanging).await.unwrap_or(Err(late))
}
