//! The relay's check of traffic between sites. It knows the sender by its certificate, and the sites from the API.

use sampan_apiserver::{Boundary, PodPort};
use sampan_transport::{PeerIdentity, Role};

use crate::TunnelServer;
use crate::streams::{StreamError, StreamRequest};

impl TunnelServer {
    /// Refuses a request that leaves the sender's site, unless it is for an endpoint of a shared Service. A request that
    /// another server forwards was checked there.
    pub(super) fn check_sites(&self, from: &PeerIdentity, ask: &StreamRequest) -> Result<(), StreamError> {
        let (Role::Node, Some(node)) = (from.role, ask.node()) else { return Ok(()) };
        let refusal = || StreamError::leaves_site(&from.name, node);
        let api = self.shared.api.get().ok_or_else(refusal)?;
        let sites = api.site_traffic();
        let is_shared = |protocol: &str, address| {
            sites.is_shared(&PodPort { node: node.to_owned(), protocol: protocol.to_owned(), address })
        };
        let is_allowed = match (sites.boundary(&from.name, node), ask) {
            // A central node checks each packet itself: a site must be able to reply to its pods.
            (Boundary::None, _) | (Boundary::ToCentral, StreamRequest::Packets { .. }) => true,
            (_, StreamRequest::Tcp { to, .. } | StreamRequest::TcpFrom { to, .. }) => is_shared("TCP", *to),
            (_, StreamRequest::Udp { to, .. } | StreamRequest::UdpFrom { to, .. }) => is_shared("UDP", *to),
            _ => false,
        };
        if is_allowed { Ok(()) } else { Err(refusal()) }
    }
}
