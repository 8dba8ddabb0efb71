//! Counts the connections that a guest of WASI 0.3 has accepted as [exchanges](crate::net::exchanges). wasmtime has no hook
//! for accepting, so one counts from when the guest first receives or sends on it, until it drops the socket.

use std::net::SocketAddr;

use sampan_wasi::Slot;
use wasmtime::StoreContextMut;
use wasmtime::component::{Access, Linker, Resource, ResourceType, StreamReader};
use wasmtime_wasi::p3::bindings::sockets::types::{HostTcpSocket, HostTcpSocketWithStore};
use wasmtime_wasi::sockets::{TcpSocket, WasiSockets, WasiSocketsView as _};

use crate::account::take_due_census;
use crate::guest::{HasGuest as _, P3_VERSION, borrow};

type Store<'a> = StoreContextMut<'a, Slot>;

/// Records the use of a socket, and returns what the standard functions take.
fn record_use<'a>(mut store: Store<'a>, socket: &Resource<TcpSocket>) -> Access<'a, Slot, WasiSockets> {
    let guest = store.data_mut().guest_mut();
    let local = HostTcpSocket::get_local_address(&mut guest.sockets(), borrow(socket));
    if local.is_ok_and(|local| guest.listening_ports.contains(&SocketAddr::from(local).port())) {
        let exchange = guest.container().exchanges.begin();
        guest.accepted.insert(socket.rep(), exchange);
    }
    Access::<Slot, WasiSockets>::new(store, Slot::sockets)
}

pub(super) fn add_to_linker(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
    let mut sockets = linker.instance(&format!("wasi:sockets/types@{P3_VERSION}"))?;
    sockets.func_wrap(
        "[method]tcp-socket.receive",
        |store: Store<'_>, (this,): (Resource<TcpSocket>,)| {
            let access = record_use(store, &this);
            Ok((<WasiSockets as HostTcpSocketWithStore<Slot>>::receive(access, this)?,))
        },
    )?;
    sockets.func_wrap(
        "[method]tcp-socket.send",
        |store: Store<'_>, (this, data): (Resource<TcpSocket>, StreamReader<u8>)| {
            let access = record_use(store, &this);
            Ok((<WasiSockets as HostTcpSocketWithStore<Slot>>::send(access, this, data)?,))
        },
    )?;
    sockets.resource("tcp-socket", ResourceType::host::<TcpSocket>(), |mut store, rep| {
        take_due_census(&mut store);
        let guest = store.data_mut().guest_mut();
        guest.accepted.remove(&rep);
        HostTcpSocket::drop(&mut guest.sockets(), Resource::new_own(rep))
    })
}
