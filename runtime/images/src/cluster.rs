//! Decides where an image comes from: an import on one of the cluster's servers, a registry, or a server that pulls it
//! for this node. The transfer from servers is behind [`Cluster`].

use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use sampan_cri::{ImageError, Progress};
use serde::{Deserialize, Serialize};

use crate::single_flight::Stage;
use crate::{Digest, ImageKind, Reference};

/// How long a registry may be silent before a server is asked as well.
const HEAD_START: Duration = Duration::from_secs(3);

/// Where a server looks for an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Scope {
    /// Among the imported images of all servers.
    Imports,
    /// In its registry.
    Registry,
}

/// An image that a node needs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ImageRequest {
    /// Its name.
    pub name: Reference,
    /// What it is used for.
    pub kind: ImageKind,
    /// Where servers look for it.
    pub scope: Scope,
}

/// Who pulls the images that no server has imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullOrder {
    /// The node alone: it is a server's own.
    OwnNode,
    /// The node, or its server if the node reaches no registry.
    RegistryFirst,
    /// Its server, or the node if that fails.
    ServerFirst,
}

/// The cluster's servers as a source of images.
#[async_trait]
pub trait Cluster: Send + Sync + 'static {
    /// Who pulls from registries.
    fn order(&self) -> PullOrder;

    /// Checks that a server can send the image. The server may pull it, but nothing is downloaded from there.
    ///
    /// # Errors
    /// Why no server can.
    async fn find(&self, request: &ImageRequest) -> Result<(), ImageError>;

    /// Stores the image on this node, and returns its ID; `None` if no server has imported it, or the node's own import
    /// is the newest.
    ///
    /// # Errors
    /// [`ImageError::Unreachable`] if the node's copy, if any, should be used for now.
    async fn fetch(&self, request: &ImageRequest, stage: &Stage) -> Result<Option<Digest>, ImageError>;
}

/// The result of a pull.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Pulled<T> {
    /// The registry's result.
    Directly(T),
    /// The ID of the image that a server sent.
    FromServer(Digest),
}

/// The ID of an image that replaces an import of this node. Only a server's own imports are replaced, by newer ones of
/// other servers.
pub(crate) async fn newer_import(
    cluster: Option<&dyn Cluster>,
    name: &str,
    kind: ImageKind,
) -> Option<Digest> {
    let cluster = cluster.filter(|cluster| cluster.order() == PullOrder::OwnNode)?;
    let request = ImageRequest { name: name.parse().ok()?, kind, scope: Scope::Imports };
    cluster.fetch(&request, &Stage::default()).await.ok()?
}

/// Gets an image from the first source that has it. `direct` pulls it from its registry, and reports to `stage`.
pub(crate) async fn pull<T: Send>(
    cluster: Option<&dyn Cluster>,
    name: &Reference,
    kind: ImageKind,
    stage: &Stage,
    mut direct: BoxFuture<'_, Result<T, ImageError>>,
) -> Result<Pulled<T>, ImageError> {
    let Some(cluster) = cluster else { return direct.await.map(Pulled::Directly) };
    // An import hides the registry's image of the same name, which may be a stranger's.
    let imports = ImageRequest { name: name.clone(), kind, scope: Scope::Imports };
    if let Some(id) = cluster.fetch(&imports, stage).await? {
        return Ok(Pulled::FromServer(id));
    }
    let request = ImageRequest { scope: Scope::Registry, ..imports };
    let own_error = match cluster.order() {
        PullOrder::OwnNode => return direct.await.map(Pulled::Directly),
        PullOrder::ServerFirst => {
            return match from_server(cluster, &request, stage).await {
                Err(error) => direct.await.map(Pulled::Directly).map_err(|own| combine(own, error)),
                served => served,
            };
        }
        PullOrder::RegistryFirst => tokio::select! {
            pulled = &mut direct => match pulled {
                Err(error @ ImageError::Unreachable { .. }) => Some(error),
                pulled => return pulled.map(Pulled::Directly),
            },
            () = server_overtakes(cluster, &request, stage) => None,
        },
    };
    drop(direct);
    from_server(cluster, &request, stage).await.map_err(|error| match own_error {
        Some(own) => combine(own, error),
        None => error,
    })
}

/// Returns if a server has the image before the registry has begun to send it, as when a firewall drops packets.
async fn server_overtakes(cluster: &dyn Cluster, request: &ImageRequest, stage: &Stage) {
    let is_silent = || matches!(stage.get(), Some(Progress::Fetching { total: 0, .. } | Progress::Waiting));
    tokio::time::sleep(HEAD_START).await;
    if !(is_silent() && cluster.find(request).await.is_ok() && is_silent()) {
        std::future::pending::<()>().await;
    }
}

async fn from_server<T>(
    cluster: &dyn Cluster,
    request: &ImageRequest,
    stage: &Stage,
) -> Result<Pulled<T>, ImageError> {
    let id = cluster.fetch(request, stage).await?;
    let missing = || ImageError::Pull { name: request.name.to_string(), why: "not found".to_owned() };
    id.map(Pulled::FromServer).ok_or_else(missing)
}

/// The error after the node and its server have failed. It stays the node's, so that a node without a registry still
/// uses its copy.
fn combine(own: ImageError, server: ImageError) -> ImageError {
    match (own, server) {
        (ImageError::Unreachable { .. }, unsupported @ ImageError::Unsupported { .. }) => unsupported,
        (
            ImageError::Unreachable { name, why },
            ImageError::Pull { why: other, .. }
            | ImageError::Unreachable { why: other, .. }
            | ImageError::Store(other),
        ) => ImageError::Unreachable { name, why: format!("{why}; through a server: {other}") },
        (own, _) => own,
    }
}

/// The error for an image that was removed right after a server had sent it.
pub(crate) fn removed(id: &Digest) -> ImageError {
    ImageError::Store(format!("the image {id} was removed right after it was pulled"))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// Servers that have an image in one scope.
    struct Fake(PullOrder, Option<Scope>);

    fn unreachable(why: &str) -> ImageError {
        ImageError::Unreachable { name: "a".into(), why: why.into() }
    }

    #[async_trait]
    impl Cluster for Fake {
        fn order(&self) -> PullOrder {
            self.0
        }

        async fn find(&self, request: &ImageRequest) -> Result<(), ImageError> {
            self.fetch(request, &Stage::default()).await.map(drop)
        }

        async fn fetch(&self, request: &ImageRequest, _: &Stage) -> Result<Option<Digest>, ImageError> {
            match request.scope {
                scope if Some(scope) == self.1 => Ok(Some(Digest::of(b"a"))),
                Scope::Imports => Ok(None),
                Scope::Registry => Err(unreachable("no route")),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_image_comes_from_the_first_source_that_has_it() {
        use PullOrder::{OwnNode, RegistryFirst, ServerFirst};
        let (imported, pulled) = (Some(Scope::Imports), Some(Scope::Registry));
        for (order, scope, registry, expected, seconds) in [
            (RegistryFirst, imported, "works", "server", 0),
            (OwnNode, imported, "works", "server", 0),
            (RegistryFirst, pulled, "works", "registry", 0),
            (ServerFirst, pulled, "works", "server", 0),
            (ServerFirst, None, "works", "registry", 0),
            (RegistryFirst, pulled, "refuses", "server", 0),
            (RegistryFirst, pulled, "drops", "server", 3),
            (RegistryFirst, pulled, "is slow", "registry", 15),
            (RegistryFirst, pulled, "denies", "denied", 0),
            (OwnNode, pulled, "refuses", "down", 0),
            (RegistryFirst, None, "drops", "down; through a server: no route", 15),
        ] {
            let (stage, begun) = (Stage::default(), tokio::time::Instant::now());
            let direct = async {
                stage.set(Progress::Fetching { done: 0, total: u64::from(registry == "is slow") });
                if matches!(registry, "drops" | "is slow") {
                    tokio::time::sleep(Duration::from_secs(15)).await;
                }
                match registry {
                    "works" | "is slow" => Ok(()),
                    "denies" => Err(ImageError::Pull { name: "a".into(), why: "denied".into() }),
                    _ => Err(unreachable("down")),
                }
            };
            let (cluster, name) = (Fake(order, scope), "a".parse().unwrap());
            let source = match pull(Some(&cluster), &name, ImageKind::Program, &stage, direct.boxed()).await {
                Ok(Pulled::Directly(())) => "registry".to_owned(),
                Ok(Pulled::FromServer(_)) => "server".to_owned(),
                Err(error) => error.to_string().replace("failed to pull image \"a\": ", ""),
            };
            assert_eq!(
                (source.as_str(), begun.elapsed().as_secs()),
                (expected, seconds),
                "{order:?} {registry}"
            );
        }
    }
}
