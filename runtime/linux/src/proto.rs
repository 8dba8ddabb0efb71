//! Messages and clients, generated from `proto/`.
#![allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "generated"
)]

/// The Container Runtime Interface.
pub mod cri {
    tonic::include_proto!("runtime.v1");
}

/// containerd's own events.
pub mod containerd {
    tonic::include_proto!("containerd.services.events.v1");
}

/// containerd's own calls for processes.
pub mod tasks {
    tonic::include_proto!("containerd.services.tasks.v1");
}
