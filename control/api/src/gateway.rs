//! Gateway API as the nodes see it.
//!
//! A controller reads GatewayClasses, Gateways and HTTPRoutes and publishes one [`Table`] in a ConfigMap, from which all
//! nodes serve. So nodes need not watch Gateway API's kinds, which a cluster may not have. Each rule names its sites,
//! and the API server gives each node only its part of the table.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The API group of these kinds.
pub const GROUP: &str = "gateway.networking.k8s.io";
/// The `controllerName` of GatewayClasses whose gateways the nodes serve.
pub const CONTROLLER: &str = "sampan.dev/gateway";
/// Namespace and name of the ConfigMap with the table.
pub const TABLE: (&str, &str) = ("kube-system", "sampan-gateways");
/// The key in that ConfigMap's data that holds the table.
pub const ENTRY: &str = "table";

/// What the nodes serve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// The routing rules, in order: the first that matches a request applies.
    pub rules: Vec<Rule>,
    /// The TLS certificates by host; one with an empty host is for all other hosts.
    pub certificates: Vec<Certificate>,
    /// The CA certificates (PEM) by which backends are verified, by `namespace/name` of their ConfigMaps.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ca_bundles: BTreeMap<String, String>,
}

impl Table {
    /// The part that the nodes of a site get.
    #[must_use]
    pub fn at_site(&self, site: &str) -> Self {
        self.part(|audience| audience.includes(site))
    }

    /// The part that central nodes get: all but what is for one site alone.
    #[must_use]
    pub fn at_central_nodes(&self) -> Self {
        self.part(|audience| !matches!(audience, Audience::Site(_)))
    }

    fn part(&self, is_wanted: impl Fn(&Audience) -> bool) -> Self {
        let rules: Vec<Rule> = self.rules.iter().filter(|rule| is_wanted(&rule.audience)).cloned().collect();
        let certificates = self.certificates.iter().filter(|one| is_wanted(&one.audience));
        let backends =
            rules.iter().flat_map(|rule| &rule.backends).filter_map(|backend| backend.tls.as_ref());
        let used = backends.flat_map(|tls| &tls.validation.ca_bundles);
        let ca_bundles = used.filter_map(|key| Some((key.clone(), self.ca_bundles.get(key)?.clone())));
        Self { certificates: certificates.cloned().collect(), ca_bundles: ca_bundles.collect(), rules }
    }
}

/// The nodes that get a rule or a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audience {
    /// Central nodes, and no site.
    #[default]
    Central,
    /// One site.
    Site(String),
    /// Every site, and central nodes.
    All,
}

impl Audience {
    /// Whether the nodes of this site are part of it.
    pub fn includes(&self, site: &str) -> bool {
        match self {
            Self::Central => false,
            Self::Site(own) => own == site,
            Self::All => true,
        }
    }

    fn is_central(&self) -> bool {
        *self == Self::Central
    }
}

/// The certificate of a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// `a.b`, `*.b`, or empty.
    pub host: String,
    /// The namespace of the secret.
    pub namespace: String,
    /// The name of the secret with the certificate.
    pub secret: String,
    /// The sites whose nodes may read it.
    #[serde(default, skip_serializing_if = "Audience::is_central")]
    pub audience: Audience,
}

/// A routing rule: which requests it matches, and what happens to them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The route's namespace.
    pub namespace: String,
    /// The route's name.
    pub route: String,
    /// Whether it matches requests over TLS, or those without TLS.
    pub tls: bool,
    /// `a.b`, `*.b` for all hosts below `b`, or empty for any host.
    pub host: String,
    /// The path.
    pub path: Path,
    /// The method; `None`: any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// Headers that a request must have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<Match>,
    /// Query parameters that a request must have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parameters: Vec<Match>,
    /// Changes to the request and the response.
    #[serde(default)]
    pub changes: Changes,
    /// If present, the client is redirected instead of being answered by a backend.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect: Option<Redirect>,
    /// The backends, among which requests are distributed by weight.
    #[serde(default)]
    pub backends: Vec<Backend>,
    /// The timeout for a response, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<u64>,
    /// The sites whose nodes serve it.
    #[serde(default, skip_serializing_if = "Audience::is_central")]
    pub audience: Audience,
}

/// How a request's path is compared with the rule's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Path {
    /// The whole path must be equal.
    Exact(String),
    /// The path must begin with these path elements.
    Prefix(String),
    /// The whole path must match this regular expression.
    Pattern(String),
}

impl Default for Path {
    fn default() -> Self {
        Self::Prefix("/".to_owned())
    }
}

/// A header or query parameter, and the value that it must have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Match {
    /// Its name.
    pub name: String,
    /// Its value.
    pub value: String,
    /// Whether the value is a regular expression.
    #[serde(default)]
    pub pattern: bool,
}

/// Changes to the request and to the response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Changes to the request's headers.
    #[serde(default)]
    pub request: Headers,
    /// Changes to the response's headers.
    #[serde(default)]
    pub answer: Headers,
    /// The host name that the backend gets in place of the client's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The path that the backend gets in place of the client's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<NewPath>,
}

/// Changes of headers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Headers {
    /// Headers that are set to these values, in place of any that they had.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set: Vec<(String, String)>,
    /// Headers to which these values are added.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub add: Vec<(String, String)>,
    /// Headers that are removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<String>,
}

/// How a path is replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewPath {
    /// Replaces the whole path.
    Whole(String),
    /// Replaces the prefix that the rule matched.
    Prefix(String),
}

/// Where a client is redirected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    /// `http` or `https`; `None`: the request's scheme.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheme: Option<String>,
    /// The host; `None`: the request's host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The port; `None`: the default port of `scheme`, or the request's port if there is no `scheme`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The path; `None`: the request's path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<NewPath>,
    /// The HTTP status code of the response.
    pub status: u16,
}

/// A service that answers requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    /// The service's namespace.
    pub namespace: String,
    /// The service's name, for requests in plain text. If it is empty and there is no `tls`, the route's reference is not
    /// valid: this backend's share of the requests fails.
    pub service: String,
    /// The service's port.
    pub port: u16,
    /// Its weight: its share of the requests, relative to the other backends.
    pub weight: u32,
    /// Present if a BackendTLSPolicy targets the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsBackend>,
}

/// A service that is reached over TLS only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsBackend {
    /// The service's name. It is not in [`Backend::service`], so that a node of an earlier release fails the requests
    /// instead of sending them in plain text.
    pub service: String,
    /// How its certificate is verified.
    pub validation: Validation,
}

/// How the certificate of a backend is verified.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Validation {
    /// The server name in the handshake (SNI).
    pub hostname: String,
    /// Keys of [`Table::ca_bundles`]; empty: the CAs that the node's system trusts.
    pub ca_bundles: Vec<String>,
    /// The certificate must be for one of these DNS names, or for one of `uris`.
    pub dns_names: Vec<String>,
    /// URIs, such as SPIFFE IDs.
    pub uris: Vec<String>,
}

/// Whether a host matches `pattern`: `a.b`, `*.b`, or empty for any host.
#[must_use]
pub fn host_matches(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(rest) => host.len() > rest.len() && host.ends_with(rest),
        None => pattern.is_empty() || pattern == host,
    }
}
