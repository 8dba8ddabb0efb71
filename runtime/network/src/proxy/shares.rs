//! Each service's share of the node's descriptors and memory, so that the clients of one service cannot use up all of them.

use sampan_http::buffers::{Allowance, Reservation};
use sampan_resources::{Lease, Share};

use super::{Inner, Proxy};
use crate::service::PortName;

/// The descriptors of a forwarded connection: the client's, and the one to the endpoint.
pub(super) const PER_CONNECTION: u64 = 2;

/// What a client of a service holds: descriptors and memory.
pub(super) type ClientLeases = (Lease, Reservation);

impl Inner {
    /// Takes descriptors and bytes for a client of a service; `None` if the service is at a cap, which is reported.
    pub(super) fn lease_client(
        &self,
        service: &PortName,
        descriptors: u64,
        bytes: usize,
    ) -> Option<ClientLeases> {
        let descriptors = self.take_descriptors(service, descriptors)?;
        let memory = self.allowances.get(service).connections().take(bytes);
        if memory.is_none() {
            self.report_cap(service, "memory");
        }
        Some((descriptors, memory?))
    }

    fn take_descriptors(&self, service: &PortName, amount: u64) -> Option<Lease> {
        let lease = self.shares.get(service).take(amount);
        if lease.is_none() {
            self.report_cap(service, "open files");
        }
        lease
    }

    /// A service has used up its share of a resource. Users are told at most once a minute.
    pub(super) fn report_cap(&self, service: &PortName, resource: &str) {
        self.shortage.report();
        if self.shares.get(service).is_report_due() {
            let message = format!(
                "new clients are refused on node {}: the service has used up its share of {resource}",
                self.config.node
            );
            (self.config.report)(service, "TooManyConnections", message);
        }
    }
}

impl Proxy {
    /// Takes the descriptors for a request of the ingress to a service.
    pub fn take_connection(&self, service: &PortName) -> Option<Lease> {
        self.0.take_descriptors(service, PER_CONNECTION)
    }

    /// A service's memory.
    pub fn allowance(&self, service: &PortName) -> Allowance {
        self.0.allowances.get(service)
    }

    /// Reports that a client was refused because [`Self::allowance`] had no room.
    pub fn report_no_memory(&self, service: &PortName) {
        self.0.report_cap(service, "memory");
    }

    /// A new share of the node's descriptors.
    pub fn new_share(&self) -> Share {
        self.0.config.descriptors.share()
    }

    /// A new share of the memory for traffic.
    pub fn new_allowance(&self) -> Allowance {
        self.0.config.memory.allowance()
    }
}
