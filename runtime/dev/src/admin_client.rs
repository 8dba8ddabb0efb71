//! The administrator's client for the server that runs on this machine: tokens, members, certificates, snapshots.

use std::path::PathBuf;

use sampan_join::{AdminClient, JoinError};
use sampan_util::bounded;

use crate::selected_dir;
use sampan_base::data_dir::SERVER_FILE;
use sampan_base::error::{CommandError, WithContext};

/// A client for the server with this data directory, and the directory.
pub fn client(given: Option<PathBuf>) -> Result<(AdminClient, PathBuf), CommandError> {
    let data_dir = selected_dir::existing(given)?;
    let missing = || {
        format!(
            "{} is not the data directory of a server that has run; run this on a server, or name its directory with --data-dir",
            data_dir.display()
        )
    };
    let url = bounded::read_small_string(data_dir.join(SERVER_FILE)).with_context(missing)?;
    let kubeconfig =
        sampan_pki::stored_admin_kubeconfig(&data_dir.join("tls"), url.trim()).with_context(missing)?;
    Ok((AdminClient::from_kubeconfig(&kubeconfig).with_context(missing)?, data_dir))
}

/// Waits on this thread for the response to a request of that client.
pub fn block_on<T>(work: impl Future<Output = Result<T, JoinError>>) -> Result<T, CommandError> {
    let runtime = sampan_base::runtime::current_thread()?;
    runtime.block_on(work).map_err(|error| match error {
        JoinError::Refused { code: ..500, .. } => {
            CommandError::caused("the server refused the request", error)
        }
        // The server may have acted nevertheless.
        _ => CommandError::caused("the request failed", error),
    })
}
