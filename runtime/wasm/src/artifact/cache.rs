//! The cache of compiled code: it loads a module's code from the disk if it was compiled before, else it starts
//! the compiler. Several requests for the same module share one compilation, which is cancelled when the last of
//! them is. Only a few modules are compiled at the same time, and
//! large ones alone, so that a burst of pods does not slow down the node.

use std::borrow::Cow;
use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::FutureExt as _;
use sampan_cri::Progress;
use tokio::sync::Semaphore;

use super::entries::{Entries, engine_name};
use super::{ArtifactError, ArtifactKind, Compiler, Digest, Flavor};
use crate::engine::{EngineClass, Engines};
use crate::together::{Stage, Together};

/// From this size on a module is compiled alone: the compiler takes some thirty times as much memory.
const LARGE: u64 = 4 << 20;

/// Where a module's bytes are.
#[derive(Clone, Debug)]
pub enum ModuleBytes {
    /// In this program.
    Embedded(&'static [u8]),
    /// In a file that does not change.
    File(PathBuf),
    /// In memory.
    Memory(Bytes),
}

impl ModuleBytes {
    /// The bytes.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn read(&self) -> io::Result<Cow<'static, [u8]>> {
        match self {
            Self::Embedded(bytes) => Ok(Cow::Borrowed(bytes)),
            Self::File(path) => std::fs::read(path).map(Cow::Owned),
            Self::Memory(bytes) => Ok(Cow::Owned(bytes.to_vec())),
        }
    }

    /// Their number; zero if the file cannot be read.
    fn len(&self) -> u64 {
        match self {
            Self::Embedded(bytes) => bytes.len() as u64,
            Self::File(path) => std::fs::metadata(path).map_or(0, |found| found.len()),
            Self::Memory(bytes) => bytes.len() as u64,
        }
    }
}

/// A module that can be compiled.
#[derive(Clone, Debug)]
pub struct ModuleSource {
    /// The digest of its bytes.
    pub digest: Digest,
    /// How it is run.
    pub flavor: Flavor,
    /// Its bytes.
    pub bytes: ModuleBytes,
}

type Outcome = Result<ArtifactKind, ArtifactError>;

struct Inner {
    engines: Engines,
    entries: Entries,
    compiler: Compiler,
    /// How many modules are compiled at the same time.
    permits: u32,
    turns: Semaphore,
}

/// The cache. Clones share it.
#[derive(Clone)]
pub struct ArtifactCache {
    inner: Arc<Inner>,
    underway: Arc<Together<Digest, Outcome>>,
}

impl ArtifactCache {
    /// Opens the cache in a directory that nothing else uses. Blocks for a moment.
    ///
    /// # Errors
    /// When the directory cannot be used.
    pub fn open(directory: &Path, engines: Engines, compiler: Compiler) -> Result<Self, ArtifactError> {
        // The engines differ in one fixed setting, so one's name stands for all.
        let engine = engine_name(engines.get(EngineClass::Handler));
        let entries = Entries::open(directory, engine)
            .map_err(ArtifactError::cache("opening the cache of compiled code"))?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let permits = u32::try_from(cores / 2).unwrap_or(1).max(1);
        let turns = Semaphore::new(permits as usize);
        let inner = Inner { engines, entries, compiler, permits, turns };
        Ok(Self { inner: Arc::new(inner), underway: Arc::default() })
    }

    /// Removes incomplete files that compilers of an earlier run left. Only the node calls this, and only at
    /// its start: other processes may compile while it runs.
    ///
    /// # Errors
    /// When the directory cannot be used.
    pub fn clear(&self) -> Result<(), ArtifactError> {
        self.inner.entries.clear().map_err(ArtifactError::cache("cleaning the cache of compiled code"))
    }

    /// The compiled code of a module, mapped into the engine of its class.
    ///
    /// # Errors
    /// See [`ArtifactError`].
    pub async fn load(&self, module: &ModuleSource) -> Result<ArtifactKind, ArtifactError> {
        let begin = |stage| {
            let (inner, module) = (self.inner.clone(), module.clone());
            async move { inner.obtain(&module, &stage).await }.boxed()
        };
        self.underway.join(module.digest, begin).await
    }

    /// The compiler's progress with a module that some task waits for.
    #[must_use]
    pub fn progress(&self, module: &Digest) -> Option<Progress> {
        self.underway.progress(module)
    }

    /// Removes the compiled code of all modules but these. Code in use stays mapped. Blocks.
    ///
    /// # Errors
    /// When the directory cannot be used.
    pub fn retain(&self, modules: &HashSet<Digest>) -> Result<(), ArtifactError> {
        // Modules that are being compiled are kept.
        let mut wanted = modules.clone();
        wanted.extend(self.underway.keys());
        let doing = "cleaning the cache of compiled code";
        self.inner.entries.retain(&wanted).map_err(ArtifactError::cache(doing))
    }
}

impl Inner {
    async fn obtain(self: &Arc<Self>, module: &ModuleSource, stage: &Stage) -> Outcome {
        if let Some(kind) = self.from_disk(module).await? {
            return Ok(kind);
        }
        let started = std::time::Instant::now();
        self.compile(module, stage).await?;
        tracing::info!(module = %module.digest, took = ?started.elapsed(), "compiled");
        let compiled = self.from_disk(module).await?;
        compiled.ok_or_else(|| ArtifactError::Compiler("its code does not load".to_owned()))
    }

    async fn from_disk(
        self: &Arc<Self>,
        module: &ModuleSource,
    ) -> Result<Option<ArtifactKind>, ArtifactError> {
        let (inner, digest, flavor) = (self.clone(), module.digest, module.flavor);
        blocking("reading compiled code", move || {
            let Some(verified) = inner.entries.find(&digest)? else { return Ok(None) };
            let loaded = verified.load(inner.engines.get(flavor.engine_class()), flavor).or_else(|error| match flavor {
// The compiler may have found asynchronous functions in it.
Flavor::HttpP2 => verified.load(inner.engines.get(EngineClass::AsyncHandler), flavor),
_ => Err(error),
});
match loaded {
                Ok(kind) => Ok(Some(kind)),
                Err(error) => {
                    tracing::warn!(module = %digest, error = %format!("{error:#}"), "compiled code does not load");
                    inner.entries.remove(&digest)?;
                    Ok(None)
                }
            }
        })
        .await
    }

    async fn compile(self: &Arc<Self>, module: &ModuleSource, stage: &Stage) -> Result<(), ArtifactError> {
        stage.set(Progress::Waiting);
        let needed = if module.bytes.len() < LARGE { 1 } else { self.permits };
        // The semaphore is never closed.
        let _turn = self.turns.acquire_many(needed).await;
        stage.set(Progress::Compiling { done: 0, total: 0 });
        let inner = self.clone();
        let draft = blocking("making room for compiled code", move || inner.entries.draft()).await?;
        self.compiler.compile(&module.digest, &module.bytes, &draft.code(), stage).await?;
        let (inner, digest) = (self.clone(), module.digest);
        blocking("keeping compiled code", move || inner.entries.complete(draft, &digest)).await
    }
}

async fn blocking<T: Send + 'static>(
    doing: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ArtifactError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(io::Error::other).flatten().map_err(ArtifactError::cache(doing))
}
