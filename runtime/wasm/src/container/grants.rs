//! What a component of a Spin application may use: hosts, key-value stores and databases. A refusal is logged with its
//! cure, because guests often hide such errors.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use sampan_images::application::Permissions;
use url::Host;
use wasmtime_wasi::sockets::SocketAddrUse;

use super::allowed_hosts::{AllowedHost, default_port};
use crate::logs::Log;

/// A component's permissions, with the variables in them replaced.
pub(crate) struct Grants {
    hosts: Vec<AllowedHost>,
    permissions: Permissions,
    log: Log,
}

/// The cause of an error for something that the component's manifest does not list.
#[derive(Debug, thiserror::Error)]
#[error("the component may not use {name:?}; add it to {list} in the application's manifest")]
pub(crate) struct NotGranted {
    name: String,
    list: &'static str,
}

impl NotGranted {
    /// Whether this is the cause of an error.
    pub(crate) fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}

impl Grants {
    /// Reads a component's permissions; `expand` replaces the variables in a template.
    ///
    /// # Errors
    /// When a variable has no value, or an allowed host is invalid.
    pub(crate) fn resolve(
        permissions: Permissions,
        expand: impl Fn(&str) -> io::Result<String>,
        log: Log,
    ) -> io::Result<Self> {
        let mut hosts = Vec::new();
        for template in &permissions.allowed_outbound_hosts {
            let entry = expand(template)?;
            // An optional host whose variable is empty allows nothing.
            if entry != *template && matches!(entry.as_str(), "" | "http://" | "https://") {
                continue;
            }
            hosts.push(AllowedHost::parse(&entry).ok_or_else(|| {
                io::Error::other(format!(
                    "allowed_outbound_hosts: invalid entry {template:?}: expected scheme://host:port"
                ))
            })?);
        }
        Ok(Self { hosts, permissions, log })
    }

    /// Succeeds if the component may connect to a host, which is written as in a URL.
    ///
    /// # Errors
    /// One caused by [`NotGranted`].
    pub(crate) fn check_host(&self, scheme: &str, host: &str, port: Option<u16>) -> io::Result<()> {
        let port = port.or_else(|| default_port(scheme)).unwrap_or(0);
        let allows = |host: Host| self.hosts.iter().any(|allowed| allowed.allows(scheme, &host, port));
        if Host::parse(host).is_ok_and(allows) {
            return Ok(());
        }
        Err(self.deny(format!("{scheme}://{host}:{port}"), "allowed_outbound_hosts"))
    }

    /// The same for requests to its own application.
    ///
    /// # Errors
    /// As above.
    pub(crate) fn check_own(&self) -> io::Result<()> {
        if self.hosts.iter().any(AllowedHost::allows_own) {
            return Ok(());
        }
        Err(self.deny("http://self".to_owned(), "allowed_outbound_hosts"))
    }

    /// Whether it may use a socket in this way. As in Spin, no component listens.
    pub(crate) fn allows_socket(&self, address: SocketAddr, use_: SocketAddrUse) -> bool {
        let scheme = match use_ {
            SocketAddrUse::TcpConnect => "tcp",
            SocketAddrUse::UdpSend => "udp",
            SocketAddrUse::TcpListen | SocketAddrUse::TcpAccept => return false,
            _ => return true,
        };
        let host = match address.ip() {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => format!("[{address}]"),
        };
        self.check_host(scheme, &host, Some(address.port())).is_ok()
    }

    /// Succeeds if it may open a key-value store.
    ///
    /// # Errors
    /// As above.
    pub(crate) fn check_store(&self, label: &str) -> io::Result<()> {
        self.check_label(label, &self.permissions.key_value_stores, "key_value_stores")
    }

    /// Succeeds if it may open a SQLite database.
    ///
    /// # Errors
    /// As above.
    pub(crate) fn check_database(&self, label: &str) -> io::Result<()> {
        self.check_label(label, &self.permissions.sqlite_databases, "sqlite_databases")
    }

    fn check_label(&self, label: &str, granted: &[String], list: &'static str) -> io::Result<()> {
        let label = if label.is_empty() { "default" } else { label };
        if granted.iter().any(|known| known == label) {
            Ok(())
        } else {
            Err(self.deny(label.to_owned(), list))
        }
    }

    fn deny(&self, name: String, list: &'static str) -> io::Error {
        let cause = NotGranted { name, list };
        self.log.line(&format!("error: {cause}"));
        io::Error::new(ErrorKind::PermissionDenied, cause)
    }
}
