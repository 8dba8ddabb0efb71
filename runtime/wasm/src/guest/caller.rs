//! What an interface of the embedding program knows of the container that calls it, and may do at its expense.

use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use sampan_cri::PodRef;
use tokio_util::sync::CancellationToken;

use super::custom_states::{CustomStates, Remains};
use super::host_panic;
use crate::account::FileThreads;
use crate::account::heap::Owner;
use crate::container::Container;

/// The most bytes of one [`Charge`]. No container has as many, and its counter has room for them.
const MAX_CHARGE: u64 = 1 << 40;

/// The container whose guest calls an [`Interface`](crate::Interface). Keeping it does not keep the container.
#[derive(Clone)]
pub struct Caller {
    names: Arc<(PodRef, String)>,
    threads: FileThreads,
    owner: Owner,
    remains: Weak<Remains>,
    ended: CancellationToken,
}

/// Bytes that count as a container's memory until this is dropped.
#[derive(Debug)]
#[must_use = "the bytes count only while the charge exists"]
pub struct Charge {
    owner: Owner,
    bytes: i64,
}

impl Caller {
    pub(crate) fn of(container: &Container, states: &CustomStates) -> Self {
        Self {
            names: Arc::new((container.record().pod().clone(), container.config.name.clone())),
            threads: container.threads.clone(),
            owner: container.account.owner(),
            remains: states.remains(),
            ended: states.ended.clone(),
        }
    }

    /// The pod's namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.names.0.namespace
    }

    /// The pod's name.
    #[must_use]
    pub fn pod(&self) -> &str {
        &self.names.0.name
    }

    /// The container's name.
    #[must_use]
    pub fn container(&self) -> &str {
        &self.names.1
    }

    /// Whether the calling instance has ended. Work that was blocked meanwhile should check this before it acts.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// Waits until the calling instance has ended. Unlike the host's `Drop`, this does not wait for [blocking](Self::blocking)
    /// work, so it is the place to make a device safe whose bus hangs.
    pub async fn ended(&self) {
        self.ended.cancelled().await;
    }

    /// Runs work that may block, such as a transfer on a bus, on the container's own threads. If it never returns, the
    /// container can still be stopped, but its units of the resource stay taken.
    ///
    /// # Errors
    /// When the work panics. Returned from a host function, that ends the guest.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> wasmtime::Result<T> {
        let remains = self.remains.upgrade();
        let work = move || {
            let outcome = catch_unwind(AssertUnwindSafe(work));
            // Only now may the instance's states be dropped.
            drop(remains);
            io::Result::Ok(outcome)
        };
        let outcome = self.threads.run(work).await?;
        outcome.map_err(|panic| wasmtime::Error::msg(host_panic(&*panic)))
    }

    /// Counts memory that Rust's allocator does not see, such as a driver's buffer. What a call allocates counts by itself.
    /// The guest ends after the call if its container is then over its limit.
    pub fn charge(&self, bytes: u64) -> Charge {
        let bytes = bytes.min(MAX_CHARGE).cast_signed();
        self.owner.add(bytes);
        Charge { owner: self.owner, bytes }
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.namespace(), self.pod(), self.container())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.owner.add(-self.bytes);
    }
}
