//! Applies an object as `kubectl apply` does, with the same annotation, so that both
//! can be used for the same objects.

mod once;

use std::collections::HashMap;
use std::time::Duration;

use http::{Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResource;
use kube::client::Body;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use sampan_api::patch::three_way;
use sampan_api::schema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

pub use once::DryRun;

/// kubectl's annotation with the object that was applied last.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// How long temporary errors (a conflict, a new namespace without its service account) are retried.
const RETRY_FOR: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(50);
/// Kinds whose objects can hardly be changed; they are deleted and created again instead.
const REPLACED: [&str; 2] = ["Pod", "Job"];

/// The reason of the error for a kind that the API does not serve.
const UNKNOWN_KIND: &str = "UnknownKind";

/// An object by its address in the API.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Target {
    /// The object's API group and version.
    pub api_version: String,
    /// The object's kind.
    pub kind: String,
    /// `None` for objects of the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The object's name.
    pub name: String,
    /// The resource's plural name, as used in URLs.
    pub(crate) plural: String,
}

/// Percent-encodes a segment of a URL's path, or a value of its query.
fn escape(text: &str) -> PercentEncode<'_> {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, RESERVED)
}

impl Target {
    /// Its path in the API.
    fn path(&self) -> String {
        format!("{}/{}", self.collection(), escape(&self.name))
    }

    fn collection(&self) -> String {
        let root = if self.api_version.contains('/') { "/apis" } else { "/api" };
        let version = &self.api_version;
        let namespace = self.namespace.as_ref().map(|namespace| format!("/namespaces/{}", escape(namespace)));
        format!("{root}/{version}{}/{}", namespace.unwrap_or_default(), self.plural)
    }
}

/// `deployment.apps/web`, as kubectl calls it.
impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.kind.to_lowercase())?;
        if let Some((group, _)) = self.api_version.split_once('/') {
            write!(f, ".{group}")?;
        }
        write!(f, "/{}", self.name)
    }
}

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

    /// Whether the error may be temporary.
    fn is_transient(&self) -> bool {
        matches!(self.code, 429 | 500..) || self.is_race()
    }

    /// Whether the request has lost a race with another client or a controller, so that it can be repeated.
    pub fn is_race(&self) -> bool {
        matches!(self.reason.as_str(), "Conflict" | "AlreadyExists")
            // A new namespace has no default service account yet.
            || (self.code == 403 && self.message.contains("error looking up service account"))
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
    resources: Mutex<HashMap<String, Vec<APIResource>>>,
}

impl Applier {
    /// An applier with the field manager `manager`.
    pub fn new(client: kube::Client, manager: &'static str) -> Self {
        Self { client, manager, resources: Mutex::default() }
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
            result => result,
        }
    }

    /// Applies the object as a dry run; returns every error, also those about objects that it needs.
    pub async fn dry_run(&self, object: &Value) -> Result<(), ApplyError> {
        let target = self.target(object).await?;
        // Objects of some kinds are replaced if they cannot be changed.
        match self.get(&target).await?.filter(|_| !REPLACED.contains(&target.kind.as_str())) {
            None => self.dry_run_as_new(object).await,
            Some(live) => {
                let wanted = merged(&annotated(object), &live);
                self.write(Method::PUT, &target.path(), &wanted, "&dryRun=All").await.map(drop)
            }
        }
    }

    /// Creates the object as a dry run. That its name is taken is no error: the API validates an object first.
    pub async fn dry_run_as_new(&self, object: &Value) -> Result<(), ApplyError> {
        let target = self.target(object).await?;
        match self.write(Method::POST, &target.collection(), &annotated(object), "&dryRun=All").await {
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
        match self.apply_once(target, object, live.as_ref(), DryRun::None).await {
            Err(refusal)
                if live.is_some() && refusal.code == 422 && REPLACED.contains(&target.kind.as_str()) =>
            {
                self.delete(target).await?;
                self.wait_deleted(target).await?;
                let made = self.create(target, &annotated(object)).await?;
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
        let mut list = self.call(Method::GET, &path, None).await?.object;
        match list.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) => Ok(items),
            _ => Ok(Vec::new()),
        }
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
        Ok(Target { api_version, kind, namespace, name, plural: resource.name })
    }

    async fn resource(&self, api_version: &str, kind: &str) -> Result<APIResource, ApplyError> {
        let of_kind = |all: &[APIResource]| {
            all.iter().find(|resource| resource.kind == kind && !resource.name.contains('/')).cloned()
        };
        if let Some(found) = self.resources.lock().get(api_version).and_then(|all| of_kind(all)) {
            return Ok(found);
        }
        let all = if api_version.contains('/') {
            self.client.list_api_group_resources(api_version).await
        } else {
            self.client.list_core_api_resources(api_version).await
        };
        let all = match all {
            Ok(all) => all.resources,
            Err(kube::Error::Api(status)) if status.code == 404 => Vec::new(),
            Err(error) => return Err(ApplyError::new(sampan_util::error::chain(&error))),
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
        let failed = |error: &dyn std::error::Error| ApplyError::new(sampan_util::error::chain(error));
        let bytes = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(Body::from(bytes))
            .map_err(|error| failed(&error))?;
        let response = self.client.send(request).await.map_err(|error| failed(&error))?;
        let (head, body) = response.into_parts();
        let bytes = body.collect().await.map_err(|error| failed(&error))?.to_bytes();
        let object: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        if head.status >= StatusCode::BAD_REQUEST {
            return Err(refusal(head.status, &object));
        }
        let warnings = head.headers.get_all(http::header::WARNING).iter();
        let warnings = warnings.filter_map(|value| warning(value.to_str().ok()?)).collect();
        Ok(ApiResponse { object, warnings })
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

/// The live object with the changes of the manifest.
fn merged(annotated: &Value, live: &Value) -> Value {
    let text = |key: &str| annotated.get(key).and_then(Value::as_str).unwrap_or_default();
    let (group, version) = text("apiVersion").split_once('/').unwrap_or(("", text("apiVersion")));
    let annotation = live.pointer("/metadata/annotations").and_then(|all| all.get(LAST_APPLIED));
    let before =
        annotation.and_then(|annotation| serde_json::from_str(annotation.as_str()?).ok()).unwrap_or_default();
    three_way::merge(schema::kind(group, version, text("kind")), &before, annotated, live)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_in_paths() {
        let target = Target {
            api_version: "rbac.authorization.k8s.io/v1".into(),
            kind: "Role".into(),
            namespace: Some("a/b".into()),
            name: "on-call team?#".into(),
            plural: "roles".into(),
        };
        assert_eq!(
            target.path(),
            "/apis/rbac.authorization.k8s.io/v1/namespaces/a%2Fb/roles/on-call%20team%3F%23"
        );
    }

    #[test]
    fn targets_have_the_paths_and_names_of_kubernetes() {
        let target = |api_version: &str, namespace: Option<&str>| Target {
            api_version: api_version.into(),
            kind: "Deployment".into(),
            namespace: namespace.map(Into::into),
            name: "web".into(),
            plural: "deployments".into(),
        };
        let apps = target("apps/v1", Some("shop"));
        assert_eq!(apps.path(), "/apis/apps/v1/namespaces/shop/deployments/web");
        assert_eq!(apps.to_string(), "deployment.apps/web");
        assert_eq!(target("v1", None).path(), "/api/v1/deployments/web");
        assert_eq!(target("v1", None).to_string(), "deployment/web");
    }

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
