//! Which port of 127.0.0.1 stands for which address of the cluster. Pure.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Weak;

/// The ports of one transport protocol. It has at most one entry for each port.
#[derive(Default)]
pub(super) struct Table {
    by_port: HashMap<u16, Entry>,
    by_address: HashMap<SocketAddr, u16>,
}

struct Entry {
    address: SocketAddr,
    /// While the owner exists, the port is open. The entry stays after that, for the peers of closed sockets.
    owner: Weak<()>,
}

impl Table {
    /// The last port of an address.
    pub(super) fn port(&self, address: SocketAddr) -> Option<u16> {
        self.by_address.get(&address).copied()
    }

    /// The port of an address, if it is open.
    pub(super) fn open_port(&self, address: SocketAddr) -> Option<u16> {
        self.port(address).filter(|port| self.is_open(*port))
    }

    /// The last address of a port.
    pub(super) fn address(&self, port: u16) -> Option<SocketAddr> {
        self.by_port.get(&port).map(|entry| entry.address)
    }

    pub(super) fn is_open(&self, port: u16) -> bool {
        self.by_port.get(&port).is_some_and(|entry| entry.owner.strong_count() > 0)
    }

    /// A socket has got a port. If another open port has the same address, that one goes on receiving its clients.
    pub(super) fn insert(&mut self, port: u16, address: SocketAddr, owner: Weak<()>) {
        self.remove(port);
        if self.open_port(address).is_none() {
            self.by_address.insert(address, port);
        }
        self.by_port.insert(port, Entry { address, owner });
    }

    /// A socket without an address of the cluster has got a port.
    pub(super) fn remove(&mut self, port: u16) {
        if let Some(former) = self.by_port.remove(&port)
            && self.port(former.address) == Some(port)
        {
            self.by_address.remove(&former.address);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn an_address_leads_to_its_port_until_the_owner_ends_or_the_port_is_reused() {
        let [web, cache] = [7, 8].map(|host| SocketAddr::from(([127, 42, 0, host], 80)));
        let (mut table, owner) = (Table::default(), Arc::new(()));
        table.insert(50_000, web, Arc::downgrade(&owner));
        table.insert(50_001, web, Weak::new());
        assert_eq!((table.open_port(web), table.address(50_001)), (Some(50_000), Some(web)));
        table.remove(50_001);
        assert_eq!((table.open_port(web), table.address(50_001)), (Some(50_000), None));
        drop(owner);
        assert_eq!(
            (table.open_port(web), table.port(web), table.address(50_000)),
            (None, Some(50_000), Some(web))
        );
        table.insert(50_000, cache, Weak::new());
        assert_eq!((table.port(web), table.address(50_000)), (None, Some(cache)));
        assert_eq!((table.by_port.len(), table.by_address.len()), (1, 1));
    }
}
