//! `GET /ui/readiness/GROUP/VERSION/PLURAL[/NAMESPACE]`: the readiness of objects, for the dashboard. The core group is
//! written `core`, and the query may have a `labelSelector` and a `fieldSelector`.
//!
//! The objects are read from the API with the rights of the user who asks, so the response reveals nothing else.

use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Method, Response, StatusCode, Uri};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use sampan_apiserver::Body;
use sampan_manifests::{Applier, ApplyError};
use sampan_readiness::{Readiness, readiness};
use serde_json::{Value, json};

use sampan_process::live::{self, text};

const PREFIX: &str = "/ui/readiness/";
/// How many objects are in memory at a time, and how many a response describes.
const PAGE: usize = 100;
const MAX_OBJECTS: usize = 5000;

/// A request for verdicts.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Query {
    /// The path and query of the list's first page.
    list: String,
    /// The same for the pods in its namespace.
    pods: String,
}

impl Query {
    /// `None` if this is no such request.
    pub(super) fn parse(uri: &Uri) -> Option<Self> {
        let segments: Vec<_> = uri.path().strip_prefix(PREFIX)?.split('/').collect();
        let (group, version, plural, namespace) = match *segments.as_slice() {
            _ if !segments.iter().all(|segment| live::is_path_segment(segment)) => return None,
            [group, version, plural] => (group, version, plural, String::new()),
            [group, version, plural, namespace] => {
                (group, version, plural, format!("/namespaces/{namespace}"))
            }
            _ => return None,
        };
        let root = if group == "core" { "/api".to_owned() } else { format!("/apis/{group}") };
        let is_selector =
            |pair: &&str| pair.starts_with("labelSelector=") || pair.starts_with("fieldSelector=");
        let selectors = uri.query().unwrap_or_default().split('&').filter(is_selector);
        let selectors: String = selectors.flat_map(|pair| ["&", pair]).collect();
        Some(Self {
            list: format!("{root}/{version}{namespace}/{plural}?limit={PAGE}{selectors}"),
            pods: format!("/api/v1{namespace}/pods?limit={PAGE}"),
        })
    }

    /// Reads the objects through `client`. A refusal of the API is passed on.
    pub(super) async fn respond(self, client: kube::Client) -> Response<Body> {
        let (code, body) = match self.verdicts(&Applier::new(client, "sampan-dashboard")).await {
            Ok(items) => (StatusCode::OK, json!({"items": items})),
            Err(error) => {
                let code = StatusCode::from_u16(error.code()).unwrap_or(StatusCode::BAD_GATEWAY);
                (code, json!({"message": error.to_string()}))
            }
        };
        let mut response = Response::new(Body::from(body.to_string()));
        *response.status_mut() = code;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }

    async fn verdicts(&self, api: &Applier) -> Result<Vec<Value>, ApplyError> {
        let (mut verdicts, mut path) = (Vec::new(), self.list.clone());
        let mut misconfigured = None;
        for _ in 0..MAX_OBJECTS / PAGE {
            let page = api.request(Method::GET, &path, None).await?;
            let next = next_page(&self.list, &page);
            for object in live::typed_items(page) {
                if misconfigured.is_none() && sampan_readiness::pod_selector(&object).is_some() {
                    misconfigured = Some(self.misconfigured_pods(api).await);
                }
                verdicts.push(verdict(api, &object, misconfigured.as_deref().unwrap_or_default()).await);
            }
            let Some(next) = next else { break };
            path = next;
        }
        Ok(verdicts)
    }

    /// The metadata of the pods that report invalid settings or failing calls. The counts in their workloads' statuses do not show that.
    async fn misconfigured_pods(&self, api: &Applier) -> Vec<Value> {
        let mut found = Vec::new();
        let mut path = self.pods.clone();
        for _ in 0..MAX_OBJECTS / PAGE {
            // The user may not be allowed to list pods.
            let Ok(page) = api.request(Method::GET, &path, None).await else { break };
            let pods =
                live::items(&page, "/items").iter().filter(|pod| sampan_readiness::has_own_problem(pod));
            found.extend(pods.map(|pod| json!({"metadata": pod.get("metadata")})));
            let Some(next) = next_page(&self.pods, &page) else { break };
            path = next;
        }
        found
    }
}

/// The path of the page that follows this one in a list.
fn next_page(list: &str, page: &Value) -> Option<String> {
    match text(page, "/metadata/continue") {
        "" => None,
        token => Some(format!("{list}&continue={}", utf8_percent_encode(token, NON_ALPHANUMERIC))),
    }
}

async fn verdict(api: &Applier, object: &Value, misconfigured: &[Value]) -> Value {
    let mut verdict = readiness(object, &[]);
    let may_be_own = |pod: &Value| {
        text(pod, "/metadata/namespace") == text(object, "/metadata/namespace")
            && sampan_readiness::owns(object, pod)
    };
    // Pods add the cause. A user who may not list them gets what the object's status says.
    if !verdict.is_ready() || misconfigured.iter().any(may_be_own) {
        verdict = readiness(object, &live::pods_of(api, object).await.unwrap_or_default());
    }
    let state = match verdict {
        Readiness::Ready => "Ready",
        Readiness::InProgress(_) => "InProgress",
        Readiness::Failed(_) => "Failed",
    };
    let (namespace, name) = (text(object, "/metadata/namespace"), text(object, "/metadata/name"));
    let mut described =
        json!({"namespace": namespace, "name": name, "state": state, "cause": verdict.cause()});
    // The cause of a pod that is not ready names its problems already.
    if verdict.is_ready()
        && let Some(problem) = sampan_readiness::problem(object)
        && let Some(fields) = described.as_object_mut()
    {
        fields.insert("problem".to_owned(), problem.into());
    }
    described
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_becomes_a_list_and_nothing_else() {
        for (rest, list) in [
            ("core/v1/nodes", Some("/api/v1/nodes?limit=100")),
            (
                "apps/v1/deployments/shop?watch=1&labelSelector=a%3Db",
                Some("/apis/apps/v1/namespaces/shop/deployments?limit=100&labelSelector=a%3Db"),
            ),
            ("core/v1", None),
            ("core/v1/pods/shop/log", None),
            ("core/v1/pods%2Fweb%2Flog/shop", None),
            ("../v1/pods", None),
        ] {
            let query = Query::parse(&format!("{PREFIX}{rest}").parse().unwrap());
            assert_eq!(query.map(|query| query.list).as_deref(), list, "{rest}");
        }
    }
}
