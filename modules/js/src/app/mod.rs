//! The event loop. A turn starts the calls that are due, carries out what the scripts ask for, stores all their messages
//! with one sync, ends the finished calls, reports problems and readiness, and waits.

mod failures;
mod loading;
mod requests;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use log::error;
use sampan_guest::mqtt::Message;
use sampan_guest::mqtt::wire::topic;
use sampan_guest::problems::{self, Cause, Problem, Reporter};
use sampan_guest::{readiness, shutdown};
use sampan_http::{ConnectionId, Server};

use self::failures::{CallKind, Failures};
use crate::broker::{Attempt, Broker, Outcome};
use crate::channels::{Channels, Completion, Key};
use crate::deadline::running_time;
use crate::engine::{Action, CallId, Limits, Mode, Operation, Plain};
use crate::exports::Exports;
use crate::settings::{FALLBACK_DIRECTORY, Settings};
use crate::versions::{Blame, Versions};
use crate::{node, trace};

/// The most calls for messages that one turn starts.
const BATCH: usize = 64;
/// The longest time for which it starts them.
const BATCH_TIME: Duration = Duration::from_millis(500);
/// The most times that one turn lets scripts go on after operations on channels that have ended at once.
const MAX_ROUNDS: usize = 16;
/// The part of the grace period that is kept for the broker.
const CLOSING_TIME: Duration = Duration::from_secs(3);
/// The exit code of a job that was stopped before its end, as after SIGTERM.
const TERMINATED: u8 = 143;
/// How often the problems are collected.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// What a call in progress is for.
enum Call {
    Load,
    /// `is_unsafe`: the outbox has refused messages, of which some may be this call's.
    Message {
        attempt: Attempt,
        is_unsafe: bool,
    },
    Schedule(String),
    /// `line` has the method and the path, for the log.
    Request {
        channel: Key,
        connection: ConnectionId,
        line: String,
        is_probe: bool,
    },
    /// A version that is about to end finishes its streams.
    Stop,
}

pub struct App {
    limits: Limits,
    port: u16,
    versions: Versions,
    exports: Exports,
    /// The next time of each schedule.
    due: Vec<Option<u64>>,
    calls: BTreeMap<CallId, Call>,
    last_call: u64,
    channels: Channels,
    /// The code with which the container is to end.
    exit_code: Option<u8>,
    broker: Option<Broker>,
    server: Option<Server>,
    is_ready: bool,
    /// What has failed for the last candidate through no fault of its own.
    load_obstacle: Option<Blame>,
    /// The data directory, if it is on a volume.
    volume: Option<PathBuf>,
    /// Whether the node knows that the data directory is in use.
    has_declared_data: bool,
    failures: Failures,
    reporter: Reporter,
    next_report: Instant,
}

impl App {
    pub fn new(settings: Settings) -> io::Result<Self> {
        let Settings { directory, file, volume, zones, port, limits, broker } = settings;
        if let Err(why) = &zones.local {
            error!(target: "js", "{why}");
        }
        // A project that does not load must fail its rollout, and the previous image is its last valid version.
        let backup = match &volume {
            Some(volume) if limits.mode == Mode::Script => Some(volume.join("last-valid")),
            _ => None,
        };
        Ok(Self {
            limits,
            port,
            versions: Versions::new(directory, file, backup, limits, Rc::new(zones), Instant::now()),
            exports: Exports::default(),
            due: Vec::new(),
            calls: BTreeMap::new(),
            last_call: 0,
            channels: Channels::new(limits),
            exit_code: None,
            broker: broker.map(Broker::open).transpose()?,
            server: None,
            is_ready: false,
            load_obstacle: None,
            volume,
            has_declared_data: false,
            failures: Failures::default(),
            reporter: Reporter::default(),
            next_report: Instant::now(),
        })
    }

    /// Runs until the container must stop, and then lets the calls in progress finish. Returns the exit code.
    pub fn run(mut self) -> io::Result<u8> {
        let stop = shutdown::subscribe();
        while !shutdown::requested() {
            self.start_calls();
            self.advance()?;
            self.end_finished_job();
            if self.exit_code.is_some() {
                break;
            }
            // A Release must not see the container ready before it sees what is wrong.
            self.report_problems(Instant::now());
            self.report_readiness();
            let time = self.time_to_next_start();
            self.wait(time, stop.as_ref());
        }
        let code = match self.exit_code {
            Some(code) => code,
            None => self.drain()?,
        };
        let closing = shutdown::grace_left().map_or(CLOSING_TIME, |grace| CLOSING_TIME.min(grace / 2));
        let is_job = self.is_job();
        let is_delivered = self.broker.is_none_or(|broker| broker.close(closing));
        if is_job && code == 0 && !is_delivered {
            error!(target: "js", "the job has failed, because the broker has not taken all of its messages");
            return Ok(1);
        }
        Ok(code)
    }

    /// Lets the calls in progress finish, and returns the exit code.
    fn drain(&mut self) -> io::Result<u8> {
        let unfinished = if self.is_job() { TERMINATED } else { 0 };
        self.call(Call::Stop, "stop", vec![Plain::flag(true)]);
        self.server.iter_mut().for_each(|server| server.listeners.clear());
        let grace = shutdown::grace_left().unwrap_or_default();
        let (closing, now) = (CLOSING_TIME.min(grace / 3), Instant::now());
        let deadline = now + (grace - closing * 2).min(self.limits.call_timeout + closing);
        loop {
            self.advance()?;
            // Nothing waits for the rest of a project's top level.
            let is_over = |call: &Call| matches!(call, Call::Load) && self.limits.mode == Mode::Project;
            let is_done =
                self.calls.values().all(is_over) && !self.server.as_ref().is_some_and(Server::is_writing);
            let time = deadline.saturating_duration_since(Instant::now());
            if is_done || time.is_zero() || self.exit_code.is_some() {
                return Ok(self.exit_code.unwrap_or(unfinished));
            }
            self.wait(time, None);
        }
    }

    /// Whether it is a project that has no handlers, or has not loaded yet. Such a one ends with its work, or at an uncaught error.
    fn is_job(&self) -> bool {
        self.limits.mode == Mode::Project && !self.exports.has_handlers()
    }

    fn end_finished_job(&mut self) {
        // Its success must not count before the broker has its messages.
        let is_waiting = self.broker.as_ref().is_some_and(Broker::has_backlog);
        if !self.is_job()
            || self.exit_code.is_some()
            || is_waiting
            || !self.versions.all().all(|version| version.script.has_no_work())
        {
            return;
        }
        if self.versions.working().is_some() {
            self.call(Call::Stop, "exit", Vec::new());
        } else {
            error!(target: "js", "the program waits for a promise that nothing can resolve");
            self.exit_code = Some(1);
        }
    }

    fn start_calls(&mut self) {
        let now = Instant::now();
        self.last_call += 1;
        if self.versions.check(CallId(self.last_call), now) {
            self.calls.insert(CallId(self.last_call), Call::Load);
            self.load_obstacle = None;
        }
        self.start_schedules();
        self.start_messages(now);
        self.start_requests();
    }

    fn start_schedules(&mut self) {
        let (now, mut starting) = (unix_time().as_secs(), Vec::new());
        for ((expression, schedule), due) in self.exports.schedules.iter().zip(&mut self.due) {
            *due = schedule.due(*due, now);
            if due.is_some_and(|due| due <= now) {
                *due = schedule.next(now);
                starting.push(expression.clone());
            }
        }
        for expression in starting {
            if !self.calls.values().any(|call| matches!(call, Call::Schedule(other) if *other == expression))
            {
                let values = vec![Plain::Text(expression.clone()), Plain::Number(now as f64 * 1000.0)];
                self.call(Call::Schedule(expression), "schedule", values);
            }
        }
    }

    fn start_messages(&mut self, now: Instant) {
        for _ in 0..BATCH {
            let Some(broker) = self.broker.as_mut().filter(|_| self.versions.working().is_some()) else {
                return;
            };
            let Some((attempt, message)) = broker.start(now) else { return };
            let is_dead_letter = broker.settings.inbox.is_dead_letter(&message.topic);
            let matches = |filter: &&String| !is_dead_letter && topic::matches(filter, &message.topic);
            let filters: Vec<_> = self.exports.filters.iter().filter(matches).cloned().collect();
            if filters.is_empty() {
                broker.end(&attempt, Outcome::Unselected, now);
                continue;
            }
            self.call(
                Call::Message { attempt, is_unsafe: false },
                "message",
                [Plain::Texts(filters)].into_iter().chain(Plain::message(message)).collect(),
            );
            // Slow handlers must not keep the loop from the broker's pings and from clients.
            if now.elapsed() > BATCH_TIME.min(self.limits.busy_timeout / 4) {
                return;
            }
        }
    }

    fn call(&mut self, call: Call, kind: &str, values: Vec<Plain>) {
        let script = match &mut self.versions.candidate {
            // A project has no other version, and is told to stop within its top level too.
            Some(version) if self.limits.mode == Mode::Project => Some(&mut version.script),
            _ => self.versions.working(),
        };
        if let Some(script) = script {
            self.last_call += 1;
            self.calls.insert(CallId(self.last_call), call);
            script.call(CallId(self.last_call), kind, values);
        }
    }

    /// Moves the calls in progress on.
    fn advance(&mut self) -> io::Result<()> {
        self.channels.advance();
        self.complete_operations();
        let now = Instant::now();
        self.versions.all().for_each(|version| version.script.tick(now));
        for _ in 0..MAX_ROUNDS {
            // Each round with messages takes a sync.
            let has_published = self.perform_actions()?;
            if !self.complete_operations() || has_published {
                break;
            }
        }
        if self.is_job()
            && self.versions.current.as_ref().is_some_and(|version| version.script.failure.is_some())
        {
            // A job must not begin anew within its container.
            self.exit_code = Some(1);
        }
        self.versions.clean_up(now);
        self.channels.retain(&self.versions.all().map(|version| version.id).collect::<Vec<_>>());
        self.server.iter_mut().for_each(|server| server.send(running_time()));
        Ok(())
    }

    /// Carries out what the scripts have asked for. Returns whether they have published anything.
    fn perform_actions(&mut self) -> io::Result<bool> {
        let mut operations = Vec::new();
        let mut messages = Vec::new();
        let mut others = Vec::new();
        for version in self.versions.all() {
            for action in version.script.take_actions() {
                if let Action::Publish(operation, message) = action {
                    operations.push((version.id, operation));
                    messages.push(message);
                } else {
                    others.push((version.id, action));
                }
            }
        }
        // No call ends, and no response is sent, before its messages are stored.
        let stored = self.publish(&messages);
        if stored.is_err() && operations.iter().any(|(version, _)| self.is_candidate(*version)) {
            self.load_obstacle = Some(Blame::Outbox);
        }
        for (version, action) in others {
            self.perform(version, action)?;
        }
        for (version, operation) in operations {
            self.complete(version, operation, stored.clone().map(|()| Vec::new()));
        }
        Ok(!messages.is_empty())
    }

    fn perform(&mut self, version: CallId, action: Action) -> io::Result<()> {
        match action {
            Action::Finish(call, result) => self.finish(call, result)?,
            Action::Io(operation, number, io) => self.start_io(Key(version, number), operation, io),
            Action::Close(number) => {
                // A script aborts a request when it takes too long.
                if self.channels.awaits_server(Key(version, number)) {
                    self.note_outage(version);
                }
                self.channels.close(Key(version, number));
            }
            Action::Exit(code) => _ = self.exit_code.get_or_insert(code),
            Action::Uncaught(why) => {
                error!(target: "js", "uncaught error: {why}");
                if self.is_job() {
                    self.exit_code = Some(1);
                }
            }
            Action::Publish(..) => {}
        }
        Ok(())
    }

    /// Tells the scripts of the operations on channels that have ended. Returns whether there were any.
    fn complete_operations(&mut self) -> bool {
        let completed = self.channels.take_completed();
        let is_any = !completed.is_empty();
        for Completion { version, operation, result, is_outage } in completed {
            if is_outage {
                self.note_outage(version);
            }
            self.complete(version, operation, result);
        }
        is_any
    }

    fn is_candidate(&self, version: CallId) -> bool {
        self.versions.candidate.as_ref().is_some_and(|candidate| candidate.id == version)
    }

    fn note_outage(&mut self, version: CallId) {
        self.failures.peer_missed = Some(Instant::now());
        if self.is_candidate(version) {
            self.load_obstacle = Some(Blame::Peer);
        }
    }

    fn complete(&mut self, id: CallId, operation: Operation, result: Result<Vec<Plain>, String>) {
        if let Some(version) = self.versions.all().find(|version| version.id == id) {
            version.script.complete(operation, result);
        }
    }

    fn publish(&mut self, messages: &[Message]) -> Result<(), String> {
        if messages.is_empty() {
            return Ok(());
        }
        self.declare_data();
        let Some(broker) = &mut self.broker else { return Ok(()) };
        let Err(error) = broker.publish(messages) else { return Ok(()) };
        error!(target: "js", "failed to store {} messages in the outbox: {error}", messages.len());
        for call in self.calls.values_mut() {
            if let Call::Message { is_unsafe, .. } = call {
                *is_unsafe = true;
            }
        }
        Err(format!("failed to store the message in the outbox: {error}"))
    }

    fn finish(&mut self, call: CallId, result: Result<Vec<Plain>, String>) -> io::Result<()> {
        let now = Instant::now();
        match (self.calls.remove(&call), result) {
            (Some(Call::Load), result) => self.finish_loading(result, now)?,
            (Some(Call::Message { attempt, is_unsafe }), result) => {
                let outcome = if is_unsafe {
                    Outcome::Unsafe
                } else {
                    result.map_or_else(Outcome::Failed, |_| Outcome::Handled)
                };
                match outcome {
                    Outcome::Handled => self.failures.succeed(CallKind::Message),
                    Outcome::Failed(_) if attempt.is_first() => self.failures.fail(CallKind::Message, now),
                    Outcome::Failed(_) => self.failures.fail_again(now),
                    _ => {}
                }
                if let Some(broker) = &mut self.broker {
                    broker.end(&attempt, outcome, now);
                }
            }
            (Some(Call::Request { channel, connection, line, is_probe }), result) => {
                let status = self.respond(channel, connection, &line, result);
                trace::end(call, status);
                match status {
                    _ if is_probe => {}
                    500.. => self.failures.fail(CallKind::Request, now),
                    400.. => {}
                    _ => self.failures.succeed(CallKind::Request),
                }
            }
            (Some(Call::Stop), Err(why)) => {
                error!(target: "js", "the script has not stopped in good order: {why}")
            }
            (Some(Call::Schedule(expression)), Err(why)) => {
                error!(target: "js", "the handler for \"{expression}\" failed: {why}");
                self.failures.fail(CallKind::Schedule, now);
            }
            (Some(Call::Schedule(_)), Ok(_)) => self.failures.succeed(CallKind::Schedule),
            (Some(Call::Stop) | None, _) => {}
        }
        Ok(())
    }

    /// Tells the node once that the data directory is in use.
    fn declare_data(&mut self) {
        if std::mem::replace(&mut self.has_declared_data, true) {
            return;
        }
        match (&self.volume, &self.broker) {
            (Some(volume), Some(_)) => {
                problems::keeps_data(volume, "the script's messages and last valid version")
            }
            (Some(volume), None) => problems::keeps_data(volume, "the script's last valid version"),
            (None, _) => problems::keeps_data(
                Path::new(FALLBACK_DIRECTORY),
                "the script's outbox and list of filters (/data has no volume)",
            ),
        }
    }

    fn report_problems(&mut self, now: Instant) {
        if now < self.next_report {
            return;
        }
        self.next_report = now + REPORT_INTERVAL;
        let mut problems = self.versions.problems(now);
        if let Err(why) = &self.versions.zones.local {
            problems.push(Problem::new("InvalidConfiguration", Cause::Settings, why));
        }
        if let Err(mistake) = self.exports.check_spelling() {
            problems.push(Problem::new("InvalidConfiguration", Cause::Other, mistake));
        }
        problems.extend(self.broker.iter_mut().flat_map(|broker| broker.problems(now)));
        let received = self.broker.as_ref().map_or(0, |broker| broker.received);
        problems.extend(self.failures.problem(received, now));
        self.reporter.set(problems);
    }

    fn report_readiness(&mut self) {
        let serves = |broker: &Broker| broker.is_ready(self.exports.has_http);
        let is_ready = self.broker.as_ref().is_none_or(serves) && self.versions.current.is_some();
        if std::mem::replace(&mut self.is_ready, is_ready) != is_ready {
            readiness::set(is_ready);
        }
    }

    fn time_to_next_start(&mut self) -> Duration {
        let now = Instant::now();
        let message = match &self.broker {
            // Without a working version no call can start, however long it has been due.
            Some(broker) if self.versions.working().is_some() => broker.inbox.next_call_time(),
            _ => None,
        };
        let request = self.server.as_ref().is_some_and(Server::has_unread).then_some(now);
        let next = [message, request].into_iter().flatten().fold(self.versions.next_check(), Instant::min);
        let schedules =
            self.due.iter().flatten().map(|due| Duration::from_secs(*due).saturating_sub(unix_time()));
        schedules.fold(next.saturating_duration_since(now), Duration::min)
    }

    /// Waits at most this time for something to do, or for `stop`.
    fn wait(&mut self, time: Duration, stop: Option<&sampan_guest::net::Pollable>) {
        let now = Instant::now();
        let ticks = self.versions.all().filter_map(|version| version.script.next_tick(now));
        let deadlines = ticks.chain(self.channels.next_time(now));
        let time = deadlines.map(|at| at.saturating_duration_since(now)).fold(time, Duration::min);
        let mut events = self.server.as_ref().map(Server::events).unwrap_or_default();
        self.channels.add_events(&mut events);
        let events: Vec<_> = events.iter().chain(stop).collect();
        // The session's messages are best left at the broker until the first version has loaded. But a top level that
        // publishes may never load unless the outbox is emptied first, and a job may be nothing but its top level.
        let is_due = |broker: &Broker| {
            broker.has_outbox_failed || (self.limits.mode == Mode::Project && broker.has_backlog())
        };
        match &mut self.broker {
            Some(broker) if self.versions.has_loaded || is_due(broker) => broker.wait(time, &events),
            _ => node::wait(time, &events),
        }
    }
}

fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
