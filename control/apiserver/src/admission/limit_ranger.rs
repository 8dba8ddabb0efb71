//! LimitRanger: pods without requests and limits get those of their namespace's limit ranges, and pods
//! outside of these ranges are refused.

use async_trait::async_trait;
use sampan_api::meta;
use sampan_api::quantity::Quantity;
use sampan_api::quota::{self, Amounts};
use sampan_api::status::Status;
use sampan_util::error;
use serde_json::{Map, Value};

use super::{Operation, Plugin, Review};
use crate::objects::ObjectReader;
use sampan_kinds::validation::view::{list, map, member, text};

const ANNOTATION: &str = "kubernetes.io/limit-ranger";
const CONTAINERS: [(&str, &str); 2] = [("containers", "container"), ("initContainers", "init container")];

pub(super) struct LimitRanger {
    objects: ObjectReader,
}

impl LimitRanger {
    pub(super) fn new(objects: ObjectReader) -> Self {
        Self { objects }
    }

    /// The ranges that a new pod, or one that asks for other resources, must keep to.
    fn limits(&self, review: &Review<'_>) -> Vec<Value> {
        let made = review.operation == Operation::Create && review.is_core("pods");
        let of_claim = review.operation != Operation::Delete && review.is_core("persistentvolumeclaims");
        if !made && !of_claim && !is_resize(review) {
            return Vec::new();
        }
        let ranges = self.objects.in_namespace("core/limitranges", review.namespace);
        ranges.iter().flat_map(|range| list(member(range, "spec"), "limits").to_vec()).collect()
    }
}

#[async_trait]
impl Plugin for LimitRanger {
    async fn admit(&self, review: &Review<'_>, pod: &mut Value) -> Result<(), Status> {
        if !is_resize(review) {
            complete(pod, &self.limits(review));
        }
        Ok(())
    }

    async fn validate(&self, review: &Review<'_>, pod: Option<&Value>) -> Result<(), Status> {
        let Some(pod) = pod else { return Ok(()) };
        let check = if review.is_core("persistentvolumeclaims") { check_claim } else { check };
        let complaints: Vec<String> =
            self.limits(review).iter().flat_map(|limit| check(member(pod, "spec"), limit)).collect();
        if complaints.is_empty() { Ok(()) } else { Err(review.forbid(&error::list(&complaints))) }
    }
}

fn is_resize(review: &Review<'_>) -> bool {
    review.resource.is_core("pods") && review.subresource == "resize"
}

/// Adds the defaults to containers, and notes that on the pod.
fn complete(pod: &mut Value, limits: &[Value]) {
    let mut notes = Vec::new();
    let of_containers: Vec<&Value> =
        limits.iter().filter(|limit| text(limit, "type") == "Container").collect();
    for (place, called) in CONTAINERS {
        let found = pod.pointer_mut(&format!("/spec/{place}")).and_then(Value::as_array_mut);
        for container in found.into_iter().flatten() {
            for (from, to, what) in
                [("defaultRequest", "requests", "request"), ("default", "limits", "limit")]
            {
                let mut given: Vec<String> =
                    of_containers.iter().flat_map(|limit| fill(container, to, map(limit, from))).collect();
                if !given.is_empty() {
                    given.sort_unstable();
                    let name = text(container, "name");
                    notes.push(format!("{} {what} for {called} {name}", given.join(", ")));
                }
            }
        }
    }
    if !notes.is_empty() {
        meta::set_annotation(pod, ANNOTATION, &format!("LimitRanger plugin set: {}", notes.join("; ")));
    }
}

/// Adds missing amounts; returns their names.
fn fill(container: &mut Value, to: &str, amounts: &Map<String, Value>) -> Vec<String> {
    let missing = |name: &String| member(member(member(container, "resources"), to), name).is_null();
    let added: Vec<String> = amounts.keys().filter(|name| missing(name)).cloned().collect();
    for name in &added {
        let amount = amounts.get(name).cloned().unwrap_or_default();
        sampan_kinds::validation::view::set(container, &["resources", to, name], amount);
    }
    added
}

/// What is wrong with a pod by one range.
fn check(spec: &Value, limit: &Value) -> Vec<String> {
    let kind = text(limit, "type");
    match kind {
        "Container" => CONTAINERS
            .iter()
            .flat_map(|(place, _)| list(spec, place))
            .flat_map(|container| {
                let amounts = |list: &str| quota::amounts_in(member(container, "resources").get(list));
                check_amounts(kind, limit, &amounts("requests"), &amounts("limits"))
            })
            .collect(),
        "Pod" => check_amounts(kind, limit, &quota::of_pod(spec, "requests"), &quota::of_pod(spec, "limits")),
        _ => Vec::new(),
    }
}

/// What is wrong with a claim by one range: it has a request and no limit.
fn check_claim(spec: &Value, limit: &Value) -> Vec<String> {
    let kind = text(limit, "type");
    if kind != "PersistentVolumeClaim" {
        return Vec::new();
    }
    let requests = quota::amounts_in(spec.pointer("/resources/requests"));
    let (min, max) = (quota::amounts_in(limit.get("min")), quota::amounts_in(limit.get("max")));
    let mut out = Vec::new();
    for (name, request) in &requests {
        if let Some(least) = min.get(name).filter(|least| request < least) {
            out.push(format!("minimum {name} usage per {kind} is {least}, but request is {request}"));
        }
        if let Some(most) = max.get(name).filter(|most| request > most) {
            out.push(format!("maximum {name} usage per {kind} is {most}, but request is {request}"));
        }
    }
    out
}

fn check_amounts(kind: &str, limit: &Value, requests: &Amounts, limits: &Amounts) -> Vec<String> {
    let bounds = |list: &str| quota::amounts_in(limit.get(list));
    let mut out = Vec::new();
    for (name, least) in bounds("min") {
        let begin = format!("minimum {name} usage per {kind} is {least}");
        match (requests.get(&name), limits.get(&name)) {
            (None, _) => out.push(format!("{begin}.  No request is specified")),
            (Some(request), _) if *request < least => out.push(format!("{begin}, but request is {request}")),
            (_, Some(limit)) if *limit < least => out.push(format!("{begin}, but limit is {limit}")),
            _ => {}
        }
    }
    for (name, most) in bounds("max") {
        let begin = format!("maximum {name} usage per {kind} is {most}");
        match (requests.get(&name), limits.get(&name)) {
            (_, None) => out.push(format!("{begin}.  No limit is specified")),
            (_, Some(limit)) if *limit > most => out.push(format!("{begin}, but limit is {limit}")),
            (Some(request), _) if *request > most => out.push(format!("{begin}, but request is {request}")),
            _ => {}
        }
    }
    for (name, ratio) in bounds("maxLimitRequestRatio") {
        let begin = format!("{name} max limit to request ratio per {kind} is {ratio}");
        let set = |amounts: &Amounts| amounts.get(&name).copied().filter(|amount| !amount.is_zero());
        match (set(requests), set(limits)) {
            (None, _) => out.push(format!("{begin}, but no request is specified or request is 0")),
            (_, None) => out.push(format!("{begin}, but no limit is specified or limit is 0")),
            (Some(request), Some(limit)) => {
                let actual = float(limit) / float(request);
                if actual > float(ratio) {
                    out.push(format!("{begin}, but provided ratio is {actual:.6}"));
                }
            }
        }
    }
    out
}

#[expect(clippy::cast_precision_loss, reason = "a ratio is compared, not counted")]
fn float(amount: Quantity) -> f64 {
    // Thousandths of very large amounts do not fit.
    if amount.value() > i64::MAX / 1000 {
        amount.value() as f64
    } else {
        amount.milli_value() as f64 / 1000.0
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(resources: &Value) -> Value {
        json!({"spec": {"containers": [{"name": "c", "resources": resources}]}})
    }

    #[test]
    fn containers_get_what_they_do_not_name() {
        let limit = json!({"type": "Container", "default": {"cpu": "1", "memory": "1Gi"}, "defaultRequest": {"cpu": "500m"}});
        let mut pod = pod(&json!({"limits": {"memory": "2Gi"}}));
        complete(&mut pod, &[limit]);
        let resources = &pod["spec"]["containers"][0]["resources"];
        assert_eq!(*resources, json!({"limits": {"cpu": "1", "memory": "2Gi"}, "requests": {"cpu": "500m"}}));
        assert_eq!(
            pod["metadata"]["annotations"][ANNOTATION],
            "LimitRanger plugin set: cpu request for container c; cpu limit for container c"
        );
        let before = pod.clone();
        complete(&mut pod, &[]);
        assert_eq!(pod, before);
    }

    #[test]
    fn claims_keep_to_what_is_allowed() {
        let claim = |size: &str| json!({"resources": {"requests": {"storage": size}}});
        let limit =
            json!({"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}, "max": {"storage": "2Gi"}});
        for (size, expected) in [
            ("1Gi", vec![]),
            ("1Mi", vec!["minimum storage usage per PersistentVolumeClaim is 1Gi, but request is 1Mi"]),
            ("3Gi", vec!["maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi"]),
        ] {
            assert_eq!(check_claim(&claim(size), &limit), expected);
        }
        assert_eq!(check_claim(&claim("9Gi"), &json!({"type": "Pod", "max": {"storage": "1"}})), [""; 0]);
    }

    #[test]
    fn pods_keep_to_what_is_allowed() {
        let resources = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "2"}});
        let pod = pod(&resources);
        for (limit, expected) in [
            (json!({"type": "Container", "max": {"cpu": "2"}, "min": {"cpu": "1"}}), vec![]),
            (
                json!({"type": "Container", "max": {"cpu": "1500m"}}),
                vec!["maximum cpu usage per Container is 1500m, but limit is 2"],
            ),
            (
                json!({"type": "Pod", "min": {"cpu": "1200m", "memory": "1"}}),
                vec![
                    "minimum cpu usage per Pod is 1200m, but request is 1",
                    "minimum memory usage per Pod is 1.  No request is specified",
                ],
            ),
            (
                json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "1500m"}}),
                vec!["cpu max limit to request ratio per Container is 1500m, but provided ratio is 2.000000"],
            ),
            (json!({"type": "PersistentVolumeClaim", "max": {"storage": "1"}}), vec![]),
        ] {
            assert_eq!(check(&pod["spec"], &limit), expected, "{limit}");
        }
    }
}
