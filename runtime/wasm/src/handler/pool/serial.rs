//! Instances that serve one request at a time and do nothing in between, as those of WASI 0.2 do. They need no task:
//! a request borrows an idle one and runs it in the connection's own task. Only a guest that waits, or uses up its
//! turn, continues in another task.
//! These guests run on an engine without asynchronous functions.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use http::Request;
use parking_lot::Mutex;
use sampan_wasi::Slot;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep_until};
use wasmtime::{Store, format_err};
use wasmtime_wasi_http::handler::{ExpirationError, Proxy};
use wasmtime_wasi_http::p2::bindings::http::types::Scheme;
use wasmtime_wasi_http::{WasiBody, WasiHttpView as _};

use super::standby::Start;
use super::{Entry, Failure, Job, Outcome, Pool, Reply};
use crate::account::{self, CpuMetered, InstanceAccount, Priority};
use crate::container::calls::Depth;
use crate::guest::{CurrentSpan, HasGuest as _};

/// The instances of one component.
pub(super) struct Instances {
    idle: Mutex<Idle>,
    /// A permit for each instance that may run for clients.
    running: Semaphore,
    /// The requests that run or wait.
    requests: AtomicUsize,
    /// Wakes a sweep that has no timer.
    returned: Notify,
}

#[derive(Default)]
struct Idle {
    /// The last one is used next, so that surplus ones expire.
    instances: Vec<(Instance, account::Idle)>,
    sweep: Sweep,
}

/// The state of the task that drops idle instances.
#[derive(Default)]
enum Sweep {
    #[default]
    Ended,
    /// It waits until the next one expires.
    Timed,
    /// It has left only an instance on standby, and waits without a timer.
    Untimed,
}

struct Instance {
    store: Store<Slot>,
    entry: Entry,
    served: usize,
    start: Start,
    /// `None` until it has served a request that is no probe, and after it has failed to respond.
    expires: Option<Instant>,
}

/// Whoever has a response or an error first sends it.
type SharedReply = Arc<Mutex<Option<Reply>>>;

/// What a request is served with.
enum Checkout {
    Idle(Instance),
    New(InstanceAccount),
}

/// Counts as a request of the handler until it is dropped.
struct RequestGuard(Arc<Pool>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.serial.requests.fetch_sub(1, Relaxed);
    }
}

impl Instances {
    pub(super) fn new(most: usize) -> Self {
        Self {
            idle: Mutex::default(),
            running: Semaphore::new(most),
            requests: AtomicUsize::new(0),
            returned: Notify::new(),
        }
    }
}

impl Instance {
    /// Calls the guest. After an error, the instance must be dropped.
    async fn handle(&mut self, request: Request<WasiBody>, reply: &SharedReply) -> wasmtime::Result<()> {
        self.store.data_mut().guest_mut().outgoing.depth =
            request.extensions().get::<Depth>().copied().unwrap_or_default();
        self.store.data_mut().guest_mut().outgoing.span =
            CurrentSpan::Fixed(request.extensions().get().cloned());
        self.store.data_mut().guest_mut().has_returned = false;
        let guests = reply.clone();
        let respond = move |response| {
            if let Some(reply) = guests.lock().take() {
                drop(reply.send(response));
            }
        };
        match &self.entry {
            Entry::Wasi(Proxy::P2(proxy)) => {
                let mut http = self.store.data_mut().http();
                let request = http.new_incoming_request(Scheme::Http, request)?;
                let out =
                    http.new_response_outparam_from_callback(move |set| respond(set.map_err(Into::into)))?;
                proxy.wasi_http_incoming_handler().call_handle(&mut self.store, request, out).await?;
            }
            Entry::SpinV1(handler) => respond(Ok(handler.call(&mut self.store, request).boxed().await?)),
            Entry::Wasi(Proxy::P3(_)) => return Err(format_err!("the handler is not for WASI 0.2")),
        }
        self.served += 1;
        self.store.data_mut().guest_mut().has_returned = true;
        if let Some(reply) = reply.lock().take() {
            self.expires = None;
            self.start = Start::Cheap;
            drop(reply.send(Err(format_err!("the handler returned without a response"))));
        }
        Ok(())
    }
}

impl Pool {
    /// Runs the guest for a request as far as it gets without waiting, and leaves the rest to a new task. Returns the
    /// guest's response if `replies` has it by then.
    pub(super) fn submit_serial(
        self: &Arc<Self>,
        job: Job,
        replies: &mut oneshot::Receiver<Outcome>,
    ) -> Result<Option<Outcome>, Failure> {
        let others = self.serial.requests.fetch_add(1, Relaxed);
        let counted = RequestGuard(self.clone());
        let priority = job.priority;
        if priority == Priority::Normal && others >= self.settings.max_instances + self.settings.max_waiting {
            return Err(self.busy());
        }
        let deadline = job.deadline;
        let exchange = job.exchange.clone();
        let guest = counted.serve(job).boxed();
        let account = self.container.account.clone();
        let work = async move { account::visiting(guest, &account).await };
        let mut work = CpuMetered::with_priority(work, &self.container.account, priority);
        let has_ended = (&mut work).now_or_never().is_some();
        let outcome = replies.try_recv().ok().flatten();
        if has_ended {
            return Ok(outcome);
        }
        let pool = self.clone();
        sampan_util::spawn(async move {
            tokio::select! {
                biased;
                () = pool.gone.cancelled() => {}
                // A response's body may take any time.
                false = sleep_until(deadline).map(|()| exchange.has_response.load(Relaxed)) => {
                    if exchange.has_instance.load(Relaxed) {
                        pool.failed(&ExpirationError.into(), []);
                    }
                }
                () = exchange.abandoned() => {}
                () = work => {}
            }
        });
        Ok(outcome)
    }

    /// Keeps an instance for further requests, if it is worth its memory.
    fn return_to_pool(self: &Arc<Self>, mut instance: Instance) {
        instance.start.finish(self);
        // Beside other instances, that of a probe may be beyond the container's share.
        if instance.start.is_costly() && self.serial.requests.load(Relaxed) == 1 {
            instance.expires.get_or_insert_with(Instant::now);
        }
        let is_spent = instance.served >= self.settings.max_reuse || self.container.stop.is_cancelled();
        if instance.expires.is_none() || is_spent {
            return;
        }
        let Some(counted) = account::Idle::new(&self.container.account) else { return };
        let mut idle = self.serial.idle.lock();
        idle.instances.push((instance, counted));
        match std::mem::replace(&mut idle.sweep, Sweep::Timed) {
            Sweep::Ended => drop(sampan_util::spawn(self.clone().sweep())),
            Sweep::Timed => {}
            Sweep::Untimed => self.serial.returned.notify_one(),
        }
        drop(idle);
        if !self.component.wait_queue.is_empty() {
            self.container.account.instances_changed.notify_waiters();
        }
    }

    /// Drops idle instances when they expire, their memory is needed or the container ends, until there is none.
    async fn sweep(self: Arc<Self>) {
        let mut keeps_some = true;
        loop {
            // The future is created before the sweep, so that a notification during it is not lost.
            let reclaim = self.container.account.reclaim.notified();
            let next = {
                let mut idle = self.serial.idle.lock();
                if !keeps_some {
                    idle.instances.clear();
                }
                self.drop_expired(&mut idle)
            };
            let Some(next) = next else { return };
            keeps_some = tokio::select! {
                keeps_some = next => keeps_some,
                () = self.serial.returned.notified() => true,
                () = reclaim => false,
                () = self.gone.cancelled() => false,
            };
        }
    }

    /// Drops the instances that have expired, except one for standby. If any remain, the future returns when the next sweep
    /// is due, and whether that may keep some.
    fn drop_expired(&self, idle: &mut Idle) -> Option<BoxFuture<'_, bool>> {
        let now = Some(Instant::now());
        let pending = idle.instances.iter().map(|(instance, _)| instance.expires).filter(|at| *at > now);
        if let Some(next) = pending.min().flatten() {
            idle.instances.retain(|(instance, _)| instance.expires > now);
            idle.sweep = Sweep::Timed;
            return Some(sleep_until(next).map(|()| true).boxed());
        }
        let last = idle.instances.pop();
        idle.instances.clear();
        idle.sweep = Sweep::Ended;
        let (instance, counted) = last?;
        let standby = self.begin_standby(&instance.start)?;
        idle.instances.push((instance, counted));
        idle.sweep = Sweep::Untimed;
        Some(standby.map(|()| false).boxed())
    }

    fn take_idle(&self) -> Option<Instance> {
        let (instance, _) = self.serial.idle.lock().instances.pop()?;
        Some(instance)
    }

    /// An idle instance or a new one, as soon as there is one for this request.
    async fn next_instance(&self, priority: Priority) -> wasmtime::Result<Instance> {
        let launch = self.component.launch().await?;
        let attempt = || match self.take_idle() {
            Some(instance) => Ok(Checkout::Idle(instance)),
            None => self.component.try_reserve(&launch, priority).map(Checkout::New),
        };
        match self.component.wait_queue.with_priority(&self.container.account, priority, attempt).await? {
            Checkout::Idle(instance) => Ok(instance),
            Checkout::New(account) => {
                let program = self.component.program.fastest();
                let start = Start::begin(self, program);
                let (store, entry) = self.instantiate(program, &launch, account).await?;
                Ok(Instance { store, entry, served: 0, start, expires: None })
            }
        }
    }
}

impl RequestGuard {
    /// Serves the request with an idle instance or a new one.
    async fn serve(self, job: Job) {
        let pool = &self.0;
        // The semaphore is never closed.
        let _running = match job.priority {
            Priority::Normal => pool.serial.running.acquire().await.ok(),
            Priority::Urgent => None,
        };
        // A new request must not overtake those that wait for an instance.
        let idle = if pool.component.wait_queue.is_empty() { pool.take_idle() } else { None };
        let mut instance = match idle {
            Some(instance) => instance,
            None => match pool.next_instance(job.priority).boxed().await {
                Ok(instance) => instance,
                Err(error) => return pool.failed(&error, [&job.exchange]),
            },
        };
        job.exchange.has_instance.store(true, Relaxed);
        if job.priority == Priority::Normal {
            instance.expires = Some(Instant::now() + pool.settings.idle_timeout);
        }
        let reply = Arc::new(Mutex::new(Some(job.reply)));
        if let Err(error) = instance.handle(job.request, &reply).await {
            return pool.failed(&error, [&job.exchange]);
        }
        pool.return_to_pool(instance);
    }
}
