//! The network policies at the host ports of Linux pods.

use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;
use sampan_network::Policies;
use sampan_network::service::{self, Endpoint};
use sampan_wasm::Transport;

use crate::services::protocol;

/// Applies the network policies to the host ports of Linux pods.
pub(super) struct HostPortClients(pub(super) Policies);

impl std::fmt::Debug for HostPortClients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HostPortClients").finish_non_exhaustive()
    }
}

#[async_trait]
impl sampan_linux::HostPortPolicy for HostPortClients {
    async fn allows(&self, client: IpAddr, pod: SocketAddr, by: Transport) -> bool {
        // Linux pods outlive the node's process, so their ports open before the policies have been read.
        self.0.usable().await;
        self.0.may_pass(client, &Endpoint { address: pod, locality: service::Locality::Here }, protocol(by))
    }

    async fn until_forbidden(&self, client: IpAddr, pod: SocketAddr, by: Transport) {
        let to = Endpoint { address: pod, locality: service::Locality::Here };
        self.0.until_forbidden(|policies| policies.may_pass(client, &to, protocol(by))).await;
    }
}
