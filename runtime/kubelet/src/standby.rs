//! Keeps at hand what pods need that do not exist yet: a node that stands in for their controller may have to start them
//! without a server. Their ConfigMaps and Secrets are watched, and their images are pulled, compiled and kept from collection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::Api;
use sampan_util::backoff::Backoff;
use sampan_util::error::chain;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::act::{image, stand_in};
use crate::context::Context;
use crate::env::refs::ReferencedNames;
use crate::image_collection::volume_id;
use crate::pod::{backoff, spec};

/// The longest pause between two attempts on a metered link.
const METERED_MAX_BACKOFF: Duration = Duration::from_secs(3600);

/// How much of a group's needs the node holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Held {
    /// The ConfigMaps, Secrets, claims and volumes, as far as they exist.
    Objects,
    /// These and the images.
    All,
}

/// Is told the key of a group, and what the node holds for it.
pub type Report = Arc<dyn Fn(&str, Held) + Send + Sync>;

/// The pods to stand by for.
#[derive(Clone)]
pub struct Standby {
    /// Groups of pods by a key, which changes with their content.
    pub wanted: watch::Receiver<BTreeMap<String, Arc<Vec<Pod>>>>,
    /// Is told of the progress.
    pub report: Report,
}

/// What the node holds for one group, until this is dropped.
struct Group {
    context: Arc<Context>,
    key: String,
    pods: Arc<Vec<Pod>>,
    _task: AbortOnDropHandle<()>,
}

impl Drop for Group {
    fn drop(&mut self) {
        for pod in self.pods.iter() {
            self.context.objects.unpin(spec::namespace(pod), &ReferencedNames::of_pod(pod), &self.key);
        }
        self.context.next_images.lock().remove(&self.key);
    }
}

/// Follows the groups, for ever.
pub(crate) async fn run(context: Arc<Context>, mut standby: Standby) {
    let mut groups: BTreeMap<String, Group> = BTreeMap::new();
    loop {
        let wanted = standby.wanted.borrow_and_update().clone();
        // New groups come first, so that the watches which they share with old ones go on.
        for (key, pods) in &wanted {
            groups.entry(key.clone()).or_insert_with(|| {
                for pod in pods.iter() {
                    context.objects.pin(spec::namespace(pod), &ReferencedNames::of_pod(pod), key);
                }
                let work =
                    supply(Arc::clone(&context), key.clone(), Arc::clone(pods), Arc::clone(&standby.report));
                let _task = AbortOnDropHandle::new(sampan_util::spawn(work));
                Group { context: Arc::clone(&context), key: key.clone(), pods: Arc::clone(pods), _task }
            });
        }
        groups.retain(|key, _| wanted.contains_key(key));
        if standby.wanted.changed().await.is_err() {
            return;
        }
    }
}

async fn supply(context: Arc<Context>, key: String, pods: Arc<Vec<Pod>>, report: Report) {
    let longest = if context.config.metered { METERED_MAX_BACKOFF } else { backoff::MAX };
    let mut link = context.config.link.clone();
    for (held, first_pause) in [(Held::Objects, Duration::from_secs(1)), (Held::All, backoff::INITIAL)] {
        let mut pauses = Backoff::new(first_pause, longest);
        loop {
            let result = match held {
                Held::Objects => read_objects(&context, &pods).await,
                Held::All => Box::pin(pull_images(&context, &key, &pods)).await,
            };
            let Err(why) = result else { break };
            let workload = pods.first().map(spec::name);
            tracing::debug!(
                workload,
                why,
                "the node lacks something to start a workload's pods without a server"
            );
            // A link that comes back ends the pause, except for its first part.
            tokio::time::sleep(first_pause).await;
            tokio::time::timeout(pauses.next_delay(), crate::node::reconnected(&mut link)).await.ok();
        }
        report(&key, held);
    }
}

/// Reads the objects, so that the node's client has them.
async fn read_objects(context: &Context, pods: &[Pod]) -> Result<(), String> {
    let client = &context.config.client;
    for pod in pods {
        let namespace = spec::namespace(pod);
        context
            .objects
            .fetch(namespace, &ReferencedNames::of_pod(pod))
            .await
            .map_err(|error| chain(&error))?;
        let volumes = spec::spec(pod).and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
        for source in volumes.iter().filter_map(|volume| volume.persistent_volume_claim.as_ref()) {
            let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), namespace);
            let claim = claims.get_opt(&source.claim_name).await.map_err(|error| chain(&error))?;
            if let Some(volume) = claim.and_then(|claim| claim.spec?.volume_name) {
                Api::<PersistentVolume>::all(client.clone())
                    .get_opt(&volume)
                    .await
                    .map_err(|error| chain(&error))?;
            }
        }
    }
    Ok(())
}

async fn pull_images(context: &Context, key: &str, pods: &[Pod]) -> Result<(), String> {
    let keep = |id: String| {
        context.next_images.lock().entry(key.to_owned()).or_default().insert(id);
    };
    let mut on_disk = Vec::new();
    // A failure must not leave the other images without code, or open to collection.
    let mut outcome = Ok(());
    for pod in pods {
        let Some(pod_spec) = spec::spec(pod) else { continue };
        for container in pod_spec.init_containers.iter().flatten().chain(&pod_spec.containers) {
            // An image that is there is not checked at its registry, and causes no event.
            let name = container.image.as_deref().unwrap_or_default();
            if let Ok(Some(present)) = context.config.images.status(name).await {
                keep(present.id.clone());
                on_disk.push(present.id);
                continue;
            }
            let is_never = container.image_pull_policy.as_deref() == Some("Never");
            let policy = if is_never { "Never" } else { "IfNotPresent" };
            let container = Container { image_pull_policy: Some(policy.to_owned()), ..container.clone() };
            match stand_in::ensure(context, pod, &container).await {
                Ok(pulled) => keep(pulled.id),
                Err(error) => outcome = Err(chain(&error)),
            }
        }
        for mut source in pod_spec.volumes.iter().flatten().filter_map(|volume| volume.image.clone()) {
            if source.pull_policy.as_deref() != Some("Never") {
                source.pull_policy = Some("IfNotPresent".to_owned());
            }
            match image::ensure_volume(context, pod, &source).await {
                Ok(files) => keep(volume_id(&files.file_name().unwrap_or_default().to_string_lossy())),
                Err(error) => outcome = Err(chain(&error)),
            }
        }
    }
    // The node may need a server to compile an image, so it gets the code now. That may take long, so it comes last.
    for id in on_disk {
        if let Err(error) = context.config.images.prepare(&id).await {
            outcome = Err(chain(&error));
        }
    }
    outcome
}
