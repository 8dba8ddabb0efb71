//! The job with which a server puts a binary from a URL or a file into its store.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt as _;
use sampan_meter::Use;
use sampan_upgrade::{Signed, UpgradeError, signature_of};

use super::job::{Job, JobError};
use super::{ExecutorState, blocking, store};
use crate::protocol::{Binary, Fetch, Location, Progress, is_arch};

pub(super) async fn run(shared: Arc<ExecutorState>, job: Arc<Job>, order: Fetch) {
    if let Some(binary) = job.retry(&|| attempt(&shared, &order).boxed()).await {
        job.set(Progress::Fetched(binary));
    }
}

async fn attempt(shared: &Arc<ExecutorState>, order: &Fetch) -> Result<Binary, JobError> {
    if !is_arch(&order.arch) {
        return Err(JobError::Final("invalid architecture".to_owned()));
    }
    let meter = &shared.config.meter;
    let signature = match (&order.signature, &order.location) {
        (Some(signature), _) => signature.clone(),
        (None, Location::Url(url)) => sampan_upgrade::fetch_signature(&signature_of(url)).boxed().await?,
        (None, Location::File(file)) => read_signature(&signature_of(file))?,
    };
    let signed = shared.verify(&signature)?;
    let (binary, size) = (Binary { sha256: signed.sha256().to_owned(), signature }, signed.size());
    let _writer = shared.store.writer.lock().await;
    if shared.store.find(&binary.sha256).is_some() {
        return Ok(binary);
    }
    let (own, arch, sha256) = (Arc::clone(shared), order.arch.clone(), binary.sha256.clone());
    let path = blocking(move || own.store.allocate(&arch, &sha256, None)).await?;
    match &order.location {
        Location::Url(url) => {
            meter.allowance().map_err(|wait| JobError::Transient(wait.to_string()))?;
            store::check_space(&path, size)?;
            let partial = store::partial(&path);
            let count = |bytes| meter.record(Use::Downloads, bytes);
            let downloaded = sampan_upgrade::download(url, &partial, size, &count).boxed().await;
            if !matches!(downloaded, Ok(()) | Err(UpgradeError::Download { .. })) {
                drop(std::fs::remove_file(&partial));
            }
            downloaded?;
        }
        Location::File(file) => copy(PathBuf::from(file), path.clone(), size).await?,
    }
    if blocking(move || store::complete(&path)).await? {
        Ok(binary)
    } else {
        Err(UpgradeError::Changed.into())
    }
}

/// The length of a regular file. It may be on another server, or arrive later.
fn length(path: &Path) -> Result<u64, JobError> {
    match std::fs::metadata(path) {
        Ok(file) if file.is_file() => Ok(file.len()),
        Ok(_) => Err(JobError::Transient(format!("{} is not a regular file", path.display()))),
        Err(error) => Err(unreadable(path, &error)),
    }
}

fn unreadable(path: &Path, error: &io::Error) -> JobError {
    JobError::Transient(format!("failed to read {}: {error}", path.display()))
}

fn read_signature(path: &str) -> Result<String, JobError> {
    let path = Path::new(path);
    length(path)?;
    let text =
        sampan_util::bounded::read_file(path, Signed::MAX_FILE).map_err(|error| unreadable(path, &error))?;
    Ok(sampan_upgrade::signature_text(&text))
}

async fn copy(from: PathBuf, path: PathBuf, size: u64) -> Result<(), JobError> {
    match length(&from)? {
        found if found < size => {
            Err(JobError::Transient(format!("{} is shorter than its signature says", from.display())))
        }
        found if found > size => Err(UpgradeError::Changed.into()),
        _ => Ok(blocking(move || store::copy(&from, &path)).await?),
    }
}
