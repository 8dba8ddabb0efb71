//! Links images with the host's functions: WASI's core from [`crate::guest`], and the [`interfaces`] that an image imports.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use sampan_engine::artifact::{Artifact, ArtifactKind};
use sampan_engine::engine::{EngineClass, Engines};
use sampan_images::Flavor;
use sampan_wasi::Slot;
use tokio_util::sync::CancellationToken;
use wasmtime::component;
use wasmtime_wasi::{I32Exit, p1};
use wasmtime_wasi_http::handler::ProxyPre;

use crate::container::variables::Environment;
use crate::guest::mismatch::InterfaceMismatch;
use crate::guest::program::{CommandPre, HandlerPre, Imports, Program, RunMode, SpinV1Pre};
use crate::guest::{CoreGuest, Guest, HasGuest as _, P2_VERSION, P3_VERSION, candidates, files, sockets};
use crate::interfaces::{self, custom::CustomInterfaces};

/// Links images; several requests for the same image share the work.
pub(crate) struct Programs {
    core: wasmtime::Linker<CoreGuest>,
    command: component::Linker<Slot>,
    handler: component::Linker<Slot>,
    custom: CustomInterfaces,
    linked: Mutex<HashMap<String, Weak<Program>>>,
}

impl Programs {
    /// Linkers for both engines.
    ///
    /// # Errors
    /// When the host's functions conflict (a bug of this program).
    pub(crate) fn new(engines: &Engines, custom: CustomInterfaces) -> wasmtime::Result<Self> {
        Ok(Self {
            core: core_linker(engines.get(EngineClass::Command))?,
            command: component_linker(engines.get(EngineClass::Command))?,
            handler: component_linker(engines.get(EngineClass::Handler))?,
            custom,
            linked: Mutex::default(),
        })
    }

    /// The linked image if a container uses it.
    #[must_use]
    pub(crate) fn linked(&self, image_id: &str) -> Option<Arc<Program>> {
        self.linked.lock().get(image_id).and_then(Weak::upgrade).map(|program| program.fastest().clone())
    }

    /// Links an image, or returns the one that is linked already.
    ///
    /// # Errors
    /// When the image imports a function with another type than the host's: the text names it.
    pub(crate) fn link(&self, image_id: &str, artifact: &Artifact) -> wasmtime::Result<Arc<Program>> {
        if let Some(program) = self.linked(image_id) {
            return Ok(program);
        }
        let program = Arc::new(link_artifact(artifact, Some(self), &self.custom)?);
        let mut linked = self.linked.lock();
        linked.retain(|_, program| program.strong_count() > 0);
        linked.insert(image_id.to_owned(), Arc::downgrade(&program));
        Ok(program)
    }

    /// Links the optimised code of a program with baseline code, for all instances from now on.
    ///
    /// # Errors
    /// As above.
    pub(crate) fn replace(&self, baseline: &Program, optimised: &Artifact) -> wasmtime::Result<()> {
        let linked = Arc::new(link_artifact(optimised, Some(self), &self.custom)?);
        for (other, successor) in baseline.others.iter().zip(&linked.others) {
            other.optimised.get_or_init(|| successor.clone());
            other.superseded.cancel();
        }
        baseline.optimised.get_or_init(|| linked);
        baseline.superseded.cancel();
        Ok(())
    }
}

/// What a user should know about an image before running it: imports that the node lacks, exports that it never calls.
///
/// # Errors
/// When the module cannot be linked.
pub fn image_warnings(artifact: &Artifact, custom: &CustomInterfaces) -> wasmtime::Result<Vec<String>> {
    let program = Arc::new(link_artifact(artifact, None, custom)?);
    Ok(program.warnings().into_iter().map(|(_, message)| message).collect())
}

/// Links an image; `shared` has the linkers of the usual engines.
fn link_artifact(
    artifact: &Artifact,
    shared: Option<&Programs>,
    custom: &CustomInterfaces,
) -> wasmtime::Result<Program> {
    let others = artifact.others.iter().map(|other| link_artifact(other, shared, custom).map(Arc::new));
    let others = others.collect::<wasmtime::Result<_>>()?;
    let config = artifact.config.clone();
    let is_usual = |engine: &wasmtime::Engine| wasmtime::Engine::same(engine, artifact.kind.engine());
    let (run, imports, pre, mismatch) = match &artifact.kind {
        ArtifactKind::CoreCommand(module) => {
            let mut linker = match shared {
                Some(shared) if is_usual(shared.core.engine()) => shared.core.clone(),
                _ => core_linker(module.engine())?,
            };
            let mismatch = InterfaceMismatch::of_module(&mut linker, module)?;
            let run = RunMode::Command(CommandPre::Core(linker.instantiate_pre(module)?));
            (run, Imports::default(), None, mismatch)
        }
        ArtifactKind::Component(component) => {
            let mut usual = shared.into_iter().flat_map(|shared| [&shared.command, &shared.handler]);
            let mut linker = match usual.find(|linker| is_usual(linker.engine())) {
                Some(linker) => linker.clone(),
                None => component_linker(component.engine())?,
            };
            let imports = interfaces::define(&mut linker, component, custom)?;
            candidates::define(&mut linker, component)?;
            // This comes last, because it defines every import that is still missing as a trap.
            let mismatch = InterfaceMismatch::of_component(&mut linker, component, artifact.flavor)?;
            let pre = linker.instantiate_pre(component)?;
            (entry_point(artifact.flavor, pre.clone())?, imports, Some(pre), mismatch)
        }
    };
    let superseded = CancellationToken::new();
    Ok(Program { run, config, imports, pre, mismatch, others, optimised: OnceLock::new(), superseded })
}

fn entry_point(flavor: Flavor, pre: component::InstancePre<Slot>) -> wasmtime::Result<RunMode> {
    Ok(match flavor {
        Flavor::HttpP2 => {
            RunMode::Handler(match wasmtime_wasi_http::p2::bindings::ProxyPre::new(pre.clone()) {
                Ok(proxy) => HandlerPre::Wasi(ProxyPre::P2(proxy)),
                Err(error) => HandlerPre::SpinV1(SpinV1Pre::new(&pre).ok_or(error)?),
            })
        }
        Flavor::HttpP3 => {
            let service = wasmtime_wasi_http::p3::bindings::ServicePre::new(pre)?;
            RunMode::Handler(HandlerPre::Wasi(ProxyPre::P3(service)))
        }
        Flavor::CommandP3 => {
            RunMode::Command(CommandPre::P3(wasmtime_wasi::p3::bindings::CommandPre::new(pre)?))
        }
        Flavor::CommandP2 | Flavor::CoreP1 => {
            RunMode::Command(CommandPre::P2(wasmtime_wasi::p2::bindings::CommandPre::new(pre)?))
        }
        Flavor::Reactor => RunMode::Reactor,
    })
}

fn component_linker(engine: &wasmtime::Engine) -> wasmtime::Result<component::Linker<Slot>> {
    let mut linker = component::Linker::new(engine);
    sampan_wasi::add_to_linker(&mut linker)?;
    sockets::add_to_linker(&mut linker)?;
    files::add_to_linker(linker.allow_shadowing(true))?;
    crate::guest::request_headers::define(&mut linker.instance(&format!("wasi:http/types@{P2_VERSION}"))?)?;
    define_environment(&mut linker, P2_VERSION, |guest| guest.container().fitted_environment(&guest.launch))?;
    if engine.get_concurrency_support() {
        define_environment(&mut linker, P3_VERSION, |guest| guest.launch.visible_environment())?;
    }
    linker.allow_shadowing(false);
    Ok(linker)
}

/// Lets instances read their container's environment, of which wasmtime's function would need a copy for each.
fn define_environment(
    linker: &mut component::Linker<Slot>,
    version: &str,
    read: fn(&Guest) -> Environment,
) -> wasmtime::Result<()> {
    linker
        .instance(&format!("wasi:cli/environment@{version}"))?
        .func_wrap("get-environment", move |store: wasmtime::StoreContextMut<'_, Slot>, (): ()| {
            Ok((read(store.data().guest()),))
        })
}

fn core_linker(engine: &wasmtime::Engine) -> wasmtime::Result<wasmtime::Linker<CoreGuest>> {
    let mut linker = wasmtime::Linker::new(engine);
    p1::add_to_linker_async(&mut linker, |guest: &mut CoreGuest| &mut guest.wasi)?;
    // wasmtime's own function refuses exit codes from 126 on.
    linker.allow_shadowing(true);
    linker.func_wrap("wasi_snapshot_preview1", "proc_exit", |code: i32| -> wasmtime::Result<()> {
        Err(I32Exit(code & 0xff).into())
    })?;
    files::add_to_core_linker(&mut linker)?;
    linker.allow_shadowing(false);
    Ok(linker)
}

#[cfg(test)]
mod tests {
    use sampan_engine::artifact::{ArtifactCache, Compiler};
    use sampan_images::{Digest, ModuleBytes, ModuleSource};

    use super::*;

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
        let warnings = image_warnings(&artifact, &CustomInterfaces::default()).unwrap().join("\n");
        assert!(warnings.contains("exports wasi:http/incoming-handler"), "{warnings}");
    }
}
