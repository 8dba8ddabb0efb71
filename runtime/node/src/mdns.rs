//! Answers to `HOST.local` by multicast DNS.
//!
//! Only the IPv4 addresses of the interfaces are published. Avahi publishes the very same records, so it sees no conflict. The
//! name is not probed: Avahi's further records would pass for those of another machine, and no certificate has another name.

use std::time::Duration;

use mdns_sd::{DaemonEvent, IfKind, ServiceDaemon, ServiceInfo};

use sampan_config::node_name;
use sampan_config::settings::NodeSettings;
use sampan_process::components::Components;

const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The crate publishes a host only as that of a service.
const SERVICE_TYPE: &str = "_device-info._tcp.local.";
/// How often the responder's events are read, and how long its goodbye may take.
const POLL: Duration = Duration::from_secs(5);
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the responder if the settings ask for it. It follows the machine's interfaces and addresses.
pub(crate) fn start(components: &mut Components, settings: &NodeSettings) {
    if !settings.mdns {
        return;
    }
    let name = node_name::multicast();
    let (daemon, events) = match publish(&name) {
        Ok(started) => started,
        Err(error) => return tracing::warn!(%error, "failed to answer to {name}"),
    };
    components.start("multicast DNS", STOP_TIMEOUT, |shutdown| async move {
        while shutdown.run_until_cancelled(tokio::time::sleep(POLL)).await.is_some() {
            events.try_iter().for_each(report);
        }
        if let Ok(ended) = daemon.shutdown() {
            drop(tokio::task::spawn_blocking(move || ended.recv_timeout(GOODBYE_TIMEOUT)).await);
        }
    });
}

fn publish(name: &str) -> mdns_sd::Result<(ServiceDaemon, mdns_sd::Receiver<DaemonEvent>)> {
    let daemon = ServiceDaemon::new()?;
    let events = daemon.monitor()?;
    daemon.disable_interface(vec![IfKind::IPv6, IfKind::LoopbackV4])?;
    let instance = name.trim_end_matches(".local");
    let mut service = ServiceInfo::new(SERVICE_TYPE, instance, &format!("{name}."), (), 0, None)?;
    service.set_requires_probe(false);
    daemon.register(service.enable_addr_auto())?;
    Ok((daemon, events))
}

fn report(event: DaemonEvent) {
    if let DaemonEvent::Error(error) = event {
        tracing::warn!(%error, "multicast DNS has failed");
    }
}
