//! Refuses `shareProcessNamespace` in a pod with both Linux and WebAssembly containers. If the platform of an image
//! cannot be learnt in time, the pod is admitted, and its node reports the conflict.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use futures::future::BoxFuture;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::images::stand_in;
use sampan_api::status::Status;
use serde_json::Value;

use super::{Operation, Plugin, Review};
use sampan_kinds::validation::view::{is_set, list, member, text};

/// How long the look-ups for a pod may take together.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How many of them run at a time.
const AT_ONCE: usize = 8;

/// Looks up whether an image is for WebAssembly (`true`) or for Linux (`false`); `None` if that cannot be learnt.
pub type IsWasm = Arc<dyn Fn(String) -> BoxFuture<'static, Option<bool>> + Send + Sync>;

pub(super) struct SharedProcesses(pub(super) Option<IsWasm>);

#[async_trait]
impl Plugin for SharedProcesses {
    async fn validate(&self, review: &Review<'_>, object: Option<&Value>) -> Result<(), Status> {
        let created = object.filter(|_| review.operation == Operation::Create && review.is_core("pods"));
        let (Some(is_wasm), Some(pod)) = (&self.0, created) else { return Ok(()) };
        let images = sharing(member(pod, "spec"));
        if images.len() < 2 {
            return Ok(());
        }
        let Ok(Some((wasm, linux))) = tokio::time::timeout(TIMEOUT, one_of_each(images, is_wasm)).await
        else {
            return Ok(());
        };
        let why =
            format!("the WebAssembly image {wasm:?} cannot share processes with the Linux image {linux:?}");
        let error = FieldError::invalid(&FieldPath::new("spec.shareProcessNamespace"), true, why);
        Err(Status::invalid(review.resource, review.name, &[error]))
    }
}

/// The images of containers that would share processes, without those whose platform depends on the node.
fn sharing(spec: &Value) -> BTreeSet<String> {
    // A runtime class gives all containers the same runtime.
    if !is_set(spec, "shareProcessNamespace") || !text(spec, "runtimeClassName").is_empty() {
        return BTreeSet::new();
    }
    let sidecars = list(spec, "initContainers").iter().filter(|one| text(one, "restartPolicy") == "Always");
    let pulled =
        sidecars.chain(list(spec, "containers")).filter(|one| text(one, "imagePullPolicy") != "Never");
    pulled.map(|one| text(one, "image").to_owned()).filter(|image| stand_in(image).is_none()).collect()
}

/// An image for WebAssembly and one for Linux.
async fn one_of_each(images: BTreeSet<String>, is_wasm: &IsWasm) -> Option<(String, String)> {
    let asked = images.into_iter().map(|image| async move { (is_wasm(image.clone()).await, image) });
    let mut answers = futures::stream::iter(asked).buffer_unordered(AT_ONCE);
    let (mut wasm, mut linux) = (None, None);
    while wasm.is_none() || linux.is_none() {
        match answers.next().await? {
            (Some(true), image) => wasm = Some(image),
            (Some(false), image) => linux = Some(image),
            (None, _) => {}
        }
    }
    wasm.zip(linux)
}
