//! The linking of images. These are no unit tests, because those would compile all host functions a second time.

use sampan_images::{Digest, Flavor, ModuleBytes, ModuleSource};
use sampan_wasm::artifact::{Artifact, ArtifactCache, Compiler};
use sampan_wasm::engine::Engines;
use sampan_wasm::image_warnings;

#[tokio::test]
async fn a_handler_that_an_earlier_version_stored_as_a_reactor_still_loads_and_warns() {
    let text = r#"(component (instance $i)
        (export "wasmcloud:messaging/handler@0.2.0" (instance $i))
        (export "wasi:http/incoming-handler@0.2.0-rc-2023-11-10" (instance $i)))"#;
    let directory = tempfile::tempdir().unwrap();
    let bytes = wat::parse_str(text).unwrap();
    let engines = Engines::new().unwrap();
    let cache = ArtifactCache::open(directory.path(), engines, Compiler::InProcess).unwrap();
    let digest = Digest::of(&bytes);
    let flavor = Flavor::Reactor;
    let source = ModuleSource { digest, flavor, bytes: ModuleBytes::Memory(bytes.into()) };
    let artifact = Artifact::new(cache.load(&source).await.unwrap(), flavor, Default::default());
    let warnings = image_warnings(&artifact).join("\n");
    assert!(warnings.contains("exports wasi:http/incoming-handler"), "{warnings}");
}
