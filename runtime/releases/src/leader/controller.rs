//! Runs the Releases on the leader. Each has a task, which is started anew when its spec changes.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use sampan_client::list_watch::{Event, list_watch};
use sampan_util::backoff::Backoff;
use sampan_util::error::chain;
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use crate::api::{self, IfMissing, Release};
use crate::leader::fleet::{self, Shared};
use crate::leader::worker::{Signals, Worker};
use crate::machine::Machine;
use crate::model::hashes::{hash, node_state};

/// The task of a Release.
struct ReleaseTask {
    /// The object's UID and generation.
    identity: (Option<String>, Option<i64>),
    /// A hash of those parts of its status that others than its worker write.
    offers: u64,
    signals: Arc<Signals>,
    /// Whether the list in progress has had it.
    is_listed: bool,
    _task: AbortOnDropHandle<()>,
}

/// Follows the sources of all Releases and carries out their updates, until the future is dropped. The client must have
/// all permissions. Without Releases this is one idle watch.
pub fn run(client: kube::Client, machine: Arc<Machine>) -> BoxFuture<'static, ()> {
    let mut running: HashMap<String, ReleaseTask> = HashMap::new();
    let mut of_fleets = Weak::<Shared>::new();
    list_watch(api::releases(&client), "", move |event: Event<DynamicObject>| match event {
        Event::ListStarted => running.values_mut().for_each(|one| one.is_listed = false),
        Event::ListEnded => running.retain(|_, one| one.is_listed),
        Event::Deleted(object) => drop(running.remove(&object.name_any())),
        Event::Listed(object) | Event::Put(object) => {
            let (name, identity) = (object.name_any(), (object.uid(), object.metadata.generation));
            let of = |member: &str| object.data.get("status").and_then(|status| status.get(member));
            let offers =
                hash(&json!([of("available"), of("current"), of("rejected"), of("rollbackRequest")]));
            running.retain(|previous, one| *previous != name || one.identity == identity);
            let one = running.entry(name.clone()).or_insert_with(|| {
                let signals = Arc::new(Signals::default());
                let shared = object.data.pointer("/spec/siteSelector").map(|_| {
                    let shared = of_fleets.upgrade().unwrap_or_else(|| Shared::start(&client));
                    of_fleets = Arc::downgrade(&shared);
                    shared
                });
                let task = sampan_util::spawn(
                    serve(client.clone(), Arc::clone(&machine), name, Arc::clone(&signals), shared).boxed(),
                );
                ReleaseTask {
                    identity,
                    offers,
                    signals,
                    is_listed: true,
                    _task: AbortOnDropHandle::new(task),
                }
            });
            one.is_listed = true;
            if std::mem::replace(&mut one.offers, offers) != offers {
                one.signals.changed.notify_one();
            }
        }
        _ => {}
    })
}

/// Runs one Release. One with a selector of sites gets what all such Releases share.
async fn serve(
    client: kube::Client,
    machine: Arc<Machine>,
    name: String,
    signals: Arc<Signals>,
    shared: Option<Arc<Shared>>,
) {
    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
    let release = loop {
        match Release::open(&client, &name, IfMissing::Fail).await {
            // It was created again, and the watch is about to replace this task.
            Ok(release) if release.spec.site_selector.is_some() != shared.is_some() => return,
            Ok(mut release) => {
                match machine.seed() {
                    Ok(seed) => release.applier = release.applier.with_seed(seed.into()),
                    Err(error) => {
                        tracing::warn!(%error, "failed to read the key of tokens; generated Secrets get random values")
                    }
                }
                break Arc::new(release);
            }
            Err(error) => {
                tracing::warn!(release = name, why = chain(&error), "failed to read a release; retrying")
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    };
    let mut parts = match shared {
        Some(shared) => vec![fleet::run(Arc::clone(&release), shared, Arc::clone(&signals)).boxed()],
        None => vec![
            Worker::new(&release, Arc::clone(&signals)).run().boxed(),
            crate::sources::source_change::run(&release, &machine, &signals.update_ended).boxed(),
            watch_nodes(&client, Arc::clone(&signals)),
        ],
    };
    parts.push(crate::sources::follow::run(&release, &machine).boxed());
    for reference in release.spec.variable_sources() {
        let objects =
            api::resource(&client, ("", reference.kind(), reference.plural()), Some(reference.namespace()));
        let selector = format!("metadata.name={}", sampan_api::selector::fields::escape(&reference.name));
        let signals = Arc::clone(&signals);
        parts.push(list_watch(objects, &selector, move |_: Event<DynamicObject>| {
            signals.changed.notify_one()
        }));
    }
    join_all(parts).await;
}

/// Signals changes of nodes that decide which images they need, or whether they can get them.
fn watch_nodes(client: &kube::Client, signals: Arc<Signals>) -> BoxFuture<'static, ()> {
    let mut previous: HashMap<String, u64> = HashMap::new();
    list_watch(api::resource(client, ("", "Node", "nodes"), None), "", move |event: Event<DynamicObject>| {
        let has_changed = match event {
            Event::Listed(node) | Event::Put(node) => {
                let state = node_state(&node);
                previous.insert(node.name_any(), state) != Some(state)
            }
            Event::Deleted(node) => previous.remove(&node.name_any()).is_some(),
            _ => false,
        };
        if has_changed {
            signals.nodes_changed.store(true, Ordering::Relaxed);
            signals.changed.notify_one();
        }
    })
}
