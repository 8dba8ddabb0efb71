//! The conditions of a Pod whose programs report problems. A pod has each of them only while it is true.

/// The programs of running containers report problems. The reason is that of the most severe one, and the message has all.
pub const PROBLEM: &str = "sampan.dev/Problem";
/// One of these problems is with the pod's own settings.
pub const INVALID_SETTINGS: &str = "sampan.dev/InvalidSettings";
/// The pod is not ready, and each container that is not reports a peer that is away.
pub const WAITING_FOR_PEER: &str = "sampan.dev/WaitingForPeer";
/// One of these problems has the reason [`FAILING_CALLS_REASON`], and no peer is away.
pub const CALLS_FAILING: &str = "sampan.dev/CallsFailing";
/// All four.
pub const CONDITIONS: [&str; 4] = [PROBLEM, INVALID_SETTINGS, WAITING_FOR_PEER, CALLS_FAILING];

/// The reason of the problem of a container whose requests, messages or scheduled calls keep failing.
pub const FAILING_CALLS_REASON: &str = "CallsFailing";
