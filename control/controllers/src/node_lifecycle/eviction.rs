//! When a pod leaves a node because of the node's taints. Pure.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Taint, Toleration};
use sampan_client::CachedPod;
use sampan_scheduler::plugins::tolerates_taint;

/// How long after a taint was set a pod stays on the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stay {
    /// As long as it likes.
    Always,
    /// So long.
    For(Duration),
}

/// How long a pod tolerates a taint.
pub fn stay(pod: &CachedPod, taint: &Taint) -> Stay {
    let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
    match tolerations.iter().find(|toleration| tolerates_taint(toleration, taint)) {
        None => Stay::For(Duration::ZERO),
        Some(Toleration { toleration_seconds: None, .. }) => Stay::Always,
        Some(Toleration { toleration_seconds: Some(seconds), .. }) => {
            Stay::For(Duration::from_secs(u64::try_from(*seconds).unwrap_or(0)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_pod_stays_as_long_as_it_tolerates() {
        let taint: Taint =
            serde_json::from_value(json!({"key": "k", "value": "v", "effect": "NoExecute"})).unwrap();
        let seconds = |n| Stay::For(Duration::from_secs(n));
        for (tolerations, expected) in [
            (json!([]), seconds(0)),
            (json!([{"operator": "Exists"}]), Stay::Always),
            (
                json!([{"key": "k", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}]),
                seconds(300),
            ),
            (json!([{"key": "k", "value": "v", "tolerationSeconds": -1}]), seconds(0)),
            (json!([{"key": "k", "value": "other"}]), seconds(0)),
            (json!([{"key": "k", "operator": "Exists", "effect": "NoSchedule"}]), seconds(0)),
        ] {
            let pod: Value = json!({"metadata": {}, "spec": {"containers": [], "tolerations": tolerations}});
            assert_eq!(stay(&serde_json::from_value(pod).unwrap(), &taint), expected, "{tolerations}");
        }
    }
}
