//! The sizes and limits that follow from the memory budget. Pure.

/// What an open connection takes: its task, the TLS session, and the buffers of HTTP.
pub(super) const CONNECTION: u64 = 64 << 10;
/// The largest request body.
pub(super) const MAX_BODY: u64 = 3 << 20;
/// The largest window of HTTP/2.
const FULL_WINDOW: u32 = 1 << 20;

/// The limits of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// Open connections.
    pub(crate) connections: u64,
    /// Sockets that wait to become one.
    pub(crate) lobby: u64,
    /// Concurrent requests on one connection. One connection of a Go client carries all its watches.
    pub(crate) streams: u32,
    /// The bytes of a request's body that a client may send before the server reads them.
    pub(crate) window: u32,
    /// The bytes of a request's URL and headers: long selectors and tokens with many groups need more than the usual 16 KiB.
    pub(crate) headers: u32,
    /// The bytes that HTTP/1.1 buffers in each direction, which is also its limit for URL and headers.
    pub(crate) http1_buffer: u32,
    pub(super) upload_kib: usize,
    pub(super) load_kib: u32,
    pub(super) waiters: usize,
}

impl Sizes {
    pub(super) fn new(budget: u64, open_files: u64) -> Self {
        let part = |divisor: u64, least: u32, most: u32| {
            u32::try_from(budget / divisor).unwrap_or(most).clamp(least, most)
        };
        let window = part(128, 64 << 10, FULL_WINDOW);
        Self {
            connections: (budget / CONNECTION).min(open_files / 4).max(16),
            lobby: (budget / (16 << 10)).min(open_files / 8).max(16),
            streams: part(32 << 10, 100, 2000),
            window,
            headers: window.min(256 << 10),
            http1_buffer: part(2048, if budget < 32 << 20 { 32 << 10 } else { 72 << 10 }, 400 << 10),
            upload_kib: part(2 << 10, (MAX_BODY >> 10) as u32, 1 << 20) as usize,
            load_kib: part(16 << 10, 256, 1 << 20),
            waiters: part(256 << 10, 16, 4096) as usize,
        }
    }

    /// The size of the kernel's buffers for each socket; `None` where they may grow to megabytes.
    pub(crate) fn socket_buffer(self) -> Option<usize> {
        (self.window < FULL_WINDOW).then_some(self.window as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_grow_with_memory_and_descriptors() {
        for (budget, files, expected) in [
            (8, 1024, (128, 256, 64, 4096)),
            (32, 524_288, (512, 1024, 256, 16_384)),
            (1024, 1024, (256, 2000, 1024, 524_288)),
        ] {
            let sizes = Sizes::new(budget << 20, files);
            assert_eq!((sizes.connections, sizes.streams, sizes.window >> 10, sizes.upload_kib), expected);
        }
    }
}
