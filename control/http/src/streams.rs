//! Runs the streams of a server's HTTP/2 connection.
//!
//! Each request has a task of its own, so that those of one client use all cores. A body that is marked as
//! [`Trickling`] is then sent by the connection's task: when one event is due on a thousand streams, as many tasks would
//! spend their time on waking threads and on the connection's lock.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::Poll;

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use http::Response;
use sampan_util::task::in_rounds;
use tokio::task::coop::unconstrained;

/// After so many bodies the connection writes, so that the client can begin with those.
const AT_ONCE: usize = 96;

tokio::task_local! {
    /// Whether the response of this task's stream is [`Trickling`].
    static TRICKLES: Cell<bool>;
}

type Stream = BoxFuture<'static, ()>;

/// An extension of a response whose body lasts long, and takes little work for each piece.
#[derive(Clone, Copy, Debug)]
pub struct Trickling;

/// Starts the streams of one connection.
#[derive(Clone, Debug)]
pub struct Streams(UnboundedSender<Stream>);

/// The streams that have left their tasks.
pub(crate) struct Bodies(UnboundedReceiver<Stream>);

/// Both parts for one connection.
pub(crate) fn new() -> (Streams, Bodies) {
    let (sender, receiver) = unbounded();
    (Streams(sender), Bodies(receiver))
}

/// Must see each response, in the task of its stream.
pub(crate) fn note<B>(response: &Response<B>) {
    if response.extensions().get::<Trickling>().is_some() {
        // HTTP/1.1 has no such task, and needs none.
        let _ = TRICKLES.try_with(|trickles| trickles.set(true));
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Streams {
    fn execute(&self, stream: F) {
        let (mut stream, connection) = (stream.boxed(), self.0.clone());
        sampan_util::spawn(TRICKLES.scope(Cell::new(false), async move {
            let moves = poll_fn(|cx| match stream.poll_unpin(cx) {
                Poll::Pending if TRICKLES.with(Cell::get) => Poll::Ready(true),
                polled => polled.map(|()| false),
            });
            if moves.await {
                // If the connection has ended, so does the stream.
                drop(connection.unbounded_send(stream));
            }
        }));
    }
}

impl Bodies {
    /// Sends the bodies as long as their connection runs.
    pub(crate) async fn beside<T>(mut self, connection: impl Future<Output = T>) -> T {
        let (mut connection, mut bodies) = (pin!(connection), FuturesUnordered::new());
        let polled = Arc::new(AtomicUsize::new(0));
        in_rounds(poll_fn(|cx| {
            while let Poll::Ready(Some(body)) = self.0.poll_next_unpin(cx) {
                bodies.push(in_turn(body, Arc::clone(&polled)));
            }
            polled.store(0, Relaxed);
            // h2 wakes a body whenever it has sent something, and after two such bodies the set returns.
            let mut before = usize::MAX;
            while let now @ ..AT_ONCE = polled.load(Relaxed)
                && std::mem::replace(&mut before, now) != now
            {
                let _ = bodies.poll_next_unpin(cx);
            }
            if polled.load(Relaxed) >= AT_ONCE {
                cx.waker().wake_by_ref();
            }
            connection.as_mut().poll(cx)
        }))
        .await
    }
}

/// Polls a body unless enough others were `polled` in this turn. That takes the place of tokio's budget for a task.
fn in_turn(body: Stream, polled: Arc<AtomicUsize>) -> impl Future<Output = ()> {
    let mut body = unconstrained(body);
    poll_fn(move |cx| {
        if polled.fetch_add(1, Relaxed) < AT_ONCE {
            return body.poll_unpin(cx);
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}
