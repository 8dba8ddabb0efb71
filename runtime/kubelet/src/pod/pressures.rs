//! The node's pressure conditions, and which pods it admits despite them.

use k8s_openapi::api::core::v1::Pod;

use crate::pod::{resources, spec};

/// The resources that the node is short of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pressures {
    /// Memory.
    pub memory: bool,
    /// Disk space or inodes.
    pub disk: bool,
    /// Process ids.
    pub pids: bool,
}

impl Pressures {
    /// Why a new pod is not admitted; `None`: it is. Critical pods always are, and memory pressure keeps out
    /// only pods without memory requests or limits (`BestEffort`).
    pub fn refusal(self, pod: &Pod) -> Option<String> {
        let all = [(self.disk, "DiskPressure"), (self.memory, "MemoryPressure"), (self.pids, "PIDPressure")];
        let held: Vec<&str> = all.iter().filter(|(holds, _)| *holds).map(|(_, name)| *name).collect();
        let critical = spec::is_static(pod) || spec::is_critical(pod);
        let only_memory = self.memory && held.len() == 1;
        let bearable = only_memory && (resources::qos_class(pod) != "BestEffort" || tolerates(pod));
        (!held.is_empty() && !critical && !bearable)
            .then(|| format!("The node had condition: [{}]. ", held.join(" ")))
    }
}

/// Whether a pod tolerates the taint of nodes under memory pressure.
fn tolerates(pod: &Pod) -> bool {
    let tolerations = spec::spec(pod).and_then(|spec| spec.tolerations.as_ref());
    tolerations.into_iter().flatten().any(|toleration| {
        let fits = |value: &Option<String>, wanted: &str| {
            value.as_deref().is_none_or(|value| value.is_empty() || value == wanted)
        };
        fits(&toleration.key, "node.kubernetes.io/memory-pressure") && fits(&toleration.effect, "NoSchedule")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_node_under_pressure_admits_pods_that_do_not_add_to_it() {
        let memory = Pressures { memory: true, ..Default::default() };
        let both = Pressures { disk: true, ..memory };
        let plain = json!({ "containers": [{ "name": "a" }] });
        let sized =
            json!({ "containers": [{ "name": "a", "resources": { "requests": { "memory": "1Mi" } } }] });
        let critical = json!({ "priority": 2_000_000_000, "containers": [{ "name": "a" }] });
        let tolerant = json!({ "containers": [{ "name": "a" }], "tolerations": [
            { "key": "node.kubernetes.io/memory-pressure", "operator": "Exists" }
        ] });
        let refused = |pressures: Pressures, spec: &Value| {
            let pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
            pressures.refusal(&pod).unwrap_or_default()
        };
        for (pressures, spec, message) in [
            (Pressures::default(), &plain, ""),
            (memory, &plain, "The node had condition: [MemoryPressure]. "),
            (memory, &sized, ""),
            (memory, &tolerant, ""),
            (both, &sized, "The node had condition: [DiskPressure MemoryPressure]. "),
            (both, &critical, ""),
        ] {
            assert_eq!(refused(pressures, spec), message, "{pressures:?} {spec}");
        }
    }
}
