//! The way from messages to outputs, and what makes a message safe to acknowledge.
//!
//! A message is safe once each of its readings is at its servers, in an output's queue, or set aside, and once a checkpoint
//! has the windows that it changed. Queues and checkpoints wear the flash card, so they are written only under
//! [`Pressure`], or after a window was delivered.

mod intake;
mod sinks;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::Duration;

use sampan_guest::mirrored;
use sampan_guest::mqtt::Message;
use sampan_guest::mqtt::wire::ARRIVAL_TIME;
use sampan_guest::problems::{Cause, Problem};
use sampan_telegraf::Now;

pub use self::intake::Origin;
use self::sinks::Sinks;
use crate::config::{Config, Input};
use crate::exporter::Exporter;
use crate::output::{Output, queues};
use crate::processors::Processors;
use crate::reading::Reading;
use crate::rejected::{Rejected, Retry, SHOWN, Subject};
use crate::windows::{Clock, Emit, Refusal, SILENCE, Windows};

/// The longest time for which a window's readings wait for a checkpoint.
const MAX_UNSAVED: Duration = Duration::from_mins(5);
/// The least time between checkpoints that nothing waits for, and after one has failed.
const CHECKPOINT_PAUSE: Duration = Duration::from_secs(2);

/// Where the pipeline keeps data, and how much.
#[derive(Clone)]
pub struct Storage {
    pub data: PathBuf,
    /// Whether it may outlast the pod. If not, the broker is the safer place for a reading.
    pub is_volume: bool,
    /// For each output.
    pub queue_bytes: u64,
    pub rejected_bytes: u64,
}

/// How urgently messages must become safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pressure {
    None,
    /// The broker sends nothing more before it gets acknowledgements.
    BrokerWaits,
    /// The pipeline is about to end.
    Closing,
}

pub struct Pipeline {
    inputs: Vec<Input>,
    processors: Processors,
    windows: Windows,
    pub sinks: Sinks,
    rejected: Rejected,
    retry: Option<Retry>,
    data: PathBuf,
    is_volume: bool,
    /// The number of the last message.
    sequence: u64,
    /// The number of the last message that the broker does not keep.
    last_unheld: Option<u64>,
    /// The first message that changed a window since the last checkpoint, and when it arrived.
    unsaved: Option<(u64, Duration)>,
    /// The number under which a window was last emitted, if that was after the last checkpoint.
    last_emitted: Option<u64>,
    checkpoint_at: Option<Duration>,
    checkpoint_error: Option<String>,
    /// The timestamp of the last reading.
    last_time: i64,
    /// The queues that have readings and no output.
    orphans: Vec<String>,
    damaged_at: Option<Duration>,
    uncounted: Option<(Refusal, Duration)>,
    has_warned_of_rounding: bool,
}

impl Pipeline {
    pub fn open(config: Config, storage: &Storage, now: Duration) -> Self {
        let directory = queues::directory(&storage.data);
        let orphans = queues::assign(&directory, &config.outputs).unwrap_or_else(|error| {
            log::error!(
                "failed to look for the queues of former outputs in {}: {error}",
                directory.display()
            );
            Vec::new()
        });
        let outputs =
            config.outputs.into_iter().map(|output| Output::open(output, &storage.data, storage.queue_bytes));
        let mut pipeline = Self {
            inputs: config.inputs,
            processors: config.processors,
            windows: Windows::new(config.aggregators),
            sinks: Sinks {
                outputs: outputs.collect(),
                exporters: config.exporters.into_iter().map(Exporter::new).collect(),
            },
            rejected: Rejected::new(&storage.data, storage.rejected_bytes),
            retry: None,
            data: storage.data.clone(),
            is_volume: storage.is_volume,
            sequence: 0,
            last_unheld: None,
            unsaved: None,
            last_emitted: None,
            checkpoint_at: None,
            checkpoint_error: None,
            last_time: i64::MIN,
            orphans,
            damaged_at: None,
            uncounted: None,
            has_warned_of_rounding: false,
        };
        pipeline.restore(now);
        pipeline
    }

    fn restore(&mut self, now: Duration) {
        let path = checkpoint_path(&self.data);
        let restored = match mirrored::read(&path) {
            Ok(None) => return,
            Ok(Some(bytes)) => self.with_emitter(now, |windows, emit| windows.restore(&bytes, now, emit)),
            Err(_) => None,
        };
        if restored.is_none() {
            log::error!("the open windows in {} are lost, since the file is damaged", path.display());
            self.damaged_at = Some(now);
            self.last_emitted = Some(self.sequence);
        }
    }

    /// Lets the windows emit readings to the outputs.
    fn with_emitter<T>(&mut self, now: Duration, run: impl FnOnce(&mut Windows, Emit<'_>) -> T) -> T {
        run(&mut self.windows, &mut |reading: Reading| {
            if let Some(reading) = self.processors.after_aggregators(reading) {
                self.sinks.add(&reading, self.sequence, now);
            }
            self.last_emitted = Some(self.sequence);
        })
    }

    /// The number for the next message.
    pub fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// The timestamp of the last reading.
    pub fn last_time(&self) -> Option<Duration> {
        u64::try_from(self.last_time).ok().map(Duration::from_nanos)
    }

    /// Notes that the broker will not send the last message again.
    pub fn mark_unheld(&mut self) {
        self.last_unheld = Some(self.sequence);
    }

    /// The number of the oldest message that is not safe, or of the next one.
    pub fn first_unsafe(&mut self) -> u64 {
        self.rejected.sync();
        let unsaved = self.unsaved.map(|(sequence, _)| sequence);
        unsaved.into_iter().chain(self.sinks.first_unsafe()).min().unwrap_or(self.sequence + 1)
    }

    /// Lets the outputs send what is due.
    pub fn send(&mut self, pressure: Pressure, now: Duration) {
        let must_flush = pressure != Pressure::None || self.sinks.is_full();
        for output in &mut self.sinks.outputs {
            if must_flush {
                output.flush(self.sequence);
            }
            output.turn(self.sequence, now, &mut self.rejected);
            if std::mem::take(&mut output.backlog.has_lost) {
                self.damaged_at = Some(now);
            }
        }
    }

    /// Writes to the disk what cannot wait in memory.
    pub fn secure(&mut self, pressure: Pressure, now: Duration) {
        let is_full = self.sinks.is_full();
        let has_unheld = self.last_unheld.is_some_and(|last| last >= self.first_unsafe());
        // Otherwise the outputs that have delivered these readings would get them again.
        let would_repeat = self.is_volume && self.sinks.is_any_ahead() && self.sinks.outputs.len() > 1;
        if pressure == Pressure::Closing && (has_unheld || would_repeat) {
            for output in &mut self.sinks.outputs {
                output.spill(now);
            }
        }
        // While all outputs are down, the broker keeps the readings, and nothing is gained by a second copy.
        let holds_up_others = (is_full || pressure == Pressure::BrokerWaits) && self.sinks.is_any_ahead();
        if (holds_up_others && self.is_volume) || (is_full && has_unheld) {
            self.sinks.spill_behind(now);
        }
        if self.is_checkpoint_due(pressure, now) {
            self.checkpoint(now);
        }
    }

    fn is_checkpoint_due(&self, pressure: Pressure, now: Duration) -> bool {
        // A checkpoint has an emitted window as sent, so that must be safe first.
        if self.last_emitted.zip(self.sinks.first_unsafe()).is_some_and(|(emitted, first)| first <= emitted) {
            return false;
        }
        let is_paused = self.checkpoint_at.is_some_and(|time| now < time + CHECKPOINT_PAUSE);
        let has_emitted = self.last_emitted.is_some();
        match (pressure, self.unsaved) {
            (Pressure::Closing, unsaved) => self.is_volume && (has_emitted || unsaved.is_some()),
            // It helps only if no output holds the same messages back.
            (Pressure::BrokerWaits, Some((sequence, _))) if self.checkpoint_error.is_none() => {
                self.sinks.first_unsafe().is_none_or(|first| first > sequence)
            }
            _ if is_paused => false,
            (Pressure::BrokerWaits, Some(_)) => true,
            (_, unsaved) => has_emitted || unsaved.is_some_and(|(_, since)| now >= since + MAX_UNSAVED),
        }
    }

    fn checkpoint(&mut self, now: Duration) {
        let path = checkpoint_path(&self.data);
        self.checkpoint_at = Some(now);
        match mirrored::write(&path, &self.windows.checkpoint()) {
            Ok(()) => {
                self.unsaved = None;
                self.last_emitted = None;
                self.checkpoint_error = None;
            }
            Err(error) => {
                if self.checkpoint_error.replace(error.to_string()).is_none() {
                    log::error!("failed to save the windows in {}: {error}", path.display());
                }
            }
        }
    }

    /// Emits the windows of silent series. `free_since` is since when the broker could have sent whatever it has.
    pub fn close_silent_windows(&mut self, free_since: Option<Duration>, now: Now) {
        let is_caught_up = free_since.is_some_and(|since| now.running >= since + SILENCE);
        if self.windows.is_used() && !self.sinks.is_full() {
            // They come after all messages so far, and hold none of those back.
            self.sequence += 1;
            let clock = if is_caught_up { Clock::CaughtUp } else { Clock::Behind(self.last_time) };
            self.with_emitter(now.running, |windows, emit| windows.close_silent(clock, now, emit));
        }
    }

    /// Begins to try rejected readings again if the user has asked for that.
    pub fn look_for_retry(&mut self) {
        if self.retry.is_none() {
            self.retry = Retry::open(&self.data);
        }
    }

    /// Takes as many lines of the retried file as the memory holds, and removes it once all are safe.
    pub fn advance_retry(&mut self, now: Now) {
        let Some(mut retry) = self.retry.take() else { return };
        while !retry.is_read() && !self.sinks.is_full() {
            match retry.next() {
                Ok(Some(subject)) => {
                    retry.sequence = self.next_sequence();
                    self.resubmit(subject, now);
                }
                Ok(None) => self.sinks.outputs.iter_mut().for_each(|output| output.flush(self.sequence)),
                Err(error) => {
                    return log::error!("failed to read the readings that are tried again: {error}");
                }
            }
        }
        if retry.is_read() && self.first_unsafe() > retry.sequence {
            retry.finish();
        } else {
            self.retry = Some(retry);
        }
    }

    fn resubmit(&mut self, subject: Subject, now: Now) {
        let reason = match &subject {
            Subject::Message(topic, payload, arrival_time) => {
                let mut message = Message::new(topic, payload.as_slice());
                message
                    .properties
                    .user
                    .extend(arrival_time.map(|time| (ARRIVAL_TIME.to_owned(), time.as_nanos().to_string())));
                return self.take(&message, Origin::default(), now);
            }
            Subject::Reading(reading, None) => return self.sinks.add(reading, self.sequence, now.running),
            Subject::Reading(reading, Some(id)) => {
                let outputs = &mut self.sinks.outputs;
                // The cure may have been another database, which changes the output's name.
                let is_only = outputs.len() == 1;
                match outputs.iter_mut().find(|output| is_only || output.config.id == *id) {
                    Some(output) => return output.add(reading, self.sequence, now.running),
                    None => "no output has this alias",
                }
            }
            Subject::Unusable(_) => "it has no whole reading or message",
        };
        self.rejected.add(&subject, reason, now.running);
    }

    pub fn add_problems(&mut self, now: Duration, problems: &mut Vec<Problem>) {
        self.sinks.outputs.iter().for_each(|output| output.add_problems(now, problems));
        self.sinks.exporters.iter().for_each(|exporter| exporter.add_problems(now, problems));
        self.rejected.add_problems(now, problems);
        let mut add = |reason, message| problems.push(Problem::new(reason, Cause::Other, message));
        let data = self.data.display();
        if let Some(error) = &self.checkpoint_error {
            let cure = "make room on the volume";
            add(
                "StorageFull",
                format!("the windows cannot be saved in {data}, so readings wait: {error}; {cure}"),
            );
        }
        if self.damaged_at.is_some_and(|time| now < time + SHOWN) {
            let cure = "check the disk of its volume";
            add(
                "DataLost",
                format!("readings are lost in a damaged file in {data}, which the log names; {cure}"),
            );
        }
        if let Some((refusal, _)) = self.uncounted.filter(|(_, time)| now < *time + SHOWN) {
            add("MessagesDropped", format!("a reading is missing from the statistics: {}", refusal.reason()));
        }
        self.orphans.retain(|name| queues::directory(&self.data).join(name).exists());
        for name in &self.orphans {
            let cure = format!("give an output alias = \"{name}\" to send them, or remove the directory");
            add(
                "QueueWithoutOutput",
                format!("{data}/queues/{name} has readings for an output that is gone; {cure}"),
            );
        }
    }
}

fn checkpoint_path(data: &Path) -> PathBuf {
    data.join("windows")
}
