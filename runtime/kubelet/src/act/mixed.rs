//! Finds out whether a pod has containers of both kinds. That must be known before its first WebAssembly container
//! opens a socket, because the pod's address then lies in a network namespace.

use k8s_openapi::api::core::v1::{Container, Pod};
use sampan_cri::{ImageError, ImageInfo};
use sampan_meter::{Meter, Wait};

use super::credentials;
use super::image::{PullPolicy, pull_policy};
use crate::context::Context;
use crate::pod::spec::{self, Role};

/// The handler of WebAssembly images.
pub(super) const WASM: &str = "wasm";

/// Whether a container with this image is WebAssembly, and Linux containers run beside it or after it. It fails if
/// the data cap holds back an image that decides this.
pub(super) async fn runs_with_linux(
    context: &Context,
    pod: &Pod,
    container: &Container,
    image: &ImageInfo,
) -> Result<bool, Wait> {
    Ok(image.handler == WASM && !has_class(pod) && others_need_linux(context, pod, container).await?)
}

/// Whether a container is an ephemeral one in a pod whose images have selected WebAssembly alone.
pub(super) async fn joins_wasm_pod(context: &Context, pod: &Pod, container: &Container) -> bool {
    spec::container(pod, &container.name).is_none()
        && !has_class(pod)
        && others_need_linux(context, pod, container).await == Ok(false)
}

/// A runtime class selects one runtime for all containers.
fn has_class(pod: &Pod) -> bool {
    spec::spec(pod).is_some_and(|spec| spec.runtime_class_name.is_some())
}

/// One image for Linux decides, even if the data cap holds back another image.
async fn others_need_linux(context: &Context, pod: &Pod, container: &Container) -> Result<bool, Wait> {
    let images = &context.config.images;
    let Some(wasm) = images.of_handler(WASM) else { return Ok(false) };
    let mut outcome = Ok(false);
    for other in others(pod, &container.name) {
        let image = other.image.as_deref().unwrap_or_default();
        let is_linux = match images.status(image).await {
            Ok(Some(found)) => Ok(found.handler != WASM),
            _ if pull_policy(other) == PullPolicy::Never => Ok(true),
            _ => match wasm.pull(image, &credentials::of_pod(context, pod, image).await).await {
                Ok(_) => Ok(false),
                Err(error) => check_failed_pull(&error, &context.config.meter).map(|()| true),
            },
        };
        if is_linux == Ok(true) {
            return Ok(true);
        }
        outcome = outcome.and(is_linux);
    }
    outcome
}

/// An image that cannot be fetched counts as one for Linux, because WebAssembly runs in either network. At the data cap, a
/// failed pull says nothing about the image, and the container waits.
fn check_failed_pull(error: &ImageError, meter: &Meter) -> Result<(), Wait> {
    match error {
        ImageError::Unsupported { .. } | ImageError::InvalidName { .. } => Ok(()),
        _ => meter.allowance().map(drop),
    }
}

/// The pod's other containers, without the init containers that end before this one starts.
fn others<'a>(pod: &'a Pod, name: &str) -> Vec<&'a Container> {
    let mut later = false;
    let others = spec::containers(pod).filter(|(role, other)| {
        later |= other.name == name;
        other.name != name && (later || *role != Role::Init)
    });
    others.map(|(_, other)| other).collect()
}

#[cfg(test)]
mod tests {
    use sampan_meter::{Cap, Plan, Use};

    use super::*;

    #[tokio::test]
    async fn an_image_that_the_data_cap_holds_back_is_not_taken_for_a_linux_image() {
        let held_back = ImageError::Unreachable { name: "a".into(), why: "no pull".into() };
        let for_linux = ImageError::Unsupported { name: "a".into(), why: "for Linux".into() };
        let meter = Meter::default();
        meter.set_annotated(Plan { cap: Some(Cap::Bytes(1000)), reset_day: None });
        assert_eq!(check_failed_pull(&held_back, &meter), Ok(()));
        meter.record(Use::Telemetry, 1000);
        assert_eq!(check_failed_pull(&held_back, &meter), Err(Wait::Cap(1000)));
        assert_eq!(check_failed_pull(&for_linux, &meter), Ok(()));
    }
}
