//! The endpoints of each service's address, and the choice among them for a connection.
//!
//! Pure: [`ServiceTable`] gets services and endpoint slices, keeps the resulting frontends, and
//! returns which of them were opened and closed by each change. [`ServicePort::choose`] picks endpoints;
//! the time is an argument. The proxy and the pods' runtime read the table; nothing here
//! opens a socket. The slices come from [`Slices`], where nodes' statements about their own pods override the servers'.
//!
//! A deleted pod is removed from the endpoints first and serves for a moment longer, so that no request is lost in
//! between.

mod build;
mod cached;
mod choose;
mod merge;
mod pod_summary;
mod shared;
mod slices;
mod table;
#[cfg(test)]
mod tests;

pub use cached::{CachedEndpoint, CachedPort, CachedService, CachedSlice};
pub use choose::{Candidates, ServicePort, Via};
pub use merge::{Neighbours, StatedSlices};
pub use pod_summary::{NamedPort, PodSummary};
pub use shared::SharedEndpoints;
pub use slices::Slices;
pub use table::{Changes, ServiceTable};

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// The protocol of a service port. SCTP is not supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl Protocol {
    /// Its number in the header of a packet.
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
        }
    }

    /// Parses the API's name; a missing one means TCP.
    pub(crate) fn parse(text: Option<&str>) -> Option<Self> {
        match text {
            None | Some("" | "TCP") => Some(Self::Tcp),
            Some("UDP") => Some(Self::Udp),
            Some(_) => None,
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        })
    }
}

/// The kind of address at which a service port is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum FrontendKind {
    /// The cluster address, the same on every node.
    Cluster(SocketAddr),
    /// An external address outside the service range, if a node has it.
    External(SocketAddr),
    /// A port on each of a node's own addresses.
    Node(u16),
    /// The same if the nodes are the service's load balancer: the service may restrict the clients.
    Balancer(u16),
    /// A port of the nodes for load balancers' health checks.
    Health(u16),
}

/// An address and protocol at which clients reach a service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Frontend {
    /// The protocol.
    pub protocol: Protocol,
    /// The address.
    pub at: FrontendKind,
}

impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.at {
            FrontendKind::Cluster(address) | FrontendKind::External(address) => {
                write!(f, "{address}/{}", self.protocol)
            }
            FrontendKind::Node(port) => write!(f, "node port {port}/{}", self.protocol),
            FrontendKind::Balancer(port) => write!(f, "load balancer port {port}/{}", self.protocol),
            FrontendKind::Health(port) => write!(f, "health check port {port}"),
        }
    }
}

/// The node of an endpoint, as seen from this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Locality {
    /// On this node.
    Here,
    /// Another node, by its name.
    Node(Arc<str>),
    /// It is not set; the endpoint's address is dialled directly.
    Unknown,
}

/// An endpoint of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Its address and port.
    pub address: SocketAddr,
    /// Its node.
    pub locality: Locality,
}

/// The name of a service's port: `default/web:http`, or `default/web` if the port has no name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PortName {
    /// The service's namespace.
    pub namespace: String,
    /// The service's name.
    pub service: String,
    /// The port's name; may be empty.
    pub port: String,
}

impl PortName {
    /// Whether it is the API server's own service.
    pub fn is_api(&self) -> bool {
        self.namespace == "default" && self.service == "kubernetes"
    }
}

impl fmt::Display for PortName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.service)?;
        if self.port.is_empty() { Ok(()) } else { write!(f, ":{}", self.port) }
    }
}

/// A service's port, as an ingress names it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PortRef {
    /// By its number.
    Number(u16),
    /// By its name.
    Name(String),
}
