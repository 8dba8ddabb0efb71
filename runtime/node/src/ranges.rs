//! A node's part of the cluster's addresses.

use sampan_network::Cidrs;

/// The node's address ranges in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeRanges {
    /// The range of pod addresses of which this node has a part.
    pub cluster_cidr: Cidrs,
    /// The range of service addresses.
    pub service_cidr: Cidrs,
    /// The length of a node's part of the range; `None`: it follows from the number of its pods.
    pub prefix: Option<u8>,
    /// The index of this node's part.
    pub index: u32,
    /// The port of the `kubernetes` service.
    pub api_port: u16,
}
