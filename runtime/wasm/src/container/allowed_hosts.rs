//! The entries of Spin's `allowed_outbound_hosts`: `scheme://host:port`, each part of which may be `*`. Pure.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use url::Host;

/// One entry.
#[derive(Debug)]
pub(super) struct AllowedHost {
    /// `None` allows all.
    scheme: Option<String>,
    host: HostPattern,
    ports: RangeInclusive<u16>,
}

#[derive(Debug)]
enum HostPattern {
    Any,
    /// The application itself.
    Own,
    /// The names with this suffix, which begins with a dot.
    Subdomains(String),
    Name(String),
    Addresses(IpNet),
}

/// The port of a scheme whose URL names none.
pub(super) fn default_port(scheme: &str) -> Option<u16> {
    let known = [
        ("http", 80),
        ("https", 443),
        ("mqtt", 1883),
        ("mqtts", 8883),
        ("mysql", 3306),
        ("postgres", 5432),
        ("redis", 6379),
    ];
    known.into_iter().find(|(name, _)| *name == scheme).map(|(_, port)| port)
}

impl AllowedHost {
    /// Parses an entry; `None` if it is invalid.
    pub(super) fn parse(entry: &str) -> Option<Self> {
        let (scheme, rest) = entry.trim().split_once("://")?;
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = match HostPattern::parse(rest) {
            Some(host) => (host, ""),
            None => rest.rsplit_once(':').and_then(|(host, port)| Some((HostPattern::parse(host)?, port)))?,
        };
        let ports = match (port, port.split_once("..")) {
            ("*", _) => 0..=u16::MAX,
            ("", _) => default_port(scheme).map(|port| port..=port)?,
            (_, Some((first, end))) => first.parse().ok()?..=end.parse::<u16>().ok()?.checked_sub(1)?,
            (_, None) => port.parse().ok().map(|port| port..=port)?,
        };
        let is_scheme = !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphabetic());
        let scheme = match scheme {
            "*" => None,
            _ if is_scheme => Some(scheme.to_ascii_lowercase()),
            _ => return None,
        };
        Some(Self { scheme, host, ports })
    }

    fn allows_scheme(&self, scheme: &str) -> bool {
        self.scheme.as_ref().is_none_or(|own| own == scheme)
    }

    /// Whether it allows a connection.
    pub(super) fn allows(&self, scheme: &str, host: &Host, port: u16) -> bool {
        let is_host = match (&self.host, host) {
            (HostPattern::Any, _) => true,
            (HostPattern::Subdomains(suffix), Host::Domain(name)) => name.ends_with(suffix),
            (HostPattern::Name(own), Host::Domain(name)) => own == name,
            (HostPattern::Addresses(range), Host::Ipv4(address)) => range.contains(&IpAddr::from(*address)),
            (HostPattern::Addresses(range), Host::Ipv6(address)) => range.contains(&address.to_canonical()),
            _ => false,
        };
        is_host && self.allows_scheme(scheme) && self.ports.contains(&port)
    }

    /// Whether it allows requests to the application itself.
    pub(super) fn allows_own(&self) -> bool {
        matches!(self.host, HostPattern::Any | HostPattern::Own)
            && (self.allows_scheme("http") || self.allows_scheme("https"))
    }
}

impl HostPattern {
    fn parse(host: &str) -> Option<Self> {
        match host {
            "*" => return Some(Self::Any),
            "self" | "self.alt" => return Some(Self::Own),
            _ => {}
        }
        if let Ok(range) = host.parse::<IpNet>() {
            return Some(Self::Addresses(range.trunc()));
        }
        let subdomains = host.strip_prefix("*.");
        let name = subdomains.unwrap_or(host);
        if name.contains(['*', '{']) {
            return None;
        }
        match (Host::parse(name).ok()?, subdomains) {
            (Host::Domain(name), Some(_)) => Some(Self::Subdomains(format!(".{name}"))),
            (Host::Domain(name), None) => Some(Self::Name(name)),
            (Host::Ipv4(address), None) => Some(Self::Addresses(IpAddr::from(address).into())),
            (Host::Ipv6(address), None) => Some(Self::Addresses(IpAddr::from(address).into())),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_allows_exactly_what_it_names() {
        for (entry, scheme, host, port, is_allowed) in [
            ("https://example.com", "https", "EXAMPLE.com", 443, true),
            ("https://example.com/", "https", "example.com", 8443, false),
            ("https://example.com", "http", "example.com", 443, false),
            ("https://example.com", "https", "example.com.evil.test", 443, false),
            ("https://*.example.com", "https", "a.b.example.com", 443, true),
            ("https://*.example.com", "https", "example.com", 443, false),
            ("https://*.example.com", "https", "badexample.com", 443, false),
            ("*://*:*", "tcp", "10.0.0.1", 1, true),
            ("http://*", "http", "any", 81, false),
            ("*://10.0.0.0/8:500..503", "tcp", "10.1.2.3", 502, true),
            ("*://10.0.0.0/8:500..503", "tcp", "10.1.2.3", 503, false),
            ("*://10.0.0.0/8:*", "udp", "11.0.0.1", 1, false),
            ("mqtt://broker", "mqtt", "broker", 1883, true),
            ("http://[::1]:3000", "http", "[::1]", 3000, true),
            ("http://[::1]", "http", "[::1]", 80, true),
            ("http://self", "http", "self", 80, false),
        ] {
            let allows = AllowedHost::parse(entry).unwrap().allows(scheme, &Host::parse(host).unwrap(), port);
            assert_eq!(allows, is_allowed, "{entry} for {scheme}://{host}:{port}");
        }
        assert!(AllowedHost::parse("http://self").unwrap().allows_own());
        assert!(!AllowedHost::parse("mqtt://*:*").unwrap().allows_own());
    }

    #[test]
    fn invalid_entries_are_refused() {
        for entry in [
            "*",
            "example.com",
            "insecure:allow-all",
            "*://host",
            "http://a*.b",
            "http://a/path",
            "http://a:x",
        ] {
            assert!(AllowedHost::parse(entry).is_none(), "{entry}");
        }
    }
}
