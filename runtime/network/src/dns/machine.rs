//! The machine's DNS configuration: its `resolv.conf` and its hosts file. Both are
//! read again when they change, because a laptop moves between networks.

use std::collections::HashMap;
use std::fmt;
use std::fs::Metadata;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use nix::net::if_::if_nametoindex;
use parking_lot::Mutex;
use sampan_util::bounded;

use super::PORT;

/// See the module's description.
#[derive(Debug)]
pub struct Machine {
    resolvers: CachedFile<ResolvConf>,
    hosts: CachedFile<Hosts>,
}

impl Default for Machine {
    /// Uses `/etc/resolv.conf` and `/etc/hosts`.
    fn default() -> Self {
        Self::new(Path::new("/etc/resolv.conf"), Path::new("/etc/hosts"))
    }
}

impl Machine {
    /// Uses files in the format of `/etc/resolv.conf` and `/etc/hosts`. A missing file counts as empty.
    pub fn new(resolv_conf: &Path, hosts: &Path) -> Self {
        Self {
            resolvers: CachedFile::new(resolv_conf, ResolvConf::parse),
            hosts: CachedFile::new(hosts, Hosts::parse),
        }
    }

    /// The present content of `resolv.conf`.
    pub fn resolv_conf(&self) -> Arc<ResolvConf> {
        self.resolvers.current()
    }

    /// The addresses of a name in lower case from the hosts file.
    pub fn hosts(&self, name: &str) -> Vec<IpAddr> {
        self.hosts.current().0.get(name).cloned().unwrap_or_default()
    }
}

/// The content of a `resolv.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// The name servers. One with a port is written as on OpenBSD: `[10.0.0.1]:5353`.
    pub servers: Vec<SocketAddr>,
    /// The search domains.
    pub searches: Vec<String>,
    /// The options.
    pub options: Vec<String>,
}

impl ResolvConf {
    fn parse(text: &str) -> Self {
        let mut found = Self::default();
        for line in text.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            let keyword = words.next().unwrap_or_default();
            let words = words.map(str::to_owned);
            match keyword {
                "nameserver" => found.servers.extend(words.take(1).filter_map(|word| {
                    let server = server(&word);
                    if server.is_none() {
                        tracing::warn!(
                            nameserver = word,
                            "ignoring an invalid name server in the machine's resolv.conf"
                        );
                    }
                    server
                })),
                // If there are several such lines, the last one is valid.
                "search" => found.searches = words.filter_map(|word| domain(&word)).collect(),
                "domain" => found.searches = words.take(1).filter_map(|word| domain(&word)).collect(),
                "options" => found.options.extend(words),
                _ => {}
            }
        }
        found
    }
}

/// A search domain without a dot at its end. systemd-resolved writes `search .` if there is none; musl's resolver fails
/// on that entry.
fn domain(text: &str) -> Option<String> {
    Some(text.trim_end_matches('.').to_owned()).filter(|domain| !domain.is_empty())
}

fn server(text: &str) -> Option<SocketAddr> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Some(SocketAddr::new(ip, PORT));
    }
    // A router that announces itself as the resolver has a link-local address, which needs its interface.
    if let Some((ip, zone)) = text.split_once('%') {
        let index = zone.parse().or_else(|_| if_nametoindex(zone)).ok()?;
        return Some(SocketAddrV6::new(ip.parse().ok()?, PORT, 0, index).into());
    }
    let (ip, port) = text.strip_prefix('[')?.split_once("]:")?;
    Some(SocketAddr::new(ip.parse().ok()?, port.parse().ok()?))
}

/// Names in lower case with their addresses.
#[derive(Debug, Default)]
struct Hosts(HashMap<String, Vec<IpAddr>>);

impl Hosts {
    fn parse(text: &str) -> Self {
        let mut names: HashMap<String, Vec<IpAddr>> = HashMap::new();
        for line in text.lines() {
            let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
            let Some(Ok(ip)) = words.next().map(str::parse::<IpAddr>) else { continue };
            // The machine's loopback addresses are unreachable from a pod.
            if ip.is_loopback() {
                continue;
            }
            for name in words {
                let ips = names.entry(name.trim_end_matches('.').to_ascii_lowercase()).or_default();
                if !ips.contains(&ip) {
                    ips.push(ip);
                }
            }
        }
        Self(names)
    }
}

/// Identifies a version of a file.
type FileVersion = Option<(SystemTime, u64)>;

/// A file that is read again after it has changed.
struct CachedFile<T> {
    path: PathBuf,
    parse: fn(&str) -> T,
    seen: Mutex<Option<(FileVersion, Arc<T>)>>,
}

impl<T: fmt::Debug> fmt::Debug for CachedFile<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CachedFile").field("path", &self.path).finish_non_exhaustive()
    }
}

impl<T> CachedFile<T> {
    fn new(path: &Path, parse: fn(&str) -> T) -> Self {
        Self { path: path.to_owned(), parse, seen: Mutex::new(None) }
    }

    fn current(&self) -> Arc<T> {
        let stamp = |metadata: Metadata| Some((metadata.modified().ok()?, metadata.len()));
        let stamp = std::fs::metadata(&self.path).ok().and_then(stamp);
        let mut seen = self.seen.lock();
        if let Some((known, content)) = &*seen
            && *known == stamp
        {
            return content.clone();
        }
        let text = bounded::read_small(&self.path).unwrap_or_default();
        let content = Arc::new((self.parse)(&String::from_utf8_lossy(&text)));
        *seen = Some((stamp, content.clone()));
        content
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_is_read_as_the_c_library_does() {
        let text = "# by hand\ndomain old.example\nsearch a.example b.example ; c\nnameserver 192.0.2.1 # x\n\
                    nameserver 2001:db8::1\nnameserver [192.0.2.2]:5353\nnameserver nonsense\n\
                    options ndots:2 edns0\noptions rotate\nsortlist 1.2.3.4\n";
        let found = ResolvConf::parse(text);
        let servers: Vec<_> = found.servers.iter().map(ToString::to_string).collect();
        assert_eq!(servers, ["192.0.2.1:53", "[2001:db8::1]:53", "192.0.2.2:5353"]);
        assert_eq!(found.searches, ["a.example", "b.example"]);
        assert_eq!(found.options, ["ndots:2", "edns0", "rotate"]);
    }

    #[test]
    fn a_link_local_server_keeps_its_interface() {
        let found =
            ResolvConf::parse("nameserver fe80::1%lo\nnameserver fe80::2%7\nnameserver fe80::3%none\n");
        let servers: Vec<_> = found.servers.iter().map(ToString::to_string).collect();
        assert_eq!(servers, ["[fe80::1%1]:53", "[fe80::2%7]:53"]);
    }

    #[test]
    fn the_root_is_not_a_search_domain() {
        assert!(ResolvConf::parse("search a.example\nsearch .\n").searches.is_empty());
        assert!(ResolvConf::parse("domain .\n").searches.is_empty());
        assert_eq!(ResolvConf::parse("search . a.example.\n").searches, ["a.example"]);
    }

    #[test]
    fn files_are_read_again_when_they_change_and_may_be_missing() {
        let directory = tempfile::tempdir().unwrap();
        let (resolv_conf, hosts) = (directory.path().join("resolv.conf"), directory.path().join("hosts"));
        let machine = Machine::new(&resolv_conf, &hosts);
        assert!(machine.resolv_conf().servers.is_empty());
        std::fs::write(&resolv_conf, "nameserver 192.0.2.1\n").unwrap();
        assert_eq!(machine.resolv_conf().servers.len(), 1);
        std::fs::write(&resolv_conf, "nameserver 192.0.2.1\nnameserver 192.0.2.2\n").unwrap();
        assert_eq!(machine.resolv_conf().servers.len(), 2);
        std::fs::write(&hosts, "127.0.1.1 self\n192.0.2.9 Printer printer.example # old\n").unwrap();
        assert_eq!(machine.hosts("printer"), ["192.0.2.9".parse::<IpAddr>().unwrap()]);
        assert!(machine.hosts("self").is_empty());
    }
}
