//! Events of containers. The runtime's own events only show that something has changed; what it was is found
//! by listing the containers. If the runtime sends no events, the containers are listed regularly while some run.

use std::collections::HashMap;
use std::sync::Weak;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use sampan_cri::{ContainerEvent, RuntimeError};
use tonic::Status;

use crate::calls::Inner;
use crate::client::Client;
use crate::convert;
use crate::logs;
use crate::proto::{containerd, cri};

/// The runtime's state may be older than its event, so the containers are listed again after these times.
const RELIST_DELAYS: [Duration; 3] =
    [Duration::from_millis(50), Duration::from_millis(300), Duration::from_secs(2)];
/// How often containers are listed if the runtime sends events, also to check the size of logs.
const LIST_INTERVAL_WITH_EVENTS: Duration = Duration::from_secs(10);
/// How often containers are listed if the runtime sends no events, or does not respond.
const LIST_INTERVAL_WITHOUT_EVENTS: Duration = Duration::from_secs(1);
/// The pause between an event and the list, which limits how often containers are listed.
const DEBOUNCE: Duration = Duration::from_millis(30);
/// How many waiting events lead to one list.
const BATCH: usize = 1024;

/// The last known states by container ID.
type States = HashMap<String, i32>;

/// The runtime's events; their content is ignored.
type Signals = BoxStream<'static, Result<(), Status>>;

/// Follows the runtime until its last user is dropped.
pub(crate) async fn watch(inner: Weak<Inner>) {
    let mut seen = States::new();
    let mut is_responding = true;
    while let Some(client) = inner.upgrade().map(|runtime| runtime.client.clone()) {
        // A runtime answers a subscription only with its first event, so the lists do not wait for that.
        let mut signals = futures::stream::once(subscribe(client)).try_flatten().ready_chunks(BATCH).boxed();
        let mut delays = [].iter();
        loop {
            let Some(runtime) = inner.upgrade() else { return };
            let has_responded = match relist(&runtime, &mut seen).await {
                Ok(()) => true,
                // A busy machine is no outage, whose end would interrupt pulls.
                Err(RuntimeError::TimedOut { .. }) => is_responding,
                Err(_) => false,
            };
            if has_responded && !is_responding {
                runtime.send_event(ContainerEvent::Recovered);
            }
            is_responding = has_responded;
            drop(runtime);
            // A containerd that is starting accepts the subscription before it lists containers.
            let interval =
                if is_responding { LIST_INTERVAL_WITH_EVENTS } else { LIST_INTERVAL_WITHOUT_EVENTS };
            match tokio::time::timeout(*delays.next().unwrap_or(&interval), signals.next()).await {
                Ok(Some(batch)) if batch.iter().all(Result::is_ok) => {
                    tokio::time::sleep(DEBOUNCE).await;
                    delays = RELIST_DELAYS.iter();
                }
                Ok(_) => break,
                Err(_) => {}
            }
        }
        tokio::time::sleep(LIST_INTERVAL_WITHOUT_EVENTS).await;
    }
}

/// Subscribes to the runtime's events: containerd's own, which all its versions have, else those of the CRI.
async fn subscribe(client: Client) -> Result<Signals, Status> {
    let filters = vec!["topic~=\"^/tasks/(start|exit|oom)$\"".to_owned()];
    let request = containerd::SubscribeRequest { filters };
    match client.containerd().subscribe(request).await {
        Ok(stream) => return Ok(stream.into_inner().map(|event| event.map(drop)).boxed()),
        Err(status) if status.code() == tonic::Code::Unimplemented => {}
        Err(status) => return Err(status),
    }
    let stream = client.runtime().get_container_events(cri::GetEventsRequest {}).await?;
    Ok(stream.into_inner().map(|event| event.map(drop)).boxed())
}

/// Lists containers, sends events for changes, and rotates logs.
async fn relist(runtime: &Inner, seen: &mut States) -> Result<(), RuntimeError> {
    let listed = runtime.containers("").await?;
    let running = || listed.iter().filter(|container| is_running(container));
    for container in running() {
        logs::rotate(runtime, container).await;
    }
    let port_mappings =
        running().map(|container| (container.id.clone(), convert::port_mappings(container))).collect();
    runtime.host_ports.set(
        &runtime.config.host_addresses.borrow(),
        port_mappings,
        &runtime.config.host_port_policy,
    );
    for (id, change) in changes(seen, &listed) {
        let (Ok(container), Some(found)) =
            (runtime.container_id(&id).await, listed.iter().find(|found| found.id == id))
        else {
            continue;
        };
        let pod = convert::pod_of(&found.labels);
        runtime.send_event(match change {
            Change::Started => ContainerEvent::Started { pod, container },
            Change::Ended => ContainerEvent::Exited { pod, container },
        });
    }
    runtime.syncs.retain(&listed);
    Ok(())
}

pub(crate) fn is_running(container: &cri::Container) -> bool {
    container.state == i32::from(cri::ContainerState::ContainerRunning)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Started,
    Ended,
}

/// The changes between the last known states and a list; updates `seen`.
fn changes(seen: &mut States, listed: &[cri::Container]) -> Vec<(String, Change)> {
    use cri::ContainerState::{ContainerCreated, ContainerRunning};
    let mut changes = Vec::new();
    for container in listed {
        let before = seen.get(&container.id).copied();
        if before == Some(container.state) || container.state == i32::from(ContainerCreated) {
            continue;
        }
        let running = container.state == i32::from(ContainerRunning);
        changes.push((container.id.clone(), if running { Change::Started } else { Change::Ended }));
    }
    *seen = listed.iter().map(|container| (container.id.clone(), container.state)).collect();
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_reported_once() {
        use cri::ContainerState::{ContainerCreated, ContainerExited, ContainerRunning};
        let list = |states: &[cri::ContainerState]| {
            let container = |(n, state): (usize, &cri::ContainerState)| cri::Container {
                id: n.to_string(),
                state: (*state).into(),
                ..Default::default()
            };
            states.iter().enumerate().map(container).collect::<Vec<_>>()
        };
        let mut seen = States::new();
        for (states, expected) in [
            (&[ContainerCreated, ContainerRunning][..], vec![("1", Change::Started)]),
            (&[ContainerRunning, ContainerRunning], vec![("0", Change::Started)]),
            (&[ContainerRunning, ContainerExited], vec![("1", Change::Ended)]),
            (&[ContainerRunning, ContainerExited], vec![]),
            // The container started and ended between two lists.
            (&[ContainerRunning, ContainerExited, ContainerExited], vec![("2", Change::Ended)]),
        ] {
            let found = changes(&mut seen, &list(states));
            let expected: Vec<_> = expected.into_iter().map(|(id, change)| (id.to_owned(), change)).collect();
            assert_eq!(found, expected);
        }
    }
}
