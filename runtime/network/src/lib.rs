//! The node's network: its range of pod addresses, the routes that make them local, their own port space, the
//! cluster's services, and DNS.
//!
//! The kubelet calls this crate when it starts ([`PodNetwork::set_up`]) and for each pod
//! ([`PodNetwork::allocate`], [`PodNetwork::release`]). Decisions ([`range`], [`plan`],
//! [`conflict`]) are pure; the kernel is changed over netlink, without other programs. Addresses
//! are not stored: a restarted node claims the addresses in its pods' statuses.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod announce;
mod cidrs;
pub mod cni;
pub mod conflict;
pub mod dns;
mod forwarding;
pub mod lan;
mod local;
mod local_ports;
mod loopback;
mod loopback_stand_in;
pub mod masquerade;
mod netfilter;
pub mod node_address;
mod notifications;
pub mod outer_loopback;
pub mod overlay;
pub mod own_addresses;
mod packet;
pub mod plan;
mod pod_network;
pub mod policy;
mod port_space;
pub mod proxy;
pub mod range;
pub mod remote;
mod remote_forwarder;
mod removal;
mod route;
mod rtnetlink;
pub mod service;
mod service_range;
mod stand_in;
mod sysctl;
mod system;
mod threads;
pub mod upkeep;

pub use announce::{Announcer, SiteChannels};
pub use cidrs::{Cidrs, Family, InvalidCidrs};
pub use local::{LocalBody, LocalHandler, LocalPods};
pub use local_ports::LocalPorts;
pub use loopback::LoopbackRanges;
pub use overlay::Overlay;
pub use plan::{Addressing, NetworkError, RangeConfig};
pub use pod_network::{PodNetwork, SetUp};
pub use policy::Policies;
pub use proxy::{Proxy, ProxyConfig, ProxyMode};
pub use range::PodRange;
pub use remote_forwarder::RemotePodForwarder;
pub use removal::remove_from_machine;
pub use route::{RouteError, is_routed_elsewhere};
pub use service_range::ServiceRange;
pub use stand_in::StandIn;
pub use system::{CannotRoute, can_route};
pub use threads::Threads;
