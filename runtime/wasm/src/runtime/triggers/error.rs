//! Why the triggers of a container cannot be set up. Each of these errors keeps the container from starting.

use std::io;

use super::SCHEDULE;
use crate::messages::{SubscriptionError, TooManySessions};
use crate::mqtt::SettingError;
use crate::schedule::CronError;
use crate::trigger::CRON_EXPORT;

/// A trigger does not fit its component, or has invalid settings.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TriggerError {
    #[error("the image has no HTTP, MQTT or cron trigger, so nothing would call it")]
    NoTrigger,
    /// The unused handler is the only thing that could be called.
    #[error(transparent)]
    Unused(UnusedHandler),
    #[error("a trigger names an unknown component")]
    UnknownComponent,
    #[error("{callee} has a schedule, but does not export {CRON_EXPORT}")]
    NoCronExport { callee: String },
    #[error(
        "{callee} has topics, but exports neither Spin's handle-message nor wasmcloud:messaging/handler 0.2 or 0.3"
    )]
    NoMessageExport { callee: String },
    #[error("invalid schedule {expression:?}")]
    InvalidSchedule { expression: String, source: CronError },
    #[error(transparent)]
    Broker(#[from] SettingError),
    #[error(transparent)]
    Subscription(#[from] SubscriptionError),
    #[error(transparent)]
    Sessions(#[from] TooManySessions),
    /// The component's files cannot be created, or a variable in a template cannot be resolved.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Exports and variables that do not match. If the container has another trigger, this is only an event.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnusedHandler {
    #[error(
        "the module exports a handler of messages, but the container names no topics; set its variables \
         SAMPAN_MQTT_BROKER and SAMPAN_MQTT_TOPICS"
    )]
    NoTopics,
    #[error(
        "the module exports a handler of cron events, but the container has no schedule; set its variable {SCHEDULE}"
    )]
    NoSchedule,
    #[error(
        "the container's variables name topics or a schedule, but those of a Spin application come from its manifest"
    )]
    IgnoredVariables,
}
