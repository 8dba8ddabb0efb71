//! Whether the pods of a new bundle fit the memory of the project's devices, by what they request. Pure.

use sampan_api::quantity::Quantity;
use sampan_manifests::Manifest;
use serde_json::Value;

/// Why an application does not fit one device. The sizes are in MiB.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Misfit {
    #[error("a pod of {workload} requests {needed} MiB of memory, and a device has {available} MiB for pods")]
    Pod { workload: String, needed: u64, available: u64 },
    #[error(
        "the application does not fit one device: its pods request {needed} MiB of memory with the largest Job, and a device \
         has {available} MiB for pods; lower their requests or replicas"
    )]
    Sum { needed: u64, available: u64 },
}

/// `available` is in bytes.
pub(super) fn check(manifests: &[Manifest], available: u64) -> Result<(), Misfit> {
    let mut running = 0_u64;
    let mut largest_job = 0;
    for manifest in manifests {
        let (pointer, is_job) = match manifest.kind() {
            "Pod" => ("/spec", false),
            "Deployment" | "StatefulSet" | "ReplicaSet" | "DaemonSet" => ("/spec/template/spec", false),
            "Job" => ("/spec/template/spec", true),
            "CronJob" => ("/spec/jobTemplate/spec/template/spec", true),
            _ => continue,
        };
        let request = manifest.object.pointer(pointer).map_or(0, pod_request);
        if request > available {
            let workload = manifest.location.what.clone();
            return Err(Misfit::Pod { workload, needed: request >> 20, available: available >> 20 });
        }
        if is_job {
            largest_job = largest_job.max(request);
        } else {
            let replicas = manifest.object.pointer("/spec/replicas").and_then(amount).unwrap_or(1);
            running = running.saturating_add(request.saturating_mul(replicas));
        }
    }
    let needed = running.saturating_add(largest_job);
    if needed > available {
        Err(Misfit::Sum { needed: needed >> 20, available: available >> 20 })
    } else {
        Ok(())
    }
}

/// A container without a request gets its limit. Init containers run one after the other, before the others.
fn pod_request(spec: &Value) -> u64 {
    let requests = |list: &str| {
        let containers = spec.get(list).and_then(Value::as_array).into_iter().flatten();
        containers.filter_map(|container| {
            let [request, limit] =
                ["/resources/requests/memory", "/resources/limits/memory"].map(|at| container.pointer(at));
            amount(request.or(limit)?)
        })
    };
    requests("containers").fold(0, u64::saturating_add).max(requests("initContainers").max().unwrap_or(0))
}

/// A number or a quantity, which may be the default of a variable.
fn amount(value: &Value) -> Option<u64> {
    let text = value.as_str().map_or_else(|| Some(value.to_string()), sampan_bundle::expand)?;
    Quantity::parse(&text).ok()?.value().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_and_the_largest_job_must_fit_together() {
        let workload = |kind: &str, replicas: &str, resources: &str| {
            let pod = format!("{{spec: {{containers: [{{name: c, resources: {{{resources}}}}}]}}}}");
            format!(
                "{{apiVersion: apps/v1, kind: {kind}, metadata: {{name: a}}, spec: {{{replicas} template: {pod}}}}}\n---\n"
            )
        };
        let text = [
            workload("Deployment", "replicas: '${N:=2}',", "requests: {memory: 16Mi}, limits: {memory: 1Gi}"),
            workload("Job", "", "limits: {memory: 20Mi}"),
            workload("Job", "", "limits: {memory: 8Mi}"),
        ];
        let manifests = sampan_manifests::parse("a.yaml".as_ref(), &text.concat()).manifests;
        assert_eq!(check(&manifests, 52 << 20), Ok(()));
        assert_eq!(check(&manifests, 51 << 20), Err(Misfit::Sum { needed: 52, available: 51 }));
        assert!(matches!(check(&manifests, 19 << 20), Err(Misfit::Pod { needed: 20, .. })));
    }
}
