//! Calls a component for each MQTT message of its topics, each time in a new instance.
//!
//! - [`settings`] and [`identity`] name a session at a broker, and [`tenure`] claims it among the node's [`sessions`];
//! - [`subscriber`] serves it on a [`channel`], and carries out what its `Inbox` decides, with a [`spool`] on the disk.

mod channel;
mod files;
mod identity;
mod sessions;
mod settings;
mod shared;
mod spool;
mod subscriber;
mod tenure;

pub(crate) use self::identity::Client;
pub(crate) use self::sessions::{Sessions, TooManySessions};
pub(crate) use self::settings::{Settings, SubscriptionError, filters};
pub(crate) use self::shared::Shared;
pub(crate) use self::tenure::run;
