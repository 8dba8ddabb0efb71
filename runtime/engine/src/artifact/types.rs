//! The types of a compiled image.

use sampan_images::{Flavor, ImageConfig};
use wasmtime::component::Component;
use wasmtime::{Engine, Module, Strategy};

use crate::engine::Tier;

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

/// An image that is ready to run.
#[derive(Clone)]
pub struct Artifact {
    /// The code.
    pub kind: ArtifactKind,
    /// How it is run.
    pub flavor: Flavor,
    /// The image's configuration.
    pub config: ImageConfig,
    /// The further components of an application.
    pub others: Vec<Artifact>,
}

impl Artifact {
    /// An image of one module.
    #[must_use]
    pub fn new(kind: ArtifactKind, flavor: Flavor, config: ImageConfig) -> Self {
        Self { kind, flavor, config, others: Vec::new() }
    }

    /// The slowest tier among its components.
    #[must_use]
    pub fn tier(&self) -> Tier {
        let is_slow = self.others.iter().any(|other| other.tier() == Tier::Baseline);
        if is_slow { Tier::Baseline } else { self.kind.tier() }
    }
}
