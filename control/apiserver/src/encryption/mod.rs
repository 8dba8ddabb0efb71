//! Encryption of stored objects with the administrator's keys, as an `EncryptionConfiguration` says.
//!
//! `config` reads the file into `rules`, which pick a `cipher` or a `kms` plugin for each value; `storage` applies them
//! to all that the API server reads and writes. This file loads the configuration and follows its changes.

mod cipher;
mod config;
mod kms;
mod rules;
mod storage;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use metrics::counter;
use sampan_store::Storage;
use tokio_util::sync::CancellationToken;

use rules::Rules;
pub(crate) use storage::EncryptedStorage;

/// After so many checks, a file that was refused is tried again although it has not changed.
const RETRY_EVERY: u64 = 12;
/// How long a starting server waits for its KMS plugins, which may be starting too.
const PLUGIN_START: Duration = Duration::from_secs(60);
const PLUGIN_RETRY: Duration = Duration::from_secs(2);

/// Where the `EncryptionConfiguration` is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncryptionSettings {
    /// The file.
    pub file: PathBuf,
    /// How often the file is checked for changes; `None` reads it only at the start.
    pub reload: Option<Duration>,
}

/// Why an `EncryptionConfiguration` cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("failed to load the encryption configuration {}: {why}", file.display())]
pub struct EncryptionError {
    file: PathBuf,
    why: String,
}

/// Puts encryption in front of a store; without settings nothing is encrypted.
pub(crate) async fn start(
    inner: Arc<dyn Storage>,
    settings: Option<EncryptionSettings>,
    shutdown: CancellationToken,
) -> Result<Arc<EncryptedStorage>, EncryptionError> {
    let Some(EncryptionSettings { file, reload }) = settings else {
        return Ok(Arc::new(EncryptedStorage::new(inner, Rules::default())));
    };
    let unusable = |why| EncryptionError { file: file.clone(), why };
    let text = read(&file).map_err(unusable)?;
    let rules = config::parse(&text).map_err(unusable)?;
    let begun = Instant::now();
    while let Err(why) = rules.connect().await {
        if begun.elapsed() > PLUGIN_START {
            return Err(unusable(why));
        }
        tracing::warn!("{why}; retrying");
        tokio::time::sleep(PLUGIN_RETRY).await;
    }
    let storage = Arc::new(EncryptedStorage::new(inner, rules));
    if let Some(interval) = reload {
        sampan_util::spawn(shutdown.run_until_cancelled_owned(follow(
            Arc::clone(&storage),
            file,
            text,
            interval,
        )));
    }
    Ok(storage)
}

fn read(file: &Path) -> Result<String, String> {
    sampan_util::text::read(file).map_err(|error| error.to_string())
}

/// Loads the file whenever it differs from the text that is `in_use`.
async fn follow(storage: Arc<EncryptedStorage>, file: PathBuf, mut in_use: String, interval: Duration) {
    let mut refused = None;
    for check in 1_u64.. {
        tokio::time::sleep(interval).await;
        let text = read(&file);
        if text.as_ref() == Ok(&in_use)
            || (refused.as_ref() == Some(&text) && !check.is_multiple_of(RETRY_EVERY))
        {
            continue;
        }
        let loaded = async {
            let text = text.clone()?;
            let rules = config::parse(&text)?;
            rules.connect().await?;
            storage.replace(rules).await.map(|()| text).map_err(|error| error.to_string())
        };
        let status = match loaded.await {
            Ok(text) => {
                tracing::info!(file = %file.display(), "reloaded the encryption configuration");
                (in_use, refused) = (text, None);
                "success"
            }
            Err(why) => {
                tracing::error!(
                    "{}; the previous configuration stays in use",
                    EncryptionError { file: file.clone(), why }
                );
                refused = Some(text);
                "failure"
            }
        };
        counter!("apiserver_encryption_config_controller_automatic_reloads_total", "status" => status)
            .increment(1);
    }
}
