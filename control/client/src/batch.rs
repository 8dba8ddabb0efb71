//! When writes are sent. On a metered link, packets cost more than what is in them, so writes wait for each other.

use std::time::{Duration, SystemTime};

/// When a writer sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pace {
    /// As soon as there is something to write.
    #[default]
    Immediate,
    /// At the clock's next full second, together with all other such writers of the process.
    Batched,
}

impl Pace {
    /// Waits until it is time to send.
    pub async fn wait(self) {
        if self == Self::Batched {
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            let elapsed = Duration::from_nanos(now.subsec_nanos().into());
            tokio::time::sleep(Duration::from_secs(1).saturating_sub(elapsed)).await;
        }
    }
}
