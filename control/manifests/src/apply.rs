//! Applies an object as `kubectl apply` does, with the same annotation, so that both
//! can be used for the same objects.

mod cause;
mod job;
mod once;
mod owned;
mod target;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{Method, Request, StatusCode};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResource;
use parking_lot::Mutex;
use sampan_api::cause::Cause;
use sampan_api::patch::three_way;
use sampan_api::schema;
use sampan_client::Recorder;
use serde_json::{Value, json};
use tokio::time::Instant;

pub use self::once::DryRun;
pub(crate) use self::owned::belongs_to_cluster;
pub use self::owned::{changed_keys, has_generated_keys};
pub use self::target::Target;
use self::target::escape;
use crate::prune::{KEPT, KEPT_REASON};

/// kubectl's annotation with the object that was applied last.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// How long temporary errors (a conflict, a new namespace without its service account) are retried.
const RETRY_FOR: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(50);
/// The media type of a list that has only the metadata of its objects.
const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
/// The largest response, in bytes. Only a list can have more than a few megabytes.
const MAX_RESPONSE: u64 = 256 << 20;
const JSON: &str = "application/json";

/// The reason of the error for a kind that the API does not serve.
const UNKNOWN_KIND: &str = "UnknownKind";

/// The result of applying an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The object did not exist and was created.
    Created,
    /// The object existed and was updated.
    Configured,
    /// The object already matched the manifest.
    Unchanged,
    /// It could not be changed, so it was deleted and created again.
    Replaced,
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Created => "created",
            Self::Configured => "configured",
            Self::Unchanged => "unchanged",
            Self::Replaced => "replaced",
        })
    }
}

/// Why a request to the API failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ApplyError {
    code: u16,
    reason: String,
    message: String,
    status: Option<Box<Value>>,
}

impl ApplyError {
    fn new(message: impl Into<String>) -> Self {
        Self { code: 0, reason: String::new(), message: message.into(), status: None }
    }

    /// The `Status` of the API's response, if it had one.
    pub fn status(&self) -> Option<&Value> {
        self.status.as_deref()
    }

    /// The message of the response's cause of this kind, if it has one.
    pub fn find_cause(&self, cause: Cause) -> Option<&str> {
        cause::find(self.status()?, cause)
    }

    /// The HTTP status of the API's response; 0 if there was none.
    pub fn code(&self) -> u16 {
        self.code
    }

    /// Whether the API has refused the object itself, so that sending it again would not help.
    pub fn is_refusal(&self) -> bool {
        self.reason == UNKNOWN_KIND
            || (matches!(self.code, 400 | 402..=407 | 409..=499) && !self.is_transient())
    }

    /// Whether the API does not serve the object's kind.
    pub fn is_unknown_kind(&self) -> bool {
        self.reason == UNKNOWN_KIND
    }

    /// Whether the cluster has no room for the object (507).
    pub fn is_full(&self) -> bool {
        self.code == StatusCode::INSUFFICIENT_STORAGE
    }

    /// Whether the object exceeds the server's quota or memory. Unlike a full disk, that is the object's fault.
    pub fn is_over_limit(&self) -> bool {
        matches!(self.reason.as_str(), "QuotaExceeded" | "InsufficientMemory")
    }

    /// Whether the error may be temporary.
    fn is_transient(&self) -> bool {
        (matches!(self.code, 429 | 500..) && !self.is_full()) || self.is_race()
    }

    /// Whether the request has lost a race with another client or a controller, so that it can be repeated.
    pub fn is_race(&self) -> bool {
        matches!(self.reason.as_str(), "Conflict" | "AlreadyExists")
            // A new namespace has no default service account yet.
            || self.find_cause(Cause::ServiceAccountNotFound).is_some()
    }
}

/// A response of the API.
struct ApiResponse {
    object: Value,
    warnings: Vec<String>,
}

/// Applies objects.
pub struct Applier {
    client: kube::Client,
    manager: &'static str,
    resources: Arc<Mutex<HashMap<String, Vec<APIResource>>>>,
    recorder: Arc<OnceLock<Recorder>>,
    /// The only namespace whose objects it applies.
    pub(crate) namespace: Option<String>,
    seed: Option<Arc<[u8]>>,
}

impl Applier {
    /// An applier with the field manager `manager`.
    pub fn new(client: kube::Client, manager: &'static str) -> Self {
        Self {
            client,
            manager,
            resources: Arc::default(),
            recorder: Arc::default(),
            namespace: None,
            seed: None,
        }
    }

    /// Derives the generated keys of Secrets from a secret that outlives the database, instead of from random numbers. So
    /// they fit the data of recovered claims.
    #[must_use]
    pub fn with_seed(self, seed: Arc<[u8]>) -> Self {
        Self { seed: Some(seed), ..self }
    }

    fn to_store(&self, target: &Target, object: &Value, live: Option<&Value>) -> Result<Value, ApplyError> {
        owned::to_store(object, live, owned::Source { seed: self.seed.as_deref(), secret: target })
    }

    /// An applier that refuses all objects outside a namespace. It shares this one's discovery and recorder.
    #[must_use]
    pub fn confined_to(&self, namespace: String) -> Self {
        Self { namespace: Some(namespace), ..self.unconfined() }
    }

    pub(crate) fn unconfined(&self) -> Self {
        let (resources, recorder) = (Arc::clone(&self.resources), Arc::clone(&self.recorder));
        Self {
            client: self.client.clone(),
            manager: self.manager,
            resources,
            recorder,
            namespace: None,
            seed: self.seed.clone(),
        }
    }

    /// Records events in the name of the field manager.
    pub fn recorder(&self) -> &Recorder {
        self.recorder.get_or_init(|| Recorder::new(self.client.clone(), self.manager, ""))
    }

    /// Creates or changes the object; also returns the API's warnings.
    pub async fn apply(&self, object: &Value) -> Result<(Target, Outcome, Vec<String>), ApplyError> {
        let target = self.target(object).await?;
        let until = Instant::now() + RETRY_FOR;
        loop {
            match self.attempt(&target, object).await {
                Err(refusal) if refusal.is_transient() && Instant::now() < until => {
                    tokio::time::sleep(PAUSE).await
                }
                Err(refusal) => return Err(refusal),
                Ok((outcome, warnings)) => return Ok((target, outcome, warnings)),
            }
        }
    }

    /// Checks the object with a dry run, as far as that is possible before the objects that it needs
    /// exist. Changes nothing.
    ///
    /// # Errors
    /// With the reason for the refusal.
    pub async fn check(&self, object: &Value) -> Result<(), ApplyError> {
        match self.dry_run(object).await {
            Err(refusal) if !matches!(refusal.code, 0 | 400 | 422) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Applies the object as a dry run, and returns it as it would be stored. Returns every error, also those about
    /// objects that it needs.
    pub async fn dry_run(&self, object: &Value) -> Result<Value, ApplyError> {
        let target = self.target(object).await?;
        // Objects of some kinds are replaced if they cannot be changed.
        match self.get(&target).await?.filter(|_| !target.runs_once()) {
            None => self.dry_run_as_new(object).await.map(|()| object.clone()),
            Some(live) => {
                let wanted = self.to_store(&target, object, Some(&live))?;
                Ok(self.write(Method::PUT, &target.path(), &wanted, "&dryRun=All").await?.object)
            }
        }
    }

    /// Creates the object as a dry run. That its name is taken is no error: the API validates an object first.
    pub async fn dry_run_as_new(&self, object: &Value) -> Result<(), ApplyError> {
        let target = self.target(object).await?;
        match self
            .write(Method::POST, &target.collection(), &self.to_store(&target, object, None)?, "&dryRun=All")
            .await
        {
            Err(refusal) if refusal.reason != "AlreadyExists" => Err(refusal),
            _ => Ok(()),
        }
    }

    async fn attempt(&self, target: &Target, object: &Value) -> Result<(Outcome, Vec<String>), ApplyError> {
        let mut live = self.get(target).await?;
        if live.as_ref().is_some_and(|live| live.pointer("/metadata/deletionTimestamp").is_some()) {
            self.wait_deleted(target).await?;
            live = None;
        }
        let wanted = self.to_store(target, object, live.as_ref())?;
        match self.store(target, &wanted, live.as_ref(), DryRun::None).await {
            Err(refusal) if live.is_some() && refusal.code == 422 && target.runs_once() => {
                self.delete(target).await?;
                self.wait_deleted(target).await?;
                let made = self.create(target, &self.to_store(target, object, None)?).await?;
                Ok((Outcome::Replaced, made.warnings))
            }
            result => result,
        }
    }

    /// The live object, if it exists.
    pub async fn get(&self, target: &Target) -> Result<Option<Value>, ApplyError> {
        match self.call(Method::GET, &target.path(), None).await {
            Ok(answer) => Ok(Some(answer.object)),
            Err(refusal) if refusal.code == 404 => Ok(None),
            Err(refusal) => Err(refusal),
        }
    }

    /// Objects of the core group in a namespace, by a selector.
    pub async fn list(
        &self,
        namespace: &str,
        plural: &str,
        by: &str,
        selector: &str,
    ) -> Result<Vec<Value>, ApplyError> {
        let (namespace, selector) = (escape(namespace), escape(selector));
        let path = format!("/api/v1/namespaces/{namespace}/{plural}?{by}={selector}");
        Ok(items(self.call(Method::GET, &path, None).await?.object))
    }

    /// The objects of the list at a path, with only their metadata.
    pub async fn list_metadata(&self, path: &str) -> Result<Vec<Value>, ApplyError> {
        Ok(items(self.send(Method::GET, path, None, METADATA_LIST).await?.object))
    }

    /// Changes the object with a JSON merge patch.
    pub async fn patch(&self, target: &Target, patch: &Value) -> Result<(), ApplyError> {
        self.write(Method::PATCH, &target.path(), patch, "").await.map(drop)
    }

    async fn create(&self, target: &Target, object: &Value) -> Result<ApiResponse, ApplyError> {
        self.write(Method::POST, &target.collection(), object, "").await
    }

    /// Sends an object; `options` are added to those of all writes.
    async fn write(
        &self,
        method: Method,
        path: &str,
        object: &Value,
        options: &str,
    ) -> Result<ApiResponse, ApplyError> {
        let manager = self.manager;
        let path = format!("{path}?fieldManager={manager}&fieldValidation=Strict{options}");
        self.call(method, &path, Some(object)).await
    }

    /// Deletes the object and its dependents. A missing object is no error.
    pub async fn delete(&self, target: &Target) -> Result<(), ApplyError> {
        let options = json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": "Background"});
        match self.call(Method::DELETE, &target.path(), Some(&options)).await {
            Err(refusal) if refusal.code != 404 => Err(refusal),
            _ => Ok(()),
        }
    }

    /// Waits until an object that is being deleted does not exist any more.
    async fn wait_deleted(&self, target: &Target) -> Result<(), ApplyError> {
        const MAX_WAIT: Duration = Duration::from_secs(90);
        let until = Instant::now() + MAX_WAIT;
        while self.get(target).await?.is_some() {
            if Instant::now() >= until {
                return Err(ApplyError::new("the object is being deleted, but still exists"));
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Finds an object's address in the API.
    pub async fn target(&self, object: &Value) -> Result<Target, ApplyError> {
        let text = |path: &str| object.pointer(path).and_then(Value::as_str).unwrap_or_default().to_owned();
        let (api_version, kind, name) = (text("/apiVersion"), text("/kind"), text("/metadata/name"));
        let resource = self.resource(&api_version, &kind).await?;
        let namespace = match text("/metadata/namespace") {
            _ if !resource.namespaced => None,
            none if none.is_empty() => Some("default".to_owned()),
            namespace => Some(namespace),
        };
        if let Some(own) = self.namespace.as_ref().filter(|_| namespace != self.namespace) {
            let place =
                namespace.map_or("cluster-scoped".to_owned(), |other| format!("in the namespace {other}"));
            let message = format!("it is {place}, but only objects in the namespace {own} are allowed");
            return Err(ApplyError { code: StatusCode::FORBIDDEN.as_u16(), ..ApplyError::new(message) });
        }
        Ok(Target { api_version, kind, namespace, name, plural: resource.name })
    }

    async fn resource(&self, api_version: &str, kind: &str) -> Result<APIResource, ApplyError> {
        let of_kind = |all: &[APIResource]| {
            all.iter().find(|resource| resource.kind == kind && !resource.name.contains('/')).cloned()
        };
        if let Some(found) = self.resources.lock().get(api_version).and_then(|all| of_kind(all)) {
            return Ok(found);
        }
        let root = if api_version.contains('/') { "apis" } else { "api" };
        let all: Vec<APIResource> =
            match self.call(Method::GET, &format!("/{root}/{api_version}"), None).await {
                Ok(list) => list
                    .object
                    .get("resources")
                    .filter(|resources| !resources.is_null())
                    .map_or_else(|| Ok(Vec::new()), sampan_client::from_json)
                    .map_err(|error| ApplyError::new(format!("invalid list of resources: {error}")))?,
                Err(refusal) if refusal.code == 404 => Vec::new(),
                // It says nothing about the object.
                Err(refusal) => return Err(ApplyError::new(refusal.message)),
            };
        let found = of_kind(&all);
        self.resources.lock().insert(api_version.to_owned(), all);
        found.ok_or_else(|| ApplyError {
            reason: UNKNOWN_KIND.to_owned(),
            ..ApplyError::new(format!("no kind {kind:?} in version {api_version:?} here"))
        })
    }

    /// Sends any request to the API, with a body of JSON; returns the response's object.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, ApplyError> {
        Ok(self.call(method, path, body).await?.object)
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<ApiResponse, ApplyError> {
        self.send(method, path, body, JSON).await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        accept: &str,
    ) -> Result<ApiResponse, ApplyError> {
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { JSON };
        let failed = |error: &dyn std::error::Error| ApplyError::new(sampan_util::error::chain(error));
        let bytes = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(http::header::CONTENT_TYPE, content_type)
            .header(http::header::ACCEPT, accept)
            .body(bytes)
            .map_err(|error| failed(&error))?;
        let response = crate::send_patiently(&self.client, request).await.map_err(|error| failed(&error))?;
        let (head, body) = response.into_parts();
        let bytes =
            sampan_util::bounded::collect(body, MAX_RESPONSE).await.map_err(|error| failed(&error))?;
        let object: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        if head.status >= StatusCode::BAD_REQUEST {
            return Err(refusal(head.status, &object));
        }
        let warnings = head.headers.get_all(http::header::WARNING).iter();
        let warnings =
            warnings.filter_map(|value| warning(&String::from_utf8_lossy(value.as_bytes()))).collect();
        Ok(ApiResponse { object, warnings })
    }
}

fn items(mut list: Value) -> Vec<Value> {
    match list.get_mut("items").map(Value::take) {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    }
}

fn refusal(code: StatusCode, status: &Value) -> ApplyError {
    let text = |key: &str| status.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
    let message = match text("message") {
        none if none.is_empty() => format!("the API returned {code}"),
        message => message,
    };
    let status = status.get("message").map(|_| Box::new(status.clone()));
    ApplyError { code: code.as_u16(), reason: text("reason"), message, status }
}

/// The text of a warning header, `299 - "text"`.
pub fn warning(header: &str) -> Option<String> {
    let text = header.split_once('"')?.1.rsplit_once('"')?.0;
    Some(text.replace("\\\"", "\"").replace("\\\\", "\\"))
}

/// The object with kubectl's annotation.
fn annotated(object: &Value) -> Value {
    let mut object = object.clone();
    let annotation = {
        if let Some(annotations) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut)
        {
            annotations.remove(LAST_APPLIED);
        }
        super::outline::annotation(&object)
    };
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        match metadata.entry("annotations").or_insert_with(|| json!({})) {
            Value::Object(annotations) => {
                drop(annotations.insert(LAST_APPLIED.to_owned(), annotation.into()))
            }
            none => *none = json!({ LAST_APPLIED: annotation }),
        }
    }
    object
}

/// The live object with the changes of the manifest. One that pruning has kept is taken over again.
fn merged(annotated: &Value, live: &Value) -> Value {
    let text = |key: &str| annotated.get(key).and_then(Value::as_str).unwrap_or_default();
    let (group, version) = text("apiVersion").split_once('/').unwrap_or(("", text("apiVersion")));
    let annotation = live.pointer("/metadata/annotations").and_then(|all| all.get(LAST_APPLIED));
    let before =
        annotation.and_then(|annotation| serde_json::from_str(annotation.as_str()?).ok()).unwrap_or_default();
    let mut merged = three_way::merge(schema::kind(group, version, text("kind")), &before, annotated, live);
    for (map, key) in [("/metadata/labels", KEPT), ("/metadata/annotations", KEPT_REASON)] {
        if let Some(members) = merged.pointer_mut(map).and_then(Value::as_object_mut) {
            members.remove(key);
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_applied_object_is_stored_as_kubectl_does() {
        let file =
            json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "a"}, "data": {"x": "1"}});
        let first = annotated(&file);
        let annotation = first["metadata"]["annotations"][LAST_APPLIED].as_str().unwrap();
        assert_eq!(serde_json::from_str::<Value>(annotation).unwrap(), file);
        assert!(annotation.ends_with('\n'));
        // kubectl's output can be applied again.
        let mut bare = first.clone();
        bare["metadata"]["annotations"] = json!({});
        assert_eq!(annotated(&first), annotated(&bare));

        let mut live = first.clone();
        live["metadata"]["uid"] = json!("u");
        assert_eq!(merged(&first, &live), live);
        let mut kept = live.clone();
        kept["metadata"]["labels"] = json!({KEPT: "true", "a": "b"});
        assert_eq!(merged(&first, &kept)["metadata"]["labels"], json!({"a": "b"}));
        let changed = annotated(
            &json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "a"}, "data": {"y": "1"}}),
        );
        assert_eq!(merged(&changed, &live)["data"], json!({"y": "1"}));
    }

    #[test]
    fn warnings_are_read() {
        assert_eq!(
            warning(r#"299 - "unknown field \"spec.x\"""#).as_deref(),
            Some(r#"unknown field "spec.x""#)
        );
        assert_eq!(warning("299 - none"), None);
    }
}
