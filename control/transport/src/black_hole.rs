//! Finds a path that has become too narrow for QUIC: small packets pass, and those of QUIC's least size of 1,200 bytes
//! do not.
//!
//! Such a connection never times out, but carries no large message. Each side judges the packets that it sends, and
//! closes the connection. A new handshake needs full packets in both directions, so the dialler then falls back to TCP.

use std::time::Duration;

use crate::quic;

/// The time between two samples.
const PERIOD: Duration = Duration::from_secs(10);
/// A packet is declared lost only when a later one is acknowledged, so each sample with losses shows that small packets
/// pass. An outage has all its losses in one or two.
const LOSSY_SAMPLES: u32 = 3;
/// The least loss that decides, in bytes.
const MIN_LOST: u64 = 6000;
/// So many samples without a loss end a suspicion. Keep-alives, which reveal losses, may be two minutes apart.
const QUIET_SAMPLES: u32 = 15;
const REASON: &str = "the path drops large packets; its MTU may be too small for QUIC";

/// The counters of a connection, or their growth.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    sent_bytes: u64,
    lost_bytes: u64,
    lost_packets: u64,
}

impl Sample {
    fn since(self, before: Self) -> Self {
        Self {
            sent_bytes: self.sent_bytes.saturating_sub(before.sent_bytes),
            lost_bytes: self.lost_bytes.saturating_sub(before.lost_bytes),
            lost_packets: self.lost_packets.saturating_sub(before.lost_packets),
        }
    }

    fn has_lost(self, percent: u64) -> bool {
        self.lost_bytes.saturating_mul(100) >= self.sent_bytes.saturating_mul(percent)
    }
}

/// Pure: it takes the counters as data.
#[derive(Debug, Default)]
struct Detector {
    last: Sample,
    /// The counters from before the suspicion began.
    start: Sample,
    lossy: u32,
    quiet: u32,
}

impl Detector {
    /// Returns whether the path is too narrow.
    fn observe(&mut self, now: Sample) -> bool {
        let new = now.since(std::mem::replace(&mut self.last, now));
        if new.lost_packets > 0 && new.lost_bytes / new.lost_packets >= 600 {
            (self.lossy, self.quiet) = (self.lossy + 1, 0);
        } else {
            self.quiet += 1;
        }
        let all = now.since(self.start);
        // Packets in flight count as sent, and not yet as lost.
        let has_delivered = !all.has_lost(40) && all.sent_bytes > 2 * MIN_LOST;
        if self.lossy == 0 || self.quiet >= QUIET_SAMPLES || has_delivered {
            (self.start, self.lossy, self.quiet) = (now, 0, 0);
        }
        self.lossy >= LOSSY_SAMPLES && all.lost_bytes >= MIN_LOST && all.has_lost(65)
    }
}

/// Runs until the connection has ended.
pub(crate) async fn watch(connection: quinn::Connection) {
    let mut detector = Detector::default();
    while tokio::time::timeout(PERIOD, connection.closed()).await.is_err() {
        let quinn::ConnectionStats { udp_tx, path, .. } = connection.stats();
        let sample =
            Sample { sent_bytes: udp_tx.bytes, lost_bytes: path.lost_bytes, lost_packets: path.lost_packets };
        tracing::trace!(?sample, ?detector, "sampled a connection's losses");
        if detector.observe(sample) {
            tracing::warn!(remote = %connection.remote_address(), "closing a connection: {REASON}");
            connection.close(quic::CLOSED, REASON.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first sample that decides. Each has the bytes sent, and the full packets lost.
    fn decided(samples: impl IntoIterator<Item = (u64, u64)>) -> Option<usize> {
        let (mut detector, mut now) = (Detector::default(), Sample::default());
        samples.into_iter().position(|(sent, lost)| {
            now.sent_bytes += sent;
            now.lost_packets += lost;
            now.lost_bytes += lost * 1200;
            detector.observe(now)
        })
    }

    #[test]
    fn large_packets_that_are_lost_again_and_again_decide() {
        let stalled = [(20_000, 0), (14_000, 10), (100, 0), (3700, 3), (100, 0), (3700, 3)];
        assert_eq!(decided(stalled), Some(5));
    }

    #[test]
    fn outages_and_lossy_links_do_not() {
        let outage = [(12_000, 0), (2400, 0), (14_000, 12), (100, 0)];
        let lossy = [(6000, 1), (100, 0), (4800, 2), (2400, 1)];
        let rare = [[(3700, 3)].as_slice(), &[(50, 0); 16]].concat();
        for pattern in [outage.as_slice(), &lossy, &rare] {
            assert_eq!(decided(pattern.iter().copied().cycle().take(400)), None, "{pattern:?}");
        }
    }
}
