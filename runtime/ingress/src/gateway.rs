//! Rules of the Gateway API, as the controller publishes them ([`sampan_api::gateway`]): which rule applies to a
//! request, and how it changes the request and the response. Pure; the random number for the choice of a backend is
//! an argument.

use std::sync::Arc;
use std::time::Duration;

use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::request;
use regex::{Regex, RegexBuilder};
use sampan_api::gateway::{Headers, Match, NewPath, Path, Rule, Table, host_matches};
use sampan_client::ObjectKey;
use sampan_network::service::PortRef;

use super::backend_tls::BackendTlsCache;
use super::headers::{is_hop_by_hop, remove_lookalikes};
use super::host::Extent;
use super::path;
use super::routes::{Backend, HostMatch, Matcher, PATTERN_SIZE, Route};
use super::settings::{BackendProtocol, Settings};

/// All rules, the most specific first.
#[derive(Debug, Default)]
pub(super) struct Gateways(Vec<CompiledRule>);

/// A rule with its expressions compiled.
#[derive(Debug)]
pub(super) struct CompiledRule {
    rule: Rule,
    path: Matcher,
    headers: Vec<FieldMatch>,
    parameters: Vec<FieldMatch>,
    /// The backends with their weights. Requests for a backend that is `None` fail.
    backends: Vec<(u32, Option<Route>)>,
    /// The route object that the rule comes from.
    pub(super) route: ObjectKey,
}

#[derive(Debug)]
struct FieldMatch {
    name: String,
    value: Value,
}

#[derive(Debug)]
enum Value {
    Exact(String),
    Pattern(Regex),
}

impl FieldMatch {
    fn new(wanted: &Match) -> Option<Self> {
        let value = if wanted.pattern {
            Value::Pattern(pattern(&wanted.value)?)
        } else {
            Value::Exact(wanted.value.clone())
        };
        Some(Self { name: wanted.name.clone(), value })
    }

    fn is(&self, value: &str) -> bool {
        match &self.value {
            Value::Exact(text) => text == value,
            Value::Pattern(pattern) => pattern.is_match(value),
        }
    }
}

/// Compiles a regular expression that must match the whole string.
fn pattern(text: &str) -> Option<Regex> {
    RegexBuilder::new(&format!("^(?:{text})$"))
        .dot_matches_new_line(true)
        .size_limit(PATTERN_SIZE)
        .build()
        .ok()
}

impl Gateways {
    pub(super) fn new(table: Table) -> Self {
        let mut tls = BackendTlsCache::new(table.ca_bundles);
        Self(table.rules.into_iter().filter_map(|rule| CompiledRule::new(rule, &mut tls)).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The rule that applies to a request with this normalised path; `host` is in lower case and has no port.
    pub(super) fn find(
        &self,
        parts: &request::Parts,
        path: &str,
        host: &str,
        tls: bool,
    ) -> Option<&CompiledRule> {
        self.0.iter().find(|compiled| compiled.rule.tls == tls && compiled.is_for(parts, path, host))
    }
}

impl CompiledRule {
    /// `None` if one of the rule's regular expressions is invalid: such a rule matches no request. A rule that refuses all
    /// its requests matches more of them instead.
    fn new(rule: Rule, cache: &mut BackendTlsCache) -> Option<Self> {
        let refuses = rule.backends.is_empty() && rule.redirect.is_none();
        let path = match &rule.path {
            Path::Exact(path) => Matcher::Exact(path::of_rule(path)),
            Path::Prefix(path) => Matcher::prefix(path),
            Path::Pattern(text) => pattern(text)
                .map(Matcher::Pattern)
                .or_else(|| refuses.then(|| Matcher::literal_start(text)))?,
        };
        let all = |wanted: &[Match]| {
            wanted
                .iter()
                .map(FieldMatch::new)
                .filter(|one| one.is_some() || !refuses)
                .collect::<Option<Vec<_>>>()
        };
        let (headers, parameters) = (all(&rule.headers)?, all(&rule.parameters)?);
        let route = ObjectKey::new(rule.namespace.as_str(), rule.route.as_str());
        let (matcher, rewrite) = rewriting(&rule, &path);
        let mut settings =
            Settings { rewrite, host: rule.changes.host.clone(), to_tls: false, ..Settings::default() };
        if let Some(limit) = rule.timeout {
            settings.read = Duration::from_millis(limit);
        }
        let settings = Arc::new(settings);
        let backends = rule.backends.iter().map(|backend| {
            let (name, settings) = match &backend.tls {
                None => (&backend.service, Some(Arc::clone(&settings))),
                Some(tls) => {
                    let backend_protocol = BackendProtocol::Https;
                    let with = |tls| Settings {
                        backend_protocol,
                        backend_tls: Some(tls),
                        ..Settings::clone(&settings)
                    };
                    (&tls.service, cache.get(&tls.validation).map(with).map(Arc::new))
                }
            };
            let service = ObjectKey::new(backend.namespace.as_str(), name.as_str());
            let to = settings.filter(|_| !name.is_empty()).map(|settings| Route {
                matcher: matcher.clone(),
                backend: Backend::Service(service, PortRef::Number(backend.port)),
                settings,
                ingress: route.clone(),
                canary: None,
            });
            (backend.weight, to)
        });
        let backends = backends.collect();
        Some(Self { path, headers, parameters, backends, route, rule })
    }

    /// How much of a request's host and path the rule names.
    pub(super) fn extent(&self) -> (HostMatch, Extent) {
        let host = match self.rule.host.as_bytes() {
            [] => HostMatch::Any,
            [b'*', ..] => HostMatch::Wildcard,
            _ => HostMatch::Name,
        };
        match &self.rule.path {
            Path::Exact(path) | Path::Prefix(path) => (host, Extent::of_path(path)),
            Path::Pattern(pattern) => (host, Extent::of_pattern(pattern)),
        }
    }

    fn is_for(&self, parts: &request::Parts, path: &str, host: &str) -> bool {
        let has_header = |wanted: &FieldMatch| {
            let held = parts.headers.get(wanted.name.as_str());
            held.and_then(|held| held.to_str().ok()).is_some_and(|held| wanted.is(held))
        };
        let query = parts.uri.query().unwrap_or_default();
        let has_parameter = |wanted: &FieldMatch| {
            let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
            // If a parameter is there several times, only the first one is compared.
            pairs.find(|(name, _)| *name == wanted.name).is_some_and(|(_, value)| wanted.is(value))
        };
        host_matches(&self.rule.host, host)
            && self.path.matches(path)
            && self.rule.method.as_ref().is_none_or(|method| parts.method.as_str() == method)
            && self.headers.iter().all(has_header)
            && self.parameters.iter().all(has_parameter)
    }

    /// The backend for a request, chosen by weight; `random` is a random number.
    pub(super) fn backend(&self, random: u32) -> Option<&Route> {
        let total: u32 = self.backends.iter().map(|(weight, _)| *weight).fold(0, u32::saturating_add);
        let mut left = random.checked_rem(total)?;
        for (weight, route) in &self.backends {
            match left.checked_sub(*weight) {
                Some(rest) => left = rest,
                None => return route.as_ref(),
            }
        }
        None
    }

    /// The status and the URL of the redirect, if the rule has one.
    pub(super) fn redirect(&self, parts: &request::Parts, written: &str, tls: bool) -> Option<(u16, String)> {
        let redirect = self.rule.redirect.as_ref()?;
        let came = if tls { "https" } else { "http" };
        let scheme = redirect.scheme.as_deref().unwrap_or(came);
        let (host, port) = match written.rsplit_once(':') {
            Some((host, port)) => (host, port.parse::<u16>().ok()),
            None => (written, None),
        };
        let host = redirect.host.as_deref().unwrap_or(host);
        // With another scheme, the port of the request does not apply.
        let port = redirect.port.or(port.filter(|_| redirect.scheme.is_none()));
        let usual = if scheme == "https" { 443 } else { 80 };
        let port = port.filter(|port| *port != usual).map(|port| format!(":{port}")).unwrap_or_default();
        let path = redirect.path.as_ref().map(|path| self.replaced(path, parts.uri.path()));
        let path = path.unwrap_or_else(|| parts.uri.path().to_owned());
        let query = parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        Some((redirect.status, format!("{scheme}://{host}{port}{path}{query}")))
    }

    fn replaced(&self, new: &NewPath, path: &str) -> String {
        match new {
            NewPath::Whole(whole) => whole.clone(),
            NewPath::Prefix(prefix) => {
                let Matcher::Prefix(old) = &self.path else { return path.to_owned() };
                let rest = path
                    .strip_prefix(old.as_str())
                    .or_else(|| path.strip_prefix(&path::encode(old.as_bytes())))
                    .unwrap_or(path);
                let joined = format!("{}{rest}", prefix.trim_end_matches('/'));
                if joined.starts_with('/') { joined } else { format!("/{joined}") }
            }
        }
    }

    /// Changes the headers of the request to the backend.
    pub(super) fn change_request(&self, headers: &mut HeaderMap) {
        let changes = &self.rule.changes.request;
        let replaced = || changes.set.iter().map(|(name, _)| name).chain(&changes.remove);
        remove_lookalikes(headers, |name| replaced().any(|own| own.eq_ignore_ascii_case(name)));
        change(headers, changes);
    }

    /// Changes the headers of the response to the client.
    pub(super) fn change_response(&self, headers: &mut HeaderMap) {
        change(headers, &self.rule.changes.answer);
    }
}

/// How the path of the request to the backend is made: the matcher for the client's path, and its replacement.
fn rewriting(rule: &Rule, path: &Matcher) -> (Matcher, Option<String>) {
    match (&rule.changes.path, path) {
        (Some(NewPath::Whole(whole)), _) => (Matcher::Prefix(String::new()), Some(whole.clone())),
        (Some(NewPath::Prefix(new)), Matcher::Prefix(old)) => {
            let rest = Regex::new(&format!("^{}(.*)$", regex::escape(old)));
            let new = format!("{}$1", new.trim_end_matches('/'));
            rest.map_or((path.clone(), None), |rest| (Matcher::Pattern(rest), Some(new)))
        }
        _ => (path.clone(), None),
    }
}

fn change(headers: &mut HeaderMap, changes: &Headers) {
    // The proxy itself sets the host and the headers of a connection.
    let is_free = |name: &&String| !name.eq_ignore_ascii_case("host") && !is_hop_by_hop(name);
    let pair = |(name, value): &(String, String)| {
        let name = Some(name).filter(is_free)?.parse::<HeaderName>().ok()?;
        let value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
        Some((name, value))
    };
    for (name, value) in changes.set.iter().filter_map(pair) {
        headers.insert(name, value);
    }
    for (name, value) in changes.add.iter().filter_map(pair) {
        headers.append(name, value);
    }
    for name in changes.remove.iter().filter(is_free) {
        headers.remove(name.as_str());
    }
}

#[cfg(test)]
mod tests {
    use http::Request;
    use serde_json::json;

    use super::*;

    fn compiled(rule: serde_json::Value) -> CompiledRule {
        let mut whole =
            json!({"namespace": "ns", "route": "r", "tls": false, "host": "", "path": {"Prefix": "/"}});
        for (name, value) in rule.as_object().unwrap() {
            whole[name] = value.clone();
        }
        CompiledRule::new(serde_json::from_value(whole).unwrap(), &mut BackendTlsCache::default()).unwrap()
    }

    fn parts(method: &str, uri: &str, headers: &[(&str, &str)]) -> request::Parts {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn a_rule_is_for_requests_that_have_all_it_names() {
        let rule = compiled(json!({"host": "*.b", "path": {"Prefix": "/a/"}, "method": "GET",
            "headers": [{"name": "X-One", "value": "1"}, {"name": "two", "value": "2+", "pattern": true}],
            "parameters": [{"name": "p", "value": "q"}]}));
        let good = [("x-one", "1"), ("two", "222")];
        for (method, uri, headers, host, is_for) in [
            ("GET", "/a/c?p=q", &good[..], "a.b", true),
            ("GET", "/a?x=1&p=q", &good[..], "z.a.b", true),
            ("GET", "/a?p=q", &good[..], "b", false),
            ("POST", "/a?p=q", &good[..], "a.b", false),
            ("GET", "/ab?p=q", &good[..], "a.b", false),
            ("GET", "/a?p=x&p=q", &good[..], "a.b", false),
            ("GET", "/a?p=q", &good[..1], "a.b", false),
        ] {
            let parts = parts(method, uri, headers);
            assert_eq!(rule.is_for(&parts, parts.uri.path(), host), is_for, "{method} {uri} {host}");
        }
    }

    #[test]
    fn backends_get_their_share() {
        let backend = |name: &str, weight: u32| json!({"namespace": "ns", "service": name, "port": 80, "weight": weight});
        let rule = compiled(json!({"backends": [backend("a", 2), backend("", 1), backend("b", 0)]}));
        let names: Vec<_> = (0..4)
            .map(|random| match rule.backend(random).map(|route| &route.backend) {
                Some(Backend::Service(key, _)) => key.name.clone(),
                _ => "none".to_owned(),
            })
            .collect();
        assert_eq!(names, ["a", "a", "none", "a"]);
        assert!(compiled(json!({})).backend(1).is_none());
    }

    #[test]
    fn a_header_that_is_set_replaces_the_clients_whatever_its_characters() {
        let mut request = parts("GET", "/", &[("x-site", "forged")]);
        let changes = serde_json::from_value(json!({"set": [["x-site", "Zürich"]]})).unwrap();
        change(&mut request.headers, &changes);
        assert_eq!(request.headers["x-site"].as_bytes(), "Zürich".as_bytes());
    }

    #[test]
    fn paths_are_replaced() {
        let rule = compiled(json!({"path": {"Prefix": "/old"}, "changes": {"path": {"Prefix": "/new/"}},
            "redirect": {"path": {"Prefix": "/"}, "scheme": "https", "status": 301},
            "backends": [{"namespace": "ns", "service": "a", "port": 80, "weight": 1}]}));
        let route = rule.backend(0).unwrap();
        for (path, rewritten, redirected) in
            [("/old", "/new", "https://a.b/"), ("/old/x", "/new/x", "https://a.b/x")]
        {
            assert_eq!(route.rewritten(path).as_deref(), Some(rewritten));
            let parts = parts("GET", path, &[]);
            assert_eq!(rule.redirect(&parts, "a.b:8080", false), Some((301, redirected.to_owned())));
        }
    }

    #[test]
    fn headers_are_changed() {
        let rule = compiled(json!({"changes": {"request":
            {"set": [["a", "1"]], "add": [["b", "2"]], "remove": ["c"]}}}));
        let mut headers = parts("GET", "/", &[("a", "0"), ("b", "1"), ("c", "3")]).headers;
        rule.change_request(&mut headers);
        let shown: Vec<_> =
            headers.iter().map(|(name, value)| format!("{name}={}", value.to_str().unwrap())).collect();
        assert_eq!(shown, ["a=1", "b=1", "b=2"]);
    }
}
