//! Images linked with the host's functions: ready for instantiation, shared by all containers
//! of the image.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use wasmtime::component;
use wasmtime_wasi::{I32Exit, p1};
use wasmtime_wasi_http::handler::ProxyPre;

use crate::account;
use crate::artifact::{Artifact, ArtifactKind};
use crate::engine::{EngineClass, Engines, Tier};
use crate::guest::{CoreGuest, Guest};
use crate::host::{self, Imports};
use crate::net;
use sampan_images::{Flavor, ImageConfig};

/// A linked command.
pub(crate) enum CommandPre {
    /// A core module for preview 1.
    Core(wasmtime::InstancePre<CoreGuest>),
    /// A component of WASI 0.2.
    P2(wasmtime_wasi::p2::bindings::CommandPre<Guest>),
    /// A component of WASI 0.3.
    P3(wasmtime_wasi::p3::bindings::CommandPre<Guest>),
}

/// How a program is run.
pub(crate) enum Run {
    /// Once, as a task.
    Command(CommandPre),
    /// With instances that serve requests.
    Handler(ProxyPre<Guest>),
}

/// A linked image.
pub(crate) struct Program {
    /// How it is run.
    pub run: Run,
    /// The image's configuration.
    pub config: ImageConfig,
    /// What it imports beyond WASI.
    pub imports: Imports,
    /// What replaces it, if it has baseline code.
    optimised: OnceLock<Arc<Program>>,
}

impl Program {
    /// The image's fastest code so far.
    pub(crate) fn fastest(self: &Arc<Self>) -> &Arc<Self> {
        self.optimised.get().unwrap_or(self)
    }
}

/// Links images; several requests for the same image share the work.
pub(crate) struct Programs {
    core: wasmtime::Linker<CoreGuest>,
    command: component::Linker<Guest>,
    handler: component::Linker<Guest>,
    linked: Mutex<HashMap<String, Weak<Program>>>,
}

impl Programs {
    /// Linkers for both engines.
    ///
    /// # Errors
    /// When the host's functions conflict (a bug of this program).
    pub(crate) fn new(engines: &Engines) -> wasmtime::Result<Self> {
        Ok(Self {
            core: core_linker(engines.get(EngineClass::Command))?,
            command: component_linker(engines.get(EngineClass::Command))?,
            handler: component_linker(engines.get(EngineClass::Handler))?,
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
    /// When the image imports a function that the host does not have: the text names it.
    pub(crate) fn link(&self, image_id: &str, artifact: &Artifact) -> wasmtime::Result<Arc<Program>> {
        if let Some(program) = self.linked(image_id) {
            return Ok(program);
        }
        let program = Arc::new(self.make(artifact)?);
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
        let linked = self.make(optimised)?;
        baseline.optimised.get_or_init(|| Arc::new(linked));
        Ok(())
    }

    fn make(&self, artifact: &Artifact) -> wasmtime::Result<Program> {
        let (config, optimised) = (artifact.config.clone(), OnceLock::new());
        // Baseline code is rare, so its linkers are not kept.
        let baseline = artifact.kind.tier() == Tier::Baseline;
        let component = match &artifact.kind {
            ArtifactKind::CoreCommand(module) => {
                let linker = if baseline { &core_linker(module.engine())? } else { &self.core };
                let run = Run::Command(CommandPre::Core(linker.instantiate_pre(module)?));
                return Ok(Program { run, config, imports: Imports::default(), optimised });
            }
            ArtifactKind::Component(component) => component,
        };
        // Other engines are rare, so their linkers are not kept.
        let mut kept = [&self.command, &self.handler].into_iter();
        let linker = match kept.find(|linker| wasmtime::Engine::same(linker.engine(), component.engine())) {
            Some(linker) => linker,
            None => &component_linker(component.engine())?,
        };
        let (pre, imports) = host::link(linker, component)?;
        let run = match artifact.flavor {
            Flavor::HttpP2 => {
                Run::Handler(ProxyPre::P2(wasmtime_wasi_http::p2::bindings::ProxyPre::new(pre)?))
            }
            Flavor::HttpP3 => {
                Run::Handler(ProxyPre::P3(wasmtime_wasi_http::p3::bindings::ServicePre::new(pre)?))
            }
            Flavor::CommandP3 => {
                Run::Command(CommandPre::P3(wasmtime_wasi::p3::bindings::CommandPre::new(pre)?))
            }
            Flavor::CommandP2 | Flavor::CoreP1 => {
                Run::Command(CommandPre::P2(wasmtime_wasi::p2::bindings::CommandPre::new(pre)?))
            }
        };
        Ok(Program { run, config, imports, optimised })
    }
}

fn component_linker(engine: &wasmtime::Engine) -> wasmtime::Result<component::Linker<Guest>> {
    let mut linker = component::Linker::new(engine);
    wasmtime_wasi::p2::add_to_linker_async(&mut linker)?;
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(&mut linker)?;
    if engine.get_concurrency_support() {
        wasmtime_wasi::p3::add_to_linker(&mut linker)?;
        wasmtime_wasi_http::p3::add_to_linker(&mut linker)?;
    }
    net::add_to_linker(&mut linker)?;
    account::add_to_linker(linker.allow_shadowing(true))?;
    linker.allow_shadowing(false);
    Ok(linker)
}

fn core_linker(engine: &wasmtime::Engine) -> wasmtime::Result<wasmtime::Linker<CoreGuest>> {
    let mut linker = wasmtime::Linker::new(engine);
    p1::add_to_linker_async(&mut linker, |guest: &mut CoreGuest| &mut guest.wasi)?;
    // wasmtime's own function refuses exit codes from 126 on.
    linker.allow_shadowing(true);
    linker.func_wrap("wasi_snapshot_preview1", "proc_exit", |code: i32| -> wasmtime::Result<()> {
        Err(I32Exit(code & 0xff).into())
    })?;
    account::add_to_core_linker(&mut linker)?;
    linker.allow_shadowing(false);
    Ok(linker)
}
