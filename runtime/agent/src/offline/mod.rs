//! The kubelet's client: it uses a server while one with a quorum can be reached, otherwise the
//! mirror.
//!
//! While connected, requests go to the server, and the responses fill the mirror. If no
//! server responds within a few seconds after the start, the kubelet lists and watches from the mirror
//! and starts its pods; its watches end as expired once there is a server, so that it lists again and
//! gets the changes. If a connection is lost later, the kubelet keeps its state, and running pods continue.
//!
//! Without a server the node accepts its pods' statuses and its events itself, and the stand-in creates and deletes pods.
//! These changes are the mirror's overlay, which lists and watches show with or without a server.

mod overlaid;
mod presence;
mod record;
mod remote;
mod request;
mod response;
mod resume;
mod token;
mod writes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use sampan_api::status::Status;
use sampan_apiserver::Body;
use sampan_client::ApiLink;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::api::ApiOverStreams;
use crate::link::{Link, LinkState};
use crate::mirror::{Mirror, size_limit};
use crate::quorum_check;
use overlaid::{Cursor, MIRROR_VERSION};
use presence::Presence;
pub(crate) use remote::{OwnServer, Remote};
use request::{ResourceRequest, Verb};
use response::{Absence, OfflineResponse};
use resume::CachedList;
pub(crate) use writes::{copy_deletion, delete_pod};

/// How long a request waits for a server before it fails.
const SERVER_WAIT: Duration = Duration::from_secs(240);
/// The same if there is no mirror to start from.
const SERVER_WAIT_WITHOUT_MIRROR: Duration = Duration::from_secs(10);

/// If the link fails within this time after the agent's start, the rest of that start comes from the mirror.
const START_TIME: Duration = Duration::from_secs(300);
/// After this time without a response the node asks whether the server is still there.
const SLOW_RESPONSE: Duration = Duration::from_secs(3);
/// How much longer a list waits for a server that is silent.
const LIST_GRACE: Duration = Duration::from_secs(20);
/// The path of the Delegations.
pub(crate) const DELEGATIONS_PATH: &str = "/apis/sampan.dev/v1/delegations";

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The API for the node's kubelet; pass it to `kube::Client::new`. Cheap to clone.
#[derive(Clone, Debug)]
pub struct NodeApi {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    remote: Box<dyn Remote>,
    link: watch::Receiver<LinkState>,
    /// Notified when a server's response suggests that it has no quorum.
    doubt: Arc<Notify>,
    presence: Presence,
    mirror: Arc<Mirror>,
    /// Until then the first connection is awaited.
    connect_deadline: Instant,
    /// Until then the node may still be starting, if it has a mirror to start from.
    start_deadline: Option<Instant>,
    /// Whether the node has gone on with its start from the mirror since it last had a server.
    cached: AtomicBool,
    api_link: watch::Sender<ApiLink>,
    /// The overlay's position when the first page of the last list of pods was requested.
    pods_requested: AtomicU64,
}

/// A request that no server has taken or refused for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unanswered;

/// Tells when the node gains or loses its server.
pub(crate) struct Reach {
    link: watch::Receiver<LinkState>,
    silence: watch::Receiver<bool>,
    /// When the wait for the first connection ends, if it has not yet.
    connect_deadline: Option<Instant>,
}

impl Reach {
    pub(crate) fn mark_unchanged(&mut self) {
        self.link.mark_unchanged();
        self.silence.mark_unchanged();
        self.connect_deadline = self.connect_deadline.filter(|deadline| *deadline > Instant::now());
    }

    /// Waits until that may have happened.
    pub(crate) async fn changed(&mut self) {
        let deadline = self.connect_deadline;
        tokio::select! {
            Ok(()) = self.link.changed() => {}
            Ok(()) = self.silence.changed() => {}
            () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                self.connect_deadline = None;
            }
            else => std::future::pending().await,
        }
    }
}

/// How requests are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Requests go to a server.
    Online,
    /// The first connection is awaited.
    Starting,
    /// The mirror answers.
    Offline(Absence),
    /// There is neither a server nor a mirror.
    Nothing,
}

/// The phase; `waited`: whether the wait for the first connection is over.
fn phase(
    connected: bool,
    generation: u64,
    (waited, is_starting): (bool, bool),
    usable: impl FnOnce() -> bool,
) -> Phase {
    match (connected, generation) {
        (true, _) => Phase::Online,
        (false, 1..) if is_starting => Phase::Offline(Absence::SinceStart),
        (false, 1..) => Phase::Offline(Absence::Lost),
        (false, 0) if !waited => Phase::Starting,
        (false, 0) if usable() => Phase::Offline(Absence::SinceStart),
        (false, 0) => Phase::Nothing,
    }
}

impl NodeApi {
    /// The API through `link`, otherwise from `mirror`. `first_wait` is how long the first connection is awaited.
    pub fn new(link: &Link, mirror: Arc<Mirror>, first_wait: Duration) -> Self {
        let remote = Box::new(ApiOverStreams::new(link.clone()));
        Self::over(remote, (link.state(), link.doubt()), mirror, first_wait)
    }

    /// The same over another connection: its state, and the `Notify` for doubts about its quorum.
    pub(crate) fn over(
        remote: Box<dyn Remote>,
        (link, doubt): (watch::Receiver<LinkState>, Arc<Notify>),
        mirror: Arc<Mirror>,
        first_wait: Duration,
    ) -> Self {
        let shared = Shared {
            remote,
            link: link.clone(),
            doubt,
            presence: Presence::default(),
            start_deadline: mirror.is_usable().then(|| Instant::now() + START_TIME),
            mirror,
            connect_deadline: Instant::now() + first_wait,
            cached: AtomicBool::new(false),
            api_link: watch::Sender::new(ApiLink::default()),
            pods_requested: AtomicU64::new(0),
        };
        let own = Self { shared: Arc::new(shared) };
        sampan_util::spawn(follow(Arc::downgrade(&own.shared), link, own.shared.presence.silence()));
        own
    }

    /// A client that uses it, with `namespace` as its default.
    pub fn client(&self) -> kube::Client {
        kube::Client::new(self.clone(), "default")
    }

    /// The state of the connection, for the kubelet.
    pub fn link(&self) -> watch::Receiver<ApiLink> {
        self.shared.api_link.subscribe()
    }

    fn phase(&self) -> Phase {
        let (connected, generation) = {
            let state = self.shared.link.borrow();
            (state.connected.is_some() && !self.shared.presence.is_silent(), state.generation)
        };
        let waited = Instant::now() >= self.shared.connect_deadline;
        let is_starting = self.shared.start_deadline.is_some_and(|deadline| Instant::now() < deadline);
        phase(connected, generation, (waited, is_starting), || self.shared.mirror.is_usable())
    }

    /// Whether requests go to a server.
    pub(crate) fn is_online(&self) -> bool {
        self.phase() == Phase::Online
    }

    /// Whether the mirror answers them.
    pub(crate) fn is_offline(&self) -> bool {
        matches!(self.phase(), Phase::Offline(_))
    }

    pub(crate) fn reach(&self) -> Reach {
        let (link, silence) = (self.shared.link.clone(), self.shared.presence.silence());
        let mut reach = Reach { link, silence, connect_deadline: Some(self.shared.connect_deadline) };
        reach.mark_unchanged();
        reach
    }

    /// Asks the server whether it is still there.
    pub(crate) fn doubt_presence(&self) {
        self.shared.presence.doubt();
    }

    /// The same, and waits for the result.
    pub(crate) async fn check_presence(&self) {
        if self.is_online() {
            self.shared.presence.check().await;
        }
    }

    /// Sends these questions, for ever.
    pub(crate) async fn watch_presence(&self) {
        let Shared { presence, remote, link, doubt, .. } = &*self.shared;
        presence.run(remote.as_ref(), link.clone(), Arc::clone(doubt)).await;
    }

    /// Sends a request of the stand-in to a server, whatever the node has made of its object. Returns the status of the
    /// response, unless that says to try again.
    pub(crate) async fn tell_server(&self, request: Request<Bytes>) -> Result<StatusCode, Unanswered> {
        let (parts, body) = request.into_parts();
        let ask = ResourceRequest::parse(&parts.method, &parts.uri).filter(|ask| ask.core() == "pods");
        if !self.is_online() {
            return Err(Unanswered);
        }
        let response = self.send_while_present(&parts, &body, ask.as_ref()).await.ok_or(Unanswered)?;
        let status = response.map_err(|_| Unanswered)?.status();
        let is_passing = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::UNAUTHORIZED);
        if status.is_server_error() || is_passing { Err(Unanswered) } else { Ok(status) }
    }

    async fn route(&self, parts: Parts, body: Bytes) -> Result<Response<Body>, BoxError> {
        let ask = ResourceRequest::parse(&parts.method, &parts.uri);
        let is_delegations = parts.uri.path() == DELEGATIONS_PATH;
        let begun = Instant::now();
        let mut reach = self.reach();
        loop {
            // This must come before the phase is read, so that no change is missed.
            reach.mark_unchanged();
            if let Some(answer) = ask.as_ref().and_then(|ask| self.answer_from_overlay(&parts, &body, ask)) {
                return Ok(answer);
            }
            let until = match self.phase() {
                Phase::Online => match self.send_while_present(&parts, &body, ask.as_ref()).await {
                    None => continue,
                    // The connection ended at this moment. A read can be sent again, and the node takes some writes itself.
                    Some(Err(_))
                        if (parts.method == Method::GET || ask.as_ref().is_some_and(writes::is_own))
                            && !self.is_online() =>
                    {
                        continue;
                    }
                    Some(answered) => return answered,
                },
                Phase::Starting => None,
                Phase::Offline(_) | Phase::Nothing if is_delegations => None,
                Phase::Nothing => Some(begun + SERVER_WAIT_WITHOUT_MIRROR),
                Phase::Offline(absence) => match self.offline(absence, &parts, &body, ask.as_ref()) {
                    OfflineResponse::Now(answer) => return Ok(answer),
                    OfflineResponse::ExpireLater => {
                        return Ok(json_stream(Body::from_stream(self.until_online(true))));
                    }
                    OfflineResponse::Follow => return Ok(self.follow_overlay(&parts, ask.as_ref())),
                    OfflineResponse::Hold => Some(begun + SERVER_WAIT),
                },
            };
            match until {
                Some(until) if tokio::time::timeout_at(until, reach.changed()).await.is_err() => {
                    return Ok(response::unavailable());
                }
                Some(_) => {}
                None => reach.changed().await,
            }
        }
    }

    /// The response to a request about an object of which the node has a version of its own. Until the servers have that
    /// version, the stand-in alone writes to them, so that no write overtakes another.
    fn answer_from_overlay(
        &self,
        parts: &Parts,
        body: &[u8],
        ask: &ResourceRequest,
    ) -> Option<Response<Body>> {
        let mirror = &self.shared.mirror;
        if token::is_request(ask) && token::is_for_unadopted(mirror, ask, body) {
            let placeholder = token::placeholder(jiff::Timestamp::now()).to_string();
            return Some(response::bytes(StatusCode::CREATED, placeholder.into()));
        }
        if !mirror.is_overlaid(ask.resource, &ask.namespace, &ask.name) {
            return None;
        }
        if ask.verb == Verb::Get {
            let missing = || response::refusal(&Status::not_found(ask.resource, &ask.name));
            return Some(
                mirror
                    .get(ask.resource, &ask.namespace, &ask.name)
                    .as_ref()
                    .map_or_else(missing, response::object),
            );
        }
        writes::is_own(ask).then(|| writes::accept(mirror, ask, content_type(parts), body))
    }

    /// Sends a request to a server; `None` if that falls silent first.
    async fn send_while_present(
        &self,
        parts: &Parts,
        body: &Bytes,
        ask: Option<&ResourceRequest>,
    ) -> Option<Result<Response<Body>, BoxError>> {
        let presence = &self.shared.presence;
        let is_list = ask.is_some_and(|ask| ask.verb == Verb::List);
        let gives_up = async {
            tokio::time::sleep(SLOW_RESPONSE).await;
            loop {
                presence.check().await;
                // A long list may itself be what delays the server's answer, and would never end if it were begun anew.
                let pause = if is_list { LIST_GRACE } else { SLOW_RESPONSE };
                if is_list || !presence.is_silent() {
                    tokio::time::sleep(pause).await;
                }
                if presence.is_silent() {
                    return;
                }
            }
        };
        tokio::select! {
            answered = self.send(parts, body, ask) => Some(answered),
            () = gives_up => None,
        }
    }

    /// Sends a request to a server, and passes the response to the mirror.
    async fn send(
        &self,
        parts: &Parts,
        body: &Bytes,
        ask: Option<&ResourceRequest>,
    ) -> Result<Response<Body>, BoxError> {
        let mirror = &self.shared.mirror;
        let mut request = Request::from_parts(parts.clone(), Full::new(body.clone()));
        // A server's own node has no traffic to spare, so it keeps no views.
        let is_own = !self.shared.remote.is_distant();
        let ask = ask.filter(|ask| record::concerns(ask) && !(is_own && ask.view_prefix().is_some()));
        let overlaid = ask.filter(|ask| ask.is_overlaid() && matches!(ask.verb, Verb::List | Verb::Watch));
        let (cursor, uri) = Cursor::take(&parts.uri);
        *request.uri_mut() = uri;
        if overlaid.is_some() && cursor.version == MIRROR_VERSION {
            return Ok(json_stream(Body::from(overlaid::expiry())));
        }
        let mut position = mirror.position();
        // All pages of a list are as old as the first one.
        if let Some(ask) = overlaid.filter(|ask| ask.verb == Verb::List && ask.core() == "pods") {
            if ask.page.is_empty() {
                self.shared.pods_requested.store(position, Ordering::Relaxed);
            } else {
                position = self.shared.pods_requested.load(Ordering::Relaxed);
            }
        }
        let resumes = self.shared.remote.resumes_lists();
        let held = match ask {
            Some(ask) if resumes => CachedList::of(mirror, ask),
            _ => None,
        };
        if let Some(held) = &held {
            held.announce(&mut request);
        }
        let mut answer = self.shared.remote.request(request).await?;
        if quorum_check::is_doubtful(answer.status()) {
            self.shared.doubt.notify_one();
        }
        if let Some(held) = held {
            answer = held.complete(answer).await?;
        }
        // The overlay applies only to objects, not to a refusal.
        let overlaid = if answer.status() == StatusCode::OK { overlaid } else { None };
        match (ask, overlaid) {
            (_, Some(ask)) if ask.verb == Verb::Watch => {
                Ok(answer.map(|body| overlaid::watch(mirror, ask, cursor, body.into_data_stream().boxed())))
            }
            (_, Some(ask)) => {
                let (mut parts, body) = record::pass(mirror, ask, body, answer).await?.into_parts();
                let page = sampan_util::bounded::collect(body, size_limit()).await?;
                if ask.core() == "pods" && !mirror.is_being_listed(ask.resource) {
                    mirror.pods_listed().send_replace(position);
                    // Hidden pods may be ones that have run here, and the kubelet would remove their records and logs.
                    let is_whole = mirror.withheld().is_empty();
                    self.shared.api_link.send_if_modified(|link| {
                        link.has_listed_pods |= is_whole;
                        false
                    });
                }
                parts.headers.remove(CONTENT_LENGTH);
                Ok(Response::from_parts(parts, Body::from(overlaid::list(mirror, ask, position, page))))
            }
            (Some(ask), None) => Ok(record::pass(mirror, ask, body, answer).await?),
            (None, None) => Ok(answer),
        }
    }

    fn offline(
        &self,
        absence: Absence,
        parts: &Parts,
        body: &[u8],
        ask: Option<&ResourceRequest>,
    ) -> OfflineResponse {
        let Some(ask) = ask else { return OfflineResponse::Now(response::unavailable()) };
        if absence == Absence::SinceStart && !self.shared.cached.swap(true, Ordering::Relaxed) {
            tracing::warn!("no server can be reached; the node starts from its own cache");
        }
        if writes::is_own(ask) {
            return OfflineResponse::Now(writes::accept(&self.shared.mirror, ask, content_type(parts), body));
        }
        response::respond(&self.shared.mirror, absence, ask, content_type(parts), body)
    }

    /// A watch with the changes of the overlay. It ends when there is a server, from which the client then goes on.
    fn follow_overlay(&self, parts: &Parts, ask: Option<&ResourceRequest>) -> Response<Body> {
        let Some(ask) = ask else { return response::unavailable() };
        let (cursor, _) = Cursor::take(&parts.uri);
        let end = self.until_online(cursor.version == MIRROR_VERSION);
        json_stream(overlaid::watch(&self.shared.mirror, ask, cursor, end))
    }

    /// The lines of a watch without events, which ends when there is a server. With `expires` its client must list again.
    fn until_online(&self, expires: bool) -> BoxStream<'static, Result<Bytes, axum::Error>> {
        let own = self.clone();
        let end = async move {
            let mut reach = own.reach();
            while !own.is_online() {
                reach.changed().await;
            }
            expires.then(|| Ok(overlaid::expiry()))
        };
        futures::stream::once(end).filter_map(std::future::ready).boxed()
    }
}

fn content_type(parts: &Parts) -> &str {
    parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn json_stream(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    response
}

/// Publishes new connections as long as the API is used. After a start from the mirror, a server that responds again on the
/// old connection counts as a new one, so that the node registers there.
async fn follow(
    shared: std::sync::Weak<Shared>,
    mut link: watch::Receiver<LinkState>,
    mut silence: watch::Receiver<bool>,
) {
    let mut seen = 0;
    loop {
        let (generation, is_connected) = {
            let state = link.borrow_and_update();
            (state.generation, state.connected.is_some())
        };
        let is_online = !*silence.borrow_and_update() && is_connected;
        let Some(shared) = shared.upgrade() else { return };
        let cached = is_online && shared.cached.swap(false, Ordering::Relaxed);
        if generation > seen || cached {
            // Local clients may have read changes that only this node has, with versions of its own.
            shared.mirror.refresh_readers();
            shared.api_link.send_modify(|link| {
                link.generation = generation.max(link.generation + 1);
                if cached {
                    link.cached_before = link.generation;
                }
            });
            seen = generation;
        }
        drop(shared);
        let changed = tokio::select! {
            changed = link.changed() => changed,
            changed = silence.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

impl<B> tower::Service<Request<B>> for NodeApi
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let own = self.clone();
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let body = sampan_util::bounded::collect(body, size_limit()).await?;
            own.route(parts, body).await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mirror_answers_at_the_start_only_where_no_server_came_and_it_holds_the_node() {
        let cases = [
            ((true, 1, true, true), Phase::Online),
            ((false, 0, false, true), Phase::Starting),
            ((false, 0, true, true), Phase::Offline(Absence::SinceStart)),
            ((false, 0, true, false), Phase::Nothing),
            ((false, 3, true, false), Phase::Offline(Absence::Lost)),
            ((false, 1, false, true), Phase::Offline(Absence::Lost)),
        ];
        for ((connected, generation, waited, usable), expected) in cases {
            assert_eq!(phase(connected, generation, (waited, false), || usable), expected);
        }
        assert_eq!(phase(false, 1, (false, true), || true), Phase::Offline(Absence::SinceStart));
    }
}
