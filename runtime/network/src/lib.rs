//! The node's network: its range of pod addresses, the routes that make them local, the cluster's
//! services, and DNS.
//!
//! The kubelet calls this crate when it starts ([`PodNetwork::set_up`]) and for each pod
//! ([`PodNetwork::allocate`], [`PodNetwork::release`]). Decisions ([`range`], [`plan`],
//! [`conflict`]) are pure; only [`route`] and [`node_address`] talk to the kernel. Addresses
//! are not stored: a restarted node claims the addresses in its pods' statuses.

mod announce;
mod cidrs;
pub mod cni;
pub mod conflict;
pub mod dns;
mod far;
mod local;
mod loopback;
pub mod masquerade;
mod neighbours;
mod netfilter;
pub mod node_address;
pub mod overlay;
pub mod own_addresses;
mod packet;
pub mod plan;
mod pod_network;
pub mod policy;
mod privilege;
pub mod proxy;
pub mod range;
pub mod remote;
mod route;
mod rtnetlink;
pub mod service;
mod service_range;
mod stand_in;
mod sysctl;
mod threads;

pub use announce::Announcer;
pub use cidrs::{Cidrs, Family, InvalidCidrs};
pub use far::FarPods;
pub use local::{LocalBody, LocalHandler, LocalPods};
pub use loopback::LoopbackRanges;
pub use overlay::Overlay;
pub use plan::{Addressing, NetworkError, RangeConfig};
pub use pod_network::{PodNetwork, SetUp};
pub use policy::Policies;
pub use privilege::can_route;
pub use proxy::{Proxy, ProxyConfig, ProxyMode};
pub use range::PodRange;
pub use service_range::ServiceRange;
pub use stand_in::StandIn;
pub use threads::Threads;
