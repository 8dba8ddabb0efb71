//! Decides which instance of a pool stays on standby after its idle timeout: at most one, and only if its start was costly.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::Pool;
use crate::account::Standby;
use crate::guest::program::Program;

/// What is known about the start of an instance, which includes its first request: an interpreter loads the application then.
pub(super) enum Start {
    /// The first request has not ended yet.
    InProgress {
        /// The container's CPU time before the instance was created, in nanoseconds.
        cpu_before: u64,
        code: Arc<Program>,
    },
    /// It was cheap, or the instance is not reused.
    Cheap,
    /// The token is [`Program::superseded`] of its code.
    Costly(CancellationToken),
}

impl Start {
    /// An instance of `code` is about to be created.
    pub(super) fn begin(pool: &Pool, code: &Arc<Program>) -> Self {
        if pool.settings.max_reuse == 1 {
            return Self::Cheap;
        }
        Self::InProgress { cpu_before: pool.container.account.cpu.used(), code: code.clone() }
    }

    /// A request of the instance has ended.
    pub(super) fn finish(&mut self, pool: &Pool) {
        let Self::InProgress { cpu_before, code } = self else { return };
        let cost = Duration::from_nanos(pool.container.account.cpu.used().saturating_sub(*cpu_before));
        let is_costly = cost >= pool.settings.costly_start;
        *self = if is_costly { Self::Costly(code.superseded.clone()) } else { Self::Cheap };
    }

    pub(super) fn is_costly(&self) -> bool {
        matches!(self, Self::Costly(_))
    }
}

impl Pool {
    /// Puts an instance on standby, unless it should end now. The future returns when it must end.
    pub(super) fn begin_standby(&self, start: &Start) -> Option<BoxFuture<'_, ()>> {
        let Start::Costly(superseded) = start else { return None };
        let superseded = superseded.clone();
        let permit = self.standby.try_acquire().ok()?;
        let standby = Standby::new(&self.container.account)?;
        let ended = async move {
            superseded.run_until_cancelled(standby.ended()).await;
            drop(permit);
        };
        Some(ended.boxed())
    }
}
