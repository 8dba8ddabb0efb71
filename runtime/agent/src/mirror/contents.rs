//! The mirror's content: objects and tokens, which of them are still needed, and how soon
//! a change must be written. No I/O, no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use sampan_api::gateway;
use sampan_api::meta::ObjectMeta;
use sampan_api::refs::{self, Reference};
use sampan_network::dns;
use sampan_network::overlay::POD_CIDRS;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::packed::Packed;

/// The prefix of ingresses' keys in a store.
const INGRESSES: &[u8] = b"/registry/networking.k8s.io/ingresses/";
/// What the keys of objects from views begin with.
pub(crate) const VIEWS: &str = "/views/";
/// The same for the stand-in's entries. Earlier versions take them for views, and leave them alone.
pub(crate) const SHELF: &str = "/views/shelf/";
/// What an entry takes in the file besides its key and its text, at most, in bytes.
const OVERHEAD: usize = 64;
/// A change that matters for a start is written after this time;
const URGENT_DELAY: Duration = Duration::from_secs(1);
/// any other after this time.
pub(crate) const WRITE_DELAY: Duration = Duration::from_secs(300);
/// How long the file may lack the pod of a Job; most have ended by then. It is no multiple of a minute, so that the file
/// is not written just while a CronJob's next pod runs.
pub(crate) const JOB_DELAY: Duration = Duration::from_secs(930);

/// An object from a server, perhaps with changes that the node itself made.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Row {
    /// Its JSON, without the resourceVersion.
    pub(crate) value: Packed,
    /// The server's resourceVersion.
    pub(crate) revision: u64,
}

/// A service account's token, as the server returned it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct TokenRow {
    /// The UID of the pod that it is bound to; empty if it is not bound.
    pub(crate) pod: String,
    /// The response's JSON.
    pub(crate) answer: Bytes,
}

/// The whole content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Contents {
    /// Objects by their keys in a store.
    pub(crate) rows: BTreeMap<Bytes, Row>,
    /// Tokens by their request.
    pub(crate) tokens: BTreeMap<String, TokenRow>,
    /// Keys of objects that were too large to keep.
    pub(crate) left_out: BTreeSet<Bytes>,
}

/// How long a change may wait before it is written; `None`: it need not be written.
pub(crate) fn urgency(old: Option<&[u8]>, new: Option<&[u8]>) -> Option<Duration> {
    let (Some(old), Some(new)) = (old, new) else { return (old != new).then_some(URGENT_DELAY) };
    if old == new {
        return None;
    }
    let parse = |text: &[u8]| serde_json::from_slice::<Value>(text).unwrap_or_default();
    let (mut old, mut new) = (parse(old), parse(new));
    let phase = |object: &Value| object.pointer("/status/phase").cloned();
    if phase(&old) != phase(&new) {
        return Some(URGENT_DELAY);
    }
    let (mut before, mut after) = (take_status(&mut old), take_status(&mut new));
    if old != new {
        return Some(URGENT_DELAY);
    }
    without_heartbeats(&mut before);
    without_heartbeats(&mut after);
    (before != after).then_some(WRITE_DELAY)
}

/// The same for a change of the node's own, whose small file is cheap to write.
pub(crate) fn own_delay(usual: Duration) -> Duration {
    if usual > URGENT_DELAY { usual } else { Duration::ZERO }
}

/// A pod that belongs to a Job. If a start without servers misses it, it runs when a server is back; Jobs allow for a
/// pod that runs twice.
pub(crate) struct JobPod {
    pub(crate) uid: String,
    pub(crate) has_ended: bool,
}

impl JobPod {
    /// `None` for other pods.
    pub(crate) fn of(pod: &[u8]) -> Option<Self> {
        let pod: Value = serde_json::from_slice(pod).ok()?;
        let mut owners = pod.pointer("/metadata/ownerReferences")?.as_array()?.iter();
        let is_job = |owner: &Value| owner.get("kind").and_then(Value::as_str) == Some("Job");
        owners.any(is_job).then(|| Self {
            uid: ObjectMeta::of(&pod).uid().to_owned(),
            has_ended: matches!(
                pod.pointer("/status/phase").and_then(Value::as_str),
                Some("Succeeded" | "Failed")
            ),
        })
    }
}

fn take_status(object: &mut Value) -> Value {
    object.as_object_mut().and_then(|members| members.remove("status")).unwrap_or_default()
}

/// Removes the heartbeat times, which are no real change.
fn without_heartbeats(status: &mut Value) {
    let conditions = status.get_mut("conditions").and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().filter_map(Value::as_object_mut) {
        condition.remove("lastHeartbeatTime");
    }
}

/// The least time that a change of a kind may wait: endpoints change very often, and the node's own
/// pods rarely move.
pub(crate) fn save_delay(plural: &str) -> Duration {
    if plural == "endpointslices" { Duration::from_secs(60) } else { Duration::ZERO }
}

/// How long a new token may wait: any token is better than none, so a replacement is not urgent.
pub(crate) fn token_urgency(known: bool) -> Duration {
    if known { WRITE_DELAY } else { URGENT_DELAY }
}

/// The parts of a key, `(plural, namespace, name)`, if it is one of the core group's.
fn parse_key(key: &[u8]) -> Option<(&str, &str, &str)> {
    let rest = std::str::from_utf8(key).ok()?.strip_prefix("/registry/core/")?;
    let (plural, rest) = rest.split_once('/')?;
    let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
    Some((plural, namespace, name))
}

impl Contents {
    /// The pods.
    pub(crate) fn pods(&self) -> impl Iterator<Item = Value> {
        let pods = self.rows.iter().filter(|(key, _)| matches!(parse_key(key), Some(("pods", ..))));
        pods.filter_map(|(_, row)| serde_json::from_slice(&row.value.text()).ok())
    }

    /// The objects that the templates of Delegations refer to.
    fn delegated_references(&self) -> Vec<Reference> {
        let mut found = Vec::new();
        for (_, row) in self.rows.iter().filter(|(key, _)| key.starts_with(SHELF.as_bytes())) {
            let entry: Value = serde_json::from_slice(&row.value.text()).unwrap_or_default();
            let namespace =
                entry.pointer("/spec/workload/namespace").and_then(Value::as_str).unwrap_or_default();
            let references =
                entry.pointer("/spec/references").and_then(Value::as_array).into_iter().flatten();
            for (plural, name) in references.filter_map(|reference| reference.as_str()?.split_once('/')) {
                let known = ["configmaps", "secrets", "persistentvolumeclaims"]
                    .into_iter()
                    .find(|known| *known == plural);
                found.extend(known.map(|plural| (plural, namespace.to_owned(), name.to_owned())));
            }
        }
        found
    }

    /// The objects that the pods and Delegations refer to, and the volumes of their claims. `own_pods` are the node's
    /// versions.
    pub(crate) fn references(&self, own_pods: &[Value]) -> BTreeSet<Reference> {
        let mut found: BTreeSet<Reference> = self.pods().flat_map(|pod| refs::of_pod(&pod)).collect();
        found.extend(own_pods.iter().flat_map(refs::of_pod));
        found.extend(self.delegated_references());
        let claims = found.iter().filter(|(plural, ..)| *plural == "persistentvolumeclaims");
        let volumes: Vec<String> =
            claims.filter_map(|(_, namespace, name)| self.volume(namespace, name)).collect();
        found.extend(volumes.into_iter().map(|name| ("persistentvolumes", String::new(), name)));
        found.extend(self.certificates());
        found.extend(self.gateways());
        // Without these, a node that starts offline would not route to its neighbours in other ranges, nor resolve the
        // names that users have added.
        for (namespace, name) in [POD_CIDRS, dns::custom::CONFIG_MAP] {
            found.insert(("configmaps", namespace.to_owned(), name.to_owned()));
        }
        found
    }

    /// The table of the gateways' routes, and the secrets with its certificates.
    fn gateways(&self) -> Vec<Reference> {
        let (namespace, name) = gateway::TABLE;
        let certificates = || {
            let row = self.rows.get(format!("/registry/core/configmaps/{namespace}/{name}").as_bytes())?;
            let map: Value = serde_json::from_slice(&row.value.text()).ok()?;
            let table = map.get("data")?.get(gateway::ENTRY)?.as_str()?;
            Some(serde_json::from_str::<gateway::Table>(table).ok()?.certificates)
        };
        let Some(certificates) = certificates() else { return Vec::new() };
        let secrets = certificates.into_iter().map(|one| ("secrets", one.namespace, one.secret));
        secrets.chain([("configmaps", namespace.to_owned(), name.to_owned())]).collect()
    }

    /// The secrets with certificates that ingresses name.
    fn certificates(&self) -> Vec<Reference> {
        let ingresses = self.rows.iter().filter(|(key, _)| key.starts_with(INGRESSES));
        let mut found = Vec::new();
        for (_, row) in ingresses {
            let Ok(ingress) = serde_json::from_slice::<Value>(&row.value.text()) else { continue };
            let namespace = ObjectMeta::of(&ingress).namespace().to_owned();
            let tls = ingress.pointer("/spec/tls").and_then(Value::as_array);
            let names = tls.into_iter().flatten().filter_map(|tls| tls.get("secretName")?.as_str());
            found.extend(names.map(|name| ("secrets", namespace.clone(), name.to_owned())));
        }
        found
    }

    /// The name of a claim's volume.
    fn volume(&self, namespace: &str, claim: &str) -> Option<String> {
        let key = format!("/registry/core/persistentvolumeclaims/{namespace}/{claim}");
        let claim: Value = serde_json::from_slice(&self.rows.get(key.as_bytes())?.value.text()).ok()?;
        claim.pointer("/spec/volumeName").and_then(Value::as_str).map(str::to_owned)
    }

    /// Removes objects that no pod refers to any more; returns their keys.
    pub(crate) fn forget_unused(&mut self, own_pods: &[Value]) -> Vec<Bytes> {
        let wanted = self.references(own_pods);
        let wanted: BTreeSet<(&str, &str, &str)> =
            wanted.iter().map(|(plural, ns, name)| (*plural, ns.as_str(), name.as_str())).collect();
        let mut unused = Vec::new();
        self.rows.retain(|key, _| {
            let kept = match parse_key(key) {
                Some(("pods" | "nodes" | "services", ..)) | None => true,
                Some(place) => wanted.contains(&place),
            };
            if !kept {
                unused.push(key.clone());
            }
            kept
        });
        self.forget_endpoints_of_deleted_services();
        let uids: BTreeSet<String> = self.pods().map(|pod| ObjectMeta::of(&pod).uid().to_owned()).collect();
        self.tokens.retain(|_, token| token.pod.is_empty() || uids.contains(&token.pod));
        unused
    }

    fn forget_endpoints_of_deleted_services(&mut self) {
        let is_orphan = |key: &Bytes| {
            let rest = std::str::from_utf8(key).ok()?.strip_prefix(VIEWS)?.strip_prefix("endpointslices/")?;
            let mut parts = rest.split('/');
            let service = format!("/registry/core/services/{}/{}", parts.next()?, parts.next()?);
            Some(!self.rows.contains_key(service.as_bytes()))
        };
        let orphans: Vec<Bytes> =
            self.rows.keys().filter(|key| is_orphan(key) == Some(true)).cloned().collect();
        for key in orphans {
            self.rows.remove(&key);
        }
    }

    /// The content without leases, which are only valid for a short time.
    pub(crate) fn without_leases(mut self) -> Self {
        self.rows.retain(|key, _| !key.starts_with(b"/registry/coordination.k8s.io/leases/"));
        self
    }

    /// About the size of its file, in bytes.
    pub(crate) fn size(&self) -> usize {
        let rows = self.rows.iter().map(|(key, row)| key.len() + row.value.len());
        let tokens = self.tokens.iter().map(|(key, token)| key.len() + token.answer.len());
        rows.chain(tokens).map(|size| size + OVERHEAD).sum()
    }

    /// The content for the file: everything, but the largest config maps and secrets are left out
    /// until the rest fits into `limit` bytes. Pods are never left out: a pod that is missing in the
    /// mirror would count as deleted.
    pub(crate) fn within(&self, limit: usize) -> Self {
        let mut kept = self.clone();
        kept.left_out.clear();
        let mut total = self.size();
        let mut large: Vec<(usize, &Bytes)> = self
            .rows
            .iter()
            .filter(|(key, _)| matches!(parse_key(key), Some(("configmaps" | "secrets", ..))))
            .map(|(key, row)| (key.len() + row.value.len() + OVERHEAD, key))
            .collect();
        large.sort();
        while total > limit
            && let Some((size, key)) = large.pop()
        {
            kept.rows.remove(key);
            kept.left_out.insert(key.clone());
            total -= size;
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn row(value: &Value) -> Row {
        Row { value: Bytes::from(value.to_string()).into(), revision: 1 }
    }

    fn contents(objects: &[(&str, Value)]) -> Contents {
        let rows =
            objects.iter().map(|(key, value)| (Bytes::from(format!("/registry/core/{key}")), row(value)));
        Contents { rows: rows.collect(), ..Contents::default() }
    }

    #[test]
    fn the_gateways_table_and_its_certificates_are_kept() {
        let table =
            json!({"rules": [], "certificates": [{"host": "", "namespace": "shop", "secret": "tls"}]});
        let mut contents = contents(&[
            ("configmaps/kube-system/sampan-gateways", json!({"data": {"table": table.to_string()}})),
            ("secrets/shop/tls", json!({})),
            ("secrets/shop/other", json!({})),
        ]);
        assert_eq!(contents.forget_unused(&[]), ["/registry/core/secrets/shop/other"]);
    }

    #[test]
    fn the_list_of_pod_ranges_and_the_additions_to_dns_are_kept() {
        let mut contents = contents(&[
            ("configmaps/kube-system/sampan-pod-cidrs", json!({})),
            ("configmaps/kube-system/coredns-custom", json!({})),
            ("configmaps/kube-system/other", json!({})),
        ]);
        assert_eq!(contents.forget_unused(&[]), ["/registry/core/configmaps/kube-system/other"]);
    }

    #[test]
    fn certificates_of_ingresses_are_kept() {
        let mut held = contents(&[
            ("nodes/n1", json!({})),
            ("secrets/ns/web", json!({})),
            ("secrets/ns/other", json!({})),
        ]);
        let ingress =
            json!({"metadata": {"name": "i", "namespace": "ns"}, "spec": {"tls": [{"secretName": "web"}]}});
        held.rows.insert("/registry/networking.k8s.io/ingresses/ns/i".into(), row(&ingress));
        assert_eq!(held.forget_unused(&[]), ["/registry/core/secrets/ns/other"]);
    }

    fn pod(map: &str) -> Value {
        json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u1"}, "spec": {
            "volumes": [{"name": "v", "configMap": {"name": map}}]
        }})
    }

    #[test]
    fn changes_that_a_start_needs_are_urgent_and_heartbeats_do_not_count() {
        let node = |beat: &str, ready: &str, label: &str| {
            json!({"metadata": {"labels": {"a": label}}, "status": {"conditions": [
                {"type": "Ready", "status": ready, "lastHeartbeatTime": beat}
            ]}})
            .to_string()
        };
        let of = |old: Option<&String>, new: Option<&String>| {
            urgency(old.map(String::as_bytes), new.map(String::as_bytes))
        };
        let first = node("1", "True", "x");
        assert_eq!(of(None, Some(&first)), Some(URGENT_DELAY));
        assert_eq!(of(Some(&first), None), Some(URGENT_DELAY));
        assert_eq!(of(Some(&first), Some(&node("2", "True", "x"))), None);
        assert_eq!(of(Some(&first), Some(&node("1", "False", "x"))), Some(WRITE_DELAY));
        assert_eq!(of(Some(&first), Some(&node("1", "True", "y"))), Some(URGENT_DELAY));
        let phase = |phase: &str| json!({"status": {"phase": phase}}).to_string();
        assert_eq!(of(Some(&phase("Running")), Some(&phase("Succeeded"))), Some(URGENT_DELAY));
    }

    #[test]
    fn objects_that_no_pod_refers_to_are_removed() {
        let mut held = contents(&[
            ("nodes/n1", json!({})),
            ("pods/ns/p", pod("used")),
            ("configmaps/ns/used", json!({})),
            ("configmaps/ns/unused", json!({})),
            ("configmaps/other/used", json!({})),
            ("namespaces/ns", json!({})),
            ("namespaces/other", json!({})),
        ]);
        for pod in ["u1", "u2", ""] {
            held.tokens.insert(format!("t{pod}"), TokenRow { pod: pod.into(), answer: Bytes::new() });
        }
        let unused = held.forget_unused(&[]);
        assert_eq!(
            unused,
            [
                "/registry/core/configmaps/ns/unused",
                "/registry/core/configmaps/other/used",
                "/registry/core/namespaces/other"
            ]
        );
        assert_eq!(held.tokens.keys().collect::<Vec<_>>(), ["t", "tu1"]);
    }

    #[test]
    fn the_largest_config_maps_and_secrets_are_left_out_and_never_a_pod() {
        let large = |size: usize| json!({"data": "x".repeat(size)});
        let held = contents(&[
            ("nodes/n1", large(10)),
            ("pods/ns/p", large(5000)),
            ("configmaps/ns/a", large(3000)),
            ("configmaps/ns/b", large(100)),
            ("secrets/ns/c", large(2000)),
        ]);
        assert_eq!(held.within(1 << 20), held);
        let kept = held.within(8000);
        assert_eq!(kept.left_out.iter().collect::<Vec<_>>(), ["/registry/core/configmaps/ns/a"]);
        let kept = held.within(10);
        assert_eq!(kept.rows.len(), 2, "pods and nodes stay: {:?}", kept.rows.keys());
    }
}
