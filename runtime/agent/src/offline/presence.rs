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
            let answer = async {
                loop {
                    match remote.probe().await {
                        Some(status) => return status,
                        None => tokio::time::sleep(RETRY).await,
                    }
                }
            };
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
                status = answer => {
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
