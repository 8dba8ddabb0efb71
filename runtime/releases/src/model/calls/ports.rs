//! Which ports a node guards, and by which of its pods it may judge them. Pure.
//!
//! The leader calls a port dead if no pod of the site serves it. A node sees only its own pods, so it judges a port only if
//! these stand for all the others. If they do not, the verdict waits for the leader.

use sampan_agent::stand_in::{ObjectName, WorkloadState};
use sampan_readiness::service::{self, PortCheck};
use sampan_readiness::{PartState, pod_readiness};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::model::workloads::text;

/// What the calls name an object by.
pub(crate) fn name_of(object: &Value) -> ObjectName {
    ObjectName { kind: text(object, "/kind").to_owned(), name: text(object, "/metadata/name").to_owned() }
}

/// The result where a node's pods do not tell whether a port works.
const NO_VERDICT: PortCheck = PortCheck::Decided(PartState::Absent);

/// A port that has worked before an update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GuardedPort {
    /// The new version's Service, with only that port.
    #[serde(flatten)]
    service: Value,
    /// The new version's objects whose pods the Service selects.
    #[serde(default)]
    backends: Vec<ObjectName>,
}

/// Whether a Service selects a pod, or the pods of a template.
fn selects(service: &Value, pod: &Value) -> bool {
    let label = |key: &str| pod.pointer("/metadata/labels")?.get(key)?.as_str();
    service::selector(service).is_some_and(|selector| selector.matches_by(label))
}

/// The pod, or the template of the pods, that an object keeps running.
fn lasting_pod(object: &Value) -> Option<&Value> {
    match text(object, "/kind") {
        "Pod" => Some(object),
        // Charts give a Job the labels of their application, though its pods serve nothing.
        "Job" => None,
        _ if object.pointer("/spec/replicas") == Some(&json!(0)) => None,
        _ => object.pointer("/spec/template"),
    }
}

/// Whether a node's pods of a workload tell what its pods on other nodes do. Those of a StatefulSet may have different roles.
fn is_representative(workload: &WorkloadState) -> bool {
    workload.name.kind != "StatefulSet" || !workload.has_other_nodes
}

impl GuardedPort {
    /// A port of one of a version's `objects`.
    pub(crate) fn new(service: &Value, port: &Value, objects: &[Value]) -> Self {
        let is_backend = |object: &&Value| lasting_pod(object).is_some_and(|pod| selects(service, pod));
        let backends = objects.iter().filter(is_backend).map(name_of).collect();
        let metadata = json!({"name": text(service, "/metadata/name")});
        let spec = json!({"selector": service.pointer("/spec/selector"), "ports": [port]});
        Self { service: json!({"metadata": metadata, "spec": spec}), backends }
    }

    pub(crate) fn service_name(&self) -> &str {
        text(&self.service, "/metadata/name")
    }

    /// Judges the port by the node's workloads.
    pub(crate) fn examine(&self, workloads: &[WorkloadState]) -> PortCheck {
        let mut pods = Vec::new();
        let mut represented = Vec::new();
        for workload in workloads {
            for pod in &workload.pods {
                // A pod that waits for its turn has the ports of the previous version.
                let is_updated = workload.updated_pods.contains(text(pod, "/metadata/name"));
                if !is_updated || !selects(&self.service, pod) {
                    continue;
                }
                if !is_representative(workload) {
                    return NO_VERDICT;
                }
                if pod_readiness(pod).is_ready() {
                    represented.push(&workload.name);
                }
                pods.push(pod.clone());
            }
        }
        let can_judge = !pods.is_empty() && self.backends.iter().all(|name| represented.contains(&name));
        match service::ports(&self.service).first() {
            Some(port) if can_judge => service::examine(&self.service, port, &pods, &[], &[]),
            _ => NO_VERDICT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(kind: &str, name: &str) -> Value {
        let labels = json!({"app": "shop"});
        let spec = json!({"template": {"metadata": {"labels": labels}}});
        json!({"kind": kind, "metadata": {"name": name, "labels": labels}, "spec": spec})
    }

    /// The port of a Service that selects these objects, and whose target is named `http`.
    fn guarded(objects: &[Value]) -> GuardedPort {
        let service = json!({"metadata": {"name": "shop"}, "spec": {"selector": {"app": "shop"}}});
        GuardedPort::new(&service, &json!({"port": 80, "targetPort": "http"}), objects)
    }

    /// A workload with a ready pod for each name of a port. The pods are named after their ports, and `old` is outdated.
    fn workload(object: &Value, ports: &[&str]) -> WorkloadState {
        let pod = |name: &&str| {
            let metadata = json!({"name": name, "labels": {"app": "shop"}});
            let spec = json!({"containers": [{"ports": [{"name": name, "containerPort": 8080}]}]});
            let conditions = json!([{"type": "Ready", "status": "True"}]);
            let status = json!({"phase": "Running", "podIP": "10.42.0.2", "conditions": conditions});
            json!({"metadata": metadata, "spec": spec, "status": status})
        };
        WorkloadState {
            name: name_of(object),
            shortfall: None,
            waits_for_peer: false,
            is_supplied: true,
            has_other_nodes: true,
            pods: ports.iter().map(pod).collect(),
            updated_pods: ports.iter().filter(|name| **name != "old").map(ToString::to_string).collect(),
        }
    }

    fn is_dead(check: &PortCheck) -> bool {
        matches!(check, PortCheck::Decided(PartState::Broken(_)))
    }

    #[test]
    fn a_port_is_judged_by_the_pods_of_the_new_version() {
        let web = object("Deployment", "web");
        let port = guarded(std::slice::from_ref(&web));
        let probe = PortCheck::Probe(vec!["10.42.0.2:8080".parse().unwrap()]);
        assert_eq!(port.examine(&[workload(&web, &["old", "http"])]), probe);
        assert!(is_dead(&port.examine(&[workload(&web, &["old", "misspelt"])])));
        assert_eq!(port.examine(&[workload(&web, &["old"])]), NO_VERDICT);
        assert_eq!(port.examine(&[]), NO_VERDICT);
    }

    #[test]
    fn a_node_does_not_judge_a_port_that_a_pod_elsewhere_may_serve() {
        let worker = object("Deployment", "worker");
        let here = workload(&worker, &["metrics"]);
        for kind in ["Deployment", "DaemonSet", "Pod"] {
            let port = guarded(&[worker.clone(), object(kind, "web")]);
            assert_eq!(port.examine(std::slice::from_ref(&here)), NO_VERDICT, "{kind}");
        }

        let web = object("Deployment", "web");
        let port = guarded(&[worker, web.clone()]);
        let mut starting = workload(&web, &["http"]);
        starting.pods[0]["status"]["conditions"][0]["status"] = json!("False");
        assert_eq!(port.examine(&[here.clone(), starting]), NO_VERDICT);
        assert!(is_dead(&port.examine(&[here, workload(&web, &["misspelt"])])));
    }

    #[test]
    fn a_stateful_set_is_judged_only_by_a_node_that_has_all_its_pods() {
        let database = object("StatefulSet", "database");
        let port = guarded(std::slice::from_ref(&database));
        let mut here = workload(&database, &["replica"]);
        assert_eq!(port.examine(std::slice::from_ref(&here)), NO_VERDICT);
        // An operator may have made it, so that the version's objects do not name it.
        assert_eq!(guarded(&[]).examine(std::slice::from_ref(&here)), NO_VERDICT);
        here.has_other_nodes = false;
        assert!(is_dead(&port.examine(&[here])));
    }

    #[test]
    fn objects_without_lasting_pods_behind_the_service_do_not_keep_a_node_from_judging() {
        let web = object("Deployment", "web");
        let mut stopped = object("Deployment", "stopped");
        stopped["spec"]["replicas"] = json!(0);
        let mut other = object("Deployment", "other");
        other["spec"]["template"]["metadata"]["labels"]["app"] = json!("other");
        let port = guarded(&[web.clone(), object("Job", "migrate"), stopped, other]);
        assert!(is_dead(&port.examine(&[workload(&web, &["misspelt"])])));
    }

    #[test]
    fn a_port_is_sent_and_stored_as_a_service_whose_backends_are_optional() {
        let web = object("Deployment", "web");
        let port = guarded(std::slice::from_ref(&web));
        let mut stored = json!(port);
        assert_eq!(serde_json::from_value::<GuardedPort>(stored.clone()).unwrap(), port);
        assert_eq!(stored["spec"]["ports"][0]["targetPort"], "http");
        stored.as_object_mut().unwrap().remove("backends").unwrap();
        let port: GuardedPort = serde_json::from_value(stored).unwrap();
        assert!(is_dead(&port.examine(&[workload(&web, &["misspelt"])])));
    }
}
