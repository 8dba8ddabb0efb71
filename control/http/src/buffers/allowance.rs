//! Divides a consumer's part of the memory budget among its users, such as Services, so that the clients of one cannot
//! take all of it.
//!
//! Each user has a fair share of the budget. Beyond that it may borrow what the machine has available, up to a quota
//! that is divided in the same way. Connections and transfers have separate accounts: otherwise connections could take
//! all the memory, and each would wait for another to end before it could transfer its data.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use sampan_resources::{Budget, Connection, Connections, Consumer, Lease, Pool, Share};

use super::Sizes;

/// The part of a budget beyond this size may be borrowed more often over: such a machine has much to spare.
const SMALL_BUDGET: u64 = 32 << 20;
/// How often the first of those who wait for the budget looks at its guarantee.
const RECHECK: Duration = Duration::from_millis(20);

/// What the users of one consumer share. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Pools {
    budget: Budget,
    consumer: Consumer,
    /// What a user gets even when other consumers have taken the budget.
    guarantee: u64,
    fair: Pool,
    quota: Pool,
    /// What clients hold while they wait for a lease.
    queue: Pool,
}

/// The memory of one user. Clones share it.
#[derive(Clone, Debug)]
pub struct Allowance(Arc<[Account; 2]>);

/// One of the two accounts of an [`Allowance`].
#[derive(Debug)]
pub struct Account {
    pools: Pools,
    standing: Share,
    fair: Share,
    quota: Share,
    queue: Share,
    /// Held by the first of those who wait, so that they are served in order and only one measures the machine.
    turn: tokio::sync::Mutex<()>,
}

/// A lease from the budget, with the user's lease on its share or quota. Dropping it returns both.
#[derive(Debug)]
pub struct Reservation {
    _user: Lease,
    /// `None` for an overdraft.
    budget: Option<Lease>,
}

impl Reservation {
    /// Whether the budget had no room for it; see [`Account::overdraw`].
    #[must_use]
    pub fn is_overdraft(&self) -> bool {
        self.budget.is_none()
    }
}

impl Pools {
    /// New pools in a budget.
    #[must_use]
    pub fn new(budget: Budget, consumer: Consumer) -> Self {
        let capacity = budget.capacity();
        let guarantee = Sizes::new(capacity).stalled_body() as u64;
        Self {
            guarantee,
            fair: Pool::new(capacity / 2, guarantee),
            quota: Pool::new(2 * capacity + 6 * capacity.saturating_sub(SMALL_BUDGET), 0),
            queue: Pool::new(capacity / 2, 0),
            budget,
            consumer,
        }
    }

    /// The pools of a consumer in the budget of this process.
    #[must_use]
    pub fn of(consumer: Consumer) -> Self {
        static POOLS: OnceLock<Mutex<Vec<Pools>>> = OnceLock::new();
        let mut all = POOLS.get_or_init(Mutex::default).lock();
        all.iter().find(|pools| pools.consumer == consumer).cloned().unwrap_or_else(|| {
            let pools = Self::new(Budget::default(), consumer);
            all.push(pools.clone());
            pools
        })
    }

    /// Adds a user.
    #[must_use]
    pub fn allowance(&self) -> Allowance {
        let account = || Account {
            pools: self.clone(),
            standing: self.budget.share(self.consumer),
            fair: self.fair.share(),
            quota: self.quota.share(),
            queue: self.queue.share(),
            turn: tokio::sync::Mutex::new(()),
        };
        Allowance(Arc::new([account(), account()]))
    }
}

impl Allowance {
    /// The account for what a connection or a request holds from its beginning to its end.
    #[must_use]
    pub fn connections(&self) -> &Account {
        let [connections, _] = &*self.0;
        connections
    }

    /// The account for the buffers that fill while much data passes.
    #[must_use]
    pub fn transfers(&self) -> &Account {
        let [_, transfers] = &*self.0;
        transfers
    }

    /// The sizes that fit its budget.
    #[must_use]
    pub fn sizes(&self) -> Sizes {
        Sizes::new(self.connections().pools.budget.capacity())
    }
}

impl Account {
    /// Leases from the user's fair share only: for what is merely faster with the memory.
    #[must_use]
    pub fn take_share(&self, bytes: usize) -> Option<Reservation> {
        let user = self.fair.take(bytes as u64)?;
        let budget = self.standing.take(user.amount()).or_else(|| self.guaranteed(user.amount()))?;
        Some(Reservation { _user: user, budget: Some(budget) })
    }

    /// Leases from the fair share, or borrows; does not wait.
    #[must_use]
    pub fn take(&self, bytes: usize) -> Option<Reservation> {
        self.take_share(bytes).or_else(|| {
            let Pools { budget, consumer, .. } = &self.pools;
            let Some(user) = self.quota.take(bytes as u64) else {
                budget.count_refusal(*consumer);
                return None;
            };
            let loan = budget.try_acquire(*consumer, user.amount()).ok()?;
            Some(Reservation { _user: user, budget: Some(loan) })
        })
    }

    /// Records memory that is in use already. What the fair share does not cover counts against the quota, so that the
    /// user's new clients wait; the budget is not overdrawn, because that would stop the other consumers too.
    #[must_use]
    pub fn overdraw(&self, bytes: usize) -> Reservation {
        self.take_share(bytes).unwrap_or_else(|| {
            let mut user = self.quota.empty_lease();
            user.set(bytes as u64);
            Reservation { _user: user, budget: None }
        })
    }

    /// Admits a connection that holds `bytes`; without memory or descriptors for it, in place of an idle one.
    #[must_use]
    pub fn admit(
        &self,
        open: &Connections,
        bytes: usize,
        now: std::time::Instant,
    ) -> Option<(Connection, Reservation)> {
        Some(match self.take(bytes) {
            Some(memory) => (open.admit(now)?, memory),
            // The evicted connection frees its memory in a moment.
            None => (open.replace_idle(now)?, self.overdraw(bytes)),
        })
    }

    /// Leases as [`Self::take`] does, but waits up to `patience`. The caller holds `meanwhile` bytes without a lease;
    /// if all who wait hold too much, it is refused at once.
    pub async fn wait_for(&self, bytes: usize, meanwhile: usize, patience: Duration) -> Option<Reservation> {
        if let Some(reservation) = self.take_share(bytes) {
            return Some(reservation);
        }
        let waiting = async {
            let _place = self.queue.take(meanwhile as u64)?;
            let turn = async {
                let _turn = self.turn.lock().await;
                tokio::select! {
                    biased;
                    reservation = self.wait_for_share(bytes) => reservation,
                    Some(reservation) = self.wait_for_loan(bytes as u64, 2 * patience) => reservation,
                }
            };
            tokio::time::timeout(patience, turn).await.ok()
        };
        // Boxed, so that callers who need not wait do not carry its state.
        let reservation = Box::pin(waiting).await;
        if reservation.is_none() {
            self.pools.budget.count_refusal(self.pools.consumer);
        }
        reservation
    }

    async fn wait_for_share(&self, bytes: usize) -> Reservation {
        let user = self.fair.wait_for(bytes as u64).await;
        loop {
            // The user's other leases may end meanwhile, and free its guarantee.
            let budget = match self.guaranteed(user.amount()) {
                None => tokio::time::timeout(RECHECK, self.standing.wait_for(user.amount())).await.ok(),
                budget => budget,
            };
            if budget.is_some() {
                return Reservation { _user: user, budget };
            }
        }
    }

    async fn wait_for_loan(&self, bytes: u64, patience: Duration) -> Option<Reservation> {
        let user = self.quota.wait_for(bytes).await;
        let loan = self.pools.budget.acquire(self.pools.consumer, bytes, patience).await.ok()?;
        Some(Reservation { _user: user, budget: Some(loan) })
    }

    /// The budget's lease for bytes that the fair share holds already, if that is within its guarantee.
    fn guaranteed(&self, bytes: u64) -> Option<Lease> {
        (self.fair.held() <= self.pools.guarantee).then(|| {
            let mut lease = self.standing.empty_lease();
            lease.set(bytes);
            lease
        })
    }
}

/// Allowances by key, for users that come and go without notice.
#[derive(Debug)]
pub struct Allowances<K> {
    pools: Pools,
    known: Mutex<HashMap<K, Allowance>>,
}

impl<K: Clone + Eq + Hash> Allowances<K> {
    /// No users yet.
    #[must_use]
    pub fn new(pools: Pools) -> Self {
        Self { pools, known: Mutex::default() }
    }

    /// The allowance of a key.
    pub fn get(&self, key: &K) -> Allowance {
        let mut known = self.known.lock();
        if let Some(allowance) = known.get(key) {
            return allowance.clone();
        }
        // Unused allowances are forgotten before the map would grow.
        if known.len() == known.capacity() {
            let holds = |account: &Account| account.fair.held() + account.quota.held() > 0;
            known.retain(|_, allowance| Arc::strong_count(&allowance.0) > 1 || allowance.0.iter().any(holds));
        }
        known.entry(key.clone()).or_insert_with(|| self.pools.allowance()).clone()
    }
}

#[cfg(test)]
mod tests {
    use sampan_resources::Memory;
    use tokio::time::Instant;

    use super::*;

    const MIB: u64 = 1 << 20;
    const PIECE: usize = 64 << 10;
    const SECOND: Duration = Duration::from_secs(1);

    fn take_all(account: &Account) -> Vec<Reservation> {
        std::iter::from_fn(|| account.take(PIECE)).collect()
    }

    #[test]
    fn greedy_users_leave_memory_for_another_user_for_transfers_and_for_the_api() {
        let budget = Budget::new(8 * MIB, Memory::default);
        let users = Allowances::new(Pools::new(budget.clone(), Consumer::Traffic));
        let taken = [0, 1].map(|user| take_all(users.get(&user).connections()));
        let transfer = users.get(&0).sizes().stalled_body();
        let others = [users.get(&2).connections().take(PIECE), users.get(&0).transfers().take(transfer)];
        assert!(others.iter().all(Option::is_some));
        assert!(budget.try_acquire(Consumer::Api, MIB / 2).is_ok());
        assert!(budget.refusals(Consumer::Traffic) > 0);
        drop((taken, others));
        assert_eq!(budget.leased(Consumer::Traffic), 0);
    }

    #[test]
    fn a_user_borrows_what_the_machine_has_available_up_to_its_quota() {
        let budget = Budget::new(8 * MIB, || Memory { total: 64 * MIB, available: 64 * MIB });
        let user = Pools::new(budget.clone(), Consumer::Traffic).allowance();
        let taken = take_all(user.connections());
        assert!(budget.borrowed() > 0 && (8 << 20..10 << 20).contains(&(taken.len() * PIECE)));
        let leased = budget.leased(Consumer::Traffic);
        assert!(user.connections().overdraw(PIECE).is_overdraft());
        assert_eq!(budget.leased(Consumer::Traffic), leased);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_waits_for_another_to_end_unless_too_many_wait() {
        let user = Pools::new(Budget::new(8 * MIB, Memory::default), Consumer::Traffic).allowance();
        let (account, start) = (user.connections(), Instant::now());
        let mut taken = take_all(account);
        assert!(account.wait_for(PIECE, 4 << 20, SECOND).await.is_none() && start.elapsed().is_zero());
        assert!(account.wait_for(PIECE, PIECE, SECOND).await.is_none() && start.elapsed() == SECOND);
        let (reservation, ()) = tokio::join!(account.wait_for(PIECE, PIECE, 9 * SECOND), async {
            tokio::time::sleep(SECOND).await;
            taken.clear();
        });
        assert!(reservation.is_some() && start.elapsed() == 2 * SECOND);
    }
}
