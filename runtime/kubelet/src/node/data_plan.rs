//! The node's data plan in the API: the annotations that set it, and the annotations, the condition and the events that
//! report its month. [`sampan_meter`] does the counting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, Patch, PatchParams};
use sampan_api::quantity::Quantity;
use sampan_client::EventType;
use sampan_meter::{Cap, Level, Plan, Report};
use sampan_util::backoff::Backoff;
use serde_json::json;

use super::conditions::Condition;
use crate::context::Context;

const CAP: &str = "sampan.dev/data-cap";
const RESET_DAY: &str = "sampan.dev/data-cap-reset-day";
const MONTH_BYTES: &str = "sampan.dev/month-bytes";
const MONTH_BEGINS: &str = "sampan.dev/month-begins";
const MONTH_CAP: &str = "sampan.dev/month-cap";
const MONTH_USAGE: &str = "sampan.dev/month-usage";

/// A smaller cap is a mistake, such as `500m` for `500M`.
const MIN_CAP: u64 = 100_000;
/// The least growth that is published, in bytes: each update costs the link some kilobytes.
const MIN_GROWTH: u64 = 250_000;

/// A setting of a data plan is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPlan {
    /// The cap.
    #[error("expected a size of at least 100k, such as 500M or 2Gi, or none")]
    Cap,
    /// The day of the reset.
    #[error("expected a day from 1 to 31")]
    ResetDay,
}

/// Parses a cap: a quantity, which may end with `B`, or `none`.
///
/// # Errors
/// For any other text.
pub fn parse_cap(text: &str) -> Result<Cap, InvalidPlan> {
    if text == "none" {
        return Ok(Cap::Unlimited);
    }
    let size = Quantity::parse(text.strip_suffix('B').unwrap_or(text)).ok();
    let bytes = size.and_then(|size| u64::try_from(size.value()).ok());
    bytes.filter(|bytes| *bytes >= MIN_CAP).map(Cap::Bytes).ok_or(InvalidPlan::Cap)
}

/// Parses the day of the reset.
///
/// # Errors
/// Unless it is a number from 1 to 31.
pub fn parse_reset_day(text: &str) -> Result<i8, InvalidPlan> {
    text.parse().ok().filter(|day| (1..=31).contains(day)).ok_or(InvalidPlan::ResetDay)
}

/// What the kubelet knows of the plan in the API.
#[derive(Debug, Default)]
pub struct View {
    /// The warnings about the annotations.
    mistakes: Vec<String>,
    /// The node's annotations about its month.
    published: BTreeMap<String, String>,
    /// The condition, while the month is near its cap or at it.
    pub(super) condition: Option<Condition>,
}

/// The plan in a node's annotations, and a warning for each that is invalid. Such a one leaves `previous` in force.
fn annotated(annotations: &BTreeMap<String, String>, previous: Plan) -> (Plan, Vec<String>) {
    let mut mistakes = Vec::new();
    let mut warn =
        |name: &str, error: InvalidPlan| mistakes.push(format!("the annotation {name} is ignored: {error}"));
    let cap = annotations.get(CAP).map(|text| parse_cap(text)).transpose();
    let cap = cap.inspect_err(|error| warn(CAP, *error)).unwrap_or(previous.cap);
    let day = annotations.get(RESET_DAY).map(|text| parse_reset_day(text)).transpose();
    let reset_day = day.inspect_err(|error| warn(RESET_DAY, *error)).unwrap_or(previous.reset_day);
    (Plan { cap, reset_day }, mistakes)
}

/// Takes the plan from the node's object.
pub fn observe(context: &Context, node: &Node) {
    let (meter, none) = (&context.config.meter, BTreeMap::new());
    let annotations = node.metadata.annotations.as_ref().unwrap_or(&none);
    let (plan, mistakes) = annotated(annotations, meter.annotated());
    let mut view = context.data_plan.lock();
    for mistake in mistakes.iter().filter(|mistake| !view.mistakes.contains(mistake)) {
        tracing::warn!("{mistake}");
        context.record_node_event(EventType::Warning, "InvalidDataCap", mistake);
    }
    view.mistakes = mistakes;
    let held =
        [MONTH_BYTES, MONTH_BEGINS, MONTH_CAP].into_iter().filter_map(|name| annotations.get_key_value(name));
    view.published = held.map(|(name, value)| (name.clone(), value.clone())).collect();
    drop(view);
    meter.set_annotated(plan);
}

/// The annotations for a month; `None` removes one.
fn annotations(report: Option<&Report>) -> BTreeMap<&'static str, Option<String>> {
    let usage = |report: &Report| {
        let uses = report.used.iter().map(|(used_by, bytes)| format!("{}={bytes}", used_by.name()));
        uses.collect::<Vec<_>>().join(",")
    };
    BTreeMap::from([
        (MONTH_BYTES, report.map(|report| report.used.total().to_string())),
        (MONTH_BEGINS, report.and_then(|report| report.begins).map(|date| date.to_string())),
        (MONTH_CAP, report.and_then(|report| report.cap).map(|cap| cap.to_string())),
        (MONTH_USAGE, report.map(usage)),
    ])
}

/// Whether the month has moved far enough from the published one. Growth counts by a fiftieth, so that a month has few
/// updates however much it uses.
fn is_outdated(published: &BTreeMap<String, String>, report: Option<&Report>) -> bool {
    let Some(report) = report else { return published.contains_key(MONTH_BYTES) };
    let Some(bytes) = published.get(MONTH_BYTES).and_then(|text| text.parse::<u64>().ok()) else {
        return true;
    };
    let wanted = annotations(Some(report));
    let differs = |name: &str| wanted.get(name).and_then(Option::as_ref) != published.get(name);
    differs(MONTH_BEGINS)
        || differs(MONTH_CAP)
        || Level::of(bytes, report.cap) != report.level()
        || report.used.total().abs_diff(bytes) >= MIN_GROWTH.max(bytes / 50)
}

fn condition(report: &Report) -> Option<Condition> {
    let (reason, effect) = match report.level() {
        Level::Below => return None,
        Level::Near => ("DataCapNear", "at the cap, telemetry and downloads will wait"),
        Level::Reached => ("DataCapReached", "telemetry and downloads wait"),
    };
    Some(Condition { type_: "DataCap", is_true: true, reason, message: format!("{report}; {effect}").into() })
}

/// Sets the condition, with an event if its reason changes.
fn update_condition(context: &Context, report: Option<&Report>) {
    let new = report.and_then(condition);
    let old = std::mem::replace(&mut context.data_plan.lock().condition, new.clone());
    match (&old, &new) {
        (old, Some(new)) if old.as_ref().is_none_or(|old| old.reason != new.reason) => {
            tracing::warn!("{}", new.message);
            context.record_node_event(EventType::Warning, new.reason, new.message.clone());
        }
        (Some(_), None) => {
            let message = "the node is no longer near its data cap";
            tracing::info!("{message}");
            context.record_node_event(EventType::Normal, "DataCapCleared", message);
        }
        _ => {}
    }
    if old != new {
        context.report.notify_one();
    }
}

/// Reports the month for as long as it is polled.
pub async fn run(context: Arc<Context>) {
    let (config, params) = (&context.config, PatchParams::default());
    let (nodes, mut reports) = (Api::<Node>::all(config.client.clone()), config.meter.reports());
    let mut backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(3600));
    let (mut retry_at, mut shown) = (tokio::time::Instant::now(), None);
    loop {
        let report = reports.borrow_and_update().clone();
        // The message keeps its figures until one of these changes, or each report would cost a status.
        let state = report.as_ref().map(|report| (report.level(), report.cap, report.resets));
        if std::mem::replace(&mut shown, state) != state {
            update_condition(&context, report.as_ref());
        }
        let is_due = is_outdated(&context.data_plan.lock().published, report.as_ref());
        if is_due && retry_at <= tokio::time::Instant::now() {
            let patch = Patch::Merge(json!({ "metadata": { "annotations": annotations(report.as_ref()) } }));
            match nodes.patch(&config.node_name, &params, &patch).await {
                Ok(_) => backoff.reset(),
                Err(error) => {
                    tracing::debug!(
                        error = crate::api_error::message(&error),
                        "failed to report the month's bytes"
                    );
                }
            }
            retry_at = tokio::time::Instant::now() + backoff.next_delay();
        }
        tokio::select! {
            changed = reports.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(retry_at), if is_due => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use sampan_meter::Use;

    use super::*;

    #[test]
    fn a_cap_is_a_quantity_and_a_mistake_leaves_the_earlier_one() {
        let previous = Plan { cap: Some(Cap::Bytes(7)), reset_day: Some(9) };
        for (cap, day, expected, mistakes) in [
            ("500M", "31", (Cap::Bytes(500_000_000), 31), 0),
            ("1GiB", "1", (Cap::Bytes(1 << 30), 1), 0),
            ("none", "0", (Cap::Unlimited, 9), 1),
            ("500m", "32", (Cap::Bytes(7), 9), 2),
        ] {
            let given =
                BTreeMap::from([(CAP.to_owned(), cap.to_owned()), (RESET_DAY.to_owned(), day.to_owned())]);
            let (plan, warnings) = annotated(&given, previous);
            assert_eq!((plan.cap.zip(plan.reset_day), warnings.len()), (Some(expected), mistakes), "{cap}");
        }
        assert_eq!(annotated(&BTreeMap::new(), previous), (Plan::default(), Vec::new()));
    }

    #[test]
    fn a_month_is_published_rarely_but_at_once_when_it_reaches_its_cap() {
        let mut report = Report { cap: Some(20_010_000), ..Report::default() };
        let (mut published, mut updates) = (BTreeMap::new(), 0);
        assert!(!is_outdated(&published, None));
        while report.level() != Level::Reached {
            report.used.add(Use::Link, 10_000);
            if is_outdated(&published, Some(&report)) {
                let written = annotations(Some(&report)).into_iter();
                published = written.filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
                updates += 1;
            }
        }
        assert_eq!(published[MONTH_USAGE], "link=20010000");
        assert!(updates < 90 && is_outdated(&published, None), "{updates}");
    }
}
