//! [`Routes`]: finds the backend for a request by its host and path, and the secret with a host's certificate.
//! It is built from all ingresses when one changes. Pure.

use std::collections::HashMap;
use std::sync::Arc;

use http::request;
use k8s_openapi::api::networking::v1::Ingress;
use regex::Regex;
use sampan_api::gateway::{Certificate, Table};
use sampan_api::ingress::{CLASS_ANNOTATION, Class, is_served};
use sampan_client::ObjectKey;
use sampan_network::service::PortRef;

use super::canary::Canary;
use super::gateway::{CompiledRule, Gateways};
use super::host::{Extent, Host, split_literal};
use super::path::{self, Normalized};
use super::settings::Settings;
use super::table;

/// The largest size of a compiled regular expression, in bytes.
pub(super) const PATTERN_SIZE: usize = 1 << 20;

/// The backend of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backend {
    /// A port of a service.
    Service(ObjectKey, PortRef),
    /// A backend that is not a service, or that of an invalid rule; requests for it fail.
    Object,
}

/// How a rule's path is compared with a request's.
#[derive(Clone, Debug)]
pub(super) enum Matcher {
    /// The paths are equal.
    Exact(String),
    /// The request's path begins with the same elements; stored without a slash at the end.
    Prefix(String),
    /// The request's path begins with this text.
    StartsWith(String),
    /// The request's path begins with a match of this regular expression, regardless of case.
    Pattern(Regex),
}

impl Matcher {
    /// Stands for a regular expression that cannot be compiled: matches the paths below the directory with which it begins.
    pub(super) fn literal_start(pattern: &str) -> Self {
        Self::prefix(split_literal(pattern).0.rsplit_once('/').map_or("", |(directory, _)| directory))
    }

    /// Matches the paths at and below a rule's path.
    pub(super) fn prefix(path: &str) -> Self {
        Self::Prefix(path::of_rule(path).trim_end_matches('/').to_owned())
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        match self {
            Self::Exact(wanted) => path == wanted,
            Self::Prefix(wanted) => path
                .strip_prefix(wanted.as_str())
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
            Self::StartsWith(wanted) => path.starts_with(wanted.as_str()),
            Self::Pattern(pattern) => pattern.is_match(path),
        }
    }
}

/// One rule.
#[derive(Clone, Debug)]
pub struct Route {
    /// Gives the groups for a rewrite.
    pub(super) matcher: Matcher,
    /// The backend.
    pub backend: Backend,
    /// The settings from the ingress's annotations.
    pub settings: Arc<Settings>,
    /// The rule's ingress.
    pub ingress: ObjectKey,
    pub(super) canary: Option<Arc<Canary>>,
}

impl Route {
    /// Sets the matcher, also for the requests of the canary.
    pub(super) fn set_matcher(&mut self, matcher: Matcher) {
        if let Some(canary) = &mut self.canary {
            Arc::make_mut(canary).route.matcher = matcher.clone();
        }
        self.matcher = matcher;
    }

    /// The path that the backend sees, if the rule rewrites it. Both are percent-encoded.
    pub fn rewritten(&self, path: &str) -> Option<String> {
        let target = self.settings.rewrite.as_ref()?;
        let Matcher::Pattern(pattern) = &self.matcher else { return Some(target.clone()) };
        let expand = |path: &str| {
            let mut out = String::new();
            pattern.captures(path)?.expand(&braced(target), &mut out);
            Some(if out.starts_with('/') { out } else { format!("/{out}") })
        };
        // The groups keep the client's encoding, unless the pattern matches only the decoded path.
        expand(path).or_else(|| Some(path::encode(expand(&path::of_rule(path))?.as_bytes())))
    }
}

/// The rule that applies to a request.
#[derive(Clone, Copy)]
pub(super) enum Selected<'a> {
    Gateway(&'a CompiledRule),
    Ingress(&'a Route),
    None,
}

impl PartialEq for Selected<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (*self, *other) {
            (Self::Gateway(one), Self::Gateway(other)) => std::ptr::eq(one, other),
            (Self::Ingress(one), Self::Ingress(other)) => std::ptr::eq(one, other),
            _ => matches!((self, other), (Self::None, Self::None)),
        }
    }
}

/// Adds braces: `$1a` means the first group and an `a` here, but the regex library reads it as a group named `1a`.
fn braced(target: &str) -> String {
    let mut out = String::with_capacity(target.len() + 4);
    let mut rest = target.chars().peekable();
    while let Some(c) = rest.next() {
        match rest.peek() {
            Some(digit) if c == '$' && digit.is_ascii_digit() => {
                out.push_str(&format!("${{{digit}}}"));
                rest.next();
            }
            _ if c == '$' => out.push_str("$$"),
            _ => out.push(c),
        }
    }
    out
}

/// How exactly a rule names a request's host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HostMatch {
    Any,
    Wildcard,
    Name,
}

/// The routing table: the rules and certificates of all ingresses and gateways, by host.
#[derive(Debug, Default)]
pub struct Routes {
    /// By host name; a wildcard begins with `*.`; the empty name means any host.
    hosts: HashMap<String, Host>,
    /// The secrets with certificates, by host in the same form.
    certificates: HashMap<String, ObjectKey>,
    /// For each host of an ingress's rules, the ingress's first secret: it may cover a host that it does not list.
    unlisted: HashMap<String, ObjectKey>,
    /// The thumbprints of the ACME accounts that are proving their control of a host at the moment, by host.
    thumbprints: HashMap<String, String>,
    /// Pairs of a secret and an ingress that names it.
    users: Vec<(ObjectKey, ObjectKey)>,
    /// The certificate for all hosts that have none of their own.
    rest: Option<ObjectKey>,
    /// The rules of the Gateway API; they take precedence over those of ingresses.
    pub(super) gateways: Gateways,
    /// Errors to report to users: the ingress, and a message.
    pub errors: Vec<(ObjectKey, String)>,
}

/// While an ingress has this annotation, nodes respond to ACME's HTTP challenges for its hosts with the account of that thumbprint.
pub const ACME_THUMBPRINT: &str = "sampan.dev/acme-thumbprint";

/// The class that an ingress names.
fn class(ingress: &Ingress) -> Option<&str> {
    let field = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_ref());
    let annotation = || ingress.metadata.annotations.as_ref()?.get(CLASS_ANNOTATION);
    field.or_else(annotation).map(String::as_str)
}

/// The ingresses that this cluster's nodes serve, the oldest first: it wins if two have the same rule.
fn served<'a>(ingresses: &'a [Arc<Ingress>], classes: &[Class]) -> Vec<&'a Ingress> {
    let ours = ingresses.iter().map(|ingress| &**ingress);
    let mut ours: Vec<&Ingress> = ours.filter(|ingress| is_served(class(ingress), classes)).collect();
    ours.sort_by_cached_key(|ingress| {
        let meta = &ingress.metadata;
        (meta.creation_timestamp.as_ref().map(|time| time.0), meta.namespace.clone(), meta.name.clone())
    });
    ours
}

impl Routes {
    /// Builds the table from all ingresses of the cluster.
    pub fn new(ingresses: &[Arc<Ingress>], classes: &[Class]) -> Self {
        let ingresses = served(ingresses, classes);
        let (hosts, errors) = table::hosts(&ingresses);
        let mut routes = Self { hosts, errors, ..Self::default() };
        for ingress in ingresses {
            routes.add_certificates(ingress);
        }
        routes
    }

    /// Adds the rules and certificates of gateways.
    pub(super) fn with_gateways(mut self, table: Table) -> Self {
        for Certificate { host, namespace, secret, .. } in &table.certificates {
            let secret = ObjectKey::new(namespace.as_str(), secret.as_str());
            if host.is_empty() {
                self.rest.get_or_insert(secret);
            } else {
                self.certificates.entry(host.clone()).or_insert(secret);
            }
        }
        self.gateways = Gateways::new(table);
        self
    }

    /// Whether there is nothing to serve.
    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.gateways.is_empty()
    }

    fn add_certificates(&mut self, ingress: &Ingress) {
        let Some(spec) = &ingress.spec else { return };
        let key = ObjectKey::of(ingress);
        let hosts: Vec<String> = spec.rules.iter().flatten().map(table::host_of).collect();
        let thumbprint = ingress.metadata.annotations.as_ref().and_then(|all| all.get(ACME_THUMBPRINT));
        for tls in spec.tls.iter().flatten() {
            let Some(secret) = tls.secret_name.as_ref().filter(|name| !name.is_empty()) else { continue };
            let secret = ObjectKey::new(key.namespace.clone(), secret.as_str());
            for host in tls.hosts.as_ref().filter(|named| !named.is_empty()).unwrap_or(&hosts) {
                self.certificates.entry(host.to_ascii_lowercase()).or_insert_with(|| secret.clone());
                if let Some(thumbprint) = thumbprint {
                    self.thumbprints.entry(host.to_ascii_lowercase()).or_insert_with(|| thumbprint.clone());
                }
            }
            for host in &hosts {
                self.unlisted.entry(host.clone()).or_insert_with(|| secret.clone());
            }
            self.users.push((secret, key.clone()));
        }
    }

    /// Selects the rule for a request by its normalised path; `None` if the path is invalid. The request keeps its own
    /// path only if no backend can take that for the path of another rule.
    pub(super) fn select(&self, parts: &mut request::Parts, host: &str, tls: bool) -> Option<Selected<'_>> {
        let select = |path: &str| match self.gateways.find(parts, path, host, tls) {
            Some(rule) => Selected::Gateway(rule),
            None => self.find(host, path).map_or(Selected::None, Selected::Ingress),
        };
        let as_sent = select(parts.uri.path());
        if path::is_normal(parts.uri.path()) {
            return Some(as_sent);
        }
        let normalized = Normalized::of(parts.uri.path())?;
        let selected = select(&normalized.decoded());
        if normalized.had_dot_segments || selected != as_sent {
            let query = parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            let mut uri = std::mem::take(&mut parts.uri).into_parts();
            uri.path_and_query = Some((normalized.encoded() + &query).parse().ok()?);
            parts.uri = uri.try_into().ok()?;
        }
        Some(selected)
    }

    /// The rule of an ingress for a normalised path. `host` is without port, in lower case.
    pub fn find(&self, host: &str, path: &str) -> Option<&Route> {
        self.host(host)?.1.find(path)
    }

    /// The rules for a host, and how exactly they name it.
    fn host(&self, name: &str) -> Option<(HostMatch, &Host)> {
        let any = || Some((HostMatch::Any, self.hosts.get("")?));
        let exactness = if self.hosts.contains_key(name) { HostMatch::Name } else { HostMatch::Wildcard };
        look_up(&self.hosts, name).map(|host| (exactness, host)).or_else(any)
    }

    /// The rules of ingresses whose restrictions apply to a request, the selected one included. A gateway's rule takes
    /// precedence, but lifts no restriction of a rule that is more specific.
    pub(super) fn restrictions(&self, selected: Selected<'_>, host: &str, path: &str) -> Vec<&Route> {
        let Some((exactness, host)) = self.host(host) else { return Vec::new() };
        let applies = |own: &Extent| {
            let Selected::Gateway(rule) = selected else { return true };
            let (by_host, by_path) = rule.extent();
            let (own, other) = ((exactness, own.literal), (by_host, by_path.literal));
            own.0 >= other.0 && own.1 >= other.1 && own != other
        };
        host.restrictions(path)
            .into_iter()
            .filter(|(extent, _)| applies(extent))
            .map(|(_, route)| route)
            .collect()
    }

    /// The response to a request, if that is an HTTP challenge of ACME for a certificate that is being ordered.
    pub(super) fn acme_response(&self, host: &str, path: &str) -> Option<String> {
        let token = path.strip_prefix("/.well-known/acme-challenge/")?;
        let is_token = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        let thumbprint = self.thumbprints.get(host)?;
        is_token.then(|| format!("{token}.{thumbprint}"))
    }

    /// Whether a host is meant to be served over TLS, be it with a self-signed certificate.
    pub(super) fn has_tls(&self, host: &str) -> bool {
        self.certificate(host).is_some() || self.host(host).is_some_and(|(_, host)| host.has_tls)
    }

    /// The secret with a host's certificate.
    pub fn certificate(&self, host: &str) -> Option<&ObjectKey> {
        look_up(&self.certificates, host)
    }

    /// The secret with the certificate for TLS connections to a host: the host's own, else the one for all other
    /// hosts, else one of its ingress.
    pub(super) fn served_certificate(&self, host: &str) -> Option<&ObjectKey> {
        self.certificate(host).or(self.rest.as_ref()).or_else(|| look_up(&self.unlisted, host))
    }

    /// The ingresses that name a secret.
    pub fn users(&self, secret: &ObjectKey) -> impl Iterator<Item = &ObjectKey> {
        self.users.iter().filter(move |(named, _)| named == secret).map(|(_, ingress)| ingress)
    }

    /// The secrets with certificates.
    pub fn secrets(&self) -> impl Iterator<Item = &ObjectKey> {
        self.certificates.values().chain(&self.rest).chain(self.unlisted.values())
    }
}

/// The entry for a host: under its name, else under the wildcard for its first label.
fn look_up<'a, T>(hosts: &'a HashMap<String, T>, host: &str) -> Option<&'a T> {
    hosts.get(host).filter(|_| !host.is_empty()).or_else(|| {
        let (_, rest) = host.split_once('.')?;
        hosts.get(&format!("*.{rest}"))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn path(path: &str, kind: &str, service: &str) -> Value {
        json!({"path": path, "pathType": kind, "backend": {"service": {"name": service, "port": {"number": 80}}}})
    }

    fn ingress(name: &str, annotations: Value, spec: Value) -> Arc<Ingress> {
        let object =
            json!({"metadata": {"namespace": "ns", "name": name, "annotations": annotations}, "spec": spec});
        Arc::new(serde_json::from_value(object).unwrap())
    }

    fn rules(hosts: &[(&str, Vec<Value>)]) -> Value {
        let rule = |(host, paths): &(&str, Vec<Value>)| json!({"host": host, "http": {"paths": paths}});
        json!({"rules": hosts.iter().map(rule).collect::<Vec<_>>()})
    }

    fn found(routes: &Routes, host: &str, path: &str) -> String {
        match routes.find(host, path).map(|route| &route.backend) {
            Some(Backend::Service(key, _)) => key.name.clone(),
            Some(Backend::Object) => "an object".to_owned(),
            None => String::new(),
        }
    }

    /// The table of Kubernetes' documentation: kind, rules' paths, request's path, whether it matches.
    #[test]
    fn paths_match_as_kubernetes_says() {
        for (kind, paths, asked, expected) in [
            ("Prefix", vec!["/"], "/any/path", "/"),
            ("Exact", vec!["/foo"], "/foo", "/foo"),
            ("Exact", vec!["/foo"], "/bar", ""),
            ("Exact", vec!["/foo"], "/foo/", ""),
            ("Exact", vec!["/foo/"], "/foo", ""),
            ("Prefix", vec!["/foo"], "/foo", "/foo"),
            ("Prefix", vec!["/foo"], "/foo/", "/foo"),
            ("Prefix", vec!["/foo/"], "/foo", "/foo/"),
            ("Prefix", vec!["/foo/"], "/foo/", "/foo/"),
            ("Prefix", vec!["/aaa/bb"], "/aaa/bbb", ""),
            ("Prefix", vec!["/aaa/bbb"], "/aaa/bbb", "/aaa/bbb"),
            ("Prefix", vec!["/aaa/bbb/"], "/aaa/bbb", "/aaa/bbb/"),
            ("Prefix", vec!["/aaa/bbb"], "/aaa/bbb/", "/aaa/bbb"),
            ("Prefix", vec!["/aaa/bbb"], "/aaa/bbb/ccc", "/aaa/bbb"),
            ("Prefix", vec!["/aaa/bbb"], "/aaa/bbbxyz", ""),
            ("Prefix", vec!["/", "/aaa"], "/aaa/ccc", "/aaa"),
            ("Prefix", vec!["/", "/aaa", "/aaa/bbb"], "/aaa/bbb", "/aaa/bbb"),
            ("Prefix", vec!["/", "/aaa", "/aaa/bbb"], "/ccc", "/"),
            ("Prefix", vec!["/aaa"], "/ccc", ""),
            ("ImplementationSpecific", vec!["/aaa"], "/aaa/b", "/aaa"),
            ("ImplementationSpecific", vec!["/", "/aaa"], "/aaa.php", "/aaa"),
            ("ImplementationSpecific", vec!["/", "/aaa"], "/AAA", "/"),
            ("ImplementationSpecific", vec!["/", "/aaa/"], "/aaa", "/aaa/"),
        ] {
            let all = paths.iter().map(|one| path(one, kind, one)).collect();
            let routes = Routes::new(&[ingress("i", json!({}), rules(&[("a.b", all)]))], &[]);
            assert_eq!(found(&routes, "a.b", asked), expected, "{kind} {paths:?} {asked}");
        }
        let both = vec![path("/foo", "Prefix", "prefix"), path("/foo", "Exact", "exact")];
        let routes = Routes::new(&[ingress("i", json!({}), rules(&[("a.b", both)]))], &[]);
        assert_eq!(found(&routes, "a.b", "/foo"), "exact");
    }

    #[test]
    fn a_host_matches_by_name_then_by_wildcard_then_the_rule_for_any_host() {
        let at = |service: &str| vec![path("/a", "Prefix", service)];
        let one =
            ingress("i", json!({}), rules(&[("x.b.c", at("x")), ("*.b.c", at("wild")), ("", at("any"))]));
        let rest = json!({"defaultBackend": {"service": {"name": "rest", "port": {"name": "http"}}}});
        let routes = Routes::new(&[one, ingress("j", json!({}), rest)], &[]);
        for (host, path, expected) in [
            ("x.b.c", "/a", "x"),
            ("y.b.c", "/a", "wild"),
            ("z.y.b.c", "/a", "any"),
            ("b.c", "/a", "any"),
            ("", "/a", "any"),
            ("x.b.c", "/other", ""),
            ("b.c", "/other", "rest"),
        ] {
            assert_eq!(found(&routes, host, path), expected, "{host} {path}");
        }
        assert!(Routes::new(&[], &[]).is_empty());
    }

    #[test]
    fn an_ingress_default_backend_is_only_for_its_own_hosts() {
        let with_default = |host: &str, service: &str| {
            let mut spec = rules(&[(host, vec![path("/a", "Prefix", "a")])]);
            spec["defaultBackend"] = json!({"service": {"name": service, "port": {"number": 80}}});
            spec
        };
        let routes = Routes::new(
            &[
                ingress("i", json!({}), with_default("i.b", "i")),
                ingress("j", json!({}), with_default("j.b", "j")),
            ],
            &[],
        );
        assert_eq!(found(&routes, "i.b", "/"), "i");
        assert_eq!(found(&routes, "j.b", "/"), "j");
        assert_eq!(found(&routes, "k.b", "/"), "");
    }

    #[test]
    fn paths_are_rewritten_with_the_groups_of_the_rule() {
        for (rule, target, asked, expected) in [
            ("/api", "/", "/api/users", "/"),
            ("/api(/|$)(.*)", "/$2", "/api/users/1", "/users/1"),
            ("/api(/|$)(.*)", "/$2", "/api", "/"),
            ("/api/(.*)", "/v1$1x", "/api/a", "/v1ax"),
            ("/API/(.*)", "$1", "/api/a", "/a"),
        ] {
            let annotations = json!({"nginx.ingress.kubernetes.io/rewrite-target": target});
            let spec = rules(&[("a.b", vec![path(rule, "ImplementationSpecific", "s")])]);
            let routes = Routes::new(&[ingress("i", annotations, spec)], &[]);
            let route = routes.find("a.b", asked).unwrap();
            assert_eq!(route.rewritten(asked).as_deref(), Some(expected), "{rule} {target} {asked}");
        }
    }

    #[test]
    fn an_invalid_rule_is_reported_and_affects_no_other() {
        let annotations = json!({"nginx.ingress.kubernetes.io/use-regex": "true"});
        let paths = vec![path("/a(", "Prefix", "broken"), path("/b", "Prefix", "b")];
        let routes = Routes::new(&[ingress("i", annotations, rules(&[("a.b", paths)]))], &[]);
        assert_eq!(found(&routes, "a.b", "/b"), "b");
        assert_eq!(
            routes.errors,
            [(ObjectKey::new("ns", "i"), "invalid regular expression \"/a(\"".to_owned())]
        );
    }

    #[test]
    fn certificates_are_found_by_host() {
        let mut spec = rules(&[("a.b", vec![]), ("c.b", vec![])]);
        spec["tls"] =
            json!([{"hosts": ["*.b"], "secretName": "wild"}, {"secretName": "own"}, {"hosts": ["d.e"]}]);
        let routes = Routes::new(&[ingress("i", json!({}), spec)], &[]);
        for (host, secret) in [("a.b", Some("own")), ("x.b", Some("wild")), ("d.e", None), ("", None)] {
            assert_eq!(routes.certificate(host).map(|key| key.name.as_str()), secret, "{host}");
        }
    }

    #[test]
    fn only_ingresses_of_our_classes_are_served() {
        let spec = |class: &str| {
            let mut spec = rules(&[("a.b", vec![path("/", "Prefix", class)])]);
            spec["ingressClassName"] = json!(class);
            spec
        };
        let annotated = ingress(
            "k",
            json!({CLASS_ANNOTATION: "other"}),
            rules(&[("c.d", vec![path("/", "Prefix", "k")])]),
        );
        let all =
            [ingress("i", json!({}), spec("other")), ingress("j", json!({}), spec("sampan")), annotated];
        let routes = Routes::new(&all, &[]);
        assert_eq!(found(&routes, "a.b", "/"), "sampan");
        assert_eq!(found(&routes, "c.d", "/"), "");
    }
}
