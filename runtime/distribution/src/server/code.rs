//! Compiles modules for other machines: one at a time, and each once for all machines with the same [`Target`]. A
//! compilation continues when its client's connection breaks.
//!
//! A node must prove that it has the module. If the server lacks it, one of the node's images with it must be granted;
//! the server then gets that image, or else the module from the node.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use parking_lot::Mutex;
use sampan_cri::Progress;
use sampan_engine::artifact::{ArtifactError, CodeSource as _, Compiler, Target, copy_own_code};
use sampan_images::single_flight::{SingleFlight, Stage};
use sampan_images::{Digest, ImageKind, ImageRequest, ModuleBytes, ModuleSource, Reference, Scope};
use sampan_util::error::chain;
use tokio::sync::Semaphore;

use super::cache::Entry;
use super::{Caller, Peer, ServerConfig, State};
use crate::client::{MAX_NAMES, open_module};
use crate::download::{Download, Downloads, PartLocks};
use crate::error::blocking;
use crate::session::Session;
use crate::wire::{CodeRequest, Request, Response};
use crate::{Error, codec};

/// The most compilations that wait or run.
const MAX_QUEUED: usize = 64;
/// The size of the largest module that a node may upload, in bytes.
const MAX_UPLOAD: u64 = 128 << 20;
/// How long a failed compilation is not repeated.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The compilations for other machines.
pub(super) struct Compilations {
    compiler: Compiler,
    /// The directory of this machine's images.
    images: PathBuf,
    underway: SingleFlight<Digest, Result<Entry, Error>>,
    turn: Semaphore,
    uploads: PartLocks,
    failed: Mutex<HashMap<Digest, (Instant, Error)>>,
}

impl Compilations {
    pub(super) fn new(config: &ServerConfig) -> Self {
        Self {
            compiler: config.compiler.clone(),
            images: config.images.clone(),
            underway: SingleFlight::default(),
            turn: Semaphore::new(1),
            uploads: PartLocks::default(),
            failed: Mutex::default(),
        }
    }

    /// The error of a recent compilation.
    fn failure(&self, key: &Digest) -> Option<Error> {
        let mut failed = self.failed.lock();
        failed.retain(|_, (at, _)| at.elapsed() < RETRY_AFTER);
        failed.get(key).map(|(_, error)| error.clone())
    }
}

impl Caller {
    /// The code for a request.
    pub(super) async fn code(&self, session: &mut Session, request: &CodeRequest) -> Result<Entry, Error> {
        request.target.check().map_err(|error| Error::Failed(error.to_string()))?;
        let stage = Stage::default();
        let found = session.with_keep_alive(&stage, self.find_module(request).boxed()).await?;
        let module = match found {
            Some(module) => module,
            None => self.receive_module(session, request).boxed().await?,
        };
        session.with_keep_alive(&stage, self.compile(module, &request.target, &stage).boxed()).await
    }

    /// The module, from this server or from an image that it gets; `None` if the caller may upload it.
    async fn find_module(&self, request: &CodeRequest) -> Result<Option<ModuleSource>, Error> {
        let stored = self.stored_module(request).await?;
        if stored.is_some() || self.peer == Peer::Server {
            return Ok(stored);
        }
        let mut outcome = Err(Error::Denied);
        for name in request.images.iter().take(MAX_NAMES) {
            let Ok(name) = name.parse::<Reference>() else { continue };
            if let Err(error) = self.authorize(&name, ImageKind::Program).await {
                outcome = Err(error);
                continue;
            }
            for scope in [Scope::Imports, Scope::Registry] {
                let image = ImageRequest { name: name.clone(), kind: ImageKind::Program, scope };
                if self.find(&image).await.is_ok()
                    && let Some(module) = self.stored_module(request).await?
                {
                    return Ok(Some(module));
                }
            }
            return Ok(None);
        }
        outcome
    }

    /// The module, if this server has it and the caller's proof is correct.
    async fn stored_module(&self, request: &CodeRequest) -> Result<Option<ModuleSource>, Error> {
        let (claim, flavor, state) = (request.module, request.flavor, self.state.clone());
        let path = self.locate(&claim.digest).await;
        blocking(move || {
            let module = match path {
                Some(path) => {
                    Some(ModuleSource { digest: claim.digest, flavor, bytes: ModuleBytes::File(path) })
                }
                None => state.own.programs.module(&claim.digest)?,
            };
            Ok(module.filter(|module| {
                let file = open_module(module, &state.pulled);
                file.is_ok_and(|file| {
                    codec::proof(&claim.digest, &file).is_ok_and(|proof| proof == claim.proof)
                })
            }))
        })
        .await
    }

    async fn receive_module(
        &self,
        session: &mut Session,
        request: &CodeRequest,
    ) -> Result<ModuleSource, Error> {
        let (digest, stage, state) = (request.module.digest, Stage::default(), self.state.clone());
        session.send(&Response::Upload).await?;
        let Response::Selected(transfer) = session.response(None, &stage).await? else {
            return Err(Error::unexpected());
        };
        let (cache, output) = (&self.state.cache, self.state.cache.path(&digest, &digest));
        let receive = async {
            if transfer.decoded.size.max(transfer.encoded.size) > MAX_UPLOAD {
                return Err(Error::Failed(format!("the module is larger than {} MiB", MAX_UPLOAD >> 20)));
            }
            blocking(move || {
                state.cache.trim();
                Ok(())
            })
            .await?;
            // Each upload has a link of its own. Incomplete ones count towards the cache's limit.
            let downloads = Downloads::new(cache.directory.clone(), self.state.compilations.uploads.clone());
            let download =
                Download { part: digest, expected: Some(digest), base: None, output: &output, stage: &stage };
            downloads.receive(session, &download, transfer, None).await
        };
        let received: Result<(), Error> = receive.await;
        session.send(&Request::Received).await?;
        received?;
        Ok(ModuleSource { digest, flavor: request.flavor, bytes: ModuleBytes::File(output) })
    }

    async fn compile(&self, module: ModuleSource, target: &Target, stage: &Stage) -> Result<Entry, Error> {
        let key = Digest::of(format!("code {} {target:?}", module.digest).as_bytes());
        let compilations = &self.state.compilations;
        let compiled = match compilations.failure(&key) {
            Some(error) => Err(error),
            None => self.join(key, module.clone(), target, stage).await,
        };
        match compiled {
            Err(error @ Error::Unavailable(_)) if self.peer != Peer::Server => {
                // Another server may have more memory. It keeps the code, and so does this one.
                let state = self.state.clone();
                let draft = state.cache.draft()?;
                let fetched = state.peers.compile(&module, target, None, draft.path(), stage).await;
                fetched.map_err(|_| error)?;
                compilations.failed.lock().remove(&key);
                blocking(move || Ok(state.cache.put_base(&key, draft)?)).await
            }
            compiled => compiled,
        }
    }

    /// Waits for a compilation, which it starts if there is none.
    async fn join(
        &self,
        key: Digest,
        module: ModuleSource,
        target: &Target,
        stage: &Stage,
    ) -> Result<Entry, Error> {
        let underway = &self.state.compilations.underway;
        let keys = underway.keys();
        if keys.len() >= MAX_QUEUED && !keys.contains(&key) {
            return Err(Error::Unavailable(format!("{MAX_QUEUED} modules wait for the server's compiler")));
        }
        let mut work = underway
            .join(key, |stage| self.state.clone().compile(key, module, target.clone(), stage).boxed());
        let (detached, slot) = (work.clone(), self.slot.clone());
        sampan_util::spawn(async move {
            let _slot = slot;
            drop(detached.await);
        });
        loop {
            if let Ok(done) = tokio::time::timeout(Duration::from_secs(1), &mut work).await {
                return done;
            }
            stage.set(underway.progress(&key).unwrap_or(Progress::Waiting));
        }
    }
}

impl State {
    async fn compile(
        self: Arc<Self>,
        key: Digest,
        module: ModuleSource,
        target: Target,
        stage: Stage,
    ) -> Result<Entry, Error> {
        let (state, digest, wanted) = (self.clone(), module.digest, target.clone());
        let cached = blocking(move || {
            if let Some(code) = state.cache.get(&key) {
                return Ok(Some(code));
            }
            let draft = state.cache.draft()?;
            let is_copied = copy_own_code(&state.compilations.images, &digest, &wanted, draft.path());
            Ok(if is_copied { Some(state.cache.put_base(&key, draft)?) } else { None })
        });
        if let Some(code) = cached.await? {
            return Ok(code);
        }
        let turn = self.compilations.turn.acquire().await;
        let (draft, begun) = (self.cache.draft()?, Instant::now());
        let compiled = self.compilations.compiler.compile_for(&module, &target, draft.path(), &stage).await;
        drop(turn);
        if let Err(error) = compiled {
            tracing::warn!(module = %digest, error = %chain(&error), "failed to compile for another machine");
            let error = for_node(&error);
            self.compilations.failed.lock().insert(key, (Instant::now(), error.clone()));
            return Err(error);
        }
        let variant = target.variant();
        tracing::info!(module = %digest, variant, took = ?begun.elapsed(), "compiled for another machine");
        let state = self.clone();
        blocking(move || Ok(state.cache.put_base(&key, draft)?)).await
    }
}

/// The compiler's error for the node, which must not take it for its own.
fn for_node(error: &ArtifactError) -> Error {
    match error {
        ArtifactError::OutOfMemory { needed, spare } => Error::Unavailable(format!(
            "the server needs about {} MiB of memory for it, and can spare {} MiB",
            needed.div_ceil(1 << 20),
            spare >> 20
        )),
        ArtifactError::Refused(why) => Error::Unsupported(why.clone()),
        other => Error::Failed(format!("on the server, {}", chain(other))),
    }
}
