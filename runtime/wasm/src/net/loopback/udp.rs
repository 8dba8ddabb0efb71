//! The UDP sockets that have sent to their own pod. A socket on the pod's loopback address receives only from these.
//!
//! Such a socket has its named port at the pod's address, not a hidden one, because a client may connect before its server
//! has started.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::net::PodNet;

/// How long after a sender's close its datagrams are still received.
const LINGER: Duration = Duration::from_secs(10);

struct Sender {
    /// The socket's address in the kernel, with the source that the kernel chooses in place of the wildcard.
    bound: SocketAddr,
    closed_at: OnceLock<Instant>,
}

/// A sender's registration. It is dropped when the socket gives up its port.
pub(in crate::net) struct SenderLease(Arc<Sender>);

/// The senders of a pod.
#[derive(Default)]
pub(in crate::net) struct UdpSenders(Mutex<Table>);

#[derive(Default)]
struct Table {
    by_source: HashMap<SocketAddr, Arc<Sender>>,
    swept_at: Option<Instant>,
}

impl Sender {
    fn has_expired(&self, now: Instant) -> bool {
        self.closed_at.get().is_some_and(|closed_at| now >= *closed_at + LINGER)
    }
}

impl Drop for SenderLease {
    fn drop(&mut self) {
        self.0.closed_at.get_or_init(Instant::now);
    }
}

impl UdpSenders {
    fn insert(&self, source: SocketAddr, bound: SocketAddr, now: Instant) -> SenderLease {
        let mut table = self.0.lock();
        if table.swept_at.is_none_or(|swept_at| now >= swept_at + LINGER) {
            table.by_source.retain(|_, sender| !sender.has_expired(now));
            table.swept_at = Some(now);
        }
        let sender = Arc::new(Sender { bound, closed_at: OnceLock::new() });
        table.by_source.insert(source, sender.clone());
        SenderLease(sender)
    }

    /// Whether a datagram from `source` is the pod's own.
    pub(in crate::net) fn contains(&self, source: SocketAddr, now: Instant) -> bool {
        let Some(sender) = self.0.lock().by_source.get(&source).cloned() else { return false };
        if sender.closed_at.get().is_none() {
            return true;
        }
        // Another program may have got the port since.
        !sender.has_expired(now) && UdpSocket::bind(sender.bound).is_ok()
    }
}

impl PodNet {
    /// Registers a socket that is bound to `bound`, and is about to send to its pod's socket at `remote`.
    ///
    /// # Errors
    /// When the source of a wildcard socket cannot be determined.
    pub(in crate::net) fn register_sender(
        &self,
        bound: SocketAddr,
        remote: SocketAddr,
    ) -> io::Result<SenderLease> {
        // The port alone does not identify a wildcard socket: a sender on another machine can choose the same one.
        let ip = if bound.ip().is_unspecified() { kernel_source(bound.ip(), remote)? } else { bound.ip() };
        let bound = SocketAddr::new(ip, bound.port());
        Ok(self.udp_senders.insert(self.network.public_address(bound), bound, Instant::now()))
    }
}

/// The source address that the kernel chooses for a wildcard socket. Connecting sends nothing.
fn kernel_source(wildcard: IpAddr, remote: SocketAddr) -> io::Result<IpAddr> {
    let probe = UdpSocket::bind((wildcard, 0))?;
    probe.connect(remote)?;
    Ok(probe.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_sender_counts_for_a_while_unless_another_socket_has_its_port() {
        let senders = UdpSenders::default();
        let socket = UdpSocket::bind("127.42.0.7:0").unwrap();
        let source = socket.local_addr().unwrap();
        let lease = senders.insert(source, source, Instant::now());
        assert!(senders.contains(source, Instant::now() + LINGER));

        drop(lease);
        let now = Instant::now();
        assert!(!senders.contains(source, now), "the port is in use");
        drop(socket);
        assert!(senders.contains(source, now));
        assert!(!senders.contains(source, now + LINGER));

        let other = SocketAddr::new(source.ip(), 1);
        let _lease = senders.insert(other, other, now + LINGER);
        assert_eq!(senders.0.lock().by_source.len(), 1);
    }
}
