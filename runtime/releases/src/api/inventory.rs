//! Which objects belong to a Release.

use std::collections::BTreeSet;

use http::Method;
use sampan_manifests::{Applied, Applier, ApplyError, Inventory, Target, union};
use sampan_util::json::text;
use serde_json::{Value, json};

use super::error::ReleaseError;
use super::release::{Release, optional};
use crate::model::spec::NAMESPACE;
use crate::model::workloads::describe;

/// An error of the API about one of the release's objects.
pub(crate) fn object_error(object: &Value, source: ApplyError) -> ReleaseError {
    ReleaseError::Object { object: describe(object), source }
}

/// The addresses of those objects whose kinds the API serves.
pub(crate) async fn targets<'a>(
    applier: &Applier,
    objects: impl IntoIterator<Item = &'a Value, IntoIter: Send> + Send,
) -> Result<BTreeSet<Target>, ReleaseError> {
    let mut targets = BTreeSet::new();
    for object in objects {
        match applier.target(object).await {
            Ok(target) => drop(targets.insert(target)),
            Err(error) if error.is_unknown_kind() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(targets)
}

/// These objects as an inventory has them.
pub(crate) fn applied(targets: BTreeSet<Target>) -> Applied {
    Applied::from([("release".to_owned(), targets)])
}

impl Release {
    pub(crate) fn inventory(&self) -> Inventory {
        Inventory::new(self.inventory_name())
    }

    fn inventory_name(&self) -> String {
        let site = self.site.as_ref().map(|site| format!(".{}", site.namespace));
        format!("release.{}{}", self.name, site.unwrap_or_default())
    }

    /// Makes a site's namespace the owner of its inventory, which then lasts as long as the objects can. A Release that is
    /// created again needs it to prune them.
    pub(crate) async fn own_inventory(&self) -> Result<(), ReleaseError> {
        let Some(site) = &self.site else { return Ok(()) };
        let path = format!("/api/v1/namespaces/{}", site.namespace);
        let Some(namespace) = optional(self.applier.request(Method::GET, &path, None).await)? else {
            return Ok(());
        };
        let uid = text(&namespace, "/metadata/uid");
        let owner = json!({"apiVersion": "v1", "kind": "Namespace", "name": site.namespace, "uid": uid});
        let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{}", self.inventory_name());
        let patch = json!({"metadata": {"ownerReferences": [owner]}});
        optional(self.applier.request(Method::PATCH, &path, Some(&patch)).await).map(drop)
    }

    /// Records that these objects belong to the release, so that no directory of manifests deletes them.
    pub(crate) async fn claim(&self, objects: &[Value]) -> Result<(), ReleaseError> {
        let wanted = applied(targets(&self.applier, objects).await?);
        let (own, _) = self.inventory().read(&self.applier).await?;
        self.inventory().write(&self.applier, &own, &union(&own, &wanted)).await?;
        self.own_inventory().await
    }
}
