//! The read-only API for clients on the node's machine: an API server over the mirror, on a
//! loopback port, with a kubeconfig in the node's directory.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use sampan_apiserver::{ApiServer, Attributes, Authorizer, Config, Decision, Mode, UserInfo};
use sampan_pki::{Pki, ServingNames};
use sampan_util::file;
use serde_json::{Value, json};
use tokio::io::unix::AsyncFd;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::error::AgentError;
use crate::mirror::Mirror;
use crate::router::NodeRouter;

/// The message for refused writes.
const READ_ONLY: &str = "the node's local API is read-only; make changes at a server of the cluster";

/// Allows authenticated users to read, and no user to write.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOnly;

#[async_trait]
impl Authorizer for ReadOnly {
    async fn authorize(&self, user: &UserInfo, attributes: &Attributes<'_>) -> Decision {
        let known = user.in_group("system:authenticated");
        let allowed = match attributes {
            Attributes::Resource { verb: "get" | "list" | "watch", .. } => known,
            // Reviews of the user's own identity and permissions are creations that change nothing.
            Attributes::Resource { verb: "create", group, .. } => {
                known && matches!(*group, "authorization.k8s.io" | "authentication.k8s.io")
            }
            Attributes::Path { verb: "get" | "head", path } => {
                known || matches!(*path, "/healthz" | "/livez" | "/readyz" | "/version")
            }
            _ => false,
        };
        if allowed {
            return Decision::Allow("the node's copy may be read".to_owned());
        }
        if known { Decision::Deny(READ_ONLY.to_owned()) } else { Decision::NoOpinion }
    }

    async fn rules(&self, user: &UserInfo, _namespace: &str) -> (Vec<Value>, Vec<Value>) {
        if !user.in_group("system:authenticated") {
            return (Vec::new(), Vec::new());
        }
        let read = json!({"verbs": ["get", "list", "watch"], "apiGroups": ["*"], "resources": ["*"]});
        (vec![read], vec![json!({"verbs": ["get"], "nonResourceURLs": ["*"]})])
    }
}

/// The running API.
#[derive(Debug)]
pub struct LocalApi {
    /// Its address.
    pub address: SocketAddr,
    /// The kubeconfig for clients.
    pub kubeconfig: PathBuf,
    server: JoinHandle<()>,
}

impl LocalApi {
    /// Serves the mirror on a loopback port (0: any) until `shutdown`. Keys and the kubeconfig are
    /// in `directory`.
    ///
    /// # Errors
    /// When the port is in use, or the directory cannot be used.
    pub async fn start(
        mirror: Arc<Mirror>,
        router: NodeRouter,
        directory: &Path,
        port: u16,
        shutdown: CancellationToken,
    ) -> Result<Self, AgentError> {
        let failed = |source: Box<dyn std::error::Error + Send + Sync>| AgentError::LocalApi(source);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.map_err(|why| AgentError::LocalPort { port, why })?;
        let address = listener.local_addr().map_err(|error| failed(error.into()))?;
        let names = ServingNames::new([], [IpAddr::V4(Ipv4Addr::LOCALHOST)]);
        let pki = Pki::load_or_create(&directory.join("local-tls"), names);
        let pki = Arc::new(pki.map_err(|error| failed(error.into()))?);
        let kubeconfig = directory.join("kubeconfig.yaml");
        let text = pki.admin_kubeconfig(&format!("https://{address}"));
        match file::replace_private(&kubeconfig, text.as_bytes()) {
            // A full or read-only disk must not keep the node's pods from starting.
            Err(error) if kubeconfig.exists() => {
                tracing::warn!(%error, "failed to rewrite the local API's kubeconfig")
            }
            written => written.map_err(|source| AgentError::File { path: kubeconfig.clone(), source })?,
        }
        let server = sampan_util::spawn(async move {
            if let Err(error) = serve(listener, &mirror, router, pki, shutdown).await {
                tracing::error!(error = &*error as &dyn std::error::Error, "the node's local API failed");
            }
        });
        Ok(Self { address, kubeconfig, server })
    }

    /// Waits for its end.
    pub(crate) async fn ended(self) {
        // A panic has been logged already.
        drop(self.server.await);
    }
}

/// Starts the API server when its first client connects: its cache is a second copy of the mirror, which most nodes
/// never need.
async fn serve(
    listener: TcpListener,
    mirror: &Mirror,
    router: NodeRouter,
    pki: Arc<Pki>,
    shutdown: CancellationToken,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    #[expect(deprecated, reason = "its descriptor must stay the same one, and a listener's does")]
    let listener = AsyncFd::new(listener.into_std()?)?;
    if shutdown.run_until_cancelled(listener.readable()).await.transpose()?.is_none() {
        return Ok(());
    }
    pki.renew_due(pki.now())?;
    let mut config = Config::new(mirror.storage(), pki, listener.get_ref().local_addr()?.to_string());
    config.authorizer = Arc::new(ReadOnly);
    config.nodes = Some(Arc::new(router));
    config.mode = Mode::ReadOnlyCopy;
    let server = ApiServer::new(config).await?;
    Ok(server.serve(TcpListener::from_std(listener.into_inner())?, shutdown).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reading_is_allowed_and_writing_is_refused_with_the_reason() {
        let root = UserInfo::admin("root");
        let ask = |verb, subresource| Attributes::Resource {
            verb,
            group: "",
            resource: "pods",
            subresource,
            namespace: "ns",
            name: "p",
            fields: "",
        };
        for (verb, subresource) in [("get", ""), ("list", ""), ("watch", ""), ("get", "log")] {
            let decision = ReadOnly.authorize(&root, &ask(verb, subresource)).await;
            assert!(matches!(decision, Decision::Allow(_)), "{verb} {subresource}");
        }
        for verb in ["create", "update", "patch", "delete", "deletecollection"] {
            let decision = ReadOnly.authorize(&root, &ask(verb, "")).await;
            assert_eq!(decision, Decision::Deny(READ_ONLY.to_owned()), "{verb}");
        }
        let anonymous = ReadOnly.authorize(&UserInfo::anonymous(), &ask("get", "")).await;
        assert_eq!(anonymous, Decision::NoOpinion);
    }
}
