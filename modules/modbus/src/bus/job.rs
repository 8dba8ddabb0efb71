//! The polls of one device: its requests in turn, the isolation of bad addresses, and its readings.

use std::collections::BTreeMap;
use std::time::Duration;

use sampan_guest::modbus::Error;
use sampan_telegraf::health::{Health, State};
use sampan_telegraf::{Now, Reading};
use serde_json::{Map, Value};

use super::Output;
use crate::map::{Block, Device};

/// The longest pause before a field that the device ignores is tried again.
const LONGEST_REST: Duration = Duration::from_secs(60);
/// The time after which split requests are joined again, if no field fails.
const REJOIN: Duration = Duration::from_secs(3600);
/// The most causes that are reported for one outage.
const MAX_CAUSES: usize = 8;
const ILLEGAL_FUNCTION: u8 = 1;
const BUSY: u8 = 6;

pub struct Job {
    pub device: Device,
    pub health: Option<Health>,
    /// The causes that were reported since the device became unreachable. They often alternate.
    causes: Vec<String>,
    requests: Vec<Planned>,
    /// When requests were last split.
    split: Option<Duration>,
    /// The last request that got its values.
    proven: Option<Block>,
    /// When the current poll was due, or the next one is.
    due: Duration,
    poll: Option<Poll>,
    /// By series: when it was last published, and with which fields.
    published: BTreeMap<usize, (Duration, Map<String, Value>)>,
}

struct Planned {
    block: Block,
    /// How often in a row it got no response, although the request before it did.
    timeouts: u32,
    rests_until: Duration,
}

#[derive(Default)]
struct Poll {
    /// An index into the requests.
    next: usize,
    retries: u32,
    retry_at: Duration,
    /// By field.
    results: BTreeMap<usize, Result<Value, String>>,
    /// The Unix time of the last response with values.
    unix: Duration,
    has_response: bool,
}

fn planned(blocks: &[Block], timeouts: u32) -> Vec<Planned> {
    blocks
        .iter()
        .map(|block| Planned { block: block.clone(), timeouts, rests_until: Duration::ZERO })
        .collect()
}

impl Job {
    pub fn new(device: Device, due: Duration) -> Self {
        let requests = planned(&device.blocks, 0);
        Self {
            device,
            health: None,
            causes: Vec::new(),
            requests,
            split: None,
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
            let is_well = self.health.as_ref().is_some_and(|health| health.state == State::Ok);
            if self.split.take_if(|split| is_well && now >= *split + REJOIN).is_some() {
                self.requests = planned(&self.device.blocks, 0);
            }
            // A timeout ends a poll, so the requests that cause one come last.
            self.requests.sort_by_key(|request| request.timeouts);
            self.poll = Some(Poll::default());
        }
        self.advance(now, output);
        Some(self.requests.get(self.poll.as_ref()?.next)?.block.clone())
    }

    /// Takes the response to the last request: values, or an exception code.
    pub fn responded(&mut self, response: Result<&[u16], u8>, now: Now, output: &mut Vec<Output>) {
        let Some(poll) = &mut self.poll else { return };
        let Some(request) = self.requests.get_mut(poll.next) else { return };
        (request.timeouts, poll.has_response) = (0, true);
        match response {
            Ok(words) => {
                let block = &request.block;
                poll.results.extend(
                    block.fields.iter().map(|index| (*index, decode(&self.device, block, *index, words))),
                );
                (poll.unix, poll.next, self.proven) = (now.unix, poll.next + 1, Some(block.clone()));
            }
            Err(BUSY) if poll.retries < self.device.options.busy_retries => {
                (poll.retries, poll.retry_at) =
                    (poll.retries + 1, now.running + self.device.options.busy_wait);
            }
            Err(code) => {
                // Devices report a bad address with several codes.
                if matches!(code, ILLEGAL_FUNCTION | BUSY) || !self.split_current(0, now.running) {
                    self.fail_current(&Error::Exception(code).to_string());
                }
            }
        }
        self.advance(now.running, output);
    }

    /// The last request got no response.
    pub fn timed_out(&mut self, why: &str, now: Duration) {
        let Some(index) = self.poll.as_ref().map(|poll| poll.next) else { return };
        let Some(request) = self.requests.get_mut(index) else { return };
        request.timeouts = request.timeouts.saturating_add(1);
        let timeouts = request.timeouts;
        if timeouts < 2 || !self.split_current(1, now) {
            self.fail_current(why);
            if let Some(request) = self.requests.get_mut(index).filter(|_| timeouts >= 2) {
                request.rests_until =
                    now + LONGEST_REST.min(self.device.options.timeout * (1 << timeouts.min(16)));
            }
        }
    }

    /// Ends a poll in progress with the values that it has.
    pub fn interrupt(&mut self, why: &str, now: Duration, output: &mut Vec<Output>) {
        let Some(mut poll) = self.poll.take() else { return };
        let has_response = poll.has_response;
        for field in 0..self.device.fields.len() {
            poll.results.entry(field).or_insert_with(|| Err(format!("not read: {why}")));
        }
        if has_response {
            self.finish(poll, now, output);
        } else {
            self.schedule(now);
            self.unreachable(why, output);
        }
    }

    pub fn unreachable(&mut self, why: &str, output: &mut Vec<Output>) {
        self.forget_published();
        if self.causes.len() == MAX_CAUSES || self.causes.iter().any(|cause| cause == why) {
            return;
        }
        self.causes.push(why.to_owned());
        let errors = [(self.device.link.controller().to_owned(), why.to_owned())].into();
        self.set_health(Health { state: State::Unreachable, errors }, output);
    }

    /// Replaces the current request by smaller ones, if there are any.
    fn split_current(&mut self, timeouts: u32, now: Duration) -> bool {
        let Some(index) = self.poll.as_ref().map(|poll| poll.next) else { return false };
        let Some(Planned { block, .. }) = self.requests.get(index) else { return false };
        let halves = block.fields.chunks(block.fields.len().div_ceil(2).max(1));
        let parts: Vec<_> = halves.filter_map(|half| Block::covering(half, &self.device.fields)).collect();
        if parts == std::slice::from_ref(block) {
            return false;
        }
        self.requests.splice(index..=index, planned(&parts, timeouts));
        self.split = Some(now);
        true
    }

    fn fail_current(&mut self, why: &str) {
        let Some(poll) = &mut self.poll else { return };
        let fields = self.requests.get(poll.next).into_iter().flat_map(|request| &request.block.fields);
        poll.results.extend(fields.map(|field| (*field, Err(why.to_owned()))));
        poll.next += 1;
    }

    /// Skips the requests that rest, and ends the poll after the last one.
    fn advance(&mut self, now: Duration, output: &mut Vec<Output>) {
        while let Some(request) = self.poll.as_ref().and_then(|poll| self.requests.get(poll.next)) {
            if request.rests_until <= now {
                return;
            }
            self.fail_current(super::NO_RESPONSE);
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
        let (mut readings, mut errors) = (BTreeMap::<usize, Map<_, _>>::new(), BTreeMap::new());
        let has_value = poll.results.values().any(Result::is_ok);
        for (index, result) in poll.results {
            let Some(field) = self.device.fields.get(index) else { continue };
            match (result, field.series) {
                (Ok(value), Some(series)) => {
                    drop(readings.entry(series).or_default().insert(field.name.clone(), value))
                }
                (Ok(_), None) => {}
                (Err(why), _) => drop(errors.insert(field.to_string(), why)),
            }
        }
        self.published.retain(|series, _| readings.contains_key(series));
        for (index, fields) in readings {
            let Some(series) = self.device.series.get(index).filter(|_| self.is_news(index, &fields, now))
            else {
                continue;
            };
            if self.device.options.heartbeat.is_some() {
                self.published.insert(index, (now, fields.clone()));
            }
            let (topic, series) = (self.device.topic.clone(), series.clone());
            output.push(Output::Reading(Reading { topic, series, fields, unix: poll.unix }));
        }
        let state = match (errors.is_empty(), has_value) {
            (true, _) => State::Ok,
            (false, true) => State::Partial,
            (false, false) => State::Failed,
        };
        self.set_health(Health { state, errors }, output);
    }

    fn is_news(&self, series: usize, fields: &Map<String, Value>, now: Duration) -> bool {
        let (Some(heartbeat), Some((at, old))) = (self.device.options.heartbeat, self.published.get(&series))
        else {
            return true;
        };
        let mut own = self.device.fields.iter().filter(|field| field.series == Some(series));
        now >= *at + heartbeat
            || own.any(|field| {
                let (old, new) = (old.get(&field.name), fields.get(&field.name));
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

/// The value of one of a request's fields in its response.
pub fn decode(device: &Device, block: &Block, index: usize, words: &[u16]) -> Result<Value, String> {
    let value = device.fields.get(index).and_then(|field| {
        let offset = usize::from(field.address).checked_sub(block.addresses.start)?;
        Some(field.codec.decode(words.get(offset..offset + usize::from(field.codec.kind.length()))?))
    });
    value.unwrap_or_else(|| Err("the response is too short".into()))
}
