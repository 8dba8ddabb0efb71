//! Tests of the table and the statuses that gateways and routes lead to.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use sampan_api::gateway::*;

use super::plan::{Observed, Plan, plan};

const NOW: &str = "2026-01-02T00:00:00Z";
const CA: &str = "-----BEGIN CERTIFICATE-----";

fn listener(name: &str, protocol: &str, port: u16, more: Value) -> Value {
    let mut listener = json!({"name": name, "protocol": protocol, "port": port});
    for (name, value) in more.as_object().unwrap() {
        listener[name] = value.clone();
    }
    listener
}

fn gateway(listeners: Vec<Value>) -> Value {
    json!({"metadata": {"namespace": "infra", "name": "gw", "generation": 2},
        "spec": {"gatewayClassName": "sampan", "listeners": listeners}})
}

fn route(name: &str, spec: Value) -> Value {
    let mut route = json!({"metadata": {"namespace": "apps", "name": name, "creationTimestamp": NOW},
        "spec": {"parentRefs": [{"name": "gw", "namespace": "infra"}]}});
    for (name, value) in spec.as_object().unwrap() {
        route["spec"][name] = value.clone();
    }
    route
}

fn planned(gateways: &[Value], routes: &[Value], grants: &[Value]) -> Plan {
    with_policies(gateways, routes, grants, &[])
}

fn with_policies(gateways: &[Value], routes: &[Value], grants: &[Value], policies: &[Value]) -> Plan {
    plan(&Observed {
        classes: &[json!({"metadata": {"name": "sampan"}, "spec": {"controllerName": CONTROLLER}})],
        gateways,
        routes,
        grants,
        policies,
        port_name: &|_, name, port| (name != "none" && port == 80).then(|| "web".to_owned()),
        ca_bundle: &|_, name| (name == "ca").then(|| CA.to_owned()),
        has_secret: &|_, name| name == "cert",
        labels: &|namespace| {
            let site =
                namespace.strip_prefix("site-").map(|site| ("sampan.dev/site".to_owned(), site.to_owned()));
            site.into_iter().chain([("name".to_owned(), namespace.to_owned())]).collect::<BTreeMap<_, _>>()
        },
        addresses: &[(None, "192.0.2.1"), (Some("shop"), "198.51.100.2")]
            .map(|(site, address)| (site.map(str::to_owned), [address.to_owned()].into()))
            .into(),
        now: NOW,
    })
}

fn all() -> Value {
    json!({"allowedRoutes": {"namespaces": {"from": "All"}}})
}

fn to(service: &str) -> Value {
    json!([{"name": service, "port": 80}])
}

/// The conditions as text: `Accepted=False/Reason` and so on.
fn conditions(conditions: &Value) -> String {
    let all = conditions.as_array().unwrap().iter();
    let shown =
        all.map(|one| format!("{}={}/{}", one["type"], one["status"], one["reason"]).replace('"', ""));
    shown.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_route_is_attached_and_its_nearest_rules_come_first() {
    let route = route(
        "web",
        json!({"hostnames": ["a.b", "*.c"], "rules": [
            {"matches": [{"path": {"type": "PathPrefix", "value": "/"}}], "backendRefs": to("all")},
            {"matches": [{"path": {"type": "PathPrefix", "value": "/api"}, "method": "GET",
                "headers": [{"name": "x", "value": "1"}]}], "backendRefs": to("api"),
             "timeouts": {"request": "1m30s"}},
        ]}),
    );
    let plan = planned(&[gateway(vec![listener("http", "HTTP", 80, all())])], &[route], &[]);
    let shown: Vec<_> = plan
        .table
        .rules
        .iter()
        .map(|rule| (rule.host.as_str(), rule.backends[0].service.as_str(), rule.timeout))
        .collect();
    let limit = Some(90_000);
    assert_eq!(
        shown,
        [("a.b", "api", limit), ("a.b", "all", None), ("*.c", "api", limit), ("*.c", "all", None)]
    );
    let status = &plan.gateways[0].status;
    assert_eq!(conditions(&status["conditions"]), "Accepted=True/Accepted Programmed=True/Programmed");
    assert_eq!(status["listeners"][0]["attachedRoutes"], 1);
    assert_eq!(status["addresses"], json!([{"type": "IPAddress", "value": "192.0.2.1"}]));
    let parents = &plan.routes[0].status["parents"];
    assert_eq!(
        conditions(&parents[0]["conditions"]),
        "Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs"
    );
}

#[test]
fn a_status_that_is_held_already_is_not_written_again() {
    let mut gateway = gateway(vec![listener("http", "HTTP", 80, all())]);
    let mut route = route("web", json!({"rules": [{"backendRefs": to("all")}]}));
    let first = planned(std::slice::from_ref(&gateway), std::slice::from_ref(&route), &[]);
    gateway["status"] = first.gateways[0].status.clone();
    route["status"] = first.routes[0].status.clone();
    let second = planned(&[gateway], &[route], &[]);
    assert_eq!((second.gateways, second.routes), (vec![], vec![]));
    assert_eq!(second.table, first.table);
}

#[test]
fn what_cannot_be_served_says_why() {
    let of = |route: &Value, listeners: Vec<Value>| {
        let plan = planned(&[gateway(listeners)], std::slice::from_ref(route), &[]);
        let rules = plan.table.rules.len();
        (conditions(&plan.routes[0].status["parents"][0]["conditions"]), rules)
    };
    let plain = route("web", json!({"hostnames": ["a.b"], "rules": [{"backendRefs": to("x")}]}));
    let resolved = "ResolvedRefs=True/ResolvedRefs";
    let http = |more| vec![listener("http", "HTTP", 80, more)];
    assert_eq!(of(&plain, http(json!({}))), (format!("Accepted=False/NotAllowedByListeners {resolved}"), 0));
    let mut elsewhere = all();
    elsewhere["hostname"] = json!("c.d");
    let none = format!("Accepted=False/NoMatchingListenerHostname {resolved}");
    assert_eq!(of(&plain, http(elsewhere)), (none, 0));
    let selected = |name: &str| {
        json!({"allowedRoutes": {"namespaces": {"from": "Selector",
        "selector": {"matchLabels": {"name": name}}}}})
    };
    assert_eq!(of(&plain, http(selected("apps"))), (format!("Accepted=True/Accepted {resolved}"), 1));
    assert_eq!(of(&plain, http(selected("other"))).1, 0);
    let lost = route("web", json!({"rules": [{"backendRefs": to("none")}]}));
    let (shown, rules) = of(&lost, http(all()));
    assert_eq!((shown.as_str(), rules), ("Accepted=True/Accepted ResolvedRefs=False/BackendNotFound", 1));
    let mirror = json!({"rules": [{"filters": [{"type": "RequestMirror"}], "backendRefs": to("x")}]});
    assert_eq!(
        of(&route("web", mirror), http(all())).0,
        format!("Accepted=False/UnsupportedValue {resolved}")
    );
}

#[test]
fn certificates_come_from_secrets_that_the_gateway_may_use() {
    let with = |reference: Value| {
        let mut more = all();
        more["tls"] = json!({"certificateRefs": [reference]});
        listener("https", "HTTPS", 443, more)
    };
    let grant = json!({"metadata": {"namespace": "safe"}, "spec": {
        "from": [{"group": GROUP, "kind": "Gateway", "namespace": "infra"}],
        "to": [{"group": "", "kind": "Secret"}]}});
    for (reference, grants, expected) in [
        (json!({"name": "cert"}), vec![], "True/ResolvedRefs"),
        (json!({"name": "lost"}), vec![], "False/InvalidCertificateRef"),
        (json!({"name": "cert", "namespace": "safe"}), vec![], "False/RefNotPermitted"),
        (json!({"name": "cert", "namespace": "safe"}), vec![grant], "True/ResolvedRefs"),
    ] {
        let plan = planned(&[gateway(vec![with(reference.clone())])], &[], &grants);
        let shown = conditions(&plan.gateways[0].status["listeners"][0]["conditions"]);
        assert!(shown.contains(&format!("ResolvedRefs={expected}")), "{reference}: {shown}");
        assert_eq!(plan.table.certificates.len(), usize::from(expected.starts_with("True")));
    }
}

#[test]
fn filters_are_read() {
    let spec = json!({"rules": [
        {"filters": [
            {"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "a", "value": "1"}], "remove": ["b"]}},
            {"type": "URLRewrite", "urlRewrite": {"hostname": "in", "path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/v2"}}},
        ], "backendRefs": [{"name": "x", "port": 80, "weight": 9}, {"name": "y", "port": 80}]},
        {"matches": [{"path": {"value": "/old"}}],
         "filters": [{"type": "RequestRedirect", "requestRedirect": {"scheme": "https", "statusCode": 301}}]},
    ]});
    let plan = planned(&[gateway(vec![listener("http", "HTTP", 80, all())])], &[route("web", spec)], &[]);
    let [old, rest] = plan.table.rules.as_slice() else { panic!("{:?}", plan.table.rules) };
    let redirect = old.redirect.as_ref().unwrap();
    assert_eq!((redirect.scheme.as_deref(), redirect.status), (Some("https"), 301));
    assert_eq!(rest.changes.request.set, [("a".to_owned(), "1".to_owned())]);
    assert_eq!(rest.changes.path, Some(NewPath::Prefix("/v2".into())));
    assert_eq!(rest.backends.iter().map(|backend| backend.weight).collect::<Vec<_>>(), [9, 1]);
    let text = serde_json::to_string(&plan.table).unwrap();
    assert_eq!(serde_json::from_str::<Table>(&text).unwrap(), plan.table);
}

#[test]
fn the_requests_of_a_route_with_an_unknown_filter_fail_and_do_not_fall_to_another_route() {
    let admin = json!({"matches": [{"path": {"value": "/admin"}}], "filters": [{"type": "ExternalAuth"}], "backendRefs": to("x")});
    let routes = [
        route("all", json!({"rules": [{"backendRefs": to("x")}]})),
        route("admin", json!({"rules": [admin]})),
    ];
    let plan = planned(&[gateway(vec![listener("http", "HTTP", 80, all())])], &routes, &[]);
    let rules: Vec<_> =
        plan.table.rules.iter().map(|rule| (rule.route.as_str(), rule.backends.len())).collect();
    assert_eq!(rules, [("admin", 0), ("all", 1)]);
}

#[test]
fn a_listener_that_requires_client_certificates_is_not_served() {
    let (strict, lax) = (json!({"validation": {}}), json!({"validation": {"mode": "AllowInsecureFallback"}}));
    for (frontend, is_served) in [
        (json!({"default": {}}), true),
        (json!({"default": strict}), false),
        (json!({"default": lax}), true),
        (json!({"default": {}, "perPort": [{"port": 443, "tls": strict}]}), false),
        (json!({"default": strict, "perPort": [{"port": 8443, "tls": lax}]}), false),
    ] {
        let mut gateway = gateway(vec![listener("https", "HTTPS", 443, all())]);
        gateway["spec"]["listeners"][0]["tls"] = json!({"certificateRefs": [{"name": "cert"}]});
        gateway["spec"]["tls"] = json!({"frontend": frontend});
        let plan = planned(&[gateway], &[route("web", json!({"rules": [{"backendRefs": to("x")}]}))], &[]);
        assert_eq!(plan.table.rules.len(), usize::from(is_served), "{frontend}");
    }
}

#[test]
fn a_timeout_of_zero_is_none() {
    let timeout = |timeouts: Value| {
        let route = route("web", json!({"rules": [{"backendRefs": to("x"), "timeouts": timeouts}]}));
        planned(&[gateway(vec![listener("http", "HTTP", 80, all())])], &[route], &[]).table.rules[0].timeout
    };
    assert_eq!(timeout(json!({})), None);
    assert_eq!(timeout(json!({"request": "0s", "backendRequest": "2s"})), Some(2000));
    assert!(timeout(json!({"request": "0s"})) > Some(365 * 24 * 3_600_000));
}

/// A BackendTLSPolicy for a port of the service `x`. Its host name is its own name.
fn policy(name: &str, section: &str, config_map: &str) -> Value {
    json!({"metadata": {"namespace": "apps", "name": name}, "spec": {
        "targetRefs": [{"group": "", "kind": "Service", "name": "x", "sectionName": section}],
        "validation": {"hostname": name, "caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": config_map}]}}})
}

fn plan_for_policies(policies: &[Value]) -> Plan {
    let route = route("web", json!({"rules": [{"backendRefs": to("x")}]}));
    with_policies(&[gateway(vec![listener("http", "HTTP", 80, all())])], &[route], &[], policies)
}

#[test]
fn a_backend_that_a_tls_policy_targets_is_never_reached_in_plain_text() {
    let accepted = "Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs";
    let conflicted = "Accepted=False/Conflicted ResolvedRefs=True/ResolvedRefs";
    let invalid = "Accepted=False/NoValidCACertificate ResolvedRefs=False/InvalidCACertificateRef";
    for (policies, plain, hostname, statuses) in [
        (vec![policy("a", "other-port", "ca")], "x", None, vec![]),
        (vec![policy("a", "", "ca")], "", Some("a"), vec![accepted]),
        (vec![policy("a", "", "lost")], "", None, vec![invalid]),
        (vec![policy("a", "", "ca"), policy("b", "web", "ca")], "", Some("b"), vec![accepted, accepted]),
        (vec![policy("b", "", "ca"), policy("a", "", "ca")], "", Some("a"), vec![accepted, conflicted]),
    ] {
        let plan = plan_for_policies(&policies);
        let backend = &plan.table.rules[0].backends[0];
        assert_eq!(backend.service, plain, "{policies:?}");
        assert_eq!(
            backend.tls.as_ref().map(|tls| tls.validation.hostname.as_str()),
            hostname,
            "{policies:?}"
        );
        let found: Vec<_> =
            plan.policies.iter().map(|one| conditions(&one.status["ancestors"][0]["conditions"])).collect();
        assert_eq!(found, statuses, "{policies:?}");
    }
}

#[test]
fn the_names_and_cas_of_a_tls_policy_reach_the_nodes_and_its_status_is_written_once() {
    let mut policy = policy("a", "", "ca");
    policy["spec"]["validation"]["subjectAltNames"] = json!([{"type": "URI", "uri": "spiffe://a"}]);
    let plan = plan_for_policies(std::slice::from_ref(&policy));
    let validation = Validation {
        hostname: "a".into(),
        ca_bundles: vec!["apps/ca".into()],
        dns_names: Vec::new(),
        uris: vec!["spiffe://a".into()],
    };
    assert_eq!(plan.table.rules[0].backends[0].tls, Some(TlsBackend { service: "x".into(), validation }));
    assert_eq!(plan.table.ca_bundles["apps/ca"], CA);
    policy["status"] = plan.policies[0].status.clone();
    assert!(plan_for_policies(&[policy]).policies.is_empty());
}

#[test]
fn a_site_serves_its_own_gateways_and_shared_ones_but_no_route_of_another_site() {
    let site = |name: &str| Audience::Site(name.to_owned());
    for (of_gateway, shared, of_route, certificate, rule) in [
        ("infra", false, "apps", Audience::Central, Audience::Central),
        ("infra", false, "site-a", Audience::Central, Audience::Central),
        ("infra", true, "apps", Audience::All, Audience::All),
        ("infra", true, "site-a", Audience::All, site("a")),
        ("site-a", false, "site-a", site("a"), site("a")),
        ("site-a", true, "site-a", Audience::All, Audience::All),
        ("site-a", true, "site-b", Audience::All, site("b")),
    ] {
        let mut more = all();
        more["tls"] = json!({"certificateRefs": [{"name": "cert"}]});
        let mut gateway = gateway(vec![listener("https", "HTTPS", 443, more)]);
        gateway["metadata"]["namespace"] = of_gateway.into();
        gateway["metadata"]["labels"] = json!({"sampan.dev/shared": shared.to_string()});
        let parents = json!([{"name": "gw", "namespace": of_gateway}]);
        let mut route = route("web", json!({"parentRefs": parents, "rules": [{"backendRefs": to("web")}]}));
        route["metadata"]["namespace"] = of_route.into();
        let table = planned(&[gateway], &[route], &[]).table;
        let audiences = (&table.certificates[0].audience, &table.rules[0].audience);
        assert_eq!(audiences, (&certificate, &rule), "{of_gateway} {shared} {of_route}");
    }
}
