//! The types of a compiled image: the code, how it is run, and the image's configuration.

use wasmtime::component::Component;
use wasmtime::{Engine, Module, Strategy};

use crate::engine::{EngineClass, Tier};

/// How a module is run, by its exports: an HTTP handler before a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum Flavor {
    /// A component that exports `wasi:http/incoming-handler@0.2`.
    HttpP2,
    /// A component that exports `wasi:http/handler@0.3`.
    HttpP3,
    /// A component that exports `wasi:cli/run@0.2`.
    CommandP2,
    /// A component that exports `wasi:cli/run@0.3`.
    CommandP3,
    /// A core module for preview 1 that exports `_start`.
    CoreP1,
}

impl Flavor {
    /// The engine that usually runs it; see [`super::engine_class`].
    #[must_use]
    pub fn engine_class(self) -> EngineClass {
        match self {
            Self::HttpP2 => EngineClass::Handler,
            Self::HttpP3 => EngineClass::AsyncHandler,
            Self::CommandP2 | Self::CommandP3 | Self::CoreP1 => EngineClass::Command,
        }
    }
}

/// Compiled code, loaded into an engine.
#[derive(Clone)]
pub enum ArtifactKind {
    /// A core module.
    CoreCommand(Module),
    /// A component.
    Component(Component),
}

impl ArtifactKind {
    /// The engine into which it is loaded.
    #[must_use]
    pub fn engine(&self) -> &Engine {
        match self {
            Self::CoreCommand(module) => module.engine(),
            Self::Component(component) => component.engine(),
        }
    }

    /// The compiler that made it.
    #[must_use]
    pub fn tier(&self) -> Tier {
        if self.engine().get_strategy() == Some(Strategy::Winch) { Tier::Baseline } else { Tier::Optimised }
    }
}

/// The parts of the image's configuration that matter for running it.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ImageConfig {
    /// The program and its first arguments.
    pub entrypoint: Vec<String>,
    /// Arguments if the pod specifies none.
    pub cmd: Vec<String>,
    /// Environment, `NAME=value`.
    pub env: Vec<String>,
    /// Working directory.
    pub working_dir: Option<String>,
    /// The archive with the image's other files on this node, if it has any.
    #[serde(skip)]
    pub files: Option<std::path::PathBuf>,
}

/// An image that is ready to run.
#[derive(Clone)]
pub struct Artifact {
    /// The code.
    pub kind: ArtifactKind,
    /// How it is run.
    pub flavor: Flavor,
    /// The image's configuration.
    pub config: ImageConfig,
}
