//! Metrics: one recorder for the process, rendered as Prometheus text.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response};
use http_body_util::BodyExt;
use metrics::{Gauge, Label, counter, gauge, histogram};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use sampan_api::scheme::{Scheme, Verb};
use sampan_store::Storage;

use crate::body::Body;
use crate::request::{Query, RequestInfo};
use crate::state::ServerState;

const REQUESTS: &str = "apiserver_request_total";
const LATENCY: &str = "apiserver_request_duration_seconds";
const BUCKETS: &[f64] = &[0.001, 0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];
/// How often samples are folded into their buckets between scrapes.
const UPKEEP: Duration = Duration::from_secs(30);

/// The process's recorder. Where another one was installed before, there is nothing to render.
fn handle() -> Option<&'static PrometheusHandle> {
    static HANDLE: OnceLock<Option<PrometheusHandle>> = OnceLock::new();
    let made = HANDLE.get_or_init(|| {
        let builder =
            PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".into()), BUCKETS);
        let recorder = builder.ok()?.build_recorder();
        let handle = recorder.handle();
        metrics::set_global_recorder(recorder).ok().map(|()| handle)
    });
    made.as_ref()
}

/// Installs the recorder, and keeps it small until `shutdown`.
pub(crate) fn start(shutdown: tokio_util::sync::CancellationToken) {
    let Some(handle) = handle() else { return };
    sampan_util::spawn(async move {
        while tokio::time::timeout(UPKEEP, shutdown.cancelled()).await.is_err() {
            handle.run_upkeep();
        }
    });
}

/// The metrics as Prometheus text.
pub(crate) fn render(state: &ServerState) -> String {
    #[expect(clippy::cast_precision_loss, reason = "a gauge is a floating point number")]
    let float = |value: u64| value as f64;
    gauge!("sampan_store_revision").set(float(state.storage.revision().0));
    gauge!("sampan_watch_cache_revision").set(float(state.caches.progress()));
    for registry in state.catalog().registries() {
        let (objects, watchers) = registry.cacher().counts();
        let resource = registry.resource();
        let labels = [("group", resource.group.clone()), ("resource", resource.plural.clone())];
        gauge!("apiserver_resource_objects", &labels).set(float(objects as u64));
        gauge!("apiserver_storage_objects", "resource" => resource.qualified()).set(float(objects as u64));
        gauge!("apiserver_registered_watchers", &labels).set(float(watchers as u64));
    }
    let mut text = handle().map(PrometheusHandle::render).unwrap_or_default();
    if let Some(figures) = &state.figures {
        text.push_str(&figures());
    }
    text
}

/// A request that is being served, with the labels that Kubernetes gives it. Only names that we serve become labels,
/// so that no client can make up new ones.
pub(crate) struct Running {
    labels: Vec<Label>,
    begun: Instant,
    long_running: bool,
    counted: Counted,
}

/// Counts as one in a gauge until it is dropped.
struct Counted(Gauge);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
}

impl Running {
    /// Counts a request as running.
    pub(crate) fn begin(scheme: &Scheme, info: &RequestInfo, query: &Query, headers: &HeaderMap) -> Self {
        let long_running = info.is_long_running(query);
        let verb = if long_running && info.verb != "watch" { "CONNECT" } else { verb(info, headers) };
        let resource = scheme.by_gvr(&info.group, &info.version, &info.resource);
        let subresource = resource.and_then(|r| r.subresource(&info.subresource)).map(|s| s.name.clone());
        let mut labels = vec![
            Label::new("component", resource.map_or("", |_| "apiserver")),
            Label::new("group", resource.map(|r| r.group.clone()).unwrap_or_default()),
            Label::new("resource", resource.map(|r| r.plural.clone()).unwrap_or_default()),
            Label::new("scope", resource.map_or("", |_| scope(info))),
            Label::new("subresource", subresource.unwrap_or_default()),
            Label::new("verb", verb),
            Label::new("version", resource.map(|r| r.version.clone()).unwrap_or_default()),
        ];
        let gauge = match verb {
            _ if long_running => gauge!("apiserver_longrunning_requests", labels.clone()),
            "GET" | "LIST" => gauge!("apiserver_current_inflight_requests", "request_kind" => "readOnly"),
            _ => gauge!("apiserver_current_inflight_requests", "request_kind" => "mutating"),
        };
        gauge.increment(1);
        labels.insert(1, Label::new("dry_run", query.get("dryRun").map_or("", |_| "All")));
        Self { labels, begun: Instant::now(), long_running, counted: Counted(gauge) }
    }

    /// Counts the answer. A long-running request goes on until its body is dropped.
    pub(crate) fn answered(self, response: Response<Body>) -> Response<Body> {
        let Self { labels, begun, long_running, counted } = self;
        let code = Label::new("code", response.status().as_u16().to_string());
        counter!(REQUESTS, [std::slice::from_ref(&code), &labels].concat()).increment(1);
        if !long_running {
            histogram!(LATENCY, labels).record(begun.elapsed());
            return response;
        }
        response.map(|body| {
            Body::new(body.map_err(move |error| {
                let _owned_by_the_body = &counted;
                error
            }))
        })
    }
}

fn verb(info: &RequestInfo, headers: &HeaderMap) -> &'static str {
    let applies =
        || headers.get(CONTENT_TYPE).is_some_and(|ty| ty.as_bytes().starts_with(b"application/apply-patch"));
    match Verb::parse(&info.verb) {
        Some(Verb::Create) => "POST",
        Some(Verb::Delete | Verb::DeleteCollection) => "DELETE",
        Some(Verb::Get) => "GET",
        Some(Verb::List) => "LIST",
        Some(Verb::Patch) if applies() => "APPLY",
        Some(Verb::Patch) => "PATCH",
        Some(Verb::Update) => "PUT",
        Some(Verb::Watch) => "WATCH",
        None => "other",
    }
}

fn scope(info: &RequestInfo) -> &'static str {
    if !info.name.is_empty() || info.verb == "create" {
        "resource"
    } else if info.namespace.is_empty() {
        "cluster"
    } else {
        "namespace"
    }
}
