//! The JSON of readings, statuses and results. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::bus::{Health, Reading, State};
use crate::command::{Outcome, Status};

/// The most fields that a status names.
const MAX_ERRORS: usize = 100;

/// A reading as Telegraf's JSON serializer writes it; `unit` is that of the timestamp.
pub fn reading(reading: Reading, unit: Duration) -> Value {
    let timestamp = u64::try_from(reading.unix.as_nanos() / unit.as_nanos().max(1)).unwrap_or(u64::MAX);
    let tags: Value = reading.series.tags.into_iter().filter(|(_, value)| !value.is_empty()).collect();
    json!({ "name": reading.series.measurement, "tags": tags, "fields": Value::Object(reading.fields), "timestamp": timestamp })
}

/// The health of a device that several inputs read.
pub fn combine<'a>(all: impl Iterator<Item = &'a Health>) -> Option<Health> {
    all.cloned().reduce(|mut sum, health| {
        let (best, worst) = (sum.state.min(health.state), sum.state.max(health.state));
        sum.state = if best <= State::Partial { worst.min(State::Partial) } else { worst };
        sum.errors.extend(health.errors);
        sum
    })
}

pub fn state(state: State) -> &'static str {
    match state {
        State::Ok => "ok",
        State::Partial => "partial",
        State::Failed => "failed",
        State::Unreachable => "unreachable",
    }
}

/// The first errors, and the number of the others.
pub fn errors(health: &Health) -> BTreeMap<String, String> {
    let first = health.errors.iter().take(MAX_ERRORS).map(|(field, why)| (field.clone(), why.clone()));
    let rest = health.errors.len().saturating_sub(MAX_ERRORS);
    first.chain((rest > 0).then(|| ("other fields".into(), format!("{rest} more have failed")))).collect()
}

pub fn status(health: &Health, poller: &str, unix: Duration) -> Value {
    let errors: Value = errors(health).into_iter().collect();
    json!({ "state": state(health.state), "errors": errors, "poller": poller, "timestamp": unix.as_secs() })
}

pub fn result(outcome: Outcome, unix: Duration) -> Value {
    let status = match outcome.status {
        Status::Written => "written",
        Status::Refused => "refused",
        Status::Failed => "failed",
        Status::Unknown => "unknown",
    };
    let entries = [
        ("field", Some(outcome.field.into())),
        ("id", outcome.id),
        ("status", Some(status.into())),
        ("error", outcome.error.map(Value::from)),
        ("value", outcome.value),
        ("timestamp", Some(unix.as_secs().into())),
    ];
    entries.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}
