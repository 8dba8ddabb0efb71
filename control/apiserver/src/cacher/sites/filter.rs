//! Which objects of a kind a site sees, and which part of each. Pure.

use std::cell::OnceCell;
use std::sync::Arc;

use sampan_api::gateway::{self, Table};
use sampan_api::meta::ObjectMeta;
use sampan_kinds::strategy::Strategy;
use sampan_kinds::validation::view::{list, member, text};
use serde_json::{Value, json};

use super::scope::{Scope, is_essential};
use super::{NAMESPACES, NODES, PODS, SERVICE_NAME, SERVICES, SLICES, is_shared, site_of};
use crate::cacher::Object;
use crate::views::View;

/// The fields of a Service's spec that concern only clients outside the cluster.
const EXTERNAL_FIELDS: [&str; 7] = [
    "allocateLoadBalancerNodePorts",
    "externalIPs",
    "externalTrafficPolicy",
    "healthCheckNodePort",
    "loadBalancerClass",
    "loadBalancerIP",
    "loadBalancerSourceRanges",
];

/// The kinds that every node may list, and the gateways' table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Services,
    Slices,
    Nodes,
    Namespaces,
    Ingresses,
    Policies,
    PodAddresses,
    GatewayTable,
}

impl Kind {
    /// Each kind with its storage prefix.
    pub(super) const ALL: [(Self, &str); 8] = [
        (Self::Services, SERVICES),
        (Self::Slices, SLICES),
        (Self::Nodes, NODES),
        (Self::Namespaces, NAMESPACES),
        (Self::Ingresses, "networking.k8s.io/ingresses"),
        (Self::Policies, "networking.k8s.io/networkpolicies"),
        (Self::PodAddresses, PODS),
        (Self::GatewayTable, "core/configmaps"),
    ];

    /// Whether a node publishes what it gets of this kind at its ports. Central nodes get only their part of these too.
    pub(super) fn is_published(self) -> bool {
        matches!(self, Self::Services | Self::Ingresses | Self::GatewayTable)
    }

    pub(crate) fn stored_at(storage_prefix: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(_, prefix)| *prefix == storage_prefix).map(|(kind, _)| kind)
    }
}

/// How much of an object a site sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Visibility {
    Hidden,
    Part,
    Whole,
}

/// What has been decoded of one object. The sites that get parts of it share this work.
#[derive(Default)]
pub(in crate::cacher) struct Parsed {
    tree: OnceCell<Value>,
    table: OnceCell<Table>,
    overlay: OnceCell<Arc<Object>>,
}

/// A site's scope for one kind.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SiteFilter {
    pub(crate) kind: Kind,
    pub(crate) scope: Arc<Scope>,
}

impl SiteFilter {
    /// Whether the site sees an object or a part of it. It runs for each site at each change, so it builds no tree.
    pub(crate) fn contains(&self, strategy: &dyn Strategy, object: &Object) -> bool {
        self.visibility(strategy, object) != Visibility::Hidden
    }

    fn visibility(&self, strategy: &dyn Strategy, object: &Object) -> Visibility {
        let (scope, namespace, name) = (&*self.scope, object.namespace(), object.name());
        let (whole, part) = match self.kind {
            Kind::Services if scope.is_central() => {
                (!scope.bound.contains(namespace) || is_shared(object), true)
            }
            Kind::Services => {
                let is_needed = is_essential(namespace, name) || scope.has_fleet_service(namespace, name);
                // A shared Service must not take the machines' ports from the site's own.
                (scope.owns(namespace) || is_needed, is_shared(object))
            }
            Kind::Slices => {
                let service = object.label(SERVICE_NAME).unwrap_or_default();
                let is_common = scope.shared.has(namespace, service) || is_essential(namespace, service);
                let is_local = scope.has_fleet_service(namespace, service)
                    && scope.nodes.iter().any(|node| object.refers_to("nodes", node));
                (scope.owns(namespace) || is_common, is_local)
            }
            Kind::Nodes => match site_of(object) {
                Some(site) => (site == scope.site, scope.shared.nodes.contains(name)),
                None => (false, true),
            },
            Kind::Namespaces => (scope.sees_namespace(name), false),
            Kind::Ingresses => (scope.sees_ingress(object), false),
            Kind::Policies => (scope.sees_namespace(namespace), false),
            Kind::PodAddresses => {
                let node = object.field(strategy, "spec.nodeName").unwrap_or_default();
                (scope.nodes.contains(node) || scope.shared.selects(object), false)
            }
            Kind::GatewayTable => (false, (namespace, name) == gateway::TABLE),
        };
        match (whole, part) {
            (true, _) => Visibility::Whole,
            (false, true) => Visibility::Part,
            (false, false) => Visibility::Hidden,
        }
    }

    /// An object as the site sees it, if it does.
    pub(crate) fn show(&self, strategy: &dyn Strategy, object: &Arc<Object>) -> Option<Arc<Object>> {
        self.show_parsed(strategy, object, &Parsed::default())
    }

    pub(in crate::cacher) fn show_parsed(
        &self,
        strategy: &dyn Strategy,
        object: &Arc<Object>,
        parsed: &Parsed,
    ) -> Option<Arc<Object>> {
        match self.visibility(strategy, object) {
            Visibility::Hidden => None,
            Visibility::Part => Some(self.part(strategy, object, parsed)),
            Visibility::Whole => Some(Arc::clone(object)),
        }
    }

    fn part(&self, strategy: &dyn Strategy, object: &Arc<Object>, parsed: &Parsed) -> Arc<Object> {
        let build =
            |value: &Value, revision| Arc::new(Object::new(strategy, object.key(), value).at(revision));
        if self.kind == Kind::Nodes {
            let overlay = || build(&View::Overlay.show(object, None, 0), object.revision());
            return Arc::clone(parsed.overlay.get_or_init(overlay));
        }
        let tree = parsed.tree.get_or_init(|| object.to_value(None, 0));
        let meta = ObjectMeta::of(tree);
        let metadata = json!({"name": meta.name(), "namespace": meta.namespace(), "uid": meta.uid()});
        let value = if self.kind == Kind::Services {
            let Some(internal) = unpublished(tree) else { return Arc::clone(object) };
            internal
        } else if self.kind == Kind::Slices {
            let is_local = |endpoint: &&Value| self.scope.nodes.contains(text(endpoint, "nodeName"));
            let endpoints: Vec<&Value> = list(tree, "endpoints").iter().filter(is_local).collect();
            let mut slice = json!({
                "metadata": metadata, "addressType": member(tree, "addressType"), "ports": member(tree, "ports"),
                "endpoints": endpoints,
            });
            sampan_api::meta::set(&mut slice, "labels", meta.labels().cloned().unwrap_or_default());
            slice
        } else {
            let read =
                || serde_json::from_str(text(member(tree, "data"), gateway::ENTRY)).unwrap_or_default();
            let whole = parsed.table.get_or_init(read);
            let table = if self.scope.is_central() {
                whole.at_central_nodes()
            } else {
                whole.at_site(&self.scope.site)
            };
            json!({"metadata": metadata, "data": {gateway::ENTRY: serde_json::to_string(&table).unwrap_or_default()}})
        };
        // Informers notice a change only by the version, and the part also changes with the scope.
        build(&value, object.revision().max(self.scope.since))
    }

    /// What the keys of the objects begin with that may look different with another scope.
    pub(in crate::cacher) fn affected_keys(&self, next: &Scope) -> Vec<String> {
        match self.kind {
            Kind::GatewayTable => Vec::new(),
            Kind::Nodes if self.scope.shared.nodes == next.shared.nodes => Vec::new(),
            Kind::Nodes | Kind::Namespaces => vec![String::new()],
            Kind::Slices | Kind::PodAddresses if self.scope.nodes != next.nodes => vec![String::new()],
            _ => self.scope.differences(next).into_iter().map(|namespace| format!("{namespace}/")).collect(),
        }
    }
}

/// A Service that is reached only at its cluster IPs; `None` if it is such a one already.
fn unpublished(service: &Value) -> Option<Value> {
    let spec = member(service, "spec");
    let has_node_ports = matches!(text(spec, "type"), "NodePort" | "LoadBalancer");
    if !has_node_ports && list(spec, "externalIPs").is_empty() {
        return None;
    }
    let mut spec = spec.as_object()?.clone();
    spec.retain(|field, _| !EXTERNAL_FIELDS.contains(&field.as_str()));
    if has_node_ports {
        spec.insert("type".to_owned(), "ClusterIP".into());
    }
    let ports = spec.get_mut("ports").and_then(Value::as_array_mut);
    for port in ports.into_iter().flatten().filter_map(Value::as_object_mut) {
        port.remove("nodePort");
    }
    Some(json!({"metadata": member(service, "metadata"), "spec": spec, "status": {"loadBalancer": {}}}))
}
