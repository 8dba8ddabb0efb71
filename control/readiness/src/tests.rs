//! A table for each kind.

use serde_json::{Value, json};

use crate::Readiness::{self, Ready};
use crate::object::NOT_OBSERVED;
use crate::{pod_selector, readiness, restarts};

fn waits(cause: &str) -> Readiness {
    Readiness::InProgress(cause.to_owned())
}

fn failed(cause: &str) -> Readiness {
    Readiness::Failed(cause.to_owned())
}

/// An object named `web`, of generation 2. `kind` is such as `apps/v1/Deployment`.
fn object(kind: &str, spec: Value, status: Value) -> Value {
    let (api_version, kind) = kind.rsplit_once('/').unwrap();
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "web", "generation": 2}, "spec": spec, "status": status})
}

/// A status with one condition.
fn with(kind: &str, status: &str, reason: &str) -> Value {
    json!({"conditions": [{"type": kind, "status": status, "reason": reason}]})
}

/// The status of a running pod with one container.
fn container(mut status: Value) -> Value {
    (status["name"], status["image"]) = (json!("c"), json!("a:1"));
    json!({"phase": "Running", "containerStatuses": [status]})
}

fn waiting(reason: &str, message: &str) -> Value {
    container(json!({"state": {"waiting": {"reason": reason, "message": message}}}))
}

fn exit(code: i32, reason: &str) -> Value {
    json!({"terminated": {"exitCode": code, "reason": reason}})
}

fn crashing() -> Value {
    container(json!({"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": exit(3, "Error")}))
}

const CRASH: &str = "container c exited with code 3 (Error)";

/// The pod `web-0` of a revision, with a controller such as `Job/web`.
fn pod(owner: &str, revision: &str, status: Value) -> Value {
    let (kind, name) = owner.split_once('/').unwrap();
    let labels = json!({"pod-template-hash": revision, "controller-revision-hash": revision});
    let owners = json!([{"kind": kind, "name": name, "controller": true}]);
    json!({"metadata": {"name": "web-0", "labels": labels, "ownerReferences": owners}, "status": status})
}

#[test]
fn a_pod_is_judged_by_its_condition_and_its_containers() {
    let running = json!({"running": {}});
    let pull = "container c, image a:1: ErrImagePull: not found";
    for (status, expected) in [
        (json!({}), waits("it is starting")),
        (with("Ready", "True", ""), Ready),
        (json!({"phase": "Succeeded"}), Ready),
        (json!({"phase": "Failed"}), failed("the pod has failed")),
        (
            json!({"phase": "Failed", "containerStatuses": [{"state": {"terminated": {"reason": "Unknown"}}}]}),
            failed("a restart of its node has ended it"),
        ),
        (json!({"phase": "Failed", "reason": "Evicted", "message": "disk"}), failed("Evicted: disk")),
        (
            json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "0/1 nodes"}]}),
            waits("unschedulable: 0/1 nodes"),
        ),
        (container(json!({"state": running})), waits("container c runs, but is not ready")),
        (container(json!({"state": exit(3, "Error")})), failed(CRASH)),
        (container(json!({"state": exit(255, "Unknown")})), waits("it is not ready")),
        (container(json!({"state": running, "lastState": exit(3, "Error")})), waits(CRASH)),
        (crashing(), failed(CRASH)),
        (
            json!({"phase": "Pending", "initContainerStatuses": crashing()["containerStatuses"]}),
            failed(CRASH),
        ),
        (waiting("CrashLoopBackOff", ""), failed("container c keeps exiting, and is restarted each time")),
        (waiting("ContainerCreating", ""), waits("it is not ready")),
        (waiting("ErrImagePull", "not found"), failed(pull)),
        (
            waiting("ImagePullBackOff", "Back-off pulling image \"a:1\": ErrImagePull: not found"),
            failed(pull),
        ),
        (waiting("InvalidImageName", ""), failed("container c: InvalidImageName")),
        (waiting("ImageNotSupported", "Linux"), failed("container c: ImageNotSupported: Linux")),
        (
            waiting("CreateContainerConfigError", "no secret"),
            waits("container c: CreateContainerConfigError: no secret"),
        ),
    ] {
        let pod = object("v1/Pod", json!({}), status);
        assert_eq!(readiness(&pod, &[]), expected, "{pod}");
    }
    let counts = json!([{"restartCount": 2}, {}]);
    assert_eq!(
        restarts(&json!({"status": {"initContainerStatuses": counts, "containerStatuses": counts}})),
        4
    );
}

fn deployment(spec: Value, [all, updated, available]: [i32; 3]) -> Value {
    let status = json!({"observedGeneration": 2, "replicas": all, "updatedReplicas": updated, "availableReplicas": available});
    object("apps/v1/Deployment", spec, status)
}

#[test]
fn a_deployment_needs_its_new_pods_available() {
    let (two, paused) = (json!({"replicas": 2}), json!({"replicas": 2, "paused": true}));
    for (spec, counts, expected) in [
        (&two, [2, 2, 2], Ready),
        (&json!({"replicas": 0}), [0, 0, 0], Ready),
        (&json!({}), [0, 0, 0], waits("0 of 1 pods are updated")),
        (&two, [3, 1, 3], waits("1 of 2 pods are updated")),
        (&two, [3, 2, 3], waits("the new pods have not replaced the old ones")),
        (&two, [2, 2, 1], waits("1 of 2 pods are available")),
        (&paused, [0, 0, 0], Ready),
        (&paused, [3, 1, 2], Ready),
        (&paused, [2, 0, 0], waits("0 of 2 pods are available")),
    ] {
        assert_eq!(readiness(&deployment(spec.clone(), counts), &[]), expected, "{spec} {counts:?}");
    }
    let none = "0 of 2 pods are available";
    for (status, expected) in [
        (with("ReplicaFailure", "True", "Quota"), waits(&format!("{none}: Quota"))),
        (
            with("Progressing", "False", "ProgressDeadlineExceeded"),
            failed(&format!("its progress deadline has passed: {none}")),
        ),
    ] {
        let mut object = deployment(two.clone(), [2, 2, 0]);
        object["status"]["conditions"] = status["conditions"].clone();
        assert_eq!(readiness(&object, &[]), expected, "{object}");
    }
}

#[test]
fn only_its_own_current_pods_fail_a_deployment() {
    let template = json!({"spec": {"containers": [{"name": "c", "image": "a:2"}]}});
    let new = crate::template_hash(&serde_json::from_value(template.clone()).unwrap(), None);
    let of = |revision: &str, status| pod(&format!("ReplicaSet/web-{revision}"), revision, status);
    let (good, old_remain) =
        (of(&new, with("Ready", "True", "")), "the new pods have not replaced the old ones");
    let crash = |shortfall: &str| format!("pod web-0: {CRASH}; {shortfall}");
    for (counts, pods, expected) in [
        ([1, 1, 1], vec![good.clone()], Ready),
        ([1, 1, 0], vec![of(&new, crashing())], failed(&crash("0 of 1 pods are available"))),
        ([1, 1, 1], vec![of(&new, crashing())], failed(&crash("0 of 1 pods are ready"))),
        ([2, 1, 1], vec![of(&new, crashing())], failed(&crash(old_remain))),
        ([1, 0, 0], vec![of("old", crashing())], waits(&crash("0 of 1 pods are updated"))),
        (
            [2, 1, 0],
            vec![of("old", crashing()), of(&new, json!({}))],
            waits(&format!("pod web-0: it is starting; {old_remain}")),
        ),
        ([1, 1, 1], vec![good.clone(), of(&new, json!({"phase": "Failed"}))], Ready),
        ([1, 1, 0], vec![pod("Job/web", "", crashing())], waits("0 of 1 pods are available")),
        ([1, 1, 0], vec![json!({"status": crashing()})], waits("0 of 1 pods are available")),
    ] {
        assert_eq!(
            readiness(&deployment(json!({"template": template}), counts), &pods),
            expected,
            "{counts:?} {pods:?}"
        );
    }
}

#[test]
fn other_workloads_follow_their_counts_and_strategies() {
    let (stateful, daemon) = ("apps/v1/StatefulSet", "apps/v1/DaemonSet");
    let (plain, manual) = (json!({}), json!({"updateStrategy": {"type": "OnDelete"}}));
    let partition = json!({"replicas": 2, "updateStrategy": {"rollingUpdate": {"partition": 1}}});
    let daemons = |updated, available| json!({"desiredNumberScheduled": 1, "updatedNumberScheduled": updated, "numberAvailable": available});
    for (kind, spec, mut status, expected) in [
        (stateful, &plain, json!({"updatedReplicas": 1, "readyReplicas": 1}), Ready),
        (stateful, &plain, json!({"updatedReplicas": 1}), waits("0 of 1 pods are ready")),
        (stateful, &plain, json!({"readyReplicas": 1}), waits("0 of 1 pods are updated")),
        (stateful, &manual, json!({"readyReplicas": 1}), Ready),
        (stateful, &partition, json!({"updatedReplicas": 1, "readyReplicas": 2}), Ready),
        (daemon, &plain, json!({}), Ready),
        (daemon, &plain, daemons(1, 1), Ready),
        (daemon, &plain, daemons(0, 1), waits("0 of 1 pods are updated")),
        (daemon, &plain, daemons(1, 0), waits("0 of 1 pods are available")),
        (daemon, &manual, daemons(0, 1), Ready),
        ("apps/v1/ReplicaSet", &plain, json!({"availableReplicas": 1}), Ready),
        ("apps/v1/ReplicaSet", &plain, json!({}), waits("0 of 1 pods are available")),
        ("v1/ReplicationController", &plain, json!({}), waits("0 of 1 pods are available")),
    ] {
        assert_eq!(
            readiness(&object(kind, spec.clone(), status.clone()), &[]),
            waits(NOT_OBSERVED),
            "{kind}"
        );
        status["observedGeneration"] = json!(2);
        let object = object(kind, spec.clone(), status);
        assert_eq!(readiness(&object, &[]), expected, "{object}");
    }
    for (kind, updated, is_failed) in
        [("StatefulSet", 1, true), ("StatefulSet", 0, false), ("DaemonSet", 1, true), ("DaemonSet", 0, false)]
    {
        let mut status = daemons(updated, 0);
        (status["observedGeneration"], status["updateRevision"]) = (json!(2), json!("1"));
        let pods = [pod(&format!("{kind}/web"), &updated.to_string(), crashing())];
        let verdict = readiness(&object(&format!("apps/v1/{kind}"), json!({}), status), &pods);
        assert_eq!(matches!(verdict, Readiness::Failed(_)), is_failed, "{kind}: {verdict:?}");
        assert!(verdict.cause().unwrap().contains(CRASH), "{kind}: {verdict:?}");
    }
}

#[test]
fn a_job_is_ready_when_it_is_complete_or_suspended() {
    let (plain, suspended) = (json!({}), json!({"suspend": true}));
    let invalid = "it is not complete: pod web-0: container c: InvalidImageName";
    for (spec, status, pods, expected) in [
        (&plain, with("Complete", "True", ""), Some(crashing()), Ready),
        (&suspended, json!({}), None, Ready),
        (&suspended, with("Failed", "True", "Late"), None, failed("Late")),
        (&plain, json!({}), Some(with("Ready", "True", "")), waits("it is not complete")),
        (&plain, json!({}), Some(crashing()), waits(&format!("it is not complete: pod web-0: {CRASH}"))),
        (&plain, json!({}), Some(waiting("InvalidImageName", "")), failed(invalid)),
        (&plain, with("FailureTarget", "True", "Late"), None, failed("Late")),
        (
            &plain,
            with("Failed", "True", "Limit"),
            Some(crashing()),
            failed(&format!("Limit: pod web-0: {CRASH}")),
        ),
    ] {
        let pods: Vec<_> = pods.into_iter().map(|status| pod("Job/web", "", status)).collect();
        let job = object("batch/v1/Job", spec.clone(), status);
        assert_eq!(readiness(&job, &pods), expected, "{job} {pods:?}");
    }
}

#[test]
fn each_kind_without_pods_has_its_rule() {
    let (claim, definition) =
        ("v1/PersistentVolumeClaim", "apiextensions.k8s.io/v1/CustomResourceDefinition");
    let (release, plan, custom) = ("sampan.dev/v1/Release", "sampan.dev/v1/Plan", "a.example/v1/Deployment");
    let stale = json!({"conditions": [{"type": "Ready", "status": "True", "observedGeneration": 1}]});
    for (kind, status, expected) in [
        ("v1/ConfigMap", Value::Null, Ready),
        ("v1/Service", json!({"loadBalancer": {}}), Ready),
        ("v1/Namespace", json!({"phase": "Active"}), Ready),
        ("batch/v1/CronJob", json!({"active": [{}]}), Ready),
        ("networking.k8s.io/v1/Ingress", json!({}), Ready),
        (claim, json!({"phase": "Bound"}), Ready),
        (claim, json!({"phase": "Pending"}), Ready),
        (claim, json!({"phase": "Lost"}), failed("its volume is lost")),
        ("v1/PersistentVolume", json!({"phase": "Available"}), Ready),
        ("v1/PersistentVolume", json!({"phase": "Failed", "message": "gone"}), failed("gone")),
        ("v1/Node", with("Ready", "True", ""), Ready),
        ("v1/Node", with("Ready", "Unknown", "NodeStatusUnknown"), waits("NodeStatusUnknown")),
        ("v1/Node", json!({}), waits("it has not reported yet")),
        (definition, with("Established", "True", ""), Ready),
        (definition, json!({}), waits("it is not established")),
        (definition, with("NamesAccepted", "False", "KindConflict"), failed("KindConflict")),
        (release, Value::Null, waits(NOT_OBSERVED)),
        (release, with("Ready", "True", "Ready"), Ready),
        (release, with("Ready", "False", "Applying"), waits("Applying")),
        (release, with("Ready", "False", "NotReady"), failed("NotReady")),
        (release, with("Ready", "False", "RolledBack"), failed("RolledBack")),
        (plan, with("Complete", "True", ""), Ready),
        (plan, with("Failed", "True", ""), failed("it has failed")),
        (plan, json!({"message": "a is offline"}), waits("a is offline")),
        (plan, json!({"observedGeneration": 1}), waits(NOT_OBSERVED)),
        (custom, Value::Null, Ready),
        (custom, json!({"observedGeneration": 2}), Ready),
        (custom, json!({"observedGeneration": 1}), waits(NOT_OBSERVED)),
        (custom, stale, waits(NOT_OBSERVED)),
        (custom, with("Ready", "True", ""), Ready),
        (custom, with("Ready", "False", "NoQuorum"), waits("NoQuorum")),
        (custom, with("Reconciling", "True", "Scaling"), waits("Scaling")),
        (custom, with("Reconciling", "False", ""), Ready),
        (custom, with("Stalled", "True", "Invalid"), failed("Invalid")),
    ] {
        let mut object = object(kind, json!({}), status);
        assert_eq!(readiness(&object, &[]), expected, "{object}");
        object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        assert_eq!(readiness(&object, &[]), waits("it is being deleted"), "{object}");
    }
    let mut selected = object(claim, json!({}), json!({"phase": "Pending"}));
    selected["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "a"});
    assert_eq!(readiness(&selected, &[]), waits("its volume is being provisioned"));
}

#[test]
fn a_complete_job_stays_ready_while_it_deletes_itself() {
    let ttl = json!({"ttlSecondsAfterFinished": 0});
    for (spec, condition, expected) in [
        (&ttl, "Complete", Ready),
        (&ttl, "Failed", waits("it is being deleted")),
        (&json!({}), "Complete", waits("it is being deleted")),
    ] {
        let mut job = object("batch/v1/Job", spec.clone(), with(condition, "True", ""));
        job["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        assert_eq!(readiness(&job, &[]), expected, "{job}");
    }
}

#[test]
fn only_workloads_and_jobs_select_pods() {
    let expression = json!({"matchExpressions": [{"key": "a", "operator": "In", "values": ["b"]}]});
    for (kind, selector, expected) in [
        ("apps/v1/Deployment", json!({"matchLabels": {"a": "b"}}), Some("a=b")),
        ("batch/v1/Job", expression, Some("a in (b)")),
        ("v1/ReplicationController", json!({"a": "b"}), Some("a=b")),
        ("apps/v1/DaemonSet", Value::Null, None),
        ("v1/Service", json!({"a": "b"}), None),
        ("a.example/v1/Deployment", json!({"matchLabels": {"a": "b"}}), None),
    ] {
        let object = object(kind, json!({"selector": selector}), json!({}));
        assert_eq!(pod_selector(&object).as_deref(), expected, "{object}");
    }
}

#[test]
fn only_a_problem_with_its_settings_keeps_a_pod_from_being_ready() {
    let status = |is_ready: &str, marker: &str| {
        let mut status = container(json!({"state": {"running": {}}, "ready": is_ready == "True"}));
        status["conditions"] = json!([
            {"type": "Ready", "status": is_ready},
            {"type": "sampan.dev/Problem", "status": "True", "reason": "Why", "message": "what"},
            {"type": format!("sampan.dev/{marker}"), "status": "True"},
        ]);
        status
    };
    for (status, expected, is_waiting) in [
        (status("True", "None"), Ready, false),
        (status("True", "InvalidSettings"), failed("Why: what"), false),
        (status("False", "InvalidSettings"), failed("Why: what"), false),
        (status("False", "None"), waits("container c runs, but is not ready: Why: what"), false),
        (status("False", "WaitingForPeer"), waits("container c runs, but is not ready: Why: what"), true),
    ] {
        let pod = object("v1/Pod", json!({}), status);
        assert_eq!(readiness(&pod, &[]), expected);
        assert_eq!(crate::waits_for_peer(&pod, std::slice::from_ref(&pod)), is_waiting, "{pod}");
    }

    // Of a rollout's pods the new ones decide.
    let set = object("apps/v1/StatefulSet", json!({}), json!({"updateRevision": "new"}));
    let of = |revision, status| pod("StatefulSet/web", revision, status);
    let waiting = || status("False", "WaitingForPeer");
    assert!(crate::waits_for_peer(&set, &[of("new", waiting()), of("old", crashing())]));
    assert!(!crate::waits_for_peer(&set, &[of("new", crashing()), of("old", waiting())]));
    assert!(!crate::waits_for_peer(&set, &[]));
}
