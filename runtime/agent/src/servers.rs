//! The servers that a node knows, and the order in which it tries them. The servers' list is stored in a
//! file for the next start.

use std::path::{Path, PathBuf};

use sampan_transport::{KeyId, Role, Target};
use sampan_tunnel::{ServerInfo, ServersView};
use sampan_util::kept;
use serde::{Deserialize, Serialize};

use crate::error::AgentError;

/// Why another connection is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BetterConnection {
    /// It is to the leader.
    Leader,
    /// It uses QUIC.
    Quic,
}

/// A server's entry in the file.
#[derive(Serialize, Deserialize)]
struct StoredServer {
    name: String,
    key: String,
    addresses: Vec<String>,
}

/// The known servers, with the file that stores them.
#[derive(Debug)]
pub(crate) struct KnownServers {
    /// The configured addresses, `host:port`; used when the other servers cannot be reached.
    seeds: Vec<String>,
    view: ServersView,
    path: PathBuf,
}

/// The servers' addresses (`host:port` each) that an earlier run stored in `directory`.
pub fn stored_addresses(directory: &Path) -> Vec<String> {
    KnownServers::load(directory, Vec::new())
        .view
        .servers
        .into_iter()
        .flat_map(|server| server.addresses)
        .collect()
}

impl KnownServers {
    /// Loads the list that an earlier run stored in `directory`; `seeds` are the configured addresses.
    pub(crate) fn load(directory: &Path, seeds: Vec<String>) -> Self {
        let path = directory.join("servers.json");
        let stored = kept::read_json::<Vec<StoredServer>>(&path);
        let servers = stored.and_then(parse).unwrap_or_default();
        Self { seeds, view: ServersView { servers, leader: None }, path }
    }

    /// The list that a server sent last.
    pub(crate) fn view(&self) -> &ServersView {
        &self.view
    }

    /// Updates the list from a server. The file is written if servers or addresses have changed.
    pub(crate) fn update(&mut self, view: ServersView) -> Result<(), AgentError> {
        // A server with an empty list is still starting.
        if view.servers.is_empty() {
            return Ok(());
        }
        let changed = view.servers != self.view.servers;
        self.view = view;
        if !changed {
            return Ok(());
        }
        let saved: Vec<StoredServer> = self
            .view
            .servers
            .iter()
            .map(|server| StoredServer {
                name: server.name.clone(),
                key: server.key.to_string(),
                addresses: server.addresses.clone(),
            })
            .collect();
        kept::write_json(&self.path, &saved)
            .map_err(|source| AgentError::File { path: self.path.clone(), source })
    }

    /// The servers to connect to, in this order: the leader; the other known servers, sorted by the numbers that
    /// `chance` returns; then any server of the cluster at the addresses that were configured at the start, or at
    /// those of the known servers.
    pub(crate) fn order(&self, mut chance: impl FnMut() -> u32) -> Vec<Target> {
        let leads = |server: &&ServerInfo| Some(server.key) == self.view.leader;
        let mut others: Vec<(bool, u32, &ServerInfo)> =
            self.view.servers.iter().map(|server| (!leads(&server), chance(), server)).collect();
        others.sort_by_key(|(other, chance, _)| (*other, *chance));
        let known = others.into_iter().map(|(_, _, server)| target(server));
        // After a restore on a new machine, a known server's address may belong to another server of the cluster.
        let former = self.view.servers.iter().flat_map(|server| &server.addresses);
        let mut places: Vec<&String> = Vec::new();
        for address in self.seeds.iter().chain(former) {
            if !places.contains(&address) {
                places.push(address);
            }
        }
        let places = places.into_iter().map(|address| Target {
            addresses: vec![address.clone()],
            role: Role::Server,
            key: None,
            allow_tcp: true,
        });
        known.chain(places).collect()
    }

    /// A better connection than the one to the server with this key: one to the leader, or, if it uses
    /// TCP, one over QUIC to the same server.
    pub(crate) fn better_than(&self, key: KeyId, quic: bool) -> Option<(BetterConnection, Target)> {
        let find = |key| self.view.servers.iter().find(|server| server.key == key).map(target);
        match self.view.leader.filter(|leader| *leader != key) {
            Some(leader) => find(leader).map(|target| (BetterConnection::Leader, target)),
            None if quic => None,
            None => self.over_quic(key),
        }
    }

    /// A connection over QUIC to the server with this key.
    pub(crate) fn over_quic(&self, key: KeyId) -> Option<(BetterConnection, Target)> {
        let server = self.view.servers.iter().find(|server| server.key == key)?;
        Some((BetterConnection::Quic, Target { allow_tcp: false, ..target(server) }))
    }

    /// The server with this key: at the address of a connection to it, or else at those of the list.
    pub(crate) fn at(&self, key: KeyId, remote: std::net::SocketAddr) -> Target {
        let listed = self.view.servers.iter().filter(|server| server.key == key);
        let mut addresses = vec![remote.to_string()];
        addresses.extend(listed.flat_map(|server| server.addresses.clone()));
        Target { addresses, role: Role::Server, key: Some(key), allow_tcp: true }
    }

    /// A server's name; its key if the name is unknown.
    pub(crate) fn name_of(&self, key: KeyId) -> String {
        let known = self.view.servers.iter().find(|server| server.key == key);
        known.map_or_else(|| key.to_string(), |server| server.name.clone())
    }
}

fn target(server: &ServerInfo) -> Target {
    Target { addresses: server.addresses.clone(), role: Role::Server, key: Some(server.key), allow_tcp: true }
}

fn parse(saved: Vec<StoredServer>) -> Option<Vec<ServerInfo>> {
    let servers = saved.into_iter().map(|server| {
        let key = server.key.parse().ok()?;
        Some(ServerInfo { name: server.name, key, addresses: server.addresses })
    });
    servers.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(name: &str, key: u8) -> ServerInfo {
        ServerInfo { name: name.into(), key: KeyId([key; 32]), addresses: vec![format!("{name}:6443")] }
    }

    fn addresses(known: &KnownServers) -> Vec<String> {
        let mut chance = 0;
        let order = known.order(|| {
            chance += 1;
            chance
        });
        order.into_iter().flat_map(|target| target.addresses).collect()
    }

    #[test]
    fn the_leader_comes_first_and_whoever_is_at_a_known_address_last() {
        let dir = tempfile::tempdir().unwrap();
        let mut known = KnownServers::load(dir.path(), vec!["seed:1".into()]);
        assert_eq!(addresses(&known), ["seed:1"]);
        let servers = vec![server("a", 1), server("b", 2), server("c", 3)];
        known.update(ServersView { servers, leader: Some(KeyId([2; 32])) }).unwrap();
        assert_eq!(addresses(&known), ["b:6443", "a:6443", "c:6443", "seed:1", "a:6443", "b:6443", "c:6443"]);
        let last = known.order(|| 0).pop().unwrap();
        assert_eq!(last.key, None, "whichever server is there");
        let better = |key, quic| {
            let (why, target) = known.better_than(KeyId([key; 32]), quic)?;
            Some((why, target.addresses.concat(), target.allow_tcp))
        };
        assert_eq!(better(2, true), None);
        assert_eq!(better(2, false), Some((BetterConnection::Quic, "b:6443".into(), false)));
        assert_eq!(better(1, false), Some((BetterConnection::Leader, "b:6443".into(), true)));
        assert_eq!(known.name_of(KeyId([3; 32])), "c");
    }

    #[test]
    fn servers_are_known_to_the_next_run_and_an_empty_list_is_no_news() {
        let dir = tempfile::tempdir().unwrap();
        let mut known = KnownServers::load(dir.path(), Vec::new());
        known.update(ServersView { servers: vec![server("a", 1)], leader: None }).unwrap();
        known.update(ServersView::default()).unwrap();
        let again = KnownServers::load(dir.path(), Vec::new());
        assert_eq!(again.view().servers, [server("a", 1)]);
    }

    #[test]
    fn a_damaged_list_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        for text in ["{", "[{\"name\":\"a\",\"key\":\"xyz\",\"addresses\":[]}]"] {
            std::fs::write(dir.path().join("servers.json"), text).unwrap();
            assert_eq!(addresses(&KnownServers::load(dir.path(), vec!["seed:1".into()])), ["seed:1"]);
        }
    }
}
