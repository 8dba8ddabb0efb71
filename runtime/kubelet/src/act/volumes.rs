//! Sets up a pod's volumes and records an event if that fails.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Pod;
use sampan_client::EventType;
use sampan_util::error::chain;

use super::image;
use crate::context::Context;
use crate::pod::spec;
use crate::volumes::claims::NodeLabels;
use crate::volumes::set_up::{ImageFiles, used_volumes};
use crate::volumes::{Outcome, image as image_volume};

/// Sets up the volumes or updates them.
pub async fn set_up(context: &Context, pod: &Pod, addresses: &[IpAddr]) -> Outcome {
    let node = {
        let node = context.node.read();
        NodeLabels { name: node.name.clone(), labels: node.labels.clone() }
    };
    let security = spec::spec(pod).and_then(|spec| spec.security_context.as_ref());
    let group = security.and_then(|security| security.fs_group).and_then(|group| u32::try_from(group).ok());
    // A node without root cannot give files to a group, and they count as those of its WebAssembly containers anyway.
    let group = group.filter(|_| context.config.images.has_linux() || rustix::process::geteuid().is_root());
    let images = images(context, pod).await;
    let outcome = context.volumes.set_up(pod, &context.pod_addresses(addresses), &node, images, group).await;
    for warning in &outcome.warnings {
        context.record_event(pod, None, EventType::Warning, "MemoryMediumUnavailable", warning);
    }
    for claim in &outcome.emptied {
        let message = format!(
            "The claim \"{claim}\" is older than this pod, but had no directory on this node, and begins empty. If it has had \
             data, 'sampan snapshot restore FILE --claim {}/{claim}' brings back a backup",
            spec::namespace(pod)
        );
        context.record_event(pod, None, EventType::Warning, "ClaimBeginsEmpty", message);
    }
    for error in &outcome.errors {
        context.record_event(pod, None, EventType::Warning, "FailedMount", chain(error));
    }
    outcome
}

/// The directories with the files of the images that the pod mounts as volumes. Each image is fetched when the pod
/// starts; the pod keeps the same files from then on.
async fn images(context: &Context, pod: &Pod) -> ImageFiles {
    let used = used_volumes(pod);
    let volumes = spec::spec(pod).and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    let mut images = ImageFiles::new();
    for volume in volumes.iter().filter(|volume| used.contains(volume.name.as_str())) {
        let Some(source) = &volume.image else { continue };
        let files = match image_volume::linked_files(&context.paths, spec::uid(pod), &volume.name) {
            Some(files) => image::restore_volume(context, pod, source, files).await,
            None => image::ensure_volume(context, pod, source).await,
        };
        images.insert(volume.name.clone(), files);
    }
    images
}

/// Removes the pod's volumes.
pub async fn release(context: &Context, pod: &Pod) {
    if let Err(error) = context.volumes.release(spec::uid(pod)).await {
        tracing::warn!(pod = spec::format(pod), %error, "failed to remove pod volumes");
    }
}
