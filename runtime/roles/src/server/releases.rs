//! Connects `sampan-releases` with a server.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Extension};
use axum::http::StatusCode;
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::ListParams;
use sampan_apiserver::{ApiServer, SITE_VERSIONS_PATH, UserInfo};
use sampan_meter::Meter;
use sampan_releases::{Grants, Machine, Uploads, controller, copies, intake};
use tokio::sync::watch;

use sampan_config::settings::NodeSettings;
use sampan_process::components::Components;
use sampan_process::leading::while_leading;
use sampan_util::late::Late;

/// These components stop at once: their work can be interrupted at any point.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

const DOUBT_TIMEOUT: Duration = Duration::from_secs(5);

fn client(api: &ApiServer) -> kube::Client {
    kube::Client::new(api.service(UserInfo::admin("sampan:releases")), "default")
}

fn machine(settings: &NodeSettings, meter: Meter) -> Machine {
    let registries = settings.registries.clone();
    Machine::new(settings.data_dir.clone(), Box::new(move || registries.client().with_meter(meter.clone())))
}

/// Starts a server's intake of bundles, and the controller that runs while the server leads.
pub(crate) fn start(
    components: &mut Components,
    settings: &NodeSettings,
    meter: &Meter,
    api: &ApiServer,
    leading: watch::Receiver<bool>,
) {
    let (client, machine) = (client(api), Arc::new(machine(settings, meter.clone())));
    let intake = intake::run(client.clone(), Arc::clone(&machine));
    components.start("intake of bundles", STOP_TIMEOUT, |shutdown| async move {
        shutdown.run_until_cancelled(intake).await;
    });
    components.start("releases", STOP_TIMEOUT, |shutdown| {
        while_leading(leading, shutdown, move |leadership| {
            let controller = controller::run(client.clone(), Arc::clone(&machine));
            async move {
                leadership.run_until_cancelled(controller).await;
            }
        })
    });
}

/// What takes uploaded bundles.
pub(crate) fn uploads(settings: &NodeSettings, api: &ApiServer) -> Uploads {
    Uploads::new(client(api), machine(settings, Meter::default()))
}

/// Marks the releases as unconfirmed if no server has run until now. Nodes' leases tell: only the servers' memories have them.
pub(crate) async fn doubt_after_restart(api: &ApiServer) {
    let leases = kube::Api::<Lease>::namespaced(client(api), "kube-node-lease");
    let doubt = async {
        let listed = leases.list(&ListParams::default().limit(1)).await;
        if listed.is_ok_and(|leases| leases.items.is_empty()) {
            sampan_releases::restart::doubt_all(client(api)).await;
        }
    };
    // A webhook may hold up the writes, and its pod may need this server to start.
    drop(tokio::time::timeout(DOUBT_TIMEOUT, Box::pin(doubt)).await);
}

/// Lets nodes and other servers download what releases need there, and copies the bundles that this server lacks.
pub(crate) fn share(
    components: &mut Components,
    server: &sampan_distribution::Server,
    settings: &NodeSettings,
    api: &ApiServer,
) {
    let machine = Arc::new(machine(settings, Meter::default()));
    server.add_grants(Arc::new(Grants::new(client(api), &machine)));
    let copies = copies::run(client(api), machine, server.clone());
    components.start("copies of bundles", STOP_TIMEOUT, |shutdown| async move {
        shutdown.run_until_cancelled(copies).await;
    });
}

/// The route at which nodes report their sites' versions. It is part of the API server, and later its client too.
#[derive(Clone, Default)]
pub(crate) struct SiteGate(Late<kube::Client>);

impl SiteGate {
    pub(crate) fn attach(&self, api: &ApiServer) {
        self.0.set(client(api));
    }

    pub(crate) fn router(&self) -> axum::Router {
        let gate = self.clone();
        let serve = move |Extension(user): Extension<UserInfo>, report: axum::body::Bytes| async move {
            match (gate.0.get().as_deref(), user.node_name()) {
                (Some(client), Some(node)) => {
                    Box::pin(sampan_releases::admit_node(client, node, &report)).await
                }
                (Some(_), None) => StatusCode::FORBIDDEN,
                (None, _) => StatusCode::SERVICE_UNAVAILABLE,
            }
        };
        let route = axum::routing::post(serve).layer(DefaultBodyLimit::max(sampan_releases::MAX_REPORT_SIZE));
        axum::Router::new().route(SITE_VERSIONS_PATH, route)
    }
}
