//! The fields of the node's object: capacity, addresses, system information, images, labels.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    ContainerImage, DaemonEndpoint, NodeAddress, NodeDaemonEndpoints, NodeRuntimeHandler, NodeSystemInfo,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use sampan_api::images::LINUX_LABEL;
use sampan_cri::ImageInfo;

use super::machine;
use crate::config::Config;
use crate::eviction::thresholds::Signal;
use crate::pod::resources::{amount, page_size};
use crate::system::{self, Identity};

/// How many images the status lists at most, the largest first.
const MAX_IMAGES: usize = 50;
/// How many names of an image the status lists at most.
const MAX_NAMES: usize = 5;

/// The node's capacity by resource.
pub fn capacity(config: &Config) -> BTreeMap<String, Quantity> {
    let own = &config.capacity;
    let millis = own.cpu_millis.unwrap_or_else(machine::cpu_millis);
    let memory = own.memory_bytes.unwrap_or_else(|| machine::memory().total);
    let disk = own.ephemeral_storage_bytes.unwrap_or_else(|| machine::disk(&config.data_dir).capacity_bytes);
    let mut capacity = BTreeMap::from([
        ("cpu".to_owned(), Quantity(cores(millis))),
        ("ephemeral-storage".to_owned(), Quantity(kibibytes(disk))),
        ("memory".to_owned(), Quantity(kibibytes(memory))),
        ("pods".to_owned(), Quantity(config.max_pods.to_string())),
    ]);
    if config.images.has_linux() {
        let shown = |bytes: i64| sampan_api::quantity::Quantity::from_bytes(bytes).to_string();
        for (size, count) in machine::huge_pages() {
            capacity
                .insert(format!("hugepages-{}", shown(size)), Quantity(shown(size.saturating_mul(count))));
        }
    }
    capacity
}

fn cores(millis: u64) -> String {
    if millis.is_multiple_of(1000) { (millis / 1000).to_string() } else { format!("{millis}m") }
}

fn kibibytes(bytes: u64) -> String {
    format!("{}Ki", bytes / 1024)
}

/// The allocatable part of the capacity: without what is reserved and what the eviction thresholds keep free,
/// and memory without huge pages.
pub fn allocatable(config: &Config, capacity: &BTreeMap<String, Quantity>) -> BTreeMap<String, Quantity> {
    let mut given = capacity.clone();
    let bytes = |name: &str| capacity.get(name).map_or(0, |quantity| amount(quantity).value());
    let huge: i64 = capacity.keys().filter(|name| page_size(name).is_some()).map(|name| bytes(name)).sum();
    let whole = |name: &str| u64::try_from(bytes(name)).unwrap_or(0);
    let Config { reserved, eviction, .. } = config;
    let memory = reserved.allocatable_memory(whole("memory"), eviction).saturating_sub(huge.unsigned_abs());
    let disk = whole("ephemeral-storage");
    let kept_free = eviction.reserved(Signal::NodefsAvailable, disk);
    let disk = disk.saturating_sub(kept_free).saturating_sub(reserved.ephemeral_storage_bytes.unwrap_or(0));
    let millis = capacity.get("cpu").map_or(0, |quantity| amount(quantity).milli_value().unsigned_abs());
    let cpu = cores(millis.saturating_sub(reserved.cpu_millis.unwrap_or(0)));
    for (name, text) in [("cpu", cpu), ("memory", kibibytes(memory)), ("ephemeral-storage", disk.to_string())]
    {
        given.insert(name.into(), Quantity(text));
    }
    given
}

/// The node's addresses.
pub fn addresses(config: &Config) -> Vec<NodeAddress> {
    let address = |type_: &str, address: String| NodeAddress { type_: type_.into(), address };
    let internal =
        config.network.node_addresses().into_iter().map(|ip| address("InternalIP", ip.to_string()));
    internal.chain([address("Hostname", config.node_name.clone())]).collect()
}

/// The kubelet port. Without one it is 0, which replaces the port of an earlier run.
pub fn endpoints(port: Option<u16>) -> NodeDaemonEndpoints {
    NodeDaemonEndpoints { kubelet_endpoint: Some(DaemonEndpoint { port: port.map_or(0, i32::from) }) }
}

/// Go's name of this machine's architecture, as node labels have it.
pub fn architecture() -> &'static str {
    sampan_util::architecture::go_name()
}

/// The labels that every node has, and the configured ones.
pub fn labels(config: &Config) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    for prefix in ["kubernetes.io", "beta.kubernetes.io"] {
        labels.insert(format!("{prefix}/arch"), architecture().to_owned());
        // Also on macOS: manifests select this value to stay off Windows, and WebAssembly runs the same on both.
        labels.insert(format!("{prefix}/os"), "linux".to_owned());
    }
    labels.insert("kubernetes.io/hostname".into(), config.node_name.clone());
    if config.images.has_linux() {
        labels.insert(LINUX_LABEL.to_owned(), "true".to_owned());
    }
    if config.metered {
        labels.insert(LINK_LABEL.to_owned(), "metered".to_owned());
    }
    labels.extend(config.node_labels.clone());
    labels
}

/// The label of a node with a metered link.
pub const LINK_LABEL: &str = "sampan.dev/link";

/// The node's runtime handlers.
pub fn runtime_handlers(config: &Config) -> Vec<NodeRuntimeHandler> {
    let linux = config.images.has_linux().then_some("linux");
    let handler = |name: &str| NodeRuntimeHandler { name: Some(name.to_owned()), features: None };
    ["wasm"].into_iter().chain(linux).map(handler).collect()
}

/// The node's annotations: the configured ones, and the directory for the volumes of claims, which programs of the
/// cluster read.
pub fn annotations(config: &Config) -> BTreeMap<String, String> {
    let storage = std::path::absolute(&config.storage_dir).unwrap_or_else(|_| config.storage_dir.clone());
    let storage = (sampan_volumes::names::STORAGE_PATH.to_owned(), storage.to_string_lossy().into_owned());
    config.node_annotations.clone().into_iter().chain([storage]).collect()
}

/// The system information.
pub fn system_info(config: &Config) -> NodeSystemInfo {
    let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
    let Identity { boot_id, machine_id, system_uuid, os_image } = system::identity();
    NodeSystemInfo {
        architecture: architecture().into(),
        boot_id,
        container_runtime_version: config.runtime.version(),
        kernel_version: kernel,
        kube_proxy_version: String::new(),
        kubelet_version: config.version.clone(),
        system_uuid,
        machine_id,
        operating_system: sampan_util::system::OPERATING_SYSTEM.into(),
        os_image,
        swap: None,
    }
}

/// Images for the node's status: the largest, with a few names each.
pub fn images(mut images: Vec<ImageInfo>) -> Vec<ContainerImage> {
    images.sort_by(|a, b| b.size_bytes.cmp(&a.size_bytes).then_with(|| a.names.cmp(&b.names)));
    images
        .into_iter()
        .take(MAX_IMAGES)
        .map(|image| ContainerImage {
            names: Some(image.digests.into_iter().chain(image.names).take(MAX_NAMES).collect()),
            size_bytes: i64::try_from(image.size_bytes).ok(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_images_are_listed() {
        let image = |n: u64| ImageInfo {
            id: n.to_string(),
            names: (0..9).map(|name| format!("i{n}:{name}")).collect(),
            digests: vec![format!("i{n}@sha256:0")],
            size_bytes: n,
            handler: "wasm".into(),
            pinned: false,
        };
        let listed = images((0..80).map(image).collect());
        assert_eq!(listed.len(), MAX_IMAGES);
        let first = listed.first().unwrap();
        assert_eq!(first.size_bytes, Some(79));
        assert_eq!(first.names.as_ref().unwrap().len(), MAX_NAMES);
        assert_eq!(first.names.as_ref().unwrap()[0], "i79@sha256:0");
    }
}
