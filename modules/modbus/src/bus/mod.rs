//! The devices of one controller: which request is sent next, and what its result means. No I/O and no clock.
//!
//! Polls, writes and probes go in the order in which they became due. A unit that has missed a response is *suspect*:
//! it gets only probes, whose values are discarded, until it responds. Without transaction IDs it is then left alone for one timeout,
//! so that responses that are still on their way cannot pass for those of later requests. The units that check neither
//! the transaction nor the unit of a response share that with every other unit.

mod attempt;
mod job;
mod requests;
mod silence;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use sampan_guest::modbus::{Error, Failure, Request};
use sampan_telegraf::command::{Outcome, Status};
use sampan_telegraf::{Now, Reading};

pub use self::job::Job;
use self::silence::{NO_RESPONSE, Silence, describe, describe_unsent, response};
use crate::command::{self, Content, Write};
use crate::map::{Block, Device};

const MAX_WAITING_WRITES: usize = 32;
const LONGEST_BACKOFF: Duration = Duration::from_secs(30);
/// The exceptions that leave open whether a write took effect: device failure, acknowledge, and a gateway's timeout.
const AMBIGUOUS_EXCEPTIONS: [u8; 3] = [4, 5, 11];

#[derive(Debug, PartialEq)]
pub enum Output {
    Reading {
        reading: Reading,
        /// Whether it has values from a request of the map that took several responses.
        is_split: bool,
    },
    /// The health of a job with this topic has changed.
    Health(String),
    Outcome(Outcome),
    /// The link is to be closed.
    Close,
}

pub struct Bus {
    pub jobs: Vec<Job>,
    /// What the caller is to do.
    pub output: Vec<Output>,
    units: BTreeMap<u8, Unit>,
    writes: VecDeque<Waiting>,
    /// The job and the purpose of the request that has no result yet.
    sent: Option<(usize, Purpose)>,
    /// The end of `pause_between_requests`.
    free_at: Duration,
    /// When the last probe and the last write ended. What was due by then goes before the next one.
    probed: Duration,
    written: Duration,
}

#[derive(Default)]
struct Unit {
    /// `Some` while it is suspect.
    probe_at: Option<Duration>,
    /// The requests in a row that got no response.
    failures: u32,
    probes: u32,
    free_at: Duration,
}

struct Waiting {
    job: usize,
    unit: u8,
    field: usize,
    /// `None` once it was sent, so that it cannot be sent again. The field is then read back.
    content: Option<Content>,
    /// What is reported if nothing more happens.
    outcome: Outcome,
    arrived: Duration,
    expires: Duration,
}

enum Purpose {
    Poll,
    Probe,
    /// The scale factor for a write.
    Factor(Waiting, Block),
    Write(Waiting),
    ReadBack(Waiting, Block),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    Poll(usize),
    Write(usize),
    Probe(usize),
}

impl Bus {
    pub fn new(devices: Vec<Device>, now: Duration) -> Self {
        // An earlier run or map may have left a request unanswered.
        let unit = |device: &Device| {
            let probe_at = device.lacks_transactions().then_some(now);
            (device.unit, Unit { probe_at, ..Unit::default() })
        };
        Self {
            units: devices.iter().map(unit).collect(),
            jobs: devices.into_iter().map(|device| Job::new(device, now)).collect(),
            output: Vec::new(),
            writes: VecDeque::new(),
            sent: None,
            free_at: now,
            probed: now,
            written: now,
        }
    }

    /// Queues a write to a field of a job.
    pub fn write(&mut self, job: usize, write: Write, now: Duration) {
        let Write { field, content, outcome, lifetime } = write;
        match self.jobs.get(job).filter(|_| self.writes.len() < MAX_WAITING_WRITES) {
            Some(Job { device: Device { unit, .. }, .. }) => {
                let outcome = outcome.with(Status::Refused, "the command expired before the bus was free");
                self.writes.push_back(Waiting {
                    job,
                    unit: *unit,
                    field,
                    content: Some(content),
                    outcome,
                    arrived: now,
                    expires: now + lifetime,
                });
            }
            None => self.report(outcome.with(Status::Refused, "too many commands are waiting")),
        }
    }

    /// Whether a command has no result yet.
    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty() || !matches!(self.sent, None | Some((_, Purpose::Poll | Purpose::Probe)))
    }

    /// Refuses the writes that were not sent.
    pub fn cancel_writes(&mut self, why: &str) {
        self.end_writes(why, |write| write.content.is_some());
    }

    /// Reports all commands as they stand. The caller sends no further request.
    pub fn abandon_writes(&mut self, why: &str) {
        match self.sent.take() {
            Some((_, Purpose::Write(write) | Purpose::ReadBack(write, _))) => self.report(write.outcome),
            Some((_, Purpose::Factor(write, _))) => self.report(write.outcome.with(Status::Refused, why)),
            _ => {}
        }
        self.end_writes(why, |_| true);
    }

    /// When [`Bus::next`] has a request, unless one is pending.
    pub fn wakeup(&self) -> Option<Duration> {
        self.turn().map(|(at, _)| at.max(self.free_at))
    }

    /// The request to send now, and its device. The caller passes its result to [`Bus::complete`].
    pub fn next(&mut self, now: Duration) -> Option<(&Device, Request)> {
        self.end_writes("the command expired before it could be sent", |write| write.expires <= now);
        let (_, turn) = self.turn().filter(|(at, _)| now >= self.free_at.max(*at))?;
        let (job, request, purpose) = match turn {
            Turn::Poll(job) => {
                (job, read(&self.jobs.get_mut(job)?.request(now, &mut self.output)?)?, Purpose::Poll)
            }
            Turn::Probe(index) => {
                let (job, block) = self.probe(self.jobs.get(index)?.device.unit)?;
                (job, read(&block)?, Purpose::Probe)
            }
            Turn::Write(index) => {
                let mut write = self.writes.remove(index)?;
                let block = Block::covering(&[write.field], &self.jobs.get(write.job)?.device.fields)?;
                match write.content.take() {
                    Some(Content::Request(request)) => {
                        write.outcome = write.outcome.with(Status::Unknown, NO_RESPONSE);
                        (write.job, request, Purpose::Write(write))
                    }
                    content @ Some(Content::Unscaled(_)) => {
                        (write.job, read(&block)?, Purpose::Factor(Waiting { content, ..write }, block))
                    }
                    None => (write.job, read(&block)?, Purpose::ReadBack(write, block)),
                }
            }
        };
        self.sent = Some((job, purpose));
        Some((&self.jobs.get(job)?.device, request))
    }

    /// The next probe of a unit, and its job. The jobs take turns, since the unit may ignore all addresses of one.
    fn probe(&self, unit: u8) -> Option<(usize, Block)> {
        let jobs = || self.jobs.iter().enumerate().filter(|(_, job)| job.device.unit == unit);
        let (attempt, count) = (self.units.get(&unit)?.probes as usize, jobs().count());
        let (index, job) = jobs().nth(attempt.checked_rem(count)?)?;
        Some((index, job.probe(attempt / count)?))
    }

    /// What is due first, and when.
    fn turn(&self) -> Option<(Duration, Turn)> {
        let jobs = self.jobs.iter().enumerate().filter_map(|(index, job)| {
            let unit = self.units.get(&job.device.unit)?;
            let Some(probe_at) = unit.probe_at else {
                return Some((job.due().max(unit.free_at), Turn::Poll(index)));
            };
            let is_awaited = self.writes.iter().any(|write| write.unit == job.device.unit);
            let at = if is_awaited { unit.free_at } else { probe_at };
            Some((at.max(self.probed), Turn::Probe(index)))
        });
        let writes = self.writes.iter().enumerate().filter_map(|(index, write)| {
            let unit = self.units.get(&write.unit).filter(|unit| unit.probe_at.is_none())?;
            Some((write.arrived.max(unit.free_at).max(self.written), Turn::Write(index)))
        });
        jobs.chain(writes).min().filter(|_| self.sent.is_none())
    }

    /// Takes the result of the last request.
    pub fn complete(&mut self, result: &Result<Vec<u16>, Failure>, now: Now) {
        let Some((index, purpose)) = self.sent.take() else { return };
        let Some(job) = self.jobs.get_mut(index) else { return };
        let id = job.device.unit;
        let options = job.device.options;
        let rest = if job.device.lacks_transactions() { options.timeout } else { Duration::ZERO };
        let response = response(result);
        let is_probe = matches!(purpose, Purpose::Probe);
        match (purpose, &response) {
            (Purpose::Poll, Ok(response)) => job.responded(*response, now, &mut self.output),
            (Purpose::Poll, Err(_)) if matches!(result, Err(Failure::NotSent(_))) => {}
            (Purpose::Poll, Err(silence)) => job.timed_out(&silence.why, now.running),
            (Purpose::Probe, _) => self.probed = now.running,
            (Purpose::Factor(write, block), _) => match scaled(&job.device, &write, &block, &response) {
                // It is the next to be sent, while the factor is fresh.
                Ok(request) => {
                    self.writes.push_front(Waiting { content: Some(Content::Request(request)), ..write })
                }
                Err(why) => {
                    self.written = now.running;
                    self.report(write.outcome.with(Status::Refused, &why));
                }
            },
            (Purpose::Write(write), _) => self.wrote(write, result, now.running),
            (Purpose::ReadBack(mut write, block), _) => {
                if let Ok(Ok(words)) = response {
                    write.outcome.value = block.decode(&job.device.fields, write.field, words).ok();
                }
                self.written = now.running;
                self.report(write.outcome);
            }
        }
        let is_shared = self.units.len() > 1;
        let unit = self.units.entry(id).or_default();
        match response {
            Ok(_) if is_probe => {
                unit.probe_at = None;
                unit.free_at = now.running + rest;
                self.delay_undiscerning(now.running + rest);
            }
            Ok(_) => unit.failures = 0,
            Err(silence) => {
                unit.probes = unit.probes.wrapping_add(is_probe.into());
                unit.failures = unit.failures.saturating_add(1);
                unit.free_at = now.running + options.timeout;
                let backoff =
                    if is_shared { options.timeout * (1 << unit.failures.min(16)) } else { Duration::ZERO };
                let pause = if unit.failures == 1 { Duration::ZERO } else { backoff.max(options.interval) };
                unit.probe_at = Some(unit.free_at.max(now.running + pause.min(LONGEST_BACKOFF)));
                if !matches!(result, Err(Failure::NotSent(_))) {
                    self.suspect_undiscerning(now.running + options.timeout);
                }
                if is_probe {
                    self.lose(id, &silence);
                } else {
                    for job in self.jobs.iter_mut().filter(|job| job.device.unit == id) {
                        job.interrupt(&silence, now.running, &mut self.output);
                    }
                }
            }
        }
        self.free_at = now.running + options.pause_between_requests;
        if options.closes_after_poll && !self.has_writes() && !self.jobs.iter().any(Job::is_polling) {
            self.output.push(Output::Close);
        }
    }

    /// Sends nothing but probes to the units that take any response, until this time.
    fn delay_undiscerning(&mut self, until: Duration) {
        for job in self.jobs.iter().filter(|job| job.device.takes_any_response()) {
            let unit = self.units.entry(job.device.unit).or_default();
            unit.free_at = unit.free_at.max(until);
        }
    }

    /// Makes the units that take any response suspect, since another's is missing. Their probes begin at this time.
    fn suspect_undiscerning(&mut self, at: Duration) {
        self.delay_undiscerning(at);
        for job in self.jobs.iter().filter(|job| job.device.takes_any_response()) {
            self.units.entry(job.device.unit).or_default().probe_at.get_or_insert(at);
        }
    }

    /// Reports a unit that has missed a probe, and ends its commands.
    fn lose(&mut self, unit: u8, silence: &Silence) {
        for job in self.jobs.iter_mut().filter(|job| job.device.unit == unit) {
            job.unreachable(silence, &mut self.output);
        }
        self.end_writes(&silence.why, |write| write.unit == unit);
    }

    fn wrote(&mut self, mut write: Waiting, result: &Result<Vec<u16>, Failure>, now: Duration) {
        self.written = now;
        write.outcome = match result {
            Ok(_) => Outcome { status: Status::Written, error: None, ..write.outcome },
            Err(Failure::NotSent(error)) => {
                return self.report(write.outcome.with(Status::Refused, &describe_unsent(error)));
            }
            Err(Failure::Unconfirmed(error)) => write.outcome.with(Status::Unknown, &describe(error)),
            Err(Failure::Exception(code)) => {
                let status =
                    if AMBIGUOUS_EXCEPTIONS.contains(code) { Status::Unknown } else { Status::Failed };
                write.outcome.with(status, &Error::Exception(*code).to_string())
            }
        };
        write.expires = now + LONGEST_BACKOFF;
        // Before later writes, which might change the field.
        self.writes.push_front(write);
    }

    /// Reports the waiting commands that are selected; `why` is for those that were not sent.
    fn end_writes(&mut self, why: &str, is_selected: impl Fn(&Waiting) -> bool) {
        while let Some(write) =
            self.writes.iter().position(&is_selected).and_then(|index| self.writes.remove(index))
        {
            self.report(if write.content.is_some() {
                write.outcome.with(Status::Refused, why)
            } else {
                write.outcome
            });
        }
    }

    fn report(&mut self, outcome: Outcome) {
        self.output.push(Output::Outcome(outcome));
    }
}

fn read(block: &Block) -> Option<Request> {
    Request::read(block.table, block.addresses.start.try_into().ok()?, block.addresses.len().try_into().ok()?)
        .ok()
}

/// The request for a write, given the response with its field's scale factor.
fn scaled(
    device: &Device,
    write: &Waiting,
    block: &Block,
    response: &Result<Result<&[u16], u8>, Silence>,
) -> Result<Request, String> {
    let (Some(Content::Unscaled(value)), Some(field)) = (&write.content, device.fields.get(write.field))
    else {
        return Err("the field has no scale factor".into());
    };
    match response {
        Ok(Ok(words)) => command::encode(device, field, block.codec(field, words)?, value),
        Ok(Err(code)) => Err(format!("failed to read the scale factor: {}", Error::Exception(*code))),
        Err(silence) => Err(format!("failed to read the scale factor: {}", silence.why)),
    }
}
