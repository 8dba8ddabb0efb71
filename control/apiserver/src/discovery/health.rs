//! `/healthz`, `/livez`, `/readyz`: one line of text, a line a check with `?verbose`, and each check
//! by its name below them.

use std::time::Duration;

use http::{Response, StatusCode};
use sampan_api::status::Status;
use sampan_store::{RangeRequest, Storage, StorageError};
use sampan_util::exposition::{self, Exposition, MetricType};

use crate::body::Body;
use crate::call::Call;
use crate::respond;
use crate::state::ServerState;
use crate::stored::ROOT;

/// How long a check may take.
const DEADLINE: Duration = Duration::from_millis(1_500);

/// A check that the server's process adds.
#[derive(Clone)]
pub struct HealthCheck {
    /// Its name in responses.
    pub name: &'static str,
    /// Whether it passes. It must not block.
    pub passes: std::sync::Arc<dyn Fn() -> bool + Send + Sync>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    /// The server answers.
    Ping,
    /// The store answers.
    Store,
    /// The watch cache keeps up with the store.
    WatchCache,
    /// The KMS plugins answer; only where there are some.
    Kms,
    /// The server is not shutting down.
    Shutdown,
    /// The [`HealthCheck`] with this name passes.
    Added(&'static str),
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::Ping => "ping",
            Self::Store => "store",
            Self::WatchCache => "watch-cache",
            Self::Kms => "kms-providers",
            Self::Shutdown => "shutdown",
            Self::Added(name) => name,
        }
    }

    /// Whether a name means this check; probes that were written for Kubernetes call the store `etcd`.
    fn is_called(self, name: &str) -> bool {
        name == self.name() || (self == Self::Store && name == "etcd")
    }

    /// The checks behind an endpoint: a server that is only behind or going down must not be killed.
    fn of(endpoint: &str, state: &ServerState) -> Vec<Self> {
        let mut checks = vec![Self::Ping, Self::Store];
        if endpoint == "livez" {
            return checks;
        }
        checks.push(Self::WatchCache);
        checks.extend(state.health_checks.iter().map(|check| Self::Added(check.name)));
        if endpoint == "readyz" {
            checks.push(Self::Shutdown);
        } else if state.storage.kms_health().is_some() {
            checks.push(Self::Kms);
        }
        checks
    }

    /// Runs the check. The error names the cause only if the store has lost its quorum; other causes are withheld.
    async fn run(self, state: &ServerState) -> Result<(), String> {
        let withheld = || "reason withheld".to_owned();
        let told = |error: &StorageError| match error {
            StorageError::NoQuorum { why, .. } => why.clone(),
            _ => withheld(),
        };
        let work = async {
            match self {
                Self::Ping => Ok(()),
                Self::Store => {
                    state.storage.range(RangeRequest::key(ROOT)).await.map(drop).map_err(|error| told(&error))
                }
                Self::WatchCache => state.caches.wait_current().await.map(drop).map_err(|_| withheld()),
                Self::Shutdown if state.shutdown.is_cancelled() => Err(withheld()),
                Self::Kms if state.storage.kms_health() == Some(false) => Err(withheld()),
                Self::Added(name)
                    if state.health_checks.iter().any(|check| check.name == name && !(check.passes)()) =>
                {
                    Err(withheld())
                }
                Self::Shutdown | Self::Kms | Self::Added(_) => Ok(()),
            }
        };
        tokio::time::timeout(DEADLINE, work).await.unwrap_or_else(|_| Err(withheld()))
    }
}

/// `/metrics/slis`: the results of all checks as metrics.
pub(super) async fn indicators(state: &ServerState) -> Response<Body> {
    let mut checks = Vec::new();
    for endpoint in ["healthz", "livez", "readyz"] {
        checks.extend(Check::of(endpoint, state).into_iter().map(|check| (endpoint, check)));
    }

    let running: Vec<_> = checks.iter().map(|(_, check)| check.run(state)).collect();
    let outcomes = futures::future::join_all(running).await;
    let mut text = Exposition::default();
    text.family("kubernetes_healthcheck", MetricType::Gauge, "");
    for ((endpoint, check), outcome) in checks.iter().zip(outcomes) {
        text.sample(&[("name", check.name()), ("type", endpoint)], u8::from(outcome.is_ok()));
    }
    respond::bytes(StatusCode::OK, exposition::CONTENT_TYPE, text.finish())
}

/// Answers a health endpoint, or one check of it.
pub(super) async fn serve(call: &Call, endpoint: &str, rest: &[&str]) -> Result<Response<Body>, Status> {
    let all = Check::of(endpoint, &call.state);
    let checks: Vec<Check> = match rest {
        [] => {
            let excluded: Vec<&str> = call.query.all("exclude").collect();
            all.iter().copied().filter(|check| !excluded.iter().any(|name| check.is_called(name))).collect()
        }
        [name] => vec![*all.iter().find(|check| check.is_called(name)).ok_or_else(Status::no_such_resource)?],
        _ => return Err(Status::no_such_resource()),
    };
    let mut lines = String::new();
    let mut healthy = true;
    let outcomes = futures::future::join_all(checks.iter().map(|check| check.run(&call.state))).await;
    for (check, outcome) in checks.iter().zip(outcomes) {
        healthy &= outcome.is_ok();
        lines.push_str(&match outcome {
            Ok(()) => format!("[+]{} ok\n", check.name()),
            Err(why) => format!("[-]{} failed: {why}\n", check.name()),
        });
    }
    Ok(match (healthy, call.query.flag("verbose")) {
        (true, false) => respond::text(StatusCode::OK, "ok"),
        (true, true) => respond::text(StatusCode::OK, format!("{lines}{endpoint} check passed\n")),
        (false, _) => {
            respond::text(StatusCode::INTERNAL_SERVER_ERROR, format!("{lines}{endpoint} check failed\n"))
        }
    })
}
