//! The polls of one device: its requests in turn, and its readings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sampan_telegraf::health::{Health, State};
use sampan_telegraf::{Now, Reading};
use serde_json::{Map, Value};

use super::Output;
use super::attempt::{Attempt, BUSY, DEVICE_FAILURE, Results};
use super::requests::Requests;
use super::silence::Silence;
use crate::map::{Block, Device};

/// The most causes that are reported for one outage.
const MAX_CAUSES: usize = 8;
/// How often in a row an earlier cause must come back to be reported again.
const LASTING: u32 = 4;
const SPLIT: &str = "the device refuses or ignores this request as a whole, so its values are from several responses; \
                     if that lasts, leave unused addresses out, or lower workarounds.max_word_registers_per_request \
                     (max_bit_registers_per_request for bits)";

pub struct Job {
    pub device: Device,
    pub health: Option<Health>,
    /// The causes that were reported since the device became unreachable. They often alternate.
    causes: Vec<String>,
    /// The last cause, and how often in a row it has come.
    streak: (String, u32),
    /// Whether all responses of the last poll said that the device has failed or is busy, as one that sleeps does.
    pub is_out_of_service: bool,
    requests: Requests,
    /// The fields that the device has refused alone.
    refused: BTreeSet<usize>,
    /// The last request that got its values.
    proven: Option<Block>,
    /// When the current poll was due, or the next one is.
    due: Duration,
    poll: Option<Poll>,
    /// By series: when it was last published, and with what.
    published: BTreeMap<usize, (Duration, Values)>,
}

#[derive(Default)]
struct Poll {
    /// An index into the requests.
    next: usize,
    attempt: Option<Attempt>,
    retries: u32,
    retry_at: Duration,
    results: Results,
    /// The Unix time of the last response with values.
    unix: Duration,
    has_response: bool,
    /// Whether a response has said anything but that the device has failed or is busy.
    is_in_service: bool,
}

/// What a poll has read of one series.
#[derive(Clone, Default)]
struct Values {
    fields: Map<String, Value>,
    /// Whether one of them is from a request of the map that took several responses.
    is_split: bool,
}

impl Job {
    pub fn new(device: Device, due: Duration) -> Self {
        Self {
            requests: Requests::new(&device),
            device,
            health: None,
            causes: Vec::new(),
            streak: (String::new(), 0),
            is_out_of_service: false,
            refused: BTreeSet::new(),
            proven: None,
            due,
            poll: None,
            published: BTreeMap::new(),
        }
    }

    /// When its next request is due.
    pub fn due(&self) -> Duration {
        self.due.max(self.poll.as_ref().map_or(Duration::ZERO, |poll| poll.retry_at))
    }

    pub fn is_polling(&self) -> bool {
        self.poll.is_some()
    }

    /// Makes `on_change` publish the next readings.
    pub fn forget_published(&mut self) {
        self.published.clear();
    }

    /// A request that shows whether the device responds. Attempts differ, since it may ignore some addresses.
    pub fn probe(&self, attempt: usize) -> Option<Block> {
        let (Device { blocks, fields, .. }, turn) = (&self.device, attempt / 2);
        if attempt.is_multiple_of(2) {
            self.proven.as_ref().or_else(|| blocks.get(turn.checked_rem(blocks.len())?)).cloned()
        } else {
            Block::covering(&[fields.len().checked_sub(1 + turn.checked_rem(fields.len())?)?], fields)
        }
    }

    /// Begins or continues a poll; `None` if that has ended it.
    pub fn request(&mut self, now: Duration, output: &mut Vec<Output>) -> Option<Block> {
        if self.poll.is_none() {
            self.requests.begin_poll(&self.device, now);
            self.poll = Some(Poll::default());
        }
        self.advance(now, output);
        self.poll.as_ref()?.attempt.as_ref()?.request().cloned()
    }

    /// Takes the response to the last request: values, or an exception code.
    pub fn responded(&mut self, response: Result<&[u16], u8>, now: Now, output: &mut Vec<Output>) {
        let Some(poll) = &mut self.poll else { return };
        let Some(attempt) = &mut poll.attempt else { return };
        poll.has_response = true;
        poll.is_in_service |= !matches!(response, Err(DEVICE_FAILURE | BUSY));
        if response == Err(BUSY) && poll.retries < self.device.options.busy_retries {
            poll.retries += 1;
            poll.retry_at = now.running + self.device.options.busy_wait;
            return;
        }
        if response.is_ok() {
            poll.unix = now.unix;
            self.proven = attempt.request().cloned();
        }
        attempt.responded(response, &self.device, &mut self.refused, &mut poll.results);
        if attempt.request().is_none() {
            self.requests.responded(poll.next);
            poll.attempt = None;
            poll.next += 1;
        }
        self.advance(now.running, output);
    }

    /// The last request got no response. [`Job::interrupt`] follows.
    pub fn timed_out(&mut self, why: &str, now: Duration) {
        let Some(poll) = &mut self.poll else { return };
        if let Some(block) = poll.attempt.as_ref().and_then(Attempt::request) {
            poll.results.fail(block.fields.iter().copied(), why);
        }
        self.requests.timed_out(poll.next, &self.device, why, now);
    }

    /// Ends a poll in progress with the values that it has.
    pub fn interrupt(&mut self, silence: &Silence, now: Duration, output: &mut Vec<Output>) {
        let Some(mut poll) = self.poll.take() else { return };
        poll.results.fail(0..self.device.fields.len(), &format!("not read: {}", silence.why));
        if poll.has_response {
            self.finish(poll, now, output);
        } else {
            self.schedule(now);
            self.unreachable(silence, output);
        }
    }

    /// Nothing can be read from the device.
    pub fn unreachable(&mut self, Silence { why, state }: &Silence, output: &mut Vec<Output>) {
        self.forget_published();
        self.is_out_of_service = false;
        let earlier = if self.streak.0 == *why { self.streak.1 } else { 0 };
        self.streak = (why.clone(), earlier.saturating_add(1));
        if self.causes.len() < MAX_CAUSES && !self.causes.contains(why) {
            self.causes.push(why.clone());
        } else if self.streak.1 < LASTING {
            return;
        }
        let errors = [(self.device.link.controller().to_owned(), why.clone())].into();
        self.set_health(Health { state: *state, errors }, output);
    }

    /// Begins the next request that does not rest, unless one is in progress. Ends the poll after the last one.
    fn advance(&mut self, now: Duration, output: &mut Vec<Output>) {
        let Some(poll) = self.poll.as_mut().filter(|poll| poll.attempt.is_none()) else { return };
        while let Some(request) = self.requests.get(poll.next) {
            let Some((_, why)) = request.rest.as_ref().filter(|(until, _)| now < *until) else {
                poll.attempt = Some(Attempt::new(request.block.clone()));
                return;
            };
            poll.results.fail(request.block.fields.iter().copied(), why);
            poll.next += 1;
        }
        if let Some(poll) = self.poll.take() {
            self.finish(poll, now, output);
        }
    }

    /// Polls that were missed are not made up for.
    fn schedule(&mut self, now: Duration) {
        let interval = self.device.options.interval;
        let late = now.saturating_sub(self.due).as_nanos() % interval.as_nanos().max(1);
        self.due = now + interval.saturating_sub(Duration::from_nanos(late as u64));
    }

    fn finish(&mut self, poll: Poll, now: Duration, output: &mut Vec<Output>) {
        self.schedule(now);
        self.causes.clear();
        self.is_out_of_service = poll.has_response && !poll.is_in_service;
        let mut errors = BTreeMap::new();
        let mut split = BTreeSet::<usize>::new();
        for block in self.device.blocks.iter().filter(|block| poll.results.is_split(&block.fields)) {
            split.extend(&block.fields);
            // Otherwise the errors of its fields tell why it is split.
            if block.fields.iter().all(|field| poll.results.was_read(*field)) {
                errors.insert(block.to_string(), SPLIT.to_owned());
            }
        }
        let has_value = poll.results.fields.values().any(Result::is_ok);
        let mut readings = BTreeMap::<usize, Values>::new();
        for (index, result) in poll.results.fields {
            let Some(field) = self.device.fields.get(index) else { continue };
            match (result, field.series) {
                (Ok(value), Some(series)) => {
                    let values = readings.entry(series).or_default();
                    values.fields.insert(field.name.clone(), value);
                    values.is_split |= split.contains(&index);
                }
                (Ok(_), None) => {}
                (Err(why), _) => drop(errors.insert(field.to_string(), why)),
            }
        }
        self.published.retain(|series, _| readings.contains_key(series));
        for (index, values) in readings {
            let Some(series) = self.device.series.get(index) else { continue };
            if !self.is_news(index, &values, now) {
                continue;
            }
            if self.device.options.heartbeat.is_some() {
                self.published.insert(index, (now, values.clone()));
            }
            let topic = self.device.topic.clone();
            let reading = Reading { topic, series: series.clone(), fields: values.fields, unix: poll.unix };
            output.push(Output::Reading { reading, is_split: values.is_split });
        }
        let state = match (errors.is_empty(), has_value) {
            (true, _) => State::Ok,
            (false, true) => State::Partial,
            (false, false) => State::Failed,
        };
        self.set_health(Health { state, errors }, output);
    }

    fn is_news(&self, series: usize, values: &Values, now: Duration) -> bool {
        let (Some(heartbeat), Some((at, old))) = (self.device.options.heartbeat, self.published.get(&series))
        else {
            return true;
        };
        let mut own = self.device.fields.iter().filter(|field| field.series == Some(series));
        now >= *at + heartbeat
            || old.is_split != values.is_split
            || own.any(|field| {
                let (old, new) = (old.fields.get(&field.name), values.fields.get(&field.name));
                match old.and_then(Value::as_f64).zip(new.and_then(Value::as_f64)) {
                    Some((old, new)) if field.deadband > 0.0 => (new - old).abs() > field.deadband,
                    _ => old != new,
                }
            })
    }

    fn set_health(&mut self, health: Health, output: &mut Vec<Output>) {
        if self.health.as_ref() != Some(&health) {
            self.health = Some(health);
            output.push(Output::Health(self.device.topic.clone()));
        }
    }
}
