//! The instances of one component that exports an HTTP handler, and the requests that wait for them.
//!
//! [`serial`] runs guests without asynchronous functions. For the others, each instance is a [`worker`]. Both may keep an
//! instance on [`standby`].

mod serial;
mod standby;
mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures::channel::oneshot;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use parking_lot::Mutex;
use sampan_wasi::Slot;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wasmtime::Store;
use wasmtime_wasi_http::WasiBody;
use wasmtime_wasi_http::handler::{ExpirationError, Proxy, ProxyPre};

use super::HandlerSettings;
use super::bodies::{self, BodyBudget};
use super::exchange::{Client, Exchange};
use super::queue::{self, Queue};
use super::spin_v1::SpinV1;
use crate::account::{CpuMetered, InstanceAccount, OutOfMemory, Priority, Shortage, is_overload};
use crate::container::{Container, Launch};
use crate::guest::program::{HandlerPre, Program, RunMode};
use crate::guest::{HasGuest as _, Instantiator};

/// A guest's response, or its error.
pub(super) type Outcome = wasmtime::Result<Response<WasiBody>>;
pub(super) type Reply = oneshot::Sender<Outcome>;

/// A request for an instance.
pub(super) struct Job {
    pub request: Request<WasiBody>,
    pub reply: Reply,
    pub deadline: Instant,
    pub exchange: Arc<Exchange>,
    /// The probes of the kubelet are urgent. A probe says nothing about future requests, so no instance
    /// is kept warm after it, except on standby: otherwise every probed container would always have one.
    pub priority: Priority,
}

/// The export of an instance that takes requests.
pub(super) enum Entry {
    Wasi(Proxy),
    SpinV1(SpinV1),
}

/// Why the guest did not answer a request.
#[derive(Debug)]
pub(crate) enum Failure {
    /// No instance was available: too many requests are waiting, or this one has waited too long.
    Busy,
    /// The guest took too long.
    TimedOut,
    /// The guest failed; the container's log has the reason.
    Failed,
}

/// See the module's description.
pub(super) struct Pool {
    pub container: Arc<Container>,
    pub component: Arc<Instantiator>,
    pub settings: HandlerSettings,
    pub queue: Mutex<Queue<Job>>,
    serial: serial::Instances,
    /// The one permit for an instance on standby.
    standby: Semaphore,
    /// Shared by the container's pools.
    pub bodies: Arc<BodyBudget>,
    next_worker: AtomicU64,
    /// Cancelled when all instances are dropped at once.
    pub gone: CancellationToken,
}

impl Pool {
    /// A pool without instances.
    pub(super) fn new(
        component: Arc<Instantiator>,
        settings: HandlerSettings,
        bodies: Arc<BodyBudget>,
        gone: CancellationToken,
    ) -> Self {
        Self {
            container: component.container.clone(),
            serial: serial::Instances::new(settings.max_instances),
            standby: Semaphore::new(1),
            queue: Mutex::default(),
            next_worker: AtomicU64::new(0),
            component,
            settings,
            bodies,
            gone,
        }
    }

    /// Passes a request to the guest and returns its response. Called on the handlers' threads.
    ///
    /// # Errors
    /// When the guest does not answer.
    pub(super) async fn call(
        self: &Arc<Self>,
        request: Request<WasiBody>,
    ) -> Result<Response<WasiBody>, Failure> {
        let deadline = Instant::now() + self.settings.request_timeout;
        let (request, _room) = match self.component.program.run {
            RunMode::Handler(HandlerPre::SpinV1(_)) => {
                let (head, body) = request.into_parts();
                let read = Box::pin(self.bodies.read(body, bodies::limit(&self.container)));
                let read = tokio::time::timeout_at(deadline, read).await.map_err(|_| self.busy())?;
                let Some((body, room)) = read else { return Ok(bodies::too_large()) };
                let body = Full::new(body).map_err(wasmtime_wasi_http::Error::from).boxed_unsync();
                (Request::from_parts(head, body), Some(room))
            }
            _ => (request, None),
        };
        let (reply, mut answer) = oneshot::channel();
        let client = Client::new(self.container.requests.begin());
        let is_head = request.method() == Method::HEAD;
        let priority = priority(request.extensions());
        let job = Job { request, reply, deadline, exchange: client.exchange.clone(), priority };
        let early = if is_serial(self.component.program.fastest()) {
            self.submit_serial(job, &mut answer)?
        } else {
            self.submit(job)?;
            None
        };
        let has_instance = || client.exchange.has_instance.load(Relaxed);
        let answer = match early {
            Some(outcome) => Ok(outcome),
            None => match tokio::time::timeout_at(deadline, &mut answer).await {
                Ok(answer) => answer,
                // The task that runs the instance enforces the deadline.
                Err(_) if has_instance() => answer.await,
                Err(_) => return Err(self.busy()),
            },
        };
        match answer {
            Ok(Ok(response)) => Ok(client.receive(response, is_head)),
            Ok(Err(error)) if is_overload(&error) => Err(self.busy()),
            _ if !has_instance() => Err(self.busy()),
            Ok(Err(error)) if error.is::<ExpirationError>() => Err(Failure::TimedOut),
            _ if Instant::now() >= deadline => Err(Failure::TimedOut),
            Ok(Err(error)) => {
                client.exchange.is_complete.store(true, Relaxed);
                self.container.log.line(&format!("error: request failed: {error:#}"));
                Err(Failure::Failed)
            }
            Err(_) => Err(Failure::Failed),
        }
    }

    /// Reports that a request gets no instance.
    pub(super) fn busy(&self) -> Failure {
        if !self.container.is_ending() {
            self.container.account.report(self.component.wait_queue.shortage());
        }
        Failure::Busy
    }

    /// Wakes the idle workers, because the container ends.
    pub(super) fn wake_idle(&self) {
        let idle = self.queue.lock().drain_idle();
        for waker in idle {
            waker.wake();
        }
    }

    /// Passes a request to an idle instance, to a new one, or to the queue if that has room.
    fn submit(self: &Arc<Self>, job: Job) -> Result<(), Failure> {
        let placed = {
            let mut queue = self.queue.lock();
            if queue.waiting() >= self.settings.max_waiting {
                queue.retain(Job::has_client);
            }
            match job.priority {
                Priority::Normal => queue.assign(job, self.settings.max_instances, self.settings.max_waiting),
                // An instance that exists would wait for the CPU behind the others.
                Priority::Urgent if self.container.account.cpu.is_contended() => queue.start(job),
                Priority::Urgent => queue.assign_first(job),
            }
        };
        match placed {
            queue::Assignment::Start(job) => self.start_worker(job),
            queue::Assignment::Woken(waker) => waker.wake(),
            queue::Assignment::Waits => {}
            queue::Assignment::Full(_) => return Err(self.busy()),
        }
        Ok(())
    }

    pub(super) fn start_worker(self: &Arc<Self>, job: Job) {
        let id = self.next_worker.fetch_add(1, Relaxed);
        let priority = job.priority;
        let work = worker::work(self.clone(), id, job);
        let work = CpuMetered::with_priority(work, &self.container.account, priority);
        let gone = self.gone.clone();
        sampan_util::spawn(async move {
            tokio::select! {
                biased;
                () = gone.cancelled() => {}
                () = work => {}
            }
        });
    }

    /// Creates an instance with its store.
    pub(super) fn instantiate<'a>(
        &'a self,
        program: &'a Program,
        launch: &'a Arc<Launch>,
        account: InstanceAccount,
    ) -> BoxFuture<'a, wasmtime::Result<(Store<Slot>, Entry)>> {
        Box::pin(async move {
            let (RunMode::Handler(pre), Some(linked)) = (&program.run, &program.pre) else {
                return Err(wasmtime::Error::msg("the image is not an HTTP handler"));
            };
            let mut store = self.component.start(launch, account).into_store(linked.engine())?;
            let entry = match pre {
                HandlerPre::Wasi(pre) => Entry::Wasi(pre.instantiate_async(&mut store).await?),
                HandlerPre::SpinV1(pre) => Entry::SpinV1(SpinV1::instantiate(pre, &mut store).await?),
            };
            store.data_mut().guest_mut().account.started();
            Ok((store, entry))
        })
    }

    /// Logs an instance's failure during an exchange, before the client learns of it.
    pub(super) fn failed<'a>(
        &self,
        error: &wasmtime::Error,
        exchanges: impl IntoIterator<Item = &'a Arc<Exchange>>,
    ) {
        let is_overload = is_overload(error);
        for exchange in exchanges {
            exchange.has_instance.store(!is_overload, Relaxed);
        }
        if error.is::<Shortage>() {
            // No instance has run, and the pod gets an event.
            return;
        }
        if is_overload {
            self.container.log.line(&format!("error: {}", error.root_cause()));
        } else if !error.is::<OutOfMemory>() {
            self.container.log.line(&format!("error: {error:?}"));
        }
    }
}

impl Job {
    /// Whether its client still waits.
    pub(super) fn has_client(&self) -> bool {
        !self.reply.is_canceled()
    }
}

/// The priority of a request with these extensions.
pub(super) fn priority(extensions: &http::Extensions) -> Priority {
    if extensions.get::<sampan_cri::ProbeRequest>().is_some() { Priority::Urgent } else { Priority::Normal }
}

/// Whether a program's instances run without workers; see [`serial`].
pub(super) fn is_serial(program: &Program) -> bool {
    match &program.run {
        RunMode::Handler(HandlerPre::Wasi(ProxyPre::P2(pre))) => !pre.engine().get_concurrency_support(),
        RunMode::Handler(HandlerPre::SpinV1(_)) => true,
        _ => false,
    }
}
