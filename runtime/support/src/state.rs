//! The cluster's objects: the secrets that are learned from them, and their lists in the bundle.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use sampan_api::scheme;
use sampan_util::error::chain;
use serde_json::Value;

use crate::archive::{Archive, Content};
use crate::mask::Masker;
use crate::objects::{self, Messages, text};
use crate::sources::{Kind, Source, check_deadline};

/// Groups and their kinds in the order of their importance, all of version `v1` but the autoscalers.
const KINDS: [(&str, &str); 10] = [
    ("", "nodes pods events namespaces services persistentvolumes persistentvolumeclaims"),
    ("apps", "deployments replicasets statefulsets daemonsets"),
    ("batch", "jobs cronjobs"),
    ("discovery.k8s.io", "endpointslices"),
    ("networking.k8s.io", "ingresses networkpolicies"),
    ("autoscaling", "horizontalpodautoscalers"),
    ("policy", "poddisruptionbudgets"),
    ("storage.k8s.io", "storageclasses"),
    ("apiextensions.k8s.io", "customresourcedefinitions"),
    ("", "configmaps secrets serviceaccounts resourcequotas"),
];
/// The size limit of one kind's list, which is held in memory.
const MAX_LIST: u64 = 4 << 20;

fn kind(group: &str, plural: &str) -> Option<Kind> {
    let version = if group == "autoscaling" { "v2" } else { "v1" };
    let resource = &**scheme::by_gvr(group, version, plural)?;
    let path = if group.is_empty() {
        format!("/api/v1/{plural}")
    } else {
        format!("/apis/{group}/{version}/{plural}")
    };
    Some(Kind { resource, path })
}

/// Which secrets the masker knows. Objects are named by `NAMESPACE_NAME`, as the directories of logs begin.
#[derive(Debug, Default)]
pub(crate) struct SecretCoverage {
    /// Whether a list of Secrets was read to its end, and all values were learned.
    is_complete: bool,
    secrets: BTreeSet<String>,
    /// The Secrets that each pod needs.
    pods: BTreeMap<String, Vec<String>>,
}

impl SecretCoverage {
    /// Learns from all sources: the mirror may still have a value that a running pod got before its Secret changed.
    pub(crate) fn learn(sources: &[&dyn Source], masker: &mut Masker, deadline: Instant) -> Self {
        for (group, plural) in [("", "namespaces"), ("", "nodes"), ("", "services"), ("apps", "deployments")]
        {
            let Some(kind) = kind(group, plural) else { continue };
            // Without these names, more is masked.
            drop(sources.first().map(|source| {
                source.list(&kind, &mut |object| {
                    masker.learn_name(text(&object, "/metadata/name").as_bytes());
                    check_deadline(deadline)
                })
            }));
        }
        let mut coverage = Self::default();
        for plural in ["secrets", "pods", "configmaps"] {
            let Some(kind) = kind("", plural) else { continue };
            for source in sources {
                let listed = source.list(&kind, &mut |object| {
                    coverage.learn_object(plural, &object, masker);
                    check_deadline(deadline)
                });
                coverage.is_complete |= plural == "secrets" && listed.is_ok();
            }
            coverage.is_complete &= plural != "secrets" || !masker.is_overfull();
        }
        coverage
    }

    fn learn_object(&mut self, plural: &str, object: &Value, masker: &mut Masker) {
        let namespace = text(object, "/metadata/namespace");
        let name = format!("{namespace}_{}", text(object, "/metadata/name"));
        match plural {
            "secrets" => {
                objects::learn_secret(object, masker);
                self.secrets.insert(name);
            }
            "pods" => {
                let mut secrets = Vec::new();
                objects::learn_pod(object, masker, &mut secrets);
                self.pods
                    .entry(name)
                    .or_default()
                    .extend(secrets.iter().map(|secret| format!("{namespace}_{secret}")));
            }
            _ => objects::learn_config_map(object, masker),
        }
    }

    pub(crate) fn messages(&self) -> Messages {
        if self.is_complete { Messages::Masked } else { Messages::Redacted }
    }

    /// The list of problems without the messages that cannot be masked. That of a pod may quote its output.
    pub(crate) fn redact_problems(&self, problems: &[Value]) -> Value {
        let mut problems = problems.to_vec();
        for problem in &mut problems {
            let pod = format!("{}_{}", text(problem, "/object/namespace"), text(problem, "/object/name"));
            let is_safe = match text(problem, "/object/kind") {
                "Pod" => self.obstacle(&pod).is_none(),
                // The messages of a machine are sampan's own.
                kind => self.is_complete || kind == "Machine",
            };
            if !is_safe && let Some(message) = problem.get_mut("message") {
                *message = crate::mask::REDACTED.into();
            }
        }
        serde_json::json!({"items": problems})
    }

    /// Why a pod's output cannot be masked, if it cannot.
    pub(crate) fn obstacle(&self, pod: &str) -> Option<String> {
        if !self.is_complete {
            return Some(
                "the values of Secrets are unknown or too many, so they cannot be masked".to_owned(),
            );
        }
        let Some(secrets) = self.pods.get(pod) else {
            return Some("the pod is unknown, so its secrets cannot be masked".to_owned());
        };
        let missing = secrets.iter().find(|secret| !self.secrets.contains(*secret))?;
        Some(format!("the Secret {} is missing, so its values cannot be masked", missing.replace('_', "/")))
    }
}

/// Writes each kind from the first source that has it.
pub(crate) fn write(
    archive: &mut Archive,
    sources: &[&dyn Source],
    coverage: &SecretCoverage,
    deadline: Instant,
) {
    if sources.is_empty() {
        return archive.skip("state", "neither the API nor the database nor the mirror can be read");
    }
    let kinds = KINDS
        .iter()
        .flat_map(|(group, plurals)| plurals.split(' ').filter_map(move |plural| kind(group, plural)));
    for kind in kinds {
        let (name, mut failures) = (format!("state/{}.json", kind.resource.plural), Vec::new());
        let limit = MAX_LIST.min(archive.room / 4);
        for source in sources {
            let mut items = String::new();
            let listed = check_deadline(deadline).and_then(|()| {
                source.list(&kind, &mut |mut object| {
                    let pod = format!(
                        "{}_{}",
                        text(&object, "/metadata/namespace"),
                        text(&object, "/metadata/name")
                    );
                    let is_unsafe = kind.resource.plural == "pods"
                        && coverage.obstacle(&pod).is_some()
                        && objects::has_terminated_container(&object);
                    objects::redact(
                        &mut object,
                        if is_unsafe { Messages::Redacted } else { coverage.messages() },
                    );
                    let line = object.to_string();
                    if (items.len() + line.len()) as u64 > limit {
                        return Err("the rest of the list exceeds the size limit".into());
                    }
                    items.extend([line.as_str(), "\n"]);
                    check_deadline(deadline)
                })
            });
            let is_taken = listed.is_ok() || !items.is_empty();
            match listed {
                Ok(()) => failures.clear(),
                Err(error) => failures.push(format!("{}: {}", source.name(), chain(&*error))),
            }
            if is_taken {
                archive.add(&name, Content::List { source: Some(source.name()), lines: items });
                break;
            }
        }
        if !failures.is_empty() {
            archive.skip(&name, &failures.join("; "));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn all_kinds_exist() {
        for (group, plurals) in KINDS {
            plurals.split(' ').for_each(|plural| assert!(kind(group, plural).is_some(), "{plural}"));
        }
    }

    #[test]
    fn a_log_needs_all_secrets_of_its_pod() {
        let (mut coverage, mut masker) = (SecretCoverage::default(), Masker::new().unwrap());
        let spec = json!({"volumes": [{"secret": {"secretName": "s"}}, {"secret": {"secretName": "o", "optional": true}}]});
        coverage.learn_object(
            "pods",
            &json!({"metadata": {"namespace": "n", "name": "p"}, "spec": spec}),
            &mut masker,
        );
        assert!(coverage.obstacle("n_p").unwrap().contains("unknown or too many"));
        coverage.is_complete = true;
        assert!(coverage.obstacle("n_p").unwrap().contains("n/s is missing"));
        coverage.learn_object("secrets", &json!({"metadata": {"namespace": "n", "name": "s"}}), &mut masker);
        assert!(coverage.obstacle("n_p").is_none() && coverage.obstacle("n_other").is_some());
    }
}
