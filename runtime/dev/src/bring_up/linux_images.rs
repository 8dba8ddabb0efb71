//! Tells the user which images of the manifests need a runtime for Linux containers, on a node that has none.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use sampan_api::images::stand_in;
use sampan_apiserver::IsWasm;
use sampan_images::Reference;
use sampan_manifests::{Manifest, container_images};

/// How long the registries may delay the manifests.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Official images of Docker Hub that exist for Linux only. Their names count if no registry responds.
const LINUX_ONLY_IMAGES: [&str; 24] = [
    "alpine",
    "busybox",
    "caddy",
    "debian",
    "eclipse-mosquitto",
    "golang",
    "haproxy",
    "httpd",
    "influxdb",
    "mariadb",
    "memcached",
    "mongo",
    "mysql",
    "nats",
    "nginx",
    "node",
    "postgres",
    "python",
    "rabbitmq",
    "redis",
    "registry",
    "telegraf",
    "traefik",
    "ubuntu",
];

/// See the module's description.
pub(crate) struct LinuxImages {
    is_wasm: IsWasm,
    /// Whether the toolbox replaces images such as busybox.
    stand_ins: bool,
    /// The images that were looked up already.
    looked_up: BTreeSet<String>,
}

impl LinuxImages {
    pub(crate) fn new(is_wasm: IsWasm, stand_ins: bool) -> Self {
        Self { is_wasm, stand_ins, looked_up: BTreeSet::new() }
    }

    /// A line for each such image that no earlier call has seen.
    pub(super) async fn warnings(&mut self, manifests: &[Manifest]) -> String {
        let mut lookups = Vec::new();
        for manifest in manifests {
            let mut images = BTreeSet::new();
            container_images(&manifest.object, &mut images);
            for image in images {
                if (self.stand_ins && stand_in(&image).is_some()) || !self.looked_up.insert(image.clone()) {
                    continue;
                }
                let lookup = tokio::time::timeout(TIMEOUT, (self.is_wasm)(image.clone()));
                lookups.push(async move {
                    let is_wasm = lookup.await.ok().flatten().unwrap_or_else(|| !is_linux_only(&image));
                    (!is_wasm).then(|| {
                        format!(
                            "warning: {}: image {image} has Linux programs and needs containerd, which this cluster does \
                             not use; 'sampan dev --linux' starts one without root, and 'sampan check' says what to install\n",
                            manifest.location
                        )
                    })
                });
            }
        }
        join_all(lookups).await.into_iter().flatten().collect()
    }
}

fn is_linux_only(image: &str) -> bool {
    let full = image.parse::<Reference>().map(|reference| reference.to_string()).unwrap_or_default();
    let name = full.strip_prefix("docker.io/library/").and_then(|rest| rest.split([':', '@']).next());
    name.is_some_and(|name| LINUX_ONLY_IMAGES.contains(&name))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt as _;
    use sampan_manifests::Location;
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn images_for_linux_are_named_once() {
        let is_wasm: IsWasm = Arc::new(|image: String| match image.as_str() {
            "example.com/linux" => std::future::ready(Some(false)).boxed(),
            "nginx:imported" => std::future::ready(Some(true)).boxed(),
            "redis:7" => std::future::pending::<Option<bool>>().boxed(),
            _ => std::future::ready(None::<bool>).boxed(),
        });
        let names =
            ["example.com/linux", "nginx:imported", "redis:7", "busybox", "mine", "example.com/redis"];
        let object = json!({"spec": {"containers": names.map(|image| json!({"image": image}))}});
        let manifests = [Manifest { location: Location::default(), object }];
        let mut images = LinuxImages::new(is_wasm, true);
        let text = images.warnings(&manifests).await;
        let named: Vec<_> =
            names.into_iter().filter(|name| text.contains(&format!("image {name} "))).collect();
        assert_eq!(named, ["example.com/linux", "redis:7"], "{text}");
        assert_eq!(images.warnings(&manifests).await, "");
    }
}
