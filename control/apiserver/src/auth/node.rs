//! What a node's agent may do: what the node's own pods need, and nothing else.
//!
//! A node may read what its pods and its Delegations name (secrets, config maps, the service account), and the
//! certificates of the ingresses that it serves. Of the kinds that all nodes may list, a site's node gets only a part
//! (`cacher::sites`). For writes only the kinds are checked here; the
//! admission plugin `NodeRestriction`, which sees the objects, checks that they are the node's own.

use std::sync::Arc;

use async_trait::async_trait;
use sampan_api::gateway;
use sampan_api::ingress::{CLASS_FIELD, CLASSES, Class, is_served};
use sampan_api::selector::fields::FieldSelector;
use serde_json::{Value, json};

use super::{Attributes, Authorizer, Decision, UserInfo};
use crate::cacher::sites::Scope;
use crate::cacher::{Cacher, Caches, Page, Selection};
use crate::delegations;

const READ: &[&str] = &["get", "list", "watch"];
const LEASES: &str = "kube-node-lease";

const CLAIMS: &str = "persistentvolumeclaims";

/// Namespace and name of the ConfigMap with users' additions to the DNS configuration, which every node reads.
const DNS: (&str, &str) = ("kube-system", "coredns-custom");
/// The same for the ConfigMap with the ranges of pod addresses.
const POD_CIDRS: (&str, &str) = ("kube-system", "sampan-pod-cidrs");

/// Where pods are kept.
const PODS: &str = "core/pods";

/// What every node may do: group, resource with subresource, verbs.
const RULES: &[(&str, &str, &[&str])] = &[
    ("", "services", READ),
    ("discovery.k8s.io", "endpointslices", READ),
    // What ingresses and network policies speak of.
    ("", "namespaces", &["list", "watch"]),
    ("sampan.dev", "podaddresses", READ),
    ("networking.k8s.io", "networkpolicies", READ),
    ("networking.k8s.io", "ingresses", READ),
    ("networking.k8s.io", "ingressclasses", READ),
    ("", "nodes", READ),
    ("", "nodes", &["create", "update", "patch"]),
    ("", "nodes/status", &["update", "patch"]),
    ("", "pods", &["create", "delete"]),
    ("", "pods/status", &["update", "patch"]),
    ("", "pods/eviction", &["create"]),
    ("", "events", &["create", "update", "patch"]),
    ("node.k8s.io", "runtimeclasses", READ),
    ("events.k8s.io", "events", &["create", "update", "patch"]),
    // For the clients of the kubelet port.
    ("authentication.k8s.io", "tokenreviews", &["create"]),
    ("authorization.k8s.io", "subjectaccessreviews", &["create"]),
];

/// Decides for nodes, and leaves all other users to another authorizer.
pub(crate) struct NodeAuthorizer {
    caches: Arc<Caches>,
    others: Arc<dyn Authorizer>,
}

/// What a decision depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule<'a> {
    /// Yes.
    Allowed,
    /// Yes, if one of the node's pods in this namespace names this object.
    Named { plural: &'a str, namespace: &'a str, name: &'a str },
    /// Yes, if one of the node's pods names the claim that this volume is bound to.
    Volume(&'a str),
    /// Yes, if the node has pods in this namespace.
    Inhabited(&'a str),
    /// Yes, if the node has this pod.
    Own { namespace: &'a str, name: &'a str },
    /// No, and why.
    Refused(&'static str),
    /// Not among the requests that nodes make.
    Strange,
}

/// Why a node's request is not allowed.
#[derive(Clone, Copy, Debug)]
enum Refusal {
    /// The node may not do this, and why.
    Denied(&'static str),
    /// The node's site cannot be read. That passes, for example when the watch cache has been reloaded.
    SiteUnknown,
}

impl Refusal {
    fn into_decision(self, node: &str) -> Decision {
        match self {
            Self::Denied(why) => Decision::Deny(format!("node {node:?}: {why}")),
            Self::SiteUnknown => {
                Decision::Unavailable(format!("node {node:?}: its site cannot be determined at the moment"))
            }
        }
    }
}

/// The rule for a node's request. Pure.
fn rule<'a>(node: &str, attributes: &Attributes<'a>) -> Rule<'a> {
    let Attributes::Resource { verb, group, resource, subresource, namespace, name, fields } = *attributes
    else {
        return Rule::Strange;
    };
    let reads = READ.contains(&verb);
    match (group, resource, subresource) {
        ("", "configmaps", "") if reads && [DNS, POD_CIDRS, gateway::TABLE].contains(&(namespace, name)) => {
            Rule::Allowed
        }
        ("", "secrets" | "configmaps", "") if reads && name.is_empty() => {
            Rule::Refused("can only read objects by their names")
        }
        ("", "secrets" | "configmaps", "") if reads => Rule::Named { plural: resource, namespace, name },
        ("", "persistentvolumeclaims" | "serviceaccounts", "") if verb == "get" => {
            Rule::Named { plural: resource, namespace, name }
        }
        ("", "serviceaccounts", "token") if verb == "create" => {
            Rule::Named { plural: resource, namespace, name }
        }
        ("", "persistentvolumes", "") if reads && !name.is_empty() => Rule::Volume(name),
        ("", "namespaces", "") if verb == "get" => Rule::Inhabited(name),
        ("", "pods", "") if verb == "get" => Rule::Own { namespace, name },
        ("", "pods", "") if reads => {
            let own = FieldSelector::parse(fields)
                .is_ok_and(|selector| selector.exact("spec.nodeName").is_some_and(|named| named == node));
            if own {
                Rule::Allowed
            } else {
                Rule::Refused("can only list and watch the pods of its own node")
            }
        }
        ("coordination.k8s.io", "leases", "") => lease(node, verb, namespace, name),
        _ if delegations::is_resource(group, resource) => match (verb, subresource) {
            // Lists and watches show a node only its own.
            ("list" | "watch", "") => Rule::Allowed,
            ("patch", "status") if delegations::is_of(node, name) => Rule::Allowed,
            _ => Rule::Refused("can only list its own delegations, and patch their statuses"),
        },
        _ => {
            let path = |rule: &str| match rule.split_once('/') {
                Some(rule) => rule == (resource, subresource),
                None => rule == resource && subresource.is_empty(),
            };
            let mut rules = RULES.iter().filter(|rule| rule.0 == group && path(rule.1));
            if rules.any(|rule| rule.2.contains(&verb)) { Rule::Allowed } else { Rule::Strange }
        }
    }
}

fn lease(node: &str, verb: &str, namespace: &str, name: &str) -> Rule<'static> {
    if !matches!(verb, "get" | "create" | "update" | "patch" | "delete") {
        Rule::Strange
    } else if namespace != LEASES {
        Rule::Refused("can only access leases in the namespace \"kube-node-lease\"")
    } else if name == node || (name.is_empty() && verb == "create") {
        Rule::Allowed
    } else {
        Rule::Refused("can only access the lease of its own node")
    }
}

impl NodeAuthorizer {
    pub(crate) fn new(caches: Arc<Caches>, others: Arc<dyn Authorizer>) -> Self {
        Self { caches, others }
    }

    /// Whether `found` is true of the pods. If not, it is checked again with the newest state: the node
    /// may have got a pod before this server's cache.
    async fn holds(&self, found: impl Fn(&Cacher) -> bool + Send) -> bool {
        let Some(pods) = self.caches.cacher(PODS) else { return false };
        found(&pods) || (self.caches.wait_current().await.is_ok() && found(&pods))
    }

    /// Namespace and name of the claim that a volume is bound to.
    fn claim_of(&self, volume: &str) -> Option<(String, String)> {
        let volume = self.caches.cacher("core/persistentvolumes")?.get(volume)?;
        let volume = volume.to_value(None, volume.revision());
        let text = |pointer: &str| volume.pointer(pointer).and_then(Value::as_str).map(str::to_owned);
        text("/spec/claimRef/namespace").zip(text("/spec/claimRef/name"))
    }

    /// The scope of a node's site; `None` for a central node.
    async fn scope(&self, node: &str) -> Result<Option<Arc<Scope>>, Refusal> {
        let access = self.caches.access(node).await;
        access.map(|access| access.scope).map_err(|_| Refusal::SiteUnknown)
    }

    /// Refuses a site's node a write to another Node or to another node's pod. Admission would refuse it too, but a patch
    /// is applied before that, and whether it fails tells what the object contains.
    async fn check_write(&self, node: &str, attributes: &Attributes<'_>) -> Result<(), Refusal> {
        let Attributes::Resource {
            verb: "update" | "patch" | "delete",
            group: "",
            resource,
            namespace,
            name,
            ..
        } = *attributes
        else {
            return Ok(());
        };
        let key = format!("{namespace}/{name}");
        let is_not_elsewhere = |pods: &Cacher| {
            pods.get(&key).is_none_or(|pod| pod.field(pods.strategy(), "spec.nodeName") == Some(node))
        };
        let is_foreign = match resource {
            "nodes" => name != node,
            "pods" => !self.holds(is_not_elsewhere).await,
            _ => false,
        };
        if is_foreign && self.scope(node).await?.is_some() {
            return Err(Refusal::Denied("can only change its own Node and pods"));
        }
        Ok(())
    }

    /// Whether a gateway that the node serves uses the certificate in this secret.
    fn is_of_gateway(&self, scope: Option<&Scope>, namespace: &str, secret: &str) -> bool {
        let (of, name) = gateway::TABLE;
        let table = self.caches.cacher("core/configmaps").and_then(|maps| maps.get(&format!("{of}/{name}")));
        let table = table.map(|table| table.to_value(None, table.revision()));
        let text = table.as_ref().and_then(|table| table.get("data")?.get(gateway::ENTRY)?.as_str());
        let table = text.and_then(|text| serde_json::from_str::<gateway::Table>(text).ok());
        table.is_some_and(|table| {
            let mut served = table
                .certificates
                .iter()
                .filter(|known| scope.is_none_or(|scope| known.audience.includes(&scope.site)));
            served.any(|known| known.namespace == namespace && known.secret == secret)
        })
    }

    /// Whether an ingress that the node serves names this secret. Asked after the caches were waited for.
    fn is_certificate(&self, scope: Option<&Scope>, namespace: &str, secret: &str) -> bool {
        let Some(ingresses) = self.caches.cacher("networking.k8s.io/ingresses") else { return false };
        let classes = self.caches.cacher(CLASSES).map(|classes| {
            let all = classes.list(&Selection::default(), Page::default()).objects;
            all.iter().map(|class| Class::of(&class.to_value(None, class.revision()))).collect()
        });
        let classes: Vec<Class> = classes.unwrap_or_default();
        ingresses.any_in(namespace, |ingress| {
            ingress.refers_to("secrets", secret) && scope.is_none_or(|scope| scope.sees_ingress(ingress)) && {
                let class = ingress.field(ingresses.strategy(), CLASS_FIELD).filter(|name| !name.is_empty());
                is_served(class, &classes)
            }
        })
    }

    async fn is_allowed(&self, node: &str, rule: Rule<'_>) -> Result<(), Refusal> {
        let on_node = |pods: &Cacher, pod: &crate::cacher::Object| {
            pod.field(pods.strategy(), "spec.nodeName") == Some(node)
        };
        let (holds, why) = match rule {
            Rule::Allowed => return Ok(()),
            Rule::Refused(why) => return Err(Refusal::Denied(why)),
            Rule::Strange => return Err(Refusal::Denied("nodes are not allowed to make this request")),
            Rule::Named { plural, namespace, name } => {
                let found = |pods: &Cacher| {
                    pods.any_in(namespace, |pod| pod.refers_to(plural, name) && on_node(pods, pod))
                };
                let is_named = self.holds(found).await
                    || delegations::refer_to(&self.caches, node, plural, namespace, name).await;
                let scope = self.scope(node).await?;
                let scope = scope.as_deref();
                // A node that has moved to another site may still have pods of the former one.
                let holds = (is_named && scope.is_none_or(|scope| scope.runs_pods_of(namespace)))
                    || (plural == "secrets"
                        && (self.is_certificate(scope, namespace, name)
                            || self.is_of_gateway(scope, namespace, name)));
                (holds, "no pod of this node refers to this object")
            }
            Rule::Volume(name) => {
                let found = |pods: &Cacher| {
                    self.claim_of(name).is_some_and(|(namespace, claim)| {
                        pods.any_in(&namespace, |pod| pod.refers_to(CLAIMS, &claim) && on_node(pods, pod))
                    })
                };
                let mut is_used = self.holds(found).await;
                if !is_used && let Some((namespace, claim)) = self.claim_of(name) {
                    is_used = delegations::refer_to(&self.caches, node, CLAIMS, &namespace, &claim).await;
                }
                (is_used, "no pod of this node uses this volume")
            }
            Rule::Inhabited(namespace) => {
                let found = |pods: &Cacher| pods.any_in(namespace, |pod| on_node(pods, pod));
                (self.holds(found).await, "this node has no pods in this namespace")
            }
            Rule::Own { namespace, name } => {
                let key = format!("{namespace}/{name}");
                let found = |pods: &Cacher| pods.get(&key).is_some_and(|pod| on_node(pods, &pod));
                (self.holds(found).await, "this node has no such pod")
            }
        };
        if holds { Ok(()) } else { Err(Refusal::Denied(why)) }
    }
}

#[async_trait]
impl Authorizer for NodeAuthorizer {
    async fn authorize(&self, user: &UserInfo, attributes: &Attributes<'_>) -> Decision {
        let Some(node) = user.node_name() else { return self.others.authorize(user, attributes).await };
        let rule = rule(node, attributes);
        if rule == Rule::Strange {
            return self.others.authorize(user, attributes).await;
        }
        match self.is_allowed(node, rule).await.and(self.check_write(node, attributes).await) {
            Ok(()) => Decision::Allow("a node's own business".into()),
            Err(refusal) => refusal.into_decision(node),
        }
    }

    async fn rules(&self, user: &UserInfo, namespace: &str) -> (Vec<Value>, Vec<Value>) {
        let (mut resources, paths) = self.others.rules(user, namespace).await;
        if user.node_name().is_some() {
            let rule = |(group, resource, verbs): &(&str, &str, &[&str])| json!({"verbs": verbs, "apiGroups": [group], "resources": [resource]});
            resources.extend(RULES.iter().map(rule));
        }
        (resources, paths)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// verb, group, resource with subresource, namespace, name, fields
    fn ask<'a>([verb, group, path, namespace, name, fields]: [&'a str; 6]) -> Rule<'a> {
        let (resource, subresource) = path.split_once('/').unwrap_or((path, ""));
        rule("n1", &Attributes::Resource { verb, group, resource, subresource, namespace, name, fields })
    }

    #[test]
    fn a_node_may_do_what_its_pods_need() {
        let coordination = "coordination.k8s.io";
        for asked in [
            ["watch", "", "pods", "", "", "spec.nodeName=n1"],
            ["list", "", "pods", "", "", "spec.nodeName=n1"],
            ["create", "", "nodes", "", "", ""],
            ["patch", "", "nodes/status", "", "n1", ""],
            ["patch", "", "pods/status", "ns", "p", ""],
            ["delete", "", "pods", "ns", "p", ""],
            ["create", "", "events", "ns", "", ""],
            ["watch", "discovery.k8s.io", "endpointslices", "", "", ""],
            ["list", "", "services", "", "", ""],
            ["create", "authentication.k8s.io", "tokenreviews", "", "", ""],
            ["create", "authorization.k8s.io", "subjectaccessreviews", "", "", ""],
            ["list", "", "namespaces", "", "", ""],
            ["watch", "sampan.dev", "podaddresses", "", "", ""],
            ["list", "networking.k8s.io", "ingresses", "", "", ""],
            ["watch", "", "configmaps", "kube-system", "coredns-custom", "metadata.name=coredns-custom"],
            ["update", coordination, "leases", LEASES, "n1", ""],
            ["create", coordination, "leases", LEASES, "", ""],
        ] {
            assert_eq!(ask(asked), Rule::Allowed, "{asked:?}");
        }
    }

    #[test]
    fn what_pods_name_may_be_read_one_by_one() {
        for (verb, path) in [
            ("get", "secrets"),
            ("watch", "secrets"),
            ("list", "configmaps"),
            ("create", "serviceaccounts/token"),
            ("get", "serviceaccounts"),
        ] {
            let plural = path.split('/').next().unwrap();
            let expected = Rule::Named { plural, namespace: "ns", name: "a" };
            assert_eq!(ask([verb, "", path, "ns", "a", "metadata.name=a"]), expected, "{verb} {path}");
        }
        assert_eq!(ask(["get", "", "persistentvolumes", "", "v", ""]), Rule::Volume("v"));
        assert_eq!(ask(["watch", "", "persistentvolumes", "", "v", "metadata.name=v"]), Rule::Volume("v"));
        assert_eq!(ask(["get", "", "namespaces", "ns", "ns", ""]), Rule::Inhabited("ns"));
        assert_eq!(ask(["get", "", "pods", "ns", "p", ""]), Rule::Own { namespace: "ns", name: "p" });
    }

    #[test]
    fn only_an_unknown_site_is_a_refusal_that_passes() {
        let unavailable =
            Decision::Unavailable("node \"n1\": its site cannot be determined at the moment".into());
        assert_eq!(Refusal::SiteUnknown.into_decision("n1"), unavailable);
        assert_eq!(Refusal::Denied("no").into_decision("n1"), Decision::Deny("node \"n1\": no".into()));
    }

    #[test]
    fn a_node_may_do_nothing_else() {
        for asked in [
            ["list", "", "secrets", "", "", ""],
            ["watch", "", "configmaps", "ns", "", ""],
            ["list", "", "pods", "", "", ""],
            ["list", "", "pods", "", "", "spec.nodeName=n2"],
            ["list", "", "pods", "", "", "spec.nodeName!=n1"],
            ["list", "", "pods", "", "", "status.phase=Running"],
            ["update", "coordination.k8s.io", "leases", LEASES, "n2", ""],
            ["update", "coordination.k8s.io", "leases", "default", "n1", ""],
        ] {
            assert!(matches!(ask(asked), Rule::Refused(_)), "{asked:?}");
        }
        for asked in [
            ["update", "", "secrets", "ns", "a", ""],
            ["delete", "", "nodes", "", "n1", ""],
            ["patch", "", "pods", "ns", "p", ""],
            ["create", "", "pods/binding", "ns", "p", ""],
            ["deletecollection", "", "pods", "ns", "", "spec.nodeName=n1"],
            ["update", "", "namespaces", "", "ns", ""],
            ["list", "", "persistentvolumes", "", "", ""],
            ["create", "", "serviceaccounts", "ns", "", ""],
            ["list", "apps", "deployments", "ns", "", ""],
            ["list", "coordination.k8s.io", "leases", LEASES, "", ""],
        ] {
            assert_eq!(ask(asked), Rule::Strange, "{asked:?}");
        }
    }
}
