//! Passes a container's requests to its components: all to the only one, or by the routes of a Spin application.
//!
//! Calls among the components of an application take no connection.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{HOST, RETRY_AFTER};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use sampan_images::application::{Application, RouteTarget};
use tokio_util::sync::CancellationToken;
use wasmtime_wasi_http::WasiBody;

use super::bodies::{BodyBudget, full, plain};
use super::pool::{Failure, Pool, priority};
use super::routes::{RouteMatch, Routes};
use super::wagi::Wagi;
use super::{HandlerError, HandlerSettings};
use crate::account::{Priority, Shortage, WaitQueue};
use crate::container::Container;
use crate::container::calls::{Callee, Components, is_internal_host};
use crate::guest::Instantiator;
use crate::guest::program::RunMode;

/// The paths that Spin keeps for itself.
const WELL_KNOWN: &str = "/.well-known/spin/";
/// How many requests from outside an application serves at the same time if its components call each other.
const MAX_CALLERS: u64 = 16;
/// How many instances each of these requests is expected to need.
const INSTANCES_PER_CALLER: u64 = 3;

/// See the module's description.
pub(super) struct Router(RouterKind);

enum RouterKind {
    Sole(Arc<Pool>),
    Application(Box<ApplicationRouter>),
}

struct ApplicationRouter {
    container: Arc<Container>,
    routes: Routes<Target>,
    /// The targets by the IDs of their components, private ones too.
    components: Vec<(String, Target)>,
    timeout: Duration,
    /// Whether components call each other. Then requests from outside must leave room for the instances that they wait
    /// for, and wait in `wait_queue`.
    has_calls: AtomicBool,
    callers: AtomicU64,
    wait_queue: WaitQueue,
}

#[derive(Clone)]
enum Target {
    Handler(Arc<Pool>),
    Wagi(Arc<Wagi>),
    Static(Arc<(StatusCode, HeaderMap, Bytes)>),
}

/// Counts as a request from outside until it is dropped.
struct ExternalRequestGuard<'a>(&'a ApplicationRouter);

impl Drop for ExternalRequestGuard<'_> {
    fn drop(&mut self) {
        self.0.callers.fetch_sub(1, Relaxed);
        self.0.container.account.instances_changed.notify_waiters();
    }
}

impl Router {
    pub(super) fn new(
        container: &Arc<Container>,
        components: &[Arc<Instantiator>],
        settings: &HandlerSettings,
        gone: &CancellationToken,
    ) -> Result<Self, HandlerError> {
        let bodies = Arc::new(BodyBudget::new());
        let pools = components.iter().map(|component| {
            let settings = settings.of_component(component)?;
            Ok(Arc::new(Pool::new(component.clone(), settings, bodies.clone(), gone.clone())))
        });
        let pools: Vec<_> = pools.collect::<Result<_, HandlerError>>()?;
        let first = pools.first().ok_or(HandlerError::NoComponent)?;
        Ok(Self(match &first.component.program.config.application {
            None => RouterKind::Sole(first.clone()),
            Some(application) => RouterKind::Application(Box::new(ApplicationRouter::new(
                container,
                application,
                &pools,
                settings.request_timeout,
            )?)),
        }))
    }

    /// Responds to a request from outside, with an error's status if no guest does.
    pub(super) async fn respond(
        &self,
        request: Request<WasiBody>,
        client: Option<SocketAddr>,
    ) -> Response<WasiBody> {
        match &self.0 {
            RouterKind::Sole(pool) => call(pool, request).await,
            RouterKind::Application(routed) => Box::pin(routed.respond(request, client)).await,
        }
    }

    /// Wakes the idle instances, because the container ends.
    pub(super) fn wake_idle(&self) {
        match &self.0 {
            RouterKind::Sole(pool) => pool.wake_idle(),
            RouterKind::Application(routed) => {
                for (_, target) in &routed.components {
                    if let Target::Handler(pool) = target {
                        pool.wake_idle();
                    }
                }
            }
        }
    }
}

impl Components for Router {
    fn call<'a>(
        &'a self,
        callee: &'a Callee,
        request: Request<WasiBody>,
    ) -> BoxFuture<'a, Option<Response<WasiBody>>> {
        Box::pin(async move {
            let RouterKind::Application(routed) = &self.0 else { return None };
            routed.has_calls.store(true, Relaxed);
            let Callee::Component(id) = callee else { return Some(routed.route(request, None).await) };
            let (_, target) = routed.components.iter().find(|(known, _)| known == id)?;
            let matched = RouteMatch::everything(request.uri().path());
            Some(target.respond(request, &matched, None).await)
        })
    }
}

impl ApplicationRouter {
    fn new(
        container: &Arc<Container>,
        application: &Application,
        pools: &[Arc<Pool>],
        timeout: Duration,
    ) -> Result<Self, HandlerError> {
        let mut routes = Routes::new(&application.base);
        let mut components = Vec::new();
        for route in &application.routes {
            let (id, target) = Target::new(&route.target, application, pools)?;
            if let Some(id) = id {
                components.push((id.clone(), target.clone()));
            }
            if let Some(pattern) = &route.pattern {
                routes
                    .insert(pattern, target)
                    .map_err(|source| HandlerError::InvalidRoute { pattern: pattern.clone(), source })?;
            }
        }
        let permissions = pools.iter().filter_map(|pool| pool.component.program.config.permissions.as_ref());
        let mut hosts = permissions.flat_map(|permissions| &permissions.allowed_outbound_hosts);
        let has_calls = hosts.any(|host| host.contains(".spin.internal") || host.contains("://self"));
        Ok(Self {
            container: container.clone(),
            routes,
            components,
            timeout,
            has_calls: has_calls.into(),
            callers: AtomicU64::new(0),
            wait_queue: WaitQueue::default(),
        })
    }

    async fn respond(
        &self,
        mut request: Request<WasiBody>,
        client: Option<SocketAddr>,
    ) -> Response<WasiBody> {
        // Components trust such a host name as the sign of a call from within.
        let named = request.headers().get(HOST).and_then(|host| host.to_str().ok());
        if named.is_some_and(is_internal_host) || request.uri().host().is_some_and(is_internal_host) {
            return plain(
                StatusCode::BAD_REQUEST,
                "the host name is reserved for calls between components\n",
            );
        }
        match request.uri().path().strip_prefix(WELL_KNOWN) {
            Some("health") => return plain(StatusCode::OK, "OK"),
            Some(_) => return plain(StatusCode::NOT_FOUND, ""),
            None => {}
        }
        request.headers_mut().remove(http::header::CONNECTION);
        let priority = priority(request.extensions());
        let admitted =
            self.wait_queue.with_priority(&self.container.account, priority, || self.admit(priority));
        let Ok(Ok(_caller)) = tokio::time::timeout(self.timeout, admitted).await else {
            return failure(&Failure::Busy);
        };
        self.route(request, client).await
    }

    fn admit(&self, priority: Priority) -> Result<ExternalRequestGuard<'_>, Shortage> {
        let callers = self.callers.load(Relaxed);
        if callers > 0 && self.has_calls.load(Relaxed) {
            if callers >= MAX_CALLERS && priority == Priority::Normal {
                return Err(Shortage::Instances);
            }
            self.container.account.fits_instances((callers + 1) * INSTANCES_PER_CALLER)?;
        }
        self.callers.fetch_add(1, Relaxed);
        Ok(ExternalRequestGuard(self))
    }

    async fn route(&self, request: Request<WasiBody>, client: Option<SocketAddr>) -> Response<WasiBody> {
        match self.routes.find(request.uri().path()) {
            Some((target, matched)) => target.respond(request, &matched, client).await,
            None => plain(StatusCode::NOT_FOUND, ""),
        }
    }
}

impl Target {
    /// The target of a route, with the ID of its component if it has one.
    fn new<'a>(
        target: &RouteTarget,
        application: &'a Application,
        pools: &[Arc<Pool>],
    ) -> Result<(Option<&'a String>, Self), HandlerError> {
        let (index, argv) = match target {
            RouteTarget::Handler { component } => (*component, None),
            RouteTarget::Wagi { component, argv } => (*component, Some(argv)),
            RouteTarget::Static { status, headers, body } => {
                let header = |(name, value): (&String, &String)| {
                    Some((HeaderName::try_from(name).ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
                };
                let status =
                    StatusCode::from_u16(*status).map_err(|_| HandlerError::InvalidStaticResponse)?;
                let headers: Option<HeaderMap> = headers.iter().map(header).collect();
                let headers = headers.ok_or(HandlerError::InvalidStaticResponse)?;
                return Ok((None, Self::Static(Arc::new((status, headers, body.clone().into())))));
            }
        };
        let id = application.components.get(index).ok_or(HandlerError::UnknownComponent)?;
        let pool = pools.get(index).ok_or(HandlerError::UnknownComponent)?;
        let program = &pool.component.program;
        match (&program.run, argv, program.mismatch.foreign_handler()) {
            (RunMode::Handler(_), None, _) => Ok((Some(id), Self::Handler(pool.clone()))),
            (RunMode::Command(_), Some(argv), _) => {
                let wagi = Wagi::new(pool.clone(), argv.clone());
                Ok((Some(id), Self::Wagi(Arc::new(wagi))))
            }
            (_, None, Some(handler)) => Err(HandlerError::ForeignHandler { component: id.clone(), handler }),
            (_, None, None) => Err(HandlerError::NotAHandler(id.clone())),
            (_, Some(_), _) => Err(HandlerError::NotACommand(id.clone())),
        }
    }

    async fn respond(
        &self,
        mut request: Request<WasiBody>,
        matched: &RouteMatch,
        client: Option<SocketAddr>,
    ) -> Response<WasiBody> {
        let client = client.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into());
        match self {
            Self::Handler(pool) => {
                matched.set_headers(&mut request, client);
                call(pool, request).await
            }
            Self::Wagi(wagi) => wagi.call(request, matched, client).await.unwrap_or_else(|why| failure(&why)),
            Self::Static(fixed) => {
                let (status, headers, body) = &**fixed;
                let mut response = full(*status, body.clone());
                *response.headers_mut() = headers.clone();
                response
            }
        }
    }
}

/// Calls a handler. WASI 0.3 needs the authority in the request's URI.
async fn call(pool: &Arc<Pool>, mut request: Request<WasiBody>) -> Response<WasiBody> {
    if pool.component.program.is_p3_handler() && request.uri().authority().is_none() {
        let mut uri = std::mem::take(request.uri_mut()).into_parts();
        uri.scheme = Some(http::uri::Scheme::HTTP);
        uri.authority = request.headers().get(HOST).and_then(|host| host.to_str().ok()?.parse().ok());
        match Uri::from_parts(uri) {
            Ok(uri) => *request.uri_mut() = uri,
            // A URI with a scheme needs an authority, so a missing Host header ends here too.
            Err(_) => return plain(StatusCode::BAD_REQUEST, "bad Host header or path\n"),
        }
    }
    pool.call(request).await.unwrap_or_else(|why| failure(&why))
}

fn failure(why: &Failure) -> Response<WasiBody> {
    match why {
        Failure::Busy => {
            let mut response = plain(StatusCode::SERVICE_UNAVAILABLE, "the handler is overloaded\n");
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
            response.extensions_mut().insert(sampan_cri::HandlerBusy);
            response
        }
        Failure::TimedOut => plain(StatusCode::GATEWAY_TIMEOUT, "the handler timed out\n"),
        Failure::Failed => plain(StatusCode::INTERNAL_SERVER_ERROR, "the handler failed\n"),
    }
}
