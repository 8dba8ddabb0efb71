//! What users add to the cluster's DNS: the ConfigMap `coredns-custom` in `kube-system`, as in k3s.
//!
//! Its entries are parts of a Corefile. An entry whose name ends in `.server` has blocks for certain domains; an
//! entry whose name ends in `.override` applies to every name. The directives for a domain's resolvers (`forward`),
//! for addresses (`hosts`) and for other names (`rewrite name`) are supported; all others are reported as having no
//! effect. Pure.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::PORT;

/// Namespace and name of the ConfigMap.
pub const CONFIG_MAP: (&str, &str) = ("kube-system", "coredns-custom");

/// Directives of CoreDNS that are accepted and ignored: a node does the same anyway, or has no use for it.
const IGNORED_DIRECTIVES: &[&str] =
    &["errors", "log", "cache", "loop", "reload", "loadbalance", "ready", "health", "prometheus", "bind"];

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Custom {
    /// The resolvers of each domain. Domains have no dot at the end; the longest comes first.
    forwards: Vec<(String, Arc<[SocketAddr]>)>,
    /// The addresses of names, from `hosts`.
    hosts: HashMap<String, Vec<IpAddr>>,
    rewrites: Vec<Rewrite>,
    /// Messages for the user about directives and entries that have no effect.
    pub complaints: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Rewrite {
    Exact(String, String),
    Suffix(String, String),
    Prefix(String, String),
}

/// Whether a name is the domain itself or one below it.
fn is_in(name: &str, domain: &str) -> bool {
    domain.is_empty() || name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

fn plain(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

impl Custom {
    /// Parses the ConfigMap's entries.
    pub fn parse(entries: &BTreeMap<String, String>) -> Self {
        let mut custom = Self::default();
        for (name, text) in entries {
            let lines: Vec<Vec<&str>> = text.lines().map(words).filter(|words| !words.is_empty()).collect();
            let mut lines = lines.into_iter();
            if name.ends_with(".override") {
                custom.directives(name, vec![String::new()], &mut lines);
            } else if name.ends_with(".server") {
                while let Some(line) = lines.next() {
                    custom.server(name, &line, &mut lines);
                }
            } else {
                custom.complaints.push(format!("{name}: the name must end in .server or .override"));
            }
        }
        custom.forwards.sort_by_key(|(domain, _)| std::cmp::Reverse(domain.len()));
        custom
    }

    /// Reads a server block, which may be for several domains.
    fn server<'a>(&mut self, entry: &str, head: &[&'a str], lines: &mut impl Iterator<Item = Vec<&'a str>>) {
        let Some(("{", zones)) = head.split_last().map(|(last, zones)| (*last, zones)) else {
            return self
                .complaints
                .push(format!("{entry}: {:?} does not begin a server block", head.join(" ")));
        };
        let body: Vec<Vec<&str>> = block(lines);
        let mut domains = Vec::new();
        for zone in zones {
            let zone = zone.trim_end_matches(',').trim_start_matches("dns://");
            let zone = zone.rsplit_once(':').map_or(zone, |(zone, _)| zone);
            domains.push(plain(zone));
        }
        if domains.is_empty() {
            return self.complaints.push(format!("{entry}: a server block has no domain"));
        }
        self.directives(entry, domains, &mut body.into_iter());
    }

    /// Reads the directives for some domains; an empty domain stands for all names.
    fn directives<'a>(
        &mut self,
        entry: &str,
        mut domains: Vec<String>,
        lines: &mut impl Iterator<Item = Vec<&'a str>>,
    ) {
        while let Some(line) = lines.next() {
            let (inner, line) = match line.split_last() {
                Some((&"{", line)) => (block(lines), line.to_vec()),
                _ => (Vec::new(), line),
            };
            let understood = match line.as_slice() {
                ["forward", from, to @ ..] => self.forward(&mut domains, from, to),
                ["hosts", ..] => {
                    self.hosts(&inner);
                    true
                }
                ["rewrite", rest @ ..] => self.rewrite(rest),
                [word, ..] => IGNORED_DIRECTIVES.contains(word),
                [] => true,
            };
            if !understood {
                self.complaints.push(format!("{entry}: {:?} has no effect", line.join(" ")));
            }
        }
    }

    /// `domains` are those of the block that have no resolvers yet.
    fn forward(&mut self, domains: &mut Vec<String>, from: &str, to: &[&str]) -> bool {
        let servers: Arc<[SocketAddr]> = to.iter().filter_map(|server| address(server)).collect();
        // A path like `/etc/resolv.conf` means the machine's own resolvers, which are queried anyway.
        let is_machine = to.iter().all(|server| server.starts_with('/'));
        if servers.is_empty() {
            return is_machine;
        }
        let all = servers.len() == to.len();
        let from = plain(from);
        // Only the first resolvers of a domain are used, so a later `forward .` adds nothing.
        let served = if from.is_empty() { std::mem::take(domains) } else { vec![from] };
        self.forwards.extend(served.into_iter().map(|domain| (domain, Arc::clone(&servers))));
        all
    }

    fn hosts(&mut self, lines: &[Vec<&str>]) {
        for line in lines {
            let Some((ip, names)) = line.split_first() else { continue };
            // Lines with options such as `ttl` and `fallthrough` do not begin with an address.
            let Ok(ip) = ip.parse::<IpAddr>() else { continue };
            for name in names {
                self.hosts.entry(plain(name)).or_default().push(ip);
            }
        }
    }

    fn rewrite(&mut self, words: &[&str]) -> bool {
        let words = match words {
            ["stop" | "continue", rest @ ..] => rest,
            words => words,
        };
        let rewrite = match words {
            ["name", "exact", from, to] | ["name", from, to] => Rewrite::Exact(plain(from), plain(to)),
            ["name", "suffix", from, to] => Rewrite::Suffix(plain(from), plain(to)),
            ["name", "prefix", from, to] => {
                Rewrite::Prefix(from.to_ascii_lowercase(), to.to_ascii_lowercase())
            }
            _ => return false,
        };
        self.rewrites.push(rewrite);
        true
    }

    /// The resolvers that are configured for a name's domain, if there are any.
    pub(super) fn servers(&self, name: &str) -> Option<&[SocketAddr]> {
        let found = self.forwards.iter().find(|(domain, _)| is_in(name, domain));
        found.map(|(_, servers)| servers.as_ref())
    }

    /// The addresses that are configured for a name.
    pub(super) fn addresses(&self, name: &str) -> &[IpAddr] {
        self.hosts.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    /// The name that is to be looked up instead of this one, if a `rewrite` applies.
    pub(super) fn target(&self, name: &str) -> Option<String> {
        self.rewrites.iter().find_map(|rewrite| match rewrite {
            Rewrite::Exact(from, to) => (name == from).then(|| to.clone()),
            Rewrite::Suffix(from, to) => Some(format!("{}{to}", name.strip_suffix(from.as_str())?)),
            Rewrite::Prefix(from, to) => Some(format!("{to}{}", name.strip_prefix(from.as_str())?)),
        })
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split('#').next().unwrap_or_default().split_whitespace().collect()
}

/// The lines of a block, after its first line (which ends in `{`) was read.
fn block<'a>(lines: &mut impl Iterator<Item = Vec<&'a str>>) -> Vec<Vec<&'a str>> {
    let (mut depth, mut body) = (0_usize, Vec::new());
    for line in lines {
        if line.last() == Some(&"{") {
            depth += 1;
        }
        if line.first() == Some(&"}") {
            match depth.checked_sub(1) {
                Some(less) => depth = less,
                None => break,
            }
        }
        body.push(line);
    }
    body
}

fn address(text: &str) -> Option<SocketAddr> {
    let text = text.trim_start_matches("dns://");
    text.parse().ok().or_else(|| Some(SocketAddr::new(text.parse().ok()?, PORT)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn custom(entries: &[(&str, &str)]) -> Custom {
        Custom::parse(&entries.iter().map(|(name, text)| ((*name).into(), (*text).into())).collect())
    }

    #[test]
    fn resolvers_are_found_by_the_longest_domain() {
        let found = custom(&[
            (
                "corp.server",
                "corp.example:53 lab.example {\n  errors\n  cache 30\n  forward . 192.0.2.1 192.0.2.2:5353\n}\n\
                 deep.corp.example {\n forward . dns://192.0.2.3 {\n  policy sequential\n }\n}",
            ),
            ("all.override", "forward . 192.0.2.9 # everything else"),
        ]);
        assert_eq!(found.complaints, [""; 0]);
        for (name, first) in [
            ("corp.example", "192.0.2.1:53"),
            ("a.corp.example", "192.0.2.1:53"),
            ("a.lab.example", "192.0.2.1:53"),
            ("a.deep.corp.example", "192.0.2.3:53"),
            ("acorp.example", "192.0.2.9:53"),
        ] {
            assert_eq!(found.servers(name).unwrap()[0].to_string(), first, "{name}");
        }
        assert_eq!(custom(&[]).servers("a.b"), None);
    }

    #[test]
    fn names_have_addresses_and_other_names() {
        let found = custom(&[(
            "names.override",
            "hosts {\n 192.0.2.5 nas.lan NAS\n ttl 60\n fallthrough\n}\n\
             rewrite name shop.example web.default.svc.cluster.local\n\
             rewrite stop name suffix .old.example. .new.example.",
        )]);
        assert_eq!(found.addresses("nas"), ["192.0.2.5".parse::<IpAddr>().unwrap()]);
        assert_eq!(found.target("shop.example").as_deref(), Some("web.default.svc.cluster.local"));
        assert_eq!(found.target("a.old.example").as_deref(), Some("a.new.example"));
        assert_eq!(found.target("old.example"), None);
        assert_eq!(found.complaints, [""; 0]);
    }

    #[test]
    fn a_block_for_several_domains_is_read_once() {
        let body = "hosts {\n 192.0.2.5 nas.a\n}\nforward . 192.0.2.1\nforward . 192.0.2.2\nfile db";
        let found = custom(&[("a.server", &format!("a b c {{\n{body}\n}}"))]);
        assert_eq!(found.addresses("nas.a"), ["192.0.2.5".parse::<IpAddr>().unwrap()]);
        assert_eq!(found.complaints, [r#"a.server: "file db" has no effect"#]);
        assert_eq!(found.servers("x.c").unwrap()[0].to_string(), "192.0.2.1:53");
        assert_eq!(found.forwards.len(), 3);

        let found = custom(&[("a.server", &format!("{{\n{body}\n}}"))]);
        assert!(found.addresses("nas.a").is_empty());
        assert_eq!(found.complaints, ["a.server: a server block has no domain"]);
    }

    #[test]
    fn what_has_no_effect_is_told() {
        let found = custom(&[
            ("a.server", "example.com {\n  file db.example\n  forward . tls://192.0.2.1\n}\nnonsense"),
            ("b.override", "rewrite type A AAAA"),
            ("c.txt", ""),
        ]);
        assert_eq!(
            found.complaints,
            [
                r#"a.server: "file db.example" has no effect"#,
                r#"a.server: "forward . tls://192.0.2.1" has no effect"#,
                r#"a.server: "nonsense" does not begin a server block"#,
                r#"b.override: "rewrite type A AAAA" has no effect"#,
                "c.txt: the name must end in .server or .override",
            ]
        );
    }
}
