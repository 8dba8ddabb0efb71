//! All combinations of a restricted rule, the rule beside it, a path and a client, against a model of what Kubernetes and
//! ingress-nginx promise; and the same for hosts, TLS and canaries.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Value, json};

use super::access::{Decision, Https, Query, decide};
use super::routes::{Backend, Route, Routes, Selected};

const FRIEND: &str = "203.0.113.1";
const STRANGER: &str = "198.51.100.1";
const TYPES: [&str; 3] = ["Exact", "Prefix", "ImplementationSpecific"];

type Annotations = &'static [(&'static str, &'static str)];
const ALLOWLIST: Annotations = &[("allowlist-source-range", "203.0.113.0/24")];
const DENYLIST: Annotations = &[("denylist-source-range", "198.51.100.0/24")];
const REGEX: Annotations = &[("use-regex", "true")];
const REWRITE: Annotations = &[("rewrite-target", "/$1")];

fn to(service: &str) -> Value {
    json!({"service": {"name": service, "port": {"number": 80}}})
}

/// An ingress. Those with smaller names count as older.
fn ingress(name: &str, annotations: &[(&str, &str)], spec: &Value) -> Arc<Ingress> {
    let annotations: Value = annotations
        .iter()
        .map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), *value))
        .collect();
    let object =
        json!({"metadata": {"namespace": "ns", "name": name, "annotations": annotations}, "spec": spec});
    Arc::new(serde_json::from_value(object).unwrap())
}

fn spec(host: &str, path: &str, kind: &str, service: &str) -> Value {
    json!({"rules": [{"host": host, "http": {"paths": [{"path": path, "pathType": kind, "backend": to(service)}]}}]})
}

/// The product's result for a URL: the name of a service, a status, or a redirect's target.
fn outcome(routes: &Routes, url: &str, client: &str, https: Https) -> String {
    let mut parts = http::Request::get(url).header("x-new", "always").body(()).unwrap().into_parts().0;
    let (host, tls) = (parts.uri.host().unwrap().to_owned(), url.starts_with("https"));
    let selected = routes.select(&mut parts, &host, tls).unwrap();
    let query = Query { parts: &parts, host: &host, client: client.parse().unwrap(), tls, https };
    let service = |route: &Route| match &route.backend {
        Backend::Service(key, _) => key.name.clone(),
        Backend::Object => "503".to_owned(),
    };
    match (selected, decide(routes, selected, &query, || 50)) {
        (Selected::None, _) => "404".to_owned(),
        (_, Decision::Refuse(status)) => status.as_str().to_owned(),
        (_, Decision::Redirect(_, to)) => to,
        (_, Decision::Canary(route)) | (Selected::Ingress(route), Decision::Serve) => service(route),
        (Selected::Gateway(_), Decision::Serve) => "gateway".to_owned(),
    }
}

fn get(routes: &Routes, url: &str, client: &str) -> String {
    outcome(routes, url, client, Https::At(443))
}

/// A rule for the model.
#[derive(Clone, Copy, Debug)]
struct Rule {
    service: &'static str,
    path: &'static str,
    kind: &'static str,
    annotations: Annotations,
}

impl Rule {
    fn is_regex(&self) -> bool {
        self.annotations == REGEX || self.annotations == REWRITE
    }

    fn matches_as_regex(&self, path: &str) -> bool {
        regex_of(self.path).is_match(path)
    }

    /// By the Ingress API's definitions.
    fn matches_in_kubernetes(&self, path: &str) -> bool {
        let elements = |path: &str| {
            path.split('/').filter(|part| !part.is_empty()).map(str::to_owned).collect::<Vec<_>>()
        };
        if self.kind == "Exact" {
            path == self.path
        } else {
            elements(path).starts_with(&elements(self.path))
        }
    }

    /// By the `location` that ingress-nginx writes.
    fn matches_in_nginx(&self, path: &str, has_regex: bool) -> bool {
        match self.kind {
            _ if has_regex => self.matches_as_regex(path),
            "ImplementationSpecific" => path.starts_with(self.path),
            _ => self.matches_in_kubernetes(path),
        }
    }
}

fn regex_of(path: &'static str) -> Arc<regex::Regex> {
    static COMPILED: parking_lot::Mutex<Vec<(&str, Arc<regex::Regex>)>> = parking_lot::Mutex::new(Vec::new());
    let mut compiled = COMPILED.lock();
    if compiled.iter().all(|(text, _)| *text != path) {
        compiled.push((path, Arc::new(regex::Regex::new(&format!("(?i)^{path}")).unwrap())));
    }
    compiled.iter().find(|(text, _)| *text == path).unwrap().1.clone()
}

/// The longest of the rules that match.
fn longest(rules: &[Rule], matches: impl Fn(&Rule) -> bool) -> &'static str {
    rules
        .iter()
        .filter(|rule| matches(rule))
        .max_by_key(|rule| rule.path.len())
        .map_or("404", |rule| rule.service)
}

/// The service that an allowed client gets, and whether other clients must be refused. `rules` begins with the restricted one.
fn model(rules: &[Rule; 2], path: &str) -> (&'static str, bool) {
    let has_regex = rules.iter().any(Rule::is_regex);
    let matches = |rule: &Rule| {
        if rule.kind == "ImplementationSpecific" || rule.is_regex() {
            rule.matches_in_nginx(path, has_regex)
        } else {
            rule.matches_in_kubernetes(path)
        }
    };
    let (service, in_nginx) =
        (longest(rules, matches), longest(rules, |rule| rule.matches_in_nginx(path, has_regex)));
    let lower = path.to_lowercase();
    let matches_in_any_case = match rules[0].kind {
        "ImplementationSpecific" => rules[0].matches_as_regex(path),
        _ => rules[0].matches_in_kubernetes(&lower),
    };
    let is_under_catch_all =
        rules[1].is_regex() && !rules[1].path.starts_with("/admin/op") && matches_in_any_case;
    (service, service != "404" && (service == "secret" || in_nginx == "secret" || is_under_catch_all))
}

#[test]
fn a_restricted_path_holds_beside_every_other_rule() {
    let open = |path, kind, annotations| Rule { service: "open", path, kind, annotations };
    let others = [
        open("/", "Prefix", &[]),
        open("/", "ImplementationSpecific", &[]),
        open("/(.*)", "ImplementationSpecific", REWRITE),
        open("/()(.*)", "ImplementationSpecific", REWRITE),
        open("/([a-z].*)", "ImplementationSpecific", REWRITE),
        open("/admin(/|$)(.*)", "ImplementationSpecific", REWRITE),
        open("/somewhere-else|/.*", "ImplementationSpecific", REGEX),
        open("/.*", "ImplementationSpecific", REGEX),
        open("/", "Prefix", REGEX),
        open("/admin/open", "Prefix", &[]),
        open("/admin/open", "Exact", &[]),
        open("/admin/op[e]n", "ImplementationSpecific", REGEX),
        open(r"/.*\.png$", "ImplementationSpecific", REGEX),
    ];
    let paths = "/ /x /admin /admin/ /admin/x /admin.php /administrator /ADMIN /Admin/x /admin/open /admin/open/x \
        /admin/opener /admin/a.png /x/admin /api /api/x /API /API/x /apiary";
    let mut refused = 0;
    for (restricted, kind) in ["/admin", "/api"].into_iter().flat_map(|path| TYPES.map(|kind| (path, kind))) {
        for (other, (annotations, name)) in
            others.iter().flat_map(|other| [(ALLOWLIST, "a"), (DENYLIST, "z")].map(|rest| (*other, rest)))
        {
            let rules = [Rule { service: "secret", path: restricted, kind, annotations }, other];
            let object = |name, rule: &Rule| {
                ingress(name, rule.annotations, &spec("app", rule.path, rule.kind, rule.service))
            };
            let routes = Routes::new(&[object(name, &rules[0]), object("m", &other)], &[]);
            for path in paths.split_whitespace() {
                let (service, is_restricted) = model(&rules, path);
                refused += usize::from(is_restricted);
                let encoded = format!("/{}", path.replace('a', "%61"));
                for url in [path, &encoded].map(|path| format!("http://app{path}")) {
                    let found = [FRIEND, STRANGER].map(|client| get(&routes, &url, client));
                    assert_eq!(
                        found,
                        [service, if is_restricted { "403" } else { service }],
                        "{url} {rules:?}"
                    );
                }
            }
        }
    }
    assert!(refused > 300, "only {refused} requests were for restricted paths");
}

#[test]
fn a_default_backend_serves_the_hosts_of_its_own_ingress() {
    let hosts = ["own.b", "*.w", ""];
    for (own, annotations) in
        hosts.map(Some).into_iter().chain([None]).flat_map(|own| [(own, &[][..]), (own, ALLOWLIST)])
    {
        let mut first = own.map_or_else(|| json!({}), |host| spec(host, "/a", "Prefix", "a"));
        first["defaultBackend"] = to("default");
        let other = ingress("b", &[], &spec("other.b", "/a", "Prefix", "a"));
        let routes = Routes::new(&[ingress("a", annotations, &first), other], &[]);
        for host in ["own.b", "x.w", "other.b", "unknown"] {
            let is_own = match own {
                Some("own.b") => host == "own.b",
                Some("*.w") => host == "x.w",
                _ => host != "other.b",
            };
            let expected = if !is_own {
                "404"
            } else if annotations.is_empty() {
                "default"
            } else {
                "403"
            };
            assert_eq!(get(&routes, &format!("http://{host}/x"), STRANGER), expected, "{own:?} {host}");
        }
    }
}

#[test]
fn requests_are_redirected_to_https_as_in_ingress_nginx() {
    let sections = [
        json!([]),
        json!([{"hosts": ["app"], "secretName": "s"}]),
        json!([{"hosts": ["app"]}]),
        json!([{"secretName": "s"}]),
        json!([{"hosts": ["other"], "secretName": "s"}]),
    ];
    let settings: [Annotations; 3] = [&[], &[("ssl-redirect", "false")], &[("force-ssl-redirect", "True")]];
    for (tls, annotations) in sections.iter().flat_map(|tls| settings.map(|annotations| (tls, annotations))) {
        for path in ["/x", "/.well-known/acme-challenge/t"] {
            let mut first = spec("app", "/first", "Prefix", "first");
            first["tls"] = tls.clone();
            let all =
                [ingress("a", &[], &first), ingress("b", annotations, &spec("app", path, "Exact", "web"))];
            let routes = Routes::new(&all, &[]);
            for https in [Https::At(443), Https::At(8443), Https::Unavailable, Https::Off] {
                let by_default = annotations.is_empty() && *tls != json!([]) && https != Https::Off;
                let expected = match https {
                    _ if path != "/x" || !(by_default || annotations == settings[2]) => "web",
                    Https::At(8443) => "https://app:8443/x",
                    Https::Unavailable => "503",
                    _ => "https://app/x",
                };
                let found = ["http", "https"]
                    .map(|scheme| outcome(&routes, &format!("{scheme}://app{path}"), FRIEND, https));
                assert_eq!(found, [expected, "web"], "{tls} {annotations:?} {path} {https:?}");
            }
        }
    }
}

#[test]
fn a_canary_takes_only_its_share_of_a_main_rule_and_lifts_no_restriction() {
    let shares = [
        (("canary-weight", "50"), false),
        (("canary-weight", "51"), true),
        (("canary-by-header", "X-New"), true),
        (("canary-weight", "x"), false),
    ];
    for ((share, takes), name) in shares.into_iter().flat_map(|share| [(share, "a"), (share, "z")]) {
        for (of_main, of_canary) in [(&[][..], &[][..]), (ALLOWLIST, &[]), (&[], ALLOWLIST)] {
            for (path, kind) in [("/a", "Prefix"), ("/a", "Exact"), ("/a/b", "Prefix")] {
                let annotations = [&[("canary", "true"), share], of_canary].concat();
                let canary = ingress(name, &annotations, &spec("app", path, kind, "canary"));
                assert_eq!(
                    get(&Routes::new(std::slice::from_ref(&canary), &[]), "http://app/a/b", FRIEND),
                    "404"
                );
                let routes =
                    Routes::new(&[ingress("m", of_main, &spec("app", "/a", "Prefix", "main")), canary], &[]);
                let is_joined = (path, kind) == ("/a", "Prefix") && share.1 != "x";
                assert_eq!(routes.errors.is_empty(), is_joined, "{:?}", routes.errors);
                let service = if is_joined && takes { "canary" } else { "main" };
                let is_restricted = !of_main.is_empty() || (service == "canary" && !of_canary.is_empty());
                let found = [FRIEND, STRANGER].map(|client| get(&routes, "http://app/a/b", client));
                assert_eq!(
                    found,
                    [service, if is_restricted { "403" } else { service }],
                    "{annotations:?} {path} {kind}"
                );
            }
        }
    }
}

#[test]
fn a_canary_gets_the_path_that_its_main_rule_rewrites() {
    let rule = |service| spec("app", "/a/(.*)", "ImplementationSpecific", service);
    let all = [ingress("a", REWRITE, &rule("main")), ingress("b", &[("canary", "true")], &rule("canary"))];
    let routes = Routes::new(&all, &[]);
    let canary = routes.find("app", "/a/x").unwrap().canary.as_ref().unwrap();
    assert_eq!(canary.route.rewritten("/a/x").as_deref(), Some("/x"));
}

#[test]
fn a_gateway_lifts_no_restriction_of_a_more_specific_rule() {
    for (ingress_host, ingress_path, host, path, expected) in [
        ("app", "/admin", "app", json!({"Prefix": "/"}), "403"),
        ("app", "/admin", "", json!({"Pattern": "/.*"}), "403"),
        ("app", "/admin", "app", json!({"Pattern": "/[a-z].*"}), "403"),
        ("app", "/", "", json!({"Prefix": "/"}), "403"),
        ("app", "/admin", "app", json!({"Prefix": "/admin"}), "gateway"),
        ("app", "/", "", json!({"Prefix": "/admin"}), "gateway"),
        ("", "/admin", "app", json!({"Prefix": "/"}), "gateway"),
    ] {
        let rule = json!({"namespace": "ns", "route": "r", "tls": false, "host": host, "path": path});
        let table = serde_json::from_value(json!({"certificates": [], "rules": [rule]})).unwrap();
        let restricted = ingress("a", ALLOWLIST, &spec(ingress_host, ingress_path, "Prefix", "secret"));
        let routes = Routes::new(&[restricted], &[]).with_gateways(table);
        let found = [FRIEND, STRANGER].map(|client| get(&routes, "http://app/admin/x", client));
        assert_eq!(found, ["gateway", expected], "{ingress_host}{ingress_path} {rule}");
    }
}

#[test]
fn restrictions_that_cannot_be_enforced_refuse_and_are_reported() {
    let site = || ingress("site", REWRITE, &spec("app", "/(.*)", "ImplementationSpecific", "open"));
    for (annotations, path, [admin, other]) in [
        (&[("auth-tls-secret", "ns/ca")][..], "/admin", ["503", "503"]),
        (&[("server-snippet", "deny all;")], "/admin", ["503", "503"]),
        (&[ALLOWLIST[0], REGEX[0]], "/admin(?!/open)", ["403", "open"]),
        (ALLOWLIST, "/(.*)", ["open", "open"]),
    ] {
        let routes = Routes::new(
            &[site(), ingress("z", annotations, &spec("app", path, "ImplementationSpecific", "secret"))],
            &[],
        );
        let found = ["http://app/admin/x", "http://app/x"].map(|url| get(&routes, url, STRANGER));
        assert_eq!(
            (found, routes.errors.len()),
            ([admin, other].map(String::from), 1),
            "{annotations:?} {path}"
        );
    }
}
