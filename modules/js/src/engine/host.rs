//! The one native function, `host(operation, ...arguments)`, on which `web/runtime.js` builds the script's interface.
//! What takes time becomes an [`Action`] for the event loop.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::rc::Rc;
use std::time::{Duration, Instant};

use rquickjs::context::EvalOptions;
use rquickjs::{Coerced, Ctx, Exception, IntoJs as _, Value};
use sampan_guest::mqtt::Version;
use sampan_guest::mqtt::wire::Packet;
use sampan_guest::problems::{Cause, Problem};
use sampan_guest::{Store, config};

use super::codec::Codecs;
use super::heap::Usage;
use super::operations::{Operations, Pending};
use super::sqlite::Databases;
use super::value::{Arguments, Plain};
use super::{Action, CallId, Limits, Mode, Operation, crypto, url};
use crate::channels::Io;
use crate::deadline::Deadline;
use crate::source::Source;
use crate::zone::{self, Zones};
use crate::{packed, trace};

/// The files of `web/`.
const LIBRARIES: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/libraries"));
/// The longest text in the log.
const MAX_LOG_BYTES: usize = 8 << 10;
/// The longest delay of a timer, as in browsers.
const MAX_DELAY_MILLIS: f64 = i32::MAX as f64;
/// See [`Host::excuse`].
const LONG_STATEMENT: Duration = Duration::from_millis(100);
/// What a message costs in memory beside its packet.
const MESSAGE_OVERHEAD: usize = 128;
/// The most problems of a script. The node keeps 16, and the container's own must fit too.
const MAX_PROBLEMS: usize = 8;
/// The node keeps so much of a problem's message.
const MAX_PROBLEM_BYTES: usize = 1024;

/// The state that the engine shares with the functions that JavaScript calls.
pub struct Host {
    pub source: Rc<Source>,
    pub limits: Limits,
    pub zones: Rc<Zones>,
    pub heap: Rc<Usage>,
    /// When the running code is interrupted.
    pub deadline: Cell<Deadline>,
    /// By how much long statements have moved that deadline.
    pub excused: Cell<Duration>,
    pub is_interrupted: Cell<bool>,
    /// The call for which the code runs: the one that has started the operation that has woken it.
    pub current: Cell<Option<CallId>>,
    pub has_used_surroundings: Cell<bool>,
    pub databases: RefCell<Databases>,
    pub codecs: RefCell<Codecs>,
    /// The call of a project's top level, which has no time limits.
    pub load: Cell<Option<CallId>>,
    /// Whether the script has ended the container. None of its code runs any more.
    pub has_exited: Cell<bool>,
    pub state: RefCell<State>,
}

#[derive(Default)]
pub struct State {
    pub actions: Vec<Action>,
    /// The bytes of the messages among the actions.
    pub published: usize,
    /// The deadlines of the calls in progress.
    pub calls: BTreeMap<CallId, Deadline>,
    pub operations: Operations,
    /// Rejected promises without a handler so far: a hash of each, and its error.
    pub rejections: Vec<(u64, String)>,
    pub problems: Vec<Problem>,
}

impl Host {
    pub fn call<'js>(&self, ctx: &Ctx<'js>, values: &[Value<'js>]) -> rquickjs::Result<Value<'js>> {
        let throw = |why: String| Exception::throw_type(ctx, &why);
        let Some((name, values)) = values.split_first() else { return Plain::Undefined.into_js(ctx) };
        let result = match (name.get::<String>()?.as_str(), values) {
            _ if self.has_exited.get() => Plain::Undefined,
            ("library", [name]) => return library(ctx, &name.get::<String>()?),
            ("describe", [error]) => Plain::Text(self.describe(error)),
            ("fail", [call, error]) => {
                self.finish(CallId(call.get::<f64>()? as u64), Err(self.describe(error)));
                Plain::Undefined
            }
            (name, values) => {
                let is_kept = matches!(name, "publish" | "io" | "set" | "execute" | "succeed");
                let max_bytes = if is_kept { self.limits.body_bytes() } else { self.limits.heap_bytes / 2 };
                let values: Result<Vec<_>, _> =
                    values.iter().map(|value| Plain::read(value, max_bytes)).collect();
                self.run(name, Arguments(values.map_err(throw)?.into_iter())).map_err(throw)?
            }
        };
        result.into_js(ctx)
    }

    fn run(&self, name: &str, mut arguments: Arguments) -> Result<Plain, String> {
        match name {
            "encode" => return arguments.bytes().map(Plain::Bytes),
            "decode" => return Ok(Plain::Text(String::from_utf8_lossy(&arguments.bytes()?).into_owned())),
            "decodeStrictly" => {
                return String::from_utf8(arguments.bytes()?)
                    .map(Plain::Text)
                    .map_err(|_| "invalid UTF-8".into());
            }
            "succeed" => self.finish(CallId(arguments.integer()? as u64), Ok(arguments.0.collect())),
            "timer" | "cancel" | "hold" | "publish" | "io" => self.operate(name, arguments)?,
            "close" => self.state.borrow_mut().actions.push(Action::Close(arguments.integer()?)),
            "url" => return url::parts(arguments),
            "codec" => return self.codecs.borrow_mut().run(arguments, &self.heap),
            "isUtc" => return Ok(Plain::flag(self.zones.is_utc())),
            "isProject" => return Ok(Plain::flag(self.limits.mode == Mode::Project)),
            "limits" => {
                let limits = &self.limits;
                let all =
                    [limits.heap_bytes, limits.body_bytes(), limits.whole_bytes(), limits.unstreamed_bytes()];
                return Ok(Plain::List(all.map(|bytes| Plain::Number(bytes as f64)).into()));
            }
            "exit" => {
                self.state.borrow_mut().actions.push(Action::Exit(arguments.integer()? as u8));
                self.has_exited.set(true);
            }
            "rollBack" => self.databases.borrow_mut().roll_back(&arguments.text()?),
            // The statement has run, so its rows are not withheld for lack of time.
            "readRows" => {
                let rows = self.databases.borrow_mut().read(arguments.integer()?);
                return rows.map_err(|why| format!("SQLite failed: {why}"));
            }
            "closeRows" => self.databases.borrow_mut().close(arguments.integer()?),
            // QuickJS checks the time only after thousands of steps, which is long if each of them waits for the disk.
            _ if self.deadline.get().has_passed(Instant::now()) => return Err(self.limits.busy_error()),
            "log" => self.log(&arguments.text()?, arguments.text()?),
            "print" => print(arguments.integer()? == 2, &arguments.bytes()?),
            "environment" => {
                let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
                return Ok(Plain::Texts(
                    std::env::vars_os().flat_map(|(name, value)| [text(name), text(value)]).collect(),
                ));
            }
            "file" => {
                let name = arguments.text()?;
                let bytes =
                    self.source.read_at(&name, arguments.integer()? as u64, arguments.integer()? as u64);
                return match bytes {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Plain::Undefined),
                    read => read.map(Plain::Bytes).map_err(|error| format!("failed to read {name}: {error}")),
                };
            }
            "offset" => {
                let time = arguments.number()?;
                let zone = self.zones.get(arguments.optional(Arguments::text)?.as_deref())?;
                return Ok(Plain::Number(f64::from(zone::offset_seconds(&zone, time)) * 1000.0));
            }
            "crypto" => return crypto::run(arguments),
            "report" => self.report(arguments)?,
            "clear" => {
                let reason = arguments.text()?;
                self.state.borrow_mut().problems.retain(|problem| problem.reason != reason);
            }
            _ => {
                self.has_used_surroundings.set(true);
                return self.use_surroundings(name, arguments);
            }
        }
        Ok(Plain::Undefined)
    }

    fn use_surroundings(&self, name: &str, mut arguments: Arguments) -> Result<Plain, String> {
        match name {
            "config" => {
                let value = config::get(&arguments.text()?).map_err(|error| error.to_string())?;
                Ok(value.map_or(Plain::Undefined, Plain::Text))
            }
            "open" | "query" | "begin" | "commit" => {
                self.use_database(name, arguments).map_err(|why| format!("SQLite failed: {why}"))
            }
            _ => use_store(name, arguments).map_err(|why| format!("the store failed: {why}")),
        }
    }

    fn use_database(&self, name: &str, mut arguments: Arguments) -> Result<Plain, String> {
        let databases = &mut *self.databases.borrow_mut();
        let database = arguments.text()?;
        trace::enter(self.current.get());
        let began = Deadline::after(Duration::ZERO);
        let opened = databases.open(&database);
        // The node may have compiled SQLite meanwhile, which takes minutes on a small one and is not the script's fault.
        self.extend_deadlines(began.instant().elapsed());
        opened?;
        let began = Deadline::after(Duration::ZERO);
        let result = Self::run_statement(databases, &database, name, arguments);
        self.excuse(began.instant().elapsed());
        result
    }

    /// A long statement has usually waited for another pod's lock, and must not fail the code after it. Only the short ones count as
    /// a loop, until the long ones together have taken as long as a call may.
    fn excuse(&self, time: Duration) {
        if time >= LONG_STATEMENT && self.excused.get() < self.limits.call_timeout {
            self.excused.set(self.excused.get() + time);
            self.deadline.set(self.deadline.get().extended(time));
        }
    }

    fn run_statement(
        databases: &mut Databases,
        database: &str,
        name: &str,
        mut arguments: Arguments,
    ) -> Result<Plain, String> {
        match name {
            "query" => {
                let statement = arguments.text()?;
                let max_bytes = arguments.number()? as u64;
                return databases.query(database, &statement, max_bytes, arguments.0.collect());
            }
            "begin" => databases.begin(database)?,
            "commit" => databases.commit(database)?,
            _ => {}
        }
        Ok(Plain::Undefined)
    }

    fn extend_deadlines(&self, time: Duration) {
        self.deadline.set(self.deadline.get().extended(time));
        for deadline in self.state.borrow_mut().calls.values_mut() {
            *deadline = deadline.extended(time);
        }
    }

    /// Begins a problem of the script, or replaces the one with its reason.
    fn report(&self, mut arguments: Arguments) -> Result<(), String> {
        let reason = arguments.text()?;
        let is_word = reason.starts_with(|first: char| first.is_ascii_uppercase())
            && reason.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if !is_word || reason.len() > 64 {
            return Err(
                "invalid reason: expected a word such as SensorSilent, of at most 64 characters".into()
            );
        }
        let mut message = arguments.text()?;
        message.truncate(message.floor_char_boundary(MAX_PROBLEM_BYTES));
        message.shrink_to_fit();
        let cause = match arguments.text()?.as_str() {
            "settings" => Cause::Settings,
            "peer" => Cause::Peer,
            "other" => Cause::Other,
            _ => return Err("invalid cause: expected settings, peer or other".into()),
        };
        let problems = &mut self.state.borrow_mut().problems;
        problems.retain(|problem| problem.reason != reason);
        if problems.len() >= MAX_PROBLEMS {
            return Err(format!("more than {MAX_PROBLEMS} problems"));
        }
        problems.push(Problem::new(reason, cause, message));
        Ok(())
    }

    fn operate(&self, name: &str, mut arguments: Arguments) -> Result<(), String> {
        let operation = Operation(arguments.integer()? as u64);
        let (state, mut due) = (&mut *self.state.borrow_mut(), None);
        match name {
            "timer" => {
                due = Some(
                    Instant::now() + Duration::from_millis(arguments.number()?.min(MAX_DELAY_MILLIS) as u64),
                )
            }
            "cancel" => {
                state.operations.remove(operation);
                return Ok(());
            }
            "hold" => {
                state.operations.hold(operation, arguments.integer()? != 0);
                return Ok(());
            }
            "publish" if !self.limits.has_broker => {
                return Err("publish needs the variable SAMPAN_MQTT_BROKER".into());
            }
            "publish" => {
                let (message, limit) = (arguments.message()?, self.limits.body_bytes());
                let packet = Packet::publish(Version::V5, &message, 1).map_err(|error| error.to_string())?;
                let bytes = packet.encode().len();
                if bytes > limit {
                    return Err(format!("a message of {bytes} bytes is larger than the limit of {limit}"));
                }
                if state.published > limit {
                    return Err("too many messages at once: await publish()".into());
                }
                state.published += bytes + MESSAGE_OVERHEAD;
                state.actions.push(Action::Publish(operation, message));
            }
            _ => {
                self.has_used_surroundings.set(true);
                let channel = arguments.integer()?;
                state.actions.push(Action::Io(operation, channel, Io::read(arguments)?));
            }
        }
        state.operations.insert(operation, Pending { owner: self.current.get(), due, is_held: true });
        Ok(())
    }

    /// A script's lines are those of the engine's log. A project prints its own as they are, as in Node.js.
    fn log(&self, level: &str, text: String) {
        let level = level.parse().unwrap_or(log::Level::Info);
        let mut text = self.source.map_positions(text);
        if self.limits.mode == Mode::Project {
            return print(level <= log::Level::Warn, (text + "\n").as_bytes());
        }
        text.truncate(text.floor_char_boundary(MAX_LOG_BYTES));
        log::log!(target: "script", level, "{text}");
    }

    /// Ends a call. The error of one that has already ended, by its timeout, is only logged.
    pub fn finish(&self, call: CallId, result: Result<Vec<Plain>, String>) {
        let state = &mut *self.state.borrow_mut();
        match (state.calls.remove(&call), result) {
            (Some(_), result) => state.actions.push(Action::Finish(call, result)),
            (None, Err(why)) => state.actions.push(Action::Uncaught(why)),
            (None, Ok(_)) => {}
        }
    }

    /// A thrown value as text, with the script's line and the stack.
    pub fn describe(&self, error: &Value<'_>) -> String {
        let text = |value: &Value<'_>| match value.get::<Coerced<rquickjs::String<'_>>>() {
            Ok(text) => text.0.to_string_lossy().ok(),
            Err(_) => value.ctx().catch().get::<String>().ok(),
        };
        let mut summary = match text(error) {
            _ if self.is_interrupted.get() => self.limits.busy_error(),
            // QuickJS throws null if it cannot allocate the error.
            Some(text) if !(self.heap.has_refused.get() && error.is_null()) => text,
            _ if self.heap.has_refused.get() => "out of memory".to_owned(),
            _ => "an error that cannot be converted to a string".to_owned(),
        };
        summary.truncate(summary.floor_char_boundary(MAX_LOG_BYTES));
        summary + &self.source.explain(&error.as_exception().and_then(Exception::stack).unwrap_or_default())
    }
}

/// The content of `web/NAME.js`.
pub fn library_code(ctx: &Ctx<'_>, name: &str) -> rquickjs::Result<Vec<u8>> {
    packed::find(LIBRARIES, name).ok_or_else(|| Exception::throw_type(ctx, "unknown library"))
}

fn library<'js>(ctx: &Ctx<'js>, name: &str) -> rquickjs::Result<Value<'js>> {
    let code = library_code(ctx, name)?;
    let mut options = EvalOptions::default();
    options.filename = Some(format!("sampan:{name}"));
    ctx.eval_with_options(code, options)
}

fn print(is_error: bool, bytes: &[u8]) {
    let output: &mut dyn Write = if is_error { &mut io::stderr() } else { &mut io::stdout() };
    // Nobody could be told that the log has failed.
    let _ = output.write_all(bytes).and_then(|()| output.flush());
}

fn use_store(name: &str, mut arguments: Arguments) -> Result<Plain, String> {
    let store = Store::open(&arguments.text()?).map_err(|error| error.to_string())?;
    let result = match name {
        "get" => store.get(&arguments.text()?).map(|value| value.map_or(Plain::Undefined, Plain::Bytes)),
        "set" => store.set(&arguments.text()?, arguments.bytes()?).map(|()| Plain::Undefined),
        "delete" => store.delete(&arguments.text()?).map(|()| Plain::Undefined),
        "increment" => {
            store.increment(&arguments.text()?, arguments.integer()?).map(|sum| Plain::Number(sum as f64))
        }
        _ => store.keys().map(Plain::Texts),
    };
    result.map_err(|error| error.to_string())
}
