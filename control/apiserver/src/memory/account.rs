//! The leases of one request, from its headers until its response has been sent.

use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http_body::Body as _;
use parking_lot::Mutex;
use sampan_api::status::Status;
use sampan_resources::{Consumer, InFlight, Lease};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::client::Shared;
use super::{Client, LEASE_TIMEOUT, Memory, STEP, refused};
use crate::body::Body;

/// What every request takes: its task, and the trees of a small object.
const REQUEST: u64 = 64 << 10;
/// Work up to this size is never refused to a connection's assured requests.
const ASSURED_WORK: u64 = 256 << 10;
/// The cluster's own components lease only for work beyond this size: they have few requests at a time.
const LOCAL_WORK: u64 = 1 << 20;
/// How long an essential request waits for a lease before it goes on without one, and a stream before it is refused.
const SHORT_LEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// What happens to work that gets no lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// It is refused, unless it comes from this process or a node.
    Ordinary,
    /// It goes on, one request at a time. Deletions are essential, because they are the cure.
    Essential,
}

/// An extension of a request in this process: the account of the remote request that will decode the response.
#[derive(Clone)]
pub(crate) struct Reader(pub(crate) Arc<Account>);

/// See the module's description.
pub(crate) struct Account {
    pub(super) memory: Arc<Memory>,
    /// `None` for a request from this process or a node.
    connection: Option<Arc<Shared>>,
    /// The bytes of URL and headers.
    head: u64,
    pub(crate) reader: Option<Reader>,
    pub(super) held: Mutex<AccountLeases>,
    pub(super) progress: Mutex<Progress>,
    _in_flight: Option<InFlight>,
}

#[derive(Default)]
pub(super) struct AccountLeases {
    /// A request from the network has this or `base`.
    assured: Option<OwnedSemaphorePermit>,
    base: Option<Lease>,
    pub(super) upload: Option<(OwnedSemaphorePermit, Lease)>,
    pub(super) work: Option<Lease>,
    pub(super) overdraft: Option<OwnedSemaphorePermit>,
    /// The part of `work` that a streamed response still needs.
    pub(super) retained: u64,
    stream: Option<([Lease; 2], Arc<Lease>)>,
}

/// Whether the request waits for its client.
pub(super) struct Progress {
    /// The bytes that the client has yet to read or send before the server goes on.
    pub(super) awaited: usize,
    /// When it last did so.
    pub(super) since: Instant,
}

impl Account {
    /// Opens the account of a request, or refuses it at once.
    pub(crate) fn open(
        memory: &Arc<Memory>,
        client: Option<&Client>,
        request: &mut Request<Body>,
    ) -> Result<Arc<Self>, Status> {
        let (mut held, mut head) = (AccountLeases::default(), 0);
        if let Some(client) = client {
            let headers =
                request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 64);
            let url = request.uri().path_and_query().map_or(0, |url| url.as_str().len());
            // The URL is kept as it came, and parsed.
            head = (headers.sum::<usize>() + 3 * url) as u64;
            held.assured = Arc::clone(&client.shared.assured).try_acquire_owned().ok();
            if held.assured.is_none() {
                let unread = request.body().size_hint().upper().unwrap_or(u64::MAX);
                let bytes = REQUEST + head + unread.min(memory.sizes.window.into());
                let base =
                    memory.budget.try_acquire(Consumer::Api, bytes).inspect_err(|_| memory.make_room());
                held.base = Some(base.map_err(refused)?);
            }
        }
        let account = Arc::new(Self {
            memory: Arc::clone(memory),
            connection: client.map(|client| Arc::clone(&client.shared)),
            head,
            reader: request.extensions_mut().remove(),
            held: Mutex::new(held),
            progress: Mutex::new(Progress { awaited: 0, since: Instant::now() }),
            _in_flight: client.map(|client| client.connection.begin()),
        });
        if client.is_some() {
            memory.accounts.lock().insert(Arc::as_ptr(&account).addr(), Arc::downgrade(&account));
        }
        Ok(account)
    }

    pub(super) fn is_remote(&self) -> bool {
        self.connection.is_some()
    }

    pub(super) fn is_stream(&self) -> bool {
        self.held.lock().stream.is_some()
    }

    /// Makes sure that the request has `bytes` for its work, its body included.
    pub(crate) async fn work(&self, bytes: u64, urgency: Urgency) -> Result<(), Status> {
        let is_assured = {
            let mut held = self.held.lock();
            let covered = if self.is_remote() { REQUEST } else { LOCAL_WORK };
            if bytes <= held.work.as_ref().map_or(0, Lease::amount).max(covered) {
                return Ok(());
            }
            // Requests that held a part while they waited for the whole would wait for each other.
            (held.work, held.overdraft) = (None, None);
            held.assured.is_some() && bytes <= ASSURED_WORK
        };
        let memory = &self.memory;
        let (lease, overdraft) = if is_assured {
            (memory.budget.try_acquire(Consumer::Api, bytes).unwrap_or_else(|_| memory.overdraw(bytes)), None)
        } else if urgency == Urgency::Ordinary && self.is_remote() {
            (memory.acquire(bytes, LEASE_TIMEOUT).await.map_err(refused)?, None)
        } else {
            self.essential(bytes).await
        };
        let mut held = self.held.lock();
        (held.work, held.overdraft, held.upload) = (Some(lease), overdraft, None);
        Ok(())
    }

    async fn essential(&self, bytes: u64) -> (Lease, Option<OwnedSemaphorePermit>) {
        match self.memory.acquire(bytes, SHORT_LEASE_TIMEOUT).await {
            Ok(lease) => (lease, None),
            Err(_) => {
                let turn = Arc::clone(&self.memory.overdraft).acquire_owned().await.ok();
                (self.memory.overdraw(bytes), turn)
            }
        }
    }

    /// The bytes that the budget has granted for the request's work. An overdraft counts as nothing.
    pub(crate) fn granted(&self) -> u64 {
        let held = self.held.lock();
        held.work.as_ref().filter(|_| held.overdraft.is_none()).map_or(0, Lease::amount)
    }

    /// Keeps `bytes` more of the lease for work until the response has been sent.
    pub(crate) fn retain(&self, bytes: u64) {
        self.held.lock().retained += bytes;
    }

    /// Leases `bytes` for as long as this long-running request lasts, within its user's share.
    pub(crate) async fn become_stream(&self, user: &str, bytes: u64) -> Result<(), Status> {
        // A watch that this process makes for a remote request counts as that request's.
        let remote = self.reader.as_ref().map_or(self, |Reader(remote)| remote);
        let Some(connection) = &remote.connection else { return Ok(()) };
        let pin = {
            let mut pin = connection.pin.lock();
            let new = || self.memory.pinned.get(&user.to_owned()).take(1).map(Arc::new);
            let lease = pin.upgrade().or_else(new).ok_or_else(|| self.too_many_streams(user))?;
            *pin = Arc::downgrade(&lease);
            lease
        };
        let deadline = Instant::now() + SHORT_LEASE_TIMEOUT;
        let leases = loop {
            match self.stream_leases(user, bytes + self.head) {
                // The refusal has closed idle connections, or will once they have been idle long enough.
                Err(_) if self.memory.surplus_connections() > 0 && Instant::now() < deadline => {
                    tokio::time::sleep(STEP).await;
                }
                result => break result?,
            }
        };
        *self.held.lock() = AccountLeases { stream: Some((leases, pin)), ..AccountLeases::default() };
        Ok(())
    }

    /// Leases `bytes` of the user's share for long-running requests, and of the budget.
    pub(crate) fn stream_leases(&self, user: &str, bytes: u64) -> Result<[Lease; 2], Status> {
        let own = self.memory.streams.get(&user.to_owned()).take(bytes);
        let both = own.and_then(|own| Some([own, self.memory.budget.share(Consumer::Api).take(bytes)?]));
        both.ok_or_else(|| self.too_many_streams(user))
    }

    fn too_many_streams(&self, user: &str) -> Status {
        self.memory.budget.count_refusal(Consumer::Api);
        self.memory.make_room();
        let message = format!(
            "the server has no memory for more watches and streams of the user {user:?}; close some, or try again later"
        );
        Status::too_many_requests(message, 5)
    }

    pub(super) fn has_waited(&self, duration: Duration) -> bool {
        let progress = self.progress.lock();
        progress.awaited > 0 && progress.since.elapsed() >= duration
    }

    pub(super) fn close_connection(&self) {
        if let Some(connection) = &self.connection {
            connection.closed.cancel();
        }
    }

    /// Records that the request waits for its client to read or send `bytes`, until the result is dropped.
    pub(super) fn awaiting(self: &Arc<Self>, bytes: usize) -> Awaiting {
        let mut progress = self.progress.lock();
        if progress.awaited == 0 {
            progress.since = Instant::now();
        }
        progress.awaited += bytes;
        Awaiting { account: Arc::clone(self), bytes }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        if self.is_remote() {
            self.memory.accounts.lock().remove(&std::ptr::from_ref(self).addr());
        }
    }
}

/// See [`Account::awaiting`].
pub(super) struct Awaiting {
    account: Arc<Account>,
    bytes: usize,
}

impl Drop for Awaiting {
    fn drop(&mut self) {
        let mut progress = self.account.progress.lock();
        progress.awaited -= self.bytes;
        progress.since = Instant::now();
    }
}
