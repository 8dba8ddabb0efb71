//! Moves the link to a better connection: to the leader, or from TCP to QUIC.

use sampan_transport::{Connection, Target, TransportError};
use sampan_util::backoff::{equal_jitter, jitter};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{ActiveConnection, LinkManager};
use crate::link::dial::connect_with_quorum;
use crate::quorum_check::UnusableServer;
use crate::servers::BetterConnection;

/// The state of a move to a better connection.
pub(super) enum Migration {
    /// No move is necessary.
    Settled,
    /// The move begins at this time.
    Waiting(BetterConnection, Instant),
    /// The server is being dialled.
    Dialling(BetterConnection, JoinHandle<Result<Connection, UnusableServer>>),
}

/// The next step of a move.
pub(super) enum Step {
    /// It is time to begin.
    Due,
    /// The attempt to connect has ended.
    Dialled(Result<Connection, UnusableServer>),
}

impl Migration {
    /// The reason for the move.
    fn why(&self) -> Option<BetterConnection> {
        match self {
            Self::Settled => None,
            Self::Waiting(why, _) | Self::Dialling(why, _) => Some(*why),
        }
    }

    /// Waits for the next step; for ever if there is none. Cancellation-safe.
    pub(super) async fn step(&mut self) -> Step {
        match self {
            Self::Settled => std::future::pending().await,
            Self::Waiting(_, at) => {
                tokio::time::sleep_until(*at).await;
                Step::Due
            }
            Self::Dialling(_, dialling) => Step::Dialled(
                dialling
                    .await
                    .unwrap_or_else(|error| Err(TransportError::Unreachable(error.to_string()).into())),
            ),
        }
    }
}

impl LinkManager {
    /// A better connection than the current one, if there is one.
    fn better(&self, active: &ActiveConnection) -> Option<(BetterConnection, Target)> {
        let (key, quic) = (active.connection.peer().key, active.connection.is_quic());
        // Every server answers every request, and a move costs a handshake and new watches.
        if active.connection.is_metered() {
            self.known.over_quic(key).filter(|_| !quic)
        } else {
            self.known.better_than(key, quic)
        }
    }

    /// Decides whether to move, now that the list of servers is known.
    pub(super) fn plan_migration(&self, active: &ActiveConnection, moving: Migration) -> Migration {
        match (self.better(active), moving) {
            (None, _) => Migration::Settled,
            (Some((why, _)), moving) if moving.why() == Some(why) => moving,
            (Some((why, _)), _) => self.begin_migration(why),
        }
    }

    fn begin_migration(&self, why: BetterConnection) -> Migration {
        let timing = &self.config.timing;
        let pause = match why {
            BetterConnection::Leader => jitter(timing.move_spread),
            BetterConnection::Quic => {
                let longest = timing.quic_pause(self.quic_failures);
                equal_jitter(longest)
            }
        };
        Migration::Waiting(why, Instant::now() + pause)
    }

    /// The next step of a move: dial, or switch to the new connection.
    pub(super) fn advance(&mut self, active: ActiveConnection, step: Step) -> (ActiveConnection, Migration) {
        let Some((why, target)) = self.better(&active) else { return (active, Migration::Settled) };
        let connection = match step {
            Step::Due => {
                let endpoint = self.config.endpoint.clone();
                let directory = self.config.directory.clone();
                let dialling = async move { connect_with_quorum(&endpoint, &target, &directory).await };
                return (active, Migration::Dialling(why, sampan_util::spawn(dialling)));
            }
            Step::Dialled(Ok(connection)) if Some(connection.peer().key) == target.key => connection,
            // The leader has changed meanwhile.
            Step::Dialled(Ok(connection)) => {
                connection.close("another server leads");
                return (active, self.begin_migration(why));
            }
            Step::Dialled(Err(error)) => {
                tracing::debug!(
                    error = &error as &dyn std::error::Error,
                    "failed to open a better connection to a server; keeping the current one"
                );
                let again = match why {
                    BetterConnection::Quic => {
                        self.quic_failures += 1;
                        self.begin_migration(why)
                    }
                    BetterConnection::Leader => {
                        let pause = self.config.timing.retry_max;
                        Migration::Waiting(why, Instant::now() + equal_jitter(pause))
                    }
                };
                return (active, again);
            }
        };
        let new = self.adopt(connection);
        let drain = self.config.timing.drain;
        sampan_util::spawn(async move {
            tokio::time::sleep(drain).await;
            active.connection.close("the node has moved to a better connection");
        });
        // It may use TCP, or the leader may have changed meanwhile.
        let moving = self.plan_migration(&new, Migration::Settled);
        (new, moving)
    }
}
