//! `watch`: a stream of changes, one JSON object a line.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Response, StatusCode};
use http_body::Frame;
use rand::RngExt;
use sampan_api::scheme::Resource;
use sampan_api::status::Status;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::list::selection;
use super::site::{self, NodeRead};
use crate::body::Body;
use crate::cacher::queue::{self, Next};
use crate::cacher::{Delivery, Selection, Start, Subscription, TypeMeta};
use crate::call::{Call, Target};
use crate::request::negotiate::{Form, Output};
use crate::request::options::{ListOptions, WatchStart};
use crate::respond::{self, Renderer};
use crate::views::View;

/// How often a client that asked for bookmarks gets one.
const BOOKMARK_EVERY: Duration = Duration::from_secs(60);

/// How long before its end a watch sends its last bookmark.
const FINAL_BOOKMARK_LEAD: Duration = Duration::from_secs(2);

/// No watch lasts longer, whatever its client asks for.
const MAX_WATCH_DURATION: Duration = Duration::from_secs(365 * 24 * 3600);

/// A chunk of the answer is sent when it is this large, even if there is more to send.
const CHUNK: usize = 32 << 10;

/// Answers with a stream of events.
pub(super) async fn watch(call: &Arc<Call>, target: Target<'_>) -> Result<Response<Body>, Status> {
    let options = ListOptions::parse(&call.query)?;
    let start = options.watch_start()?;
    let selection = selection(call, target, &options)?;
    let converts = target.registry.converts() || !selection.converted_fields.is_everything();
    let after_conversion = converts.then(|| selection.clone());
    let output = call.renderer(target)?.output;
    let view = selection.view.clone().filter(|_| output.form == Form::Plain);
    let subscribed = subscribe(call, target, selection, start).await?;
    let mut subscription = match subscribed {
        Ok(subscription) => subscription,
        // The request was good; the changes since then were compacted. The error goes into the stream, as in Kubernetes.
        Err(status) => return Ok(refused(output, &status)),
    };
    if let Some(selection) = after_conversion {
        convert(call, target.resource, selection, &mut subscription).await?;
    }
    let now = Instant::now();
    let deadline = now + options.timeout.unwrap_or_else(default_timeout).min(MAX_WATCH_DURATION);
    let final_bookmark = deadline.checked_sub(FINAL_BOOKMARK_LEAD).filter(|at| *at > now);
    // The first alarm sets the timers.
    subscription.queue.alarm().wake();
    let stream = Watch {
        call: Arc::clone(call),
        resource: Arc::clone(target.resource),
        output,
        view,
        shares_lines: output.form == Form::Plain
            && target.resource.custom.is_none()
            && Arc::ptr_eq(target.resource, target.registry.resource()),
        is_by_need: site::is_by_need(call, target),
        position: subscription.revision,
        initial: Some(std::mem::take(&mut subscription.initial).into_iter()),
        subscription,
        headers: true,
        // No bookmarks if a webhook converts the events: a bookmark could overtake an event that is still being
        // converted.
        bookmarks: options.bookmarks && !converts,
        lists_first: matches!(start, WatchStart::Current { .. }),
        initial_end: matches!(start, WatchStart::Current { marked: true, .. }),
        next_bookmark: final_bookmark.map_or(deadline, |at| at.min(now + BOOKMARK_EVERY)),
        final_bookmark,
        deadline,
        timer: Box::pin(sleep_until(deadline)),
        shutdown: Box::pin(call.state.shutdown.clone().cancelled_owned()),
        loading: None,
        done: false,
    };
    Ok(streaming(output, Body::new(stream)))
}

/// Follows the selected objects; for a node, as its site sees them. The inner error belongs into the stream.
async fn subscribe(
    call: &Call,
    target: Target<'_>,
    mut selection: Selection,
    start: WatchStart,
) -> Result<Result<Subscription, Status>, Status> {
    match start {
        WatchStart::Current { at_least: Some(revision), .. } => call.state.caches.wait_for(revision).await?,
        WatchStart::Current { .. } | WatchStart::Latest => call.state.caches.wait_current().await?,
        WatchStart::After(_) => {}
    }
    loop {
        let read = NodeRead::of(call, target).await?;
        selection.site = read.as_ref().and_then(NodeRead::filter);
        let subscribed = match start {
            WatchStart::Current { .. } => target.registry.cacher().subscribe(selection.clone(), Start::Now),
            WatchStart::Latest => target.registry.cacher().subscribe(selection.clone(), Start::Latest),
            WatchStart::After(revision) => match read.as_ref().map(|read| read.check_revision(revision)) {
                Some(Err(expired)) => Err(expired),
                _ => target.registry.resume(selection.clone(), revision).await,
            },
        };
        if let (Some(read), Ok(subscription)) = (&read, &subscribed) {
            subscription.set_node(read.node);
            if !read.is_current() {
                continue;
            }
        }
        return Ok(subscribed);
    }
}

/// Has the conversion webhook convert all events of a watch to the requested version. If the webhook fails, the
/// watch ends.
async fn convert(
    call: &Arc<Call>,
    resource: &Arc<Resource>,
    selection: Selection,
    subscription: &mut Subscription,
) -> Result<(), Status> {
    let (call, resource) = (Arc::clone(call), Arc::clone(resource));
    let initial = std::mem::take(&mut subscription.initial);
    subscription.initial = converted(&call, &resource, &selection, initial).await?;
    let (converted_ones, queue) = queue::new(call.state.caches.limits.queue);
    let mut given = std::mem::replace(&mut subscription.queue, queue);
    sampan_util::spawn(async move {
        while let Some(delivery) = given.recv().await {
            let Ok(deliveries) =
                converted(&call, &resource, &selection, vec![Arc::unwrap_or_clone(delivery)]).await
            else {
                return;
            };
            for delivery in deliveries {
                let bytes = delivery.object.memory();
                if !converted_ones.send(Arc::new(delivery), bytes) {
                    return;
                }
            }
        }
    });
    Ok(())
}

async fn converted(
    call: &Call,
    resource: &Resource,
    selection: &Selection,
    mut deliveries: Vec<Delivery>,
) -> Result<Vec<Delivery>, Status> {
    let registry = call.catalog.registry(resource).ok_or_else(Status::no_such_resource)?;
    let states: Vec<_> =
        deliveries.iter_mut().flat_map(|one| one.before.iter_mut().chain([&mut one.object])).collect();
    let objects = states.iter().map(|state| Arc::clone(state)).collect();
    for (state, object) in states.into_iter().zip(registry.converted(resource, objects).await?) {
        *state = object;
    }
    Ok(deliveries
        .into_iter()
        .filter_map(|one| one.after_conversion(selection, registry.strategy()))
        .collect())
}

/// Half an hour to an hour, so that clients do not all come back at once.
fn default_timeout() -> Duration {
    Duration::from_secs(rand::rng().random_range(1800..3600))
}

fn streaming(output: Output, body: Body) -> Response<Body> {
    let mut response = respond::bytes(StatusCode::OK, output.content_type(), Bytes::new());
    *response.body_mut() = body;
    response
}

fn refused(output: Output, status: &Status) -> Response<Body> {
    let mut line = Vec::new();
    write_error(&mut line, status);
    streaming(output, Body::from(line))
}

fn write_error(out: &mut Vec<u8>, status: &Status) {
    out.extend_from_slice(b"{\"type\":\"ERROR\",\"object\":");
    out.extend_from_slice(&serde_json::to_vec(status).unwrap_or_default());
    out.extend_from_slice(b"}\n");
}

/// A watch under way.
struct Watch {
    call: Arc<Call>,
    resource: Arc<Resource>,
    output: Output,
    view: Option<Arc<View>>,
    /// Whether its lines are those of [`Delivery::line`].
    shares_lines: bool,
    /// Whether each event is authorized before it is written; see [`site::check_need`].
    is_by_need: bool,
    subscription: Subscription,
    /// The events that come first, until all of them are written.
    initial: Option<std::vec::IntoIter<Delivery>>,
    /// Everything up to this revision has been written.
    position: u64,
    /// Whether the next table names its columns.
    headers: bool,
    bookmarks: bool,
    /// Whether `initial` has the existing objects, and not past events.
    lists_first: bool,
    initial_end: bool,
    next_bookmark: Instant,
    final_bookmark: Option<Instant>,
    deadline: Instant,
    /// For the next bookmark or the deadline. Like `shutdown` it rings the queue's alarm.
    timer: Pin<Box<Sleep>>,
    shutdown: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The event that is being authorized, or whose object is being read from the store. Nothing is written before it.
    loading: Option<BoxFuture<'static, Result<Delivery, Status>>>,
    done: bool,
}

impl http_body::Body for Watch {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let is_listing = self.lists_first && self.initial.is_some();
        let mut chunk = Bytes::new();
        while chunk.is_empty() {
            chunk = if let Some(loading) = &mut self.loading {
                let loaded = ready!(loading.as_mut().poll(cx));
                self.loaded(loaded).into()
            } else if self.done {
                break;
            } else if self.initial.is_some() {
                self.begin().into()
            } else {
                match ready!(self.subscription.queue.poll_next(cx)) {
                    Next::Item(delivery) => self.deliver(&delivery),
                    Next::Alarm => self.check_timers().into(),
                    Next::End => self.end().into(),
                }
            };
        }
        if chunk.is_empty() {
            return Poll::Ready(None);
        }
        let leased = self.call.account.lease_events(chunk);
        if leased.is_none() {
            (self.done, self.initial, self.loading) = (true, None, None);
        }
        let leased = leased.or_else(|| is_listing.then(incomplete));
        Poll::Ready(leased.map(|chunk| Ok(Frame::data(chunk))))
    }
}

/// The last event of a watch that ends among the existing objects. These come in the order of their keys, so a client
/// that resumed from the last resourceVersion would miss the rest.
fn incomplete() -> Bytes {
    let mut line = Vec::new();
    write_error(
        &mut line,
        &Status::expired("the server has no memory to send all existing objects; list them again"),
    );
    line.into()
}

impl Watch {
    /// The bookmark or the end that is due; nothing if neither is.
    fn check_timers(&mut self) -> Vec<u8> {
        let alarm = self.subscription.queue.alarm();
        let cx = &mut Context::from_waker(&alarm);
        let marks = self.bookmarks && self.next_bookmark <= self.deadline;
        let due = if marks { self.next_bookmark } else { self.deadline };
        if self.timer.deadline() != due {
            self.timer.as_mut().reset(due);
        }
        if self.shutdown.as_mut().poll(cx).is_ready() {
            self.end()
        } else if self.timer.as_mut().poll(cx).is_pending() {
            Vec::new()
        } else if marks {
            // Once more, to set the timer for what follows.
            alarm.wake_by_ref();
            self.mark()
        } else {
            self.end()
        }
    }

    /// The next chunk of the events that come first, and the bookmark at their end; nothing after that.
    fn begin(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        while let Some(initial) =
            self.initial.as_mut().filter(|_| out.len() < CHUNK && self.loading.is_none())
        {
            if let Some(delivery) = initial.next() {
                self.write(&mut out, &delivery);
            } else {
                self.initial = None;
                if self.initial_end {
                    self.write_bookmark(&mut out, true);
                }
            }
        }
        out
    }

    /// An event, and as many more as are waiting and fit into a chunk.
    fn deliver(&mut self, first: &Delivery) -> Bytes {
        if first.object.is_stub() || self.is_by_need {
            self.load(first);
            return Bytes::new();
        }
        let second = (first.object.size() < CHUNK).then(|| self.subscription.queue.try_recv()).flatten();
        let shares_lines = self.shares_lines;
        self.position = self.position.max(first.revision);
        let mut chunk = || {
            let mut out = Vec::with_capacity(first.object.size());
            self.write(&mut out, first);
            if let Some(second) = &second {
                self.write(&mut out, second);
                self.drain(&mut out, CHUNK);
            }
            Bytes::from(out)
        };
        if shares_lines && second.is_none() { first.line.get_or_init(chunk).clone() } else { chunk() }
    }

    fn drain(&mut self, out: &mut Vec<u8>, up_to: usize) {
        while out.len() < up_to
            && self.loading.is_none()
            && let Some(delivery) = self.subscription.queue.try_recv()
        {
            self.write(out, &delivery);
        }
    }

    /// A bookmark. Waiting events are sent before it, as it promises that everything up to its revision
    /// was sent.
    fn mark(&mut self) -> Vec<u8> {
        let now = Instant::now();
        self.next_bookmark = match self.final_bookmark {
            Some(at) if now < at => at.min(now + BOOKMARK_EVERY),
            _ => self.deadline + BOOKMARK_EVERY,
        };
        let mut out = Vec::new();
        let Some(reached) = self.subscription.progress() else { return self.end() };
        self.drain(&mut out, usize::MAX);
        // A queue that was closed meanwhile may have dropped events.
        if self.subscription.queue.is_closed() {
            self.done = true;
            return out;
        }
        if self.loading.is_none() {
            self.position = self.position.max(reached);
            self.write_bookmark(&mut out, false);
        }
        out
    }

    /// The end of the stream: what is waiting still goes out.
    fn end(&mut self) -> Vec<u8> {
        self.done = true;
        let mut out = Vec::new();
        self.drain(&mut out, usize::MAX);
        out
    }

    /// Begins to authorize an event, and to read its object from the store if it is a stub.
    fn load(&mut self, delivery: &Delivery) {
        let (call, resource, delivery) =
            (Arc::clone(&self.call), Arc::clone(&self.resource), delivery.clone());
        let is_by_need = self.is_by_need;
        let read = async move {
            if is_by_need {
                site::check_need(&call).await?;
            }
            if !delivery.object.is_stub() {
                return Ok(delivery);
            }
            let _turn = call.state.memory.turn_to_load(delivery.object.size()).await;
            let registry = call.catalog.registry(&resource).ok_or_else(Status::no_such_resource)?;
            Ok::<_, Status>(delivery.with(registry.load(&delivery.object).await?))
        };
        // In a task of its own: a watch whose client has stalled is not polled, and must not keep its turn.
        self.loading = Some(Box::pin(async move {
            sampan_util::spawn(read).await.unwrap_or_else(|error| Err(Status::internal(error.to_string())))
        }));
    }

    /// The event that was loaded, or the error that ends the watch.
    fn loaded(&mut self, loaded: Result<Delivery, Status>) -> Vec<u8> {
        self.loading = None;
        let mut out = Vec::new();
        match loaded {
            Ok(delivery) => self.write_loaded(&mut out, &delivery),
            Err(status) => {
                write_error(&mut out, &status);
                self.done = true;
            }
        }
        out
    }

    fn write(&mut self, out: &mut Vec<u8>, delivery: &Delivery) {
        if delivery.object.is_stub() || self.is_by_need {
            self.load(delivery);
        } else {
            self.write_loaded(out, delivery);
        }
    }

    fn write_loaded(&mut self, out: &mut Vec<u8>, delivery: &Delivery) {
        let Some(renderer) = self.renderer() else { return };
        out.extend_from_slice(b"{\"type\":\"");
        out.extend_from_slice(delivery.kind.as_str().as_bytes());
        out.extend_from_slice(b"\",\"object\":");
        match &self.view {
            Some(view) => {
                let api_version = self.resource.api_version();
                let of = TypeMeta { api_version: &api_version, kind: &self.resource.kind };
                let shown = view.show(&delivery.object, Some(of), delivery.revision);
                out.extend_from_slice(shown.to_string().as_bytes());
            }
            None => renderer.write_event(out, &delivery.object, delivery.revision, self.headers),
        }
        out.extend_from_slice(b"}\n");
        self.headers = false;
        self.position = self.position.max(delivery.revision);
    }

    fn write_bookmark(&self, out: &mut Vec<u8>, end_of_initial: bool) {
        let Some(renderer) = self.renderer() else { return };
        out.extend_from_slice(b"{\"type\":\"BOOKMARK\",\"object\":");
        out.extend_from_slice(renderer.bookmark(self.position, end_of_initial).to_string().as_bytes());
        out.extend_from_slice(b"}\n");
    }

    fn renderer(&self) -> Option<Renderer<'_>> {
        Some(Renderer {
            registry: self.call.catalog.registry(&self.resource)?,
            requested: &self.resource,
            output: self.output,
            // Checked when the watch began.
            include: self.call.include().ok()?,
            now: match self.output.form {
                Form::Table(_) => jiff::Timestamp::now(),
                _ => self.call.now,
            },
        })
    }
}
