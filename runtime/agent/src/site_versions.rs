//! Reports to a server which versions of releases the node's site runs, before the node uses that server.
//!
//! A server whose database was restored from before these versions refuses. The node then goes on as if it had no link,
//! and never gets the older objects. `sampan-releases` writes the file, and decides on the server.

use std::path::Path;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{Request, StatusCode};
use sampan_apiserver::{Body, SITE_VERSIONS_PATH, http1};
use sampan_transport::{Connection, Purpose};
use sampan_util::kept;
use serde_json::Value;

use crate::quorum_check::UnusableServer;

/// The file with the versions, in the agent's directory.
pub const SITE_VERSIONS_FILE: &str = "site-versions.json";
/// The time limit for the response, also on a slow link.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Succeeds if the node may use the server of this connection. Otherwise the connection is closed.
pub(crate) async fn report(connection: &Connection, directory: &Path) -> Result<(), UnusableServer> {
    // The leader replaces a damaged file.
    let Some(versions) = kept::read_json::<Value>(&directory.join(SITE_VERSIONS_FILE)) else { return Ok(()) };
    let sending = async {
        let request = Request::post(SITE_VERSIONS_PATH).header(CONTENT_TYPE, "application/json");
        let request = request.body(Body::from(versions.to_string())).ok()?;
        let stream = connection.open(Purpose::Api).await.ok()?;
        Some(http1::send(stream, request).await.ok()?.status())
    };
    let status = tokio::time::timeout(TIMEOUT, Box::pin(sending)).await.ok().flatten();
    let verdict = check_status(status, &connection.peer().name);
    if let Err(error) = &verdict {
        connection.close(&error.to_string());
    }
    verdict
}

/// What the status of the response means; `None` if there was no response.
fn check_status(status: Option<StatusCode>, server: &str) -> Result<(), UnusableServer> {
    match status {
        // No server can judge a report that it cannot read.
        Some(StatusCode::NO_CONTENT | StatusCode::BAD_REQUEST) => Ok(()),
        Some(StatusCode::CONFLICT) => Err(UnusableServer::Outdated(server.to_owned())),
        _ => Err(UnusableServer::NoQuorum(server.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_gives_no_verdict_is_used_only_if_it_cannot_give_one() {
        let check = |code: u16| check_status(StatusCode::from_u16(code).ok(), "s");
        assert!([204, 400].into_iter().all(|code| check(code).is_ok()));
        assert!(matches!(check(409), Err(UnusableServer::Outdated(_))));
        assert!(
            [0, 429, 500, 503].into_iter().all(|code| check(code).is_err_and(|error| error.is_transient()))
        );
    }
}
