//! Connection tracking for a pod's UDP flows. Network policies only say who may begin one: replies are always allowed. Pure.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Initiator;

/// How long a datagram may be replied to.
const FLOW_TIMEOUT: Duration = Duration::from_secs(120);
/// With so many peers, the older half is forgotten.
const MAX_PEERS: usize = 4096;

/// The time of the last allowed datagram, for each peer with which only one side may begin.
#[derive(Default)]
pub(super) struct UdpFlows(Mutex<HashMap<SocketAddr, Instant>>);

impl UdpFlows {
    /// Whether `sender` may send a datagram between the pod and `peer`.
    pub(super) fn permits(
        &self,
        peer: SocketAddr,
        sender: Initiator,
        now: Instant,
        may_begin: impl Fn(Initiator) -> bool,
    ) -> bool {
        let receiver = if sender == Initiator::Pod { Initiator::Remote } else { Initiator::Pod };
        match (may_begin(sender), may_begin(receiver)) {
            (true, false) => {
                let mut peers = self.0.lock();
                if peers.len() >= MAX_PEERS {
                    let mut times: Vec<Instant> = peers.values().copied().collect();
                    let (_, median, _) = times.select_nth_unstable(MAX_PEERS / 2);
                    peers.retain(|_, last| last > median);
                }
                peers.insert(peer, now);
                true
            }
            (false, true) => self.0.lock().get(&peer).is_some_and(|last| now < *last + FLOW_TIMEOUT),
            (true, true) => true,
            (false, false) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_side_that_may_not_begin_may_reply_for_a_while() {
        for (first, second) in [(Initiator::Pod, Initiator::Remote), (Initiator::Remote, Initiator::Pod)] {
            let exchanges = UdpFlows::default();
            let now = Instant::now();
            let peer = |port| SocketAddr::from(([10, 42, 0, 2], port));
            let permits = |port, sender, at| exchanges.permits(peer(port), sender, at, |by| by == first);
            assert!(!permits(53, second, now));
            assert!(permits(53, first, now) && permits(53, second, now));
            assert!(!permits(54, second, now) && !permits(53, second, now + FLOW_TIMEOUT));
            assert!(!exchanges.permits(peer(53), second, now, |_| false), "a policy has come since");
            assert!((0..9000).all(|port| permits(port, first, now)) && exchanges.0.lock().len() <= MAX_PEERS);
        }
    }
}
