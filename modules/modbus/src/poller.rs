//! The poller's loop: it carries out what each controller's [`Bus`] decides, and never blocks on one of them for long.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use sampan_guest::device::serial;
use sampan_guest::modbus::Channel;
use sampan_guest::mqtt::Message;
use sampan_guest::net::Pollable;
use sampan_guest::problems::{Cause, Reporter};
use sampan_guest::{readiness, shutdown};
use sampan_telegraf::command::{Command, Seen, Status};
use sampan_telegraf::health::{Cures, FIELDS_FAILING, Health, State};
use sampan_telegraf::settings::Settings;
use sampan_telegraf::{
    Broker, CHECK_INTERVAL, Now, Reading, RetainedSeries, Source, Timestamps, topic_level,
};

use crate::bus::{Bus, Job, Output};
use crate::map::{self, Device, Link, Map};
use crate::{IMAGE, command};

const CURES: Cures = Cures {
    if_unreachable: "check the device, and its controller, slave_id and timeout in the map",
    if_fields_fail: "compare the map with the device's manual",
};
/// The longest wait for one response: while nothing else is pending, and while something is. A serial port cannot be
/// awaited together with anything else.
const SOLE_WAIT: Duration = Duration::from_millis(50);
const SHARED_WAIT: Duration = Duration::from_millis(5);
/// The longest time for writes in progress at a stop, and again for the outbox.
const FAREWELL: Duration = Duration::from_secs(5);
const STOPPING: &str = "the poller is stopping";
const RELOADING: &str = "the map is being replaced";

struct Poller {
    settings: Settings,
    started: Instant,
    broker: Broker,
    source: Source<Map>,
    /// By address or path.
    controllers: BTreeMap<String, Controller>,
    /// A new map, which waits for the writes in progress.
    next_map: Option<Map>,
    retained: RetainedSeries,
    timestamps: Timestamps,
    seen: Seen,
    reporter: Reporter,
}

struct Controller {
    bus: Bus,
    /// Inputs on one serial port may differ in their settings.
    channel: Option<(Link, Channel)>,
}

pub fn run() -> Result<(), String> {
    let settings = Settings::from_environment(IMAGE, Duration::from_secs(1))?;
    let source = Source::from_environment(IMAGE, Some(&settings.data), map::parse)?;
    let mut source = source.tolerating(|map| {
        [&map.ambiguity, &map.misspelling, &map.misplaced].into_iter().flatten().next().cloned()
    });
    let mut poller = Poller {
        broker: Broker::open(&settings)?,
        timestamps: Timestamps::new(settings.timestamp_unit),
        settings,
        started: Instant::now(),
        next_map: Some(source.first()?),
        source,
        controllers: BTreeMap::new(),
        retained: RetainedSeries::default(),
        seen: Seen::default(),
        reporter: Reporter::default(),
    };
    poller.report_problems();
    let stop = shutdown::subscribe();
    let longest_wait = poller.broker.longest_pause();
    let mut check_at = CHECK_INTERVAL;
    let mut was_ready = false;
    while !shutdown::requested() {
        if poller.started.elapsed() >= check_at {
            check_at = poller.started.elapsed() + CHECK_INTERVAL;
            poller.check_map();
        }
        poller.replace_map();
        poller.turn(poller.next_map.as_ref().map(|_| RELOADING));
        let is_ready = poller.is_ready();
        if std::mem::replace(&mut was_ready, is_ready) != is_ready {
            readiness::set(is_ready);
        }
        poller.wait(check_at.saturating_sub(poller.started.elapsed()).min(longest_wait), stop.as_ref());
    }
    poller.stop();
    Ok(())
}

impl Controller {
    fn is_pending(&self) -> bool {
        self.channel.as_ref().is_some_and(|(_, channel)| channel.is_pending())
    }

    /// Sends the next request, if one is due.
    fn send(&mut self, now: Duration) {
        let Some((device, request)) = self.bus.next(now) else { return };
        self.channel.take_if(|(link, _)| *link != device.link);
        let (_, channel) = self.channel.get_or_insert_with(|| (device.link.clone(), open(&device.link)));
        (channel.timeout, channel.pause_after_connect) =
            (device.options.timeout, device.options.pause_after_connect);
        channel.set_workarounds(device.options.workarounds);
        channel.start(device.unit, request);
    }

    /// Waits at most this time for the pending request's result.
    fn receive(&mut self, time: Duration, started: Instant) {
        let Some((_, channel)) = &mut self.channel else { return };
        if let Some(result) = channel.poll(time) {
            self.bus.complete(&result, Now::since(started));
            if self.bus.output.pop_if(|output| *output == Output::Close).is_some() {
                channel.close();
            }
        }
    }
}

fn open(link: &Link) -> Channel {
    match *link {
        Link::Tcp { ref address, framing } => Channel::tcp(address, framing),
        Link::Serial { ref path, baud, data_bits, parity, stop_bits } => Channel::rtu(
            path,
            serial::Settings { data_bits, parity, stop_bits, ..serial::Settings::new(baud) },
        ),
    }
}

impl Poller {
    fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.controllers.values().flat_map(|controller| &controller.bus.jobs)
    }

    fn buses(&mut self) -> impl Iterator<Item = &mut Bus> {
        self.controllers.values_mut().map(|controller| &mut controller.bus)
    }

    fn is_ready(&self) -> bool {
        let mut health = self.jobs().filter_map(|job| job.health.as_ref());
        self.broker.is_ready() && health.any(|health| health.state <= State::Partial)
    }

    fn check_map(&mut self) {
        self.broker.retry();
        if let Some(map) = self.source.edited() {
            self.next_map = Some(map);
        }
        self.report_problems();
    }

    fn report_problems(&mut self) {
        self.broker.set_map_error(self.source.error());
        let mut problems = self.broker.problems(CURES, &[]);
        let failing = problems.iter_mut().find(|problem| problem.reason == FIELDS_FAILING);
        // An inverter that sleeps at night must not roll a Release back.
        if let Some(problem) = failing
            && self.jobs().any(|job| job.is_out_of_service)
        {
            problem.cause = Cause::Peer;
        }
        self.reporter.set(self.source.problem().into_iter().chain(problems));
    }

    /// Takes up the next map once no write is in progress. A controller whose devices are unchanged goes on as it is.
    fn replace_map(&mut self) {
        if self.next_map.is_none() || self.buses().any(|bus| bus.has_writes() || !bus.output.is_empty()) {
            return;
        }
        let Some(Map { devices, warnings, .. }) = self.next_map.take() else { return };
        warnings.iter().for_each(|warning| log::warn!("{warning}"));
        if devices.iter().any(|device| device.options.interval < self.settings.timestamp_unit) {
            log::warn!(
                "an interval is shorter than the unit of timestamp, so only timestamp_ns tells some readings apart; \
                 for other consumers than sampan/forward, set SAMPAN_MODBUS_TIMESTAMP_UNITS=1ms"
            );
        }
        self.timestamps.forget_before(Now::since(self.started).unix);
        let fields: usize = devices.iter().map(|device| device.fields.len()).sum();
        log::info!("loaded a map with {} devices and {fields} fields", devices.len());
        let is_writable = |device: &&Device| device.fields.iter().any(|field| field.is_writable);
        self.broker.subscribe(devices.iter().filter(is_writable).map(|device| device.topic.as_str()));
        let topics = devices.iter().map(|device| device.topic.clone()).collect();
        let retaining = devices.iter().filter(|device| device.options.retains);
        let series =
            retaining.flat_map(|device| device.series.iter().map(|series| (device.topic.as_str(), series)));
        self.retained = RetainedSeries::new(&self.settings.prefix, series);
        self.broker.set_devices(&topics, self.retained.topics());
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for device in devices {
            groups.entry(device.link.controller().to_owned()).or_default().push(device);
        }
        self.controllers.retain(|name, Controller { bus, .. }| {
            groups.get(name).is_some_and(|devices| bus.jobs.iter().map(|job| &job.device).eq(devices))
        });
        let now = self.started.elapsed();
        for (name, devices) in groups {
            if self.controllers.contains_key(&name) {
                continue;
            }
            devices.iter().for_each(|device| self.broker.reset_health(&device.topic));
            self.controllers.insert(name, Controller { bus: Bus::new(devices, now), channel: None });
        }
        // A series may have another topic now.
        self.repeat_retained();
    }

    /// Makes `on_change` publish the next of the readings that are retained.
    fn repeat_retained(&mut self) {
        let jobs = self.buses().flat_map(|bus| &mut bus.jobs);
        jobs.filter(|job| job.device.options.retains).for_each(Job::forget_published);
    }

    /// Does what can be done without waiting. With a `refusal`, no further write is sent.
    fn turn(&mut self, refusal: Option<&str>) {
        for command in self.broker.take_commands() {
            self.command(command);
        }
        let mut outputs = Vec::new();
        for controller in self.controllers.values_mut() {
            if let Some(why) = refusal {
                controller.bus.cancel_writes(why);
            }
            controller.send(self.started.elapsed());
            controller.receive(Duration::ZERO, self.started);
            outputs.append(&mut controller.bus.output);
        }
        self.publish(outputs);
    }

    fn wait(&mut self, longest: Duration, stop: Option<&Pollable>) {
        let now = self.started.elapsed();
        let wakeups = self.controllers.values().filter_map(|controller| controller.bus.wakeup());
        let mut time = wakeups.map(|at| at.saturating_sub(now)).fold(longest, Duration::min);
        let mut pending = self.controllers.values_mut().filter(|controller| controller.is_pending());
        if let Some(first) = pending.next() {
            let limit =
                if pending.next().is_some() || self.broker.is_sending() { SHARED_WAIT } else { SOLE_WAIT };
            first.receive(std::mem::take(&mut time).min(limit), self.started);
        }
        self.broker.poll(time, stop.as_slice());
        if self.broker.take_reconnection() {
            self.repeat_retained();
        }
    }

    fn command(&mut self, command: Command) {
        let topic = command.outcome.topic.as_str();
        let level = command.outcome.field.as_str();
        let now = Now::since(self.started);
        let mut refusal = "the map has no writable field of this name".to_owned();
        for Controller { bus, .. } in self.controllers.values_mut() {
            let mut jobs = bus.jobs.iter().enumerate().filter(|(_, job)| job.device.topic == topic);
            let found = jobs.find_map(|(index, Job { device, .. })| {
                let field = device
                    .fields
                    .iter()
                    .position(|field| field.is_writable && topic_level(&field.name) == level)?;
                Some((index, command::check(&command, device, field, &mut self.seen, now)))
            });
            match found {
                Some((job, Ok(write))) => return bus.write(job, write, now.running),
                Some((_, Err(why))) => refusal = why,
                None => {}
            }
        }
        self.broker.add_result(command.outcome.with(Status::Refused, &refusal));
    }

    fn publish(&mut self, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Reading { reading, is_split } => self.add_reading(reading, is_split),
                Output::Outcome(outcome) => self.broker.add_result(outcome),
                Output::Health(topic) => self.report_health(&topic),
                Output::Close => {}
            }
        }
        if !self.broker.store() {
            self.buses().flat_map(|bus| &mut bus.jobs).for_each(Job::forget_published);
        }
    }

    fn add_reading(&mut self, reading: Reading, is_split: bool) {
        let device = reading.topic.clone();
        let series = reading.series.clone();
        let mut json = self.timestamps.json(reading);
        if is_split && let Some(object) = json.as_object_mut() {
            object.insert("split".into(), true.into());
        }
        let message = Message::new(self.broker.topic(&device, "readings"), json.to_string());
        for message in self.retained.messages(&device, &series, message) {
            self.broker.add(message);
        }
    }

    fn report_health(&mut self, topic: &str) {
        let jobs = self.jobs().filter(|job| job.device.topic == topic);
        if let Some(health) = Health::combine(jobs.filter_map(|job| job.health.as_ref())) {
            self.broker.set_health(topic, health);
        }
    }

    /// Gives each command its result, and the broker what it can take.
    fn stop(mut self) {
        let time = shutdown::grace_left().map_or(FAREWELL, |grace| FAREWELL.min(grace / 3));
        let until = self.started.elapsed() + time;
        self.turn(Some(STOPPING));
        while self.buses().any(|bus| bus.has_writes()) && self.started.elapsed() < until {
            self.wait(SOLE_WAIT, None);
            self.turn(Some(STOPPING));
        }
        let mut outputs = Vec::new();
        for bus in self.buses() {
            bus.abandon_writes(STOPPING);
            outputs.append(&mut bus.output);
        }
        self.publish(outputs);
        self.broker.close(time);
    }
}
