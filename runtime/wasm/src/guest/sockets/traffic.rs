//! Counts the data of WASI 0.2 TCP sockets as their container's [traffic](crate::net::traffic), and accepted connections
//! as its [exchanges](crate::net::exchanges).

use sampan_wasi::Slot;
use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi::p2::bindings::sockets::tcp::HostTcpSocket;
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream, TcpSocket};
use wasmtime_wasi::sockets::WasiSocketsView as _;

use super::p2::{after_connect, lower};
use crate::account::take_due_census;
use crate::guest::{Guest, HasGuest as _, P2_VERSION, borrow};

/// Makes the streams of a new connection count their bytes.
fn count_streams(
    guest: &mut Guest,
    input: &Resource<DynInputStream>,
    output: &Resource<DynOutputStream>,
) -> wasmtime::Result<()> {
    let container = guest.container().clone();
    container.traffic.received.input(guest.table().get_mut(input)?);
    container.traffic.sent.output(guest.table().get_mut(output)?);
    Ok(())
}

/// Replaces the functions of WASI 0.2 that return a connection's streams.
///
/// # Errors
/// When the linker does not allow shadowing.
pub(super) fn add_to_linker(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
    let mut tcp = linker.instance(&format!("wasi:sockets/tcp@{P2_VERSION}"))?;
    tcp.func_wrap(
        "[method]tcp-socket.finish-connect",
        |mut store: StoreContextMut<'_, Slot>, (this,): (Resource<TcpSocket>,)| {
            let guest = store.data_mut().guest_mut();
            let connected = HostTcpSocket::finish_connect(&mut guest.sockets(), borrow(&this));
            after_connect(guest, &this, connected.as_ref().err());
            if let Ok((input, output)) = &connected {
                count_streams(guest, input, output)?;
            }
            lower(connected)
        },
    )?;
    tcp.func_wrap(
        "[method]tcp-socket.accept",
        |mut store: StoreContextMut<'_, Slot>, (this,): (Resource<TcpSocket>,)| {
            take_due_census(&mut store);
            let guest = store.data_mut().guest_mut();
            let accepted = HostTcpSocket::accept(&mut guest.sockets(), this);
            if let Ok((_, input, output)) = &accepted {
                let exchange = guest.container().exchanges.begin();
                exchange.watch_input(guest.table().get_mut(input)?);
                exchange.watch_output(guest.table().get_mut(output)?);
                count_streams(guest, input, output)?;
            }
            lower(accepted)
        },
    )
}
