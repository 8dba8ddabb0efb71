//! How much a connection may hold, by the machine's memory. Pure.

use sampan_http::buffers::Sizes;

use crate::quic::POD_STREAMS;

/// The windows of a QUIC connection, for all its streams together, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Windows {
    /// What may be unread. Streams whose readers are stuck hold up the others once they have filled it.
    pub(crate) receive: u32,
    /// What may be unacknowledged. A slow link fills it, a stuck reader does not.
    pub(crate) send: u32,
}

impl Windows {
    /// For the main connection of a node.
    pub(crate) fn of_node(sizes: Sizes) -> Self {
        Self { receive: sizes.windows(16, 4 << 20), send: sizes.windows(4, 4 << 20) }
    }

    /// Between servers, where snapshots travel beside everything else.
    pub(crate) fn between_servers(sizes: Sizes) -> Self {
        Self { receive: sizes.windows(32, 16 << 20), send: sizes.windows(16, 16 << 20) }
    }

    /// For pods. Whoever reads a stream has a lease for its window, so this only has to exceed what they can lease.
    pub(crate) fn for_pods(sizes: Sizes) -> Self {
        let send = (sizes.budget() / 16 / sizes.window()).max(8);
        Self { receive: sizes.windows(256, 256 << 20), send: sizes.windows(send, 256 << 20) }
    }
}

/// How much of one stream may be unread. The largest size allows 20 MB/s at 50 ms.
pub(crate) fn stream(sizes: Sizes) -> u32 {
    sizes.windows(1, u32::MAX)
}

/// The size of a buffer for datagrams; when it is full, some are dropped.
pub(crate) fn datagrams(sizes: Sizes) -> usize {
    (sizes.budget() / 16).min(4 << 20)
}

/// How many handshakes may be in progress; each holds about 64 KiB.
pub(crate) fn handshakes(sizes: Sizes) -> usize {
    (sizes.budget() >> 18).clamp(32, 512)
}

/// How many streams of pods each side may open over TCP, where a stream's window is 256 KiB on every machine.
pub(crate) fn pod_streams_over_tcp(sizes: Sizes) -> usize {
    (sizes.budget() >> 17).clamp(64, POD_STREAMS as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_fit_the_machine() {
        for (machine_mib, kib, counts) in [
            (40, [64, 1024, 256, 512, 320], [32, 64]),
            (256, [128, 2048, 512, 2048, 2048], [128, 256]),
            (32_768, [1024, 4096, 4096, 262_144, 4096], [512, 4096]),
        ] {
            let sizes = Sizes::new((machine_mib << 20) / 8);
            let (node, pods) = (Windows::of_node(sizes), Windows::for_pods(sizes));
            let bytes =
                [stream(sizes), node.receive, node.send, pods.send, datagrams(sizes).try_into().unwrap()];
            assert_eq!(bytes.map(|bytes| bytes >> 10), kib, "{machine_mib}");
            assert_eq!([handshakes(sizes), pod_streams_over_tcp(sizes)], counts, "{machine_mib}");
        }
    }
}
