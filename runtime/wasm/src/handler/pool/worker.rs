//! One instance of a handler: serves requests until it has been idle for a while and does not stay on standby,
//! has served its maximum, or failed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use sampan_wasi::Slot;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wasmtime::component::{Accessor, Func};
use wasmtime::{AsContextMut as _, Store};
use wasmtime_wasi_http::WasiHttpView as _;
use wasmtime_wasi_http::handler::{ExpirationError, Prepared, Proxy};

use super::standby::Start;
use super::{Entry, Job, Pool, is_serial};
use crate::account::{Idle, InstanceAccount, Priority};
use crate::container::Launch;
use crate::guest::{CurrentSpan, HasGuest as _};
use crate::handler::exchange::Exchange;
use crate::handler::queue::Assignment;

/// A guest that does not notice that a request's deadline has passed is ended this long after it.
const DEADLINE_GRACE: Duration = Duration::from_secs(1);

/// Removes the instance from the handler's queue when dropped.
struct Membership {
    pool: Arc<Pool>,
    id: u64,
}

impl Drop for Membership {
    fn drop(&mut self) {
        let placed = self.pool.queue.lock().remove_worker(self.id, self.pool.settings.max_instances);
        apply_assignment(&self.pool, placed);
    }
}

fn apply_assignment(pool: &Arc<Pool>, placed: Assignment<Job>) {
    match placed {
        Assignment::Start(job) if pool.gone.is_cancelled() => drop(job),
        Assignment::Start(job) => pool.start_worker(job),
        Assignment::Woken(waker) => waker.wake(),
        Assignment::Waits | Assignment::Full(_) => {}
    }
}

/// Data that the instance's event loop shares with its supervisor.
struct WorkerStatus {
    /// The requests that the guest may still work on, with their deadlines.
    outstanding: Mutex<Vec<(Instant, Arc<Exchange>)>>,
    /// Whether all requests in progress wait for something, so that another one may start.
    overlap: AtomicBool,
    /// Whether the end of the instance would cut off bodies of WASI 0.3. Those of 0.2 are left to [`Guest`].
    would_cut_off: AtomicBool,
}

/// It is dropped before the store, also when the task is cancelled.
impl Drop for WorkerStatus {
    fn drop(&mut self) {
        if self.would_cut_off.load(Relaxed) {
            for (_, exchange) in self.outstanding.lock().iter() {
                exchange.is_cut_off.store(true, Relaxed);
            }
        }
    }
}

impl WorkerStatus {
    /// When the instance must end, and whether because a request is overdue; else because all its clients have left.
    fn next_end(&self, cx: &Context<'_>) -> Option<(Instant, bool)> {
        let mut outstanding = self.outstanding.lock();
        outstanding.retain(|(_, exchange)| !exchange.is_complete.load(Relaxed));
        let mut overdue: Option<Instant> = None;
        let mut abandoned: Option<Instant> = None;
        let mut has_client = false;
        for (deadline, exchange) in outstanding.iter() {
            let end = exchange.poll_end(cx);
            abandoned = abandoned.max(end);
            has_client |= end.is_none();
            if end.is_none() && !exchange.has_response.load(Relaxed) {
                overdue = Some(overdue.map_or(*deadline, |earlier| earlier.min(*deadline)));
            }
        }
        if has_client { Some((overdue? + DEADLINE_GRACE, true)) } else { Some((abandoned?, false)) }
    }

    /// Whether the guest may be working for a client that has left.
    fn has_lost_a_client(&self) -> bool {
        self.outstanding.lock().iter().any(|(_, exchange)| exchange.end().is_some())
    }
}

/// Waits until another instance fits; returns its account and its first request. Meanwhile the request is in the queue,
/// where an instance that exists may take it: then the result is `None`, as it is for a probe that finds no room.
async fn wait_for_room(pool: &Pool, launch: &Launch, first: Job) -> Option<(InstanceAccount, Job)> {
    if first.priority == Priority::Urgent {
        let account = pool.component.wait_for_room(launch, Priority::Urgent).await.ok()?;
        return Some((account, first));
    }
    if pool.component.wait_queue.is_empty()
        && first.has_client()
        && let Ok(account) = pool.component.try_reserve(launch, Priority::Normal)
    {
        return Some((account, first));
    }
    let idle = pool.queue.lock().requeue(first);
    if let Some(waker) = idle {
        waker.wake();
    }
    let attempt = || {
        let mut queue = pool.queue.lock();
        queue.retain(Job::has_client);
        if queue.waiting() == 0 {
            return Ok(None);
        }
        let account = pool.component.try_reserve(launch, Priority::Normal)?;
        Ok(queue.pop().map(|job| (account, job)))
    };
    pool.component.wait_queue.until(&pool.container.account, attempt).await
}

/// Runs an instance, beginning with its first request.
pub(super) async fn work(pool: Arc<Pool>, id: u64, first: Job) {
    let membership = Membership { pool: pool.clone(), id };
    // A request that was queued for baseline code stays with it, if the optimised code runs without workers.
    let fastest = pool.component.program.fastest();
    let program = if is_serial(fastest) { &pool.component.program } else { fastest };
    let launch = match pool.component.launch().await {
        Ok(launch) => launch,
        Err(error) => return pool.failed(&error.into(), [&first.exchange]),
    };
    let Some((account, first)) = wait_for_room(&pool, &launch, first).await else { return };
    let start = Start::begin(&pool, program);
    let (mut store, proxy) = match pool.instantiate(program, &launch, account).await {
        Ok((store, Entry::Wasi(proxy))) => (store, proxy),
        Ok(_) => {
            return pool.failed(&wasmtime::format_err!("the handler is not for WASI"), [&first.exchange]);
        }
        Err(error) => return pool.failed(&error, [&first.exchange]),
    };
    let would_cut_off = AtomicBool::new(matches!(proxy, Proxy::P3(_)));
    let watch = WorkerStatus { outstanding: Mutex::default(), overlap: AtomicBool::new(true), would_cut_off };
    let mut alarm = Box::pin(tokio::time::sleep_until(first.deadline + DEADLINE_GRACE));
    let mut is_abandoned = false;
    let has_returned = {
        let event_loop = EventLoop::new(&pool, id, &proxy, &watch, start);
        let mut serving = Box::pin(serve(&mut store, event_loop, first));
        // A guest that computes or blocks in a call keeps its event loop from noticing the
        // deadline: it is enforced here, outside the loop.
        let result = std::future::poll_fn(|cx| {
            let polled = serving.as_mut().poll(cx);
            if polled.is_ready() {
                return polled;
            }
            while let Some((end, is_overdue)) = watch.next_end(cx) {
                if end <= Instant::now() {
                    is_abandoned = true;
                    return Poll::Ready(if is_overdue { Err(ExpirationError.into()) } else { Ok(Ok(())) });
                }
                if end < alarm.deadline() || alarm.is_elapsed() {
                    alarm.as_mut().reset(end);
                }
                if alarm.as_mut().poll(cx).is_pending() {
                    break;
                }
            }
            // All requests wait: another one may start.
            if watch.overlap.swap(true, Relaxed) { polled } else { serving.as_mut().poll(cx) }
        })
        .await;
        let result = result.and_then(|result| result);
        if let Err(error) = &result {
            pool.failed(error, watch.outstanding.lock().iter().map(|(_, exchange)| exchange));
        }
        result.is_ok() && !is_abandoned
    };
    store.data_mut().guest_mut().has_returned = has_returned;
    watch.would_cut_off.fetch_and(!has_returned, Relaxed);
    drop(watch);
    // The store goes first: leaving the queue may start another instance, which needs its memory.
    drop(store);
    drop(membership);
}

/// Runs an instance's event loop until it has no more requests, and wasmtime has done the work that they left.
///
/// A guest may write a response's trailers and exit before the host reads them. If the store were dropped at once, the
/// body would count as cut off.
async fn serve(
    store: &mut Store<Slot>,
    event_loop: EventLoop<'_>,
    first: Job,
) -> wasmtime::Result<wasmtime::Result<()>> {
    let (finished, has_finished) = oneshot::channel();
    let running = store.run_concurrent(async |accessor| {
        event_loop.run(accessor, first).await?;
        // The receiver outlives this closure.
        let _ = finished.send(());
        std::future::pending().await
    });
    tokio::select! {
        biased;
        result = running => result,
        Ok(()) = has_finished => Ok(Ok(())),
    }
}

/// The state of the event loop.
struct EventLoop<'a> {
    pool: &'a Arc<Pool>,
    id: u64,
    proxy: &'a Proxy,
    watch: &'a WorkerStatus,
    entry: Func,
    concurrent: usize,
    served: usize,
    start: Start,
    /// Whether the instance accepts more requests at all.
    fresh: bool,
    /// Whether the queue has it as idle.
    offered: bool,
}

impl<'a> EventLoop<'a> {
    fn new(pool: &'a Arc<Pool>, id: u64, proxy: &'a Proxy, watch: &'a WorkerStatus, start: Start) -> Self {
        let (entry, concurrent) = match proxy {
            Proxy::P2(proxy) => (*proxy.wasi_http_incoming_handler().func_handle().func(), 1),
            Proxy::P3(proxy) => {
                (*proxy.wasi_http_handler().func_handle().func(), pool.settings.max_concurrent)
            }
        };
        Self { pool, id, proxy, watch, entry, concurrent, served: 0, start, fresh: true, offered: false }
    }

    async fn run(mut self, accessor: &Accessor<Slot>, first: Job) -> wasmtime::Result<()> {
        // A probe's instance may be beyond the container's share, so it serves no clients.
        self.fresh = first.priority == Priority::Normal;
        let mut next = Some(first);
        let mut running = FuturesUnordered::new();
        let idle = self.pool.settings.idle_timeout;
        let mut idle_since = Instant::now();
        let mut idle_alarm = Box::pin(tokio::time::sleep(idle));
        let account = &self.pool.container.account;
        let mut reclaim = Box::pin(account.reclaim.notified());
        let mut counted_idle: Option<Idle> = None;
        let mut standby: Option<BoxFuture<'_, ()>> = None;
        std::future::poll_fn(move |cx| {
            loop {
                if let Some(job) = next.take().filter(Job::has_client) {
                    counted_idle = None;
                    running.push(self.accept(accessor, job));
                }
                match running.poll_next_unpin(cx) {
                    // A request that has timed out may still be running in the guest.
                    Poll::Ready(Some(Ok(sent))) => {
                        self.fresh &= sent;
                        self.start.finish(self.pool);
                    }
                    Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(error)),
                    Poll::Ready(None) | Poll::Pending => {}
                }
                if self.poll_can_accept(accessor, running.len(), cx) {
                    next = self.pool.queue.lock().take(self.id, running.len(), cx.waker());
                    self.offered = next.is_none();
                    if let Some(next) = &next {
                        if next.priority == Priority::Normal {
                            idle_since = Instant::now();
                            standby = None;
                        }
                        continue;
                    }
                } else {
                    self.decline();
                }
                // The guest may continue to work after its response.
                if !running.is_empty() || accessor.poll_no_interesting_tasks(cx).is_pending() {
                    return Poll::Pending;
                }
                self.watch.outstanding.lock().clear();
                if counted_idle.is_none() {
                    counted_idle = Idle::new(account);
                }
                let must_give_way = counted_idle.is_none() || reclaim.as_mut().poll(cx).is_ready();
                // A fresh instance declines requests only while wasmtime finishes its own work, and is woken after that.
                if !self.fresh || must_give_way || self.pool.container.stop.is_cancelled() {
                    return Poll::Ready(Ok(()));
                }
                if idle_alarm.as_mut().poll(cx).is_pending() {
                    return Poll::Pending;
                }
                if idle_since.elapsed() < idle {
                    idle_alarm.as_mut().reset(idle_since + idle);
                    continue;
                }
                if standby.is_none() {
                    standby = self.pool.begin_standby(&self.start);
                }
                return standby.as_mut().map_or(Poll::Ready(()), |ended| ended.as_mut().poll(cx)).map(Ok);
            }
        })
        .await
    }

    /// Starts a request.
    fn accept<'b>(
        &mut self,
        accessor: &'b Accessor<Slot>,
        job: Job,
    ) -> impl Future<Output = wasmtime::Result<bool>> + use<'a, 'b>
    where
        'a: 'b,
    {
        // The guest may be computing; other requests may start only when its event loop waits.
        self.watch.overlap.store(false, Relaxed);
        self.served += 1;
        let Job { request, reply, deadline, exchange, priority: _ } = job;
        exchange.has_instance.store(true, Relaxed);
        self.watch.outstanding.lock().push((deadline, exchange));
        let proxy = self.proxy;
        let prepared = accessor.with(|mut access| {
            if let Some(parent) = request.extensions().get().cloned() {
                CurrentSpan::set_for_next_call(access.as_context_mut(), parent);
            }
            Prepared::new(access.as_context_mut(), proxy, request, Slot::http, reply)
        });
        async move { prepared?.run(accessor, tokio::time::sleep_until(deadline)).await }
    }

    fn poll_can_accept(&mut self, accessor: &Accessor<Slot>, running: usize, cx: &mut Context<'_>) -> bool {
        let ready = accessor.poll_ready_for_concurrent_call(self.entry, cx).is_ready();
        self.fresh &= self.served < self.pool.settings.max_reuse && !self.watch.has_lost_a_client();
        let room = running == 0 || (running < self.concurrent && self.watch.overlap.load(Relaxed));
        ready && self.fresh && room
    }

    fn decline(&mut self) {
        if self.offered {
            self.offered = false;
            let max = self.pool.settings.max_instances;
            let placed = self.pool.queue.lock().decline(self.id, max);
            apply_assignment(self.pool, placed);
        }
    }
}
