//! Assigns each request to a class: of all `FlowSchema` objects that match it, the one with the lowest
//! `matchingPrecedence` decides.

use std::collections::HashMap;
use std::sync::Arc;

use http::{HeaderMap, HeaderValue};
use sampan_api::meta::ObjectMeta;
use serde_json::Value;

use crate::auth::UserInfo;
use crate::request::RequestInfo;
use sampan_kinds::validation::view::{int, is_set, list, member, part, text, texts, walk};

/// The limits of a priority level. A request occupies one seat while it is processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    /// The number of seats that belong to the level (its nominal concurrency).
    pub(super) seats: u32,
    /// The seats among these that other levels can never borrow.
    pub(super) kept: u32,
    /// The maximum number of seats that it can use, including those borrowed from other levels.
    pub(super) most: u32,
    /// The maximum number of waiting requests: of one flow, and of all flows together.
    pub(super) waiting: (usize, usize),
}

/// The class of a request: its flow schema, priority level and flow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Class {
    /// The UID of the `FlowSchema` that matched.
    pub(crate) schema: Arc<str>,
    /// The UID of the priority level.
    pub(crate) level: Arc<str>,
    /// The name of the priority level; `None` if the level has no limits.
    pub(super) limited: Option<Arc<str>>,
    /// The flow of the request: the schema with the user or namespace. Waiting requests of one flow are processed
    /// in their order; the flows of a level take turns.
    pub(super) flow: String,
}

impl Class {
    /// Adds the response headers with the UIDs of flow schema and priority level, as Kubernetes does.
    pub(crate) fn name(&self, headers: &mut HeaderMap) {
        for (name, value) in [
            ("x-kubernetes-pf-flowschema-uid", &self.schema),
            ("x-kubernetes-pf-prioritylevel-uid", &self.level),
        ] {
            if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
                headers.insert(name, value);
            }
        }
    }
}

#[derive(Debug)]
struct Schema {
    uid: Arc<str>,
    level: Arc<str>,
    limited: Option<Arc<str>>,
    /// What distinguishes the flows of the schema: `ByUser`, `ByNamespace`, or empty for a single flow.
    method: String,
    rules: Vec<Value>,
}

/// The parsed `FlowSchema` and `PriorityLevelConfiguration` objects.
#[derive(Debug, Default)]
pub(super) struct Classes {
    schemas: Vec<Schema>,
    limits: HashMap<Arc<str>, Limits>,
}

impl Classes {
    /// Parses the objects; `total` is the number of seats that the priority levels share.
    pub(super) fn read(schemas: &[Value], levels: &[Value], total: u32) -> Self {
        let name = |object: &Value| -> Arc<str> { ObjectMeta::of(object).name().into() };
        let limited = |level: &&Value| part(member(level, "spec"), "limited").is_some();
        let shares = |level: &Value| {
            let shares = int(walk(level, &["spec", "limited"]), "nominalConcurrencyShares");
            u32::try_from(shares.unwrap_or_default()).unwrap_or_default()
        };
        let all: u32 = levels.iter().filter(limited).map(shares).sum();
        let limits = levels.iter().filter(limited).map(|level| {
            let seats = (total * shares(level)).div_ceil(all.max(1));
            (name(level), limits(walk(level, &["spec", "limited"]), seats, total))
        });
        let limits: HashMap<Arc<str>, Limits> = limits.collect();
        let mut found: Vec<(i64, Arc<str>, Schema)> = Vec::new();
        for schema in schemas {
            let spec = member(schema, "spec");
            let wanted = text(member(spec, "priorityLevelConfiguration"), "name");
            let Some(level) = levels.iter().find(|level| *name(level) == *wanted) else { continue };
            let read = Schema {
                uid: ObjectMeta::of(schema).uid().into(),
                level: ObjectMeta::of(level).uid().into(),
                limited: limits.get_key_value(wanted).map(|(name, _)| Arc::clone(name)),
                method: text(member(spec, "distinguisherMethod"), "type").to_owned(),
                rules: list(spec, "rules").to_vec(),
            };
            found.push((int(spec, "matchingPrecedence").unwrap_or_default(), name(schema), read));
        }
        found.sort_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
        Self { schemas: found.into_iter().map(|(_, _, schema)| schema).collect(), limits }
    }

    /// The limits of the priority levels that have any, by name.
    pub(super) fn limits(&self) -> &HashMap<Arc<str>, Limits> {
        &self.limits
    }

    /// The class of a request; `None` if no schema matches.
    pub(super) fn of(&self, user: &UserInfo, info: &RequestInfo) -> Option<Class> {
        let schema =
            self.schemas.iter().find(|schema| schema.rules.iter().any(|rule| matches(rule, user, info)))?;
        let flow = match schema.method.as_str() {
            "ByUser" => user.name.as_str(),
            "ByNamespace" => info.namespace.as_str(),
            _ => "",
        };
        Some(Class {
            schema: Arc::clone(&schema.uid),
            level: Arc::clone(&schema.level),
            limited: schema.limited.clone(),
            flow: format!("{}/{flow}", schema.uid),
        })
    }
}

fn limits(limited: &Value, seats: u32, total: u32) -> Limits {
    let percent = |field: &str| int(limited, field).and_then(|percent| u32::try_from(percent).ok());
    let lent = seats * percent("lendablePercent").unwrap_or_default().min(100) / 100;
    let most = percent("borrowingLimitPercent")
        .map_or(total, |percent| seats.saturating_add(seats.saturating_mul(percent) / 100).min(total));
    let queuing = walk(limited, &["limitResponse", "queuing"]);
    let number = |field: &str| usize::try_from(int(queuing, field).unwrap_or_default()).unwrap_or_default();
    let length = number("queueLengthLimit");
    let waiting = (number("handSize").saturating_mul(length), number("queues").saturating_mul(length));
    Limits { seats, kept: seats - lent, most, waiting }
}

fn matches(rule: &Value, user: &UserInfo, info: &RequestInfo) -> bool {
    let is_meant = list(rule, "subjects").iter().any(|subject| subject_matches(subject, user));
    let rules = list(rule, if info.is_resource { "resourceRules" } else { "nonResourceRules" });
    is_meant
        && rules.iter().any(|rule| {
            if info.is_resource {
                resource_rule_matches(rule, info)
            } else {
                non_resource_rule_matches(rule, info)
            }
        })
}

fn subject_matches(subject: &Value, user: &UserInfo) -> bool {
    let is = |of: &Value, name: &str| matches!(text(of, "name"), "*") || text(of, "name") == name;
    match text(subject, "kind") {
        "User" => is(member(subject, "user"), &user.name),
        "Group" => user.groups.iter().any(|group| is(member(subject, "group"), group)),
        "ServiceAccount" => {
            let account = member(subject, "serviceAccount");
            let of = user.name.strip_prefix("system:serviceaccount:").and_then(|name| name.split_once(':'));
            of.is_some_and(|(namespace, name)| text(account, "namespace") == namespace && is(account, name))
        }
        _ => false,
    }
}

fn field_contains(rule: &Value, field: &str, wanted: &str) -> bool {
    texts(rule, field).any(|given| given == "*" || given == wanted)
}

fn resource_rule_matches(rule: &Value, info: &RequestInfo) -> bool {
    let in_scope = match info.namespace.as_str() {
        "" => is_set(rule, "clusterScope"),
        namespace => field_contains(rule, "namespaces", namespace),
    };
    in_scope
        && field_contains(rule, "verbs", &info.verb)
        && field_contains(rule, "apiGroups", &info.group)
        && field_contains(rule, "resources", &info.resource_path())
}

fn non_resource_rule_matches(rule: &Value, info: &RequestInfo) -> bool {
    let below = |url: &str| url.strip_suffix('*').is_some_and(|prefix| info.path.starts_with(prefix));
    field_contains(rule, "verbs", &info.verb)
        && texts(rule, "nonResourceURLs").any(|url| url == info.path || below(url))
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use crate::request::Query;
    use sampan_kinds::flow_control::{levels, schemas};

    /// The default schemas and levels of every cluster, with their names as UIDs.
    fn usual() -> Classes {
        let named = |objects: Vec<Value>| -> Vec<Value> {
            let name = |mut object: Value| {
                object["metadata"]["uid"] = object["metadata"]["name"].clone();
                object
            };
            objects.into_iter().map(name).collect()
        };
        Classes::read(&named(schemas()), &named(levels()), 600)
    }

    #[test]
    fn requests_are_classed_as_in_kubernetes() {
        let classes = usual();
        let node = UserInfo::node("n");
        let account = UserInfo::service_account("kube-system", "a", "");
        for (user, method, path, expected) in [
            (&UserInfo::admin("root"), Method::GET, "/api/v1/pods", ("exempt", "exempt")),
            (&UserInfo::anonymous(), Method::GET, "/healthz", ("probes", "exempt")),
            (&node, Method::PUT, "/api/v1/nodes/n/status", ("system-node-high", "node-high")),
            (&node, Method::GET, "/api/v1/pods", ("system-nodes", "system")),
            (&account, Method::GET, "/api/v1/pods", ("kube-system-service-accounts", "workload-high")),
            (
                &UserInfo::service_account("default", "a", ""),
                Method::GET,
                "/api/v1/pods",
                ("service-accounts", "workload-low"),
            ),
            (&UserInfo::new("jane", []), Method::GET, "/apis", ("global-default", "global-default")),
        ] {
            let info = RequestInfo::parse(&method, path, &Query::default());
            let class = classes.of(user, &info).unwrap();
            assert_eq!((&*class.schema, &*class.level), expected, "{} {path}", user.name);
            assert_eq!(class.limited.is_none(), expected.1 == "exempt");
        }
    }

    #[test]
    fn levels_share_what_there_is() {
        let classes = usual();
        let seats: u32 = classes.limits().values().map(|limits| limits.seats).sum();
        assert!((600..=608).contains(&seats), "{seats}");
        let high = classes.limits()["workload-high"];
        assert_eq!((high.seats, high.kept, high.most, high.waiting), (98, 49, 600, (300, 6400)));
    }
}
