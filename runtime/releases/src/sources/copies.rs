//! Gives every server the bundles that Releases need, so that they outlive the server to which they were applied.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kube::api::DynamicObject;
use sampan_bundle::{BundleError, Digest};
use sampan_client::list_watch::{Event, list_watch};
use sampan_distribution::Server;
use sampan_util::backoff::Backoff;
use sampan_util::error::chain;
use tokio::sync::Notify;

use crate::api;
use crate::machine::{Machine, blocking};

/// The first and the longest pause while a bundle cannot be copied.
const RETRY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(600));
/// The shortest time between two looks: the status of a Release changes often during an update.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error(transparent)]
    Api(#[from] kube::Error),
    #[error(transparent)]
    Store(#[from] BundleError),
    #[error(transparent)]
    Download(#[from] sampan_distribution::Error),
}

/// Runs on every server that may have others, until the future is dropped. The client must have all permissions.
pub fn run(client: kube::Client, machine: Arc<Machine>, peers: Server) -> BoxFuture<'static, ()> {
    let changed = Arc::new(Notify::new());
    let notify = Arc::clone(&changed);
    let releases = list_watch(api::releases(&client), "", move |event: Event<DynamicObject>| {
        if matches!(event, Event::Listed(_) | Event::Put(_)) {
            notify.notify_one();
        }
    });
    let work = async move {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        changed.notified().await;
        loop {
            let copied = Box::pin(copy_missing(&client, &machine, &peers)).await;
            tokio::time::sleep(MIN_INTERVAL).await;
            let Err(error) = copied else {
                backoff.reset();
                changed.notified().await;
                continue;
            };
            if !matches!(error, CopyError::Download(sampan_distribution::Error::NotFound)) {
                tracing::warn!(why = chain(&error), "failed to copy a bundle from another server; retrying");
            }
            drop(tokio::time::timeout(backoff.next_delay(), changed.notified()).await);
        }
    };
    futures::future::join(releases, work).map(drop).boxed()
}

/// Tries all bundles that this server lacks, and returns the first error.
async fn copy_missing(client: &kube::Client, machine: &Machine, peers: &Server) -> Result<(), CopyError> {
    let download = |file: Digest, output: PathBuf| {
        let peers = peers.clone();
        async move { Ok(peers.fetch(&file, &output).await?) }.boxed()
    };
    let mut outcome = Ok(());
    for (release, digest) in api::needed_bundles(client).await? {
        let store = machine.store();
        if matches!(blocking(move || store.get(&digest)).await, Ok(Ok(Some(_)))) {
            continue;
        }
        match machine.store().copy::<CopyError>(&digest, &download).await {
            Ok(_) => tracing::info!(release, %digest, "copied a bundle from another server"),
            Err(error) => outcome = outcome.and(Err(error)),
        }
    }
    outcome
}
