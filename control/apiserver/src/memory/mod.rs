//! The API server's part of the memory budget: what connections, requests and streams lease, and who waits or is refused.
//!
//! The listener admits each connection as a [`Client`], and the filters open an [`Account`] for each request. `cost`
//! estimates what a request will need, and `outgoing` keeps its leases until the response has been sent. When memory is
//! short, the connections of clients that have stalled are closed first.
//!
//! The size of a body's tree is estimated before it is decoded, and lists and OpenAPI documents are written piece by
//! piece. Components, nodes, deletions and the making of an OpenAPI document are never refused: without a lease they go
//! on one at a time.

mod account;
mod client;
pub(crate) mod cost;
mod incoming;
mod outgoing;
mod sizes;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use sampan_api::status::Status;
use sampan_resources::{Budget, Connections, Consumer, Lease, Pool, Refusal, Shares};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

pub(crate) use account::{Account, Reader, Urgency};
pub(crate) use client::{AcceptQueue, Client};
pub(crate) use incoming::{ReadJsonError, read_json};
pub(crate) use sizes::Sizes;

/// How long a request waits for memory.
const LEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a waiting request looks for stalled clients.
const STEP: Duration = Duration::from_millis(500);
/// A client that has neither read nor sent for so long loses its connection when others need the memory.
const STALLED: Duration = Duration::from_secs(3);

/// The state that all connections and requests of a server share.
pub(crate) struct Memory {
    pub(crate) budget: Budget,
    pub(crate) sizes: Sizes,
    connections: Connections,
    /// New connections are admitted in their order.
    turn: tokio::sync::Mutex<()>,
    /// The bytes of long-running requests, by user.
    streams: Shares<String>,
    /// The connections that long-running requests keep open, by user.
    pinned: Shares<String>,
    /// The KiB of large bodies that are being received. They are limited, so that they leave room for their processing.
    uploads: Arc<Semaphore>,
    /// The KiB of stubs that watches are reading from the store.
    loads: Semaphore,
    /// The requests that wait for memory; they hold some themselves.
    waiters: Semaphore,
    /// Held by the one essential request that goes on without a lease.
    overdraft: Arc<Semaphore>,
    /// The requests from the network, by address.
    accounts: Mutex<HashMap<usize, Weak<Account>>>,
}

impl Memory {
    pub(crate) fn new(budget: Budget) -> Self {
        let sizes = Sizes::new(budget.capacity(), sampan_resources::limits::open_files());
        Self {
            connections: Connections::new(Pool::new(sizes.connections, sizes.connections).share()),
            turn: tokio::sync::Mutex::default(),
            streams: Shares::new(Pool::new(budget.capacity() / 2, budget.capacity() / 8)),
            pinned: Shares::new(Pool::new(sizes.connections * 3 / 4, sizes.connections / 4)),
            uploads: Arc::new(Semaphore::new(sizes.upload_kib)),
            loads: Semaphore::new(sizes.load_kib as usize),
            waiters: Semaphore::new(sizes.waiters),
            overdraft: Arc::new(Semaphore::new(1)),
            accounts: Mutex::default(),
            budget,
            sizes,
        }
    }

    /// Leases memory for work that ends by itself, and waits for it up to `timeout`.
    pub(crate) async fn acquire(&self, bytes: u64, timeout: Duration) -> Result<Lease, Refusal> {
        let mut attempt = self.budget.try_acquire(Consumer::Api, bytes);
        let (deadline, mut slot) = (Instant::now() + timeout, None);
        while matches!(attempt, Err(Refusal::Busy { .. })) && Instant::now() < deadline {
            self.make_room();
            slot = slot.or_else(|| self.waiters.try_acquire().ok());
            if slot.is_none() {
                break;
            }
            attempt = self.budget.acquire(Consumer::Api, bytes, STEP).await;
        }
        attempt
    }

    /// Waits until a watch may read a stub of `bytes`: one change makes all watchers of an object read it at once.
    pub(crate) async fn turn_to_load(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        let kib = u32::try_from(bytes.div_ceil(1 << 10)).unwrap_or(u32::MAX);
        self.loads.acquire_many(kib.min(self.sizes.load_kib)).await.ok()
    }

    /// Records memory that is in use although the budget has no room for it.
    fn overdraw(&self, bytes: u64) -> Lease {
        let mut lease = self.budget.share(Consumer::Api).empty_lease();
        lease.set(bytes);
        lease
    }

    /// Closes the connections of stalled clients, and idle ones if there are many.
    fn make_room(&self) {
        self.close_where(|account| account.has_waited(STALLED));
        for _ in 0..self.surplus_connections() {
            if self.connections.replace_idle(std::time::Instant::now()).is_none() {
                break;
            }
        }
    }

    fn surplus_connections(&self) -> u64 {
        self.connections.share().held().saturating_sub(self.sizes.connections / 4)
    }

    /// Closes the connections of lists that nobody has read for a minute: they keep old objects in memory.
    pub(crate) fn close_abandoned(&self) {
        self.close_where(|account| account.has_waited(Duration::from_secs(60)) && !account.is_stream());
    }

    fn close_where(&self, condition: impl Fn(&Account) -> bool) {
        // Collected first: an account that is dropped takes the lock.
        let accounts: Vec<Arc<Account>> = self.accounts.lock().values().filter_map(Weak::upgrade).collect();
        accounts.iter().filter(|account| condition(account)).for_each(|account| account.close_connection());
    }
}

/// The response to a request that got no lease.
fn refused(refusal: Refusal) -> Status {
    match refusal {
        Refusal::Busy { .. } => Status::too_many_requests(format!("{refusal}; please try again"), 1),
        Refusal::TooLarge { .. } => Status::failure(
            507,
            "InsufficientMemory",
            format!("the request is too large for the memory of this server: {refusal}"),
        ),
    }
}
