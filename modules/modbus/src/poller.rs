//! The poller's loop: it carries out what each controller's [`Bus`] decides, and never blocks on one of them for long.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use sampan_guest::device::serial;
use sampan_guest::modbus::Channel;
use sampan_guest::mqtt::Message;
use sampan_guest::net::Pollable;
use sampan_guest::{readiness, shutdown};

use crate::broker::Broker;
use crate::bus::{Bus, Health, Job, Now, Output, State};
use crate::command::{Command, Seen, Status};
use crate::map::{Device, Link, Map, topic_level};
use crate::report;
use crate::settings::Settings;
use crate::source::Source;

/// How often the map's files are checked.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(2);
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
    source: Source,
    /// By address or path.
    controllers: BTreeMap<String, Controller>,
    /// A new map, which waits for the writes in progress.
    next_map: Option<Map>,
    /// What was last reported, by the devices' topics.
    health: BTreeMap<String, Health>,
    seen: Seen,
    /// The messages of this turn.
    messages: Vec<Message>,
}

struct Controller {
    bus: Bus,
    /// Inputs on one serial port may differ in their settings.
    channel: Option<(Link, Channel)>,
}

pub fn run() -> Result<(), String> {
    let settings = Settings::from_environment()?;
    let source = Source::from_environment(Some(settings.data.join("last-map.json")))?;
    let mut poller = Poller {
        broker: Broker::open(&settings)?,
        settings,
        started: Instant::now(),
        source,
        controllers: BTreeMap::new(),
        next_map: None,
        health: BTreeMap::new(),
        seen: Seen::default(),
        messages: Vec::new(),
    };
    poller.load_first()?;
    let (stop, mut check_at, mut was_ready) = (shutdown::subscribe(), CHECK_INTERVAL, false);
    let longest_wait = match poller.settings.mqtt.keep_alive {
        0 => CHECK_INTERVAL,
        seconds => Duration::from_secs(seconds.into()) / 3,
    };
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

fn now(started: Instant) -> Now {
    Now { running: started.elapsed(), unix: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() }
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
        channel.start(device.unit, request);
    }

    /// Waits at most this time for the pending request's result.
    fn receive(&mut self, time: Duration, started: Instant) {
        let Some((_, channel)) = &mut self.channel else { return };
        if let Some(result) = channel.poll(time) {
            self.bus.complete(&result, now(started));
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

    fn topic(&self, device: &str, kind: &str) -> String {
        format!("{}/{device}/{kind}", self.settings.prefix)
    }

    fn load_first(&mut self) -> Result<(), String> {
        self.next_map = Some(match self.source.changed().ok_or("failed to read the map")? {
            Ok(map) => map,
            Err(error) => {
                let map = self.source.saved().ok_or_else(|| format!("invalid map: {error}"))?;
                self.reject_map(error);
                map
            }
        });
        Ok(())
    }

    fn check_map(&mut self) {
        self.broker.retry();
        match self.source.changed() {
            Some(Ok(map)) => {
                self.next_map = Some(map);
                self.broker.set_map_error(None);
            }
            Some(Err(error)) => self.reject_map(error),
            None => {}
        }
    }

    fn reject_map(&mut self, error: String) {
        log::error!("invalid map; the last valid one keeps running: {error}");
        self.broker.set_map_error(Some(error));
    }

    /// Takes up the next map once no write is in progress. A controller whose devices are unchanged goes on as it is.
    fn replace_map(&mut self) {
        if self.next_map.is_none() || self.buses().any(|bus| bus.has_writes() || !bus.output.is_empty()) {
            return;
        }
        let Some(Map { devices, warnings }) = self.next_map.take() else { return };
        warnings.iter().for_each(|warning| log::warn!("{warning}"));
        let fields: usize = devices.iter().map(|device| device.fields.len()).sum();
        log::info!("loaded a map with {} devices and {fields} fields", devices.len());
        let is_writable = |device: &&Device| device.fields.iter().any(|field| field.is_writable);
        let filters =
            devices.iter().filter(is_writable).map(|device| self.topic(&device.topic, "set/+")).collect();
        self.broker.subscribe(filters);
        let topics: BTreeSet<_> = devices.iter().map(|device| device.topic.clone()).collect();
        let removed: Vec<_> = self.health.extract_if(.., |topic, _| !topics.contains(topic)).collect();
        for (topic, _) in removed {
            self.broker.set_status(self.topic(&topic, "status"), String::new());
        }
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for device in devices {
            groups.entry(device.link.controller().to_owned()).or_default().push(device);
        }
        self.controllers.retain(|name, Controller { bus, .. }| {
            groups.get(name).is_some_and(|devices| bus.jobs.iter().map(|job| &job.device).eq(devices))
        });
        let now = self.started.elapsed();
        for (name, devices) in groups {
            self.controllers
                .entry(name)
                .or_insert_with(|| Controller { bus: Bus::new(devices, now), channel: None });
        }
    }

    /// Does what can be done without waiting. With a `refusal`, no further write is sent.
    fn turn(&mut self, refusal: Option<&str>) {
        for message in std::mem::take(&mut self.broker.received) {
            self.command(&message);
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
    }

    fn command(&mut self, message: &Message) {
        let levels =
            message.topic.strip_prefix(&self.settings.prefix).and_then(|rest| rest.strip_prefix('/'));
        let Some((topic, level)) = levels.and_then(|levels| levels.rsplit_once("/set/")) else { return };
        // This is how a retained command is deleted.
        if message.payload.is_empty() {
            return;
        }
        let (command, now) = (Command::parse(topic, level, message), now(self.started));
        let mut refusal = "the map has no writable field of this name".to_owned();
        for Controller { bus, .. } in self.controllers.values_mut() {
            let mut jobs = bus.jobs.iter().enumerate().filter(|(_, job)| job.device.topic == topic);
            let found = jobs.find_map(|(index, Job { device, .. })| {
                let field = device
                    .fields
                    .iter()
                    .position(|field| field.is_writable && topic_level(&field.name) == level)?;
                Some((index, command.check(device, field, &mut self.seen, now)))
            });
            match found {
                Some((job, Ok(write))) => return bus.write(job, write, now.running),
                Some((_, Err(why))) => refusal = why,
                None => {}
            }
        }
        self.handle(Output::Outcome(command.outcome.with(Status::Refused, &refusal)), now);
    }

    fn publish(&mut self, outputs: Vec<Output>) {
        let now = now(self.started);
        outputs.into_iter().for_each(|output| self.handle(output, now));
        if !self.broker.store(std::mem::take(&mut self.messages)) {
            self.buses().flat_map(|bus| &mut bus.jobs).for_each(Job::forget_published);
        }
    }

    fn handle(&mut self, output: Output, now: Now) {
        let (topic, json) = match output {
            Output::Reading(reading) => (
                self.topic(&reading.topic, "readings"),
                report::reading(reading, self.settings.timestamp_unit),
            ),
            Output::Outcome(outcome) => {
                let (topic, json) = (self.topic(&outcome.topic, "result"), report::result(outcome, now.unix));
                log::info!("{topic}: {json}");
                (topic, json)
            }
            Output::Health(topic) => return self.report_health(topic, now),
            Output::Close => return,
        };
        log::debug!("publishing to {topic}: {json}");
        self.messages.push(Message::new(topic, json.to_string()));
    }

    fn report_health(&mut self, topic: String, now: Now) {
        let jobs = self.jobs().filter(|job| job.device.topic == topic);
        let health = report::combine(jobs.filter_map(|job| job.health.as_ref()));
        let old = self.health.get(&topic);
        let Some(health) = health.filter(|health| old != Some(health)) else { return };
        let (state, known) = (report::state(health.state), old.map(report::errors).unwrap_or_default());
        for (what, why) in report::errors(&health).iter().filter(|(what, why)| known.get(*what) != Some(why))
        {
            log::warn!("{topic} is {state}: {what}: {why}");
        }
        if health.state == State::Ok {
            log::info!("{topic} is ok");
        }
        let status = report::status(&health, &self.settings.mqtt.client_id, now.unix);
        self.broker.set_status(self.topic(&topic, "status"), status.to_string());
        self.health.insert(topic, health);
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
