//! The counters of a container that only metrics need: CPU throttling, network traffic and slow statements.

/// The counters that a container's runtime has, since the container or its sandbox started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerCounters {
    /// `None` if it has never run under a CPU limit.
    pub throttling: Option<CpuThrottling>,
    /// The interfaces of its network namespace, without loopback. The containers of a pod share them.
    pub pod_network: Vec<NetworkCounters>,
    /// Its own traffic, if the runtime counts that.
    pub own_network: Option<NetworkCounters>,
    /// Its slow statements, if it has used one of the node's databases.
    pub slow_statements: Option<u64>,
}

/// The effect of a CPU limit, in periods of 100 ms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuThrottling {
    /// The periods in which the container ran or was throttled.
    pub periods: u64,
    /// The periods in which it was throttled.
    pub throttled_periods: u64,
    /// The time for which it was throttled, in nanoseconds.
    pub throttled_nanos: u64,
}

/// The traffic of a network interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkCounters {
    /// The interface's name.
    pub interface: String,
    /// Incoming traffic.
    pub received: Traffic,
    /// Outgoing traffic.
    pub sent: Traffic,
}

/// The traffic in one direction; `None` for what is not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes.
    pub bytes: u64,
    /// Packets.
    pub packets: Option<u64>,
    /// Packets with errors.
    pub errors: Option<u64>,
    /// Packets that were dropped.
    pub dropped: Option<u64>,
}
