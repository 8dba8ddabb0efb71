//! Metrics, rendered as Prometheus text: those of the process, and each server's own.

mod certificates;
mod request_record;
mod requests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use sampan_api::scheme::Verb;
use sampan_api::version::GIT_VERSION;
use sampan_store::Storage;
use sampan_util::exposition::{Exposition, MetricType};
use sampan_util::recorded;

use crate::body::Body;
use crate::catalog::Catalog;
use crate::request::{Query, RequestInfo};
use crate::state::ServerState;
pub(crate) use certificates::ClientCertificate;
use request_record::RequestRecord;
pub(crate) use request_record::{count_termination, exclude_from_sli};
pub(crate) use requests::RequestMetrics;
use requests::{Labels, Series};

/// The metrics as Prometheus text.
pub(crate) async fn render(state: &ServerState) -> String {
    let mut text = render_own(state);
    if let Some(figures) = &state.figures {
        text.push_str(&figures().await);
    }
    text
}

fn render_own(state: &ServerState) -> String {
    let catalog = state.catalog();
    // A request that began with an older catalog may have added a series since its resource was removed.
    state.requests.retain(&catalog.scheme);
    let mut own = Exposition::default();
    state.requests.render(&mut own);
    render_resources(&catalog, &mut own);
    render_server(state, &mut own);
    recorded::render(&mut own);
    own.finish() + &sampan_util::process::metrics()
}

/// Appends the server's version, the availability of aggregated APIs, and the quota.
fn render_server(state: &ServerState, out: &mut Exposition) {
    let mut numbers = GIT_VERSION.trim_start_matches('v').split('.');
    let (major, minor) = (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default());
    out.family("kubernetes_build_info", MetricType::Gauge, "");
    out.sample(&[("git_version", GIT_VERSION), ("major", major), ("minor", minor)], 1);
    out.family("aggregator_unavailable_apiservice", MetricType::Gauge, "");
    for remote in state.remotes.all().iter() {
        out.sample(&[("name", &remote.name)], u8::from(remote.resources.is_none()));
    }
    let quota = &state.caches.quota;
    for (name, kind, value) in [
        ("sampan_store_revision", MetricType::Gauge, state.storage.revision().0),
        ("sampan_watch_cache_revision", MetricType::Gauge, state.caches.progress()),
        ("sampan_server_quota_backend_bytes", MetricType::Gauge, quota.limit()),
        ("sampan_server_quota_used_bytes", MetricType::Gauge, quota.used()),
        ("sampan_server_quota_refusals_total", MetricType::Counter, quota.refusals()),
    ] {
        out.family(name, kind, "");
        out.sample(&[], value);
    }
}

/// Appends the numbers of objects and watchers of each resource.
fn render_resources(catalog: &Catalog, out: &mut Exposition) {
    let mut counts = Vec::new();
    for registry in catalog.registries() {
        counts.push((registry.resource(), registry.cacher().counts()));
    }
    out.family("apiserver_resource_objects", MetricType::Gauge, "");
    for (resource, (objects, _)) in &counts {
        out.sample(&[("group", &resource.group), ("resource", &resource.plural)], objects);
    }
    out.family("apiserver_storage_objects", MetricType::Gauge, "");
    for (resource, (objects, _)) in &counts {
        out.sample(&[("resource", &resource.qualified())], objects);
    }
    out.family("apiserver_registered_watchers", MetricType::Gauge, "");
    for (resource, (_, watchers)) in &counts {
        out.sample(&[("group", &resource.group), ("resource", &resource.plural)], watchers);
    }
}

/// A request that is being served, with the labels that Kubernetes gives it. Only names that we serve become labels,
/// so that no client can make up new ones. It counts as running until it is dropped.
pub(crate) struct InFlightRequest {
    series: Arc<Mutex<Series>>,
    begun: Instant,
    /// The gauge that counts it; `None` for a long-running request, which its series counts.
    in_flight: Option<Arc<AtomicU64>>,
    remarks: RequestRecord,
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        match &self.in_flight {
            Some(gauge) => drop(gauge.fetch_sub(1, Relaxed)),
            None => self.series.lock().running -= 1,
        }
    }
}

impl InFlightRequest {
    /// Counts a request as running.
    pub(crate) fn begin(state: &ServerState, info: &RequestInfo, query: &Query, headers: &HeaderMap) -> Self {
        let long_running = info.is_long_running(query);
        let verb = if long_running && info.verb != "watch" { "CONNECT" } else { verb(info, headers) };
        let dry_run = (!long_running).then(|| query.get("dryRun").map_or("", |_| "All"));
        let labels = match state.catalog().scheme.by_gvr(&info.group, &info.version, &info.resource) {
            Some(resource) => Labels {
                group: resource.group.clone(),
                resource: resource.plural.clone(),
                version: resource.version.clone(),
                subresource: resource
                    .subresource(&info.subresource)
                    .map(|s| s.name.clone())
                    .unwrap_or_default(),
                scope: scope(info),
                verb,
                dry_run,
            },
            None => Labels { verb, dry_run, ..Labels::default() },
        };
        let series = state.requests.series(labels);
        let requests = &state.requests;
        let gauge = if matches!(verb, "GET" | "LIST") { &requests.reading } else { &requests.mutating };
        let in_flight = (!long_running).then(|| gauge.clone());
        match &in_flight {
            Some(gauge) => drop(gauge.fetch_add(1, Relaxed)),
            None => series.lock().running += 1,
        }
        Self { series, begun: Instant::now(), in_flight, remarks: RequestRecord::default() }
    }

    /// Runs the work of the request, which may call [`exclude_from_sli`] and [`count_termination`].
    pub(crate) async fn observe<T>(&mut self, work: impl Future<Output = T>) -> T {
        let (output, remarks) = request_record::collect(work).await;
        self.remarks = remarks;
        output
    }

    /// Counts the answer. A long-running request goes on until its body is dropped.
    pub(crate) fn record_response(self, response: Response<Body>) -> Response<Body> {
        self.series.lock().count_response(response.status().as_u16());
        if self.in_flight.is_some() {
            let mut series = self.series.lock();
            series.record_duration(self.begun.elapsed(), self.remarks.waited);
            if self.remarks.is_terminated {
                series.count_termination(response.status().as_u16());
            }
            return response;
        }
        response.map(|body| {
            Body::new(body.map_err(move |error| {
                let _owned_by_the_body = &self;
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
