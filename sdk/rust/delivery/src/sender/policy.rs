//! The ways in which senders differ.

use std::num::NonZeroU32;
use std::time::Duration;

/// The rules of a sender.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// What becomes of a message that the broker rejects.
    pub rejected: Rejected,
    /// How long the broker may take to acknowledge the oldest message in flight.
    pub ack_timeout: Duration,
    /// What happens if it does not even respond to a ping in that time.
    pub silence: Silence,
    /// The most messages a second.
    pub rate: Option<NonZeroU32>,
    /// How the rate follows a broker that drops or refuses messages.
    pub throttle: Throttle,
}

/// What becomes of a message that the broker rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejected {
    /// A caller waits for it and gets the error, so no proof is needed, and no pause may be long.
    Reported,
    /// It is kept until the program sends it again.
    SetAside,
    /// It is kept, and the shell offers it again at [`super::Rejection::retry_at`].
    Retried,
}

/// What a sender does when neither an acknowledgement nor the response to a ping comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    /// It waits for the keep-alive to end the connection, so nothing is repeated on a link of any speed.
    Wait,
    /// It ends the connection, so a dead one is noticed soon.
    Reconnect,
}

/// How the rate follows a broker that drops or refuses messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Throttle {
    /// It stays as it is.
    None,
    /// It falls below what the broker has taken, and rises again while messages are acknowledged.
    Adaptive,
    /// It falls to 80 a second, or by half, for an hour. That costs fewer losses, each of which ends a connection.
    Stepped,
}

impl Policy {
    /// The SDK's client, which sends an outbox.
    pub const OUTBOX: Self = Self {
        rejected: Rejected::SetAside,
        ack_timeout: Duration::from_secs(5),
        silence: Silence::Wait,
        rate: None,
        throttle: Throttle::Adaptive,
    };

    /// The node, which sends for a handler that waits.
    pub const HANDLER: Self = Self {
        rejected: Rejected::Reported,
        ack_timeout: Duration::from_secs(10),
        silence: Silence::Reconnect,
        rate: None,
        // A handler that fails is called again, so one ignored message would lower the rate without end.
        throttle: Throttle::None,
    };

    /// The broker's bridge, which has no program that would ask for another attempt.
    pub const BRIDGE: Self = Self {
        rejected: Rejected::Retried,
        ack_timeout: Duration::from_secs(20),
        silence: Silence::Reconnect,
        rate: None,
        throttle: Throttle::Stepped,
    };
}
