//! URLs of servers and proxies, and ranges of addresses. Pure.

use std::fmt;
use std::net::IpAddr;

use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const IN_PATH: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>');

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    pub is_secure: bool,
    /// Without brackets.
    pub host: String,
    pub port: u16,
    /// The host and the port as they were written.
    pub authority: String,
    pub path: String,
    pub query: String,
    /// The header's value for a user and a password in the URL.
    pub authorization: Option<String>,
}

/// An address with the length of its prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range(IpAddr, u32);

impl Url {
    pub fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.trim().split_once("://")?;
        let is_secure = scheme.eq_ignore_ascii_case("https");
        if !is_secure && !scheme.eq_ignore_ascii_case("http") {
            return None;
        }
        let rest = rest.split('#').next()?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, authority) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !authority.ends_with(']') => (host, port.parse().ok()?),
            _ => (authority, if is_secure { 443 } else { 80 }),
        };
        let host = host.trim_matches(['[', ']']);
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte);
        if host.is_empty() || !host.bytes().all(is_valid) {
            return None;
        }
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let decode = |text| percent_decode_str(text).collect::<Vec<u8>>();
        Some(Self {
            is_secure,
            host: host.to_ascii_lowercase(),
            port,
            authority: authority.to_owned(),
            path: format!("/{}", utf8_percent_encode(path, IN_PATH)),
            query: utf8_percent_encode(query, IN_PATH).to_string(),
            authorization: (!login.is_empty()).then(|| super::basic(decode(user), decode(password))),
        })
    }

    /// The target of a request: the URL's path and query, each with an addition that may be empty.
    pub fn target(&self, path: &str, query: &str) -> String {
        let mut target = if path.is_empty() {
            self.path.clone()
        } else {
            [self.path.trim_end_matches('/'), path].concat()
        };
        let mut separator = '?';
        for part in [&self.query, query].into_iter().filter(|part| !part.is_empty()) {
            target.push(separator);
            target.push_str(part);
            separator = '&';
        }
        target
    }

    /// Whether the server is reached without the proxy of the variables, by the list of `NO_PROXY`.
    pub fn is_exempt(&self, list: &str) -> bool {
        let address = self.host.parse::<IpAddr>().ok();
        if self.host == "localhost" || address.is_some_and(|address| address.is_loopback()) {
            return true;
        }
        let port = format!(":{}", self.port);
        list.to_ascii_lowercase().split(',').map(str::trim).any(|entry| {
            let entry = entry.strip_suffix(&port).unwrap_or(entry).trim_matches(['[', ']']);
            if let Some((range, address)) = Range::parse(entry).zip(address) {
                return range.contains(address);
            }
            let below = self.host.strip_suffix(entry.trim_start_matches(['*', '.']));
            entry == "*" || below.is_some_and(|below| below.is_empty() || below.ends_with('.'))
        })
    }
}

/// Only the server is shown, since the rest may have a password or a token.
impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_secure { "https" } else { "http" }, self.authority)
    }
}

impl Range {
    /// `ADDRESS/LENGTH`, or a single address.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, length) = text.split_once('/').unwrap_or((text, ""));
        let address: IpAddr = address.parse().ok()?;
        let bits = if address.is_ipv4() { 32 } else { 128 };
        let length = if text.contains('/') { length.parse().ok()? } else { bits };
        (length <= bits).then_some(Self(address, length))
    }

    pub fn contains(self, address: IpAddr) -> bool {
        let common = match (self.0, address.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            _ => return false,
        };
        common >= self.1
    }
}

/// A value for a query or a form.
pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, IN_QUERY).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_gives_its_target_and_hides_its_login() {
        let url = Url::parse("https://anna:p%40ss@[::1]/a b/?key=secret#x").unwrap();
        assert_eq!((url.host.as_str(), url.port), ("::1", 443));
        assert_eq!(url.authorization.as_deref(), Some("Basic YW5uYTpwQHNz"));
        assert_eq!(url.target("", ""), "/a%20b/?key=secret");
        assert_eq!(url.target("/write", "db=x"), "/a%20b/write?key=secret&db=x");
        assert_eq!(url.to_string(), "https://[::1]");
        let latin = Url::parse("http://anna:p%E4ss@db").unwrap();
        assert_eq!(latin.authorization.as_deref(), Some("Basic YW5uYTpw5HNz"));
        for text in ["db:8086", "udp://db:8089", "http://", "http://db:x", "http://a\r\nb"] {
            assert_eq!(Url::parse(text), None, "{text}");
        }
    }

    #[test]
    fn no_proxy_exempts_domains_ports_and_ranges() {
        for (url, is_exempt) in [
            ("http://db.lan", true),
            ("http://plan", false),
            ("http://influx:8086", true),
            ("http://influx:8087", false),
            ("http://10.1.2.3", true),
            ("http://11.1.2.3", false),
            ("http://127.0.0.1", true),
        ] {
            assert_eq!(
                Url::parse(url).unwrap().is_exempt(".lan, influx:8086,10.0.0.0/8,"),
                is_exempt,
                "{url}"
            );
        }
    }
}
