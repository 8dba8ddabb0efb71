//! Serves the streams of nodes and of other servers. `images` finds images, `code` compiles, and `parts` encodes
//! what a stream has opened. Nothing is created on disk before the first request.

mod cache;
mod code;
mod images;
mod parts;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use futures::FutureExt as _;
use parking_lot::Mutex;
use sampan_cri::PullCredentials;
use sampan_engine::artifact::Compiler;
use sampan_images::single_flight::Stage;
use sampan_images::{Digest, ImageKind, ImageRequest, Libraries, PullOrder, Reference, Registry, durable};
use sampan_resources::{Budget, Consumer};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

use self::cache::Cache;
use self::parts::{Part, Parts};
use crate::error::blocking;
use crate::session::{BUFFER, ByteStream, Session};
use crate::wire::{Request, Response};
use crate::{Client, Error, Routes};

/// The most streams and compilations of one node at a time. After a reconnection its old streams may still count.
const PER_NODE: usize = 24;
/// The bytes of the buffers of a part that is being sent: one for the file, and one in the stream.
const PER_TRANSFER: u64 = 2 * BUFFER as u64;

/// Decides what nodes may get. Everything is refused unless one of a server's grants allows it. A server with an
/// import or a file sends it to any other server, so only the grants of the node's own server count.
#[async_trait]
pub trait Grants: Send + Sync + 'static {
    /// The credentials for an image's registry if the node may have the image, else `None`. The name may have a digest.
    ///
    /// # Errors
    /// When that cannot be decided now.
    async fn image(
        &self,
        _node: &str,
        _name: &Reference,
        _kind: ImageKind,
    ) -> Result<Option<Vec<PullCredentials>>, Error> {
        Ok(None)
    }

    /// Whether the node may download the file with this digest, from whichever server has it.
    async fn file(&self, _node: &str, _digest: &Digest) -> bool {
        false
    }

    /// The path of the file with this digest, if this server has it. That grants nothing: the file is sent if
    /// [`Self::file`] allows it, and is the base of differences for nodes that prove that they have it. It may be
    /// replaced or removed at any time, but must not be written in place.
    async fn locate(&self, _digest: &Digest) -> Option<PathBuf> {
        None
    }
}

/// Who opened a stream, by the certificate of its connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peer {
    /// The node with this name.
    Node(String),
    /// Another server. It gets what this one has, and its requests are not passed on.
    Server,
}

/// The configuration of a [`Server`].
pub struct ServerConfig {
    /// The directory of this machine's images.
    pub images: PathBuf,
    /// The directory for the server's caches.
    pub directory: PathBuf,
    /// Pulls images for nodes.
    pub registry: Arc<Registry>,
    /// Compiles for nodes.
    pub compiler: Compiler,
    /// The other servers.
    pub peers: Routes,
}

/// See the module. Cheap to clone.
#[derive(Clone)]
pub struct Server(Arc<Shared>);

struct Shared {
    config: ServerConfig,
    grants: Mutex<Vec<Arc<dyn Grants>>>,
    /// The free slots of each node that has used one.
    slots: Mutex<HashMap<String, Arc<Semaphore>>>,
    state: OnceCell<Arc<State>>,
}

/// All that a server creates at the first request.
struct State {
    /// This machine's images.
    own: Libraries,
    /// Images that were pulled for nodes, or copied from other servers.
    pulled: Libraries,
    cache: Cache,
    peers: Client,
    images: images::Images,
    compilations: code::Compilations,
    encoders: parts::Encoders,
}

/// A stream's client, and what it may use.
struct Caller {
    peer: Peer,
    grants: Vec<Arc<dyn Grants>>,
    state: Arc<State>,
    /// One of the node's [`PER_NODE`] slots.
    slot: Option<Arc<OwnedSemaphorePermit>>,
}

impl Server {
    /// A server without grants.
    #[must_use]
    pub fn new(config: ServerConfig) -> Self {
        Self(Arc::new(Shared {
            config,
            grants: Mutex::default(),
            slots: Mutex::default(),
            state: OnceCell::new(),
        }))
    }

    /// Allows nodes what `grants` allows, in addition to earlier grants.
    pub fn add_grants(&self, grants: Arc<dyn Grants>) {
        self.0.grants.lock().push(grants);
    }

    /// Downloads a file from another server. `output` is replaced atomically, after the digest was checked.
    ///
    /// # Errors
    /// [`Error::NotFound`] if no other server has it.
    pub async fn fetch(&self, digest: &Digest, output: &std::path::Path) -> Result<(), Error> {
        if (self.0.config.peers)().is_empty() {
            return Err(Error::NotFound);
        }
        self.state().await?.peers.download(digest, None, output, &Stage::default()).await
    }

    /// Serves a stream until the client closes it.
    pub async fn serve(&self, stream: Box<dyn ByteStream>, peer: Peer) {
        let mut session = Session::new(stream);
        let Err(error) = self.run(&mut session, peer).boxed().await else { return };
        // Dropping the stream could discard the response, so the client closes it.
        if session.send(&Response::Failed(error)).await.is_ok() {
            let _ = session.receive::<Request>().await;
        }
    }

    async fn run(&self, session: &mut Session, peer: Peer) -> Result<(), Error> {
        let request = session.receive::<Request>().await?;
        let slot = self.slot(&peer)?;
        let state = self.state().await?;
        let grants = self.0.grants.lock().clone();
        let (caller, stage) = (Caller { peer, grants, state, slot }, Stage::default());
        let (response, parts) = match request {
            Request::Image { name, kind, scope } => {
                let name = name
                    .parse::<Reference>()
                    .map_err(|error| Error::Failed(format!("invalid image name: {error}")))?;
                let request = ImageRequest { name, kind, scope };
                session.with_keep_alive(&stage, caller.image(&request).boxed()).await?
            }
            Request::File(digest) => {
                let path = session.with_keep_alive(&stage, caller.file(digest).boxed()).await?;
                (Response::Ready, Parts::from([(digest, Part::File(path))]))
            }
            Request::Code(request) => {
                let code = caller.code(session, &request).boxed().await?;
                (Response::Ready, Parts::from([(request.module.digest, Part::Code(code))]))
            }
            _ => return Err(Error::unexpected()),
        };
        session.send(&response).await?;
        let mut next = session.receive::<Request>().await;
        // A read error is the usual end: the client has closed the stream.
        while let Ok(request) = next {
            let Request::Select { part, base } = request else { return Err(Error::unexpected()) };
            let found = parts.get(&part).ok_or(Error::Denied)?;
            let (file, transfer) =
                session.with_keep_alive(&stage, caller.select(part, found, base).boxed()).await?;
            // If many nodes download at once, they take turns.
            let share = Budget::default().share(Consumer::Files);
            let _lease =
                session.with_keep_alive(&stage, share.wait_for(PER_TRANSFER).map(Ok).boxed()).await?;
            session.send(&Response::Selected(transfer)).await?;
            next = session.serve_reads(&file).await;
        }
        Ok(())
    }

    fn slot(&self, peer: &Peer) -> Result<Option<Arc<OwnedSemaphorePermit>>, Error> {
        let Peer::Node(node) = peer else { return Ok(None) };
        let mut all = self.0.slots.lock();
        all.retain(|_, slots| Arc::strong_count(slots) > 1);
        let slots = all.entry(node.clone()).or_insert_with(|| Arc::new(Semaphore::new(PER_NODE))).clone();
        let busy = |_| Error::Unavailable(format!("this node has {PER_NODE} requests under way already"));
        Ok(Some(Arc::new(slots.try_acquire_owned().map_err(busy)?)))
    }

    async fn state(&self) -> Result<Arc<State>, Error> {
        let shared = self.0.clone();
        let open = || blocking(move || State::open(&shared.config).map(Arc::new));
        self.0.state.get_or_try_init(open).await.cloned()
    }
}

impl State {
    /// Blocks.
    fn open(config: &ServerConfig) -> Result<Self, Error> {
        let open = || {
            let pulled = Libraries::open(&config.directory.join("images"))?;
            pulled.programs.clear_pulls()?;
            pulled.programs.repair()?;
            pulled.volumes.repair()?;
            Ok::<_, Error>((pulled, Cache::open(&config.directory)?))
        };
        let (pulled, cache) = open().or_else(|error| {
            tracing::warn!(%error, "the cache for nodes cannot be used, and is created again");
            durable::remove(&config.directory)?;
            open()
        })?;
        Ok(Self {
            own: Libraries::open(&config.images)?,
            peers: Client::new(pulled.clone(), config.peers.clone(), PullOrder::OwnNode),
            images: images::Images::new(&pulled, config)?,
            compilations: code::Compilations::new(config),
            encoders: parts::Encoders::default(),
            pulled,
            cache,
        })
    }
}

impl Caller {
    /// The credentials with which an image may be pulled for the caller.
    async fn authorize(&self, name: &Reference, kind: ImageKind) -> Result<Vec<PullCredentials>, Error> {
        let Peer::Node(node) = &self.peer else { return Ok(Vec::new()) };
        let mut refusal = Error::Denied;
        for grants in &self.grants {
            match grants.image(node, name, kind).await {
                Ok(Some(credentials)) => return Ok(credentials),
                Ok(None) => {}
                Err(error) => refusal = error,
            }
        }
        Err(refusal)
    }

    /// The path of a file or blob on this server, whoever may have it.
    async fn locate(&self, digest: &Digest) -> Option<PathBuf> {
        let state = &self.state;
        let blobs = [&state.own, &state.pulled].map(|images| images.programs.blob_path(digest));
        let stored = blobs.into_iter().chain([state.cache.path(digest, digest)]).find(|path| path.is_file());
        if stored.is_some() {
            return stored;
        }
        for grants in &self.grants {
            if let Some(path) = grants.locate(digest).await {
                return Some(path);
            }
        }
        None
    }

    /// The path of a file that the caller may have. It is copied from another server if this one lacks it.
    async fn file(&self, digest: Digest) -> Result<PathBuf, Error> {
        let Peer::Node(node) = &self.peer else { return self.locate(&digest).await.ok_or(Error::NotFound) };
        let mut is_granted = false;
        for grants in &self.grants {
            is_granted = is_granted || grants.file(node, &digest).await;
        }
        if !is_granted {
            return Err(Error::Denied);
        }
        if let Some(path) = self.locate(&digest).await {
            return Ok(path);
        }
        let path = self.state.cache.path(&digest, &digest);
        self.state.peers.download(&digest, None, &path, &Stage::default()).await?;
        Ok(path)
    }
}
