//! Chooses the engine for a module.

use sampan_images::{Flavor, flavor, is_synchronous};

use crate::engine::EngineClass;

impl From<Flavor> for EngineClass {
    /// The engine that usually runs such a module; see [`engine_class`].
    fn from(flavor: Flavor) -> Self {
        match flavor {
            Flavor::HttpP2 => Self::Handler,
            Flavor::HttpP3 | Flavor::Reactor => Self::AsyncHandler,
            Flavor::CommandP2 | Flavor::CommandP3 | Flavor::CoreP1 => Self::Command,
        }
    }
}

/// The engine for a module. A handler of WASI 0.2 may have asynchronous functions too.
#[must_use]
pub fn engine_class(bytes: &[u8]) -> EngineClass {
    match flavor(bytes) {
        Some(Flavor::HttpP2) if !is_synchronous(bytes) => EngineClass::AsyncHandler,
        flavor => flavor.map_or(EngineClass::Command, EngineClass::from),
    }
}

#[cfg(test)]
mod tests {
    use sampan_images::{Digest, ModuleBytes, ModuleSource, Unrunnable, detect};

    use super::*;
    use crate::artifact::{ArtifactCache, ArtifactKind, Compiler};

    /// Modules with one feature each; with the feature's name if it is refused.
    const FEATURED: [(&str, &str, Option<&str>); 16] = [
        ("SIMD", "(func (drop (v128.const i64x2 1 2)))", None),
        (
            "relaxed SIMD",
            "(func (param v128) (drop (i8x16.relaxed_swizzle (local.get 0) (local.get 0))))",
            None,
        ),
        ("bulk memory", "(memory 1) (func (memory.fill (i32.const 0) (i32.const 0) (i32.const 1)))", None),
        ("multi-value", "(func (result i32 i32) (i32.const 1) (i32.const 2))", None),
        (
            "reference types",
            "(table 1 funcref) (func $f (table.set (i32.const 0) (ref.func $f))) (elem declare func $f)",
            None,
        ),
        ("external references", "(table 1 externref)", None),
        ("function references", "(type $f (func)) (func (param (ref $f)) (call_ref $f (local.get 0)))", None),
        ("tail calls", "(func $f (return_call $f))", None),
        ("extended constants", "(global i32 (i32.add (i32.const 1) (i32.const 2)))", None),
        ("several memories", "(memory 1) (memory 1)", None),
        ("memory64", "(memory i64 1)", None),
        ("exceptions", "(tag $e) (func (throw $e))", None),
        ("atomics", "(memory 1) (func (drop (i32.atomic.load (i32.const 0))))", None),
        (
            "garbage collection",
            "(type $s (struct (field i32))) (func (drop (struct.new $s (i32.const 1))))",
            None,
        ),
        ("custom page sizes", "(memory 1 (pagesize 1))", Some("custom page sizes")),
        (
            "wide arithmetic",
            "(func (param i64) (i64.mul_wide_u (local.get 0) (local.get 0)) drop drop)",
            None,
        ),
    ];

    #[tokio::test]
    async fn handlers_are_compiled_for_asynchronous_functions_only_if_they_need_them() {
        let directory = tempfile::tempdir().unwrap();
        let engines = crate::engine::Engines::new().unwrap();
        let cache = ArtifactCache::open(directory.path(), engines, Compiler::InProcess).unwrap();
        for (part, is_async) in [
            (r#"(import "wasi:clocks/types@0.2.3" (instance))"#, false),
            (r#"(import "wasi:clocks/types@0.3.0" (instance))"#, true),
            (r#"(import "sampan:lifecycle/shutdown@0.1.0" (instance))"#, true),
            ("(type (stream u8))", true),
        ] {
            let export = r#"(export "wasi:http/incoming-handler@0.2.0" (instance $i))"#;
            let bytes = wat::parse_str(format!("(component {part} (instance $i) {export})")).unwrap();
            let module = ModuleSource {
                digest: Digest::of(&bytes),
                flavor: Flavor::HttpP2,
                bytes: ModuleBytes::Memory(bytes.into()),
            };
            let ArtifactKind::Component(loaded) = cache.load(&module).await.unwrap() else {
                panic!("{part}")
            };
            assert_eq!(loaded.engine().get_concurrency_support(), is_async, "{part}");
        }
    }

    #[test]
    fn supported_features_are_accepted_and_others_refused_by_name() {
        let engine =
            wasmtime::Engine::new(&crate::engine::config(crate::engine::EngineClass::Command)).unwrap();
        for (what, body, refused) in FEATURED {
            let module = wat::parse_str(format!("(module {body} (func (export \"_start\")))")).unwrap();
            let component = wat::parse_str(format!(
                "(component (core module {body}) (instance $i) (export \"wasi:cli/run@0.2.0\" (instance $i)))"
            ))
            .unwrap();
            for (bytes, runs) in [
                (&module, engine.precompile_module(&module).is_ok()),
                (&component, engine.precompile_component(&component).is_ok()),
            ] {
                assert_eq!(runs, refused.is_none(), "{what}: the engine's own result");
                match (detect(bytes), refused) {
                    (Ok(_), None) => {}
                    (Err(Unrunnable::Feature { feature, .. }), Some(name)) => {
                        assert_eq!(feature, name, "{what}")
                    }
                    (other, _) => panic!("{what}: {other:?}"),
                }
            }
        }
    }
}
