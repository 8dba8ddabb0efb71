//! Limits: how long a request may take.

use std::future::Future;
use std::time::Duration;

use sampan_api::status::Status;

/// How long a request may take that is not a stream.
const DEADLINE: Duration = Duration::from_secs(60);

/// Ends work that takes too long, unless the request has no time limit. `timeout` is the parameter with which
/// a client shortens the limit.
pub(super) async fn within_deadline<T>(
    long_running: bool,
    timeout: Option<&str>,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    if long_running {
        return work.await;
    }
    let invalid = |text| {
        Status::bad_request(format!(
            "invalid timeout specified in the request URL - time: invalid duration {text:?}"
        ))
    };
    let asked =
        timeout.map(|text| sampan_api::duration::parse_go(text).ok_or_else(|| invalid(text))).transpose()?;
    let limit = asked
        .filter(|asked| asked.is_positive())
        .map_or(DEADLINE, |asked| asked.unsigned_abs().min(DEADLINE));
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| {
        crate::metrics::count_termination();
        Err(Status::timeout("Timeout: request did not complete within the allotted timeout"))
    })
}
