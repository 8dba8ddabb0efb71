//! Lets a node download the files of the images that a release's pods would need there, and nothing else of a bundle.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use http::Method;
use sampan_bundle::Store;
use sampan_images::Digest;
use sampan_manifests::Applier;
use sampan_util::error::chain;
use serde_json::Value;

use crate::api::SiteScope;
use crate::api::error::ReleaseError;
use crate::api::{self, COLLECTION, COMPONENT, Release};
use crate::machine::Machine;
use crate::model::calls::install::{Order, Task};
use crate::model::state::Status;
use crate::model::workloads::{items, site_of};

/// The grants for releases, on every server.
pub struct Grants {
    client: kube::Client,
    store: Store,
}

impl Grants {
    /// The client must have all permissions.
    #[must_use]
    pub fn new(client: kube::Client, machine: &Machine) -> Self {
        Self { client, store: machine.store() }
    }

    async fn allows(&self, node: &str, digest: &Digest) -> Result<bool, ReleaseError> {
        let applier = Applier::new(self.client.clone(), COMPONENT);
        let node =
            applier.request(Method::GET, &format!("/api/v1/nodes/{}", api::escape(node)), None).await?;
        for (release, status) in self.releases_for(&applier, &node).await? {
            for revision in [status.next.map(|next| next.revision), status.current].into_iter().flatten() {
                let Ok(rendering) = release.render(&revision).await else { continue };
                if Order::new(&release.name, &rendering, &node, Task::Stage).has_file(digest) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The Releases without a selector of sites, and the SiteReleases of a node's site.
    async fn releases_for(
        &self,
        applier: &Applier,
        node: &Value,
    ) -> Result<Vec<(Release, Status)>, ReleaseError> {
        let mut found = Vec::new();
        for object in items(&applier.request(Method::GET, COLLECTION, None).await?, "/items") {
            let Ok(release) = Release::of(&self.client, object, Vec::new()) else { continue };
            if release.spec.site_selector.is_none() {
                found.extend(api::status_of(object).ok().map(|status| (release, status)));
            } else if let Some(site) = site_of(node) {
                let site = Arc::new(SiteScope::new(Arc::new(release), site, Arc::default()));
                let path = format!("{}/{}", api::site_collection(&site.namespace), site.fleet.name);
                let Some(object) = api::optional(applier.request(Method::GET, &path, None).await)? else {
                    continue;
                };
                found.extend(
                    api::status_of(&object).ok().map(|status| (Release::at_site(site, &object), status)),
                );
            }
        }
        Ok(found)
    }
}

#[async_trait]
impl sampan_distribution::Grants for Grants {
    async fn file(&self, node: &str, digest: &Digest) -> bool {
        self.allows(node, digest).await.unwrap_or_else(|error| {
            tracing::debug!(node, why = chain(&error), "failed to check whether a release grants a file");
            false
        })
    }

    async fn locate(&self, digest: &Digest) -> Option<PathBuf> {
        // Other servers ask for a bundle's table of contents too.
        [self.store.blob(digest), self.store.table(digest)].into_iter().find(|path| path.is_file())
    }
}
