//! Classifies the media types of manifests, configurations and layers. Pure.

/// The type of an index's entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Document {
    /// A list of images.
    Index,
    /// An image.
    Manifest,
    /// Something else.
    Other,
}

/// The type of an image's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Config {
    /// The configuration of a WebAssembly artifact: it does not say how the module is run.
    Wasm,
    /// The configuration of a container image: entrypoint, environment, layers.
    Image,
    /// A Spin application.
    Spin,
    /// An empty configuration.
    Empty,
    /// Something else.
    Other,
}

/// The type of a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layer {
    /// An uncompressed module.
    Module,
    /// Files, compressed or not (the first bytes show which).
    Files,
    /// An asset of a Spin application.
    SpinAsset,
    /// An archive of such assets.
    SpinArchive,
    /// A Spin application in an image whose configuration is that of a container image.
    SpinApplication,
    /// Encrypted.
    Encrypted,
    /// Something else.
    Other,
}

/// The media type of an index.
pub(crate) const INDEX: &str = "application/vnd.oci.image.index.v1+json";
/// The media type of a manifest.
pub(crate) const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// The media type of an image's configuration.
pub(crate) const IMAGE_CONFIG: &str = "application/vnd.oci.image.config.v1+json";

/// The media type of a Spin application.
const SPIN: &str = "application/vnd.fermyon.spin.application.v1+config";

/// Parameters (`; charset=…`) and case do not matter.
fn essence(media_type: &str) -> String {
    media_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// The media types of all supported manifests and indexes.
pub(crate) const DOCUMENTS: [&str; 4] = [INDEX, MANIFEST, DOCKER_INDEX, DOCKER_MANIFEST];
const DOCKER_INDEX: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";

/// Classifies an index's entry.
pub(crate) fn document(media_type: &str) -> Document {
    match essence(media_type).as_str() {
        INDEX | DOCKER_INDEX => Document::Index,
        MANIFEST | DOCKER_MANIFEST => Document::Manifest,
        _ => Document::Other,
    }
}

/// Classifies a configuration.
pub(crate) fn config(media_type: &str) -> Config {
    match essence(media_type).as_str() {
        "application/vnd.wasm.config.v0+json"
        | "application/vnd.wasm.config.v1+json"
        | "application/vnd.module.wasm.config.v1+json" => Config::Wasm,
        IMAGE_CONFIG | "application/vnd.docker.container.image.v1+json" => Config::Image,
        SPIN => Config::Spin,
        // ORAS used the second one before version 1.1 of the specification.
        "application/vnd.oci.empty.v1+json" | "application/vnd.unknown.config.v1+json" => Config::Empty,
        _ => Config::Other,
    }
}

/// Classifies a layer.
pub(crate) fn layer(media_type: &str) -> Layer {
    match essence(media_type).as_str() {
        "application/wasm"
        | "application/vnd.wasm.content.layer.v1+wasm"
        | "application/vnd.module.wasm.content.layer.v1+wasm"
        | "application/vnd.bytecodealliance.wasm.component.layer.v0+wasm" => Layer::Module,
        "application/vnd.wasm.content.layer.v1+data" => Layer::SpinAsset,
        "application/vnd.wasm.content.bundle.v1.tar+gzip" => Layer::SpinArchive,
        SPIN => Layer::SpinApplication,
        "application/vnd.docker.image.rootfs.diff.tar"
        | "application/vnd.docker.image.rootfs.diff.tar.gzip"
        | "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip"
        | "application/vnd.oci.image.layer.v1.tar"
        | "application/vnd.oci.image.layer.v1.tar+gzip"
        | "application/vnd.oci.image.layer.v1.tar+zstd"
        | "application/vnd.oci.image.layer.nondistributable.v1.tar"
        | "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip"
        | "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd" => Layer::Files,
        other if other.ends_with("+encrypted") => Layer::Encrypted,
        _ => Layer::Other,
    }
}

/// Whether a blob of this type describes an image (index, manifest or configuration) and is not part of its content.
pub(crate) fn is_document(media_type: &str) -> bool {
    document(media_type) != Document::Other || config(media_type) != Config::Other
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn media_types_are_classified() {
        for (text, expected) in [
            ("application/vnd.oci.image.index.v1+json", Document::Index),
            ("application/vnd.docker.distribution.manifest.list.v2+json", Document::Index),
            ("application/vnd.oci.image.manifest.v1+json", Document::Manifest),
            ("application/vnd.docker.distribution.manifest.v2+json", Document::Manifest),
            ("application/vnd.docker.distribution.manifest.v1+prettyjws", Document::Other),
            ("", Document::Other),
        ] {
            assert_eq!(document(text), expected, "{text}");
        }
        for (text, expected) in [
            ("application/vnd.wasm.config.v0+json", Config::Wasm),
            ("application/vnd.oci.image.config.v1+json", Config::Image),
            ("application/vnd.docker.container.image.v1+json", Config::Image),
            ("application/vnd.fermyon.spin.application.v1+config", Config::Spin),
            ("application/vnd.oci.empty.v1+json", Config::Empty),
            ("application/vnd.cncf.helm.config.v1+json", Config::Other),
        ] {
            assert_eq!(config(text), expected, "{text}");
        }
        for (text, expected) in [
            ("application/wasm", Layer::Module),
            ("Application/Wasm; x=y", Layer::Module),
            ("application/vnd.wasm.content.layer.v1+wasm", Layer::Module),
            ("application/vnd.bytecodealliance.wasm.component.layer.v0+wasm", Layer::Module),
            ("application/vnd.wasm.content.layer.v1+data", Layer::SpinAsset),
            ("application/vnd.fermyon.spin.application.v1+config", Layer::SpinApplication),
            ("application/vnd.oci.image.layer.v1.tar+zstd", Layer::Files),
            ("application/vnd.docker.image.rootfs.diff.tar.gzip", Layer::Files),
            ("application/vnd.oci.image.layer.v1.tar+gzip+encrypted", Layer::Encrypted),
            ("application/vnd.cncf.helm.chart.content.v1.tar+gzip", Layer::Other),
        ] {
            assert_eq!(layer(text), expected, "{text}");
        }
    }
}
