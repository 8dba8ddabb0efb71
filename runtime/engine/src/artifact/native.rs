//! The only place that loads native code into the process. wasmtime checks that the code was compiled
//! for this engine, but not that it is unchanged.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use wasmtime::component::Component;
use wasmtime::{Engine, Module};

use super::{ArtifactKind, Flavor};
use crate::system;

/// A file of compiled code whose authentication code has been checked through this descriptor.
pub(super) struct VerifiedCode(File);

impl VerifiedCode {
    /// Marks a file as verified. Only the cache calls this, after it has checked the code's authenticity
    /// or got it from a trusted source; files of the cache are never written after that.
    pub(super) fn assume_verified(file: File) -> Self {
        Self(file)
    }

    /// Copies the code.
    pub(super) fn copy_to(mut self, output: &mut File) -> io::Result<u64> {
        io::copy(&mut self.0, output)
    }

    /// Loads the code from the descriptor that was checked, even if the file in the cache has been replaced since.
    ///
    /// # Errors
    /// When it was not compiled for this engine, or by a version that did not rename WASI's release candidates.
    pub(super) fn load(&self, engine: &Engine, flavor: Flavor) -> wasmtime::Result<ArtifactKind> {
        let kind = self.load_through(system::descriptor_path(&self.0), engine, flavor)?;
        if matches!(&kind, ArtifactKind::Component(component) if has_candidates(component)) {
            wasmtime::bail!("an earlier version of sampan has compiled it");
        }
        Ok(kind)
    }

    /// Maps the code if the descriptor has a path, which wasmtime needs to map a component; else copies it into memory.
    #[allow(
        unsafe_code,
        reason = "native code cannot be checked by the engine; the caller has vouched for it"
    )]
    fn load_through(
        &self,
        path: Option<PathBuf>,
        engine: &Engine,
        flavor: Flavor,
    ) -> wasmtime::Result<ArtifactKind> {
        let is_module = match flavor {
            Flavor::CoreP1 => true,
            Flavor::HttpP2 | Flavor::HttpP3 | Flavor::CommandP2 | Flavor::CommandP3 | Flavor::Reactor => {
                false
            }
        };
        // SAFETY: the file has the compiler's output, unchanged (see `assume_verified`), and stays so:
        // it is sealed, or in a directory of our own and removed, never written, while it is mapped.
        unsafe {
            match (is_module, path) {
                (true, Some(_)) => {
                    Module::deserialize_open_file(engine, self.0.try_clone()?).map(ArtifactKind::CoreCommand)
                }
                (true, None) => Module::deserialize(engine, self.read()?).map(ArtifactKind::CoreCommand),
                (false, Some(path)) => Component::deserialize_file(engine, path).map(ArtifactKind::Component),
                (false, None) => Component::deserialize(engine, self.read()?).map(ArtifactKind::Component),
            }
        }
    }

    fn read(&self) -> io::Result<Vec<u8>> {
        let mut code = vec![0; self.0.metadata()?.len().try_into().map_err(io::Error::other)?];
        self.0.read_exact_at(&mut code, 0)?;
        Ok(code)
    }
}

/// Whether a component has names that the compiler changes. Its imports would not fit the adapters' resources.
fn has_candidates(component: &Component) -> bool {
    let engine = component.engine();
    let signature = component.component_type();
    let imports = signature.imports(engine).map(|(name, _)| name);
    let mut names = imports.chain(signature.exports(engine).map(|(name, _)| name));
    names.any(sampan_images::is_like_final)
}

#[cfg(test)]
pub(crate) mod tests {
    use wasmtime::Store;

    use super::*;
    use crate::engine::{EngineClass, config};

    fn engine() -> Engine {
        Engine::new(config(EngineClass::Handler).consume_fuel(false)).unwrap()
    }

    fn function(result: i32) -> String {
        format!(r#"(func (export "f") (result i32) i32.const {result})"#)
    }

    /// The code of a module whose function returns `result`.
    pub(crate) fn compiled(result: i32) -> Vec<u8> {
        engine()
            .precompile_module(&wat::parse_str(format!("(module {})", function(result))).unwrap())
            .unwrap()
    }

    fn compiled_component(result: i32) -> Vec<u8> {
        let text = format!(
            r#"(component (core module $m {}) (core instance $i (instantiate $m))
                (func (export "f") (result s32) (canon lift (core func $i "f"))))"#,
            function(result)
        );
        engine().precompile_component(&wat::parse_str(text).unwrap()).unwrap()
    }

    fn call(engine: &Engine, code: ArtifactKind) -> i32 {
        let mut store = Store::new(engine, ());
        match code {
            ArtifactKind::CoreCommand(module) => {
                let instance = wasmtime::Instance::new(&mut store, &module, &[]).unwrap();
                instance.get_typed_func::<(), i32>(&mut store, "f").unwrap().call(&mut store, ()).unwrap()
            }
            ArtifactKind::Component(component) => {
                let linker = wasmtime::component::Linker::new(engine);
                let instance = linker.instantiate(&mut store, &component).unwrap();
                instance
                    .get_typed_func::<(), (i32,)>(&mut store, "f")
                    .unwrap()
                    .call(&mut store, ())
                    .unwrap()
                    .0
            }
        }
    }

    /// Runs a file with the code of [`compiled`].
    pub(crate) fn result_of(code: File) -> i32 {
        let engine = engine();
        call(&engine, VerifiedCode::assume_verified(code).load(&engine, Flavor::CoreP1).unwrap())
    }

    #[test]
    fn code_whose_release_candidates_were_not_renamed_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let engine = engine();
        for (sign, is_loaded) in [('-', false), ('+', true)] {
            let text = format!(
                r#"(component (import "wasi:io/poll@0.2.0{sign}rc-2023-11-10" (instance (export "f" (func)))))"#
            );
            let path = directory.path().join(is_loaded.to_string());
            std::fs::write(&path, engine.precompile_component(&wat::parse_str(text).unwrap()).unwrap())
                .unwrap();
            let code = VerifiedCode::assume_verified(File::open(path).unwrap());
            assert_eq!(code.load(&engine, Flavor::HttpP2).is_ok(), is_loaded, "{sign}");
        }
    }

    #[test]
    fn the_verified_code_runs_although_its_file_was_exchanged() {
        let directory = tempfile::tempdir().unwrap();
        let engine = engine();
        let path = directory.path().join("code");
        let other = directory.path().join("other");
        for (flavor, checked, forged) in [
            (Flavor::CoreP1, compiled(7), compiled(8)),
            (Flavor::CommandP2, compiled_component(7), compiled_component(8)),
        ] {
            std::fs::write(&path, checked).unwrap();
            let verified =
                VerifiedCode::assume_verified(system::loadable(File::open(&path).unwrap()).unwrap());
            std::fs::write(&other, forged).unwrap();
            std::fs::rename(&other, &path).unwrap();
            // The cache loads a file again if the first engine refuses it.
            for path in [None, system::descriptor_path(&verified.0), None] {
                assert_eq!(call(&engine, verified.load_through(path, &engine, flavor).unwrap()), 7);
            }
        }
    }
}
