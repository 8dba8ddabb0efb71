//! What openraft sends, and how: over [`Peers`], a stream of its own per purpose.
//!
//! Log entries are sent on one long-lived stream per follower, without waiting for answers. Heartbeats have another
//! stream ([`crate::heartbeat`]), and votes and transfers of leadership are single calls, so that none of these waits
//! behind an append, however big; a snapshot has its own stream, too ([`crate::snapshot_stream`]).

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, stream};
use openraft::OptionalSend;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use sampan_store::{Background, DurableConfig, Level};
use tokio::time::timeout;

use crate::contacts::Contacts;
use crate::directory::Directory;
use crate::heartbeat::Heartbeats;
use crate::machine::SnapshotData;
use crate::peers::{Link, PeerError, Peers, SuspectOnDrop};
use crate::session::Session;
use crate::snapshot_stream;
use crate::types::{Member, MemberId, TypeConfig};
use crate::wire::{Append, Kind, Message, convert};

/// How long an append stream may take to open, and a follower to answer what it got. A follower
/// whose disk stalls answers late; one that is down is noticed by its heartbeats long before.
pub(crate) const APPEND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a call may take: a vote waits for the voter's disk.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest time after which a heartbeat is repeated.
const MIN_REPEAT_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) type Rpc = RPCError<TypeConfig>;
pub(crate) type AppendResults<'a> = BoxStream<'a, Result<AppendResult<TypeConfig>, Rpc>>;

/// Makes clients for openraft.
pub(crate) struct Network {
    directory: Arc<Directory>,
    peers: Arc<dyn Peers>,
    contacts: Arc<Contacts>,
    background: Background,
    frame_bytes: usize,
}

impl Network {
    /// Sends to the members that the directory has, over `peers`; `background` reads snapshots.
    pub(crate) fn new(
        directory: Arc<Directory>,
        peers: Arc<dyn Peers>,
        contacts: Arc<Contacts>,
        store: &DurableConfig,
    ) -> Self {
        Self {
            directory,
            peers,
            contacts,
            background: store.background,
            frame_bytes: store.snapshot_frame_bytes,
        }
    }

    fn client(&self, target: MemberId, member: &Member, lane: Lane) -> Client {
        self.directory.introduce(member);
        let route = PeerRoute {
            target,
            member: member.clone(),
            directory: Arc::clone(&self.directory),
            peers: Arc::clone(&self.peers),
            contacts: Arc::clone(&self.contacts),
            background: self.background,
            frame_bytes: self.frame_bytes,
        };
        Client { route, lane, idle: Mutex::default(), heartbeats: Mutex::new(Heartbeats::new()) }
    }
}

/// What a client of openraft's is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    /// Entries in a stream; votes.
    Entries,
    /// Heartbeats, each of which is answered before the next one is sent.
    Heartbeats,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: MemberId, node: &Member) -> Client {
        self.client(target, node, Lane::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, node: &Member) -> Client {
        self.client(target, node, Lane::Heartbeats)
    }
}

/// The way to one member.
#[derive(Clone)]
pub(crate) struct PeerRoute {
    pub(crate) target: MemberId,
    member: Member,
    directory: Arc<Directory>,
    peers: Arc<dyn Peers>,
    contacts: Arc<Contacts>,
    pub(crate) background: Background,
    /// The approximate size of a snapshot's frames.
    pub(crate) frame_bytes: usize,
}

impl PeerRoute {
    /// The member's record: as the membership has it now, or had it when this was made.
    fn member(&self) -> Member {
        self.directory.member(self.target).unwrap_or_else(|| self.member.clone())
    }

    /// Opens a stream to the member.
    pub(crate) async fn stream(&self, kind: Kind, within: Duration) -> Result<Link, PeerError> {
        let open = self.directory.open(self.target, kind);
        let opened = timeout(within, self.peers.stream(&self.member(), open, within)).await;
        let opened = opened.unwrap_or(Err(PeerError::Timeout { member: self.target, within }));
        opened.inspect_err(|error| self.record_failure(error))
    }

    /// One message there, one back.
    async fn call(&self, message: Message) -> Result<Message, PeerError> {
        let open = self.directory.open(self.target, Kind::Call);
        // openraft may give it up before its time.
        let unanswered = self.unanswered();
        let answer = self.peers.call(&self.member(), open, message, CALL_TIMEOUT).await;
        unanswered.answered();
        answer.inspect_err(|error| self.record_failure(error))
    }

    /// Checks the version that the member says it understands: it must understand the group's level.
    ///
    /// # Errors
    /// [`PeerError::TooOld`].
    pub(crate) fn understands(&self, version: u16) -> Result<(), PeerError> {
        self.directory.understands(&self.member(), version);
        let (understands, group) = (Level::of_number(version), self.directory.level());
        if understands < group {
            return Err(PeerError::TooOld { member: self.target, understands, group });
        }
        Ok(())
    }

    /// A guard that reports the member as suspect if it is dropped before the member has answered.
    pub(crate) fn unanswered(&self) -> SuspectOnDrop<'_> {
        SuspectOnDrop::new(&*self.peers, self.target, Duration::ZERO)
    }

    /// The member has not answered in time.
    pub(crate) fn suspect(&self) {
        self.peers.suspect(self.target);
    }

    /// The member has shown that it is there.
    pub(crate) fn record_contact(&self) {
        self.contacts.record(self.target);
    }

    /// Takes note of a failure: a silent connection is dropped, a removal noticed.
    pub(crate) fn record_failure(&self, error: &PeerError) {
        self.directory.observe_peer_error(error);
        if matches!(error, PeerError::Timeout { .. }) {
            self.suspect();
        }
    }
}

/// openraft's client for one member and one purpose.
pub(crate) struct Client {
    route: PeerRoute,
    lane: Lane,
    /// The append stream, between two of openraft's sessions on it. Behind a lock only because
    /// openraft shares its clients.
    idle: Mutex<Option<Link>>,
    heartbeats: Mutex<Heartbeats>,
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Rpc> {
        append_call(&self.route, &rpc).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, Rpc>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        match self.lane {
            Lane::Heartbeats => {
                let interval = option.hard_ttl().max(MIN_REPEAT_INTERVAL);
                let answers = self.heartbeats.get_mut().send_all(&self.route, input, interval);
                Box::pin(async move { Ok(answers) })
            }
            Lane::Entries => Box::pin(self.open_session(input)),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let question = Message::Vote(convert::vote_request(&rpc));
        self.request_vote(question).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let question = Message::PreVote(convert::vote_request(&rpc));
        self.request_vote(question).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let send = snapshot_stream::send(&self.route, vote, snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send => sent,
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Rpc> {
        let message = Message::Transfer(convert::transfer(&req));
        match self.route.call(message).await.map_err(rpc_error)? {
            Message::Transferred(answer) => {
                convert::raft_transferred(answer, &req).map_err(|why| failed(self.route.target, &why))
            }
            other => Err(out_of_place(self.route.target, &other)),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let (initial, max) = (Duration::from_millis(10), Duration::from_millis(160));
        let waits = (0..).map(move |attempt| sampan_util::backoff::exponential(initial, max, attempt));
        Some(Backoff::new(waits))
    }
}

impl Client {
    /// Asks for a vote. A connection from before the member's restart breaks at its first use, which
    /// must not lose the election.
    async fn request_vote(&self, question: Message) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let answer = match self.route.call(question.clone()).await {
            Err(PeerError::Broken { .. }) => self.route.call(question).await,
            answer => answer,
        };
        match answer.map_err(rpc_error)? {
            Message::Voted(answer) => {
                convert::raft_vote_answer(answer).map_err(|why| failed(self.route.target, &why))
            }
            other => Err(out_of_place(self.route.target, &other)),
        }
    }

    /// One of openraft's sessions: appends are sent as they come, answers come back in order. The stream
    /// is kept for the next session if this one ends without an error.
    async fn open_session<S>(&mut self, input: S) -> Result<AppendResults<'_>, Rpc>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let Self { route, idle, .. } = self;
        let idle = idle.get_mut();
        let link = match idle.take() {
            Some(link) => link,
            None => {
                let mut link = route.stream(Kind::Append, APPEND_TIMEOUT).await.map_err(rpc_error)?;
                admitted(route, &mut link).await.map_err(rpc_error)?;
                link
            }
        };
        let session = Session::new(route.clone(), idle, link, input);
        let results = stream::unfold(Some(session), |session| async move {
            let mut session = session?;
            match session.result().await {
                Ok(Some(result)) => {
                    let more = result.is_ok();
                    Some((Ok(result), more.then_some(session)))
                }
                Ok(None) => {
                    session.keep().await;
                    None
                }
                Err(error) => Some((Err(error), None)),
            }
        });
        Ok(Box::pin(results))
    }
}

pub(crate) async fn admitted(route: &PeerRoute, link: &mut Link) -> Result<(), PeerError> {
    let admitted = timeout(APPEND_TIMEOUT, link.admitted()).await;
    let admitted =
        admitted.unwrap_or(Err(PeerError::Timeout { member: route.target, within: APPEND_TIMEOUT }));
    admitted.and_then(|version| route.understands(version)).inspect_err(|error| route.record_failure(error))
}

async fn append_call(
    route: &PeerRoute,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Result<AppendResult<TypeConfig>, Rpc> {
    let append: Append =
        convert::append(request).map_err(|error| failed(route.target, &error.to_string()))?;
    match route.call(Message::Append(append)).await.map_err(rpc_error)? {
        Message::Appended(appended) => {
            convert::raft_appended(appended).map_err(|why| failed(route.target, &why))
        }
        other => Err(out_of_place(route.target, &other)),
    }
}

/// openraft waits before it tries an unreachable member again, but not after a stream merely broke.
pub(crate) fn rpc_error(error: PeerError) -> Rpc {
    match error {
        PeerError::Unreachable { .. } | PeerError::Refused { .. } | PeerError::TooOld { .. } => {
            RPCError::Unreachable(Unreachable::new(&error))
        }
        PeerError::Broken { .. } | PeerError::Timeout { .. } | PeerError::InvalidAnswer { .. } => {
            RPCError::Network(NetworkError::new(&error))
        }
    }
}

pub(crate) fn failed(member: MemberId, why: &dyn std::fmt::Display) -> Rpc {
    RPCError::Unreachable(Unreachable::new(&PeerError::broken(member, format!("the member failed: {why}"))))
}

pub(crate) fn out_of_place(member: MemberId, message: &Message) -> Rpc {
    tracing::debug!(?message, "unexpected response");
    rpc_error(PeerError::invalid_answer(member, "unexpected response"))
}
