//! Whether the node has a server. A connection over a link that has just failed looks open for minutes, so a request that
//! gets no response, or work that the servers leave undone, makes the node ask. Until it gets an answer, it is alone.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use tokio::sync::{Notify, watch};

use super::remote::Remote;
use crate::link::LinkState;
use crate::quorum_check;

/// A server that takes longer to answer counts as silent. The connection stays open, so a wrong guess costs nothing.
const SILENCE: Duration = Duration::from_secs(7);
/// The pause after a question could not be sent.
const RETRY: Duration = Duration::from_secs(2);
/// The interval at which an unanswered question is asked again.
const REPEAT: Duration = Duration::from_secs(10);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Presence {
    /// Whether the server of the open connection is silent.
    is_silent: watch::Sender<bool>,
    asked: Notify,
    /// Changes when a question has an answer, or the server counts as silent.
    settled: watch::Sender<()>,
}

impl Presence {
    pub(super) fn silence(&self) -> watch::Receiver<bool> {
        self.is_silent.subscribe()
    }

    pub(super) fn is_silent(&self) -> bool {
        *self.is_silent.borrow()
    }

    /// Asks the server whether it is there.
    pub(super) fn doubt(&self) {
        self.asked.notify_one();
    }

    /// The same, and waits for the result.
    pub(super) async fn check(&self) {
        let mut settled = self.settled.subscribe();
        self.doubt();
        if !self.is_silent() {
            settled.changed().await.ok();
        }
    }

    /// Sends the questions, for ever. `quorum_doubt` is told of a server that answers, but has no quorum.
    pub(super) async fn run(
        &self,
        remote: &dyn Remote,
        mut link: watch::Receiver<LinkState>,
        quorum_doubt: Arc<Notify>,
    ) {
        loop {
            self.asked.notified().await;
            let generation = link.borrow().generation;
            let falls_silent = async {
                tokio::time::sleep(SILENCE).await;
                tracing::warn!("the server does not respond; the node goes on alone");
                self.is_silent.send_replace(true);
                self.settled.send_replace(());
                std::future::pending::<StatusCode>().await
            };
            let has_ended = |state: &LinkState| state.connected.is_none() || state.generation != generation;
            tokio::select! {
                biased;
                _ = link.wait_for(has_ended) => {}
                status = ask(remote) => {
                    if quorum_check::is_doubtful(status) {
                        quorum_doubt.notify_one();
                    }
                    if self.is_silent() {
                        tracing::info!("the server responds again");
                    }
                }
                _ = falls_silent => {}
            }
            self.is_silent.send_if_modified(std::mem::take);
            self.settled.send_replace(());
        }
    }
}

/// Asks the server until it answers.
async fn ask(remote: &dyn Remote) -> StatusCode {
    let question = || async {
        loop {
            match remote.probe().await {
                Some(status) => return status,
                None => tokio::time::sleep(RETRY).await,
            }
        }
    };
    // QUIC doubles the pause before it sends a lost packet again, so after a minute's outage the first question may wait
    // for another minute. A new one leaves at once.
    let repeats = async {
        tokio::time::sleep(REPEAT).await;
        loop {
            if let Ok(status) = tokio::time::timeout(REPEAT, question()).await {
                return status;
            }
        }
    };
    // The first question stays open, because a slow link may need longer than the interval.
    tokio::select! {
        biased;
        status = question() => status,
        status = repeats => status,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::{Request, Response};
    use http_body_util::Full;
    use sampan_apiserver::Body;
    use tokio::time::{Instant, sleep, timeout};

    use super::super::BoxError;
    use super::*;

    /// A server behind a link that loses all requests until it returns.
    struct Distant {
        link_returns: Instant,
        round_trip: Duration,
    }

    #[async_trait::async_trait]
    impl Remote for Distant {
        async fn request(&self, _: Request<Full<Bytes>>) -> Result<Response<Body>, BoxError> {
            if Instant::now() < self.link_returns {
                std::future::pending::<()>().await;
            }
            sleep(self.round_trip).await;
            Ok(Response::new(Body::empty()))
        }

        fn is_distant(&self) -> bool {
            true
        }

        fn resumes_lists(&self) -> bool {
            false
        }
    }

    /// The seconds until a question has its answer.
    async fn answered_after(outage: u64, round_trip: u64) -> u64 {
        let begun = Instant::now();
        let server = Distant {
            link_returns: begun + Duration::from_secs(outage),
            round_trip: Duration::from_secs(round_trip),
        };
        assert_eq!(timeout(Duration::from_secs(600), ask(&server)).await.unwrap(), StatusCode::OK);
        begun.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_question_is_repeated() {
        assert_eq!(answered_after(75, 1).await, 81);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_counts_that_takes_longer_than_the_interval() {
        assert_eq!(answered_after(0, 25).await, 25);
    }
}
