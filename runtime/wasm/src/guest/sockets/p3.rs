//! WASI 0.3 sockets with the pod's addresses; see [`super::p2`].

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use futures::FutureExt as _;
use sampan_resources::ports;
use sampan_wasi::Slot;
use wasmtime::component::{Access, Accessor, Linker, LinkerInstance, Resource, StreamReader};
use wasmtime::{AsContextMut as _, StoreContextMut};
use wasmtime_wasi::p3::bindings::sockets::ip_name_lookup;
use wasmtime_wasi::p3::bindings::sockets::types::{
    ErrorCode, HostTcpSocket, HostTcpSocketWithStore, HostUdpSocket, HostUdpSocketWithStore, IpAddress,
    IpAddressFamily, IpSocketAddress,
};
use wasmtime_wasi::p3::sockets::SocketError;
use wasmtime_wasi::sockets::{TcpSocket, UdpSocket, WasiSockets, WasiSocketsView as _};

use super::after_bind;
use crate::guest::{Guest, HasGuest as _, P3_VERSION, borrow};
use crate::net::{ResolveError, Transport};

type Lowered<T> = wasmtime::Result<(Result<T, ErrorCode>,)>;

pub(super) fn lower<T>(result: Result<T, SocketError>) -> Lowered<T> {
    match result {
        Ok(value) => Ok((Ok(value),)),
        Err(error) => Ok((Err(error.downcast()?),)),
    }
}

pub(super) fn add_to_linker(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
    tcp(linker)?;
    udp(linker)?;
    names(linker)
}

/// A standard function that returns one of a socket's two addresses.
type Getter<S> = fn(&mut Guest, Resource<S>) -> Result<IpSocketAddress, SocketError>;

/// Replaces the functions that return the local and the remote address of a kind of socket.
fn addresses<S: 'static>(
    instance: &mut LinkerInstance<'_, Slot>,
    (kind, transport): (&str, Transport),
    local: Getter<S>,
    remote: Getter<S>,
) -> wasmtime::Result<()> {
    instance.func_wrap(
        &format!("[method]{kind}.get-local-address"),
        move |mut store: StoreContextMut<'_, Slot>, (this,): (Resource<S>,)| {
            let guest = store.data_mut().guest_mut();
            let peer = remote(guest, borrow(&this)).ok();
            let bound = local(guest, this);
            let end = |end: IpSocketAddress| guest.net().cluster_address(end.into(), transport);
            lower(bound.map(|bound| {
                IpSocketAddress::from(guest.net().shown_local(end(bound), peer.map(end), transport))
            }))
        },
    )?;
    instance.func_wrap(
        &format!("[method]{kind}.get-remote-address"),
        move |mut store: StoreContextMut<'_, Slot>, (this,): (Resource<S>,)| {
            let guest = store.data_mut().guest_mut();
            let bound = local(guest, borrow(&this)).ok();
            let peer = remote(guest, this);
            let end = |end: IpSocketAddress| guest.net().cluster_address(end.into(), transport);
            lower(peer.map(|peer| {
                IpSocketAddress::from(guest.net().shown_remote(end(peer), bound.map(end), transport))
            }))
        },
    )
}

/// The address that a socket gets for the address that its pod may bind.
fn bind_target(guest: &Guest, public: Option<SocketAddr>) -> Result<SocketAddr, SocketError> {
    let public = public.ok_or(ErrorCode::AddressNotBindable)?;
    Ok(guest.net().socket_address(public).map_err(|_| ErrorCode::AddressInUse)?)
}

async fn bind_tcp(
    guest: &mut Guest,
    this: Resource<TcpSocket>,
    named: SocketAddr,
) -> Result<(), SocketError> {
    let target = bind_target(guest, guest.net().stream_bind_address(named).map_err(ErrorCode::from)?)?;
    let address = ports::bind_address(Transport::Tcp, target, &guest.ports).map_err(ErrorCode::from)?;
    let result = HostTcpSocket::bind(&mut guest.sockets(), borrow(&this), address.into()).await;
    let bound = if result.is_ok() {
        Some(HostTcpSocket::get_local_address(&mut guest.sockets(), borrow(&this))?)
    } else {
        None
    };
    after_bind(guest, &this, named, target, bound.map(SocketAddr::from), Transport::Tcp);
    result
}

async fn bind_udp(
    guest: &mut Guest,
    this: Resource<UdpSocket>,
    named: SocketAddr,
) -> Result<(), SocketError> {
    let target = bind_target(guest, guest.net().datagram_bind_address(named))?;
    let address = ports::bind_address(Transport::Udp, target, &guest.ports).map_err(ErrorCode::from)?;
    let result = HostUdpSocket::bind(&mut guest.sockets(), borrow(&this), address.into()).await;
    let bound = if result.is_ok() {
        Some(HostUdpSocket::get_local_address(&mut guest.sockets(), borrow(&this))?)
    } else {
        None
    };
    after_bind(guest, &this, named, target, bound.map(SocketAddr::from), Transport::Udp);
    result
}

/// Binds a socket that is about to listen to the pod's address, unless the guest has bound it.
fn bind_implicitly(guest: &mut Guest, socket: Resource<TcpSocket>) {
    let family = HostTcpSocket::get_address_family(&mut guest.sockets(), borrow(&socket));
    let wildcard: IpAddr = match family {
        Ok(IpAddressFamily::Ipv6) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    let is_bound = HostTcpSocket::get_local_address(&mut guest.sockets(), borrow(&socket)).is_ok();
    if !is_bound && let Some(address) = guest.net().implicit_listen_address(wildcard) {
        // After a failure, listening fails too.
        if let Some(bound) = bind_source(guest, &socket, address) {
            ports::record(Transport::Tcp, address, bound, Some(&guest.ports));
        }
    }
}

/// Binds a socket to a source address, unless the guest has bound it. The check of addresses never waits, so the bind does
/// not either.
fn bind_source(guest: &mut Guest, socket: &Resource<TcpSocket>, source: SocketAddr) -> Option<SocketAddr> {
    let address = ports::source_bind_address(source).into();
    HostTcpSocket::bind(&mut guest.sockets(), borrow(socket), address).now_or_never()?.ok()?;
    HostTcpSocket::get_local_address(&mut guest.sockets(), borrow(socket)).ok().map(SocketAddr::from)
}

async fn listen(
    mut store: StoreContextMut<'_, Slot>,
    this: Resource<TcpSocket>,
) -> Result<StreamReader<Resource<TcpSocket>>, SocketError> {
    bind_implicitly(store.data_mut().guest_mut(), borrow(&this));
    let access = Access::<Slot, WasiSockets>::new(store.as_context_mut(), Slot::sockets);
    let connections = <WasiSockets as HostTcpSocketWithStore<Slot>>::listen(access, borrow(&this)).await?;
    let guest = store.data_mut().guest_mut();
    let local = HostTcpSocket::get_local_address(&mut guest.sockets(), this)?;
    guest.listening_ports.insert(SocketAddr::from(local).port());
    Ok(connections)
}

async fn connect(
    accessor: &Accessor<Slot>,
    this: Resource<TcpSocket>,
    named: SocketAddr,
) -> Result<(), SocketError> {
    let (remote, expected) = accessor.with(|mut access| {
        let guest = access.data_mut().guest_mut();
        let remote = guest.net().socket_target(named, Transport::Tcp);
        if let Some(source) = guest.net().source_address(remote)
            && let Some(bound) = bind_source(guest, &this, source)
        {
            ports::record(Transport::Tcp, source, bound, None);
        }
        let bound = HostTcpSocket::get_local_address(&mut guest.sockets(), borrow(&this)).ok();
        (remote, bound.and_then(|bound| guest.net().expect_client(named, bound.into())))
    });
    let destination = ports::destination(Transport::Tcp, remote).map_err(ErrorCode::from)?;
    let accessor = accessor.with_getter::<WasiSockets>(Slot::sockets);
    WasiSockets::connect(&accessor, this, destination.into()).await?;
    if let Some(expected) = expected {
        expected.confirm();
    }
    Ok(())
}

fn tcp(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
    type Arguments = (Resource<TcpSocket>, IpSocketAddress);
    let mut sockets = linker.instance(&format!("wasi:sockets/types@{P3_VERSION}"))?;
    addresses::<TcpSocket>(
        &mut sockets,
        ("tcp-socket", Transport::Tcp),
        |guest, this| HostTcpSocket::get_local_address(&mut guest.sockets(), this),
        |guest, this| HostTcpSocket::get_remote_address(&mut guest.sockets(), this),
    )?;
    sockets.func_wrap_async(
        "[method]tcp-socket.listen",
        |store: StoreContextMut<'_, Slot>, (this,): (Resource<TcpSocket>,)| {
            Box::new(async move { lower(listen(store, this).await) })
        },
    )?;
    sockets.func_wrap_async(
        "[method]tcp-socket.bind",
        |mut store: StoreContextMut<'_, Slot>, (this, address): Arguments| {
            Box::new(async move { lower(bind_tcp(store.data_mut().guest_mut(), this, address.into()).await) })
        },
    )?;
    sockets.func_wrap_concurrent(
        "[method]tcp-socket.connect",
        |accessor: &Accessor<Slot>, (this, address): Arguments| {
            Box::pin(async move { lower(connect(accessor, this, address.into()).await) })
        },
    )
}

/// The destination of a datagram socket. A socket that the guest has not bound gets the pod's address.
fn datagram_target(
    guest: &mut Guest,
    socket: &Resource<UdpSocket>,
    named: SocketAddr,
) -> Result<IpSocketAddress, SocketError> {
    let remote = guest.net().socket_target(named, Transport::Udp);
    if let Some(source) = guest.net().source_address(remote) {
        let address = ports::source_bind_address(source).into();
        let result = HostUdpSocket::bind(&mut guest.sockets(), borrow(socket), address).now_or_never();
        if matches!(result, Some(Ok(()))) {
            let bound = HostUdpSocket::get_local_address(&mut guest.sockets(), borrow(socket));
            if let Ok(bound) = bound {
                // The guest has named no port of its own: that of the destination is not one that the pod serves.
                let named = SocketAddr::new(named.ip(), 0);
                guest.net().after_bind(named, source, bound.into(), Transport::Udp, &guest.ports);
                if let Some(state) = guest.socket_states.get(socket) {
                    state.record_bind((Ipv4Addr::UNSPECIFIED, 0).into(), bound.into(), Transport::Udp);
                }
            }
        }
        record_udp_address(guest, socket);
    }
    if let Some(state) = guest.socket_states.get(socket) {
        state.prepare_udp_send(named, remote).map_err(ErrorCode::from)?;
    }
    Ok(ports::destination(Transport::Udp, remote).map_err(ErrorCode::from)?.into())
}

/// Records a UDP socket's address after a call that may have changed it.
fn record_udp_address(guest: &mut Guest, socket: &Resource<UdpSocket>) {
    let bound = HostUdpSocket::get_local_address(&mut guest.sockets(), borrow(socket)).ok();
    if let Some(state) = guest.socket_states.get(socket) {
        state.set_udp_address(bound.map(SocketAddr::from));
    }
}

async fn connect_udp(
    guest: &mut Guest,
    this: Resource<UdpSocket>,
    named: SocketAddr,
) -> Result<(), SocketError> {
    let remote = datagram_target(guest, &this, named)?;
    if let Some(state) = guest.socket_states.get(&this) {
        state.start_udp_connect();
    }
    let result = guest.sockets().connect(borrow(&this), remote).await;
    record_udp_address(guest, &this);
    result
}

fn udp(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
    type Arguments = (Resource<UdpSocket>, IpSocketAddress);
    let mut sockets = linker.instance(&format!("wasi:sockets/types@{P3_VERSION}"))?;
    addresses::<UdpSocket>(
        &mut sockets,
        ("udp-socket", Transport::Udp),
        |guest, this| HostUdpSocket::get_local_address(&mut guest.sockets(), this),
        |guest, this| HostUdpSocket::get_remote_address(&mut guest.sockets(), this),
    )?;
    sockets.func_wrap_concurrent(
        "[method]udp-socket.receive",
        |accessor: &Accessor<Slot>, (this,): (Resource<UdpSocket>,)| {
            Box::pin(async move {
                let net = accessor.with(|mut access| access.data_mut().guest_mut().net().clone());
                let accessor = accessor.with_getter::<WasiSockets>(Slot::sockets);
                let received = <WasiSockets as HostUdpSocketWithStore<Slot>>::receive(&accessor, this).await;
                lower(
                    received
                        .map(|(data, sender)| (data, IpSocketAddress::from(net.shown_sender(sender.into())))),
                )
            })
        },
    )?;
    sockets.func_wrap_async(
        "[method]udp-socket.bind",
        |mut store: StoreContextMut<'_, Slot>, (this, address): Arguments| {
            Box::new(async move { lower(bind_udp(store.data_mut().guest_mut(), this, address.into()).await) })
        },
    )?;
    sockets.func_wrap_async(
        "[method]udp-socket.connect",
        |mut store: StoreContextMut<'_, Slot>, (this, address): Arguments| {
            Box::new(
                async move { lower(connect_udp(store.data_mut().guest_mut(), this, address.into()).await) },
            )
        },
    )?;
    sockets.func_wrap(
        "[method]udp-socket.disconnect",
        |mut store: StoreContextMut<'_, Slot>, (this,): (Resource<UdpSocket>,)| {
            let guest = store.data_mut().guest_mut();
            let result = HostUdpSocket::disconnect(&mut guest.sockets(), borrow(&this));
            record_udp_address(guest, &this);
            lower(result)
        },
    )?;
    sockets.func_wrap_concurrent(
        "[method]udp-socket.send",
        |accessor: &Accessor<Slot>,
         (this, data, address): (Resource<UdpSocket>, Vec<u8>, Option<IpSocketAddress>)| {
            Box::pin(async move {
                let remote = accessor.with(|mut access| {
                    let guest = access.data_mut().guest_mut();
                    address.map(|address| datagram_target(guest, &this, address.into())).transpose()
                });
                let accessor = accessor.with_getter::<WasiSockets>(Slot::sockets);
                lower(
                    async {
                        <WasiSockets as HostUdpSocketWithStore<Slot>>::send(&accessor, this, data, remote?)
                            .await
                    }
                    .await,
                )
            })
        },
    )
}

fn names(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
    let mut names = linker.instance(&format!("wasi:sockets/ip-name-lookup@{P3_VERSION}"))?;
    names.func_wrap_concurrent("resolve-addresses", |accessor: &Accessor<Slot>, (name,): (String,)| {
        Box::pin(async move {
            let container = accessor.with(|mut access| access.data_mut().guest_mut().container().clone());
            let answer = match container.account.take_descriptors(1) {
                Ok(_socket) => container.net.resolve(&name).await,
                Err(_) => Err(ResolveError::Temporary),
            };
            let addresses: Result<Vec<IpAddress>, ip_name_lookup::ErrorCode> =
                answer.map(|found| found.into_iter().map(IpAddress::from).collect()).map_err(code);
            Ok((addresses,))
        })
    })
}

fn code(error: ResolveError) -> ip_name_lookup::ErrorCode {
    match error {
        ResolveError::Invalid => ip_name_lookup::ErrorCode::InvalidArgument,
        ResolveError::Unresolvable => ip_name_lookup::ErrorCode::NameUnresolvable,
        ResolveError::Temporary => ip_name_lookup::ErrorCode::TemporaryResolverFailure,
    }
}
