//! Parses the kubelet's requests as far as the mirror needs. Pure.

use http::{Method, Uri};
use percent_encoding::percent_decode_str;
use sampan_api::meta::ObjectMeta;
use sampan_api::scheme::{self, Resource};
use sampan_api::selector::fields::FieldSelector;
use serde_json::Value;

use crate::mirror::VIEWS;

/// The label of an endpoint slice with its Service's name.
pub(crate) const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// The operation of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Get,
    List,
    Watch,
    Create,
    Update,
    Patch,
    Delete,
}

/// The selection of a list or watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    /// All objects of the kind (in the namespace, if one is given).
    All,
    /// The object with this name.
    Name(String),
    /// Pods that are bound to this node.
    Node(String),
    /// A selection that the mirror does not support.
    Other,
}

/// A request for a resource.
#[derive(Clone, Debug)]
pub(crate) struct ResourceRequest {
    pub(crate) verb: Verb,
    pub(crate) resource: &'static Resource,
    /// Empty for cluster-scoped ones, and for lists over all namespaces.
    pub(crate) namespace: String,
    /// Empty for lists, watches and creations.
    pub(crate) name: String,
    /// Empty for the object itself.
    pub(crate) subresource: String,
    pub(crate) selection: Selection,
    /// The continue token of a list's later page; else empty.
    pub(crate) page: String,
    /// The name of the view that it asks for; else empty.
    pub(crate) view: String,
    /// Its label selector; else empty.
    labels: String,
}

impl ResourceRequest {
    /// Parses a request; `None` if it is not about a known resource.
    pub(crate) fn parse(method: &Method, uri: &Uri) -> Option<Self> {
        let segments: Vec<String> = uri
            .path()
            .split('/')
            .filter(|segment| !segment.is_empty())
            .map(|segment| percent_decode_str(segment).decode_utf8_lossy().into_owned())
            .collect();
        let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
        let (group, version, rest) = match segments.as_slice() {
            ["api", version, rest @ ..] => ("", *version, rest),
            ["apis", group, version, rest @ ..] => (*group, *version, rest),
            _ => return None,
        };
        let (namespace, rest) = match rest {
            // This is a namespace itself, or one of its subresources.
            ["namespaces"] | ["namespaces", _] | ["namespaces", _, "status" | "finalize"] => ("", rest),
            ["namespaces", namespace, rest @ ..] => (*namespace, rest),
            rest => ("", rest),
        };
        let (plural, name, subresource) = match rest {
            [plural] => (*plural, "", ""),
            [plural, name] => (*plural, *name, ""),
            [plural, name, subresource] => (*plural, *name, *subresource),
            _ => return None,
        };
        let query = Query::parse(uri.query().unwrap_or_default());
        let verb = match *method {
            Method::GET if query.watch => Verb::Watch,
            Method::GET if name.is_empty() => Verb::List,
            Method::GET => Verb::Get,
            Method::POST => Verb::Create,
            Method::PUT => Verb::Update,
            Method::PATCH => Verb::Patch,
            Method::DELETE => Verb::Delete,
            _ => return None,
        };
        Some(Self {
            verb,
            resource: scheme::by_gvr(group, version, plural)?,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            subresource: subresource.to_owned(),
            selection: query.selection,
            page: query.page,
            view: query.view,
            labels: query.labels,
        })
    }

    /// The Service whose endpoints are fetched on demand by this request.
    pub(crate) fn service(&self) -> Option<&str> {
        self.labels.strip_prefix(SERVICE_NAME)?.strip_prefix('=').filter(|_| self.view == "service")
    }

    /// What the mirror's keys for the response's objects begin with, if they are kept apart from whole objects. The view
    /// `local` is not: it takes the place of all slices.
    pub(crate) fn view_prefix(&self) -> Option<String> {
        let plural = &self.resource.plural;
        match self.view.as_str() {
            "overlay" | "policy" => Some(format!("{VIEWS}{plural}/")),
            _ => self.service().map(|service| format!("{VIEWS}{plural}/{}/{service}/", self.namespace)),
        }
    }

    /// Whether it is about a kind of which the node may have versions of its own, and about whole objects.
    pub(crate) fn is_overlaid(&self) -> bool {
        let kinds = ["pods", "services", "configmaps", "secrets", "ingresses", "networkpolicies"];
        kinds.contains(&self.resource.plural.as_str())
            && self.view.is_empty()
            && self.selection != Selection::Other
    }

    /// Whether a list or watch wants an object.
    pub(crate) fn selects(&self, object: &Value) -> bool {
        let about = ObjectMeta::of(object);
        (self.namespace.is_empty() || about.namespace() == self.namespace)
            && match &self.selection {
                Selection::All => true,
                Selection::Name(name) => about.name() == name,
                Selection::Node(node) => {
                    object.pointer("/spec/nodeName").and_then(Value::as_str) == Some(node)
                }
                Selection::Other => false,
            }
    }

    /// The plural of a resource of the core group; empty for others.
    pub(crate) fn core(&self) -> &'static str {
        if self.resource.group.is_empty() { &self.resource.plural } else { "" }
    }
}

struct Query {
    watch: bool,
    selection: Selection,
    page: String,
    view: String,
    labels: String,
}

impl Query {
    fn parse(text: &str) -> Self {
        let mut query = Self {
            watch: false,
            selection: Selection::All,
            page: String::new(),
            view: String::new(),
            labels: String::new(),
        };
        for (name, value) in form_urlencoded(text) {
            match name.as_str() {
                "watch" => query.watch = matches!(value.as_str(), "true" | "1"),
                "continue" => query.page = value,
                "sampanView" => query.view = value,
                "labelSelector" if !value.is_empty() => {
                    (query.selection, query.labels) = (Selection::Other, value)
                }
                "fieldSelector" if !value.is_empty() && query.selection == Selection::All => {
                    query.selection = chosen(&value);
                }
                _ => {}
            }
        }
        query
    }
}

fn chosen(selector: &str) -> Selection {
    let Ok(selector) = FieldSelector::parse(selector) else { return Selection::Other };
    if selector.requirements().len() > 1 {
        return Selection::Other;
    }
    match (selector.exact("metadata.name"), selector.exact("spec.nodeName")) {
        (Some(name), None) => Selection::Name(name.to_owned()),
        (None, Some(node)) => Selection::Node(node.to_owned()),
        _ => Selection::Other,
    }
}

/// The pairs of a query.
fn form_urlencoded(text: &str) -> impl Iterator<Item = (String, String)> {
    let decode = |part: &str| percent_decode_str(&part.replace('+', " ")).decode_utf8_lossy().into_owned();
    text.split('&').filter(|pair| !pair.is_empty()).map(move |pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (decode(name), decode(value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(method: Method, uri: &str) -> Option<(Verb, &'static str, String, String, String, Selection)> {
        let ask = ResourceRequest::parse(&method, &uri.parse().unwrap())?;
        Some((
            ask.verb,
            ask.resource.plural.as_str(),
            ask.namespace,
            ask.name,
            ask.subresource,
            ask.selection,
        ))
    }

    #[test]
    fn the_kubelets_requests_are_parsed() {
        let owned = |texts: [&str; 3]| texts.map(str::to_owned);
        let cases = [
            (
                Method::GET,
                "/api/v1/pods?&fieldSelector=spec.nodeName%3Dn1&limit=500",
                (Verb::List, "pods", ["", "", ""], Selection::Node("n1".into())),
            ),
            (
                Method::GET,
                "/api/v1/pods?watch=true&fieldSelector=spec.nodeName%3Dn1&resourceVersion=1",
                (Verb::Watch, "pods", ["", "", ""], Selection::Node("n1".into())),
            ),
            (
                Method::GET,
                "/api/v1/namespaces/ns/configmaps?fieldSelector=metadata.name%3Da",
                (Verb::List, "configmaps", ["ns", "", ""], Selection::Name("a".into())),
            ),
            (Method::GET, "/api/v1/nodes/n1", (Verb::Get, "nodes", ["", "n1", ""], Selection::All)),
            (
                Method::PATCH,
                "/api/v1/namespaces/ns/pods/p/status?",
                (Verb::Patch, "pods", ["ns", "p", "status"], Selection::All),
            ),
            (
                Method::POST,
                "/api/v1/namespaces/ns/serviceaccounts/default/token",
                (Verb::Create, "serviceaccounts", ["ns", "default", "token"], Selection::All),
            ),
            (
                Method::PUT,
                "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n1",
                (Verb::Update, "leases", ["kube-node-lease", "n1", ""], Selection::All),
            ),
            (Method::GET, "/api/v1/namespaces/ns", (Verb::Get, "namespaces", ["", "ns", ""], Selection::All)),
            (
                Method::GET,
                "/api/v1/pods?labelSelector=a%3Db&fieldSelector=spec.nodeName%3Dn1",
                (Verb::List, "pods", ["", "", ""], Selection::Other),
            ),
        ];
        for (method, uri, (verb, plural, place, selection)) in cases {
            let [namespace, name, subresource] = owned(place);
            assert_eq!(
                parse(method, uri),
                Some((verb, plural, namespace, name, subresource, selection)),
                "{uri}"
            );
        }
    }

    #[test]
    fn requests_for_no_resource_are_ignored() {
        for uri in ["/version", "/api", "/api/v1", "/apis/none/v1/things", "/api/v1/pods/a/b/c"] {
            assert_eq!(parse(Method::GET, uri), None, "{uri}");
        }
    }
}
