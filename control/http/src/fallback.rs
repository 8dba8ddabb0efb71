//! The choice between a direct connection to a server of the cluster and one through a proxy.
//!
//! `HTTPS_PROXY` is often set for registries alone, without the cluster's servers in `NO_PROXY`. So the proxy is only a
//! fallback here.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// How long a direct attempt runs alone.
const HEAD_START: Duration = Duration::from_secs(2);
/// The pause between direct attempts while the proxy has not responded.
const RETRY: Duration = Duration::from_secs(1);

/// Why neither attempt succeeded.
#[derive(Debug, PartialEq, Eq)]
pub struct Failures<E> {
    /// The error of the first direct attempt.
    pub direct: E,
    /// The error of the attempt through the proxy.
    pub proxied: E,
}

/// Returns the first connection that is established. `proxied` begins when `direct` has failed or is slow; `direct` is
/// repeated meanwhile, so that a silent proxy does not hide a server that is back. Both must have time limits.
///
/// # Errors
/// When both have failed.
pub async fn direct_first<'a, T, E>(
    direct: impl Fn() -> BoxFuture<'a, Result<T, E>>,
    proxied: BoxFuture<'a, Result<T, E>>,
) -> Result<T, Failures<E>> {
    let (failed, mut failure) = mpsc::channel(1);
    let directly = async move {
        loop {
            let attempt = direct();
            match attempt.await {
                Ok(connection) => return connection,
                Err(error) => drop(failed.try_send(error)),
            }
            sleep(RETRY).await;
        }
    };
    let through_proxy = async move {
        let early = timeout(HEAD_START, failure.recv()).await.ok().flatten();
        let proxied = match proxied.await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        let direct = if early.is_some() { early } else { failure.recv().await };
        match direct {
            Some(direct) => Err(Failures { direct, proxied }),
            // The sender is dropped only by a direct attempt that has succeeded.
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        connection = directly => Ok(connection),
        outcome = through_proxy => outcome,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::time::Instant;

    use super::*;

    type Outcome = Result<&'static str, &'static str>;

    fn after(seconds: u64, outcome: Outcome) -> BoxFuture<'static, Outcome> {
        Box::pin(async move {
            sleep(Duration::from_secs(seconds)).await;
            outcome
        })
    }

    #[tokio::test(start_paused = true)]
    async fn the_proxy_is_used_when_a_direct_attempt_fails_or_is_slow() {
        for (direct, proxied, seconds, expected) in [
            ((1, Ok("direct")), Ok("proxy"), 1, Ok("direct")),
            ((0, Err("no route")), Ok("proxy"), 0, Ok("proxy")),
            ((5, Err("silent")), Ok("proxy"), 2, Ok("proxy")),
            ((4, Ok("direct")), Err("403"), 4, Ok("direct")),
            ((5, Err("silent")), Err("403"), 5, Err(Failures { direct: "silent", proxied: "403" })),
        ] {
            let begun = Instant::now();
            let outcome = direct_first(|| after(direct.0, direct.1), after(0, proxied)).await;
            assert_eq!((outcome, begun.elapsed().as_secs()), (expected, seconds));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_proxy_does_not_hide_a_server_that_is_back() {
        let attempts = AtomicU64::new(0);
        let direct = || {
            let is_back = attempts.fetch_add(1, Ordering::Relaxed) == 2;
            after(0, if is_back { Ok("direct") } else { Err("refused") })
        };
        assert_eq!(direct_first(direct, after(15, Err("silent"))).await, Ok("direct"));
    }
}
