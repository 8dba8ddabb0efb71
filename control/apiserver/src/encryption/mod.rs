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

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sampan_store::{Storage, StorageError};
use sampan_util::error::chain;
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
#[error("failed to load the encryption configuration {}", file.display())]
pub struct EncryptionError {
    file: PathBuf,
    source: LoadError,
}

/// The step of loading a configuration that failed.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Config(#[from] config::ConfigError),
    #[error(transparent)]
    Kms(#[from] kms::KmsError),
    /// The store could not be read, or has values that the new rules do not decrypt.
    #[error(transparent)]
    Storage(#[from] StorageError),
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
    let unusable = |source| EncryptionError { file: file.clone(), source };
    let text = sampan_util::text::read(&file).map_err(|error| unusable(error.into()))?;
    let rules = config::parse(&text).map_err(|error| unusable(error.into()))?;
    let begun = Instant::now();
    while let Err(error) = rules.connect().await {
        if begun.elapsed() > PLUGIN_START {
            return Err(unusable(error.into()));
        }
        tracing::warn!("{}; retrying", chain(&error));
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

/// Puts the configuration in a file's text to use.
async fn reload(storage: &EncryptedStorage, text: &str) -> Result<(), LoadError> {
    let rules = config::parse(text)?;
    rules.connect().await?;
    Ok(storage.replace(rules).await?)
}

/// Loads the file whenever it differs from the text that is `in_use`.
async fn follow(storage: Arc<EncryptedStorage>, file: PathBuf, mut in_use: String, interval: Duration) {
    let mut refused = None;
    for check in 1..u64::MAX {
        tokio::time::sleep(interval).await;
        let text = sampan_util::text::read(&file);
        // A file that stays unreadable for one reason counts as unchanged, too.
        let content = text.as_ref().map(String::clone).map_err(std::io::Error::kind);
        if content.as_ref() == Ok(&in_use)
            || (refused.as_ref() == Some(&content) && !check.is_multiple_of(RETRY_EVERY))
        {
            continue;
        }
        let loaded = match text {
            Ok(text) => reload(&storage, &text).await.map(|()| text),
            Err(error) => Err(error.into()),
        };
        let status = match loaded {
            Ok(text) => {
                tracing::info!(file = %file.display(), "reloaded the encryption configuration");
                (in_use, refused) = (text, None);
                "success"
            }
            Err(source) => {
                tracing::error!(
                    "{}; the previous configuration stays in use",
                    chain(&EncryptionError { file: file.clone(), source })
                );
                refused = Some(content);
                "failure"
            }
        };
        sampan_util::recorded::count(
            "apiserver_encryption_config_controller_automatic_reloads_total",
            &[("status", status)],
        );
    }
}
