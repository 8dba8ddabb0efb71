//! One Release in the API: reading it, changing its status, and the objects that it refers to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::api::{Api, DynamicObject};
use parking_lot::Mutex;
use sampan_api::sites;
use sampan_bundle::Digest;
use sampan_client::EventType;
use sampan_manifests::{Applier, ApplyError};
pub(crate) use sampan_rollout::objects::{escape, resource};
use sampan_rollout::sites::trim_values;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::api::error::ReleaseError;
use crate::model::spec::{ObjectRef, Spec};
use crate::model::state::{Assignment, PendingEvent, Status};
use crate::model::workloads::{items, text};

const API_VERSION: &str = "sampan.dev/v1";
const KIND: &str = "Release";
pub(super) const SITE_KIND: &str = "SiteRelease";
pub(crate) const COLLECTION: &str = "/apis/sampan.dev/v1/releases";
/// The field manager, and the source of events.
pub(crate) const COMPONENT: &str = "sampan-releases";
/// How often a change of the status is tried while others change the object.
const ATTEMPTS: usize = 10;

/// How many sites work at a time in each lane. Each may hold its parsed manifests meanwhile.
const CONCURRENT_SITES: usize = 16;

/// A Release or a SiteRelease, with a client that may do everything.
pub(crate) struct Release {
    pub(crate) name: String,
    pub(crate) uid: String,
    /// Its `creationTimestamp`.
    pub(crate) created: String,
    pub(crate) generation: i64,
    pub(crate) spec: Spec,
    pub(crate) client: kube::Client,
    pub(crate) applier: Applier,
    /// Set by the worker from the switch to the end of the probation; see [`crate::api::memory::lease_committed`].
    pub(crate) is_committed: AtomicBool,
    /// Secrets that take the place of the stored ones, while a change of the source is tried.
    previews: Vec<Value>,
    /// Present in a SiteRelease, whose spec and generation are those of its Release.
    pub(crate) site: Option<Arc<SiteScope>>,
}

/// The site of a SiteRelease.
pub(crate) struct SiteScope {
    pub(crate) fleet: Arc<Release>,
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) permits: Arc<Permits>,
    assignment: Mutex<Arc<Assignment>>,
}

/// What a piece of work waits for. Sites with slow links must not delay the verdicts on others.
#[derive(Clone, Copy)]
pub(crate) enum Lane {
    Nodes,
    Api,
}

/// Limits the work of all sites together.
pub(crate) struct Permits {
    nodes: Semaphore,
    api: Semaphore,
}

impl Default for Permits {
    fn default() -> Self {
        Self { nodes: Semaphore::new(CONCURRENT_SITES), api: Semaphore::new(CONCURRENT_SITES) }
    }
}

impl Permits {
    pub(crate) async fn acquire(&self, lane: Lane) -> Option<SemaphorePermit<'_>> {
        let semaphore = match lane {
            Lane::Nodes => &self.nodes,
            Lane::Api => &self.api,
        };
        semaphore.acquire().await.ok()
    }
}

impl SiteScope {
    pub(crate) fn new(fleet: Arc<Release>, name: &str, permits: Arc<Permits>) -> Self {
        let (name, namespace) = (name.to_owned(), sites::namespace(name));
        Self { fleet, name, namespace, permits, assignment: Mutex::default() }
    }

    pub(crate) fn assignment(&self) -> Arc<Assignment> {
        Arc::clone(&self.assignment.lock())
    }

    /// Replaces the assignment; returns whether it has changed.
    pub(crate) fn assign(&self, assignment: Assignment) -> bool {
        let mut known = self.assignment.lock();
        let has_changed = **known != assignment;
        *known = Arc::new(assignment);
        has_changed
    }
}

/// All Releases, for watches.
pub(crate) fn releases(client: &kube::Client) -> Api<DynamicObject> {
    resource(client, ("sampan.dev", KIND, "releases"), None)
}

/// All SiteReleases, for watches.
pub(crate) fn site_releases(client: &kube::Client) -> Api<DynamicObject> {
    resource(client, ("sampan.dev", SITE_KIND, "sitereleases"), None)
}

/// The path of the SiteReleases in a namespace.
pub(crate) fn site_collection(namespace: &str) -> String {
    format!("/apis/{API_VERSION}/namespaces/{}/sitereleases", escape(namespace))
}

/// The status of a Release or a SiteRelease.
pub(crate) fn status_of(object: &Value) -> Result<Status, ReleaseError> {
    let status = object.get("status").map_or_else(|| Ok(Status::default()), sampan_client::from_json);
    status.map_err(ReleaseError::InvalidStatus)
}

/// `None` for an object that does not exist.
pub(crate) fn optional(response: Result<Value, ApplyError>) -> Result<Option<Value>, ReleaseError> {
    match response {
        Ok(object) => Ok(Some(object)),
        Err(error) if error.code() == 404 => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The Release with this name, if it exists.
async fn get(applier: &Applier, name: &str) -> Result<Option<Value>, ReleaseError> {
    optional(applier.request(Method::GET, &format!("{COLLECTION}/{name}"), None).await)
}

/// The readable statuses of all Releases, by their names.
pub(crate) async fn statuses(applier: &Applier) -> Result<Vec<(String, Status)>, ReleaseError> {
    let list = applier.request(Method::GET, COLLECTION, None).await?;
    let of = |object: &Value| Some((text(object, "/metadata/name").to_owned(), status_of(object).ok()?));
    Ok(items(&list, "/items").iter().filter_map(of).collect())
}

/// The bundles that the Releases run or may go back to, each with the name of its Release.
///
/// # Errors
/// When the Releases cannot be read.
pub async fn needed_bundles(client: &kube::Client) -> Result<BTreeSet<(String, Digest)>, kube::Error> {
    let mut needed = BTreeSet::new();
    for object in releases(client).list(&kube::api::ListParams::default()).await? {
        let status = status_of(&object.data).unwrap_or_default();
        let stored = status.bundles().filter(|bundle| bundle.refusal.is_none());
        let digests = stored.filter_map(|bundle| bundle.digest.parse().ok());
        needed.extend(digests.map(|digest| (object.metadata.name.clone().unwrap_or_default(), digest)));
    }
    Ok(needed)
}

impl Release {
    /// Reads the Release with this name. One that is created has no URL.
    pub(crate) async fn open(
        client: &kube::Client,
        name: &str,
        absent: IfMissing,
    ) -> Result<Self, ReleaseError> {
        let applier = Applier::new(client.clone(), COMPONENT);
        let object = match (get(&applier, name).await?, absent) {
            (Some(object), _) => object,
            (None, IfMissing::Fail) => return Err(ReleaseError::NotFound),
            (None, IfMissing::Create) => {
                let new =
                    json!({"apiVersion": API_VERSION, "kind": KIND, "metadata": {"name": name}, "spec": {}});
                applier.request(Method::POST, COLLECTION, Some(&new)).await?
            }
        };
        Self::of(client, &object, Vec::new())
    }

    /// The Release in an object, which reads `previews` instead of the stored Secrets with their names.
    pub(crate) fn of(
        client: &kube::Client,
        object: &Value,
        previews: Vec<Value>,
    ) -> Result<Self, ReleaseError> {
        let spec = object.get("spec").map_or_else(|| Ok(Spec::default()), sampan_client::from_json);
        Ok(Self {
            name: text(object, "/metadata/name").to_owned(),
            uid: text(object, "/metadata/uid").to_owned(),
            created: text(object, "/metadata/creationTimestamp").to_owned(),
            generation: object.pointer("/metadata/generation").and_then(Value::as_i64).unwrap_or_default(),
            spec: spec.map_err(ReleaseError::InvalidSpec)?,
            client: client.clone(),
            applier: Applier::new(client.clone(), COMPONENT),
            is_committed: AtomicBool::new(false),
            previews,
            site: None,
        })
    }

    /// The SiteRelease in an object. Its applier refuses everything outside the site's namespace.
    pub(crate) fn at_site(site: Arc<SiteScope>, object: &Value) -> Self {
        let fleet = &site.fleet;
        Self {
            name: fleet.name.clone(),
            uid: text(object, "/metadata/uid").to_owned(),
            created: text(object, "/metadata/creationTimestamp").to_owned(),
            generation: fleet.generation,
            spec: fleet.spec.clone(),
            client: fleet.client.clone(),
            applier: fleet.applier.confined_to(site.namespace.clone()),
            is_committed: AtomicBool::new(false),
            previews: Vec::new(),
            site: Some(site),
        }
    }

    /// Reads a site's SiteRelease, and creates it if the site is selected.
    pub(crate) async fn open_at_site(site: &Arc<SiteScope>) -> Result<Self, ReleaseError> {
        let (fleet, collection) = (&site.fleet, site_collection(&site.namespace));
        let path = format!("{collection}/{}", fleet.name);
        match optional(fleet.applier.request(Method::GET, &path, None).await)? {
            Some(object) if text(&object, "/metadata/ownerReferences/0/uid") == fleet.uid => {
                return Ok(Self::at_site(Arc::clone(site), &object));
            }
            _ if !site.assignment().is_selected => return Err(ReleaseError::NotFound),
            // It refers to the records of an earlier Release with this name.
            Some(_) => drop(optional(fleet.applier.request(Method::DELETE, &path, None).await)?),
            None => {}
        }
        let metadata = json!({"name": fleet.name, "ownerReferences": [fleet.as_owner()]});
        let new = json!({"apiVersion": API_VERSION, "kind": SITE_KIND, "metadata": metadata});
        let object = fleet.applier.request(Method::POST, &collection, Some(&new)).await?;
        Ok(Self::at_site(Arc::clone(site), &object))
    }

    /// The Release that has the bundles: this one, or that of a SiteRelease.
    pub(crate) fn root(&self) -> &Self {
        self.site.as_ref().map_or(self, |site| &site.fleet)
    }

    /// The name of a SiteRelease's site.
    pub(crate) fn site_name(&self) -> Option<&str> {
        self.site.as_ref().map(|site| site.name.as_str())
    }

    fn path(&self) -> String {
        let collection = self.site.as_ref().map(|site| site_collection(&site.namespace));
        format!("{}/{}", collection.as_deref().unwrap_or(COLLECTION), self.name)
    }

    /// A reference that makes the Release the owner of an object.
    pub(crate) fn as_owner(&self) -> Value {
        json!({"apiVersion": API_VERSION, "kind": KIND, "name": self.name, "uid": self.root().uid})
    }

    /// Changes the latest status, writes it if it differs, and then records the events. Returns the new status.
    pub(crate) async fn update(
        &self,
        change: &mut (dyn FnMut(&mut Status, Timestamp) -> Vec<PendingEvent> + Send),
    ) -> Result<Status, ReleaseError> {
        for _ in 0..ATTEMPTS {
            let object = optional(self.applier.request(Method::GET, &self.path(), None).await)?;
            // A Release that was created again under this name has a task of its own.
            let object = object.filter(|object| text(object, "/metadata/uid") == self.uid);
            let mut object = object.ok_or(ReleaseError::Deleted)?;
            let before = status_of(&object)?;
            let (mut status, now) = (before.clone(), Timestamp::now());
            let events = change(&mut status, now);
            status.summarize(now);
            if status == before {
                return Ok(status);
            }
            if let Some(members) = object.as_object_mut() {
                let mut written = json!(status);
                drop_nulls(&mut written);
                members.insert("status".to_owned(), written);
            }
            let path = format!("{}/status", self.path());
            match self.applier.request(Method::PUT, &path, Some(&object)).await {
                Err(error) if error.code() == 409 => continue,
                Err(error) => return Err(error.into()),
                Ok(_) => events.into_iter().for_each(|notice| self.record(notice)),
            }
            return Ok(status);
        }
        Err(ReleaseError::Conflict)
    }

    /// Records an event, and logs it.
    pub(crate) fn record(&self, notice: PendingEvent) {
        let kind = if notice.is_warning {
            tracing::warn!(release = self.name, site = self.site_name(), "{}", notice.message);
            EventType::Warning
        } else {
            tracing::info!(release = self.name, site = self.site_name(), "{}", notice.message);
            EventType::Normal
        };
        let object = ObjectReference {
            api_version: Some(API_VERSION.to_owned()),
            kind: Some(if self.site.is_some() { SITE_KIND } else { KIND }.to_owned()),
            namespace: self.site.as_ref().map(|site| site.namespace.clone()),
            name: Some(self.name.clone()),
            uid: Some(self.uid.clone()),
            ..ObjectReference::default()
        };
        self.applier.recorder().event(&object, kind, notice.reason.into(), notice.message);
    }

    /// The items of the list at a path.
    pub(crate) async fn list(&self, path: &str) -> Result<Vec<Value>, ReleaseError> {
        let mut list = self.applier.request(Method::GET, path, None).await?;
        match list.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) => Ok(items),
            _ => Ok(Vec::new()),
        }
    }

    /// The Secret or ConfigMap that the spec refers to; `None` if it is optional and missing.
    pub(crate) async fn referenced(&self, reference: &ObjectRef) -> Result<Option<Value>, ReleaseError> {
        let is_meant = |one: &&Value| {
            ["/kind", "/metadata/namespace", "/metadata/name"].map(|field| text(one, field))
                == [reference.kind(), reference.namespace(), &reference.name]
        };
        if let Some(preview) = self.previews.iter().find(is_meant) {
            return Ok(Some(preview.clone()));
        }
        let (namespace, name) = (escape(reference.namespace()), escape(&reference.name));
        let path = format!("/api/v1/namespaces/{namespace}/{}/{name}", reference.plural());
        match optional(self.applier.request(Method::GET, &path, None).await)? {
            None if !reference.optional => Err(ReleaseError::MissingReference(reference.clone())),
            found => Ok(found),
        }
    }

    /// The data of the Secret or ConfigMap that the spec refers to.
    pub(crate) async fn data(
        &self,
        reference: &ObjectRef,
    ) -> Result<BTreeMap<String, Vec<u8>>, ReleaseError> {
        let object = self.referenced(reference).await?.unwrap_or_default();
        let decode = |value: &str| match reference.kind() {
            "Secret" => STANDARD.decode(value).unwrap_or_default(),
            _ => value.into(),
        };
        let data = object.get("data").and_then(Value::as_object).into_iter().flatten();
        Ok(data.map(|(key, value)| (key.clone(), decode(value.as_str().unwrap_or_default()))).collect())
    }

    /// The device's settings and the variables that the spec names; `None` without settings and without `postBuild`.
    pub(crate) async fn variables(&self) -> Result<Option<sampan_bundle::Variables>, ReleaseError> {
        // A value that a later one replaces need not be text.
        let mut values = BTreeMap::new();
        for reference in &self.spec.variable_sources() {
            for (key, value) in self.data(reference).await? {
                values.insert(key.clone(), decode_text(reference, &key, value));
            }
        }
        match &self.spec.post_build {
            Some(own) => {
                values.extend(own.substitute.iter().map(|(key, value)| (key.clone(), Ok(value.clone()))))
            }
            None if values.is_empty() => return Ok(None),
            None => {}
        }
        let mut variables = sampan_bundle::Variables::new();
        for (key, value) in values {
            variables.insert(key, value?);
        }
        trim_values(&mut variables);
        Ok(Some(variables))
    }
}

/// The value of a key in a Secret or ConfigMap as a string.
pub(crate) fn decode_text(reference: &ObjectRef, key: &str, value: Vec<u8>) -> Result<String, ReleaseError> {
    String::from_utf8(value)
        .map_err(|_| ReleaseError::NotUtf8 { key: key.to_owned(), object: reference.to_string() })
}

/// What to do if a Release does not exist.
#[derive(Clone, Copy)]
pub(crate) enum IfMissing {
    Fail,
    Create,
}

fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            members.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_is_not_utf8_is_refused_by_its_key() {
        let reference: ObjectRef =
            serde_json::from_value(json!({ "kind": "Secret", "name": "site" })).unwrap();
        assert_eq!(decode_text(&reference, "PASSWORD", "päss".into()).unwrap(), "päss");
        let error = decode_text(&reference, "PASSWORD", b"p\xe4ss".into()).unwrap_err();
        assert_eq!(error.to_string(), format!("the key PASSWORD of {reference} is not UTF-8"));
    }
}
