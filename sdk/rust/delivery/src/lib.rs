//! The decisions of an MQTT client that delivers at least once, in order and through restarts. It does no I/O and reads
//! no clock.
//!
//! The node, the SDK's client, the broker's bridge and the script engine are shells around it. A shell has the sockets
//! and the disk, reports what has happened, and carries out what is decided. Where two shells behave differently and both
//! are right, the difference is a field of a `Policy`.

pub mod inbox;
pub mod lag;
pub mod sender;
pub mod subscriptions;

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

/// A hash with a key of this process, so that no publisher can make two topics collide.
fn hash(value: impl Hash) -> u64 {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    KEY.hash_one(value)
}

/// `first`, doubled so many times, but at most `longest`.
fn doubled(first: Duration, times: u32, longest: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(longest)
}
