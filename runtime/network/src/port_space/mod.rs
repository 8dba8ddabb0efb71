//! Gives a range of local addresses ports of its own, apart from those of the machine's other programs.
//!
//! A program that listens on the wildcard address has its port on every local address, also on those of pods and
//! services. So their sockets do not bind their public ports, but substitutes that nothing else uses ([`pairs`]), and
//! the kernel swaps the two numbers in each packet ([`rules`]). That needs neither a network namespace nor connection
//! tracking. Clients, firewalls and network policies see only the public ports. A network namespace would need
//! `CAP_SYS_ADMIN`, and would put WebAssembly pods behind a firewall's forward policy.

mod pairs;
mod rules;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_util::bounded;
use socket2::{Domain, Socket, Type};

use crate::Cidrs;
use crate::netfilter::{self, Lifetime, Message};
use pairs::{Pair, Pairs};
use rules::Table;

/// The kernel's default for the ports that it allocates itself.
const EPHEMERAL: RangeInclusive<u16> = 32_768..=60_999;

/// See the module's description. Cheap to clone. The default translates nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct PortSpace(Arc<Mutex<Option<Open>>>);

/// What the first address of a range is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstAddress {
    /// It is the machine's, and has the machine's ports.
    Machine,
    /// It is like the others.
    Ordinary,
}

#[derive(Debug)]
struct Open {
    /// The owner of the tables.
    socket: OwnedFd,
    ranges: Cidrs,
    tables: Vec<Table>,
    pairs: Pairs,
    ephemeral: RangeInclusive<u16>,
}

impl PortSpace {
    /// Creates the tables for ranges that are local already. If the kernel refuses, the ranges share the machine's ports.
    pub(crate) fn open(ranges: Cidrs, first: FirstAddress) -> Self {
        let opened = netfilter::open().and_then(|socket| {
            let tables = ranges.iter().map(|range| Table::new(range, first)).collect();
            let open = Open { socket, ranges, tables, pairs: Pairs::default(), ephemeral: ephemeral_ports() };
            open.create()?;
            Ok(open)
        });
        match &opened {
            Ok(_) => {}
            // The kernel rewrites no ports in a user namespace, whose network has no other programs anyway.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                tracing::info!(%ranges, %error, "these addresses have no ports of their own");
            }
            Err(error) => {
                tracing::warn!(%ranges, %error, "failed to create an nftables table: these addresses share their ports with the machine's other programs");
            }
        }
        Self(Arc::new(Mutex::new(opened.ok())))
    }

    /// The address that a socket must bind in order to be reached at `public`. Addresses outside the ranges, and those
    /// with port 0, are returned unchanged.
    ///
    /// # Errors
    /// When all substitutes are in use, or the kernel refuses a new one.
    pub(crate) fn socket_address(&self, mut public: SocketAddr) -> io::Result<SocketAddr> {
        if let Some(open) = self.0.lock().as_mut()
            && open.translates(public)
        {
            public.set_port(open.substitute(public.port())?);
        }
        Ok(public)
    }

    /// The address at which clients reach a socket that is bound to `bound`.
    pub(crate) fn public_address(&self, mut bound: SocketAddr) -> SocketAddr {
        if let Some(open) = self.0.lock().as_ref()
            && open.translates(bound)
            && let Some(port) = open.pairs.partner(bound.port())
        {
            bound.set_port(port);
        }
        bound
    }

    /// Creates the tables again if another program has deleted them, as it can before Linux 5.13.
    pub(crate) fn restore(&self) -> io::Result<()> {
        match self.0.lock().as_ref() {
            Some(open) if open.tables.iter().any(|table| !table.exists()) => open.create(),
            _ => Ok(()),
        }
    }

    /// Deletes the tables.
    pub(crate) fn close(&self) {
        if let Some(open) = self.0.lock().take()
            && let Err(error) = open.commit(Table::removal)
        {
            tracing::warn!(ranges = %open.ranges, %error, "failed to delete an nftables table");
        }
    }
}

impl Open {
    fn translates(&self, address: SocketAddr) -> bool {
        address.port() != 0 && self.tables.iter().any(|table| table.covers(address.ip()))
    }

    /// Changes all tables in one transaction.
    fn commit(&self, change: impl Fn(&Table) -> Vec<Message>) -> io::Result<()> {
        let messages: Vec<Message> = self.tables.iter().flat_map(change).collect();
        netfilter::exchange(&self.socket, &netfilter::batch(&messages)).map(drop)
    }

    fn create(&self) -> io::Result<()> {
        self.commit(|table| table.creation(Lifetime::Socket))
            .or_else(|_| self.commit(|table| table.creation(Lifetime::Unlimited)))?;
        if let Err(error) = self.commit(Table::refusals) {
            tracing::warn!(ranges = %self.ranges, %error, "the kernel lacks nft_socket or nft_reject: the machine's programs respond at the unused ports of these addresses");
        }
        self.pairs.iter().try_for_each(|pair| self.commit(|table| table.replacement(None, pair)))
    }

    /// The substitute of a public port; allocates one if it has none.
    fn substitute(&mut self, public: u16) -> io::Result<u16> {
        if let Some(substitute) = self.pairs.partner(public) {
            return Ok(substitute);
        }
        // A pod's socket may have got this port from the kernel, and must stay reachable there.
        if self.ephemeral.contains(&public) && !self.is_unused(public) && !self.has_wildcard_socket(public) {
            return Ok(public);
        }
        let found =
            self.pairs.find(public, |port| self.has_wildcard_socket(port), |port| self.is_unused(port));
        let exhausted =
            || io::Error::new(io::ErrorKind::AddrInUse, "too many different ports are in use on this node");
        let pair = Pair { public, substitute: found.ok_or_else(exhausted)? };
        let former = self.pairs.pair_of(pair.substitute);
        self.commit(|table| table.replacement(former, pair))?;
        self.pairs.insert(pair);
        Ok(pair.substitute)
    }

    /// Whether a program has a port on all addresses. No pod or service has a range's network address.
    fn has_wildcard_socket(&self, port: u16) -> bool {
        self.ranges.iter().any(|range| is_in_use(range.network(), port))
    }

    /// Whether no socket has a port, on any address.
    fn is_unused(&self, port: u16) -> bool {
        !self.ranges.families().any(|family| is_in_use(family.unspecified(), port))
    }
}

/// Whether another socket keeps a TCP or UDP socket from binding an address.
fn is_in_use(ip: IpAddr, port: u16) -> bool {
    let address = SocketAddr::new(ip, port);
    [Type::STREAM, Type::DGRAM].into_iter().any(|kind| {
        let bound = Socket::new(Domain::for_address(address), kind, None)
            .and_then(|socket| socket.bind(&address.into()));
        bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    })
}

fn ephemeral_ports() -> RangeInclusive<u16> {
    let text = bounded::read_small_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut numbers = text.split_whitespace().filter_map(|number| number.parse::<u16>().ok());
    numbers.next().zip(numbers.next()).map_or(EPHEMERAL, |(first, last)| first..=last)
}
