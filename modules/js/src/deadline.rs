//! The time limits of scripts. They leave out the time for which the container has waited for the CPU, because of its limit
//! or of other containers: a script that is throttled has made no mistake.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

// The node contains this module, so the interface has no versions. The time is in nanoseconds.
#[allow(unsafe_code, missing_docs, clippy::all, clippy::restriction, reason = "generated")]
mod generated {
    wit_bindgen::generate!({
        path: [],
        inline: "package sampan:js;
            interface cpu { time-waited: func() -> u64; stack-bytes: func() -> u64; }
            world deadlines { import cpu; }",
    });
}

/// The end of a time limit.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    /// When it ends if the container does not wait.
    earliest: Instant,
    waited_before: Duration,
}

impl Deadline {
    pub fn after(time: Duration) -> Self {
        let waited_before = time_waited();
        Self { earliest: Instant::now() + time, waited_before }
    }

    /// When it ends if the container does not wait any more.
    pub fn instant(self) -> Instant {
        self.earliest + time_waited().saturating_sub(self.waited_before)
    }

    pub fn has_passed(self, now: Instant) -> bool {
        // The first comparison spares most calls of the node.
        now >= self.earliest && now >= self.instant()
    }

    pub fn extended(self, time: Duration) -> Self {
        Self { earliest: self.earliest + time, ..self }
    }
}

/// The time on a clock that stands still while the container waits. It begins at the first call.
pub fn running_time() -> Duration {
    static START: LazyLock<Deadline> = LazyLock::new(|| Deadline::after(Duration::ZERO));
    START.instant().elapsed()
}

/// The size of the node's own stack for this instance, whose overflow would end the container.
pub fn node_stack_bytes() -> u64 {
    generated::sampan::js::cpu::stack_bytes()
}

/// Native tests run without a node.
fn time_waited() -> Duration {
    if cfg!(target_os = "wasi") {
        Duration::from_nanos(generated::sampan::js::cpu::time_waited())
    } else {
        Duration::ZERO
    }
}
