//! The conditions of a Pod whose programs report problems. A pod has each of them only while it is true.

/// The programs of running containers report problems. The reason is that of the most severe one, and the message has all.
pub const PROBLEM: &str = "sampan.dev/Problem";
/// One of these problems is with the pod's own settings.
pub const INVALID_SETTINGS: &str = "sampan.dev/InvalidSettings";
/// The pod is not ready, and each container that is not reports a peer that is away.
pub const WAITING_FOR_PEER: &str = "sampan.dev/WaitingForPeer";
/// All three.
pub const CONDITIONS: [&str; 3] = [PROBLEM, INVALID_SETTINGS, WAITING_FOR_PEER];
