//! Connects `sampan-releases` with a server.

use std::sync::Arc;
use std::time::Duration;

use sampan_apiserver::{ApiServer, UserInfo};
use sampan_meter::Meter;
use sampan_releases::{Grants, Machine, controller, intake};
use tokio::sync::watch;

use sampan_config::settings::NodeSettings;
use sampan_process::components::Components;
use sampan_process::leading::while_leading;

/// These components stop at once: their work can be interrupted at any point.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Lets nodes download from a server what releases need there.
pub(crate) fn grant(server: &sampan_distribution::Server, settings: &NodeSettings, api: &ApiServer) {
    server.add_grants(Arc::new(Grants::new(client(api), &machine(settings, Meter::default()))));
}
