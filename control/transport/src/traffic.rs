//! Counts the bytes that an endpoint has exchanged with each peer, over all its connections.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::connection::Shared;
use crate::identity::{PeerIdentity, Role};
use crate::purpose::Purpose;

/// After this time without a connection, a peer's counters may be dropped.
const RETENTION: Duration = Duration::from_secs(31 * 86_400);

/// Bytes of IP packets. Over TCP, the headers are estimated and the handshake is left out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Sent to the peer.
    pub sent: u64,
    /// Received from it.
    pub received: u64,
}

impl std::ops::Add for Traffic {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { sent: self.sent + other.sent, received: self.received + other.received }
    }
}

/// The bytes that were read from the streams of one purpose, and written to them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Payload(Arc<AtomicU64>);

impl Payload {
    pub(crate) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// The traffic with one peer.
#[derive(Default)]
pub(crate) struct Account(Mutex<AccountState>);

#[derive(Default)]
struct AccountState {
    total: Traffic,
    updated: Option<Instant>,
    connections: Vec<Weak<Shared>>,
    payloads: HashMap<Purpose, Payload>,
}

impl Account {
    pub(crate) fn register(&self, connection: Weak<Shared>) {
        let connections = &mut self.0.lock().connections;
        connections.retain(|connection| connection.strong_count() > 0);
        connections.push(connection);
    }

    pub(crate) fn payload(&self, purpose: Purpose) -> Payload {
        self.0.lock().payloads.entry(purpose).or_default().clone()
    }

    /// Adds the growth of a connection's traffic from `before` to `now`.
    pub(crate) fn record(&self, before: Traffic, now: Traffic) {
        let mut state = self.0.lock();
        state.total.sent += now.sent.saturating_sub(before.sent);
        state.total.received += now.received.saturating_sub(before.received);
        state.updated = Some(Instant::now());
    }

    pub(crate) fn total(&self) -> Traffic {
        // The connections take this lock themselves.
        let connections = self.0.lock().connections.clone();
        connections.iter().filter_map(Weak::upgrade).for_each(|connection| connection.record_traffic());
        self.0.lock().total
    }

    fn is_recent(&self) -> bool {
        self.0.lock().updated.is_some_and(|at| at.elapsed() < RETENTION)
    }
}

/// The accounts of an endpoint, by the peers' roles and names.
#[derive(Default)]
pub(crate) struct Accounts(Mutex<HashMap<(Role, String), Arc<Account>>>);

impl Accounts {
    pub(crate) fn of(&self, peer: &PeerIdentity) -> Arc<Account> {
        let (mut accounts, key) = (self.0.lock(), (peer.role, peer.name.clone()));
        if !accounts.contains_key(&key) {
            accounts.retain(|_, account| Arc::strong_count(account) > 1 || account.is_recent());
        }
        Arc::clone(accounts.entry(key).or_default())
    }

    pub(crate) fn payloads(&self, role: Role) -> HashMap<Purpose, u64> {
        let mut sums = HashMap::new();
        for (_, account) in self.0.lock().iter().filter(|((of, _), _)| *of == role) {
            for (purpose, payload) in &account.0.lock().payloads {
                *sums.entry(*purpose).or_default() += payload.0.load(Ordering::Relaxed);
            }
        }
        sums
    }

    pub(crate) fn totals(&self, role: Role) -> Vec<(String, Traffic)> {
        let accounts = self.0.lock().clone();
        let of_role = accounts.into_iter().filter(|((of, _), _)| *of == role);
        let mut totals: Vec<_> = of_role.map(|((_, name), account)| (name, account.total())).collect();
        totals.sort_by(|a, b| a.0.cmp(&b.0));
        totals
    }
}
