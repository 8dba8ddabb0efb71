//! The status of a ReplicaSet or ReplicationController.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::ReplicaSetCondition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sampan_api::selector::LabelSelector;
use sampan_client::CachedPod;
use serde_json::{Value, json};

use super::plan::Spec;
use crate::pods::{self, Availability};

/// The condition that says that pods cannot be made or deleted.
const REPLICA_FAILURE: &str = "ReplicaFailure";

/// The status that both kinds have.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Status {
    pub(crate) replicas: i32,
    pub(crate) fully_labeled: i32,
    pub(crate) ready: i32,
    pub(crate) available: i32,
    /// Only ReplicaSets have it.
    pub(crate) terminating: Option<i32>,
    pub(crate) observed_generation: i64,
    pub(crate) conditions: Vec<ReplicaSetCondition>,
}

/// How making or deleting pods went.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It was not the time for it.
    NotTried,
    /// What was to be done is done.
    Done,
    /// The API refused.
    Failed {
        /// `FailedCreate` or `FailedDelete`.
        reason: &'static str,
        /// The API's message.
        message: String,
    },
}

/// A new status, and when it changes by time alone.
pub(super) fn status(
    old: &Status,
    spec: &Spec<'_>,
    replicas: &[Arc<CachedPod>],
    outcome: &Outcome,
    now: Timestamp,
) -> (Status, Option<Duration>) {
    let template = spec.template.and_then(|template| template.metadata.as_ref()?.labels.as_ref());
    let labels = template.into_iter().flatten().map(|(key, value)| (key.as_str(), value.as_str()));
    let fully_labeled = LabelSelector::from_set(labels);
    let mut new = Status {
        replicas: i32::try_from(replicas.len()).unwrap_or(i32::MAX),
        conditions: conditions(&old.conditions, outcome, now),
        terminating: old.terminating,
        observed_generation: old.observed_generation,
        ..Default::default()
    };
    let mut next = None;
    for pod in replicas {
        new.fully_labeled += i32::from(fully_labeled.matches(&pod.metadata.labels.as_ref()));
        match pods::availability(pod, spec.min_ready, now) {
            Availability::NotReady => {}
            Availability::Available => {
                new.ready += 1;
                new.available += 1;
            }
            Availability::In(rest) => {
                new.ready += 1;
                next = Some(next.map_or(rest, |next: Duration| next.min(rest)));
            }
        }
    }
    (new, next)
}

fn conditions(old: &[ReplicaSetCondition], outcome: &Outcome, now: Timestamp) -> Vec<ReplicaSetCondition> {
    let mut conditions = old.to_vec();
    let failing = old.iter().any(|condition| condition.type_ == REPLICA_FAILURE);
    match outcome {
        Outcome::NotTried => {}
        Outcome::Done => conditions.retain(|condition| condition.type_ != REPLICA_FAILURE),
        Outcome::Failed { .. } if failing => {}
        Outcome::Failed { reason, message } => conditions.push(ReplicaSetCondition {
            type_: REPLICA_FAILURE.to_owned(),
            status: "True".to_owned(),
            reason: Some((*reason).to_owned()),
            message: Some(message.clone()),
            last_transition_time: Some(Time(now)),
        }),
    }
    conditions
}

impl Status {
    /// A merge patch that writes it; as in Kubernetes, counts of zero are left out except `replicas`.
    pub(super) fn to_patch(&self) -> Value {
        let count = |count: i32| (count != 0).then_some(count);
        let mut status = json!({
            "replicas": self.replicas,
            "fullyLabeledReplicas": count(self.fully_labeled),
            "readyReplicas": count(self.ready),
            "availableReplicas": count(self.available),
            "observedGeneration": self.observed_generation,
            "conditions": (!self.conditions.is_empty()).then_some(&self.conditions),
        });
        if let (Some(terminating), Some(members)) = (self.terminating, status.as_object_mut()) {
            members.insert("terminatingReplicas".into(), terminating.into());
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::PodTemplateSpec;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn pod(labels: Value, ready_since: Option<&str>) -> Arc<CachedPod> {
        let status = if ready_since.is_some() { "True" } else { "False" };
        let condition = json!({"type": "Ready", "status": status, "lastTransitionTime": ready_since});
        let pod = json!({"metadata": {"labels": labels}, "status": {"conditions": [condition]}});
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn replicas_are_counted_and_the_next_to_become_available_is_waited_for() {
        let template: PodTemplateSpec =
            serde_json::from_value(json!({"metadata": {"labels": {"app": "web", "v": "1"}}})).unwrap();
        let spec = Spec {
            replicas: 4,
            min_ready: Duration::from_secs(10),
            selector: LabelSelector::everything(),
            template: Some(&template),
        };
        let full = json!({"app": "web", "v": "1", "more": "x"});
        let pods = [
            pod(full.clone(), Some("2026-01-01T00:00:00Z")),
            pod(full.clone(), Some("2026-01-01T00:00:18Z")),
            pod(json!({"app": "web"}), Some("2026-01-01T00:00:13Z")),
            pod(full, None),
        ];
        let (new, next) =
            status(&Status::default(), &spec, &pods, &Outcome::Done, at("2026-01-01T00:00:20Z"));
        assert_eq!((new.replicas, new.fully_labeled, new.ready, new.available), (4, 3, 3, 1));
        assert_eq!(next, Some(Duration::from_secs(3)));
    }

    #[test]
    fn a_failure_is_reported_once_and_removed_when_it_is_over() {
        let failed = |message: &str| Outcome::Failed { reason: "FailedCreate", message: message.to_owned() };
        let first = conditions(&[], &failed("quota"), at("2026-01-01T00:00:00Z"));
        assert_eq!(first[0].reason.as_deref(), Some("FailedCreate"));
        let later = at("2026-01-01T00:01:00Z");
        assert_eq!(conditions(&first, &failed("quota"), later), first);
        assert_eq!(conditions(&first, &Outcome::NotTried, later), first);
        assert_eq!(conditions(&first, &Outcome::Done, later), []);
    }
}
