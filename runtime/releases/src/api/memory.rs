//! The memory of releases. The steps work on parsed manifests, so each record is measured and leased before it is parsed,
//! and an update begins only if the machine has room for all that it holds at one time. A bundle that does not fit gets
//! no record; the status keeps the reason, and the first step rejects it.

use std::time::Duration;

use sampan_manifests::ManifestFootprint;
use sampan_resources::{Budget, Consumer, Lease, Refusal};
use sampan_util::bounded::ByteSize;
use tokio::time::Instant;

/// Why a release gets no memory for its manifests.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MemoryError {
    /// Other work holds the memory.
    #[error(transparent)]
    Busy(Refusal),
    #[error("the manifests need about {} of memory, and the server can spare {}", ByteSize(*.needed), ByteSize(*.spare))]
    TooLarge { needed: u64, spare: u64 },
}

/// How long a step waits for memory.
const LEASE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a step that must go on waits for memory.
const COMMITTED_LEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// The bytes that must be free for an update from `running` to `new`. A step holds the new manifests while it reads the
/// running ones, or while a node's download is checked against either; and a loan counts twice once it is in use.
pub(crate) fn for_update(new: &ManifestFootprint, running: &ManifestFootprint) -> u64 {
    new.peak().saturating_add(new.values).saturating_add(new.peak().max(running.peak()))
}

/// Leases memory for manifests. It is a failure of the release if the machine has too little, whatever other work ends.
pub(crate) async fn lease(budget: &Budget, bytes: u64) -> Result<Lease, MemoryError> {
    // A compiler may have taken all that is free, which the budget does not know.
    let may_come = fits_machine(bytes);
    let deadline = Instant::now() + LEASE_TIMEOUT;
    loop {
        match budget.acquire(Consumer::Files, bytes, LEASE_TIMEOUT).await {
            Ok(lease) => return Ok(lease),
            Err(busy @ Refusal::Busy { .. }) => return Err(MemoryError::Busy(busy)),
            Err(_) if may_come && Instant::now() < deadline => tokio::time::sleep(RETRY_INTERVAL).await,
            Err(Refusal::TooLarge { wanted, spare }) => {
                return Err(MemoryError::TooLarge { needed: wanted, spare });
            }
        }
    }
}

/// The same after the switch. The new pods may have taken what was free when the update began, and only a verdict and a
/// rollback end them; so the step goes on with an empty lease. An overdrawn budget would refuse the step's own requests.
pub(crate) async fn lease_committed(budget: &Budget, bytes: u64) -> Result<Lease, MemoryError> {
    if !fits_machine(bytes) {
        return lease(budget, bytes).await;
    }
    let leased = tokio::time::timeout(COMMITTED_LEASE_TIMEOUT, lease(budget, bytes)).await;
    Ok(leased.ok().and_then(Result::ok).unwrap_or_else(|| budget.share(Consumer::Files).empty_lease()))
}

/// True for the manifests of every update that has had room on this machine: [`for_update`] counts them twice.
fn fits_machine(bytes: u64) -> bool {
    bytes <= sampan_resources::memory().total / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn other_work_delays_a_release_and_a_small_machine_fails_it() {
        let budget = Budget::new(9 << 20, Default::default);
        let _other = lease(&budget, 3 << 20).await.unwrap();
        assert!(matches!(lease(&budget, 3 << 20).await, Err(MemoryError::Busy(_))));
        let why = "the manifests need about 20 MiB of memory, and the server can spare 3 MiB";
        assert_eq!(lease(&budget, 20 << 20).await.unwrap_err().to_string(), why);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test(start_paused = true)]
    async fn a_rollback_goes_on_without_free_memory_unless_the_machine_is_too_small() {
        let budget = Budget::new(9 << 20, Default::default);
        let leased = lease_committed(&budget, 3 << 20).await.unwrap();
        assert_eq!(leased.amount(), 3 << 20);
        for bytes in [3 << 20, 20 << 20] {
            assert_eq!(lease_committed(&budget, bytes).await.unwrap().amount(), 0);
        }
        assert!(matches!(lease_committed(&budget, 1 << 50).await, Err(MemoryError::TooLarge { .. })));
    }
}
