//! Serves images and code to nodes with `sampan-distribution`, by the rule that a node gets the images of its own pods.

use std::sync::Arc;

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{Api, ListParams};
use sampan_api::next_images::NextImages;
use sampan_apiserver::{ApiServer, UserInfo};
use sampan_controllers::stand_in::Delegation;
use sampan_cri::PullCredentials;
use sampan_distribution::{Error, Grants, Peer, Server, ServerConfig};
use sampan_images::{ImageKind, Reference};
use sampan_kubelet::act::credentials::from_secret;
use sampan_transport::{PeerIdentity, Role, Stream};
use sampan_tunnel::TunnelServer;
use sampan_tunnel::content::ContentService;

use sampan_config::settings::NodeSettings;
use sampan_node::content::routes;
use sampan_process::running::RunningServices;

/// The annotation of a pod that a node has created for one of its static pods. It cannot be removed.
const MIRROR: &str = "kubernetes.io/config.mirror";

/// Serves images and code to nodes and other servers. Further grants can be added to the result.
pub(crate) fn serve(
    settings: &NodeSettings,
    process: &RunningServices,
    api: &ApiServer,
    tunnels: &TunnelServer,
) -> Server {
    let peers = tunnels.upstream();
    let server = Server::new(ServerConfig {
        images: settings.data_dir.join("images"),
        directory: settings.data_dir.join("images/served"),
        registry: Arc::new(settings.registries.client()),
        compiler: settings.compiler.clone(),
        peers: Arc::new(move || routes(&peers)),
    });
    server.add_grants(Arc::new(OwnPods(api.clone())));
    server.add_grants(super::plans::grants(&process.plans, api));
    tunnels.set_content(Arc::new(Service(server.clone())));
    server
}

struct Service(Server);

#[async_trait]
impl ContentService for Service {
    async fn serve(&self, stream: Stream, peer: PeerIdentity) {
        let peer = if peer.role == Role::Server { Peer::Server } else { Peer::Node(peer.name) };
        self.0.serve(Box::new(stream), peer).await;
    }
}

/// Grants a node the images of its pods and Delegations, with their pull secrets. It reads them with the node's own permissions.
struct OwnPods(ApiServer);

#[async_trait]
impl Grants for OwnPods {
    async fn image(
        &self,
        node: &str,
        name: &Reference,
        kind: ImageKind,
    ) -> Result<Option<Vec<PullCredentials>>, Error> {
        let failed =
            |error: kube::Error| Error::Unavailable(format!("failed to read the node's pods: {error}"));
        let client = kube::Client::new(self.0.service(UserInfo::node(node)), "default");
        let own = ListParams::default().fields(&format!("spec.nodeName={node}"));
        let mut pods = Api::<Pod>::all(client.clone()).list(&own).await.map_err(failed)?.items;
        let delegations =
            Api::<Delegation>::all(client.clone()).list(&ListParams::default()).await.map_err(failed)?;
        let shares = delegations.iter().filter_map(|delegation| delegation.share().ok());
        pods.extend(shares.flat_map(|share| share.workload.sample_pods()));
        pods.retain(|pod| uses(pod, name, kind));
        if pods.is_empty() {
            return Ok(None);
        }
        let mut credentials = Vec::new();
        for pod in pods {
            let secrets =
                Api::<Secret>::namespaced(client.clone(), &pod.metadata.namespace.unwrap_or_default());
            for reference in pod.spec.unwrap_or_default().image_pull_secrets.unwrap_or_default() {
                // A secret that cannot be read is skipped, as the kubelet does.
                let Ok(secret) = secrets.get(&reference.name).await else { continue };
                for found in from_secret(&secret, &name.to_string()) {
                    if !credentials.contains(&found) {
                        credentials.push(found);
                    }
                }
            }
        }
        Ok(Some(credentials))
    }
}

/// Whether a pod entitles its node to an image, for itself or its successor. A mirror pod does not, because the node can create any.
fn uses(pod: &Pod, name: &Reference, kind: ImageKind) -> bool {
    let is_mirror = pod.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(MIRROR));
    let Some(spec) = pod.spec.as_ref().filter(|_| !is_mirror) else { return false };
    let is_named = |image: Option<&str>| {
        image.and_then(|image| image.parse::<Reference>().ok()).is_some_and(|image| match name.digest() {
            // The tag beside a digest has no meaning.
            Some(digest) => image.digest() == Some(digest) && image.repository() == name.repository(),
            // A name without a tag means `latest`.
            None => image.to_string() == name.to_string(),
        })
    };
    let next = NextImages::of(pod.metadata.annotations.as_ref()).unwrap_or_default();
    match kind {
        ImageKind::Program => {
            let mut containers = spec.init_containers.iter().flatten().chain(&spec.containers);
            containers.any(|container| is_named(container.image.as_deref()))
                || next.containers.iter().any(|next| is_named(Some(&next.image)))
                || spec
                    .ephemeral_containers
                    .iter()
                    .flatten()
                    .any(|container| is_named(container.image.as_deref()))
        }
        ImageKind::Volume => {
            let mut sources = spec.volumes.iter().flatten().filter_map(|volume| volume.image.as_ref());
            sources.any(|source| is_named(source.reference.as_deref()))
                || next.volumes.iter().any(|next| is_named(Some(&next.image)))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_grants_exactly_the_images_that_it_names_unless_it_is_a_mirror() {
        let (one, two) = (sampan_images::Digest::of(b"1"), sampan_images::Digest::of(b"2"));
        let next = json!({"revision": "r", "containers": [{"name": "c", "image": "my/app:v3"}]});
        let metadata = json!({"annotations": {sampan_api::next_images::ANNOTATION: next.to_string()}});
        let mut pod: Pod = serde_json::from_value(json!({"metadata": metadata, "spec": {
            "initContainers": [{"name": "i", "image": "init"}],
            "containers": [{"name": "c", "image": "my/app:v1"}, {"name": "d", "image": format!("x.io/b:v1@{one}")}],
            "ephemeralContainers": [{"name": "e", "image": "debug"}],
            "volumes": [{"name": "v", "image": {"reference": "words"}}],
        }}))
        .unwrap();
        for (name, kind, expected) in [
            ("docker.io/my/app:v1".to_owned(), ImageKind::Program, true),
            ("init:latest".to_owned(), ImageKind::Program, true),
            ("debug".to_owned(), ImageKind::Program, true),
            ("words".to_owned(), ImageKind::Volume, true),
            (format!("x.io/b@{one}"), ImageKind::Program, true),
            ("my/app:v3".to_owned(), ImageKind::Program, true),
            ("my/app:v3".to_owned(), ImageKind::Volume, false),
            ("words".to_owned(), ImageKind::Program, false),
            ("my/app:v2".to_owned(), ImageKind::Program, false),
            ("x.io/b:v1".to_owned(), ImageKind::Program, false),
            (format!("my/app:v1@{two}"), ImageKind::Program, false),
            (format!("x.io/c@{one}"), ImageKind::Program, false),
        ] {
            assert_eq!(uses(&pod, &name.parse().unwrap(), kind), expected, "{name}");
        }
        pod.metadata.annotations = Some([(MIRROR.to_owned(), "x".to_owned())].into());
        assert!(!uses(&pod, &"my/app:v1".parse().unwrap(), ImageKind::Program));
    }
}
