//! Gets images, compiled code and files from servers: for an agent from the one that it is connected to, for a server
//! from all others. A transfer that breaks continues by itself for as long as it makes progress.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use sampan_cri::{ImageError, Progress};
use sampan_engine::artifact::{CodeSource, CodeSourceError, Target};
use sampan_images::single_flight::Stage;
use sampan_images::{
    Cluster, Digest, ImageDescription, ImageKind, ImageRequest, Libraries, ModuleBytes, ModuleSource,
    PullOrder, Scope, durable,
};
use sampan_meter::Meter;
use sampan_util::backoff::{FailureStreak, exponential};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::Error;
use crate::codec::{self, Effort};
use crate::download::{Download, Downloads};
use crate::error::blocking;
use crate::session::{ByteStream, Session, interrupted, timeout_error};
use crate::wire::{CodeRequest, Encoding, Request, Response, Transfer};

/// How many streams a node has open at a time.
const MAX_STREAMS: usize = 8;
/// The time limit for the first response of an agent's server, and of another server.
const FIRST_RESPONSE: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(3));
/// How many attempts in a row may receive nothing, once a transfer has begun.
const ATTEMPTS: u32 = 6;
/// The pause before the first of them; it doubles.
const PAUSE: Duration = Duration::from_secs(1);
/// The most names of images in a request for code.
pub(crate) const MAX_NAMES: usize = 16;

/// Opens a stream to one server when it is polled.
pub type Route = BoxFuture<'static, io::Result<Box<dyn ByteStream>>>;

/// Returns a route to each server that is to be asked now.
pub type Routes = Arc<dyn Fn() -> Vec<Route> + Send + Sync>;

/// See the module. One for each directory of images.
pub struct Client {
    images: Libraries,
    routes: Routes,
    order: PullOrder,
    downloads: Downloads,
    streams: Semaphore,
}

/// The servers' responses about an image.
pub(crate) struct Search {
    /// The most recently imported one, with the stream on which its parts are open.
    pub best: Option<(Session, ImageDescription)>,
    /// Why a server that may have the image was not searched.
    pub gap: Option<Error>,
}

impl Search {
    fn into_result(self) -> Result<(Session, ImageDescription), Error> {
        self.best.ok_or(self.gap.unwrap_or(Error::NotFound))
    }
}

/// Decides whether a broken transfer is attempted again.
struct Retry<'a> {
    downloads: &'a Downloads,
    received: u64,
    streak: FailureStreak,
}

impl<'a> Retry<'a> {
    fn new(downloads: &'a Downloads) -> Self {
        let received = downloads.received();
        Self { downloads, received, streak: FailureStreak::new(received) }
    }

    /// Pauses before the next attempt, or returns the error.
    async fn after(&mut self, error: Error) -> Result<(), Error> {
        let received = self.downloads.received();
        let failures = self.streak.record(received);
        self.downloads.meter.allowance()?;
        match error {
            // Only a download that has made progress is retried.
            Error::Unavailable(_) if received > self.received && failures <= ATTEMPTS => {
                tokio::time::sleep(exponential(PAUSE, Duration::MAX, failures - 1)).await;
                Ok(())
            }
            _ => Err(error),
        }
    }
}

impl Client {
    /// A client that stores images in `images`, and incomplete downloads beside them.
    #[must_use]
    pub fn new(images: Libraries, routes: Routes, order: PullOrder) -> Self {
        let downloads = Downloads::new(images.downloads(), Arc::default());
        Self { images, routes, order, downloads, streams: Semaphore::new(MAX_STREAMS) }
    }

    /// The same client whose downloads wait at the cap of a node's month.
    #[must_use]
    pub fn with_meter(mut self, meter: Meter) -> Self {
        self.downloads.meter = meter;
        self
    }

    /// Checks that the node's data plan allows downloads.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the cap.
    pub fn check_allowance(&self) -> Result<(), Error> {
        self.downloads.meter.allowance()?;
        Ok(())
    }

    /// Records that so many bytes of a [`Self::download`] were deleted unused. Under a data plan its repetition then waits.
    pub fn discard_download(&self, digest: &Digest, bytes: u64) {
        self.downloads.meter.discard_download(&digest.hex(), bytes);
    }

    /// Downloads a file that a server grants to this node (see [`crate::Grants`]). `output` is replaced atomically, after
    /// the digest was checked. If a server has the file `base` too, only the difference is sent. A later call continues
    /// an incomplete download, also after a restart.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn download(
        &self,
        digest: &Digest,
        base: Option<&Path>,
        output: &Path,
        stage: &Stage,
    ) -> Result<(), Error> {
        // The semaphore is never closed.
        let _stream = self.streams.acquire().await;
        let download = Download { part: *digest, expected: Some(*digest), base, output, stage };
        self.fetch_single(&Request::File(*digest), None, &download).boxed().await
    }

    /// Opens a stream, and returns it with the final response to its first request.
    async fn open(
        &self,
        route: Route,
        request: &Request,
        stage: &Stage,
    ) -> Result<(Session, Response), Error> {
        self.downloads.meter.allowance()?;
        let begin = async {
            let mut session = Session::new(route.await.map_err(interrupted)?);
            session.send(request).await?;
            let first = session.receive::<Response>().await?;
            Ok::<_, Error>((session, first))
        };
        let limit = if self.order == PullOrder::OwnNode { FIRST_RESPONSE.1 } else { FIRST_RESPONSE.0 };
        let (mut session, first) = timeout(limit, begin).await.map_err(|_| timeout_error())??;
        let response = session.response(Some(first), stage).await?;
        Ok((session, response))
    }

    /// Asks all servers for an image.
    pub(crate) async fn search(&self, image: &ImageRequest) -> Search {
        let request = Request::Image { name: image.name.to_string(), kind: image.kind, scope: image.scope };
        let (stage, mut asked) = (Stage::default(), Vec::new());
        for route in (self.routes)() {
            asked.push(self.open(route, &request, &stage).boxed());
        }
        let mut search = Search { best: None, gap: None };
        for response in join_all(asked).await {
            match response {
                Ok((session, Response::Image { image, is_complete })) => {
                    if !is_complete {
                        search.gap =
                            Some(Error::Unavailable("one of the servers does not respond".to_owned()));
                    }
                    let best = search.best.as_ref().map(|(_, best)| best.imported_at);
                    if let Some(image) = image.filter(|image| Some(image.imported_at) > best) {
                        search.best = Some((session, image));
                    }
                }
                Ok(_) => search.gap = Some(Error::unexpected()),
                Err(error) => search.gap = Some(error),
            }
        }
        search
    }

    /// Stores the image that a search has found, or the one that replaces it meanwhile. Returns its ID.
    pub(crate) async fn store(
        &self,
        request: &ImageRequest,
        search: Search,
        stage: &Stage,
    ) -> Result<Digest, Error> {
        let (mut found, mut retry) = (search.into_result(), Retry::new(&self.downloads));
        loop {
            let copied = match found {
                Ok((session, image)) => self.copy(session, request, image, stage).boxed().await,
                Err(error) => Err(error),
            };
            match copied {
                Ok(id) => return Ok(id),
                Err(error) => retry.after(error).await?,
            }
            found = self.search(request).await.into_result();
        }
    }

    async fn copy(
        &self,
        mut session: Session,
        request: &ImageRequest,
        image: ImageDescription,
        stage: &Stage,
    ) -> Result<Digest, Error> {
        let (images, kind, name) = (self.images.clone(), request.kind, request.name.clone());
        let shared = Arc::new((images, name, image));
        let planned = shared.clone();
        let (_staging, missing) = blocking(move || {
            let (images, name, image) = &*planned;
            let staging = images.staging()?;
            let missing = images.missing(kind, name, image, staging.path())?;
            Ok((staging, missing))
        })
        .await?;
        let mut files = std::collections::HashMap::new();
        for missing in &missing {
            let (part, output) = (missing.part, self.downloads.complete(&missing.part));
            let expected = (kind == ImageKind::Program).then_some(part);
            let download = Download { part, expected, base: missing.base.as_deref(), output: &output, stage };
            self.downloads.fetch(&mut session, &download).await?;
            files.insert(part, output);
        }
        drop(session);
        blocking(move || {
            let (images, name, image) = &*shared;
            images.store(kind, name, image, &|part| files.get(part).cloned().unwrap_or_default())?;
            files.values().try_for_each(|file| durable::remove(file))?;
            Ok(image.id)
        })
        .await
    }

    /// Gets a file or code from the first server that sends it. `module` is uploaded if that server asks for it.
    async fn fetch_single(
        &self,
        request: &Request,
        module: Option<&Arc<File>>,
        download: &Download<'_>,
    ) -> Result<(), Error> {
        self.downloads.meter.admit_download(&download.part.hex())?;
        let mut retry = Retry::new(&self.downloads);
        loop {
            let mut failure = Error::NotFound;
            for route in (self.routes)() {
                let attempt = async {
                    let (mut session, mut response) = self.open(route, request, download.stage).await?;
                    if let (Response::Upload, Some(module)) = (&response, module) {
                        self.upload(&mut session, module.clone()).await?;
                        response = session.response(None, download.stage).await?;
                    }
                    match response {
                        Response::Ready => self.downloads.fetch(&mut session, download).await,
                        _ => Err(Error::unexpected()),
                    }
                };
                match attempt.boxed().await {
                    Ok(()) => return Ok(()),
                    Err(Error::NotFound) => {}
                    Err(error) => failure = error,
                }
            }
            retry.after(failure).await?;
        }
    }

    async fn upload(&self, session: &mut Session, module: Arc<File>) -> Result<(), Error> {
        let images = self.images.clone();
        let encode = blocking(move || {
            let file = tempfile::tempfile_in(images.staging()?.path())?;
            codec::encode(&module, None, Effort::Quick, &file)?;
            let (decoded, encoded) = (codec::content(&module)?, codec::content(&file)?);
            Ok((Arc::new(file), Transfer { decoded, encoded, encoding: Encoding::Compressed }))
        });
        let (file, transfer) = session.with_keep_alive(&Stage::default(), encode.boxed()).await?;
        session.send(&Response::Selected(transfer)).await?;
        match session.serve_reads(&file).await? {
            Request::Received => Ok(()),
            _ => Err(Error::unexpected()),
        }
    }

    /// Whether there is a server to ask.
    fn has_servers(&self) -> bool {
        !(self.routes)().is_empty()
    }

    async fn fetch_code(
        &self,
        module: &ModuleSource,
        target: &Target,
        base: Option<&Path>,
        output: &Path,
        stage: &Stage,
    ) -> Result<(), Error> {
        let (images, source, target) = (self.images.clone(), module.clone(), target.clone());
        let (file, request) = blocking(move || {
            let file = open_module(&source, &images)?;
            let held = images.programs.list()?.into_iter();
            let held = held.filter(|image| image.modules().any(|module| module.digest == source.digest));
            let names = held.flat_map(|image| image.info.names.into_iter().chain(image.info.digests));
            let request = CodeRequest {
                module: codec::possession(&source.digest, &file)?,
                flavor: source.flavor,
                images: names.take(MAX_NAMES).collect(),
                target,
            };
            Ok((Arc::new(file), Request::Code(request)))
        })
        .await?;
        let download = Download { part: module.digest, expected: None, base, output, stage };
        self.fetch_single(&request, Some(&file), &download).boxed().await
    }
}

/// A module as a file. Blocks.
pub(crate) fn open_module(module: &ModuleSource, images: &Libraries) -> Result<File, Error> {
    if let ModuleBytes::File(path) = &module.bytes {
        return Ok(File::open(path)?);
    }
    let mut file = tempfile::tempfile_in(images.staging()?.path())?;
    file.write_all(&module.bytes.read()?)?;
    Ok(file)
}

/// Whether to take the newest import that the servers have, given the time of that and the machine's image of the same
/// name. `gap`: why some server was not searched.
fn takes_import(
    offered: Option<u64>,
    held: Option<&ImageDescription>,
    gap: Option<&Error>,
) -> Result<bool, Error> {
    match (held, gap) {
        (Some(held), _) if held.is_import => Ok(offered > held.imported_at),
        // The server that has imported this copy may be the one that is away.
        (Some(held), Some(gap)) if held.imported_at > offered => Err(Error::Unavailable(gap.to_string())),
        _ => Ok(offered.is_some()),
    }
}

#[async_trait]
impl Cluster for Client {
    fn order(&self) -> PullOrder {
        self.order
    }

    async fn find(&self, request: &ImageRequest) -> Result<(), ImageError> {
        let _stream = self.streams.acquire().await;
        self.search(request).await.into_result().map(drop).map_err(|error| error.for_kubelet(&request.name))
    }

    async fn fetch(&self, request: &ImageRequest, stage: &Stage) -> Result<Option<Digest>, ImageError> {
        let fetch = async {
            stage.set(Progress::Waiting);
            let _stream = self.streams.acquire().await;
            stage.set(Progress::Fetching { done: 0, total: 0 });
            let search = self.search(request).await;
            if request.scope == Scope::Imports {
                let (images, kind, name) = (self.images.clone(), request.kind, request.name.clone());
                let held = blocking(move || Ok(images.describe(kind, &name)?)).await?;
                let offered = search.best.as_ref().and_then(|(_, image)| image.imported_at);
                if !takes_import(offered, held.as_ref(), search.gap.as_ref())? {
                    return Ok(None);
                }
            }
            self.store(request, search, stage).await.map(Some)
        };
        fetch.await.map_err(|error: Error| error.for_kubelet(&request.name))
    }
}

#[async_trait]
impl CodeSource for Client {
    async fn compile(
        &self,
        module: &ModuleSource,
        target: &Target,
        base: Option<&Path>,
        output: &Path,
        stage: &Stage,
    ) -> Result<(), CodeSourceError> {
        if !self.has_servers() {
            return Err(CodeSourceError::NoServer);
        }
        let _stream = self.streams.acquire().await;
        self.fetch_code(module, target, base, output, stage).await.map_err(|error| match error {
            Error::Unsupported(why) => CodeSourceError::Refused(why),
            error => CodeSourceError::Failed(error.into()),
        })
    }
}
