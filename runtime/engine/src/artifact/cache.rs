//! The cache of compiled code: it loads a module's code from the disk if it was compiled before, else it starts
//! the compiler, unless the program has [shipped](super::shipped) the code. Several requests for the same module share one
//! compilation, which is cancelled when the last of them is. Only a few modules are compiled at the same time, and
//! large ones alone, so that a burst of pods does not slow down the node.
//!
//! A large module may first be compiled by the baseline compiler. The optimising compiler follows in the background,
//! one module at a time, and delays a compilation for which a pod waits only on a small machine (see `turn`). Baseline
//! code also stands in if the optimising compiler does not fit into memory; it is kept until there is optimised code.
//! Before that, the node asks its [`CodeSource`] for optimised code, and stores that as its own. A build without compilers
//! always asks.

use std::collections::{HashMap, HashSet};
use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use futures::future::FutureExt as _;
use parking_lot::Mutex;
use sampan_cri::Progress;
use sampan_util::error::chain;
use tokio::sync::Semaphore;

use super::child::CompileMode;
use super::entries::{CacheEntries, StagedEntry, engine_name};
use super::native::VerifiedCode;
use super::{
    ArtifactError, ArtifactKind, CodeSource, CodeSourceError, Compiler, CompilerError, Digest, Flavor,
    ModuleSource, Target, shipped,
};
use crate::compilers::HAS_COMPILERS;
use crate::engine::{EngineClass, Engines};
use sampan_images::single_flight::{Joined, SingleFlight, Stage};

/// From this size on a module is compiled alone: the compiler takes some thirty times as much memory.
const LARGE_MODULE_BYTES: u64 = 4 << 20;

/// One module is compiled at a time for each so many bytes of the machine's memory.
const MEMORY_PER_COMPILER: u64 = 512 << 20;

type LoadResult = Result<ArtifactKind, ArtifactError>;

/// Why a module is compiled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CompileJob {
    /// A pod or a user waits for optimised code.
    Optimised,
    /// A pod waits for baseline code.
    Baseline,
    /// A pod or a user waits for a module for which neither compiler fits into memory.
    Paged,
    /// Optimised code will replace baseline code.
    Replacement,
}

impl CompileJob {
    /// The name of its result, on disk and among the work in progress.
    fn key(self, module: &Digest) -> Digest {
        if self == Self::Baseline { Digest::of(format!("baseline {module}").as_bytes()) } else { *module }
    }

    fn mode(self) -> CompileMode {
        match self {
            Self::Optimised | Self::Replacement => CompileMode::Optimised,
            Self::Baseline => CompileMode::Baseline,
            Self::Paged => CompileMode::Paged,
        }
    }
}

struct Inner {
    engines: Engines,
    entries: CacheEntries,
    compiler: Compiler,
    source: OnceLock<Arc<dyn CodeSource>>,
    /// How many modules are compiled at the same time.
    permits: u32,
    compile_slots: Semaphore,
    background: Semaphore,
    /// The replacements that failed. Each start of a container would repeat them otherwise.
    failed: Mutex<HashMap<Digest, ArtifactError>>,
}

/// The cache. Clones share it.
#[derive(Clone)]
pub struct ArtifactCache {
    inner: Arc<Inner>,
    in_flight: Arc<SingleFlight<Digest, LoadResult>>,
}

impl ArtifactCache {
    /// Opens the cache in a directory that nothing else uses. Blocks for a moment.
    ///
    /// # Errors
    /// When the directory cannot be used.
    pub fn open(directory: &Path, engines: Engines, compiler: Compiler) -> Result<Self, ArtifactError> {
        // The engines differ in one fixed setting, so one's name stands for all.
        let engine = engine_name(engines.get(EngineClass::Handler));
        let entries = CacheEntries::open(directory, engine)
            .map_err(ArtifactError::cache("opening the cache of compiled code"))?;
        let cores = super::compiler::cores();
        let affordable = sampan_resources::memory().total / MEMORY_PER_COMPILER;
        let permits = u32::try_from(affordable.min(cores as u64 / 2)).unwrap_or(1).max(1);
        let compile_slots = Semaphore::new(permits as usize);
        let inner = Inner {
            engines,
            entries,
            compiler,
            source: OnceLock::new(),
            permits,
            compile_slots,
            background: Semaphore::new(1),
            failed: Mutex::default(),
        };
        Ok(Self { inner: Arc::new(inner), in_flight: Arc::default() })
    }

    /// Sets the source of code for modules that this node cannot compile. A second one is ignored.
    pub fn set_source(&self, source: Arc<dyn CodeSource>) {
        drop(self.inner.source.set(source));
    }

    /// Copies a file with a module's optimised code into the cache. The node will run it as native code, so the caller
    /// must have verified that a trusted party compiled it from this module.
    ///
    /// # Errors
    /// [`ArtifactError::Incompatible`] if it is for another processor or engine; the cache is unchanged then.
    pub async fn adopt(&self, module: &ModuleSource, file: &Path) -> Result<(), ArtifactError> {
        let draft = self.inner.stage_entry().await?;
        let file = file.to_owned();
        let copied =
            blocking("copying compiled code", move || std::fs::copy(file, draft.code()).map(|_| draft));
        let draft = copied.await?;
        self.inner.adopt(draft, module).await
    }

    /// Removes incomplete files that compilers of an earlier run left. Only the node calls this, and only at
    /// its start: other processes may compile while it runs.
    ///
    /// # Errors
    /// When the directory cannot be used.
    pub fn clear(&self) -> Result<(), ArtifactError> {
        let entries = &self.inner.entries;
        let cleared = if HAS_COMPILERS { entries.clear() } else { entries.clear_but_previous() };
        cleared.map_err(ArtifactError::cache("cleaning the cache of compiled code"))
    }

    /// The optimised code of a module, mapped into the engine of its class; baseline code if only that compiler fits
    /// into memory.
    ///
    /// # Errors
    /// See [`ArtifactError`].
    pub async fn load(&self, module: &ModuleSource) -> Result<ArtifactKind, ArtifactError> {
        let error = match self.join(module, CompileJob::Optimised).await {
            Err(error @ (ArtifactError::OutOfMemory { .. } | ArtifactError::NotServed { .. }))
                if HAS_COMPILERS =>
            {
                error
            }
            outcome => return outcome,
        };
        // The baseline compiler may not support the module.
        if self.inner.engines.baseline().is_some()
            && let Ok(kind) = self.join(module, CompileJob::Baseline).await
        {
            self.inner.failed.lock().insert(module.digest, error);
            return Ok(kind);
        }
        self.join(module, CompileJob::Paged).await.map_err(|paged| {
            tracing::info!(module = %module.digest, error = %chain(&paged), "failed to compile the module, even with a page file");
            error
        })
    }

    /// The code that is ready first: baseline code if the module has no optimised code yet, and is large or has
    /// baseline code from before.
    ///
    /// # Errors
    /// See [`ArtifactError`].
    pub async fn load_quickest(&self, module: &ModuleSource) -> Result<ArtifactKind, ArtifactError> {
        for job in [CompileJob::Optimised, CompileJob::Baseline] {
            if let Some(kind) = self.inner.from_disk(module, job).await? {
                return Ok(kind);
            }
        }
        if module.bytes.size() >= LARGE_MODULE_BYTES
            && self.in_flight.progress(&module.digest).is_none()
            && self.inner.engines.baseline().is_some()
        {
            match self.join(module, CompileJob::Baseline).await {
                Ok(kind) => return Ok(kind),
                Err(error) => {
                    tracing::info!(module = %module.digest, error = %chain(&error), "baseline compilation failed")
                }
            }
        }
        self.load(module).await
    }

    /// The optimised code of a module that runs as baseline code.
    ///
    /// # Errors
    /// See [`ArtifactError`]. After a failure, the module is not compiled again.
    pub async fn optimise(&self, module: &ModuleSource) -> Result<ArtifactKind, ArtifactError> {
        let failed = self.inner.failed.lock().get(&module.digest).cloned();
        if let Some(error) = failed {
            // Code may have been adopted since.
            return self.inner.from_disk(module, CompileJob::Optimised).await?.ok_or(error);
        }
        let optimised = self.join(module, CompileJob::Replacement).await;
        if let Err(error) = &optimised {
            self.inner.failed.lock().insert(module.digest, error.clone());
        }
        optimised
    }

    fn join(&self, module: &ModuleSource, job: CompileJob) -> Joined<LoadResult> {
        let begin = |stage| {
            let inner = self.inner.clone();
            let module = module.clone();
            async move { inner.load_or_compile(&module, job, &stage).await }.boxed()
        };
        self.in_flight.join(job.key(&module.digest), begin)
    }

    /// The compiler's progress with a module that some task waits for.
    #[must_use]
    pub fn progress(&self, module: &Digest) -> Option<Progress> {
        self.in_flight.progress(module).or_else(|| self.in_flight.progress(&CompileJob::Baseline.key(module)))
    }

    /// Removes the compiled code of all modules but these. Code in use stays mapped. Blocks.
    ///
    /// # Errors
    /// When the directory cannot be used.
    pub fn retain(&self, modules: &HashSet<Digest>) -> Result<(), ArtifactError> {
        // Modules that are being compiled are kept.
        let mut wanted = modules.clone();
        wanted.extend(modules.iter().map(|module| CompileJob::Baseline.key(module)));
        wanted.extend(self.in_flight.keys());
        let operation = "cleaning the cache of compiled code";
        self.inner.entries.retain(&wanted).map_err(ArtifactError::cache(operation))
    }
}

impl Inner {
    async fn load_or_compile(
        self: &Arc<Self>,
        module: &ModuleSource,
        job: CompileJob,
        stage: &Stage,
    ) -> LoadResult {
        if let Some(kind) = self.from_disk(module, job).await? {
            return Ok(kind);
        }
        let is_shipped = job.mode() == CompileMode::Optimised && self.adopt_shipped(module).await;
        if !is_shipped {
            let started = std::time::Instant::now();
            self.compile(module, job, stage).await?;
            tracing::info!(module = %module.digest, mode = ?job.mode(), took = ?started.elapsed(), "compiled");
        }
        let compiled = self.from_disk(module, job).await?;
        compiled.ok_or(ArtifactError::Compiler(CompilerError::Unloadable))
    }

    /// Stores the code that the program has brought for a module; returns whether it has.
    async fn adopt_shipped(self: &Arc<Self>, module: &ModuleSource) -> bool {
        let inner = self.clone();
        let digest = module.digest;
        let unpacked = blocking("unpacking the program's compiled code", move || {
            let Some(program) = inner.compiler.program() else { return Ok(None) };
            let Some(frame) = shipped::Frame::find(program, &digest)? else { return Ok(None) };
            let draft = inner.entries.stage_entry()?;
            frame.unpack(&draft.code())?;
            Ok(Some(draft))
        });
        let adopted = match unpacked.await {
            Ok(None) => return false,
            Ok(Some(draft)) => self.adopt(draft, module).await,
            Err(error) => Err(error),
        };
        if let Err(error) = &adopted {
            tracing::warn!(module = %digest, error = %chain(error), "the program's compiled code cannot be used; the module must be compiled");
        }
        adopted.is_ok()
    }

    async fn from_disk(
        self: &Arc<Self>,
        module: &ModuleSource,
        job: CompileJob,
    ) -> Result<Option<ArtifactKind>, ArtifactError> {
        let inner = self.clone();
        let digest = job.key(&module.digest);
        let flavor = module.flavor;
        blocking("reading compiled code", move || {
            let Some(verified) = inner.entries.find(&digest)? else { return Ok(None) };
            let loaded = if job == CompileJob::Baseline {
                verified.load(inner.engines.baseline().ok_or(io::ErrorKind::Unsupported)?, flavor)
            } else {
                inner.load_optimised(&verified, flavor)
            };
            match loaded {
                Ok(kind) => Ok(Some(kind)),
                Err(error) => {
                    tracing::warn!(module = %digest, error = %format!("{error:#}"), "failed to load compiled code");
                    inner.entries.remove(&digest)?;
                    Ok(None)
                }
            }
        })
        .await
    }

    async fn compile(
        self: &Arc<Self>,
        module: &ModuleSource,
        job: CompileJob,
        stage: &Stage,
    ) -> Result<(), ArtifactError> {
        let local = match self.compile_locally(module, job, stage).await {
            Ok(draft) => return self.store(draft, module, job).await,
            Err(error @ ArtifactError::OutOfMemory { .. }) if job.mode() == CompileMode::Optimised => error,
            Err(error @ ArtifactError::NoCompiler) => error,
            Err(error) => return Err(error),
        };
        let Some(source) = self.source.get() else { return Err(local) };
        let Some(target) = Target::of_this_node() else { return Err(local) };
        let draft = self.stage_entry().await?;
        // Code has about twice the size of its module. An entry of that size is most likely an earlier version, or another
        // program with the same interpreter.
        let inner = self.clone();
        let size = module.bytes.size().saturating_mul(2);
        let base = blocking("reading compiled code", move || Ok(inner.entries.nearest(size))).await?;
        let fetched = source.compile(module, &target, base.as_deref(), &draft.code(), stage).await;
        let cause: Arc<dyn Error + Send + Sync> = match fetched {
            Ok(()) => match self.adopt(draft, module).await {
                Ok(()) => return Ok(()),
                Err(error) => Arc::new(error),
            },
            Err(CodeSourceError::Failed(error)) => error.into(),
            Err(CodeSourceError::Refused(why)) => return Err(ArtifactError::Refused(why)),
            Err(CodeSourceError::NoServer) => return Err(local),
        };
        tracing::warn!(module = %module.digest, why = chain(&cause), "no server compiled the module");
        Err(ArtifactError::NotServed { local: Box::new(local), source: cause })
    }

    async fn compile_locally(
        self: &Arc<Self>,
        module: &ModuleSource,
        job: CompileJob,
        stage: &Stage,
    ) -> Result<StagedEntry, ArtifactError> {
        stage.set(Progress::Waiting);
        // The semaphores are never closed.
        let _turn = match job {
            CompileJob::Replacement => self.background.acquire().await,
            _ if module.bytes.size() < LARGE_MODULE_BYTES => self.compile_slots.acquire().await,
            _ => self.compile_slots.acquire_many(self.permits).await,
        };
        stage.set(Progress::Compiling { done: 0, total: 0 });
        let draft = self.stage_entry().await?;
        self.compiler.compile(module, job.mode(), None, &draft.code(), stage).await?;
        Ok(draft)
    }

    async fn stage_entry(self: &Arc<Self>) -> Result<StagedEntry, ArtifactError> {
        let inner = self.clone();
        blocking("creating a directory for compiled code", move || inner.entries.stage_entry()).await
    }

    fn load_optimised(&self, code: &VerifiedCode, flavor: Flavor) -> wasmtime::Result<ArtifactKind> {
        code.load(self.engines.get(EngineClass::from(flavor)), flavor).or_else(|error| match flavor {
            // The compiler may have found asynchronous functions in it.
            Flavor::HttpP2 => code.load(self.engines.get(EngineClass::AsyncHandler), flavor),
            // Version 0.4 has stored the flavor, and has overlooked a handler with earlier interfaces.
            Flavor::CommandP2 | Flavor::Reactor => {
                code.load(self.engines.get(EngineClass::Handler), flavor).map_err(|_| error)
            }
            _ => Err(error),
        })
    }

    /// Stores code from a trusted source if the engine accepts it: wasmtime compares its version, its settings and the
    /// processor's features with those in the file.
    async fn adopt(self: &Arc<Self>, draft: StagedEntry, module: &ModuleSource) -> Result<(), ArtifactError> {
        let inner = self.clone();
        let flavor = module.flavor;
        let checked = blocking("reading compiled code", move || {
            let loaded = inner.load_optimised(&draft.open_trusted()?, flavor);
            Ok(loaded.map(|_| draft).map_err(|error| ArtifactError::Incompatible(format!("{error:#}"))))
        });
        let draft = checked.await??;
        self.store(draft, module, CompileJob::Optimised).await
    }

    async fn store(
        self: &Arc<Self>,
        draft: StagedEntry,
        module: &ModuleSource,
        job: CompileJob,
    ) -> Result<(), ArtifactError> {
        let inner = self.clone();
        let digest = job.key(&module.digest);
        let baseline = CompileJob::Baseline.key(&module.digest);
        blocking("storing compiled code", move || {
            inner.entries.complete(draft, &digest)?;
            // Baseline code is removed only once the optimised code is stored, so that the module always has code.
            if digest != baseline {
                inner.entries.remove(&baseline)?;
            }
            Ok(())
        })
        .await
    }
}

async fn blocking<T: Send + 'static>(
    operation: &'static str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ArtifactError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(io::Error::other).flatten().map_err(ArtifactError::cache(operation))
}
