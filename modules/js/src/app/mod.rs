//! The event loop. A turn starts the calls that are due, carries out what the scripts ask for, stores all their messages
//! with one sync, ends the finished calls, reports problems and readiness, and waits.

mod failures;
mod loading;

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

use self::failures::{CallKind, Failures};
use crate::broker::{Attempt, Broker, Outcome};
use crate::deadline::running_time;
use crate::engine::{Action, Arguments, CallId, Limits, Operation, Plain};
use crate::exports::Exports;
use crate::http::{ConnectionId, Fetch, FetchError, Request, Response, Server};
use crate::node;
use crate::settings::{FALLBACK_DIRECTORY, Settings};
use crate::versions::{Blame, Versions};

/// The most calls for messages that one turn starts.
const BATCH: usize = 64;
/// The part of the grace period that is kept for the broker.
const CLOSING_TIME: Duration = Duration::from_secs(3);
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
        connection: ConnectionId,
        line: String,
        is_probe: bool,
    },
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
    /// Each with its version.
    fetches: Vec<(CallId, Operation, Fetch)>,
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
        let backup = volume.as_ref().map(|volume| volume.join("last-valid"));
        Ok(Self {
            limits,
            port,
            versions: Versions::new(directory, file, backup, limits, Rc::new(zones), Instant::now()),
            exports: Exports::default(),
            due: Vec::new(),
            calls: BTreeMap::new(),
            last_call: 0,
            fetches: Vec::new(),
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

    /// Runs until the container must stop, and then lets the calls in progress finish.
    pub fn run(mut self) -> io::Result<()> {
        let stop = shutdown::subscribe();
        while !shutdown::requested() {
            self.start_calls();
            self.advance()?;
            // A Release must not see the container ready before it sees what is wrong.
            self.report_problems(Instant::now());
            self.report_readiness();
            let time = self.time_to_next_start();
            self.wait(time, stop.as_ref());
        }
        self.server.iter_mut().for_each(|server| server.listeners.clear());
        let grace = shutdown::grace_left().unwrap_or_default();
        let (closing, now) = (CLOSING_TIME.min(grace / 3), Instant::now());
        let deadline = now + (grace - closing * 2).min(self.limits.call_timeout + closing);
        loop {
            self.advance()?;
            let is_done = self.calls.is_empty() && !self.server.as_ref().is_some_and(Server::is_writing);
            let time = deadline.saturating_duration_since(Instant::now());
            if is_done || time.is_zero() {
                break;
            }
            self.wait(time, None);
        }
        self.broker.into_iter().for_each(|broker| broker.close(closing));
        Ok(())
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
        for (connection, request) in
            self.server.as_mut().map(|server| server.receive(running_time())).unwrap_or_default()
        {
            // The query may contain secrets.
            let line = format!("{} {}", request.method, request.path());
            let call = Call::Request { connection, line, is_probe: is_probe(&request) };
            let Request { method, host, target, headers, body } = request;
            let url = format!("http://{host}{target}");
            if self.exports.has_http && self.versions.working().is_some() {
                self.call(
                    call,
                    "http",
                    vec![Plain::Text(method), Plain::Text(url), Plain::pairs(&headers), Plain::Bytes(body)],
                );
            } else if let Some(server) = &mut self.server {
                server.respond(connection, Response::plain(503), running_time());
            }
        }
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
            if now.elapsed() > self.limits.busy_timeout / 4 {
                return;
            }
        }
    }

    fn call(&mut self, call: Call, kind: &str, values: Vec<Plain>) {
        if let Some(script) = self.versions.working() {
            self.last_call += 1;
            self.calls.insert(CallId(self.last_call), call);
            script.call(CallId(self.last_call), kind, values);
        }
    }

    /// Moves the calls in progress on.
    fn advance(&mut self) -> io::Result<()> {
        self.advance_fetches();
        let (mut operations, mut messages, mut finished) = (Vec::new(), Vec::new(), Vec::new());
        let candidate = self.versions.candidate.as_ref().map(|version| version.id);
        for version in self.versions.all() {
            version.script.tick(Instant::now());
            for action in version.script.take_actions() {
                match action {
                    Action::Finish(call, result) => finished.push((call, result)),
                    Action::Publish(operation, message) => {
                        operations.push((version.id, operation));
                        messages.push(message);
                    }
                    Action::Fetch(operation, request) => {
                        match Fetch::start(request, self.limits.call_timeout) {
                            Ok(fetch) => self.fetches.push((version.id, operation, fetch)),
                            Err(why) => version.script.complete(operation, Err(why)),
                        }
                    }
                    Action::Cancel(operation) => {
                        self.failures.peer_missed = Some(Instant::now());
                        if Some(version.id) == candidate {
                            // A top level aborts a request when it takes too long.
                            self.load_obstacle = Some(Blame::Peer);
                        }
                        self.fetches.retain(|other| (other.0, other.1) != (version.id, operation))
                    }
                    Action::Uncaught(why) => error!(target: "js", "uncaught error: {why}"),
                }
            }
        }
        let stored = self.publish(&messages);
        if stored.is_err() && operations.iter().any(|(version, _)| Some(*version) == candidate) {
            self.load_obstacle = Some(Blame::Outbox);
        }
        for (call, result) in finished {
            self.finish(call, result)?;
        }
        for (version, operation) in operations {
            self.complete(version, operation, stored.clone().map(|()| Vec::new()));
        }
        self.versions.clean_up(Instant::now());
        self.fetches.retain(|(id, ..)| self.versions.all().any(|version| version.id == *id));
        self.server.iter_mut().for_each(|server| server.send(running_time()));
        Ok(())
    }

    fn advance_fetches(&mut self) {
        // One response may have the largest size, and all together twice that.
        let limit = self.limits.body_bytes();
        let mut total: usize = self.fetches.iter().map(|(.., fetch)| fetch.received()).sum();
        for (version, operation, mut fetch) in std::mem::take(&mut self.fetches) {
            total -= fetch.received();
            match fetch.advance(limit.min((2 * limit).saturating_sub(total))).transpose() {
                None => {
                    total += fetch.received();
                    self.fetches.push((version, operation, fetch));
                }
                Some(result) => {
                    let values = |Response { status, headers, body }| {
                        vec![Plain::Number(status.into()), Plain::pairs(&headers), Plain::Bytes(body)]
                    };
                    let candidate = self.versions.candidate.as_ref().map(|candidate| candidate.id);
                    if is_outage(&result) {
                        self.failures.peer_missed = Some(Instant::now());
                        if candidate == Some(version) {
                            self.load_obstacle = Some(Blame::Peer);
                        }
                    }
                    let result = result.map_err(|(FetchError::Outage(why) | FetchError::Refused(why))| why);
                    self.complete(version, operation, result.map(values));
                }
            }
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
            (Some(Call::Request { connection, line, is_probe }), result) => {
                let response = result.and_then(read_response).unwrap_or_else(|why| {
                    error!(target: "js", "the handler for {line} failed: {why}");
                    Response::plain(500)
                });
                match response.status {
                    _ if is_probe => {}
                    500.. => self.failures.fail(CallKind::Request, now),
                    400.. => {}
                    _ => self.failures.succeed(CallKind::Request),
                }
                if let Some(server) = &mut self.server {
                    server.respond(connection, response, running_time());
                }
            }
            (Some(Call::Schedule(expression)), Err(why)) => {
                error!(target: "js", "the handler for \"{expression}\" failed: {why}");
                self.failures.fail(CallKind::Schedule, now);
            }
            (Some(Call::Schedule(_)), Ok(_)) => self.failures.succeed(CallKind::Schedule),
            (None, _) => {}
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
        let deadlines = ticks.chain(self.fetches.iter().map(|(.., fetch)| fetch.deadline.instant()));
        let time = deadlines.map(|at| at.saturating_duration_since(now)).fold(time, Duration::min);
        let mut events = self.server.as_ref().map(Server::events).unwrap_or_default();
        self.fetches.iter().for_each(|(.., fetch)| fetch.add_events(&mut events));
        let events: Vec<_> = events.iter().chain(stop).collect();
        // The session's messages are best left at the broker until the first version has loaded. But a top level that
        // publishes may never load unless the outbox is emptied first.
        match &mut self.broker {
            Some(broker) if self.versions.has_loaded || broker.has_outbox_failed => {
                broker.wait(time, &events)
            }
            _ => node::wait(time, &events),
        }
    }
}

fn is_probe(request: &Request) -> bool {
    request
        .headers
        .iter()
        .any(|(name, value)| name.eq_ignore_ascii_case("user-agent") && value.starts_with("kube-probe"))
}

/// Whether the end of a request shows that its server is away, overloaded or starting.
fn is_outage(result: &Result<Response, FetchError>) -> bool {
    match result {
        Ok(response) => matches!(response.status, 408 | 429 | 500..),
        Err(error) => matches!(error, FetchError::Outage(_)),
    }
}

fn read_response(values: Vec<Plain>) -> Result<Response, String> {
    let mut values = Arguments(values.into_iter());
    let status = u16::try_from(values.integer()?).ok().filter(|status| (200..600).contains(status));
    Ok(Response { status: status.ok_or("invalid status")?, headers: values.pairs()?, body: values.bytes()? })
}

fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
