//! Finds the [`PodSocket`] of a guest's socket.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use wasmtime::component::Resource;

use crate::net::PodSocket;

/// The states of the sockets that a guest has created, by the numbers of their resources and outgoing datagram streams.
/// wasmtime's sockets own them.
#[derive(Default)]
pub(crate) struct SocketStates(BTreeMap<u32, Weak<PodSocket>>);

impl SocketStates {
    pub(super) fn insert<S: 'static>(&mut self, socket: &Resource<S>, state: &Arc<PodSocket>) {
        self.0.insert(socket.rep(), Arc::downgrade(state));
    }

    /// An accepted socket may have the number of a closed listener, so use the state only after a successful bind or connect.
    pub(super) fn get<S: 'static>(&self, socket: &Resource<S>) -> Option<Arc<PodSocket>> {
        self.0.get(&socket.rep())?.upgrade()
    }
}
