//! What controllers ask about pods, each question answered in one place.

use std::time::Duration;

use jiff::Timestamp;
use sampan_client::CachedPod;

/// Whether a pod has ended by itself.
pub(crate) fn has_ended(pod: &CachedPod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether a pod counts as a replica: it has neither ended nor is it being deleted.
pub(crate) fn is_active(pod: &CachedPod) -> bool {
    !has_ended(pod) && pod.metadata.deletion_timestamp.is_none()
}

/// The pod's phase; empty before it has one.
pub(crate) fn phase(pod: &CachedPod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// Whether a pod is ready, and if so, since when that is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// It is not.
    NotReady,
    /// It is; it is not recorded since when.
    Ready,
    /// It is since then.
    Since(Timestamp),
}

pub(crate) fn readiness(pod: &CachedPod) -> Readiness {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    match conditions.iter().find(|condition| condition.type_ == "Ready") {
        Some(ready) if ready.status == "True" => match &ready.last_transition_time {
            Some(since) => Readiness::Since(since.0),
            None => Readiness::Ready,
        },
        _ => Readiness::NotReady,
    }
}

/// Whether a pod can be relied on: ready for at least some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Availability {
    /// Yes.
    Available,
    /// It will be after this time if it stays ready.
    In(Duration),
    /// It is not ready.
    NotReady,
}

pub(crate) fn availability(pod: &CachedPod, min_ready: Duration, now: Timestamp) -> Availability {
    match readiness(pod) {
        Readiness::NotReady => Availability::NotReady,
        Readiness::Ready | Readiness::Since(_) if min_ready.is_zero() => Availability::Available,
        Readiness::Ready => Availability::In(min_ready),
        Readiness::Since(since) => {
            let ready_for = sampan_clock::elapsed(since, now);
            match min_ready.checked_sub(ready_for) {
                None | Some(Duration::ZERO) => Availability::Available,
                Some(rest) => Availability::In(rest),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn ready(status: &str, since: Option<&str>) -> CachedPod {
        let condition = json!({"type": "Ready", "status": status, "lastTransitionTime": since});
        serde_json::from_value(json!({"metadata": {}, "status": {"conditions": [condition]}})).unwrap()
    }

    #[test]
    fn a_pod_is_available_once_it_was_ready_long_enough() {
        let now: Timestamp = "2026-01-01T00:01:00Z".parse().unwrap();
        let cases = [
            (ready("False", Some("2026-01-01T00:00:00Z")), 0, Availability::NotReady),
            (CachedPod::default(), 0, Availability::NotReady),
            (ready("True", None), 0, Availability::Available),
            (ready("True", None), 5, Availability::In(Duration::from_secs(5))),
            (ready("True", Some("2026-01-01T00:00:55Z")), 5, Availability::Available),
            (ready("True", Some("2026-01-01T00:00:55Z")), 7, Availability::In(Duration::from_secs(2))),
            // A node's clock may be ahead.
            (ready("True", Some("2026-01-01T00:02:00Z")), 7, Availability::In(Duration::from_secs(7))),
        ];
        for (pod, min_ready, expected) in cases {
            assert_eq!(availability(&pod, Duration::from_secs(min_ready), now), expected, "{min_ready}");
        }
    }
}
