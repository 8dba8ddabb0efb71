//! Produces the parts of a backup, one after the other. A part that fails does not fail the others.

use std::io::{BufWriter, Write as _};
use std::path::PathBuf;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use http_body_util::BodyExt as _;
use k8s_openapi::api::core::v1::Node;
use kube::api::Api;
use sampan_archive::{Capture, Encoder, Hold};
use sampan_backup::{Attempt, BackupError, Parts, Piece};
use sampan_releases::DataVersions;
use sampan_util::error::chain;

use tokio::sync::mpsc;

use crate::node::{NodeClient, SILENCE_TIMEOUT};
use crate::part::{DIRECTORIES, IMAGES};
use crate::shared::Reference;
use crate::survey::Tally;
use crate::versions::{self, Mismatch};
use crate::{Part, RecoveryError, Saved, SavedClaim, Selection, bound_claims};
use sampan_util::pipe::ChannelWriter;

/// The bytes of a piece that is read from this machine's files.
pub(crate) const PIECE: usize = 64 << 10;

/// The source of a backup's parts, on a server.
#[derive(Clone)]
pub struct Saver {
    /// A client with all permissions.
    pub client: kube::Client,
    /// The server's data directory.
    pub data_dir: PathBuf,
    /// The claims to save.
    pub selection: Selection,
}

/// Where the claims, the bundles and the images of a backup go.
pub(crate) enum Placement {
    /// Into the backup, except for these parts, which are in shared files.
    Shared(Vec<(Part, Reference)>),
    /// There is no place for them.
    Nowhere,
}

/// Why a backup without a place for data is not sound.
const NO_DESTINATION: &str = "claims and images are saved only to a destination that you name, with --snapshot-dir on another disk \
    or with --snapshot-s3-bucket; --snapshot-without-data leaves them out on purpose";

type Pieces = mpsc::Sender<Result<Piece, BackupError>>;

/// Where the pieces of one part go.
struct Output<'a> {
    pieces: &'a Pieces,
    tally: Tally,
}

impl Output<'_> {
    async fn write(&mut self, bytes: Bytes) -> Result<(), RecoveryError> {
        // A stream is checked as it passes, so that none counts as saved that a restore would refuse.
        self.tally.push(&bytes)?;
        // The receiver ends only together with this future.
        drop(self.pieces.send(Ok(Piece::Data(bytes))).await);
        Ok(())
    }
}

impl Saver {
    /// Waits until no Release is being updated, and returns the parts for a snapshot that is taken next. `waiting` gets the name of
    /// such a Release, and `report` each part when it is complete or has failed.
    pub async fn begin(
        self,
        attempt: Attempt,
        waiting: impl Fn(&str) + Sync,
        report: impl Fn(Saved) + Send + Sync + 'static,
    ) -> Parts {
        let versions = Box::pin(versions::at_rest(&self.client, &waiting)).await;
        self.parts(versions, attempt, Placement::Shared(Vec::new()), report)
    }

    /// The parts for a snapshot that is taken next, with the Releases at these versions.
    pub(crate) fn parts(
        self,
        versions: Result<DataVersions, kube::Error>,
        attempt: Attempt,
        placement: Placement,
        report: impl Fn(Saved) + Send + Sync + 'static,
    ) -> Parts {
        let (sender, mut pieces) = mpsc::channel(1);
        let work = async move {
            if let Err(outdated) = self.produce(versions, attempt, placement, &sender, &report).await {
                drop(sender.send(Err(outdated)).await);
            }
        };
        // The work is polled with the stream, so it ends when a backup is given up.
        let work = work.boxed().into_stream().filter_map(|()| std::future::ready(None));
        futures::stream::select(work, futures::stream::poll_fn(move |cx| pieces.poll_recv(cx))).boxed()
    }

    async fn produce(
        &self,
        versions: Result<DataVersions, kube::Error>,
        attempt: Attempt,
        placement: Placement,
        pieces: &Pieces,
        report: &(dyn Fn(Saved) + Send + Sync),
    ) -> Result<(), BackupError> {
        let listed = async { Ok((versions?, self.list().await?)) };
        let (versions, mut parts, mut listing) = match listed.await {
            Ok((versions, (parts, None))) => (versions, parts, Ok(())),
            Ok((versions, (parts, Some(mistake)))) => (versions, parts, Err(RecoveryError::Refused(mistake))),
            Err(error) => (DataVersions::new(), Vec::new(), Err(error)),
        };
        let shared = match placement {
            Placement::Shared(shared) => shared,
            Placement::Nowhere => {
                let is_small = |part: &Part| matches!(part, Part::Directory(name) if name != IMAGES.0);
                let has_images = !crate::machine::is_unused(&self.data_dir.join(IMAGES.0)).unwrap_or(false);
                if has_images || parts.iter().any(|part| !matches!(part, Part::Directory(_))) {
                    listing = Err(RecoveryError::Refused(NO_DESTINATION.to_owned()));
                }
                parts.retain(is_small);
                Vec::new()
            }
        };
        for part in [Part::Listing].into_iter().chain(parts) {
            let reference = shared.iter().find(|(other, _)| *other == part).map(|(_, reference)| reference);
            drop(pieces.send(Ok(Piece::Begin(part.describe(reference).into()))).await);
            let mut output = Output { pieces, tally: Tally::new(part.clone()) };
            let written = match part {
                Part::Listing => std::mem::replace(&mut listing, Ok(())),
                Part::Claim(claim) => Box::pin(self.save_claim(&claim, &mut output)).await,
                _ if reference.is_some() => Ok(()),
                local => self.save_local(local, &mut output).await,
            };
            let mut saved = output.tally.finish(written.err().map(|error| chain(&error)));
            if let (Part::Claim(claim), Some(_)) = (&saved.part, saved.report) {
                match Box::pin(self.check_version(claim, &versions)).await {
                    Some(Mismatch::Overtaken(why)) if attempt == Attempt::Repeatable => {
                        return Err(BackupError::Outdated { why });
                    }
                    Some(Mismatch::Overtaken(why) | Mismatch::Lasting(why)) => saved.doubt = Some(why),
                    None => {}
                }
            }
            let end = match (&saved.failure, &saved.doubt) {
                (Some(why), _) => Piece::Failure(why.clone()),
                (None, Some(why)) => Piece::Doubt(why.clone()),
                (None, None) => Piece::End,
            };
            drop(pieces.send(Ok(end)).await);
            report(saved);
        }
        Ok(())
    }

    /// Tells whether a claim that has just been read belongs to the `before` versions.
    async fn check_version(&self, claim: &SavedClaim, before: &DataVersions) -> Option<Mismatch> {
        let after = async {
            let mut after = sampan_releases::cluster_versions(&self.client).await?;
            after.extend(sampan_releases::site_versions(&self.client, Some(&claim.name.namespace)).await?);
            Ok::<_, kube::Error>(after)
        };
        match after.await {
            Ok(after) => versions::mismatch(&claim.name, before, &after),
            Err(error) => Some(Mismatch::Lasting(format!("the releases cannot be read: {}", chain(&error)))),
        }
    }

    /// The parts to save, and what is wrong with the selection.
    pub(crate) async fn list(&self) -> Result<(Vec<Part>, Option<String>), RecoveryError> {
        let claims = Box::pin(bound_claims(&self.client)).await?;
        let mistake = self.selection.mistake(&claims);
        // Claims come first, so that they are as close to the snapshot's moment as can be.
        let chosen = claims.into_iter().filter(|claim| self.selection.includes(claim));
        let mut parts: Vec<Part> = chosen.map(|claim| Part::Claim(Box::new(claim))).collect();
        let bundles = sampan_releases::needed_bundles(&self.client).await?;
        parts.extend(bundles.into_iter().map(|(release, digest)| Part::Bundle { release, digest }));
        let directories = DIRECTORIES.iter().filter(|(name, _)| self.data_dir.join(name).is_dir());
        parts.extend(directories.map(|(name, _)| Part::Directory((*name).to_owned())));
        Ok((parts, mistake))
    }

    async fn save_claim(&self, claim: &SavedClaim, output: &mut Output<'_>) -> Result<(), RecoveryError> {
        if claim.path.is_empty()
            || claim.node.is_empty()
            || claim.spec.volume_mode.as_deref() == Some("Block")
        {
            return Err(RecoveryError::Refused("its volume is not a directory of one node".to_owned()));
        }
        let node = NodeClient { client: &self.client, name: &claim.node };
        let object = Api::<Node>::all(self.client.clone()).get_opt(&claim.node).await?;
        if object.is_none() {
            return Err(node.error("it does not exist"));
        }
        let Some(mut body) = node.download(&claim.path).await? else { return Ok(()) };
        loop {
            let frame = tokio::time::timeout(SILENCE_TIMEOUT, body.frame()).await;
            let Some(frame) = frame.map_err(|_| node.error("it has stopped sending"))? else { break };
            if let Ok(bytes) = frame.map_err(|error| node.error(chain(&error)))?.into_data() {
                output.write(bytes).await.map_err(|error| node.error(chain(&error)))?;
            }
        }
        // Without this, a stream that broke before its first byte would pass for a claim that was never used.
        output.tally.check_complete().map_err(|error| node.error(chain(&error)))
    }

    /// Saves a bundle or a directory of this machine.
    async fn save_local(&self, part: Part, output: &mut Output<'_>) -> Result<(), RecoveryError> {
        let (sender, mut pieces) = mpsc::channel(1);
        let data_dir = self.data_dir.clone();
        let reader = tokio::task::spawn_blocking(move || {
            let mut writer = BufWriter::with_capacity(PIECE, ChannelWriter(sender));
            write_local(&data_dir, &part, &mut writer)?;
            Ok(writer.flush()?)
        });
        while let Some(bytes) = pieces.recv().await {
            output.write(bytes).await?;
        }
        reader.await.map_err(std::io::Error::other)?
    }
}

/// Writes the bytes of a bundle or a directory of this machine. Blocks.
pub(crate) fn write_local(
    data_dir: &std::path::Path,
    part: &Part,
    to: &mut dyn std::io::Write,
) -> Result<(), RecoveryError> {
    if let Part::Bundle { digest, .. } = part {
        let missing =
            || RecoveryError::Refused("this server does not have it; apply its file here".to_owned());
        let bundle = sampan_releases::store(data_dir).get(digest)?.ok_or_else(missing)?;
        bundle.verify()?;
        bundle.export(to)?;
    } else if let Part::Directory(name) = part
        && let Some((_, only)) = DIRECTORIES.iter().find(|(known, _)| known == name)
    {
        let hold = || Ok(Box::new(()) as Hold);
        Capture { directory: &data_dir.join(name), only, work: None, hold: &hold }.run(&mut Encoder(to))?;
    }
    Ok(())
}
