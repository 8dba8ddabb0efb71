//! The API for root on the node's machine: an API server over the mirror, on a loopback port, with a kubeconfig in the
//! node's directory. Besides reads it allows what a technician needs: to enter a pod, and to delete it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use sampan_apiserver::{ApiServer, Attributes, Authorizer, Config, Decision, Mode, UserInfo};
use sampan_pki::{Pki, ServingNames};
use sampan_util::{bounded, file};
use serde_json::{Value, json};
use tokio::io::unix::AsyncFd;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::error::{AgentError, TOO_MANY_ACTIONS};
use crate::mirror::Mirror;
use crate::router::NodeRouter;
use crate::stand_in::{Action, StandIn};

/// The message for refused writes.
const READ_ONLY: &str = "the node's local API is read-only, except that it deletes single pods; make changes at a server of the cluster";
/// The subresources of pods that clients connect to, with the verb that each such request is authorised for once.
const CONNECTIONS: [(&str, &str); 5] =
    [("log", "get"), ("proxy", "get"), ("exec", "create"), ("attach", "create"), ("portforward", "create")];

/// What the API serves.
pub(crate) struct Served {
    pub(crate) mirror: Arc<Mirror>,
    pub(crate) stand_in: StandIn,
    pub(crate) router: NodeRouter,
}

/// Allows authenticated users to read and to act on single pods, and records these actions.
struct OnTheSpot(StandIn);

#[async_trait]
impl Authorizer for OnTheSpot {
    async fn authorize(&self, user: &UserInfo, attributes: &Attributes<'_>) -> Decision {
        let known = user.in_group("system:authenticated");
        let allowed = match attributes {
            Attributes::Resource {
                verb, group: "", resource: "pods", subresource, namespace, name, ..
            } if known && CONNECTIONS.contains(&(subresource, verb)) => {
                if !self.0.record_action(namespace, name, Action::Connect(subresource)).await {
                    return Decision::Deny(TOO_MANY_ACTIONS.to_owned());
                }
                true
            }
            Attributes::Resource { verb: "delete", group: "", resource: "pods", subresource: "", .. } => {
                known
            }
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
        let delete = json!({"verbs": ["delete"], "apiGroups": [""], "resources": ["pods"]});
        let subresources = ["pods/exec", "pods/attach", "pods/portforward"];
        let connect = json!({"verbs": ["create"], "apiGroups": [""], "resources": subresources});
        (vec![read, delete, connect], vec![json!({"verbs": ["get"], "nonResourceURLs": ["*"]})])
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
    /// in `directory`, and `copy` is a second place for the kubeconfig. Both get each renewed certificate.
    ///
    /// # Errors
    /// When the port is in use, or the directory cannot be used.
    pub(crate) async fn start(
        served: Served,
        (directory, copy): (&Path, Option<PathBuf>),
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
        let url = format!("https://{address}");
        let files: Vec<PathBuf> = [kubeconfig.clone()].into_iter().chain(copy).collect();
        for path in files.iter().filter(|path| !path.exists()) {
            let written = file::replace_private(path, pki.admin_kubeconfig(&url).as_bytes());
            written.map_err(|source| AgentError::File { path: path.clone(), source })?;
        }
        pki.publish_admin(move |pki| {
            let text = pki.admin_kubeconfig(&url);
            for path in files.iter().filter(|path| !bounded::read_small_string(path).is_ok_and(|held| held == text)) {
                // A full or read-only disk must not keep the node's pods from starting.
                if let Err(error) = file::replace_private(path, text.as_bytes()) {
                    tracing::warn!(%error, path = %path.display(), "failed to rewrite the local API's kubeconfig");
                }
            }
        });
        let server = sampan_util::spawn(async move {
            if let Err(error) = serve(listener, served, pki, shutdown).await {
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
    Served { mirror, stand_in, router }: Served,
    pki: Arc<Pki>,
    shutdown: CancellationToken,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    #[expect(deprecated, reason = "its descriptor must stay the same one, and a listener's does")]
    let listener = AsyncFd::new(listener.into_std()?)?;
    // The server renews the certificates, but a first client needs a valid one before there is a server.
    tokio::select! {
        readable = listener.readable() => drop(readable?),
        () = sampan_apiserver::renew_certificates(Arc::clone(&pki), shutdown.clone()) => return Ok(()),
    }
    pki.renew_due(pki.now())?;
    let mut config = Config::new(mirror.storage(), pki, listener.get_ref().local_addr()?.to_string());
    config.authorizer = Arc::new(OnTheSpot(stand_in.clone()));
    config.pod_deleter = Some(Arc::new(stand_in));
    config.nodes = Some(Arc::new(router));
    config.mode = Mode::ReadOnlyCopy;
    let server = ApiServer::new(config).await?;
    Ok(server.serve(TcpListener::from_std(listener.into_inner())?, shutdown).await?)
}
