//! The fields of a pod that are accepted and have no effect here: the one list, apart from [`crate::newer_fields`].
//!
//! Such a field is valid API, so it is accepted; the response names it in a `Warning` header. A change that implements
//! a field removes its row.

use sampan_api::field::FieldPath;
use serde_json::Value;

use super::validation::each_container;
use crate::persistent_volume_claim::{NO_DATA_SOURCE, NO_DRIVER};
use crate::validation::resources::is_huge_pages;
use crate::validation::view::{is_set, list, map, member, non_zero, opt_text, part, text, walk};
use crate::validation::volumes::source_names;

const NO_EFFECT: &str = "has no effect for WebAssembly containers";
const FEW_MEDIA: &str = "WebAssembly containers can use only Memory and the default";

/// Whether a warning of this list holds for WebAssembly containers alone.
pub fn is_for_webassembly(warning: &str) -> bool {
    [NO_EFFECT, FEW_MEDIA].iter().any(|cause| warning.ends_with(cause))
}

/// When a field counts as used.
#[derive(Clone, Copy)]
enum UsageCondition {
    /// It is there.
    Present,
    /// It is there and not empty.
    Filled,
    /// It is true.
    True,
    /// It is false.
    False,
    /// It is there with another value than this one.
    OtherThan(&'static str),
}

impl UsageCondition {
    fn holds(self, at: &Value, field: &str) -> bool {
        match self {
            Self::Present => part(at, field).is_some(),
            Self::Filled => non_zero(at, field).is_some(),
            Self::True => is_set(at, field),
            Self::False => at.get(field) == Some(&Value::Bool(false)),
            Self::OtherThan(usual) => {
                opt_text(at, field).is_some_and(|value| !value.is_empty() && value != usual)
            }
        }
    }
}

/// The relative path of a field, when it counts as used, and the warning.
struct Row(&'static [&'static str], UsageCondition, &'static str);

/// Fields of a pod's spec.
const POD: &[Row] = &[
    Row(&["hostPID"], UsageCondition::True, NO_EFFECT),
    Row(&["hostIPC"], UsageCondition::True, NO_EFFECT),
    Row(&["hostUsers"], UsageCondition::False, NO_EFFECT),
    Row(&["shareProcessNamespace"], UsageCondition::True, NO_EFFECT),
    Row(
        &["resourceClaims"],
        UsageCondition::Filled,
        "no device driver (DRA) runs in this cluster: the pod stays pending",
    ),
    Row(&["workloadRef"], UsageCondition::Present, "workload references are not supported"),
    Row(
        &["os", "name"],
        UsageCondition::OtherThan("linux"),
        "no node of this cluster runs that operating system",
    ),
    Row(&["securityContext", "fsGroupChangePolicy"], UsageCondition::Present, NO_EFFECT),
    Row(&["securityContext", "supplementalGroupsPolicy"], UsageCondition::Present, NO_EFFECT),
    Row(&["securityContext", "seLinuxOptions"], UsageCondition::Present, NO_EFFECT),
    Row(&["securityContext", "seLinuxChangePolicy"], UsageCondition::Present, NO_EFFECT),
    Row(&["securityContext", "seccompProfile"], UsageCondition::Present, NO_EFFECT),
    Row(&["securityContext", "appArmorProfile"], UsageCondition::Present, NO_EFFECT),
    Row(&["securityContext", "sysctls"], UsageCondition::Filled, NO_EFFECT),
    Row(&["securityContext", "windowsOptions"], UsageCondition::Present, NO_EFFECT),
];

/// Fields of a container of any sort.
///
/// What only takes away (`runAsNonRoot`, `allowPrivilegeEscalation: false`, `capabilities.drop`) is
/// not here: a guest has none of it to begin with.
const CONTAINER: &[Row] = &[
    Row(&["lifecycle", "stopSignal"], UsageCondition::Filled, NO_EFFECT),
    Row(&["volumeDevices"], UsageCondition::Filled, NO_EFFECT),
    Row(&["targetContainerName"], UsageCondition::Filled, NO_EFFECT),
    Row(
        &["resources", "claims"],
        UsageCondition::Filled,
        "no device driver (DRA) runs in this cluster: the pod stays pending",
    ),
    Row(&["securityContext", "privileged"], UsageCondition::True, NO_EFFECT),
    Row(&["securityContext", "allowPrivilegeEscalation"], UsageCondition::True, NO_EFFECT),
    Row(&["securityContext", "capabilities", "add"], UsageCondition::Filled, NO_EFFECT),
    Row(&["securityContext", "procMount"], UsageCondition::OtherThan("Default"), NO_EFFECT),
    Row(&["securityContext", "seLinuxOptions"], UsageCondition::Present, NO_EFFECT),
    Row(&["securityContext", "seccompProfile"], UsageCondition::Present, NO_EFFECT),
    Row(&["securityContext", "appArmorProfile"], UsageCondition::Present, NO_EFFECT),
    Row(&["securityContext", "windowsOptions"], UsageCondition::Present, NO_EFFECT),
];

/// Fields of a mount.
const MOUNT: &[Row] = &[
    Row(&["mountPropagation"], UsageCondition::OtherThan("None"), NO_EFFECT),
    Row(&["recursiveReadOnly"], UsageCondition::OtherThan("Disabled"), NO_EFFECT),
];

/// Fields of a container's restart rule.
const RESTART_RULE: &[Row] = &[Row(
    &["action"],
    UsageCondition::OtherThan("Restart"),
    "only Restart is supported: this rule has no effect",
)];

/// Fields of a volume whose source is mounted.
const VOLUME: &[Row] = &[
    Row(&["emptyDir", "medium"], UsageCondition::OtherThan("Memory"), FEW_MEDIA),
    Row(&["ephemeral", "volumeClaimTemplate", "spec", "dataSource"], UsageCondition::Present, NO_DATA_SOURCE),
    Row(
        &["ephemeral", "volumeClaimTemplate", "spec", "dataSourceRef"],
        UsageCondition::Present,
        NO_DATA_SOURCE,
    ),
    Row(
        &["ephemeral", "volumeClaimTemplate", "spec", "volumeAttributesClassName"],
        UsageCondition::Filled,
        NO_DRIVER,
    ),
];

/// Sources of volumes that are mounted; the others are not, and a pod with one does not start.
const MOUNTED: &[&str] = &[
    "emptyDir",
    "hostPath",
    "configMap",
    "secret",
    "downwardAPI",
    "projected",
    "persistentVolumeClaim",
    "ephemeral",
    "image",
];

/// Sources in a projected volume that are not mounted.
const NOT_PROJECTED: &[&str] = &["clusterTrustBundle", "podCertificate"];

const NOT_MOUNTED: &str = "volumes of this type are not supported";

/// Warnings about a pod's fields without effect.
pub(crate) fn of_pod(pod: &Value) -> Vec<String> {
    of_spec(member(pod, "spec"), &FieldPath::new("spec"))
}

/// Warnings about the fields without effect in the spec of a pod or a template.
pub(crate) fn of_spec(spec: &Value, path: &FieldPath) -> Vec<String> {
    let mut out = Vec::new();
    rows(POD, spec, path, &mut out);
    for (i, volume) in list(spec, "volumes").iter().enumerate() {
        volume_source(volume, &path.child("volumes").index(i), &mut out);
    }
    for (i, option) in list(member(spec, "dnsConfig"), "options").iter().enumerate() {
        // The other options are for resolvers that query over the network.
        if text(option, "name") != "ndots" {
            out.push(format!("{}: {NO_EFFECT}", path.child("dnsConfig").child("options").index(i)));
        }
    }
    each_container(spec, path, |container, path| {
        rows(CONTAINER, container, path, &mut out);
        for (i, mount) in list(container, "volumeMounts").iter().enumerate() {
            rows(MOUNT, mount, &path.child("volumeMounts").index(i), &mut out);
        }
        for (i, rule) in list(container, "restartPolicyRules").iter().enumerate() {
            rows(RESTART_RULE, rule, &path.child("restartPolicyRules").index(i), &mut out);
        }
        resources(container, &path.child("resources"), &mut out);
    });
    out
}

fn rows(rows: &[Row], at: &Value, path: &FieldPath, out: &mut Vec<String>) {
    for Row(names, when, text) in rows {
        let Some((field, way)) = names.split_last() else { continue };
        if when.holds(walk(at, way), field) {
            let path = names.iter().fold(path.clone(), |path, name| path.child(name));
            out.push(format!("{path}: {text}"));
        }
    }
}

fn volume_source(volume: &Value, path: &FieldPath, out: &mut Vec<String>) {
    for source in source_names().filter(|source| part(volume, source).is_some() && !MOUNTED.contains(source))
    {
        out.push(format!("{}: {NOT_MOUNTED}", path.child(source)));
    }
    rows(VOLUME, volume, path, out);
    for (i, source) in list(member(volume, "projected"), "sources").iter().enumerate() {
        for kind in NOT_PROJECTED.iter().filter(|kind| part(source, kind).is_some()) {
            let path = path.child("projected").child("sources").index(i).child(kind);
            out.push(format!("{path}: {NOT_MOUNTED}"));
        }
    }
}

/// Huge pages, which only Linux containers can map.
fn resources(container: &Value, path: &FieldPath, out: &mut Vec<String>) {
    for list in ["limits", "requests"] {
        for name in map(member(container, "resources"), list).keys() {
            if is_huge_pages(name) {
                out.push(format!("{}: {NO_EFFECT}", path.child(list).key(name)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn found(spec: &Value) -> Vec<String> {
        of_spec(spec, &FieldPath::new("spec"))
    }

    #[test]
    fn an_ordinary_pod_is_not_warned_about() {
        let spec = json!({
            "restartPolicy": "Always", "dnsPolicy": "ClusterFirst", "schedulerName": "default-scheduler",
            "subdomain": "s", "dnsConfig": {"searches": ["a"], "options": [{"name": "ndots", "value": "2"}]},
            "preemptionPolicy": "PreemptLowerPriority", "enableServiceLinks": true, "serviceAccountName": "default",
            "securityContext": {"runAsNonRoot": true},
            "hostNetwork": true, "hostAliases": [{"ip": "1.1.1.1"}], "hostname": "h", "hostnameOverride": "o",
            "affinity": {"nodeAffinity": {}}, "nodeSelector": {"a": "b"}, "priority": 0,
            "tolerations": [
                {"operator": "Exists"},
                {"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300},
            ],
            "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "projected": {"sources": [{"secret": {}}]}}],
            "initContainers": [{"name": "i", "restartPolicy": "Always"}],
            "containers": [{
                "livenessProbe": {"httpGet": {"port": 80}}, "readinessProbe": {"tcpSocket": {"port": 80}},
                "startupProbe": {"grpc": {"port": 80}},
                "name": "c", "restartPolicy": "Never", "restartPolicyRules": [{"action": "Restart"}],
                "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File",
                "resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"ephemeral-storage": "1Gi"}},
                "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
                    "readOnlyRootFilesystem": true, "privileged": false},
                "ports": [{"containerPort": 80, "hostPort": 80, "hostIP": "0.0.0.0", "protocol": "TCP"}],
                "volumeMounts": [{"name": "a", "mountPath": "/a", "readOnly": true, "subPath": "b"}],
            }],
        });
        assert_eq!(found(&spec), [""; 0]);
    }

    #[test]
    fn what_does_not_act_is_named() {
        for (spec, expected) in [
            (json!({"hostPID": true}), "spec.hostPID: has no effect for WebAssembly containers"),
            (json!({"hostUsers": false}), "spec.hostUsers: has no effect for WebAssembly containers"),
            (
                json!({"dnsConfig": {"options": [{"name": "ndots"}, {"name": "rotate"}]}}),
                "spec.dnsConfig.options[1]: has no effect for WebAssembly containers",
            ),
            (
                json!({"initContainers": [{"securityContext": {"privileged": true}}]}),
                "spec.initContainers[0].securityContext.privileged: has no effect for WebAssembly containers",
            ),
            (
                json!({"containers": [{"securityContext": {"capabilities": {"add": ["NET_ADMIN"]}}}]}),
                "spec.containers[0].securityContext.capabilities.add: has no effect for WebAssembly containers",
            ),
            (
                json!({"containers": [{"resources": {"limits": {"nvidia.com/gpu": "1", "hugepages-2Mi": "2Mi"}}}]}),
                "spec.containers[0].resources.limits[hugepages-2Mi]: has no effect for WebAssembly containers",
            ),
            (
                json!({"containers": [{"volumeDevices": [{"name": "v"}]}]}),
                "spec.containers[0].volumeDevices: has no effect for WebAssembly containers",
            ),
            (
                json!({"containers": [{"volumeMounts": [{"mountPropagation": "HostToContainer"}]}]}),
                "spec.containers[0].volumeMounts[0].mountPropagation: has no effect for WebAssembly containers",
            ),
            (
                json!({"containers": [{"restartPolicyRules": [{"action": "RestartAllContainers"}]}]}),
                "spec.containers[0].restartPolicyRules[0].action: only Restart is supported: this rule has no effect",
            ),
            (
                json!({"volumes": [{"nfs": {}}]}),
                "spec.volumes[0].nfs: volumes of this type are not supported",
            ),
            (
                json!({"volumes": [{"projected": {"sources": [{"clusterTrustBundle": {}}]}}]}),
                "spec.volumes[0].projected.sources[0].clusterTrustBundle: volumes of this type are not supported",
            ),
            (
                json!({"volumes": [{"emptyDir": {"medium": "Memory"}}, {"emptyDir": {"medium": "HugePages"}}]}),
                "spec.volumes[1].emptyDir.medium: WebAssembly containers can use only Memory and the default",
            ),
        ] {
            assert_eq!(found(&spec), [expected], "{spec}");
        }
    }

    #[test]
    fn every_source_that_is_not_mounted_is_named() {
        for source in source_names() {
            let warnings = found(&json!({"volumes": [{(source): {}}]}));
            assert_eq!(warnings.is_empty(), MOUNTED.contains(&source), "{source}");
            assert!(
                warnings.iter().all(|warning| warning.starts_with(&format!("spec.volumes[0].{source}: ")))
            );
        }
    }
}
