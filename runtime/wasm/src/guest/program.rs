//! Images that [`crate::linker`] has linked: ready for instantiation, and shared by all containers of the image.
//!
//! A program of baseline code points to its optimised successor, from which all later instances are made.

use std::io;
use std::sync::{Arc, OnceLock};

use sampan_engine::ArtifactSourceError;
use sampan_images::{ImageConfig, SPIN_V1_HANDLER, SPIN_V1_INTERFACE};
use sampan_wasi::Slot;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;
use wasmtime::component::{ComponentExportIndex, InstancePre};
use wasmtime_wasi_http::handler::ProxyPre;

use super::CoreGuest;
use super::mismatch::InterfaceMismatch;

/// A linked command.
#[derive(Clone)]
pub(crate) enum CommandPre {
    /// A core module for preview 1.
    Core(wasmtime::InstancePre<CoreGuest>),
    /// A component of WASI 0.2.
    P2(wasmtime_wasi::p2::bindings::CommandPre<Slot>),
    /// A component of WASI 0.3.
    P3(wasmtime_wasi::p3::bindings::CommandPre<Slot>),
}

/// A linked HTTP handler.
pub(crate) enum HandlerPre {
    /// One of `wasi:http`.
    Wasi(ProxyPre<Slot>),
    /// One of Spin 1.
    SpinV1(SpinV1Pre),
}

/// A linked component with the HTTP handler of Spin 1.
pub(crate) struct SpinV1Pre {
    pub pre: InstancePre<Slot>,
    pub export: ComponentExportIndex,
}

/// How a program is run.
pub(crate) enum RunMode {
    /// Once, as a task.
    Command(CommandPre),
    /// With instances that serve requests.
    Handler(HandlerPre),
    /// Only by triggers; see [`Program::pre`].
    Reactor,
}

/// Which of the interfaces beyond WASI a program imports.
#[derive(Default)]
pub(crate) struct Imports {
    pub any: bool,
    pub readiness: bool,
    /// Whether it can notice the stop request.
    pub shutdown: bool,
    /// Whether it is the toolbox.
    pub toolbox: bool,
    /// The kind of adapter that it may have.
    pub adapter: crate::container::variables::Adapter,
    /// The names of the embedding program's interfaces among them.
    pub custom: Vec<&'static str>,
}

/// A linked image.
pub(crate) struct Program {
    /// How it is run.
    pub run: RunMode,
    /// The image's configuration.
    pub config: ImageConfig,
    /// What it imports beyond WASI.
    pub imports: Imports,
    /// The linked component, for the triggers that call its other exports; `None` for a core module.
    pub pre: Option<InstancePre<Slot>>,
    /// Its imports and exports that the node does not serve.
    pub mismatch: InterfaceMismatch,
    /// The further components of an application.
    pub others: Vec<Arc<Program>>,
    /// What replaces it, if it has baseline code.
    pub optimised: OnceLock<Arc<Program>>,
    /// Cancelled when `optimised` is set.
    pub superseded: CancellationToken,
}

/// Why a module did not become a linked program.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("the node is stopping")]
    Stopping,
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Source(#[from] ArtifactSourceError),
    #[error("{0:#}")]
    Link(wasmtime::Error),
    #[error(transparent)]
    Task(#[from] JoinError),
}

impl SpinV1Pre {
    /// `None` if the component exports the handler neither as our import makes it, nor as Spin's tools do.
    pub(crate) fn new(pre: &InstancePre<Slot>) -> Option<Self> {
        let component = pre.component();
        let export = match component.get_export_index(None, SPIN_V1_INTERFACE) {
            Some(interface) => component.get_export_index(Some(&interface), "handle-request"),
            None => component.get_export_index(None, SPIN_V1_HANDLER),
        };
        Some(Self { pre: pre.clone(), export: export? })
    }
}

impl Program {
    /// The image's fastest code so far.
    pub(crate) fn fastest(self: &Arc<Self>) -> &Arc<Self> {
        self.optimised.get().unwrap_or(self)
    }

    /// All components, this one first.
    pub(crate) fn components(self: &Arc<Self>) -> impl Iterator<Item = &Arc<Self>> {
        std::iter::once(self).chain(&self.others)
    }

    /// Its entry point, if its container runs it once and ends with it.
    pub(crate) fn command(&self) -> Option<&CommandPre> {
        match &self.run {
            RunMode::Command(pre) if self.config.application.is_none() => Some(pre),
            _ => None,
        }
    }

    /// Whether it is an HTTP handler of WASI 0.3.
    pub(crate) fn is_p3_handler(&self) -> bool {
        matches!(self.run, RunMode::Handler(HandlerPre::Wasi(ProxyPre::P3(_))))
    }

    /// Whether its container accepts HTTP requests.
    pub(crate) fn serves_http(&self) -> bool {
        match &self.config.application {
            Some(application) => !application.routes.is_empty(),
            None => matches!(self.run, RunMode::Handler(_)),
        }
    }

    /// The reasons and messages of the events that its containers get at their start.
    pub(crate) fn warnings(self: &Arc<Self>) -> Vec<(&'static str, String)> {
        let ids = self.config.application.iter().flat_map(|application| &application.components);
        let subjects = ids.map(|id| format!("the component {id:?}")).chain(["the module".to_owned()]);
        self.components()
            .zip(subjects)
            .flat_map(|(program, subject)| program.mismatch.warnings(&subject))
            .collect()
    }
}
