//! ResourceQuota: what a new object uses is charged to the quotas of its namespace, and refused where one
//! of them would be exceeded. The last plugin: nothing is charged for what another one refuses.
//!
//! A quota's status says how much is used; it is compared and swapped, so that many writers at once never
//! exceed it. What is charged for an object that is then not stored, or is deleted, is given back by the
//! controller that counts anew.

use std::sync::Arc;

use async_trait::async_trait;
use jiff::Timestamp;
use sampan_api::cause::Cause;
use sampan_api::meta::ObjectMeta;
use sampan_api::quota::{self, Amounts};
use sampan_api::scheme;
use sampan_api::status::Status;
use sampan_store::{Compare, Op, Revision, Storage, Txn};
use serde_json::Value;

use super::{Operation, Plugin, Review};
use crate::errors::storage_status;
use crate::objects::ObjectReader;
use crate::stored;
use sampan_kinds::validation::view::{member, set};

const PLACE: &str = "core/resourcequotas";

/// How often a charge is tried again while other writers charge the same quota.
const ATTEMPTS: usize = 64;

pub(super) struct ResourceQuota {
    objects: ObjectReader,
    storage: Arc<dyn Storage>,
}

impl ResourceQuota {
    pub(super) fn new(objects: ObjectReader, storage: Arc<dyn Storage>) -> Self {
        Self { objects, storage }
    }

    /// Replaces a quota by a later state of it; returns false where another write came first.
    async fn replace(&self, quota: Value) -> Result<bool, Status> {
        let resource = scheme::by_gvr("", "v1", "resourcequotas").ok_or_else(Status::no_such_resource)?;
        let stored = stored::encode(resource, quota);
        let stored = stored.ok_or_else(|| Status::internal("failed to encode the resource quota"))?;
        let (key, revision) = (stored.key.clone(), Revision(stored.revision));
        let txn = Txn {
            compares: vec![Compare::ModRevision { key, revision }],
            success: vec![Op::Put { key: stored.key, value: stored.value }],
            failure: Vec::new(),
        };
        Ok(self.storage.txn(txn).await.map_err(|e| storage_status(&e))?.succeeded)
    }

    /// Charges one quota, which may be a moment old.
    async fn charge(
        &self,
        review: &Review<'_>,
        subject: &Subject<'_>,
        mut quota: Value,
    ) -> Result<(), Status> {
        for _ in 0..ATTEMPTS {
            let Some(used) = plan(&quota, subject).map_err(|error| error.status(review))? else {
                return Ok(());
            };
            if review.dry_run || self.replace(with_usage(quota.clone(), &used)).await? {
                return Ok(());
            }
            let name = ObjectMeta::of(&quota).name().to_owned();
            // Deleted meanwhile: it limits nothing any more.
            let Some(newer) = self.objects.stored(PLACE, review.namespace, &name).await? else {
                return Ok(());
            };
            quota = newer;
        }
        Err(Status::conflict(
            review.resource,
            review.name,
            "too many conflicts while updating the namespace's resource quota; please try again",
        ))
    }
}

#[async_trait]
impl Plugin for ResourceQuota {
    async fn validate(&self, review: &Review<'_>, object: Option<&Value>) -> Result<(), Status> {
        let Some(object) = object else { return Ok(()) };
        if review.namespace.is_empty()
            || crate::delegations::is_template_check(review.user, review.dry_run)
            || !matches!(review.subresource, "" | "resize")
            || review.operation == Operation::Delete
        {
            return Ok(());
        }
        if self.objects.in_namespace(PLACE, review.namespace).is_empty() {
            return Ok(());
        }
        let subject = Subject::of(review, object);
        if subject.added.is_empty() {
            return Ok(());
        }
        // A quota limits from the moment at which its status says so: the cache may be behind that.
        self.objects.wait_current().await?;
        let quotas = self.objects.in_namespace(PLACE, review.namespace);
        // If one quota refuses, none is charged.
        for quota in &quotas {
            plan(quota, &subject).map_err(|error| error.status(review))?;
        }
        for quota in quotas {
            self.charge(review, &subject, quota).await?;
        }
        Ok(())
    }
}

/// What is to be charged.
struct Subject<'a> {
    group: &'a str,
    plural: &'a str,
    object: &'a Value,
    /// What it uses, or uses more than before.
    added: Amounts,
}

impl<'a> Subject<'a> {
    fn of(review: &Review<'a>, object: &'a Value) -> Self {
        // Quotas count what is stored, through whichever version of the API it comes.
        let storage_prefix = review.resource.storage.as_deref().unwrap_or_default();
        let (group, plural) = storage_prefix.split_once('/').unwrap_or_default();
        let group = if group == "core" { "" } else { group };
        let usage = |object| quota::usage(group, plural, object, Timestamp::now());
        let before = review.old.map(usage).unwrap_or_default();
        let mut added = usage(object);
        for (name, amount) in &mut added {
            *amount -= before.get(name).copied().unwrap_or_default();
        }
        added.retain(|_, amount| !amount.is_zero() && !amount.is_negative());
        Self { group, plural, object, added }
    }
}

/// Why a quota refuses an object.
#[derive(Debug, thiserror::Error)]
enum QuotaError {
    #[error("failed quota: {quota}: must specify {}", .missing.join("; "))]
    MissingRequests { quota: String, missing: Vec<String> },
    #[error("status unknown for quota: {quota}, resources: {resources}")]
    UnknownUsage { quota: String, resources: String },
    #[error("exceeded quota: {quota}, requested: {requested}, used: {used}, limited: {limited}")]
    Exceeded { quota: String, requested: String, used: String, limited: String },
}

impl QuotaError {
    fn status(&self, review: &Review<'_>) -> Status {
        let status = review.forbid(&self.to_string());
        match self {
            Self::Exceeded { quota, .. } => status.with_cause(Cause::ResourceQuotaExceeded.reason(), quota),
            Self::MissingRequests { .. } | Self::UnknownUsage { .. } => status,
        }
    }
}

/// What a quota's usage is once a new object is charged: nothing where the quota is not about it.
fn plan(quota: &Value, subject: &Subject<'_>) -> Result<Option<Amounts>, QuotaError> {
    let name = ObjectMeta::of(quota).name();
    let status = member(quota, "status");
    let mut hard = quota::amounts_in(status.get("hard"));
    hard.retain(|name, _| quota::counted(name) == (subject.group, subject.plural));
    if hard.is_empty() || !quota::covers(quota, subject.group, subject.plural, subject.object) {
        return Ok(None);
    }
    if (subject.group, subject.plural) == ("", "pods") {
        let missing_requests = quota::missing_requests(hard.keys().map(String::as_str), subject.object);
        let missing_requests: Vec<String> = missing_requests
            .into_iter()
            .map(|(resource, containers)| {
                format!("{resource} for: {}", containers.into_iter().collect::<Vec<_>>().join(","))
            })
            .collect();
        if !missing_requests.is_empty() {
            return Err(QuotaError::MissingRequests { quota: name.to_owned(), missing: missing_requests });
        }
    }
    let mut used = quota::amounts_in(status.get("used"));
    let unknown: Vec<String> = hard.keys().filter(|name| !used.contains_key(*name)).cloned().collect();
    if !unknown.is_empty() {
        return Err(QuotaError::UnknownUsage { quota: name.to_owned(), resources: unknown.join(",") });
    }
    let before = used.clone();
    let mut exceeded = Vec::new();
    for (resource, amount) in subject.added.iter().filter(|(resource, _)| hard.contains_key(*resource)) {
        let now = used.entry(resource.clone()).or_default();
        *now += *amount;
        if hard.get(resource).is_some_and(|hard| *now > *hard) {
            exceeded.push(resource.as_str());
        }
    }
    if !exceeded.is_empty() {
        let show = |amounts: &Amounts| {
            let shown = exceeded.iter().filter_map(|name| Some(format!("{name}={}", amounts.get(*name)?)));
            shown.collect::<Vec<_>>().join(",")
        };
        return Err(QuotaError::Exceeded {
            quota: name.to_owned(),
            requested: show(&subject.added),
            used: show(&before),
            limited: show(&hard),
        });
    }
    Ok((used != before).then_some(used))
}

fn with_usage(mut quota: Value, used: &Amounts) -> Value {
    let used = used.iter().map(|(name, amount)| (name.clone(), amount.to_string().into())).collect();
    set(&mut quota, &["status", "used"], Value::Object(used));
    quota
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn decide(hard: &Value, used: &Value, pod: &Value) -> Result<Option<String>, String> {
        let quota = json!({"metadata": {"name": "q"}, "status": {"hard": hard, "used": used}});
        let added = quota::usage("", "pods", pod, Timestamp::UNIX_EPOCH);
        let subject = Subject { group: "", plural: "pods", object: pod, added };
        plan(&quota, &subject)
            .map(|used| used.map(|used| with_usage(json!({}), &used)["status"]["used"].to_string()))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn what_fits_is_charged_and_what_does_not_is_refused() {
        let pod = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]}});
        for (hard, used, expected) in [
            (json!({"pods": "2"}), json!({"pods": "1"}), Ok(Some("{\"pods\":\"2\"}"))),
            (
                json!({"pods": "1", "requests.cpu": "1500m"}),
                json!({"pods": "1", "requests.cpu": "1"}),
                Err(
                    "exceeded quota: q, requested: pods=1,requests.cpu=1, used: pods=1,requests.cpu=1, limited: pods=1,requests.cpu=1500m",
                ),
            ),
            (
                json!({"limits.cpu": "1", "limits.memory": "1"}),
                json!({}),
                Err("failed quota: q: must specify limits.cpu for: c; limits.memory for: c"),
            ),
            (json!({"pods": "1"}), json!({}), Err("status unknown for quota: q, resources: pods")),
            (json!({"secrets": "1"}), json!({"secrets": "1"}), Ok(None)),
            (json!({}), json!({}), Ok(None)),
        ] {
            let decided = decide(&hard, &used, &pod);
            assert_eq!(decided.as_ref().map(Option::as_deref).map_err(String::as_str), expected, "{hard}");
        }
    }
}
