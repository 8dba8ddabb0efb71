//! The loop: it waits for sockets and timers, and carries bytes between the sockets and the broker.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use sampan_files::CHECK_INTERVAL;
use sampan_guest::net::{self, Connecting, Pollable, TlsSession};
use sampan_guest::shutdown;
use wasip2::clocks::{monotonic_clock, wall_clock};

use super::edits::Edits;
use super::scrape::Scrapes;
use super::socket::{Listener, MAX_WRITE_BYTES, Socket};
use crate::broker::{Broker, ConnectionId, Dial, Losses};
use crate::config::{Config, Protocol};
use crate::settings::{BridgeTls, ListenerTls, Settings};
use crate::websocket::WebSocket;

/// The time for each address of a host but the last.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(8);
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);
const ACCEPTS_PER_ROUND: usize = 32;
/// A closed connection is read for a while. Otherwise the peer's next bytes would reset it, and might cost it the reason.
const LINGER: Duration = Duration::from_secs(2);
const MAX_LINGERING: usize = 4;
/// No connection is accepted while so many closed ones wait for the kernel.
const MAX_FLUSHING: usize = 32;
/// The node keeps what the kernel does not take of a write, so writes become small once some sockets are stalled.
const WRITE_BYTES: (usize, usize) = (MAX_WRITE_BYTES, 4 << 10);
const FEW_STALLED: usize = 2;

pub enum Stop {
    Requested,
    Displaced,
    Reconfigured(Box<Settings>),
}

pub struct Server {
    config: Config,
    broker: Broker,
    /// The index of each listener in the configuration.
    listeners: Vec<(Listener, usize)>,
    listener_tls: Vec<Option<ListenerTls>>,
    bridge_tls: Vec<Option<BridgeTls>>,
    sockets: BTreeMap<ConnectionId, Socket>,
    connecting: BTreeMap<ConnectionId, (Connecting, Option<TlsSession>)>,
    /// The attempts to reach the first addresses of bridges that use another, by the index of the bridge.
    probes: BTreeMap<usize, Connecting>,
    scrapes: Scrapes,
    lingering: VecDeque<(Socket, Duration)>,
    /// Closed connections that cannot be dropped yet without waiting.
    flushing: Vec<Socket>,
    shutdown: Option<Pollable>,
    /// It is kept while no earlier one is needed.
    timer: Option<(Duration, Pollable)>,
    started: u64,
    now: Duration,
    accept_at: Duration,
    checked_at: Duration,
}

#[derive(Clone, Copy)]
enum Event {
    Shutdown,
    Timer,
    Listener(usize),
    Readable(ConnectionId),
    Writable(ConnectionId),
    /// Each round advances all attempts to connect.
    Connecting,
    Scrape,
    Lingering,
    Flushed,
}

/// Listens on the addresses, or on all. One of several may be of a family that the pod lacks.
fn listen(port: u16, addresses: &[IpAddr]) -> Result<Vec<net::Listener>, String> {
    let all = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let (mut bound, mut failure) = (Vec::new(), None);
    for address in if addresses.is_empty() { &all } else { addresses } {
        match net::Listener::bind((*address, port).into()) {
            Ok(listener) => bound.push(listener),
            Err(error) => {
                let report = format!("failed to listen on port {port} of {address}: {error}");
                if error.kind() == std::io::ErrorKind::AddrInUse {
                    return Err(report);
                }
                failure.get_or_insert(report);
            }
        }
    }
    failure.filter(|_| bound.is_empty()).map_or(Ok(bound), Err)
}

impl Server {
    pub fn start(settings: Settings, edits: &mut Edits) -> Result<Self, String> {
        let Settings { config, access, listeners: listener_tls, bridges: bridge_tls, report, contents } =
            settings;
        let mut listeners = Vec::new();
        for (index, listener) in config.listeners.iter().enumerate() {
            let sockets = listen(listener.port, &listener.addresses)?;
            listeners.extend(sockets.into_iter().map(|socket| (Listener::new(socket), index)));
        }
        let metrics = config.metrics_port.map(|port| listen(port, &[])).transpose()?;
        let broker = Broker::start(config.clone(), access, super::container::resources(&config)?);
        let mut broker = broker.map_err(|error| format!("failed to open the log's directory: {error}"))?;
        broker.inherit(std::mem::take(&mut edits.losses));
        edits.adopt(&config, report, contents);
        // The pod must not count as ready before its problems are known.
        edits.report(broker.problems(), Instant::now());
        config.listeners.iter().for_each(|listener| log::info!("listening on port {}", listener.port));
        Ok(Self {
            config,
            broker,
            listeners,
            listener_tls,
            bridge_tls,
            probes: BTreeMap::new(),
            sockets: BTreeMap::new(),
            connecting: BTreeMap::new(),
            scrapes: Scrapes::new(metrics.unwrap_or_default()),
            lingering: VecDeque::new(),
            flushing: Vec::new(),
            shutdown: shutdown::subscribe(),
            timer: None,
            started: monotonic_clock::now(),
            now: Duration::ZERO,
            accept_at: Duration::ZERO,
            checked_at: Duration::ZERO,
        })
    }

    pub fn serve(&mut self, edits: &mut Edits) -> Stop {
        let mut events = Vec::new();
        loop {
            self.now = Duration::from_nanos(monotonic_clock::now().saturating_sub(self.started));
            let wall_time = wall_clock::now();
            self.broker.set_time(self.now, Duration::new(wall_time.seconds, wall_time.nanoseconds));
            let is_checking = self.now >= self.checked_at + CHECK_INTERVAL;
            if is_checking && let Some(settings) = self.check_files(edits) {
                return Stop::Reconfigured(Box::new(settings));
            }
            for event in events {
                match event {
                    Event::Shutdown => return Stop::Requested,
                    Event::Timer => {
                        self.timer = None;
                        self.lingering.retain(|(_, until)| self.now < *until);
                    }
                    Event::Flushed => self.flushing.retain(|socket| !socket.writable.ready()),
                    Event::Lingering => self.lingering.retain(|(socket, _)| socket.discard()),
                    Event::Listener(index) => self.accept(index),
                    Event::Readable(id) => self.read(id),
                    Event::Writable(id) => {
                        self.sockets.get_mut(&id).into_iter().for_each(|socket| socket.is_stalled = false)
                    }
                    Event::Connecting => {}
                    Event::Scrape => self.scrapes.turn(&self.broker, self.now),
                }
            }
            self.broker.step();
            if self.broker.is_displaced() {
                return Stop::Displaced;
            }
            self.dial();
            self.probe();
            let has_output = self.write();
            if is_checking {
                self.checked_at = self.now;
                self.scrapes.turn(&self.broker, self.now);
                edits.report(self.broker.problems(), Instant::now());
            }
            events = self.wait(has_output);
        }
    }

    /// Ends all connections.
    pub fn stop(mut self) -> Losses {
        self.broker.stop();
        self.write();
        self.broker.take_losses()
    }

    /// Takes up changed passwords, ACLs and certificates, and returns settings whose configuration has changed.
    fn check_files(&mut self, edits: &mut Edits) -> Option<Settings> {
        if !edits.loader.has_changed() {
            return None;
        }
        let settings = edits.loader.load().inspect_err(|error| edits.refuse(error)).ok()?;
        if settings.config != self.config {
            return Some(settings);
        }
        log::info!("reading the changed files");
        self.broker.set_access(settings.access);
        for (index, (former, present)) in self.listener_tls.iter().zip(&settings.listeners).enumerate() {
            if former.as_ref().map(|tls| tls.trust) != present.as_ref().map(|tls| tls.trust) {
                self.broker.reconnect_clients(index);
            }
        }
        for (index, (former, present)) in self.bridge_tls.iter().zip(&settings.bridges).enumerate() {
            if former.as_ref().map(|tls| tls.version) != present.as_ref().map(|tls| tls.version) {
                self.broker.reconnect_bridge(index, "its certificates have changed");
            }
        }
        self.listener_tls = settings.listeners;
        self.bridge_tls = settings.bridges;
        edits.adopt(&self.config, settings.report, settings.contents);
        None
    }

    fn accept(&mut self, index: usize) {
        for _ in 0..ACCEPTS_PER_ROUND {
            let Some(&(ref listener, settings)) = self.listeners.get(index) else { return };
            let (mut socket, peer) = match listener.accept() {
                Ok(Some(accepted)) => accepted,
                Ok(None) => return,
                Err(error) => {
                    log::warn!("failed to accept a connection: {error}");
                    self.accept_at = self.now + ACCEPT_PAUSE;
                    return;
                }
            };
            let Some(id) = self.broker.accept(settings, peer) else { continue };
            if self.config.listeners.get(settings).is_some_and(|own| own.protocol == Protocol::WebSocket) {
                socket.websocket = Some(WebSocket::default());
            }
            let tls = self.listener_tls.get_mut(settings).and_then(Option::as_mut);
            match tls.map(|tls| tls.acceptor.accept()).transpose() {
                Ok(tls) => {
                    (socket.tls, socket.read_at) = (tls, self.now);
                    self.sockets.insert(id, socket);
                }
                Err(error) => self.remove(id, Some(error)),
            }
        }
    }

    fn read(&mut self, id: ConnectionId) {
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        socket.read_at = self.now;
        let is_handshake = socket.tls.as_ref().is_some_and(|tls| !tls.is_established());
        match socket.read() {
            Ok(bytes) => {
                if let Some(tls) = socket.tls.as_ref().filter(|tls| is_handshake && tls.is_established()) {
                    self.broker.identify(id, tls.peer_common_name());
                }
                if !bytes.is_empty() {
                    self.broker.receive(id, &bytes);
                }
                if let Err(failure) = socket.check_open() {
                    self.remove(id, failure);
                }
            }
            Err(failure) => self.remove(id, failure),
        }
    }

    fn remove(&mut self, id: ConnectionId, failure: Option<io::Error>) {
        self.connecting.remove(&id);
        if let Some(mut socket) = self.sockets.remove(&id) {
            // A failed handshake has an alert to send.
            let (bytes, is_last) = self.broker.output(id);
            socket.close(if is_last { bytes } else { &[] });
            if !socket.writable.ready() {
                self.flushing.push(socket);
            } else if is_last || failure.is_some() {
                self.lingering.drain(..usize::from(self.lingering.len() >= MAX_LINGERING));
                self.lingering.push_back((socket, self.now + LINGER));
            }
        }
        self.broker.remove(id, failure.map(|error| error.to_string()));
    }

    /// Begins and continues the bridges' connections.
    fn dial(&mut self) {
        while let Some(Dial { id, bridge, host, port }) = self.broker.next_dial() {
            let tls = self.bridge_tls.get(bridge).and_then(Option::as_ref);
            match tls
                .map(|tls| tls.connect(&host, port))
                .transpose()
                .and_then(|tls| Ok((Connecting::start(&host, port, ADDRESS_TIMEOUT)?, tls)))
            {
                Ok(attempt) => _ = self.connecting.insert(id, attempt),
                Err(error) => self.remove(id, Some(error)),
            }
        }
        for id in self.connecting.keys().copied().collect::<Vec<_>>() {
            let Some((connecting, tls)) = self.connecting.get_mut(&id) else { continue };
            match connecting.advance() {
                _ if self.broker.output(id).1 => self.remove(id, None),
                Ok(None) => {}
                Ok(Some(streams)) => {
                    let mut socket = Socket::new(streams);
                    socket.tls = tls.take();
                    self.sockets.insert(id, socket);
                    self.connecting.remove(&id);
                }
                Err(error) => self.remove(id, Some(error)),
            }
        }
    }

    /// Tells the broker of the bridges whose first address accepts connections again.
    fn probe(&mut self) {
        while let Some((bridge, host, port)) = self.broker.next_probe() {
            // It replaces an attempt that has got no response.
            self.probes
                .extend(Connecting::start(&host, port, ADDRESS_TIMEOUT).map(|attempt| (bridge, attempt)));
        }
        self.probes.retain(|bridge, attempt| {
            let result = attempt.advance();
            if let Ok(Some(_)) = result {
                self.broker.return_to_first_address(*bridge);
            }
            matches!(result, Ok(None))
        });
    }

    /// Writes the broker's output, and returns whether a socket could take more at once.
    fn write(&mut self) -> bool {
        let mut stalled = self.sockets.values().filter(|socket| socket.is_stalled).count();
        let (mut ended, mut has_output) = (Vec::new(), false);
        for (&id, socket) in &mut self.sockets {
            let ((bytes, is_last), was_stalled) = (self.broker.output(id), socket.is_stalled);
            if is_last {
                ended.push((id, None));
                continue;
            }
            match socket.write(bytes, if stalled < FEW_STALLED { WRITE_BYTES.0 } else { WRITE_BYTES.1 }) {
                Ok(count) => {
                    let can_write =
                        !socket.is_stalled && socket.tls.as_ref().is_none_or(TlsSession::is_established);
                    has_output |= can_write && count < bytes.len();
                    self.broker.sent(id, count);
                }
                Err(failure) => ended.push((id, failure)),
            }
            stalled += usize::from(socket.is_stalled && !was_stalled);
        }
        for (id, failure) in ended {
            self.remove(id, failure);
        }
        has_output
    }

    fn wait(&mut self, has_output: bool) -> Vec<Event> {
        let is_accepting = self.accept_at <= self.now;

        let own = [
            Some(self.checked_at + CHECK_INTERVAL),
            has_output.then_some(self.now),
            (!is_accepting).then_some(self.accept_at),
            self.broker.deadline(),
        ];
        if let Some(deadline) =
            own.into_iter().flatten().chain(self.lingering.front().map(|(_, until)| *until)).min()
            && self.timer.as_ref().is_none_or(|(time, _)| deadline < *time)
        {
            let nanoseconds = deadline.saturating_sub(self.now).as_nanos().try_into().unwrap_or(u64::MAX);
            self.timer = Some((deadline, monotonic_clock::subscribe_duration(nanoseconds)));
        }
        let attempts = self.connecting.values().map(|(attempt, _)| attempt).chain(self.probes.values());
        let dials: Vec<_> = attempts.flat_map(Connecting::pollables).collect();
        let mut all: Vec<(&Pollable, Event)> =
            self.shutdown.iter().map(|pollable| (pollable, Event::Shutdown)).collect();
        all.extend(self.timer.iter().map(|(_, timer)| (timer, Event::Timer)));
        all.extend(dials.iter().map(|pollable| (pollable, Event::Connecting)));
        for (&id, socket) in &self.sockets {
            all.push((&socket.readable, Event::Readable(id)));
            all.extend(socket.is_stalled.then_some((&socket.writable, Event::Writable(id))));
        }
        let listeners =
            self.listeners.iter().enumerate().filter(|_| is_accepting && self.flushing.len() < MAX_FLUSHING);
        all.extend(listeners.map(|(index, (listener, _))| (&listener.ready, Event::Listener(index))));
        all.extend(self.scrapes.events.iter().map(|pollable| (pollable, Event::Scrape)));
        all.extend(self.lingering.iter().map(|(socket, _)| (&socket.readable, Event::Lingering)));
        all.extend(self.flushing.iter().map(|socket| (&socket.writable, Event::Flushed)));
        let (pollables, events): (Vec<_>, Vec<_>) = all.into_iter().unzip();
        let ready = wasip2::io::poll::poll(&pollables).into_iter();
        let mut events: Vec<_> = ready.filter_map(|index| events.get(index as usize).copied()).collect();
        // The socket that has waited longest is read first. So a client's last bytes also come before its next connection's.
        events.sort_unstable_by_key(|event| match event {
            Event::Readable(id) => self.sockets.get(id).map(|socket| socket.read_at),
            _ => None,
        });
        events
    }
}
