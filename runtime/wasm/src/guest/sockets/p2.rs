//! WASI 0.2 sockets with the pod's addresses: single functions of the standard implementation are
//! replaced, also for older 0.2 versions of the interfaces.

use std::net::{IpAddr, SocketAddr};
use std::vec;

use futures::FutureExt as _;
use sampan_resources::ports;
use sampan_wasi::Slot;
use tokio::task::JoinHandle;
use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, LinkerInstance, Resource, ResourceType};
use wasmtime_wasi::p2::bindings::sockets::network::{ErrorCode, IpAddress, IpSocketAddress, Network};
use wasmtime_wasi::p2::bindings::sockets::tcp::HostTcpSocket;
use wasmtime_wasi::p2::bindings::sockets::udp::{
    HostIncomingDatagramStream, HostOutgoingDatagramStream, HostUdpSocket, IncomingDatagramStream,
    OutgoingDatagram, OutgoingDatagramStream,
};
use wasmtime_wasi::p2::{DynPollable, Pollable, SocketError, TcpSocket, UdpSocket, subscribe};
use wasmtime_wasi::sockets::WasiSocketsView as _;

use super::after_bind;
use crate::guest::{Guest, HasGuest as _, P2_VERSION, borrow};
use crate::net::{ResolveError, Transport};

/// The result of a guest's call: a value or an error code; or a trap.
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
        &format!("[method]{kind}.local-address"),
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
        &format!("[method]{kind}.remote-address"),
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
    network: Resource<Network>,
    named: SocketAddr,
) -> Result<(), SocketError> {
    let target = bind_target(guest, guest.net().stream_bind_address(named)?)?;
    let address = ports::bind_address(Transport::Tcp, target, &guest.ports)?;
    let result =
        HostTcpSocket::start_bind(&mut guest.sockets(), borrow(&this), network, address.into()).await;
    let bound = if result.is_ok() {
        Some(HostTcpSocket::local_address(&mut guest.sockets(), borrow(&this))?)
    } else {
        None
    };
    after_bind(guest, &this, named, target, bound.map(SocketAddr::from), Transport::Tcp);
    result
}

async fn bind_udp(
    guest: &mut Guest,
    this: Resource<UdpSocket>,
    network: Resource<Network>,
    named: SocketAddr,
) -> Result<(), SocketError> {
    let target = bind_target(guest, guest.net().datagram_bind_address(named))?;
    let address = ports::bind_address(Transport::Udp, target, &guest.ports)?;
    let result =
        HostUdpSocket::start_bind(&mut guest.sockets(), borrow(&this), network, address.into()).await;
    let bound = if result.is_ok() {
        Some(HostUdpSocket::local_address(&mut guest.sockets(), borrow(&this))?)
    } else {
        None
    };
    after_bind(guest, &this, named, target, bound.map(SocketAddr::from), Transport::Udp);
    result
}

async fn connect(
    guest: &mut Guest,
    this: Resource<TcpSocket>,
    network: Resource<Network>,
    named: SocketAddr,
) -> Result<(), SocketError> {
    let remote = guest.net().socket_target(named, Transport::Tcp);
    let source = guest.net().source_address(remote);
    let mut sockets = guest.sockets();
    if let Some(source) = source {
        let address = ports::source_bind_address(source).into();
        // If the guest has bound the socket, this fails and the socket keeps its address.
        if HostTcpSocket::start_bind(&mut sockets, borrow(&this), borrow(&network), address).await.is_ok() {
            HostTcpSocket::finish_bind(&mut sockets, borrow(&this))?;
            let bound = HostTcpSocket::local_address(&mut sockets, borrow(&this))?;
            ports::record(Transport::Tcp, source, bound.into(), None);
        }
    }
    let bound = HostTcpSocket::local_address(&mut sockets, borrow(&this)).ok();
    let expected = bound.and_then(|bound| guest.net().expect_client(named, bound.into()));
    let destination = ports::destination(Transport::Tcp, remote)?;
    guest.sockets().start_connect(borrow(&this), network, destination.into())?;
    if let Some(expected) = expected
        && let Some(state) = guest.socket_states.get(&this)
    {
        state.start_tcp_connect(expected);
    }
    Ok(())
}

/// Ends the registration of a connection to a loopback port, unless the connection is still being opened.
pub(super) fn after_connect(guest: &Guest, this: &Resource<TcpSocket>, error: Option<&SocketError>) {
    if error.is_some_and(|error| matches!(error.downcast_ref(), Some(ErrorCode::WouldBlock))) {
        return;
    }
    let expected = guest.socket_states.get(this).and_then(|state| state.finish_tcp_connect());
    if let Some(expected) = expected
        && error.is_none()
    {
        expected.confirm();
    }
}

/// Connects or disconnects a UDP socket, and returns its streams.
async fn datagram_streams(
    guest: &mut Guest,
    this: Resource<UdpSocket>,
    named: Option<IpSocketAddress>,
) -> Result<(Resource<IncomingDatagramStream>, Resource<OutgoingDatagramStream>), SocketError> {
    let remote = named.map(|named| datagram_target(guest, &this, named)).transpose()?;
    let state = guest.socket_states.get(&this).ok_or(ErrorCode::InvalidState)?;
    state.start_udp_connect();
    let streams = guest.sockets().stream(borrow(&this), remote).await;
    let bound = HostUdpSocket::local_address(&mut guest.sockets(), this).ok();
    state.set_udp_address(bound.map(SocketAddr::from));
    streams.inspect(|(_, outgoing)| guest.socket_states.insert(outgoing, &state))
}

/// The destination for a UDP socket, or for its stream of outgoing datagrams.
fn datagram_target<S: 'static>(
    guest: &Guest,
    sender: &Resource<S>,
    named: IpSocketAddress,
) -> Result<IpSocketAddress, SocketError> {
    let remote = guest.net().socket_target(named.into(), Transport::Udp);
    if let Some(state) = guest.socket_states.get(sender) {
        state.prepare_udp_send(named.into(), remote)?;
    }
    Ok(ports::destination(Transport::Udp, remote)?.into())
}

fn tcp(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
    type Arguments = (Resource<TcpSocket>, Resource<Network>, IpSocketAddress);
    let mut tcp = linker.instance(&format!("wasi:sockets/tcp@{P2_VERSION}"))?;
    addresses::<TcpSocket>(
        &mut tcp,
        ("tcp-socket", Transport::Tcp),
        |guest, this| HostTcpSocket::local_address(&mut guest.sockets(), this),
        |guest, this| HostTcpSocket::remote_address(&mut guest.sockets(), this),
    )?;
    tcp.func_wrap_async(
        "[method]tcp-socket.start-bind",
        |mut store: StoreContextMut<'_, Slot>, (this, network, address): Arguments| {
            Box::new(async move {
                lower(bind_tcp(store.data_mut().guest_mut(), this, network, address.into()).await)
            })
        },
    )?;
    tcp.func_wrap_async(
        "[method]tcp-socket.start-connect",
        |mut store: StoreContextMut<'_, Slot>, (this, network, address): Arguments| {
            Box::new(async move {
                lower(connect(store.data_mut().guest_mut(), this, network, address.into()).await)
            })
        },
    )
}

fn udp(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
    let mut udp = linker.instance(&format!("wasi:sockets/udp@{P2_VERSION}"))?;
    addresses::<UdpSocket>(
        &mut udp,
        ("udp-socket", Transport::Udp),
        |guest, this| HostUdpSocket::local_address(&mut guest.sockets(), this),
        |guest, this| HostUdpSocket::remote_address(&mut guest.sockets(), this),
    )?;
    udp.func_wrap_async(
        "[method]udp-socket.start-bind",
        |mut store: StoreContextMut<'_, Slot>,
         (this, network, address): (Resource<UdpSocket>, Resource<Network>, IpSocketAddress)| {
            Box::new(async move {
                lower(bind_udp(store.data_mut().guest_mut(), this, network, address.into()).await)
            })
        },
    )?;
    udp.func_wrap_async(
        "[method]udp-socket.stream",
        |mut store: StoreContextMut<'_, Slot>,
         (this, address): (Resource<UdpSocket>, Option<IpSocketAddress>)| {
            Box::new(
                async move { lower(datagram_streams(store.data_mut().guest_mut(), this, address).await) },
            )
        },
    )?;
    udp.func_wrap(
        "[method]incoming-datagram-stream.receive",
        |mut store: StoreContextMut<'_, Slot>, (this, most): (Resource<IncomingDatagramStream>, u64)| {
            let guest = store.data_mut().guest_mut();
            let mut received = HostIncomingDatagramStream::receive(&mut guest.sockets(), this, most);
            for datagram in received.iter_mut().flatten() {
                datagram.remote_address = guest.net().shown_sender(datagram.remote_address.into()).into();
            }
            lower(received)
        },
    )?;
    udp.func_wrap(
        "[method]outgoing-datagram-stream.send",
        |mut store: StoreContextMut<'_, Slot>,
         (this, mut datagrams): (Resource<OutgoingDatagramStream>, Vec<OutgoingDatagram>)| {
            let guest = store.data_mut().guest_mut();
            for remote in datagrams.iter_mut().filter_map(|datagram| datagram.remote_address.as_mut()) {
                match datagram_target(guest, &this, *remote) {
                    Ok(target) => *remote = target,
                    Err(error) => return lower(Err(error)),
                }
            }
            lower(HostOutgoingDatagramStream::send(&mut guest.sockets(), this, datagrams))
        },
    )
}

/// A name that is being resolved: the resource behind `resolve-address-stream`.
pub(super) struct Resolution(State);

enum State {
    Pending(JoinHandle<Result<Vec<IpAddr>, ResolveError>>),
    Resolved(Result<vec::IntoIter<IpAddr>, ErrorCode>),
}

#[async_trait::async_trait]
impl Pollable for Resolution {
    async fn ready(&mut self) {
        if let State::Pending(answer) = &mut self.0 {
            let answer = answer.await.unwrap_or(Err(ResolveError::Temporary));
            self.0 = State::Resolved(answer.map(Vec::into_iter).map_err(code));
        }
    }
}

fn code(error: ResolveError) -> ErrorCode {
    match error {
        ResolveError::Invalid => ErrorCode::InvalidArgument,
        ResolveError::Unresolvable => ErrorCode::NameUnresolvable,
        ResolveError::Temporary => ErrorCode::TemporaryResolverFailure,
    }
}

fn next(resolution: &mut Resolution) -> Result<Option<IpAddress>, ErrorCode> {
    if resolution.ready().now_or_never().is_none() {
        return Err(ErrorCode::WouldBlock);
    }
    match &mut resolution.0 {
        State::Resolved(Ok(addresses)) => Ok(addresses.next().map(IpAddress::from)),
        State::Resolved(Err(code)) => Err(*code),
        State::Pending(_) => Err(ErrorCode::WouldBlock),
    }
}

fn names(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
    let mut names = linker.instance(&format!("wasi:sockets/ip-name-lookup@{P2_VERSION}"))?;
    names.resource("resolve-address-stream", ResourceType::host::<Resolution>(), |mut store, rep| {
        store.data_mut().guest_mut().table().delete(Resource::<Resolution>::new_own(rep))?;
        Ok(())
    })?;
    names.func_wrap(
        "resolve-addresses",
        |mut store: StoreContextMut<'_, Slot>, (network, name): (Resource<Network>, String)| {
            let guest = store.data_mut().guest_mut();
            guest.table().get(&network)?;
            let net = guest.net().clone();
            let account = &guest.container().account;
            let Ok(socket) = account.take_descriptors(1) else {
                return Ok((Err(ErrorCode::NewSocketLimit),));
            };
            let answer = sampan_util::spawn(async move {
                // The lease counts the resolver's socket until the lookup ends.
                let _socket = socket;
                net.resolve(&name).await
            });
            let stream: Resource<Resolution> = guest.table().push(Resolution(State::Pending(answer)))?;
            Ok((Ok(stream),))
        },
    )?;
    names.func_wrap(
        "[method]resolve-address-stream.resolve-next-address",
        |mut store: StoreContextMut<'_, Slot>, (this,): (Resource<Resolution>,)| {
            Ok((next(store.data_mut().guest_mut().table().get_mut(&this)?),))
        },
    )?;
    names.func_wrap(
        "[method]resolve-address-stream.subscribe",
        |mut store: StoreContextMut<'_, Slot>, (this,): (Resource<Resolution>,)| {
            let pollable: Resource<DynPollable> = subscribe(store.data_mut().guest_mut().table(), this)?;
            Ok((pollable,))
        },
    )
}
