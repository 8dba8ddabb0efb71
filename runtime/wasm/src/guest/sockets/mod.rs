//! WASI's functions for sockets and names, with the addresses and rules of the [pod's network](crate::net).

mod accepted;
mod create;
mod p2;
mod p3;
mod states;
mod traffic;

use std::net::SocketAddr;

use sampan_wasi::Slot;
use wasmtime::component::{Linker, Resource};

use super::Guest;
use crate::net::Transport;

pub(crate) use states::SocketStates;

/// Replaces the standard functions for sockets and names by the pod's.
///
/// # Errors
/// When the linker does not have the standard functions.
pub(crate) fn add_to_linker(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
    linker.allow_shadowing(true);
    traffic::add_to_linker(linker)?;
    p2::add_to_linker(linker)?;
    if linker.engine().get_concurrency_support() {
        p3::add_to_linker(linker)?;
        accepted::add_to_linker(linker)?;
    }
    create::add_to_linker(linker)?;
    linker.allow_shadowing(false);
    Ok(())
}

/// Ends a guest's bind: `named` is what the guest has asked for, `target` what the socket was to get, and `bound` what
/// it has, if the bind has succeeded.
fn after_bind<S: 'static>(
    guest: &Guest,
    socket: &Resource<S>,
    named: SocketAddr,
    target: SocketAddr,
    bound: Option<SocketAddr>,
    transport: Transport,
) {
    if let Some(bound) = bound {
        guest.net().after_bind(named, target, bound, transport, &guest.ports);
        if let Some(state) = guest.socket_states.get(socket) {
            state.record_bind(named, bound, transport);
        }
    } else if let Some(message) = guest.net().explain_conflict(target, transport) {
        guest.container().account.warn_about_sockets("PortUnavailable", &message);
    }
}
