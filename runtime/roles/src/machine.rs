//! Shared by servers and agents as machines of a cluster: key, certificate, clock.

use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use sampan_join::{JoinError, Joined, Renewal};
use sampan_pki::{MachineRole, Time, TimeEstimate};
use sampan_transport::{Clock, Credentials, FloorFile, Identity};
use sampan_util::bounded;

use sampan_base::error::{CommandError, WithContext};

/// The machine's identity for connections to other machines.
pub(crate) fn identity(joined: &Joined, role: MachineRole) -> Result<Identity, CommandError> {
    let unusable = || "this machine's certificate cannot be used".to_owned();
    let (own, authorities) = match joined.identity(role) {
        Some(own) => (own, joined.client_pem.clone()),
        None => {
            tracing::warn!(directory = %joined.dir.display(), "this machine's certificate is lost; requesting a new one from a server");
            joined.placeholder(role).with_context(unusable)?
        }
    };
    let credentials = Credentials::from_pem(&own.certificate_pem, &own.key_pem, &authorities);
    credentials.and_then(Identity::new).with_context(unusable)
}

/// Uses a renewed certificate or authorities for new connections.
pub(crate) fn install(identity: &Identity, role: MachineRole, renewal: &Renewal) {
    let Some((_, own)) = renewal.identities.iter().find(|(of, _)| *of == role) else { return };
    let credentials = Credentials::from_pem(&own.certificate_pem, &own.key_pem, &renewal.client_pem);
    match credentials.and_then(|credentials| identity.replace(credentials)) {
        Ok(()) => tracing::info!("this machine's certificate or the cluster's CAs were renewed"),
        Err(error) => {
            tracing::error!(error = %sampan_util::error::chain(&error), "a renewed certificate cannot be used");
        }
    }
}

/// The clock, with a file that stores the newest time which other machines have proven.
pub(crate) fn clock(data_dir: &Path) -> Result<Arc<FloorFile>, CommandError> {
    let path = data_dir.join("tls/time");
    FloorFile::open(&path).map(Arc::new).with_context(|| format!("{} cannot be read", path.display()))
}

/// The same clock for checking clients' certificates.
pub(crate) fn time(clock: &Arc<FloorFile>) -> Time {
    let clock = Arc::clone(clock);
    let timestamp = |time| Timestamp::try_from(time).unwrap_or(Timestamp::MAX);
    Arc::new(move || TimeEstimate { floor: timestamp(clock.floor()), likely: timestamp(clock.likely()) })
}

/// The key of stateless resets, by which other machines notice immediately that this one was restarted.
pub(crate) fn reset_key(data_dir: &Path) -> Result<[u8; 64], CommandError> {
    let path = data_dir.join("tls/reset.key");
    let unusable = || format!("{} cannot be used", path.display());
    if let Ok(held) = bounded::read_small(&path)
        && let Ok(key) = <[u8; 64]>::try_from(held)
    {
        return Ok(key);
    }
    let mut key = [0; 64];
    getrandom::fill(&mut key).map_err(std::io::Error::other).with_context(unusable)?;
    sampan_util::file::replace_private(&path, &key).with_context(unusable)?;
    Ok(key)
}

/// After a failed attempt to join removes its files, including the key.
pub(crate) fn clean_up_failed_join(outcome: &Result<Joined, JoinError>, data_dir: &Path) {
    if matches!(outcome, Err(error) if !error.may_pass()) {
        let staging = data_dir.join("tls.joining");
        if let Err(error) = std::fs::remove_dir_all(&staging)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %staging.display(), "the files of a failed attempt to join could not be removed");
        }
    }
}

/// Whether the cluster refused only for the moment, because this server's log is too far behind.
pub(crate) fn lags_behind(error: &JoinError) -> bool {
    matches!(error, JoinError::Refused { code: 409, .. })
}
