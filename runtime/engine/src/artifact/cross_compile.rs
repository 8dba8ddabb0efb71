//! Code that one machine compiles and another one runs: the compilation into files, and the source from which a node
//! gets code that it cannot afford to compile. [`super::ArtifactCache::adopt`] takes such files in.

use std::fs::File;
use std::path::Path;

use async_trait::async_trait;
use sampan_images::single_flight::Stage;
use wasmtime::Engine;

use super::child::CompileMode;
use super::entries::{CacheEntries, engine_name};
use super::native::VerifiedCode;
use super::{ArtifactError, Compiler, CompilerError, Digest, ModuleSource, Target};
use crate::engine::{EngineClass, config};

/// Why a [`CodeSource`] delivered no code.
#[derive(Debug, thiserror::Error)]
pub enum CodeSourceError {
    /// There is no machine to ask, so the node reports only its own error.
    #[error("no server is available")]
    NoServer,
    /// The other machine's compiler refuses the module, with this diagnostic.
    #[error("{0}")]
    Refused(String),
    /// The other machine or the transfer failed.
    #[error(transparent)]
    Failed(Box<dyn std::error::Error + Send + Sync>),
}

/// Compiles modules on another machine. The node runs its code without further proof, so it must be trusted.
#[async_trait]
pub trait CodeSource: Send + Sync + 'static {
    /// Writes the optimised code of a module to `output`. `base` is a file with code that may be similar.
    ///
    /// # Errors
    /// See [`CodeSourceError`].
    async fn compile(
        &self,
        module: &ModuleSource,
        target: &Target,
        base: Option<&Path>,
        output: &Path,
        stage: &Stage,
    ) -> Result<(), CodeSourceError>;
}

impl Compiler {
    /// Compiles a module for another machine into a file, on at most half of the cores.
    ///
    /// # Errors
    /// When this program cannot compile for the target, the module does not compile, or the compiler fails.
    pub async fn compile_for(
        &self,
        module: &ModuleSource,
        target: &Target,
        output: &Path,
        stage: &Stage,
    ) -> Result<(), ArtifactError> {
        target.check().map_err(CompilerError::Target)?;
        Box::pin(self.compile(module, CompileMode::Optimised, Some(target), output, stage)).await
    }
}

/// A module's code in the cache of this machine's node, whose images are in `images`. Blocks.
fn own_code(images: &Path, module: &Digest) -> Option<VerifiedCode> {
    let engine = Engine::new(&config(EngineClass::Handler)).ok()?;
    let entries = CacheEntries::open(&images.join(super::DIRECTORY), engine_name(&engine)).ok()?;
    entries.find(module).ok().flatten()
}

/// Whether this machine's node, whose images are in `images`, has optimised code for a module. Blocks.
#[must_use]
pub fn has_own_code(images: &Path, module: &Digest) -> bool {
    own_code(images, module).is_some()
}

/// Copies a module's code from the cache of this machine's node, whose images are in `images`, if the target is the same
/// as this machine's. Returns whether it did. Blocks.
#[must_use]
pub fn copy_own_code(images: &Path, module: &Digest, target: &Target, output: &Path) -> bool {
    let copy = || {
        let code = own_code(images, module)?;
        let mut file = File::create(output).ok()?;
        code.copy_to(&mut file).ok()
    };
    Target::of_this_node().as_ref() == Some(target) && copy().is_some()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sampan_images::{Library, StoredImage};

    use super::*;
    use crate::ImageStore;
    use crate::artifact::{CompilerProcess, Processor};
    use crate::engine::Engines;

    const MODULE: &str = r#"(module (memory 1) (func (export "_start")))"#;

    /// Imports an image into `directory`, and opens the store with a compiler that the kernel kills for memory.
    fn small_node(directory: &Path) -> (ImageStore, StoredImage) {
        let file = directory.join("a.wasm");
        std::fs::write(&file, wat::parse_str(MODULE).unwrap()).unwrap();
        let image = Library::open(&directory.join("images")).unwrap().import("a", &file).unwrap();
        let compiler = Compiler::Process(CompilerProcess {
            program: "/bin/sh".into(),
            arguments: vec!["-c".into(), "kill -9 $$".into()],
            environment: Vec::new(),
            memory: 1 << 20,
        });
        (ImageStore::open(&directory.join("images"), Engines::new().unwrap(), compiler).unwrap(), image)
    }

    /// Compiles for a target that it has changed.
    struct Elsewhere(fn(&mut Target));

    #[async_trait]
    impl CodeSource for Elsewhere {
        async fn compile(
            &self,
            module: &ModuleSource,
            target: &Target,
            _: Option<&Path>,
            output: &Path,
            stage: &Stage,
        ) -> Result<(), CodeSourceError> {
            let mut target = target.clone();
            (self.0)(&mut target);
            let compiled = Compiler::InProcess.compile_for(module, &target, output, stage).await;
            compiled.map_err(|error| CodeSourceError::Failed(error.into()))
        }
    }

    #[tokio::test]
    async fn a_node_adopts_only_the_file_for_its_processor_and_address_space() {
        let directory = tempfile::tempdir().unwrap();
        let (store, image) = small_node(directory.path());
        let mut adopted = Vec::new();
        for processor in [Processor::X86_64, Processor::Aarch64, Processor::Armv7] {
            for target in Target::variants(processor) {
                let file = directory.path().join(target.variant());
                Compiler::InProcess
                    .compile_for(&image.module, &target, &file, &Stage::default())
                    .await
                    .unwrap();
                match store.adopt_code(&image.module.digest, &file).await {
                    Ok(()) => adopted.push(target.variant()),
                    Err(error) => assert!(matches!(error, ArtifactError::Incompatible(_)), "{error}"),
                }
            }
        }
        let own = Target::of_this_node().unwrap();
        assert_eq!(adopted, [own.variant()]);
        store.optimise(&image.info.id).await.unwrap();
        let images = directory.path().join("images");
        let copy = directory.path().join("copy");
        assert!(copy_own_code(&images, &image.module.digest, &own, &copy));
        store.adopt_code(&image.module.digest, &copy).await.unwrap();
    }

    #[tokio::test]
    async fn code_of_another_patch_release_of_wasmtime_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let (store, image) = small_node(directory.path());
        let module = wat::parse_str(MODULE).unwrap();
        let file = directory.path().join("code");
        let adopt = async |config: &wasmtime::Config| {
            let code = Engine::new(config).unwrap().precompile_module(&module).unwrap();
            std::fs::write(&file, code).unwrap();
            store.adopt_code(&image.module.digest, &file).await
        };

        let mut patched = config(EngineClass::Command);
        let (minor, patch) = wasmtime_environ::VERSION.rsplit_once('.').unwrap();
        let other = format!("{minor}.{}", patch.parse::<u32>().unwrap() + 1);
        patched.module_version(wasmtime::ModuleVersionStrategy::Custom(other)).unwrap();
        let refused = adopt(&patched).await.unwrap_err();
        assert!(matches!(&refused, ArtifactError::Incompatible(why) if why.contains("version")), "{refused}");
        adopt(&config(EngineClass::Command)).await.unwrap();
    }

    #[tokio::test]
    async fn a_node_without_memory_gets_code_from_its_source_and_keeps_it() {
        let directory = tempfile::tempdir().unwrap();
        for (change, why) in [
            ((|target| target.version = "0.0.1".into()) as fn(&mut Target), "sampan 0.0.1"),
            (|target| target.reservation = Some(1 << 20), "does not fit"),
        ] {
            let (store, image) = small_node(directory.path());
            store.set_code_source(Arc::new(Elsewhere(change)));
            let error = sampan_util::error::chain(&store.load(&image.info.id).await.err().unwrap());
            assert!(error.contains("needs about") && error.contains(why), "{error}");
        }
        let (store, image) = small_node(directory.path());
        store.set_code_source(Arc::new(Elsewhere(|_| {})));
        store.load(&image.info.id).await.unwrap();
        let (offline, _) = small_node(directory.path());
        offline.load(&image.info.id).await.unwrap();
    }
}
