//! Pulls the images of a pod's successor while the pod runs, as its controller asks by an annotation, and passes the result
//! to the pod's status. A failed pull is repeated until the request is withdrawn or the pod ends.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, ImageVolumeSource, Pod};
use sampan_api::next_images::{NextImage, NextImages};
use sampan_util::error::chain;
use tokio_util::sync::CancellationToken;

use super::{Manager, Slot};
use crate::act::{image, stand_in};
use crate::image_collection::volume_id;
use crate::pod::event::Event;
use crate::pod::state::NextImagesResult;
use crate::pod::{backoff, spec};

/// The longest pause between two attempts on a metered link.
const METERED_MAX_BACKOFF: Duration = Duration::from_secs(3600);

/// A request that the node works on, or has fulfilled.
#[derive(Debug)]
pub(super) struct Pull {
    request: NextImages,
    cancel: CancellationToken,
}

impl Manager {
    /// Starts or ends the work on a pod's request, if that has changed.
    pub(super) fn sync_next_images(self: &Arc<Self>, slot: &Arc<Slot>) {
        let mut inner = slot.inner.lock();
        let is_staying = !inner.state.is_ending() && !inner.state.settled && !spec::is_deleted(&inner.pod);
        let request = NextImages::of(inner.pod.metadata.annotations.as_ref()).filter(|_| is_staying);
        if request.as_ref() == inner.next_images.as_ref().map(|pull| &pull.request) {
            return;
        }
        if let Some(outdated) = inner.next_images.take() {
            outdated.cancel.cancel();
        }
        // An ending pod keeps its result: its successor is about to need the images.
        if is_staying {
            inner.state.next_images = None;
            self.context.next_images.lock().remove(&slot.uid);
        }
        if let Some(request) = request {
            let cancel = CancellationToken::new();
            let work = self.clone().pull_until_done(slot.clone(), request.clone());
            inner.next_images = Some(Pull { request, cancel: cancel.clone() });
            sampan_util::spawn(cancel.run_until_cancelled_owned(work));
        }
    }

    async fn pull_until_done(self: Arc<Self>, slot: Arc<Slot>, request: NextImages) {
        let config = &self.context.config;
        let longest = if config.metered { METERED_MAX_BACKOFF } else { backoff::MAX };
        let (mut pause, mut link) = (backoff::INITIAL, config.link.clone());
        loop {
            let error = self.pull_next_images(&slot, &request).await.err();
            let is_done = error.is_none();
            {
                let mut inner = slot.inner.lock();
                // Checked under the pod's lock, so that the result of a withdrawn request never replaces a newer one.
                if inner.next_images.as_ref().is_none_or(|pull| pull.request != request) {
                    return;
                }
                inner.state.next_images =
                    Some(NextImagesResult { revision: request.revision.clone(), error });
            }
            self.handle_event(&slot, Event::Changed);
            if is_done {
                return;
            }
            // A link that comes back ends the pause, except for its first part.
            tokio::time::sleep(backoff::INITIAL).await;
            let rest = pause.saturating_sub(backoff::INITIAL);
            tokio::time::timeout(rest, crate::node::reconnected(&mut link)).await.ok();
            pause = sampan_util::backoff::doubled(pause, longest);
        }
    }

    /// Pulls and compiles all images, and keeps them from being collected. The error is the message for the user.
    async fn pull_next_images(&self, slot: &Slot, request: &NextImages) -> Result<(), String> {
        let (context, pod) = (&self.context, successor(&slot.pod(), request));
        let keep = |id: String| {
            context.next_images.lock().entry(slot.uid.clone()).or_default().insert(id);
        };
        for container in spec::main_containers(&pod) {
            let pulled = stand_in::ensure(context, &pod, container).await;
            let image = container.image.as_deref().unwrap_or_default();
            keep(pulled.map_err(|error| format!("image {image}: {}", chain(&error)))?.id);
        }
        for NextImage { image, pull_policy, .. } in &request.volumes {
            let source =
                ImageVolumeSource { reference: Some(image.clone()), pull_policy: pull_policy.clone() };
            let pulled = image::ensure_volume(context, &pod, &source).await;
            let files = pulled.map_err(|error| format!("image {image}: {}", chain(&error)))?;
            keep(volume_id(&files.file_name().unwrap_or_default().to_string_lossy()));
        }
        Ok(())
    }
}

/// The pod with the containers of the request. It keeps its name, for events, and its pull secrets.
fn successor(pod: &Pod, request: &NextImages) -> Pod {
    let container = |next: &NextImage| Container {
        name: next.name.clone(),
        image: Some(next.image.clone()),
        image_pull_policy: next.pull_policy.clone(),
        ..Container::default()
    };
    let mut spec = pod.spec.clone().unwrap_or_default();
    spec.containers = request.containers.iter().map(container).collect();
    spec.runtime_class_name.clone_from(&request.runtime_class_name);
    Pod { metadata: pod.metadata.clone(), spec: Some(spec), status: None }
}
