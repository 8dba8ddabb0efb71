//! `aggregators.basicstats`: windows by the readings' own timestamps, and their state as bytes for a checkpoint. Pure.
//!
//! A checkpoint has the fingerprints of the last messages that it includes. The broker sends a message again if the
//! forwarder is killed between the checkpoint and the acknowledgement, and the fingerprint keeps it from counting twice.
//! A broker that was killed too may repeat more than those, in their order. So at the beginning of a connection, older
//! readings count as repeated if their series has had later ones.

mod statistics;
#[cfg(test)]
mod tests;
mod track;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use sampan_telegraf::Now;

pub use self::statistics::Statistic;
use self::track::{Track, Window};
use crate::binary::{Reader, Writer};
use crate::config::Aggregator;
use crate::reading::{Reading, encode_series, read_series};

/// The version of a checkpoint's format.
const FORMAT: u64 = 1;
/// The most memory for all windows, and what a series takes without its name, tags and windows.
const MAX_BYTES: usize = 1 << 20;
const TRACK_BYTES: usize = 256;
/// How long a series must be silent before the clock closes its window.
pub const SILENCE: Duration = Duration::from_secs(2);
/// How many fingerprints are kept at least, and at most.
const FINGERPRINTS: (usize, usize) = (256, 8192);

/// Tracks by their encoded series.
type Tracks = BTreeMap<Vec<u8>, Track>;
/// Takes the reading that stands for a window.
pub type Emit<'a> = &'a mut dyn FnMut(Reading);

pub struct Windows {
    aggregators: Vec<(Aggregator, Tracks)>,
    bytes: usize,
    /// With the time of each message's last reading.
    fingerprints: VecDeque<(u64, i64)>,
    /// The latest time of a message whose fingerprint is no longer kept.
    horizon: i64,
    /// Whether the connection has brought no new reading yet.
    may_replay: bool,
    /// How many fingerprints are kept.
    reach: usize,
}

/// Why a reading is in no window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    Late,
    Full,
}

/// What time it is for the series that have fallen silent.
#[derive(Clone, Copy, Debug)]
pub enum Clock {
    /// The broker has no backlog, so the node's clock counts.
    CaughtUp,
    /// Readings after this time may still wait at the broker.
    Behind(i64),
}

impl Refusal {
    pub fn reason(self) -> &'static str {
        match self {
            Self::Late => "its window of aggregators.basicstats was closed for good; raise grace",
            Self::Full => {
                "aggregators.basicstats has no room for more series; select fewer with namepass or fieldinclude"
            }
        }
    }
}

impl Windows {
    pub fn new(aggregators: Vec<Aggregator>) -> Self {
        let aggregators = aggregators.into_iter().map(|aggregator| (aggregator, Tracks::new())).collect();
        Self {
            aggregators,
            bytes: 0,
            fingerprints: VecDeque::new(),
            horizon: i64::MIN,
            may_replay: true,
            reach: FINGERPRINTS.0,
        }
    }

    pub fn is_used(&self) -> bool {
        !self.aggregators.is_empty()
    }

    /// Whether an aggregator keeps the reading from the outputs.
    pub fn drops(&self, reading: &Reading) -> bool {
        self.aggregators.iter().any(|(own, _)| own.drops_original && own.filter.selects(&reading.series))
    }

    pub fn has_counted(&self, fingerprint: u64) -> bool {
        self.fingerprints.iter().any(|(own, _)| *own == fingerprint)
    }

    /// Notes that a connection begins, on which the broker may repeat messages.
    pub fn expect_replay(&mut self) {
        self.may_replay = true;
    }

    /// Notes that a message is counted. `unacknowledged` messages may come again, and as many whose acknowledgements
    /// are on their way.
    pub fn remember(&mut self, fingerprint: u64, time: i64, unacknowledged: usize) {
        self.reach = self.reach.max(2 * unacknowledged).min(FINGERPRINTS.1);
        self.fingerprints.push_back((fingerprint, time));
        while self.fingerprints.len() > self.reach
            && let Some((_, time)) = self.fingerprints.pop_front()
        {
            self.horizon = self.horizon.max(time);
        }
    }

    /// Adds a reading to its windows, and emits those that it closes. Returns whether any has taken it, and why one has
    /// not.
    pub fn add(&mut self, reading: &Reading, now: Duration, emit: Emit<'_>) -> (bool, Option<Refusal>) {
        let mut is_taken = false;
        let mut refusal = None;
        for place in 0..self.aggregators.len() {
            match self.add_to(place, reading, now, emit) {
                Ok(is_counted) => is_taken |= is_counted,
                Err(why) => refusal = Some(why),
            }
        }
        if is_taken {
            self.may_replay = false;
        }
        (is_taken, refusal)
    }

    fn add_to(
        &mut self,
        place: usize,
        reading: &Reading,
        now: Duration,
        emit: Emit<'_>,
    ) -> Result<bool, Refusal> {
        let Some((aggregator, tracks)) = self.aggregators.get(place) else { return Ok(false) };
        let Some(reading) = reading.filtered(&aggregator.filter) else { return Ok(false) };
        if track::numbers(&reading).next().is_none() {
            return Ok(false);
        }
        let key = encode_series(&reading.series);
        let index = reading.time.div_euclid(nanoseconds(aggregator.period));
        if let Some(track) = tracks.get(&key) {
            if self.may_replay && reading.time <= self.horizon && track.has_reached(reading.time) {
                return Ok(false);
            }
            if !track.takes(index) {
                return Err(Refusal::Late);
            }
        }
        if self.bytes + growth(tracks, &key, index, &reading) > MAX_BYTES {
            self.make_room(place, &key, reading.time, emit);
        }
        let Some((aggregator, tracks)) = self.aggregators.get_mut(place) else { return Ok(false) };
        let growth = growth(tracks, &key, index, &reading);
        if self.bytes + growth > MAX_BYTES {
            return Err(Refusal::Full);
        }
        let track = tracks.entry(key.clone()).or_default();
        // Making room may have cost this very window.
        if !track.takes(index) {
            return Err(Refusal::Late);
        }
        self.bytes += growth;
        track.touched_at = now;
        close_before(reading.time, &key, track, aggregator, emit);
        track.add(index, &reading);
        while let Some(mut window) = track.forget_surplus(aggregator.kept_windows) {
            self.bytes = self.bytes.saturating_sub(window.bytes());
            if !window.is_sent {
                send(&key, &mut window, aggregator.period, &aggregator.statistics, emit);
            }
        }
        Ok(true)
    }

    /// Forgets what was sent, after closing the windows of one series that have ended before a time.
    fn make_room(&mut self, place: usize, key: &[u8], time: i64, emit: Emit<'_>) {
        if let Some((aggregator, tracks)) = self.aggregators.get_mut(place)
            && let Some(track) = tracks.get_mut(key)
        {
            close_before(time, key, track, aggregator, emit);
        }
        for (_, tracks) in &mut self.aggregators {
            tracks.retain(|own, track| track.forget_sent() || own == key);
        }
        self.count_bytes();
    }

    fn count_bytes(&mut self) {
        let tracks = self.aggregators.iter().flat_map(|(_, tracks)| tracks);
        self.bytes = tracks.map(|(key, track)| TRACK_BYTES + key.len() + track.bytes()).sum();
    }

    /// Emits the windows that no reading has closed, because their series is silent.
    pub fn close_silent(&mut self, clock: Clock, now: Now, emit: Emit<'_>) {
        for (aggregator, tracks) in &mut self.aggregators {
            for (key, track) in tracks {
                let silence = now.running.saturating_sub(track.touched_at);
                let time = match clock {
                    _ if silence < SILENCE => continue,
                    // The sender's clock may be ahead of the node's.
                    Clock::CaughtUp if silence > aggregator.period + aggregator.delay + SILENCE => i64::MAX,
                    Clock::CaughtUp => nanoseconds(now.unix),
                    Clock::Behind(time) => time.min(nanoseconds(now.unix)),
                };
                close_before(time.saturating_sub(nanoseconds(SILENCE)), key, track, aggregator, emit);
            }
        }
    }

    pub fn checkpoint(&self) -> Vec<u8> {
        // Growing step by step would take twice the memory.
        let mut writer = Writer(Vec::with_capacity(self.bytes * 3 / 4));
        writer.number(FORMAT);
        writer.count(self.fingerprints.len());
        for (fingerprint, time) in &self.fingerprints {
            writer.number(*fingerprint);
            writer.signed(*time);
        }
        writer.signed(self.horizon);
        writer.count(self.aggregators.len());
        for (aggregator, tracks) in &self.aggregators {
            writer.signed(nanoseconds(aggregator.period));
            writer.count(aggregator.statistics.len());
            for statistic in &aggregator.statistics {
                writer.string(statistic.name());
            }
            writer.count(tracks.len());
            for (key, track) in tracks {
                writer.bytes(key);
                track.write(&mut writer);
            }
        }
        writer.0
    }

    /// Goes on from a checkpoint, or returns `None` if that is invalid. The open windows of an aggregator that was
    /// removed, or whose period was changed, are emitted as they are.
    pub fn restore(&mut self, bytes: &[u8], now: Duration, emit: Emit<'_>) -> Option<()> {
        let mut reader = Reader(bytes);
        if reader.number()? != FORMAT {
            return None;
        }
        let fingerprints = reader.list(|reader| Some((reader.number()?, reader.signed()?)))?;
        let horizon = reader.signed()?;
        let mut saved = reader.list(|reader| {
            let period = Duration::from_nanos(reader.number()?);
            let statistics = reader.list(|reader| Statistic::from_name(&reader.string()?))?;
            let mut tracks = Tracks::new();
            for _ in 0..reader.number()? {
                tracks.insert(reader.bytes()?.to_vec(), Track::read(reader, now)?);
            }
            Some((period, statistics, tracks))
        })?;
        self.reach = self.reach.max(fingerprints.len());
        self.fingerprints = fingerprints.into();
        self.horizon = horizon;
        // Among aggregators of one period, those with unchanged statistics find their own windows first.
        for must_match in [true, false] {
            for (aggregator, own) in self.aggregators.iter_mut().filter(|(_, own)| own.is_empty()) {
                let place = saved.iter().position(|(period, statistics, _)| {
                    *period == aggregator.period && (!must_match || *statistics == aggregator.statistics)
                });
                if let Some(place) = place {
                    *own = saved.remove(place).2;
                }
            }
        }
        for (period, statistics, mut tracks) in saved {
            for (key, track) in &mut tracks {
                for window in track.unsent() {
                    send(key, window, period, &statistics, emit);
                }
            }
        }
        self.count_bytes();
        Some(())
    }
}

pub fn nanoseconds(duration: Duration) -> i64 {
    duration.as_nanos().try_into().unwrap_or(i64::MAX)
}

fn growth(tracks: &Tracks, key: &[u8], index: i64, reading: &Reading) -> usize {
    match tracks.get(key) {
        Some(track) => track.growth(index, reading),
        None => TRACK_BYTES + key.len() + Track::default().growth(index, reading),
    }
}

fn end(window: &Window, period: Duration) -> i64 {
    window.index.saturating_add(1).saturating_mul(nanoseconds(period))
}

/// Emits the windows that have ended, with their delay, at this time.
fn close_before(time: i64, key: &[u8], track: &mut Track, aggregator: &Aggregator, emit: Emit<'_>) {
    let latest_end = time.saturating_sub(nanoseconds(aggregator.delay));
    for window in track.unsent().filter(|window| end(window, aggregator.period) <= latest_end) {
        send(key, window, aggregator.period, &aggregator.statistics, emit);
    }
}

/// Emits a window with the time of its end, as Telegraf does.
fn send(key: &[u8], window: &mut Window, period: Duration, statistics: &[Statistic], emit: Emit<'_>) {
    window.is_sent = true;
    let fields = window.results(statistics);
    if let Some(series) = read_series(&mut Reader(key))
        && !fields.is_empty()
    {
        emit(Reading { series, fields, time: end(window, period) });
    }
}
