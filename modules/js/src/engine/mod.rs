//! One version of a script, in a QuickJS runtime of its own. The event loop starts calls and completes operations; the
//! script responds with [`Action`]s. No mistake of a script leaves this module as anything but the error of a call.
//!
//! Each runtime has its own allocator and deadline. The globals of the web are JavaScript that is compiled at first
//! use: as Rust, they would add to what a small node must compile.

mod codec;
mod crypto;
mod heap;
mod host;
mod imports;
mod operations;
mod sqlite;
#[cfg(test)]
mod stream_tests;
#[cfg(test)]
pub mod tests;
mod url;
mod value;
#[cfg(test)]
mod web_tests;

use std::cell::Cell;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;
use std::time::{Duration, Instant};

use humantime::format_duration;
use rquickjs::function::Rest;
use rquickjs::{Context, Ctx, Function, Module, Runtime, Value};
use sampan_guest::mqtt::Message;
use sampan_guest::problems::Problem;

use self::heap::{Heap, Usage};
use self::host::{Host, library_code};
use self::imports::{BUILT_IN, Imports};
pub use self::value::{Arguments, Plain};
use crate::channels::Io;
use crate::deadline::Deadline;
use crate::source::Source;
use crate::zone::Zones;

/// The most timers that one turn of the event loop runs.
const MAX_TIMERS_PER_TURN: usize = 64;
/// The time limit of a project's top level, which may be all of a job.
const FOR_EVER: Duration = Duration::from_secs(1 << 30);
/// The most unhandled rejections that are reported for one turn of the event loop.
const MAX_REJECTIONS: usize = 16;
/// The growth of the heap after which QuickJS first collects cycles.
const GC_BYTES: usize = 256 << 10;
/// The time that other calls get for their pending jobs after a loop was interrupted.
const GRACE: Duration = Duration::from_millis(500);
/// After so many interruptions in one turn, the script's jobs multiply faster than they can be ended.
const MAX_INTERRUPTIONS: u32 = 4;

/// Identifies a call of a handler, among all versions of the script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// Identifies a timer, a publication or a request within one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Operation(u64);

/// What a script asks of the event loop.
#[derive(Debug, PartialEq)]
pub enum Action {
    Finish(CallId, Result<Vec<Plain>, String>),
    Publish(Operation, Message),
    /// Each has the script's number of a channel.
    Io(Operation, i64, Io),
    Close(i64),
    /// The container is to end with this code.
    Exit(u8),
    /// An error that belongs to no call in progress.
    Uncaught(String),
}

/// Where the code comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// From a ConfigMap. Edits replace it, and no mistake ends the container.
    Script,
    /// From the image. It ends the container as a program of Node.js would.
    Project,
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub mode: Mode,
    pub heap_bytes: usize,
    /// What QuickJS may take of the stack in linear memory.
    pub stack_bytes: usize,
    pub call_timeout: Duration,
    /// How long code may run without returning to the event loop.
    pub busy_timeout: Duration,
    pub has_broker: bool,
}

pub struct Script {
    context: Context,
    host: Rc<Host>,
    /// The size of the heap after the last collection that this module has caused.
    collected: usize,
    /// Why the script cannot go on.
    pub failure: Option<&'static str>,
}

impl Limits {
    /// The largest message or stored value.
    pub fn body_bytes(&self) -> usize {
        (self.heap_bytes / 8).min(16 << 20)
    }

    /// The largest body that a script can read at once.
    fn whole_bytes(&self) -> usize {
        self.heap_bytes / if self.mode == Mode::Project { 4 } else { 8 }
    }

    /// The largest body that is passed on in one piece, and so waits outside the heap for a slow peer.
    pub fn unstreamed_bytes(&self) -> usize {
        self.body_bytes().min(192 << 10)
    }

    fn busy_error(&self) -> String {
        let time = format_duration(self.busy_timeout);
        format!("interrupted: the script ran for {time} without waiting (SAMPAN_JS_BUSY_TIMEOUT)")
    }
}

impl Script {
    /// Creates the runtime. The call `load` then runs the script's files.
    pub fn new(source: Rc<Source>, limits: Limits, zones: Rc<Zones>) -> rquickjs::Result<Self> {
        let heap = Rc::new(Usage { limit: Cell::new(usize::MAX), ..Usage::default() });
        let runtime = Runtime::new_with_alloc(Heap(heap.clone()))?;
        runtime.set_max_stack_size(limits.stack_bytes);
        runtime.set_loader(Imports(source.clone()), Imports(source.clone()));
        let host = Rc::new(Host {
            source,
            limits,
            zones,
            heap,
            deadline: Cell::new(Deadline::after(Duration::ZERO)),
            excused: Cell::default(),
            is_interrupted: Cell::default(),
            current: Cell::default(),
            has_used_surroundings: Cell::default(),
            databases: Default::default(),
            codecs: Default::default(),
            load: Cell::default(),
            has_exited: Cell::default(),
            state: Default::default(),
        });
        let context = Context::full(&runtime)?;
        context.with(|ctx| install(&ctx, host.clone()))?;
        let watched = host.clone();
        runtime.set_interrupt_handler(Some(Box::new(move || {
            let is_late = watched.deadline.get().has_passed(Instant::now());
            watched.is_interrupted.set(watched.is_interrupted.get() || is_late);
            is_late || watched.has_exited.get()
        })));
        let tracked = host.clone();
        runtime.set_host_promise_rejection_tracker(Some(Box::new(move |_, promise, error, is_handled| {
            track_rejection(&tracked, &promise, (!is_handled).then_some(&error));
        })));
        host.heap.limit.set(limits.heap_bytes);
        Ok(Self { context, host, collected: 0, failure: None })
    }

    pub fn source(&self) -> Rc<Source> {
        self.host.source.clone()
    }

    /// The problems that the script has reported.
    pub fn problems(&self) -> Vec<Problem> {
        self.host.state.borrow().problems.clone()
    }

    /// Whether it has depended on something that can change without an edit: the configuration, a store, a database, a response.
    pub fn has_used_surroundings(&self) -> bool {
        self.host.has_used_surroundings.get()
    }

    pub fn heap_bytes(&self) -> usize {
        self.host.heap.used.get()
    }

    pub fn limit_heap(&self, bytes: usize) {
        self.host.heap.limit.set(bytes);
    }

    /// Starts the call that runs the script's files.
    pub fn load(&mut self, call: CallId, main: String) {
        self.host.load.set((self.host.limits.mode == Mode::Project).then_some(call));
        self.call(call, "load", vec![Plain::Text(main)]);
    }

    /// Starts a call of a kind that `web/runtime.js` knows. Exactly one [`Action::Finish`] follows.
    pub fn call(&mut self, call: CallId, kind: &str, values: Vec<Plain>) {
        let is_limited = self.host.load.get() != Some(call);
        let deadline = Deadline::after(if is_limited { self.host.limits.call_timeout } else { FOR_EVER });
        self.host.state.borrow_mut().calls.insert(call, deadline);
        self.enter(Some(call), kind, call.0, values);
    }

    /// The call that has started an operation.
    pub fn owner(&self, operation: Operation) -> Option<CallId> {
        self.host.state.borrow().operations.owner(operation)
    }

    /// Resolves or rejects the promise of an operation.
    pub fn complete(&mut self, operation: Operation, result: Result<Vec<Plain>, String>) {
        let Some(pending) = self.host.state.borrow_mut().operations.remove(operation) else { return };
        let values = match result {
            Ok(values) => [Plain::Undefined].into_iter().chain(values).collect(),
            Err(why) => {
                // A full outbox, for example, may have room later.
                self.host.has_used_surroundings.set(true);
                vec![Plain::Text(why)]
            }
        };
        self.enter(
            pending.owner,
            if pending.due.is_some() { "timer" } else { "complete" },
            operation.0,
            values,
        );
    }

    /// Runs the timers that are due, and fails the calls whose time is over.
    pub fn tick(&mut self, now: Instant) {
        for _ in 0..MAX_TIMERS_PER_TURN {
            let Some((_, operation)) = self.first_timer().filter(|(due, _)| *due <= now) else { break };
            self.complete(operation, Ok(Vec::new()));
            // Slow timers must not keep the loop from the broker's pings and from clients.
            if now.elapsed() > GRACE {
                break;
            }
        }
        self.fail_calls(Some(now), &|| {
            let timeout = format_duration(self.host.limits.call_timeout);
            format!("the call did not finish within {timeout} (SAMPAN_JS_TIMEOUT)")
        });
    }

    /// When [`Script::tick`] has something to do; now if actions wait.
    pub fn next_tick(&self, now: Instant) -> Option<Instant> {
        let state = self.host.state.borrow();
        let actions = (!state.actions.is_empty()).then_some(now);
        // Calls have the same time limit, so the oldest ends first. A project's top level has none, but is the only call then.
        let call = state.calls.values().next().map(|deadline| deadline.instant());
        call.into_iter().chain(self.first_timer().map(|(due, _)| due)).chain(actions).min()
    }

    pub fn take_actions(&mut self) -> Vec<Action> {
        let state = &mut *self.host.state.borrow_mut();
        state.published = 0;
        let mapped = |action| match action {
            Action::Finish(call, Err(why)) => Action::Finish(call, Err(self.host.source.map_positions(why))),
            Action::Uncaught(why) => Action::Uncaught(self.host.source.map_positions(why)),
            other => other,
        };
        std::mem::take(&mut state.actions).into_iter().map(mapped).collect()
    }

    /// Whether nothing is left that would wake it, except for requests, messages and schedules.
    pub fn has_no_work(&self) -> bool {
        let state = self.host.state.borrow();
        state.actions.is_empty() && !state.operations.is_any_held()
    }

    /// Whether no call is in progress, and all actions were taken.
    pub fn is_idle(&self) -> bool {
        let state = self.host.state.borrow();
        state.calls.is_empty() && state.actions.is_empty()
    }

    fn first_timer(&self) -> Option<(Instant, Operation)> {
        self.host.state.borrow().operations.first_timer()
    }

    /// Fails the calls whose deadline is not after `until`, or all.
    fn fail_calls(&self, until: Option<Instant>, why: &dyn Fn() -> String) {
        let is_late = |deadline: &Deadline| until.is_none_or(|until| deadline.has_passed(until));
        let late =
            || self.host.state.borrow().calls.iter().find(|(_, at)| is_late(at)).map(|(call, _)| *call);
        while let Some(call) = late() {
            self.host.finish(call, Err(why()));
        }
    }

    /// Runs JavaScript until it has no job left.
    fn enter(&mut self, owner: Option<CallId>, kind: &str, number: u64, values: Vec<Plain>) {
        if self.failure.is_none() && !self.host.has_exited.get() {
            self.host.current.set(owner);
            self.host.excused.take();
            let is_limited = owner.is_none() || owner != self.host.load.get();
            self.host.deadline.set(Deadline::after(if is_limited {
                self.host.limits.busy_timeout
            } else {
                FOR_EVER
            }));
            let values =
                [Plain::Text(kind.to_owned()), Plain::Number(number as f64)].into_iter().chain(values);
            self.failure = self.context.with(|ctx| run(&ctx, &self.host, values.collect())).err();
            self.check_heap();
            let state = &mut *self.host.state.borrow_mut();
            state.actions.extend(state.rejections.drain(..).map(|(_, why)| Action::Uncaught(why)));
        }
        if let Some(why) = self.failure {
            self.host.state.borrow_mut().operations = Default::default();
            self.fail_calls(None, &|| why.to_owned());
        }
    }

    /// Collects cycles when the heap is nearly full, since QuickJS would wait until it has grown by half.
    fn check_heap(&mut self) {
        let (heap, runtime) = (&self.host.heap, self.context.runtime());
        let (limit, has_refused) = (heap.limit.get(), heap.has_refused.take());
        self.collected = self.collected.min(heap.used.get());
        if has_refused || heap.used.get() > (limit / 4 * 3).max(self.collected + limit / 16) {
            runtime.run_gc();
            self.collected = heap.used.get();
            runtime.set_gc_threshold(self.collected + GC_BYTES);
        }
        if has_refused && self.collected > limit / 8 * 7 {
            self.failure = Some("out of memory: the script's variables fill its heap");
        }
    }
}

fn install<'js>(ctx: &Ctx<'js>, host: Rc<Host>) -> rquickjs::Result<()> {
    let call = move |ctx: Ctx<'js>, values: Rest<Value<'js>>| host.call(&ctx, &values);
    ctx.globals().set("sampanHost", Function::new(ctx.clone(), call)?)?;
    Module::evaluate(ctx.clone(), BUILT_IN, library_code(ctx, "runtime")?)?.finish()
}

/// Calls the entry point, and then the jobs of promises. An error means that the script cannot go on.
fn run(ctx: &Ctx<'_>, host: &Host, values: Vec<Plain>) -> Result<(), &'static str> {
    let enter = ctx.globals().get::<_, Function<'_>>("sampanEnter");
    let mut thrown = enter.and_then(|enter| enter.call::<_, ()>((Rest(values),))).err().map(|_| ctx.catch());
    let (mut interruptions, mut is_drained) = (0, false);
    loop {
        // The remaining jobs must not write into the transaction of code that was interrupted.
        host.databases.borrow_mut().roll_back_all();
        if host.has_exited.get() {
            host.state.borrow_mut().rejections.clear();
            return Ok(());
        }
        let why = thrown.map(|error| host.describe(&error));
        let is_interrupted = host.is_interrupted.take();
        if let Some(why) = why.or_else(|| is_interrupted.then(|| host.limits.busy_error())) {
            match host.current.get() {
                Some(call) => host.finish(call, Err(why)),
                None => host.state.borrow_mut().actions.push(Action::Uncaught(why)),
            }
        }
        if is_interrupted {
            interruptions += 1;
            host.deadline.set(Deadline::after(GRACE));
        }
        if is_drained {
            return Ok(());
        } else if interruptions == MAX_INTERRUPTIONS {
            return Err("the script creates promise jobs without end");
        }
        let drained = ctx.drain_jobs();
        is_drained = drained.is_ok();
        thrown = drained.err().and_then(|error| error.into_value(ctx).ok());
    }
}

/// Records a rejected promise, or forgets it when it gets a handler.
fn track_rejection(host: &Host, promise: &Value<'_>, error: Option<&Value<'_>>) {
    let key = BuildHasherDefault::<DefaultHasher>::default().hash_one(promise);
    let why = error.map(|error| host.describe(error));
    let rejections = &mut host.state.borrow_mut().rejections;
    match (why, rejections.iter().rposition(|(other, _)| *other == key)) {
        (Some(why), _) if rejections.len() < MAX_REJECTIONS => rejections.push((key, why)),
        (None, Some(at)) => drop(rejections.remove(at)),
        _ => {}
    }
}
