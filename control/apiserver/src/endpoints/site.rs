//! Limits a node's `get`, `list` and `watch` to what its site sees.

use sampan_api::gateway;
use sampan_api::status::Status;

use crate::cacher::sites::{Access, Kind, SiteFilter};
use crate::call::{Call, Target, authz};

/// A node's read whose result depends on the node's site, even if it has none now.
pub(super) struct NodeRead<'a> {
    pub(super) node: &'a str,
    call: &'a Call,
    kind: Kind,
    access: Access,
}

impl<'a> NodeRead<'a> {
    /// `None` if the request is no such read.
    pub(super) async fn of(call: &'a Call, target: Target<'_>) -> Result<Option<Self>, Status> {
        let Some(node) = call.user.node_name() else { return Ok(None) };
        let (namespace, name) = (call.info.namespace.as_str(), call.info.name.as_str());
        let kind = match target.resource.storage.as_deref().and_then(Kind::stored_at) {
            // The authorizer allows a node only its own of these.
            Some(Kind::PodAddresses) if target.resource.is_core("pods") => None,
            Some(Kind::GatewayTable) if (namespace, name) != gateway::TABLE => None,
            Some(Kind::Nodes) if name == node => None,
            kind => kind,
        };
        let Some(kind) = kind else { return Ok(None) };
        let access = call.state.caches.access(node).await?;
        call.state.caches.wait_for(access.since(kind)).await?;
        Ok(Some(Self { node, call, kind, access }))
    }

    /// `None` if the node sees all objects of the kind.
    pub(super) fn filter(&self) -> Option<SiteFilter> {
        self.access.filter(self.kind)
    }

    /// Refuses with 410 to go on from a revision at which the node saw other objects.
    pub(super) fn check_revision(&self, revision: u64) -> Result<(), Status> {
        let since = self.access.since(self.kind);
        if revision < since {
            return Err(Status::expired(format!("too old resource version: {revision} ({since})")));
        }
        Ok(())
    }

    /// Whether the node still sees the same. If not, the read has to be repeated.
    pub(super) fn is_current(&self) -> bool {
        self.call.state.caches.is_current(self.node, &self.access)
    }
}

/// Whether a watch is a node's, of an object that it may read only while it needs it.
pub(super) fn is_by_need(call: &Call, target: Target<'_>) -> bool {
    call.user.node_name().is_some()
        && ["secrets", "configmaps", "persistentvolumes"].iter().any(|plural| target.resource.is_core(plural))
}

/// Authorizes such a watch again, if the node has a site: a watch lasts as long as the node's connection.
pub(super) async fn check_need(call: &Call) -> Result<(), Status> {
    match call.user.node_name() {
        Some(node) if call.state.caches.access(node).await?.scope.is_some() => {
            authz::may(call, &call.info).await
        }
        _ => Ok(()),
    }
}
