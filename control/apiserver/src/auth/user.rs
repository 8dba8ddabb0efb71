//! An authenticated identity.

use std::collections::BTreeMap;

use sampan_pki::groups::{MASTERS, NODES, SERVERS};

/// The group of everyone who is authenticated.
pub(crate) const ALL_AUTHENTICATED: &str = "system:authenticated";
/// Where [`UserInfo::extra`] has the key that a machine of the cluster proved: SHA-256 of the public
/// key (`SubjectPublicKeyInfo`), hex.
pub const KEY_EXTRA: &str = "sampan.io/key-id";
/// Where it has the organizational unit of a machine's certificate, which states a node's site.
pub(crate) const UNIT_EXTRA: &str = "sampan.io/unit";
/// How the names of nodes' agents begin.
const NODE_PREFIX: &str = "system:node:";
const ANONYMOUS: &str = "system:anonymous";
const ALL_UNAUTHENTICATED: &str = "system:unauthenticated";

/// The user who makes a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserInfo {
    /// Unique name: `kubernetes-admin`, `system:serviceaccount:default:default`.
    pub name: String,
    /// Distinguishes users that had the same name at different times; often empty.
    pub uid: String,
    /// Groups.
    pub groups: Vec<String>,
    /// Whatever else the authenticator knows.
    pub extra: BTreeMap<String, Vec<String>>,
}

impl UserInfo {
    /// An authenticated user with these groups (and the group of all authenticated).
    pub fn new<'a>(name: impl Into<String>, groups: impl IntoIterator<Item = &'a str>) -> Self {
        let mut groups: Vec<String> = groups.into_iter().map(str::to_owned).collect();
        if !groups.iter().any(|g| g == ALL_AUTHENTICATED) {
            groups.push(ALL_AUTHENTICATED.to_owned());
        }
        Self { name: name.into(), groups, ..Self::default() }
    }

    /// A part of the cluster itself, such as `system:kube-scheduler`.
    pub fn component(name: impl Into<String>) -> Self {
        Self::new(name, [])
    }

    /// An administrator, who may do everything.
    pub fn admin(name: impl Into<String>) -> Self {
        Self::new(name, [MASTERS])
    }

    /// The node agent of a node.
    pub fn node(name: &str) -> Self {
        Self::new(format!("{NODE_PREFIX}{name}"), [NODES])
    }

    /// A server of the cluster, as its machine certificate names it.
    pub fn server(name: &str) -> Self {
        Self::new(format!("sampan:server:{name}"), [SERVERS])
    }

    /// A user without credentials: may ask for health and version.
    pub fn anonymous() -> Self {
        Self { name: ANONYMOUS.into(), groups: vec![ALL_UNAUTHENTICATED.into()], ..Self::default() }
    }

    /// A service account, as its token proves it.
    pub(crate) fn service_account(namespace: &str, name: &str, uid: &str) -> Self {
        let group = format!("system:serviceaccounts:{namespace}");
        let mut user = Self::new(
            format!("system:serviceaccount:{namespace}:{name}"),
            ["system:serviceaccounts", &group],
        );
        uid.clone_into(&mut user.uid);
        user
    }

    /// The name of the node whose agent this is, if it is one.
    pub fn node_name(&self) -> Option<&str> {
        self.name.strip_prefix(NODE_PREFIX).filter(|name| !name.is_empty() && self.in_group(NODES))
    }

    /// The name of the cluster's component that this is, if it is one.
    pub(crate) fn component_name(&self) -> Option<&str> {
        match self.name.strip_prefix("system:") {
            Some(name @ ("apiserver" | "kube-controller-manager" | "kube-scheduler")) => Some(name),
            _ => self.node_name().map(|_| "kubelet"),
        }
    }

    /// Whether the user belongs to a group.
    pub fn in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|g| g == group)
    }
}
