//! The loop: it joins the broker and the pipeline of one configuration, and replaces both after an edit, as a restart would.

use std::time::{Duration, Instant};

use sampan_guest::mqtt::{Message, Qos};
use sampan_guest::net::Pollable;
use sampan_guest::problems::{Cause, Problem, Reporter};
use sampan_guest::{readiness, shutdown};
use sampan_telegraf::{CHECK_INTERVAL, Now, Source, settings};

use crate::IMAGE;
use crate::broker::{Arrival, Broker};
use crate::config::{self, Config};
use crate::lag::Lag;
use crate::pipeline::{Origin, Pipeline, Pressure, Storage};
use crate::recovery::Recovery;
use crate::rejected::SHOWN;
use crate::steady::Steady;

const QUEUE_BYTES: u64 = 64 << 20;
const REJECTED_BYTES: u64 = 4 << 20;
/// How often windows are closed by the clock, and problems are reported.
const TICK: Duration = Duration::from_secs(1);
/// The least silence after which a broker is taken to wait, when nothing else speaks for that.
const LONGEST_PATIENCE: Duration = Duration::from_secs(30);
/// The time for the last requests before a stop or an edit.
const DRAIN: Duration = Duration::from_secs(5);

struct Forwarder {
    broker: Broker,
    pipeline: Pipeline,
    steady: Steady,
    lag: Lag,
    recovery: Recovery,
    started: Instant,
    /// Whether it takes no readings, because it lacks a processor that would change their values.
    is_on_hold: bool,
    /// The last loss of a message, as a problem's message, and its time.
    loss: Option<(&'static str, Duration)>,
}

pub fn run() -> Result<(), String> {
    let data = settings::data_directory(IMAGE, "the open windows and the readings that are set aside")?;
    let storage = Storage {
        is_volume: data.as_os_str() != "/tmp",
        data,
        queue_bytes: settings::size(&IMAGE.variable("QUEUE_BYTES"))?.unwrap_or(QUEUE_BYTES),
        rejected_bytes: settings::size(&IMAGE.variable("REJECTED_BYTES"))?.unwrap_or(REJECTED_BYTES),
    };
    let source = Source::from_environment(IMAGE, Some(&storage.data), config::parse)?;
    let mut source = source.tolerating(|config| config.skipped.clone());
    let mut reporter = Reporter::default();
    let mut next = source.first().inspect_err(|error| log::error!("{error}")).ok();
    loop {
        let Some(config) = next.take() else {
            reporter.set(source.problem());
            if shutdown::within(CHECK_INTERVAL) {
                return Ok(());
            }
            next = source.edited();
            continue;
        };
        let mut forwarder = Forwarder::open(config, &storage)?;
        readiness::set(true);
        next = forwarder.run(&mut source, &mut reporter);
        forwarder.close();
        if next.is_none() {
            return Ok(());
        }
    }
}

impl Forwarder {
    fn open(config: Config, storage: &Storage) -> Result<Self, String> {
        for warning in &config.warnings {
            log::warn!("{warning}");
        }
        let intervals = config.outputs.iter().map(|output| output.batching.interval);
        let patience = intervals.fold(LONGEST_PATIENCE, Duration::max);
        let steady = Steady::new(&config);
        let broker = Broker::open(&config.broker, &config.inputs, &steady.filters, &storage.data, patience)?;
        log::info!("loaded the config");
        let is_on_hold = config.processors.is_incomplete;
        let pipeline = Pipeline::open(config, storage, Duration::ZERO);
        let recovery = Recovery::open(&storage.data);
        Ok(Self {
            broker,
            pipeline,
            steady,
            lag: Lag::default(),
            recovery,
            started: Instant::now(),
            is_on_hold,
            loss: None,
        })
    }

    /// Runs until the container must stop, or until there is a new configuration, which it returns.
    fn run(&mut self, source: &mut Source<Config>, reporter: &mut Reporter) -> Option<Config> {
        let mut tick_at = Duration::ZERO;
        let mut check_at = CHECK_INTERVAL;
        while !shutdown::requested() {
            let now = Now::since(self.started);
            if now.running >= check_at {
                check_at = now.running + CHECK_INTERVAL;
                if let Some(config) = source.edited() {
                    return Some(config);
                }
            }
            if now.running >= tick_at {
                tick_at = now.running + TICK;
                self.tick(now);
                reporter.set(source.problem().into_iter().chain(self.problems(now.running)));
            }
            self.turn(now);
            self.wait(now.running, tick_at);
        }
        None
    }

    fn tick(&mut self, now: Now) {
        self.pipeline.close_silent_windows(self.broker.free_since(), now);
        if !self.is_on_hold {
            self.pipeline.look_for_retry();
        }
        for output in &mut self.pipeline.sinks.outputs {
            self.steady.needs_readings |= std::mem::take(&mut output.may_lack_values);
        }
        if self.broker.is_listening() {
            self.broker.request(&self.steady.requests(now));
        }
        if self.broker.is_connected() && !self.pipeline.sinks.is_blocked() {
            self.lag.observe(self.pipeline.last_time(), self.broker.free_since(), now);
        } else {
            // An outage is another problem.
            self.lag = Lag::default();
        }
        self.recovery.observe(self.broker.free_since(), now.running);
        for exporter in &mut self.pipeline.sinks.exporters {
            exporter.maintain(now.running);
        }
    }

    fn turn(&mut self, now: Now) {
        let is_waiting =
            self.broker.has_declined() || self.broker.waits_from().is_some_and(|time| now.running >= time);
        let pressure = if is_waiting { Pressure::BrokerWaits } else { Pressure::None };
        if !self.is_on_hold {
            self.pipeline.advance_retry(now);
        }
        self.pipeline.send(pressure, now.running);
        self.pipeline.secure(pressure, now.running);
        self.broker.acknowledge_before(self.pipeline.first_unsafe(), self.started.elapsed());
        if self.broker.has_declined() && self.pipeline.sinks.first_unsafe().is_none() && !self.is_on_hold {
            self.broker.fetch_declined();
        }
        for exporter in &mut self.pipeline.sinks.exporters {
            exporter.turn(now.running);
        }
    }

    /// Waits for the first event after a turn, at most until a time, and takes the message if it is one.
    fn wait(&mut self, turned_at: Duration, until: Duration) {
        let sinks = &self.pipeline.sinks;
        let mut events = Vec::from_iter(shutdown::subscribe());
        sinks.outputs.iter().for_each(|output| output.add_events(&mut events));
        sinks.exporters.iter().for_each(|exporter| exporter.add_events(&mut events));
        let now = self.started.elapsed();
        let wakeups = sinks.outputs.iter().filter_map(|output| output.wakeup());
        // Once that time is past, the turn has done what it could.
        let pressure_at = self.broker.waits_from().filter(|time| *time > turned_at);
        let time = wakeups.chain(pressure_at).fold(until, Duration::min).saturating_sub(now);
        if sinks.is_full() && sinks.is_draining() {
            // The next messages stay in the connection until there is room.
            return wait_for_any(events, time);
        }
        let arrival = self.broker.poll(time, &Vec::from_iter(&events), || self.started.elapsed());
        drop(events);
        if let Some(arrival) = arrival {
            self.take(arrival);
        }
    }

    fn take(&mut self, arrival: Arrival) {
        let now = Now::since(self.started);
        let (message, delivery) = match arrival {
            Arrival::Connected(is_resumed) => {
                self.steady.needs_readings |= !is_resumed;
                return self.pipeline.connected();
            }
            Arrival::Message(message, delivery) => (message, delivery),
            Arrival::Oversized(report) => {
                log::error!("gave up {report}");
                self.loss = Some((
                    "a message above 512 KiB was dropped, which the log names; send smaller ones",
                    now.running,
                ));
                return;
            }
        };
        let is_held = message.qos != Qos::AtMostOnce;
        if self.is_on_hold {
            if is_held {
                self.broker.decline();
            } else if self.steady.readings_topic(&message.topic).is_none() {
                self.pipeline.set_aside(&message, "a processor of the configuration cannot run", now);
            }
            return;
        }
        // Responses have QoS 0. Another program's message in such a topic needs its acknowledgement.
        if !is_held && let Some(topic) = self.steady.readings_topic(&message.topic) {
            return self.pipeline.take_current(&Message { topic, ..message }, now);
        }
        self.steady.observe(&message.topic);
        let is_full = self.pipeline.sinks.is_full();
        if is_held && (is_full || self.broker.has_declined()) {
            return self.broker.decline();
        }
        if is_full {
            let report = "messages of QoS 0 were dropped, because an output is down and its queue is full; \
                          use QoS 1, or raise SAMPAN_FORWARD_QUEUE_BYTES";
            if self.loss.replace((report, now.running)).is_none() {
                log::error!("{report}");
            }
            return;
        }
        let sequence = self.pipeline.next_sequence();
        if !is_held {
            self.pipeline.mark_unheld();
        }
        if delivery.is_duplicate() || (is_held && self.recovery.is_active) {
            self.pipeline.sinks.mark_duplicate(sequence);
        }
        if self.broker.admit(&message, delivery, sequence, now.running) {
            let origin = Origin {
                packet_id: delivery.packet_id(),
                is_duplicate: delivery.is_duplicate(),
                unacknowledged: self.broker.unacknowledged(),
            };
            self.pipeline.take(&message, origin, now);
        }
    }

    fn problems(&mut self, now: Duration) -> Vec<Problem> {
        let mut problems = self.broker.problems(self.steady.has_poller, now);
        self.pipeline.add_problems(now, &mut problems);
        problems.extend(self.lag.problem(now));
        if let Some((message, _)) = self.loss.filter(|(_, time)| now < *time + SHOWN) {
            problems.push(Problem::new("MessagesDropped", Cause::Other, message));
        }
        problems
    }

    /// Delivers what it can in a short time, and acknowledges that. The broker keeps the rest for the next run.
    fn close(mut self) {
        let time = shutdown::grace_left().map_or(DRAIN, |left| DRAIN.min(left / 2));
        let deadline = self.started.elapsed() + time;
        loop {
            let now = self.started.elapsed();
            self.pipeline.send(Pressure::Closing, now);
            if now >= deadline || !self.pipeline.sinks.is_draining() {
                break;
            }
            let outputs = &self.pipeline.sinks.outputs;
            let mut events = Vec::new();
            outputs.iter().for_each(|output| output.add_events(&mut events));
            let until = outputs.iter().filter_map(|output| output.wakeup()).fold(deadline, Duration::min);
            wait_for_any(events, until.saturating_sub(now));
        }
        let now = self.started.elapsed();
        self.pipeline.secure(Pressure::Closing, now);
        self.broker.acknowledge_before(self.pipeline.first_unsafe(), now);
        self.broker.close();
        self.recovery.close();
    }
}

fn wait_for_any(mut events: Vec<Pollable>, time: Duration) {
    events.push(wasip2::clocks::monotonic_clock::subscribe_duration(
        time.as_nanos().try_into().unwrap_or(u64::MAX),
    ));
    wasip2::io::poll::poll(&Vec::from_iter(&events));
}
