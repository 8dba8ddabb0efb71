//! Computes the nodes' table and the statuses from all objects of Gateway API.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::{Value, json};

use super::attach::{Listener, list, text};
use super::backend_tls::Policies;
use super::conditions::{Condition, write};
use super::{audience, hosts, rules};
use sampan_api::gateway::{CONTROLLER, Certificate, GROUP, Rule, Table};

/// The state of the cluster. The objects are JSON, as the API returns them.
pub(super) struct Observed<'a> {
    /// All GatewayClasses.
    pub classes: &'a [Value],
    /// All Gateways.
    pub gateways: &'a [Value],
    /// All HTTPRoutes.
    pub routes: &'a [Value],
    /// All ReferenceGrants.
    pub grants: &'a [Value],
    /// All BackendTLSPolicies.
    pub policies: &'a [Value],
    /// The name of a service's port, if it has that port: namespace, name, number.
    pub port_name: &'a dyn Fn(&str, &str, u16) -> Option<String>,
    /// The CA certificates in a ConfigMap: namespace, name.
    pub ca_bundle: &'a dyn Fn(&str, &str) -> Option<String>,
    /// Whether there is a secret with a certificate: namespace, name.
    pub has_secret: &'a dyn Fn(&str, &str) -> bool,
    /// The labels of a namespace.
    pub labels: &'a dyn Fn(&str) -> BTreeMap<String, String>,
    /// The nodes' addresses, at which clients reach the gateways, by their site.
    pub addresses: &'a HashMap<Option<String>, BTreeSet<String>>,
    /// The current time, in the format of statuses.
    pub now: &'a str,
}

impl Observed<'_> {
    /// Whether a ReferenceGrant, if one is needed, allows objects of one namespace to refer to an object of another.
    /// `from`: group, kind, namespace; `to`: group, kind, namespace, name.
    pub(super) fn grants(&self, from: (&str, &str, &str), to: (&str, &str, &str, &str)) -> bool {
        let (group, kind, namespace, name) = to;
        namespace == from.2
            || self.grants.iter().any(|grant| {
                let is_from =
                    |one: &Value| (text(one, "/group"), text(one, "/kind"), text(one, "/namespace")) == from;
                let is_to = |one: &Value| {
                    (text(one, "/group"), text(one, "/kind")) == (group, kind)
                        && matches!(text(one, "/name"), given if given.is_empty() || given == name)
                };
                text(grant, "/metadata/namespace") == namespace
                    && list(grant, "/spec/from").iter().any(is_from)
                    && list(grant, "/spec/to").iter().any(is_to)
            })
    }
}

/// A status to write.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct StatusUpdate {
    /// The object's namespace; empty for GatewayClasses.
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// The whole status.
    pub status: Value,
}

/// The result of [`plan`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// The table from which the nodes serve.
    pub table: Table,
    /// The new statuses of GatewayClasses, where they differ from the present ones.
    pub classes: Vec<StatusUpdate>,
    /// The same for Gateways.
    pub gateways: Vec<StatusUpdate>,
    /// The same for HTTPRoutes.
    pub routes: Vec<StatusUpdate>,
    /// The same for BackendTLSPolicies.
    pub policies: Vec<StatusUpdate>,
}

struct Gateway<'a> {
    object: &'a Value,
    listeners: Vec<Listener<'a>>,
}

/// Computes the table and the statuses.
#[must_use]
pub(super) fn plan(observed: &Observed<'_>) -> Plan {
    let mut plan = Plan::default();
    let ours = |class: &&Value| text(class, "/spec/controllerName") == CONTROLLER;
    let classes: Vec<&Value> = observed.classes.iter().filter(ours).collect();
    for class in &classes {
        let accepted = [Condition::yes("Accepted", "Accepted")];
        keep(&mut plan.classes, class, conditions_of(class, &accepted, observed.now));
    }
    let is_ours = |gateway: &&Value| {
        let class = text(gateway, "/spec/gatewayClassName");
        classes.iter().any(|known| text(known, "/metadata/name") == class)
    };
    let mut gateways: Vec<Gateway<'_>> = observed
        .gateways
        .iter()
        .filter(is_ours)
        .map(|object| {
            let listeners = list(object, "/spec/listeners").iter();
            let listeners = listeners.map(|spec| Listener::read(spec, object, observed)).collect();
            Gateway { object, listeners }
        })
        .collect();
    let mut policies = Policies::read(observed);
    // If two routes match the same requests, the older one takes precedence.
    for route in oldest_first(observed.routes) {
        attach(route, &mut gateways, &mut policies, observed, &mut plan);
    }
    for (policy, status) in policies.statuses(observed.now) {
        keep(&mut plan.policies, policy, status);
    }
    plan.table.ca_bundles = policies.ca_bundles;
    // The sort is stable: among equal rules, the older route's stays first.
    plan.table.rules.sort_by_cached_key(rules::order);
    for gateway in &gateways {
        let served = gateway.listeners.iter().filter(|listener| listener.is_served());
        let audience = audience::of_gateway(gateway.object, observed);
        let certificates = served.flat_map(|listener| listener.certificates.iter().cloned());
        plan.table
            .certificates
            .extend(certificates.map(|one| Certificate { audience: audience.clone(), ..one }));
        keep(&mut plan.gateways, gateway.object, gateway.status(observed));
    }
    plan
}

/// Objects by age, and those of the same age by name.
pub(super) fn oldest_first(objects: &[Value]) -> Vec<&Value> {
    let mut objects: Vec<&Value> = objects.iter().collect();
    objects.sort_by_cached_key(|object| {
        ["/metadata/creationTimestamp", "/metadata/namespace", "/metadata/name"]
            .map(|pointer| text(object, pointer).to_owned())
    });
    objects
}

/// Attaches a route to the listeners that its `parentRefs` name, and writes the outcome into its status.
fn attach<'a>(
    route: &Value,
    gateways: &mut [Gateway<'a>],
    policies: &mut Policies<'a>,
    observed: &Observed<'_>,
    plan: &mut Plan,
) {
    let namespace = text(route, "/metadata/namespace");
    let read = rules::read(route, observed);
    let generation = route.pointer("/metadata/generation").and_then(Value::as_i64).unwrap_or_default();
    let held = list(route, "/status/parents");
    let (mut parents, mut rules): (Vec<Value>, Vec<Rule>) = (Vec::new(), Vec::new());
    for named in list(route, "/spec/parentRefs") {
        if !matches!(text(named, "/kind"), "" | "Gateway") || !matches!(text(named, "/group"), "" | GROUP) {
            continue;
        }
        let of = Some(text(named, "/namespace")).filter(|given| !given.is_empty()).unwrap_or(namespace);
        let is_meant = |gateway: &&mut Gateway<'_>| {
            text(gateway.object, "/metadata/namespace") == of
                && text(gateway.object, "/metadata/name") == text(named, "/name")
        };
        let Some(gateway) = gateways.iter_mut().find(is_meant) else { continue };
        let joined = gateway.join(route, named, &read.rules, observed);
        let accepted = match joined {
            Ok(mut joined) => {
                for backend in joined.iter_mut().flat_map(|rule| &mut rule.backends) {
                    policies.apply(backend, gateway.object, observed);
                }
                let audience = audience::of_route(route, gateway.object, observed);
                rules.extend(joined.into_iter().map(|rule| Rule { audience: audience.clone(), ..rule }));
                read.understood.clone()
            }
            Err((reason, why)) => Condition::no("Accepted", reason, why),
        };
        let before = held
            .iter()
            .find(|held| held["parentRef"] == *named && text(held, "/controllerName") == CONTROLLER);
        let before = before.map_or(Value::Null, |held| held["conditions"].clone());
        let conditions = write(&[accepted, read.resolved.clone()], &before, generation, observed.now);
        parents.push(json!({"parentRef": named, "controllerName": CONTROLLER, "conditions": conditions}));
    }
    plan.table.rules.extend(rules);
    let others = held.iter().filter(|held| text(held, "/controllerName") != CONTROLLER).cloned();
    parents.extend(others);
    if !(parents.is_empty() && held.is_empty()) {
        keep(&mut plan.routes, route, json!({"parents": parents}));
    }
}

impl Gateway<'_> {
    /// The route's rules for the listeners that one of its `parentRefs` selects; if it can attach to none of them, the
    /// reason and message of the condition.
    fn join(
        &mut self,
        route: &Value,
        named: &Value,
        rules: &[Rule],
        observed: &Observed<'_>,
    ) -> Result<Vec<Rule>, (&'static str, &'static str)> {
        let (section, port) = (text(named, "/sectionName"), named["port"].as_u64());
        let meant = self.listeners.iter_mut().filter(|listener| {
            (section.is_empty() || listener.name == section)
                && port.is_none_or(|port| listener.spec["port"].as_u64() == Some(port))
        });
        let mut why = ("NoMatchingParent", "the gateway has no such listener");
        let (mut joined, mut is_attached) = (Vec::new(), false);
        for listener in meant {
            if !listener.allows_routes_from(text(route, "/metadata/namespace"), observed) {
                why =
                    ("NotAllowedByListeners", "the listener does not allow routes of this namespace or kind");
                continue;
            }
            let wanted = list(route, "/spec/hostnames").iter().filter_map(Value::as_str);
            let wanted: Vec<String> = wanted.map(str::to_ascii_lowercase).collect();
            let any = [String::new()];
            let wanted = if wanted.is_empty() { any.as_slice() } else { wanted.as_slice() };
            let hosts: Vec<String> =
                wanted.iter().filter_map(|host| hosts::common(&listener.host, host)).collect();
            if hosts.is_empty() {
                why = ("NoMatchingListenerHostname", "no hostname of the route matches the listener");
                continue;
            }
            is_attached = true;
            listener.routes += 1;
            if listener.is_served() {
                for host in &hosts {
                    let of_host =
                        |rule: &Rule| Rule { host: host.clone(), tls: listener.tls, ..rule.clone() };
                    joined.extend(rules.iter().map(of_host));
                }
            }
        }
        if is_attached { Ok(joined) } else { Err(why) }
    }

    fn status(&self, observed: &Observed<'_>) -> Value {
        let generation =
            self.object.pointer("/metadata/generation").and_then(Value::as_i64).unwrap_or_default();
        let held = list(self.object, "/status/listeners");
        let listeners: Vec<Value> = self
            .listeners
            .iter()
            .map(|listener| {
                let programmed = if listener.is_served() {
                    Condition::yes("Programmed", "Programmed")
                } else {
                    Condition::no("Programmed", "Invalid", "see the other conditions")
                };
                let conflicted = Condition::no("Conflicted", "NoConflicts", "");
                let all = [listener.accepted.clone(), listener.resolved.clone(), programmed, conflicted];
                let before = held.iter().find(|held| text(held, "/name") == listener.name);
                let before = before.map_or(Value::Null, |held| held["conditions"].clone());
                json!({
                    "name": listener.name,
                    "supportedKinds": [{"group": GROUP, "kind": "HTTPRoute"}],
                    "attachedRoutes": listener.routes,
                    "conditions": write(&all, &before, generation, observed.now),
                })
            })
            .collect();
        let some = self.listeners.iter().any(Listener::is_served);
        let all = if some {
            [Condition::yes("Accepted", "Accepted"), Condition::yes("Programmed", "Programmed")]
        } else {
            let why = "the gateway has no valid listener";
            [Condition::no("Accepted", "ListenersNotValid", why), Condition::no("Programmed", "Invalid", why)]
        };
        let labels = (observed.labels)(text(self.object, "/metadata/namespace"));
        let of_site = observed.addresses.get(&sampan_api::sites::site_of(Some(&labels)).map(str::to_owned));
        let addresses: Vec<Value> =
            of_site.into_iter().flatten().map(|ip| json!({"type": "IPAddress", "value": ip})).collect();
        let conditions = conditions_of(self.object, &all, observed.now);
        json!({"conditions": conditions.get("conditions"), "addresses": addresses, "listeners": listeners})
    }
}

fn conditions_of(object: &Value, conditions: &[Condition], now: &str) -> Value {
    let generation = object.pointer("/metadata/generation").and_then(Value::as_i64).unwrap_or_default();
    let held = object.pointer("/status/conditions").unwrap_or(&Value::Null);
    json!({"conditions": write(conditions, held, generation, now)})
}

/// Adds a status to those to write, unless the object has it already.
fn keep(written: &mut Vec<StatusUpdate>, object: &Value, status: Value) {
    let held = object.get("status").and_then(Value::as_object);
    let is_same = status
        .as_object()
        .into_iter()
        .flatten()
        .all(|(name, value)| held.and_then(|held| held.get(name)) == Some(value));
    if !is_same {
        written.push(StatusUpdate {
            namespace: text(object, "/metadata/namespace").to_owned(),
            name: text(object, "/metadata/name").to_owned(),
            status,
        });
    }
}
