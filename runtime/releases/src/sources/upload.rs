//! Takes a bundle that a user uploads to a server. It is verified with its Release's keys while it streams into the
//! store, and then goes the way of one from a stick.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures::StreamExt as _;
use http::StatusCode;
use kube::api::ListParams;
use sampan_bundle::{Bundle, BundleError, Contents, Digest, PublicKey};
use sampan_resources::{Budget, Consumer};
use sampan_util::error::chain;
use sampan_util::pipe::ChannelReader;
use tokio::sync::{Mutex, mpsc};

use super::follow;
use super::inbox::Inbox;
use crate::api::error::ReleaseError;
use crate::api::{self, IfMissing, Release};
use crate::machine::{Machine, blocking};
use crate::model::state::Permission;

/// In place of a Release's name: the bundle creates the cluster's first Release.
const FIRST: &str = "-";
/// How long the client may be silent, and how long the server may take to hand the bundle to its Release.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The memory for the pieces on their way, and for a table of contents, in bytes.
const MEMORY: u64 = 2 << 20;

/// Why an upload was refused.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct UploadError {
    /// The status of the response.
    pub code: StatusCode,
    message: String,
}

impl UploadError {
    fn new(code: StatusCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

impl From<BundleError> for UploadError {
    fn from(error: BundleError) -> Self {
        let code = match error {
            BundleError::DiskFull(_) => StatusCode::INSUFFICIENT_STORAGE,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::new(code, format!("the bundle was rejected: {}", chain(&error)))
    }
}

fn unavailable(error: &dyn std::error::Error) -> UploadError {
    UploadError::new(StatusCode::SERVICE_UNAVAILABLE, chain(error))
}

/// A server's side of uploads.
pub struct Uploads {
    client: kube::Client,
    machine: Arc<Machine>,
    /// Held during an upload: two would each count on the same free space.
    turn: Mutex<()>,
}

impl Uploads {
    /// The client must have all permissions.
    #[must_use]
    pub fn new(client: kube::Client, machine: Machine) -> Self {
        Self { client, machine: Arc::new(machine), turn: Mutex::default() }
    }

    /// Stores the bundle in a request's body, and returns it once the Release with this name has it.
    ///
    /// # Errors
    /// See [`UploadError`]. Nothing is stored of a bundle whose signature, name or version is refused.
    pub async fn receive(
        &self,
        name: &str,
        permission: Permission,
        body: Body,
    ) -> Result<Bundle, UploadError> {
        let busy = |_| UploadError::new(StatusCode::CONFLICT, "another bundle is being uploaded");
        let _turn = self.turn.try_lock().map_err(busy)?;
        let keys = if name == FIRST { self.first_keys().await? } else { self.keys(name).await? };
        let lease = Budget::default().acquire(Consumer::Files, MEMORY, TIMEOUT).await;
        let _lease = lease.map_err(|refusal| unavailable(&refusal))?;

        let (sender, pieces) = mpsc::channel(2);
        let machine = Arc::clone(&self.machine);
        let expected = name.to_owned();
        let stored = blocking(move || {
            let inbox = Inbox::new(&machine.data_dir);
            let mut admit =
                |digest, contents: &Contents| admit(&inbox, &expected, digest, contents, permission);
            machine.store().receive(&mut ChannelReader::new(pieces), &keys, &mut admit)
        });
        // If the body breaks off, the store finds the bundle incomplete.
        let forward = async move {
            let mut body = body.into_data_stream();
            while let Ok(Some(Ok(piece))) = tokio::time::timeout(TIMEOUT, body.next()).await
                && sender.send(piece).await.is_ok()
            {}
        };
        let (stored, ()) = futures::future::join(stored, forward).await;
        let bundle = stored.map_err(|error| unavailable(&error))??;
        if name == FIRST {
            // A Release with keys of its own may have been created during a slow upload.
            self.check_first().await?;
        }
        let inbox = Inbox::new(&self.machine.data_dir);
        let offered = blocking(move || inbox.offer(&bundle, permission).map(|()| bundle)).await;
        let bundle = offered.map_err(|error| unavailable(&error))?.map_err(BundleError::from)?;

        let inbox = Inbox::new(&self.machine.data_dir);
        let taken = async {
            while inbox.has_offer(&bundle.contents.name) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let late = |_| {
            UploadError::new(
                StatusCode::GATEWAY_TIMEOUT,
                "the bundle is stored, but the Release does not have it yet",
            )
        };
        tokio::time::timeout(TIMEOUT, taken).await.map_err(late)?;
        Ok(bundle)
    }

    async fn keys(&self, name: &str) -> Result<Vec<PublicKey>, UploadError> {
        let release = match Release::open(&self.client, name, IfMissing::Fail).await {
            Err(error @ ReleaseError::NotFound) => {
                return Err(UploadError::new(StatusCode::NOT_FOUND, chain(&error)));
            }
            opened => opened.map_err(|error| unavailable(&error))?,
        };
        follow::keys(&release).await.map_err(|error| without_key("the Release", &error))
    }

    /// The keys for the first bundle of a cluster.
    async fn first_keys(&self) -> Result<Vec<PublicKey>, UploadError> {
        self.check_first().await?;
        follow::machine_keys().map_err(|error| without_key("the server", &error))
    }

    /// Fails if the cluster has a Release, whose own keys and rules then decide.
    async fn check_first(&self) -> Result<(), UploadError> {
        let listed = api::releases(&self.client).list_metadata(&ListParams::default().limit(1)).await;
        if !listed.map_err(|error| unavailable(&error))?.items.is_empty() {
            let message = "the cluster has a Release already: upload the bundle to that";
            return Err(UploadError::new(StatusCode::CONFLICT, message));
        }
        Ok(())
    }
}

fn without_key(owner: &str, error: &dyn std::error::Error) -> UploadError {
    UploadError::new(StatusCode::CONFLICT, format!("{owner} has no key to verify a bundle: {}", chain(error)))
}

fn admit(
    inbox: &Inbox,
    release: &str,
    digest: Digest,
    contents: &Contents,
    permission: Permission,
) -> Result<(), UploadError> {
    if release != FIRST && contents.name != release {
        let message = format!("the bundle is named {:?}, but this Release is for {release:?}", contents.name);
        return Err(UploadError::new(StatusCode::BAD_REQUEST, message));
    }
    let checked = inbox.check_contents(digest, contents, permission);
    checked.map_err(|error| UploadError::new(StatusCode::CONFLICT, error.to_string()))
}
