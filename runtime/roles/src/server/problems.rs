//! The list of problems in the API: the route that the dashboard asks, and the metric for alerts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Extension, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use parking_lot::Mutex;
use sampan_api::status::Status;
use sampan_apiserver::UserInfo;
use sampan_problems::{Problem, Severity};
use sampan_process::health::Reporter;
use sampan_util::exposition::{Exposition, MetricType};
use serde_json::json;
use tokio::sync::Semaphore;

/// How many lists are made at a time. Each reads most objects of the cluster.
const MAX_LISTS: usize = 2;
/// The metric is kept for so many times the duration of its list, so that scrapes of a large cluster take little of its time.
const PAUSE_FACTOR: u32 = 50;
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// See the module's description.
#[derive(Clone)]
pub(super) struct Problems {
    reporter: Reporter,
    turns: Arc<Semaphore>,
    /// The last metric, and until when it is served.
    metric: Arc<Mutex<Option<(Instant, String)>>>,
}

impl Problems {
    pub(super) fn new(reporter: Reporter) -> Self {
        Self { reporter, turns: Arc::new(Semaphore::new(MAX_LISTS)), metric: Arc::default() }
    }

    pub(super) fn router(&self) -> axum::Router {
        axum::Router::new().route(sampan_problems::PATH, axum::routing::get(serve)).with_state(self.clone())
    }

    /// The metric in Prometheus' text format. It does not wait for its turn, so that no user can delay a scrape.
    pub(super) async fn metric(&self) -> String {
        let begun = Instant::now();
        if let Some((_, text)) = self.metric.lock().as_ref().filter(|(until, _)| begun < *until) {
            return text.clone();
        }
        let text = metric(&Box::pin(self.reporter.own_problems()).await.1);
        let pause = (begun.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE);
        *self.metric.lock() = Some((Instant::now() + pause, text.clone()));
        text
    }
}

/// The namespace that a request for the list names.
pub fn namespace_of(uri: &Uri) -> Option<&str> {
    let mut pairs = uri.query()?.split('&');
    pairs.find_map(|pair| pair.strip_prefix("namespace=")).filter(|name| !name.is_empty())
}

async fn serve(State(this): State<Problems>, Extension(user): Extension<UserInfo>, uri: Uri) -> Response {
    let _turn = this.turns.acquire().await;
    let (code, body) = match Box::pin(this.reporter.problems_for(user, namespace_of(&uri))).await {
        Some(items) => (StatusCode::OK, json!({"items": items})),
        None => (StatusCode::SERVICE_UNAVAILABLE, json!(Status::unavailable("the server is starting"))),
    };
    (code, [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")], body.to_string())
        .into_response()
}

fn metric(problems: &[Problem]) -> String {
    let mut counts: BTreeMap<(Severity, &str, &str), u64> = BTreeMap::new();
    for problem in problems {
        *counts.entry((problem.severity, &problem.reason, &problem.site)).or_default() += 1;
    }
    let mut out = Exposition::default();
    out.family("sampan_problems", MetricType::Gauge, "How many problems the cluster has.");
    for ((severity, reason, site), count) in counts {
        out.sample(&[("severity", &severity.to_string()), ("reason", reason), ("site", site)], count);
    }
    out.finish()
}
