//! Keys that are kept in memory only: a member that lacks some gets them from the others.
//!
//! A member may lack the changes of these keys up to an entry of the log, see
//! [`sampan_store::Machine::lacks`]. It then refuses requests for them, and asks the other members for a
//! copy that is at least as new as that entry. Where the leader itself has none, and every other member
//! has none either or does not answer for long enough, the leader resets these keys by a command: from
//! then on all members have the same state again, without any such key. The leader waits two seconds for answers. No
//! member has the keys after a power cut, for example.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use sampan_store::{Command, CopyOf, StorageError};
use tokio::time::{Instant, sleep, timeout};

use crate::forward;
use crate::peers::{Link, PeerError};
use crate::quorum;
use crate::store::Core;
use crate::types::Member;
use crate::wire::{Kind, Message};

/// How long either side may send nothing.
const STALL: Duration = Duration::from_secs(3);
/// How much later than the leader the other members are asked.
const HEAD_START: Duration = Duration::from_millis(100);
/// How long a member waits before it asks again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a leader waits for members that do not answer before it resets the keys that they may have.
const COPY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request for such keys may wait; longer than a leader waits for a copy.
const WITHIN: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// What a member answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyResponse {
    /// A copy, which was taken, of so many frames.
    Copy { frames: usize },
    /// It lacks something itself.
    Nothing,
}

/// The result of asking all other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FetchOutcome {
    /// This member received a copy.
    Received,
    /// All members answered, and none has a copy.
    NoneHasCopy,
    /// Some members did not answer, or gave no usable copy.
    Incomplete,
}

/// Waits a while for this member to have the keys. If it still does not, the store refuses requests for
/// them.
pub(crate) async fn wait_for_keys(core: &Core) {
    let mut lacks = core.machine.lacks();
    if lacks.borrow().is_none() {
        return;
    }
    tokio::select! {
        biased;
        () = core.ended.cancelled() => {}
        // The machine outlives the wait; and what came of it is asked elsewhere.
        _ = timeout(WITHIN, quorum::needed(core, lacks.wait_for(Option::is_none))) => {}
    }
}

/// Gets this member a copy whenever it lacks one, as long as it runs.
pub(crate) async fn run(core: Arc<Core>) {
    let mut lacks = core.machine.lacks();
    let mut leadership = core.leadership.subscribe();
    // The term for which this member leads without them, and since when.
    let mut waiting: Option<(u64, Instant)> = None;
    loop {
        if lacks.wait_for(Option::is_some).await.is_err() {
            return;
        }
        let asked = fetch_copy(&core).await;
        let now = *leadership.borrow_and_update();
        waiting = match waiting {
            _ if !now.mine || asked == FetchOutcome::Received => None,
            Some((term, since)) if term == now.term => Some((term, since)),
            _ => Some((now.term, Instant::now())),
        };
        let patient = waiting.is_some_and(|(_, since)| since.elapsed() < COPY_TIMEOUT);
        match asked {
            FetchOutcome::Received => continue,
            FetchOutcome::Incomplete if patient => {}
            FetchOutcome::NoneHasCopy | FetchOutcome::Incomplete if now.mine => reset(&core, asked).await,
            FetchOutcome::NoneHasCopy | FetchOutcome::Incomplete => {}
        }
        tokio::select! {
            biased;
            _ = lacks.wait_for(Option::is_none) => {}
            changed = leadership.changed() => if changed.is_err() { return },
            () = sleep(RETRY_INTERVAL) => {}
        }
    }
}

/// Has the group reset the leases and events, of which no reachable member has a copy.
async fn reset(core: &Core, asked: FetchOutcome) {
    if asked == FetchOutcome::Incomplete {
        tracing::warn!("no reachable member has the leases and events; they were reset");
    }
    if let Err(error) = core.write(Command::Lost).await {
        // It is tried again, here or by the next leader.
        tracing::debug!(?error, "failed to reset the leases and events");
    }
}

/// Asks each of the others, the leader first, until one gives its copy.
async fn fetch_copy(core: &Core) -> FetchOutcome {
    let leader = forward::leader(core);
    let others = core.directory.others();
    let led = others.iter().any(|member| Some(member.id) == leader);
    let asking = others.iter().map(|member| async move {
        if led && Some(member.id) != leader {
            sleep(HEAD_START).await;
        }
        (member, fetch(core, member).await)
    });
    let mut asking: FuturesUnordered<_> = asking.collect();
    let mut nobody_has = true;
    while let Some((member, given)) = asking.next().await {
        match given {
            Ok(CopyResponse::Copy { frames }) => {
                tracing::debug!(from = %member, frames, "got a copy of the leases and events");
                return FetchOutcome::Received;
            }
            Ok(CopyResponse::Nothing) => {}
            Err(error) => {
                nobody_has = false;
                if let SyncError::Peer(error) = &error {
                    core.directory.observe_peer_error(error);
                }
                tracing::debug!(from = %member, %error, "failed to fetch the in-memory keys from a member");
            }
        }
    }
    if nobody_has { FetchOutcome::NoneHasCopy } else { FetchOutcome::Incomplete }
}

/// Gets one member's copy and takes it.
async fn fetch(core: &Core, from: &Member) -> Result<CopyResponse, SyncError> {
    let open = core.directory.open(from.id, Kind::Volatile);
    let opened = timeout(STALL, async {
        let mut link = core.forward.peers().stream(from, open, STALL).await?;
        link.outgoing.send(Message::VolatileAsk).await?;
        link.admitted().await?;
        Ok(link)
    });
    let mut link = opened.await.unwrap_or(Err(PeerError::Timeout { member: from.id, within: STALL }))?;
    let copy = match link.expect(STALL).await? {
        Message::VolatileBegin { applied } => CopyOf { applied, revision: None },
        Message::VolatileCopy { applied, revision } => CopyOf { applied, revision: Some(revision) },
        Message::VolatileNone => return Ok(CopyResponse::Nothing),
        _ => return Err(unexpected_message(&link).into()),
    };
    let lacks = *core.machine.lacks().borrow();
    if lacks.is_some_and(|lacks| copy.applied < lacks) {
        return Err(PeerError::broken(from.id, "its copy of the in-memory keys is too old").into());
    }
    let mut frames = Vec::new();
    loop {
        match link.expect(STALL).await? {
            Message::VolatileFrame { frame } => frames.push(frame),
            Message::VolatileEnd => break,
            _ => return Err(unexpected_message(&link).into()),
        }
    }
    let given = CopyResponse::Copy { frames: frames.len() };
    if let Some(last) = copy.applied.checked_sub(1) {
        core.applied_index(last, Instant::now() + STALL).await?;
    }
    adopt(core, frames.into(), copy).await?;
    Ok(given)
}

/// Takes a copy. The sender applied further entries meanwhile: this member has to apply as many first.
async fn adopt(core: &Core, frames: Arc<[Bytes]>, copy: CopyOf) -> Result<(), StorageError> {
    let attempt = || {
        let (machine, frames) = (Arc::clone(&core.machine), Arc::clone(&frames));
        core.background.run(move || machine.adopt_volatile(&frames, copy))
    };
    match attempt().await {
        Err(StorageError::Future { requested, .. }) => {
            core.applied_revision(requested, Instant::now() + STALL).await?;
            attempt().await
        }
        other => other,
    }
}

/// Gives this member's copy to another one.
pub(crate) async fn serve(core: &Arc<Core>, mut link: Link) -> Result<(), PeerError> {
    let Message::VolatileAsk = link.expect(STALL).await? else { return Err(unexpected_message(&link)) };
    let Some(copy) = core.machine.begin_copy() else {
        link.send(Message::VolatileNone, STALL).await?;
        link.outgoing.finish().await;
        return Ok(());
    };
    let begin = match copy {
        CopyOf { applied, revision: Some(revision) } => Message::VolatileCopy { applied, revision },
        CopyOf { applied, .. } => Message::VolatileBegin { applied },
    };
    link.send(begin, STALL).await?;
    let (mut cursor, max) = (Bytes::new(), core.machine.config().snapshot_frame_bytes);
    loop {
        let (machine, after) = (Arc::clone(&core.machine), cursor.clone());
        let frame = core.background.run(move || machine.volatile_frame(&after, max)).await;
        let frame = frame.map_err(|error| PeerError::broken(link.member, error.to_string()))?;
        let Some((frame, after)) = frame else { break };
        link.send(Message::VolatileFrame { frame }, STALL).await?;
        cursor = after;
    }
    if !core.machine.is_still(copy) {
        return Err(PeerError::broken(
            link.member,
            "this member lost its copy of the in-memory keys during the transfer",
        ));
    }
    link.send(Message::VolatileEnd, STALL).await?;
    link.outgoing.finish().await;
    Ok(())
}

fn unexpected_message(link: &Link) -> PeerError {
    PeerError::invalid_answer(link.member, "an unexpected message")
}
