//! Why the triggers of a container cannot be set up. Each of these errors keeps the container from starting.

use std::io;

use sampan_api::cron::ScheduleError;

use super::SCHEDULE;
use super::call::CRON_EXPORT;
use super::inbox::WINDOW;
use super::sessions::MAX_SESSIONS;
use super::settings::MAX_FILTERS;
use crate::mqtt::SettingError;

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

/// Why a cron expression cannot be followed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CronError {
    #[error(transparent)]
    Syntax(#[from] ScheduleError),
    #[error("no date matches it")]
    NeverDue,
}

/// Why the settings of an MQTT subscriber are invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubscriptionError {
    #[error("the container has topics, but names no MQTT broker; set its variable SAMPAN_MQTT_BROKER")]
    NoBroker,
    #[error("SAMPAN_MQTT_GROUP: invalid value {0:?}: expected a name without /, + and #")]
    Group(String),
    #[error(transparent)]
    Filter(io::Error),
    #[error("the container has more than {MAX_FILTERS} topic filters")]
    TooManyFilters,
    #[error(
        "the node has {MAX_SESSIONS} MQTT sessions that are in use or have stored messages, which is its limit"
    )]
    TooManySessions,
    #[error("SAMPAN_MQTT_SESSION_EXPIRY: invalid value 0: a session must outlast its connection")]
    Expiry,
    #[error("invalid quality of service {0:?}: expected 0, 1 or 2")]
    Qos(String),
    #[error("SAMPAN_MQTT_CONCURRENCY: invalid value {0}: expected 1 to {WINDOW}")]
    Concurrency(usize),
    #[error("SAMPAN_MQTT_DEAD_LETTER_TOPIC")]
    DeadLetterTopic(#[source] io::Error),
    #[error(transparent)]
    Number(#[from] SettingError),
}
