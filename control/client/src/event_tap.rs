//! Shows the events of all recorders of this process to one observer, whether or not they reach a server.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::EventType;

/// The annotation of an Event that its recorder's process exports, so that no server does it again.
pub const EXPORTED: &str = "sampan.dev/exported";

/// The observer of events.
pub struct Tap {
    /// Gets each occurrence before repeats are combined. It runs in the recorder's caller, and must be quick.
    pub observe: Box<dyn Fn(&Event) + Send + Sync>,
    /// Whether it exports the events.
    pub exports: bool,
}

static TAP: OnceLock<Tap> = OnceLock::new();

/// Sets the process's observer, unless it has one.
pub fn install(tap: Tap) {
    drop(TAP.set(tap));
}

pub(crate) fn offer(
    source: &EventSource,
    object: &ObjectReference,
    kind: EventType,
    reason: &str,
    message: &str,
) {
    if let Some(tap) = TAP.get() {
        (tap.observe)(&Event {
            involved_object: object.clone(),
            type_: Some(kind.as_str().to_owned()),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            source: Some(source.clone()),
            last_timestamp: Some(Time(Timestamp::now())),
            ..Event::default()
        });
    }
}

/// The annotations of a new Event.
pub(crate) fn annotations() -> Option<BTreeMap<String, String>> {
    TAP.get().filter(|tap| tap.exports).map(|_| BTreeMap::from([(EXPORTED.to_owned(), "true".to_owned())]))
}
