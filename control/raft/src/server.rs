//! Answers the streams that other members open.
//!
//! Whether a sender is accepted is decided once per stream, by [`crate::directory::Directory::admit`];
//! the stream's kind decides what it may carry. An invalid message can do no more than end its stream.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use sampan_transport::{Connection, PeerIdentity, Purpose, Stream};
use tokio::sync::{Semaphore, mpsc, watch};

use crate::election;
use crate::forward;
use crate::level;
use crate::log::codec;
use crate::peers::{Incoming, Link, Outgoing, PeerError};
use crate::quic;
use crate::rebuild;
use crate::snapshot_stream;
use crate::store::{Core, RaftStore};
use crate::types::{MemberId, TypeConfig};
use crate::volatile_sync;
use crate::wire::{
    Admit, Append, Appended, Kind, Message, Open, Refusal, Transferred, VoteAnswer, WireError, convert,
};

/// How long the messages of a call may take to arrive.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How many forwarded requests of one stream are answered at once.
const AT_ONCE: usize = 1_024;
/// How many answers may wait to be written.
const ANSWERS: usize = 256;
/// How long a member whose log is full holds up a stream of entries before it ends that.
const FULL_PAUSE: Duration = Duration::from_secs(1);
const REBUILDING: &str = "this member is being rebuilt";

impl RaftStore {
    /// Serves all streams of a connection that are for members, until it ends. Streams for
    /// something else are closed: where a connection carries those, too, accept the streams
    /// elsewhere and call [`RaftStore::serve_stream`].
    pub async fn serve_connection(&self, connection: Connection) {
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.core.ended.cancelled() => return,
                accepted = connection.accept() => accepted,
            };
            let Ok((purpose, stream)) = accepted else { return };
            let (core, peer) = (Arc::clone(&self.core), connection.peer().clone());
            sampan_util::spawn(async move { serve_stream(&core, purpose, stream, &peer).await });
        }
    }

    /// Serves one stream from another server, until it ends. What is not for members is closed.
    pub async fn serve_stream(&self, purpose: Purpose, stream: Stream, peer: &PeerIdentity) {
        serve_stream(&self.core, purpose, stream, peer).await;
    }

    /// Serves one stream that began with `open` and is known to come from `from`.
    pub async fn serve_link(&self, from: MemberId, open: Open, link: Link) {
        serve_link(&self.core, from, &open, link).await;
    }

    /// Resolves when this member learns that it was removed: its process should report that, and stop.
    pub fn removed(&self) -> watch::Receiver<bool> {
        self.core.directory.removed()
    }

    /// Answers one message of a stream of [`Kind::Call`].
    ///
    /// # Errors
    /// [`Refusal`] where the sender is not let in, or the message is unexpected.
    pub async fn serve_call(
        &self,
        from: MemberId,
        open: &Open,
        message: Message,
    ) -> Result<Message, Refusal> {
        admit(&self.core, from, open)?;
        call(&self.core, from, message).await.ok_or(Refusal::Malformed)
    }
}

async fn serve_stream(core: &Arc<Core>, purpose: Purpose, stream: Stream, peer: &PeerIdentity) {
    let from = quic::member_id(&peer.key);
    let Some((open, mut link)) = quic::accept(from, stream).await else { return };
    if quic::purpose(open.kind) != purpose {
        // It is a fault of the peer, which may have closed the stream already.
        let _ = link.outgoing.admit(Admit::Refused(Refusal::Malformed)).await;
        return;
    }
    serve_link(core, from, &open, link).await;
}

fn admit(core: &Core, from: MemberId, open: &Open) -> Result<(), Refusal> {
    if core.ended.is_cancelled() {
        return Err(Refusal::NotServing);
    }
    core.directory.admit(open, from)
}

fn serve_link<'a>(core: &'a Arc<Core>, from: MemberId, open: &'a Open, mut link: Link) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        if let Err(refusal) = admit(core, from, open) {
            // A refused member tries again and again: too often for a warning.
            tracing::debug!(from = format_args!("{from:016x}"), %refusal, "refused a Raft stream");
            if link.outgoing.admit(Admit::Refused(refusal)).await.is_ok() {
                link.outgoing.finish().await;
            }
            return;
        }
        let served = async {
            link.outgoing.admit(Admit::Accepted { version: core.directory.offered().number() }).await?;
            match open.kind {
                Kind::Call => one_call(core, link).await,
                Kind::Append => appends(core, link).await,
                Kind::Snapshot => snapshot_stream::receive(core, link).await,
                Kind::Forward => requests(core, open, link).await,
                Kind::Volatile => volatile_sync::serve(core, link).await,
            }
        };
        let served = tokio::select! {
            biased;
            () = core.ended.cancelled() => return,
            served = served => served,
        };
        if let Err(error) = served {
            tracing::debug!(from = format_args!("{from:016x}"), kind = ?open.kind, %error, "a Raft stream ended");
        }
    })
}

async fn one_call(core: &Arc<Core>, mut link: Link) -> Result<(), PeerError> {
    let message = link.expect(CALL_TIMEOUT).await?;
    let answer = call(core, link.member, message).await;
    let answer =
        answer.ok_or_else(|| PeerError::invalid_answer(link.member, "a message that is not a call"))?;
    link.send(answer, CALL_TIMEOUT).await?;
    link.outgoing.finish().await;
    Ok(())
}

/// Answers one message; `None` where it is not one that is answered so.
async fn call(core: &Core, from: MemberId, message: Message) -> Option<Message> {
    Some(match message {
        Message::Append(append) => {
            election::record_append(core, from, append.vote.term).await;
            Message::Appended(append_once(core, append).await)
        }
        Message::Vote(request) | Message::PreVote(request) if !rebuild::may_vote(core, request.last) => {
            Message::Voted(VoteAnswer::Failed { why: REBUILDING.to_owned() })
        }
        Message::Transfer(_) if core.log.is_rebuilding() => {
            Message::Transferred(Transferred::Failed { why: REBUILDING.to_owned() })
        }
        Message::Vote(request) => Message::Voted(election::vote(core, &request).await),
        Message::PreVote(request) => Message::Voted(election::pre_vote(core, &request)),
        Message::Transfer(request) => {
            let answer = core.raft.handle_transfer_leader(convert::raft_transfer(&request)).await;
            Message::Transferred(answer.map_or_else(
                |error| Transferred::Failed { why: error.to_string() },
                |answer| convert::transferred(&answer),
            ))
        }
        _ => return None,
    })
}

/// Entries as openraft has them. Entries of a level that this member does not understand are refused:
/// its build is too old, or it was started to behave as an older one.
fn received(core: &Core, append: Append) -> Result<AppendEntriesRequest<TypeConfig>, WireError> {
    let request = convert::raft_append(append)?;
    let own = core.directory.newest();
    match request.entries.iter().map(codec::level).max() {
        Some(level) if level > own => {
            Err(WireError::Malformed { what: level::too_old("this member", own, level) })
        }
        _ => Ok(request),
    }
}

async fn append_once(core: &Core, append: Append) -> Appended {
    let request = match received(core, append) {
        Ok(request) => request,
        Err(error) => return Appended::Failed { why: error.to_string() },
    };
    match core.raft.append_entries(request).await {
        Ok(result) => convert::appended(result),
        Err(error) => Appended::Failed { why: error.to_string() },
    }
}

/// Entries in a stream: taken in as they come, answered in order.
async fn appends(core: &Arc<Core>, link: Link) -> Result<(), PeerError> {
    let Link { member, mut outgoing, incoming } = link;
    let input = stream::unfold((incoming, Arc::clone(core)), move |(mut incoming, core)| async move {
        let append = next_append(&core, member, &mut incoming).await?;
        election::record_append(&core, member, append.vote.leader_id.term).await;
        Some((append, (incoming, core)))
    });
    let mut results = std::pin::pin!(core.raft.stream_append(input));
    while let Some(result) = results.next().await {
        let appended = match result {
            Ok(result) => convert::appended(result),
            Err(fatal) => Appended::Failed { why: fatal.to_string() },
        };
        let more = matches!(appended, Appended::Matching(_));
        outgoing.send(Message::Appended(appended)).await?;
        if !more {
            break;
        }
    }
    outgoing.finish().await;
    Ok(())
}

/// The next append of a stream; `None` ends it, also where what came makes no sense.
async fn next_append(
    core: &Core,
    member: MemberId,
    incoming: &mut Box<dyn Incoming>,
) -> Option<AppendEntriesRequest<TypeConfig>> {
    let what = match incoming.next().await {
        Ok(None) | Err(_) => return None,
        Ok(Some(Message::Append(append))) if core.log.is_full() && !append.entries.is_empty() => {
            // Entries would pile up in memory until the device has room for them.
            tokio::time::sleep(FULL_PAUSE).await;
            return None;
        }
        Ok(Some(Message::Append(append))) => match received(core, append) {
            Ok(append) => return Some(append),
            Err(error) => error.to_string(),
        },
        Ok(Some(_)) => "an unexpected message".into(),
    };
    tracing::warn!(from = format_args!("{member:016x}"), what, "an append stream is closed");
    None
}

/// Requests for the leader: each is answered when it is done.
async fn requests(core: &Arc<Core>, open: &Open, link: Link) -> Result<(), PeerError> {
    let Link { member, outgoing, mut incoming } = link;
    let (answers, queue) = mpsc::channel(ANSWERS);
    let writer = sampan_util::spawn(write_answers(outgoing, queue));
    let turns = Arc::new(Semaphore::new(AT_ONCE));
    let ended = loop {
        let (id, ask) = match incoming.next().await {
            Ok(Some(Message::ForwardRequest { id, ask })) => (id, ask),
            Ok(Some(_)) => break Err(PeerError::invalid_answer(member, "an unexpected message")),
            Ok(None) => break Ok(()),
            Err(error) => break Err(error),
        };
        // A member that was removed since opens another stream, and is told so.
        if let Err(Refusal::Removed | Refusal::NotMember) = core.directory.admit(open, member) {
            break Ok(());
        }
        let Ok(turn) = Arc::clone(&turns).acquire_owned().await else { break Ok(()) };
        let (core, answers) = (Arc::clone(core), answers.clone());
        sampan_util::spawn(async move {
            let _turn = turn;
            let answer = tokio::select! {
                biased;
                () = core.ended.cancelled() => return,
                answer = forward::answer(&core, ask) => answer,
            };
            // The caller may have stopped waiting.
            let _ = answers.send(Message::ForwardResponse { id, answer }).await;
        });
    };
    drop(answers);
    // The writer ends with the last answer, or with the stream.
    let _ = writer.await;
    ended
}

async fn write_answers(mut outgoing: Box<dyn Outgoing>, mut queue: mpsc::Receiver<Message>) {
    let mut messages = Vec::new();
    while queue.recv_many(&mut messages, ANSWERS).await > 0 {
        if outgoing.send_all(std::mem::take(&mut messages)).await.is_err() {
            return;
        }
    }
    outgoing.finish().await;
}
