//! Kubernetes' controllers, a file each: a pure plan of what to do about what is observed, and
//! a thin shell that does it. Clients of the API like any other.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod account_tokens;
mod api_failure;
pub mod api_service;
mod autoscaler;
mod certificate_signing;
pub mod cluster_dns;
mod cluster_role_aggregation;
mod cron_job;
mod daemon_set;
mod deployment;
mod discovery;
mod disruption;
pub mod endpoint_slice;
pub mod endpoints;
mod garbage_collector;
mod gateway;
mod history;
mod image_gate;
mod job;
mod load_balancer;
pub mod namespace;
pub mod node_lifecycle;
mod ownership;
mod pages;
mod placement;
mod pod_control;
pub mod pod_gc;
mod pods;
mod replica_set;
mod replicas;
mod replication_controller;
mod resource_quota;
pub mod root_ca;
pub mod service_account;
mod share;
mod site_rules;
mod site_view;
mod slow_start;
pub mod stand_in;
mod stateful_set;
mod sub_paths;
mod volumes;

use std::fmt::Debug;
use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::{Namespace, ReplicationController};
use kube::api::{Api, PostParams};
use sampan_client::{Reader, SharedInformers};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use certificate_signing::Signer;
pub use load_balancer::Addresses;
pub use node_lifecycle::NodeLifecycleConfig;

/// How long to wait before an object is tried again that could not be created.
const CREATE_PAUSE: Duration = Duration::from_secs(1);

/// The controllers' configuration.
#[derive(Clone)]
pub struct ControllersConfig {
    /// The authorities that sign the API's certificates, in PEM: published to every namespace, and
    /// again when they change.
    pub root_ca: tokio::sync::watch::Receiver<String>,
    /// The address of the cluster's DNS on each node; `None`: the range of services is too small for it.
    pub dns: Option<IpAddr>,
    /// The addresses of the API, for the service `kubernetes`.
    pub api: api_service::ApiService,
    /// Signs clients' certificates that were approved; without it they wait.
    pub signer: Option<Signer>,
    /// The ranges from which services of type `LoadBalancer` get addresses; empty: they get the nodes' addresses.
    pub load_balancers: Addresses,
    /// How nodes are judged.
    pub nodes: NodeLifecycleConfig,
}

/// Why a controller could not do what it planned; it tries again.
#[derive(Debug, thiserror::Error)]
pub enum ControllerError {
    /// A call to the API failed.
    #[error("error {operation}")]
    Api {
        /// What was being done.
        operation: String,
        /// The API's error.
        #[source]
        source: kube::Error,
    },
    /// An object changed each time it was to be changed here.
    #[error("too many conflicts while updating {object}")]
    Busy {
        /// Kind and name.
        object: String,
    },
}

impl ControllerError {
    fn api(operation: impl Into<String>) -> impl FnOnce(kube::Error) -> Self {
        let operation = operation.into();
        move |source| Self::Api { operation, source }
    }
}

/// The controllers, which write to the API through `client` and see it through `informers`. The caller
/// runs these; the future runs all controllers until `shutdown`. Must be called inside a tokio runtime.
pub fn run(
    client: &kube::Client,
    config: ControllersConfig,
    informers: &mut SharedInformers,
    shutdown: &CancellationToken,
) -> impl Future<Output = ()> + Send + 'static + use<> {
    // Boxed, so that tokio's code for a task is compiled once for all controllers.
    let mut tasks = JoinSet::new();
    let stand_ins = stand_in::StandIns::new(informers);
    tasks.spawn(namespace::run(client.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(service_account::run(client.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(
        account_tokens::run(client.clone(), config.root_ca.clone(), informers, shutdown.clone()).boxed(),
    );
    tasks.spawn(api_service::run(client.clone(), config.api, informers, shutdown.clone()).boxed());
    tasks.spawn(root_ca::run(client.clone(), config.root_ca, informers, shutdown.clone()).boxed());
    tasks.spawn(cluster_dns::run(client.clone(), config.dns, informers, shutdown.clone()).boxed());
    if let Some(signer) = config.signer {
        tasks.spawn(certificate_signing::run(client.clone(), signer, informers, shutdown.clone()).boxed());
    }
    tasks.spawn(cluster_role_aggregation::run(client.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(site_rules::namespaces::run(client.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(site_rules::evictions::run(client.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(pod_gc::run(client.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(
        replicas::run::<ReplicaSet>(client.clone(), stand_ins.clone(), informers, shutdown.clone()).boxed(),
    );
    tasks.spawn(
        replicas::run::<ReplicationController>(
            client.clone(),
            stand_ins.clone(),
            informers,
            shutdown.clone(),
        )
        .boxed(),
    );
    tasks.spawn(deployment::run(client.clone(), stand_ins.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(daemon_set::run(client.clone(), stand_ins.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(stateful_set::run(client.clone(), stand_ins.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(sub_paths::run(client.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(job::run(client.clone(), stand_ins.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(cron_job::run(client.clone(), stand_ins.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(stand_in::run(client.clone(), stand_ins.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(volumes::run(client.clone(), informers, shutdown.clone()).boxed());
    let recount = resource_quota::Recount::new(informers);
    tasks.spawn(resource_quota::run(client.clone(), recount.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(garbage_collector::run(client.clone(), recount, informers, shutdown.clone()).boxed());
    tasks.spawn(site_view::run(client.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(node_lifecycle::run(client.clone(), config.nodes, informers, shutdown.clone()).boxed());
    tasks.spawn(endpoint_slice::run(client.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(autoscaler::run(client.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(disruption::run(client.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(gateway::run(client.clone(), informers, shutdown.clone()).boxed());
    tasks.spawn(
        load_balancer::run(client.clone(), config.load_balancers, informers, shutdown.clone()).boxed(),
    );
    tasks.spawn(endpoints::run(client.clone(), informers, shutdown.clone()).boxed());
    async move {
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended {
                tracing::error!(%error, "a controller failed");
            }
        }
    }
}

/// Whether a namespace takes new objects.
fn is_active(namespace: &Namespace) -> bool {
    namespace.metadata.deletion_timestamp.is_none()
}

/// Creates what `plan` misses among the objects of a kind; tries again until it is there.
async fn create_missing<K>(client: &kube::Client, objects: &Reader<K>, plan: fn(&[Arc<K>]) -> Option<K>)
where
    K: kube::Resource<DynamicType = ()>
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned
        + Send
        + Sync
        + 'static,
{
    let api: Api<K> = Api::all(client.clone());
    while let Some(missing) = plan(&objects.list()) {
        match ignore_races(api.create(&PostParams::default(), &missing).await) {
            Ok(()) => return,
            Err(error) => {
                tracing::debug!(%error, kind = %K::kind(&()), "failed to create an object; retrying")
            }
        }
        tokio::time::sleep(CREATE_PAUSE).await;
    }
}

/// Escapes a name for a URL. The names of some kinds may have any character but `/` and `%`.
fn path_segment(name: &str) -> String {
    use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(name, RESERVED).to_string()
}

/// Treats a create as done if the object exists already, or if its namespace is ending or deleted.
fn ignore_races<T>(result: Result<T, kube::Error>) -> Result<(), kube::Error> {
    match result {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" || status.code == 404 => Ok(()),
        Err(kube::Error::Api(status)) if is_namespace_terminating(&status) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Whether a namespace takes nothing new because it is being deleted.
fn is_namespace_terminating(status: &kube::core::Status) -> bool {
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    causes.any(|cause| cause.reason == sampan_api::cause::Cause::NamespaceTerminating.reason())
}

/// The API's message, without what the client adds to it.
fn api_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        error => sampan_util::error::chain(error),
    }
}
