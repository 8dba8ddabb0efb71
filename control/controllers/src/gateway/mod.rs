//! Gateway API: once its CustomResourceDefinitions are installed, the nodes serve gateways of the class `sampan`, as
//! they serve ingresses. This controller writes the statuses and publishes the table from which the nodes serve
//! ([`mod@plan`]).

mod attach;
mod audience;
mod backend_tls;
mod conditions;
mod hosts;
mod plan;
mod policy_watch;
mod rules;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Secret, Service};
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, DynamicObject, ObjectMeta};
use sampan_api::gateway::{self, CONTROLLER, ENTRY, TABLE};
use sampan_client::{Informer, ObjectKey, Reader, SharedInformers};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::{ControllerError, ignore_races, load_balancer};

use plan::{Observed, Plan, StatusUpdate, plan};
use policy_watch::PolicyWatch;

/// How often to check whether the definitions are installed.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait after a change, so that changes that come together are handled together.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// How long to wait after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The name of the GatewayClass that this controller creates.
const CLASS: &str = "sampan";

/// Defines the Rust type of a kind of Gateway API.
macro_rules! kind {
    ($name:ident, $version:literal, $plural:literal, $scope:ident) => {
        #[derive(Clone, Debug, Default, Serialize, Deserialize)]
        struct $name {
            #[serde(default)]
            metadata: ObjectMeta,
            #[serde(default)]
            spec: Value,
            #[serde(default)]
            status: Value,
        }

        impl kube::Resource for $name {
            type DynamicType = ();
            type Scope = kube::core::$scope;

            fn kind((): &()) -> Cow<'_, str> {
                stringify!($name).into()
            }

            fn group((): &()) -> Cow<'_, str> {
                gateway::GROUP.into()
            }

            fn version((): &()) -> Cow<'_, str> {
                $version.into()
            }

            fn plural((): &()) -> Cow<'_, str> {
                $plural.into()
            }

            fn meta(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn meta_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

kind!(GatewayClass, "v1", "gatewayclasses", ClusterResourceScope);
kind!(Gateway, "v1", "gateways", NamespaceResourceScope);
kind!(HTTPRoute, "v1", "httproutes", NamespaceResourceScope);
kind!(ReferenceGrant, "v1beta1", "referencegrants", NamespaceResourceScope);

/// Readers of Kubernetes' built-in kinds.
struct Cluster {
    services: Reader<Service>,
    namespaces: Reader<Namespace>,
    nodes: Reader<Node>,
}

/// Readers of Gateway API's kinds, and of certificates.
struct Kinds {
    classes: Reader<GatewayClass>,
    gateways: Reader<Gateway>,
    routes: Reader<HTTPRoute>,
    grants: Reader<ReferenceGrant>,
    /// Secrets with TLS certificates, without their data.
    certificates: Reader<Secret>,
}

/// Adds the controller's handlers; the future is the controller.
pub(crate) fn run(
    client: kube::Client,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let changed = Arc::new(Notify::new());
    let [by_service, by_namespace, by_node] = [(); 3].map(|()| Arc::clone(&changed));
    informers.on_change::<Service>(move |_| by_service.notify_one());
    informers.on_change::<Namespace>(move |_| by_namespace.notify_one());
    informers.on_change::<Node>(move |change| {
        if load_balancer::changes_addresses(change) {
            by_node.notify_one();
        }
    });
    let cluster =
        Cluster { services: informers.reader(), namespaces: informers.reader(), nodes: informers.reader() };
    async move {
        let work = async {
            let classes: Api<GatewayClass> = Api::all(client.clone());
            while classes.list(&ListParams::default().limit(1)).await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let kinds = Kinds {
                classes: follow(&client, &changed, &shutdown),
                gateways: follow(&client, &changed, &shutdown),
                routes: follow(&client, &changed, &shutdown),
                grants: follow(&client, &changed, &shutdown),
                certificates: follow_certificates(&client, &changed, &shutdown),
            };
            // ReferenceGrants are not waited for: they have a separate definition, which may be missing.
            let synced = kinds.classes.synced().await
                && kinds.gateways.synced().await
                && kinds.routes.synced().await
                && cluster.services.synced().await
                && kinds.certificates.synced().await
                && cluster.namespaces.synced().await
                && cluster.nodes.synced().await;
            if !synced {
                return;
            }
            ensure_class(&client, &kinds.classes).await;
            let mut policies = PolicyWatch::new(&client, &changed, &shutdown);
            loop {
                if !policies.sync().await {
                    tracing::warn!("failed to list BackendTLSPolicies; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                let plan = decide(&kinds, &cluster, &policies);
                if let Err(error) = act(&client, &policies, plan).await {
                    tracing::warn!(error = %sampan_util::error::chain(&error), "failed to reconcile gateways; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                changed.notified().await;
                tokio::time::sleep(DEBOUNCE).await;
            }
        };
        shutdown.run_until_cancelled(work).await;
    }
}

fn follow<K>(client: &kube::Client, changed: &Arc<Notify>, shutdown: &CancellationToken) -> Reader<K>
where
    K: kube::Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
{
    start(Informer::<K>::new(Api::all(client.clone()), ""), changed, shutdown)
}

/// Runs an informer that notifies `changed`.
fn start<K>(mut informer: Informer<K>, changed: &Arc<Notify>, shutdown: &CancellationToken) -> Reader<K>
where
    K: kube::Resource + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
{
    let told = Arc::clone(changed);
    informer.on_change(move |_| told.notify_one());
    let reader = informer.reader();
    sampan_util::spawn(informer.run(shutdown.clone()));
    reader
}

fn follow_certificates(
    client: &kube::Client,
    changed: &Arc<Notify>,
    shutdown: &CancellationToken,
) -> Reader<Secret> {
    let config = "type=kubernetes.io/tls";
    let informer = Informer::<Secret>::new(Api::all(client.clone()), config);
    start(informer.trim(|secret| secret.data = None), changed, shutdown)
}

/// Creates a GatewayClass for the cluster's own nodes, unless there is one already.
async fn ensure_class(client: &kube::Client, classes: &Reader<GatewayClass>) {
    if classes
        .list()
        .iter()
        .any(|class| class.spec.get("controllerName").is_some_and(|name| name == CONTROLLER))
    {
        return;
    }
    let kind = ApiResource::erase::<GatewayClass>(&());
    let spec = json!({"controllerName": CONTROLLER, "description": "Served by the cluster's own nodes"});
    let class = DynamicObject::new(CLASS, &kind).data(json!({"spec": spec}));
    let api: Api<DynamicObject> = Api::all_with(client.clone(), &kind);
    if let Err(error) = ignore_races(api.create(&PostParams::default(), &class).await) {
        tracing::warn!(%error, "failed to create the built-in GatewayClass");
    }
}

fn values<K: Serialize>(objects: &[Arc<K>]) -> Vec<Value> {
    objects.iter().filter_map(|object| serde_json::to_value(&**object).ok()).collect()
}

fn decide(kinds: &Kinds, cluster: &Cluster, policies: &PolicyWatch) -> Plan {
    let port_name = |namespace: &str, name: &str, port: u16| -> Option<String> {
        let service = cluster.services.get(&ObjectKey::new(namespace, name))?;
        let ports =
            service.spec.as_ref()?.ports.iter().flatten().filter(|known| known.port == i32::from(port));
        // Of ports with the same number, requests go to the one for TCP.
        let known = ports.min_by_key(|known| known.protocol.as_deref() != Some("TCP"))?;
        Some(known.name.clone().unwrap_or_default())
    };
    let has_secret =
        |namespace: &str, name: &str| kinds.certificates.get(&ObjectKey::new(namespace, name)).is_some();
    let labels = |namespace: &str| -> BTreeMap<String, String> {
        let namespace = cluster.namespaces.get(&ObjectKey::new("", namespace));
        namespace.and_then(|namespace| namespace.metadata.labels.clone()).unwrap_or_default()
    };
    plan(&Observed {
        classes: &values(&kinds.classes.list()),
        gateways: &values(&kinds.gateways.list()),
        routes: &values(&kinds.routes.list()),
        grants: &values(&kinds.grants.list()),
        policies: &policies.policies(),
        port_name: &port_name,
        ca_bundle: &|namespace, name| policies.ca_bundle(namespace, name),
        has_secret: &has_secret,
        labels: &labels,
        addresses: &load_balancer::addresses(&cluster.nodes.list()),
        now: &Timestamp::now().round(jiff::Unit::Second).unwrap_or_default().to_string(),
    })
}

async fn act(client: &kube::Client, policies: &PolicyWatch, plan: Plan) -> Result<(), ControllerError> {
    publish(client, &plan).await?;
    for written in &plan.classes {
        write(Api::<GatewayClass>::all(client.clone()), "GatewayClass", written).await?;
    }
    for written in &plan.gateways {
        write(Api::<Gateway>::namespaced(client.clone(), &written.namespace), "Gateway", written).await?;
    }
    for written in &plan.routes {
        write(Api::<HTTPRoute>::namespaced(client.clone(), &written.namespace), "HTTPRoute", written).await?;
    }
    for written in &plan.policies {
        if let Some(api) = policies.api(&written.namespace) {
            write(api, "BackendTLSPolicy", written).await?;
        }
    }
    Ok(())
}

async fn write<K>(api: Api<K>, kind: &str, written: &StatusUpdate) -> Result<(), ControllerError>
where
    K: kube::Resource + Clone + DeserializeOwned + Debug,
{
    let patch = Patch::Merge(json!({"status": written.status}));
    let patched = api.patch_status(&written.name, &PatchParams::default(), &patch).await;
    let operation = || format!("writing the status of {kind} {}/{}", written.namespace, written.name);
    ignore_races(patched).map_err(|error| ControllerError::api(operation())(error))
}

/// Writes the table into the ConfigMap that the nodes read, if it has changed.
async fn publish(client: &kube::Client, plan: &Plan) -> Result<(), ControllerError> {
    let (namespace, name) = TABLE;
    let api: Api<ConfigMap> = Api::namespaced(client.clone(), namespace);
    let text = serde_json::to_string(&plan.table).unwrap_or_default();
    let operation = || ControllerError::api("writing the ConfigMap of gateway routes");
    match api.get_opt(name).await.map_err(operation())? {
        Some(held) if held.data.as_ref().and_then(|data| data.get(ENTRY)) == Some(&text) => Ok(()),
        Some(_) => {
            let patch = Patch::Merge(json!({"data": {ENTRY: text}}));
            ignore_races(api.patch(name, &PatchParams::default(), &patch).await).map_err(operation())
        }
        None => {
            let map = ConfigMap {
                metadata: ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() },
                data: Some(BTreeMap::from([(ENTRY.to_owned(), text)])),
                ..ConfigMap::default()
            };
            ignore_races(api.create(&PostParams::default(), &map).await).map_err(operation())
        }
    }
}
