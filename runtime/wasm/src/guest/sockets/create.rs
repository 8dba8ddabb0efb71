//! The creation of sockets: in the pod's network namespace if it has one, and within the container's descriptors.

use std::sync::Arc;

use sampan_wasi::Slot;
use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi::p2::bindings::sockets::{network, tcp_create_socket, udp_create_socket};
use wasmtime_wasi::p3::bindings::sockets::types::{self, HostTcpSocket, HostUdpSocket};
use wasmtime_wasi::sockets::{SocketAddrUse, WasiSocketsCtx, WasiSocketsCtxView};

use super::{p2, p3};
use crate::account::{Shortage, count_asynchronous_streams, reserve_descriptor};
use crate::guest::{Guest, HasGuest as _, P2_VERSION, P3_VERSION};
use crate::net::PodSocket;

type Store<'a> = StoreContextMut<'a, Slot>;

/// A socket that is being created, with its own check of addresses.
struct NewSocket {
    state: Arc<PodSocket>,
    context: WasiSocketsCtx,
}

impl NewSocket {
    fn new(guest: &Guest) -> Self {
        let grants = guest.launch.grants.clone();
        let listening = guest.container().listening.clone();
        let is_granted = move |address, use_| {
            if matches!(use_, SocketAddrUse::TcpListen) {
                listening.cancel();
            }
            grants.as_ref().is_none_or(|grants| grants.allows_socket(address, use_))
        };
        let state = PodSocket::new(guest.net().clone());
        let context = state.clone().context(guest.account.connection_gate(), is_granted);
        Self { state, context }
    }

    /// What the standard functions take.
    fn view<'a>(&'a mut self, guest: &'a mut Guest) -> WasiSocketsCtxView<'a> {
        WasiSocketsCtxView { ctx: &mut self.context, table: guest.table() }
    }

    /// Records the state for the socket, if that was created.
    fn finish<S: 'static, E>(
        self,
        guest: &mut Guest,
        created: Result<Resource<S>, E>,
    ) -> Result<Resource<S>, E> {
        created.inspect(|socket| guest.socket_states.insert(socket, &self.state))
    }
}

/// Replaces the functions of WASI 0.2 and 0.3 that create sockets: each counts as a descriptor of the container.
pub(super) fn add_to_linker(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
    let mut tcp = linker.instance(&format!("wasi:sockets/tcp-create-socket@{P2_VERSION}"))?;
    tcp.func_wrap("create-tcp-socket", |mut store: Store<'_>, (family,): (network::IpAddressFamily,)| {
        if !reserve_descriptor(&mut store) {
            return Ok((Err(network::ErrorCode::NewSocketLimit),));
        }
        let net = store.data_mut().guest_mut().net().clone();
        let mut socket = NewSocket::new(store.data().guest());
        let mut sockets = socket.view(store.data_mut().guest_mut());
        let created = net.inside(|| tcp_create_socket::Host::create_tcp_socket(&mut sockets, family))?;
        p2::lower(socket.finish(store.data_mut().guest_mut(), created))
    })?;
    let mut udp = linker.instance(&format!("wasi:sockets/udp-create-socket@{P2_VERSION}"))?;
    udp.func_wrap_async(
        "create-udp-socket",
        |mut store: Store<'_>, (family,): (network::IpAddressFamily,)| {
            Box::new(async move {
                if !reserve_descriptor(&mut store) {
                    return Ok((Err(network::ErrorCode::NewSocketLimit),));
                }
                let net = store.data_mut().guest_mut().net().clone();
                let mut socket = NewSocket::new(store.data().guest());
                let mut sockets = socket.view(store.data_mut().guest_mut());
                let created = net
                    .inside_async(udp_create_socket::Host::create_udp_socket(&mut sockets, family))
                    .await?;
                p2::lower(socket.finish(store.data_mut().guest_mut(), created))
            })
        },
    )?;
    let mut both = linker.instance(&format!("wasi:sockets/types@{P3_VERSION}"))?;
    both.func_wrap(
        "[static]tcp-socket.create",
        |mut store: Store<'_>, (family,): (types::IpAddressFamily,)| {
            count_asynchronous_streams(&mut store)?;
            if !reserve_descriptor(&mut store) {
                return Ok((Err(types::ErrorCode::Other(Some(Shortage::Descriptors.to_string()))),));
            }
            let net = store.data_mut().guest_mut().net().clone();
            let mut socket = NewSocket::new(store.data().guest());
            let mut sockets = socket.view(store.data_mut().guest_mut());
            let created = net.inside(|| HostTcpSocket::create(&mut sockets, family))?;
            p3::lower(socket.finish(store.data_mut().guest_mut(), created))
        },
    )?;
    both.func_wrap_async(
        "[static]udp-socket.create",
        |mut store: Store<'_>, (family,): (types::IpAddressFamily,)| {
            Box::new(async move {
                count_asynchronous_streams(&mut store)?;
                if !reserve_descriptor(&mut store) {
                    return Ok((Err(types::ErrorCode::Other(Some(Shortage::Descriptors.to_string()))),));
                }
                let net = store.data_mut().guest_mut().net().clone();
                let mut socket = NewSocket::new(store.data().guest());
                let mut sockets = socket.view(store.data_mut().guest_mut());
                let created = net.inside_async(HostUdpSocket::create(&mut sockets, family)).await?;
                p3::lower(socket.finish(store.data_mut().guest_mut(), created))
            })
        },
    )
}
