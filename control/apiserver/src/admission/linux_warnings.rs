//! Drops the warnings about WebAssembly for a pod or a workload whose images are all known to be for Linux.

use std::collections::BTreeSet;
use std::time::Duration;

use sampan_kinds::pod::warnings::is_for_webassembly;
use sampan_kinds::validation::view::{list, member, text};
use serde_json::Value;

use super::{Admission, IsWasm, Write};

/// How long the look-ups may delay the response. The warnings stay after that.
const TIMEOUT: Duration = Duration::from_secs(3);

impl Admission {
    /// Adds a strategy's warnings about an object to the response.
    pub(crate) async fn warn(&self, write: &Write<'_>, object: &Value, mut warnings: Vec<String>) {
        // Nobody reads the warnings for controllers and nodes, and a look-up may ask a registry.
        if warnings.iter().any(|warning| is_for_webassembly(warning))
            && !write.user.name.starts_with("system:")
            && let Some(is_wasm) = &self.is_wasm
            && tokio::time::timeout(TIMEOUT, is_all_linux(object, is_wasm)).await == Ok(true)
        {
            warnings.retain(|warning| !is_for_webassembly(warning));
        }
        for warning in warnings {
            write.warnings.add(warning);
        }
    }
}

async fn is_all_linux(object: &Value, is_wasm: &IsWasm) -> bool {
    let Some(template) = sampan_kinds::pod_settings::template(object) else { return false };
    let spec = member(template, "spec");
    let containers = list(spec, "initContainers").iter().chain(list(spec, "containers"));
    let images: BTreeSet<String> = containers.map(|container| text(container, "image").to_owned()).collect();
    for image in images {
        if is_wasm(image).await != Some(false) {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt as _;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn an_unknown_image_may_be_for_webassembly() {
        let is_wasm: IsWasm =
            Arc::new(|image| std::future::ready((image != "unknown").then_some(image == "wasm")).boxed());
        for (first, expected) in [("linux", true), ("wasm", false), ("unknown", false)] {
            let spec = json!({"initContainers": [{"image": first}], "containers": [{"image": "linux"}]});
            let job = json!({"apiVersion": "batch/v1", "kind": "Job", "spec": {"template": {"spec": spec}}});
            assert_eq!(is_all_linux(&job, &is_wasm).await, expected, "{first}");
        }
    }
}
