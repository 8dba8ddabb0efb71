//! The creation of sockets: in the pod's network namespace if it has one, and within the container's descriptors.

use wasmtime::StoreContextMut;
use wasmtime::component::Linker;
use wasmtime_wasi::p2::bindings::sockets::{network, tcp_create_socket, udp_create_socket};
use wasmtime_wasi::p3::bindings::sockets::types::{self, HostTcpSocket, HostUdpSocket};
use wasmtime_wasi::sockets::WasiSocketsView as _;

use super::{p2, p3};
use crate::account::{Shortage, reserve_descriptor};
use crate::guest::{Guest, P2_VERSION, P3_VERSION};

type Store<'a> = StoreContextMut<'a, Guest>;

/// Replaces the functions of WASI 0.2 and 0.3 that create sockets: each counts as a descriptor of the container.
pub(super) fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let mut tcp = linker.instance(&format!("wasi:sockets/tcp-create-socket@{P2_VERSION}"))?;
    tcp.func_wrap("create-tcp-socket", |mut store: Store<'_>, (family,): (network::IpAddressFamily,)| {
        if !reserve_descriptor(&mut store) {
            return Ok((Err(network::ErrorCode::NewSocketLimit),));
        }
        let net = store.data_mut().net().clone();
        let mut sockets = store.data_mut().sockets();
        p2::lower(net.inside(|| tcp_create_socket::Host::create_tcp_socket(&mut sockets, family))?)
    })?;
    let mut udp = linker.instance(&format!("wasi:sockets/udp-create-socket@{P2_VERSION}"))?;
    udp.func_wrap_async(
        "create-udp-socket",
        |mut store: Store<'_>, (family,): (network::IpAddressFamily,)| {
            Box::new(async move {
                if !reserve_descriptor(&mut store) {
                    return Ok((Err(network::ErrorCode::NewSocketLimit),));
                }
                let net = store.data_mut().net().clone();
                let mut sockets = store.data_mut().sockets();
                p2::lower(
                    net.inside_async(udp_create_socket::Host::create_udp_socket(&mut sockets, family))
                        .await?,
                )
            })
        },
    )?;
    let mut both = linker.instance(&format!("wasi:sockets/types@{P3_VERSION}"))?;
    both.func_wrap(
        "[static]tcp-socket.create",
        |mut store: Store<'_>, (family,): (types::IpAddressFamily,)| {
            if !reserve_descriptor(&mut store) {
                return Ok((Err(types::ErrorCode::Other(Some(Shortage::Descriptors.to_string()))),));
            }
            let net = store.data_mut().net().clone();
            let mut sockets = store.data_mut().sockets();
            p3::lower(net.inside(|| HostTcpSocket::create(&mut sockets, family))?)
        },
    )?;
    both.func_wrap_async(
        "[static]udp-socket.create",
        |mut store: Store<'_>, (family,): (types::IpAddressFamily,)| {
            Box::new(async move {
                if !reserve_descriptor(&mut store) {
                    return Ok((Err(types::ErrorCode::Other(Some(Shortage::Descriptors.to_string()))),));
                }
                let net = store.data_mut().net().clone();
                let mut sockets = store.data_mut().sockets();
                p3::lower(net.inside_async(HostUdpSocket::create(&mut sockets, family)).await?)
            })
        },
    )
}
