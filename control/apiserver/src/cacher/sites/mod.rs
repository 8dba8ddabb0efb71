//! What the nodes of a site may read: their site's objects, shared ones, and what their own pods need.
//!
//! The feed keeps a [`Scope`] for each site (`directory`), in step with the caches. A [`SiteFilter`] applies it to one kind
//! (`filter`), as part of a selection. When a scope changes, its watchers get an event for each object that has come into it or
//! left it. A list or watch from an earlier revision is then refused as expired, so that its client lists again.
//!
//! While a namespace is bound, central nodes have a scope too, which keeps the sites' Ingresses and Gateways from them, and
//! the node ports and external addresses of the sites' Services. No history of scopes is kept. A node that moves to
//! another site lists again, too.

mod directory;
mod filter;
mod scope;

use std::sync::Arc;

use sampan_api::sites;
use sampan_api::status::Status;

use super::{Caches, Object};
use crate::enrolled;

pub(super) use directory::{Directory, Outdated};
pub(super) use filter::Parsed;
pub(crate) use filter::{Kind, SiteFilter};
pub(crate) use scope::Scope;

pub(crate) const NAMESPACES: &str = "core/namespaces";
pub(crate) const NODES: &str = "core/nodes";
const PODS: &str = "core/pods";
const SERVICES: &str = "core/services";
const SLICES: &str = "discovery.k8s.io/endpointslices";
/// The label of an EndpointSlice that names its Service.
const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// The annotation of a pod that a node has created for one of its static pods.
pub(crate) const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

/// What a node may see.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    /// `None` for a central node.
    pub(crate) scope: Option<Arc<Scope>>,
    /// The revision before which the node may have seen other objects.
    since: u64,
    central: Central,
}

/// What central nodes see of the kinds that nodes publish.
#[derive(Clone, Debug, Default)]
struct Central {
    /// `None` while no namespace is bound: they see everything.
    scope: Option<Arc<Scope>>,
    /// The revision at which it last changed.
    since: u64,
}

impl Access {
    /// The filter for a kind; `None` if the node sees all of it.
    pub(crate) fn filter(&self, kind: Kind) -> Option<SiteFilter> {
        let central = self.central.scope.as_ref().filter(|_| kind.is_published());
        self.scope.as_ref().or(central).map(|scope| SiteFilter { kind, scope: Arc::clone(scope) })
    }

    /// The revision before which the node may have seen other objects of a kind.
    pub(crate) fn since(&self, kind: Kind) -> u64 {
        if self.scope.is_none() && kind.is_published() {
            self.since.max(self.central.since)
        } else {
            self.since
        }
    }
}

/// The site of a Node or a Namespace.
pub(crate) fn site_of(object: &Object) -> Option<&str> {
    object.label(sites::LABEL).filter(|site| !site.is_empty())
}

/// Whether an object is declared shared.
fn is_shared(object: &Object) -> bool {
    object.label(sites::SHARED_LABEL) == Some("true")
}

impl Caches {
    /// What a node may see now. A site's machine that has no Node sees only what every site sees.
    pub(crate) async fn access(&self, node: &str) -> Result<Access, Status> {
        let (mut access, is_registered) = {
            let directory = self.sites.read();
            (directory.access(node)?, self.cacher(NODES).is_some_and(|nodes| nodes.get(node).is_some()))
        };
        if !is_registered
            && enrolled::assigned(&*self.storage, node).await?.is_some_and(|record| record.site().is_some())
        {
            access.scope = Some(Arc::default());
        }
        Ok(access)
    }

    /// Whether a node's access is still the same. If so, it was valid for whatever has been read from the caches meanwhile.
    pub(crate) fn is_current(&self, node: &str, access: &Access) -> bool {
        self.sites
            .read()
            .access(node)
            .is_ok_and(|now| (now.since, now.central.since) == (access.since, access.central.since))
    }
}
