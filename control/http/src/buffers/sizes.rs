//! The sizes of buffers and windows, which follow from the machine's memory. Pure.

use std::sync::LazyLock;

use sampan_resources::Budget;

const KIB: usize = 1 << 10;
/// hyper's default, beyond which a buffer gains no speed.
const LARGEST_BUFFER: usize = 400 * KIB;
/// With a larger budget the kernel sizes receive buffers: a fixed size would limit the speed on long paths.
const LARGEST_BUDGET_WITH_FIXED_SOCKETS: usize = 64 << 20;

/// The sizes for one machine, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    budget: usize,
}

impl Sizes {
    /// The sizes for a budget of `capacity` bytes.
    #[must_use]
    pub fn new(capacity: u64) -> Self {
        Self { budget: usize::try_from(capacity).unwrap_or(usize::MAX) }
    }

    /// The sizes for the budget of this process.
    #[must_use]
    pub fn of_this_machine() -> Self {
        static SIZES: LazyLock<Sizes> = LazyLock::new(|| Sizes::new(Budget::default().capacity()));
        *SIZES
    }

    /// The whole budget.
    #[must_use]
    pub fn budget(self) -> usize {
        self.budget
    }

    /// A buffer of HTTP or TLS. It also limits the headers of HTTP/1, for which nginx allows 32 KiB.
    #[must_use]
    pub fn buffer(self) -> usize {
        (self.budget / 2048).clamp(32 * KIB, LARGEST_BUFFER)
    }

    /// A buffer for copying between two connections.
    #[must_use]
    pub fn copy(self) -> usize {
        (self.buffer() / 2).min(64 * KIB)
    }

    /// How much of a stream of HTTP/2 or QUIC may arrive before it is read. HTTP/2 begins with 64 KiB anyway.
    #[must_use]
    pub fn window(self) -> usize {
        (self.budget / 256).clamp(64 * KIB, 1024 * KIB)
    }

    /// The windows of `count` streams together, and at most `most` bytes.
    #[must_use]
    pub fn windows(self, count: usize, most: u32) -> u32 {
        u32::try_from(self.window().saturating_mul(count)).map_or(most, |sum| sum.min(most))
    }

    /// How much a socket holds that it has not sent yet; `None` leaves that to the kernel.
    pub(super) fn unsent(self) -> Option<usize> {
        (self.buffer() < LARGEST_BUFFER).then_some(self.buffer() / 2)
    }

    /// The receive buffer of a client's socket; `None` leaves that to the kernel.
    pub(super) fn client_receive(self) -> Option<usize> {
        (self.budget <= LARGEST_BUDGET_WITH_FIXED_SOCKETS).then_some(self.window())
    }

    /// The same for a socket to a backend, which is nearer.
    pub(super) fn backend_receive(self) -> Option<usize> {
        self.client_receive().map(|size| size / 2)
    }

    /// What one direction of a copied connection holds when its receiver does not read: the sender's window, the
    /// buffer, and in the receiver's socket the unsent bytes and about half a packet of 64 KiB.
    #[must_use]
    pub fn stalled_copy(self) -> usize {
        self.window() + self.copy() + self.buffer() / 2 + 32 * KIB
    }

    /// The same for an HTTP body, with the buffers of two connections.
    #[must_use]
    pub fn stalled_body(self) -> usize {
        self.stalled_copy() + 2 * self.buffer()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_grow_with_the_machine_up_to_the_sizes_for_full_speed() {
        for (machine_mib, expected) in [
            (40, (32, 16, 64, Some(16), Some(64), 192)),
            (256, (32, 16, 128, Some(16), Some(128), 256)),
            (1024, (64, 32, 512, Some(32), None, 736)),
            (16_384, (400, 64, 1024, None, None, 2120)),
        ] {
            let (sizes, kib) = (Sizes::new((machine_mib << 20) / 8), |bytes| bytes / KIB);
            let (unsent, received) = (sizes.unsent().map(kib), sizes.client_receive().map(kib));
            let [buffer, copy, window, stalled] =
                [sizes.buffer(), sizes.copy(), sizes.window(), sizes.stalled_body()].map(kib);
            assert_eq!((buffer, copy, window, unsent, received, stalled), expected, "{machine_mib}");
        }
    }
}
