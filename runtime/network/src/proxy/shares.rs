//! Each service's share of the node's descriptors, so that the clients of one service cannot use up all of them.

use sampan_resources::{Lease, Share};

use super::{Inner, Proxy};
use crate::service::PortName;

/// The descriptors of a forwarded connection: the client's, and the one to the endpoint.
pub(super) const PER_CONNECTION: u64 = 2;

impl Inner {
    /// Takes descriptors for a client of a service; `None` if the service is at its cap, which is reported.
    pub(super) fn take_descriptors(&self, service: &PortName, amount: u64) -> Option<Lease> {
        let share = self.shares.get(service);
        let lease = share.take(amount);
        if lease.is_none() && share.is_report_due() {
            let message = format!(
                "new clients are refused on node {}: the service has used up its share of open files",
                self.config.node
            );
            (self.config.report)(service, "TooManyConnections", message);
        }
        lease
    }
}

impl Proxy {
    /// Takes the descriptors for a request of the ingress to a service.
    pub fn take_connection(&self, service: &PortName) -> Option<Lease> {
        self.0.take_descriptors(service, PER_CONNECTION)
    }

    /// A new share of the node's descriptors.
    pub fn new_share(&self) -> Share {
        self.0.config.descriptors.share()
    }
}
