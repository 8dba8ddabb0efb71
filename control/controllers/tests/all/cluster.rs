//! An API server over a store in memory, the controllers, a node that runs whatever it is given, and a
//! way to delay the API's answers.

use std::fmt::Debug;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use http::{Request, Response};
use k8s_openapi::api::core::v1::{Binding, Pod, ServiceAccount};
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::runtime::watcher::{self, watcher};
use kube::{Client, ResourceExt};
use parking_lot::Mutex;
use sampan_apiserver::{ApiServer, Body, Config, NodeConnector, NodeError, UserInfo};
use sampan_client::SharedInformers;
use sampan_controllers::api_service::ApiService;
use sampan_controllers::{ControllersConfig, NodeLifecycleConfig};
use sampan_pki::{Pki, ServingNames};
use sampan_store::MemoryStore;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio_util::sync::{CancellationToken, DropGuard};
use tower::Service;

/// Longer than anything takes, on any machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// After so long without a heartbeat a node is lost, in the tests that are about that.
pub(crate) const GRACE: Duration = Duration::from_secs(3);

/// Nodes that do what they are asked, and record the requests.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    pub(crate) asked: Mutex<Vec<String>>,
}

#[async_trait]
impl NodeConnector for Nodes {
    async fn request(&self, node: &str, request: Request<Body>) -> Result<Response<Body>, NodeError> {
        self.asked.lock().push(format!("{} {node} {}", request.method(), request.uri()));
        Ok(Response::new(Body::empty()))
    }
}

/// The faults that the controllers have to deal with.
#[derive(Debug, Default)]
pub(crate) struct Trouble {
    /// By how many milliseconds changes of pods reach the controllers late.
    pub(crate) delay: AtomicU64,
}

pub(crate) struct Cluster {
    pub(crate) client: Client,
    pub(crate) trouble: Arc<Trouble>,
    pub(crate) nodes: Arc<Nodes>,
    _running: DropGuard,
}

pub(crate) async fn cluster() -> Cluster {
    // The nodes here send no heartbeats, so the time limit is so long that no node is lost during a
    // test.
    cluster_with_grace(Duration::from_secs(3600)).await
}

/// A cluster in which a node without heartbeats is lost after `grace`.
pub(crate) async fn cluster_with_grace(grace: Duration) -> Cluster {
    let connected = Arc::new(Nodes::default());
    let server = server_with(Some(connected.clone())).await;
    let client = Client::new(server.service(UserInfo::admin("test-admin")), "default");
    let trouble = Arc::new(Trouble::default());
    let shutdown = CancellationToken::new();
    tokio::spawn(controllers(troubled(&server, trouble.clone()), grace, &shutdown));
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(node(client.clone())));
    let cluster = Cluster { client, trouble, nodes: connected, _running: shutdown.drop_guard() };
    // Pods need it.
    until("a service account", async || cluster.api::<ServiceAccount>().get_opt("default").await.unwrap())
        .await;
    cluster
}

/// An API server over a store in memory.
pub(crate) async fn server() -> ApiServer {
    server_with(None).await
}

async fn server_with(nodes: Option<Arc<Nodes>>) -> ApiServer {
    let pki = Arc::new(Pki::in_memory(ServingNames::new([], [])).unwrap());
    let mut config = Config::new(Arc::new(MemoryStore::new()), pki, "127.0.0.1:6443");
    config.nodes = nodes.map(|nodes| nodes as Arc<dyn NodeConnector>);
    ApiServer::new(config).await.unwrap()
}

/// The controllers with all that they watch, until `shutdown`.
pub(crate) fn controllers(
    client: Client,
    grace: Duration,
    shutdown: &CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let (_, root_ca) = tokio::sync::watch::channel("pem".to_owned());
    let mut informers = SharedInformers::new(client.clone());
    let servers = tokio::sync::watch::channel(vec!["192.0.2.1:6443".parse().unwrap()]).1;
    let api = ApiService { address: "10.43.0.1".parse().unwrap(), servers };
    let nodes = NodeLifecycleConfig { grace, own_node: None };
    let config = ControllersConfig {
        root_ca,
        api,
        dns: None,
        signer: None,
        nodes,
        load_balancers: Default::default(),
    };
    let running = sampan_controllers::run(&client, config, &mut informers, shutdown);
    let watching = informers.run(shutdown.clone());
    async move {
        tokio::join!(running, watching);
    }
}

/// A client whose requests fail as `trouble` says.
fn troubled(server: &ApiServer, trouble: Arc<Trouble>) -> Client {
    let service = server.service(UserInfo::component("system:kube-controller-manager"));
    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        let (mut service, trouble) = (service.clone(), trouble.clone());
        async move {
            let pods = request.uri().path().ends_with("/pods");
            let watching = pods && request.uri().query().is_some_and(|query| query.contains("watch=true"));
            let response = service.call(request).await?;
            Ok::<_, std::convert::Infallible>(if watching {
                response.map(|body| late(body, trouble))
            } else {
                response
            })
        }
    });
    Client::new(service, "default")
}

fn late(body: Body, trouble: Arc<Trouble>) -> Body {
    Body::from_stream(body.into_data_stream().then(move |chunk| {
        let delay = Duration::from_millis(trouble.delay.load(Ordering::SeqCst));
        async move {
            tokio::time::sleep(delay).await;
            chunk
        }
    }))
}

/// The node that a pod asks for by name, as those of daemon sets do.
fn wanted_node(pod: &Pod) -> String {
    let spec = serde_json::to_value(&pod.spec).unwrap();
    let terms = "/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
    let name = spec.pointer(&format!("{terms}/0/matchFields/0/values/0"));
    name.and_then(Value::as_str).unwrap_or("n").to_owned()
}

/// How a pod that runs ends by itself.
fn end_of(pod: &Pod) -> Option<&'static str> {
    let runs = pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Running");
    match pod.spec.as_ref()?.containers.first()?.image.as_deref() {
        Some("done") if runs => Some("Succeeded"),
        Some("failing") if runs => Some("Failed"),
        _ => None,
    }
}

/// Runs every pod at once, and ends those that are deleted. The image decides the outcome: `broken` ones
/// are never ready, `done` ones succeed, and `failing` ones fail.
pub(crate) async fn node(client: Client) {
    let mut events = std::pin::pin!(watcher(Api::<Pod>::all(client.clone()), watcher::Config::default()));
    while let Some(event) = events.next().await {
        let (Ok(watcher::Event::Apply(pod)) | Ok(watcher::Event::InitApply(pod))) = event else { continue };
        let api = Api::<Pod>::namespaced(client.clone(), &pod.namespace().unwrap());
        let (name, spec) = (pod.name_any(), pod.spec.clone().unwrap());
        // Any of these may find the pod gone.
        if pod.metadata.deletion_timestamp.is_some() {
            drop(api.delete(&name, &DeleteParams::default().grace_period(0)).await);
        } else if spec.node_name.is_none() {
            let binding: Binding = serde_json::from_value(
                json!({"metadata": {"name": name}, "target": {"kind": "Node", "name": wanted_node(&pod)}}),
            )
            .unwrap();
            drop(
                api.create_subresource::<Binding, Value>("binding", &name, &PostParams::default(), &binding)
                    .await,
            );
        } else if let Some(phase) = end_of(&pod) {
            let patch = json!({"status": {"phase": phase}});
            drop(api.patch_status(&name, &PatchParams::default(), &Patch::Strategic(patch)).await);
        } else if pod.status.and_then(|status| status.phase).as_deref() == Some("Pending") {
            let ready = if spec.containers[0].image.as_deref() == Some("broken") { "False" } else { "True" };
            let condition =
                json!({"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T00:00:00Z"});
            let patch = json!({"status": {"phase": "Running", "conditions": [condition]}});
            drop(api.patch_status(&name, &PatchParams::default(), &Patch::Strategic(patch)).await);
        }
    }
}

impl Cluster {
    /// For tests that run controllers in their own way.
    pub(crate) fn without_controllers(client: Client) -> Self {
        Self {
            client,
            trouble: Arc::default(),
            nodes: Arc::default(),
            _running: CancellationToken::new().drop_guard(),
        }
    }

    pub(crate) fn api<K>(&self) -> Api<K>
    where
        K: kube::Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>,
    {
        Api::default_namespaced(self.client.clone())
    }

    pub(crate) async fn create<K>(&self, object: Value) -> K
    where
        K: kube::Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>
            + Clone
            + DeserializeOwned
            + Debug
            + serde::Serialize,
    {
        let object: K = serde_json::from_value(object).unwrap();
        self.api().create(&PostParams::default(), &object).await.unwrap()
    }

    pub(crate) async fn pods(&self) -> Vec<Pod> {
        self.api().list(&ListParams::default()).await.unwrap().items
    }

    /// The names of pods, once there are so many.
    pub(crate) async fn pods_once(&self, count: usize) -> Vec<String> {
        until(&format!("{count} pods"), async || {
            let pods = self.pods().await;
            (pods.len() == count).then(|| pods.iter().map(ResourceExt::name_any).collect())
        })
        .await
    }
}

/// Waits until something is so.
pub(crate) async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let begun = tokio::time::Instant::now();
    let seen = async {
        loop {
            if let Some(seen) = look().await {
                return seen;
            }
            // In paused time, a long wait costs only its number of looks.
            tokio::time::sleep(Duration::from_millis(10).max(begun.elapsed() / 50)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, seen).await.unwrap_or_else(|_| panic!("never: {what}"))
}
