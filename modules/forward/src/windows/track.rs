//! The windows of one series. Pure.
//!
//! A window that was sent is kept for a while. A late reading then makes it due again, and the database replaces its
//! statistics with the complete ones. Once it is forgotten, a late reading is refused, since it would replace them with
//! incomplete ones.

use std::time::Duration;

use super::statistics::{Statistic, Summary};
use crate::binary::{Reader, Writer};
use crate::reading::{Reading, Value};

/// What a window and a field take in memory, without the field's name.
const WINDOW_BYTES: usize = 64;
const FIELD_BYTES: usize = 128;
const MAX_FORGOTTEN_RANGES: usize = 8;

#[derive(Debug, Default, PartialEq)]
pub struct Track {
    /// The one that got a reading last is the last.
    windows: Vec<Window>,
    /// The first and the last index of each run of forgotten windows, in rising order.
    forgotten: Vec<(i64, i64)>,
    /// When its last reading arrived.
    pub touched_at: Duration,
}

#[derive(Debug, PartialEq)]
pub struct Window {
    /// The number of periods between 1970 and its start.
    pub index: i64,
    pub is_sent: bool,
    fields: Vec<(String, Summary)>,
}

impl Track {
    /// Whether a reading can still be added to this window.
    pub fn takes(&self, index: i64) -> bool {
        self.windows.iter().any(|window| window.index == index)
            || !self.forgotten.iter().any(|(first, last)| (*first..=*last).contains(&index))
    }

    /// Whether a reading of this time or a later one was counted.
    pub fn has_reached(&self, time: i64) -> bool {
        let mut summaries = self.windows.iter().flat_map(|window| &window.fields);
        summaries.any(|(_, summary)| summary.last_time() >= time)
    }

    /// At most the bytes by which a reading makes the track grow.
    pub fn growth(&self, index: i64, reading: &Reading) -> usize {
        let window = self.windows.iter().find(|window| window.index == index);
        let mut bytes = if window.is_none() { WINDOW_BYTES } else { 0 };
        for (place, (name, _)) in numbers(reading).enumerate() {
            if window.is_none_or(|window| window.find(name, place).is_none()) {
                bytes += FIELD_BYTES + name.len();
            }
        }
        bytes
    }

    pub fn add(&mut self, index: i64, reading: &Reading) {
        let mut window = match self.windows.iter().position(|window| window.index == index) {
            Some(place) => self.windows.remove(place),
            None => Window { index, is_sent: false, fields: Vec::with_capacity(numbers(reading).count()) },
        };
        window.is_sent = false;
        for (place, (name, value)) in numbers(reading).enumerate() {
            match window.find(name, place).and_then(|place| window.fields.get_mut(place)) {
                Some((_, summary)) => summary.add(reading.time, value),
                None => window.fields.push((name.clone(), Summary::new(reading.time, value))),
            }
        }
        self.windows.push(window);
    }

    pub fn unsent(&mut self) -> impl Iterator<Item = &mut Window> {
        self.windows.iter_mut().filter(|window| !window.is_sent)
    }

    /// Forgets the window that has waited longest for a reading, if there are more than `kept`, and returns it.
    pub fn forget_surplus(&mut self, kept: usize) -> Option<Window> {
        if self.windows.len() <= kept {
            return None;
        }
        let window = self.windows.remove(0);
        self.mark_forgotten(window.index);
        Some(window)
    }

    /// Forgets the windows that were sent, and returns whether there are others.
    pub fn forget_sent(&mut self) -> bool {
        while let Some(place) = self.windows.iter().position(|window| window.is_sent) {
            let window = self.windows.remove(place);
            self.mark_forgotten(window.index);
        }
        !self.windows.is_empty()
    }

    fn mark_forgotten(&mut self, index: i64) {
        let place = self.forgotten.partition_point(|(first, _)| *first <= index);
        self.forgotten.insert(place, (index, index));
        // Runs that touch become one. If there are too many, so do the nearest, which keeps a reading with a wrong
        // clock from closing all windows up to its time.
        loop {
            let gaps = self.forgotten.array_windows().map(|[left, right]| right.0.saturating_sub(left.1));
            let Some((place, gap)) = gaps.enumerate().min_by_key(|(_, gap)| *gap) else { return };
            if gap > 1 && self.forgotten.len() <= MAX_FORGOTTEN_RANGES {
                return;
            }
            let (_, last) = self.forgotten.remove(place + 1);
            if let Some(run) = self.forgotten.get_mut(place) {
                run.1 = run.1.max(last);
            }
        }
    }

    pub fn bytes(&self) -> usize {
        self.windows.iter().map(Window::bytes).sum()
    }

    pub fn write(&self, writer: &mut Writer) {
        writer.count(self.windows.len());
        for window in &self.windows {
            writer.signed(window.index);
            writer.number(window.is_sent.into());
            writer.count(window.fields.len());
            for (name, summary) in &window.fields {
                writer.string(name);
                summary.write(writer);
            }
        }
        writer.count(self.forgotten.len());
        for (first, last) in &self.forgotten {
            writer.signed(*first);
            writer.signed(*last);
        }
    }

    pub fn read(reader: &mut Reader<'_>, now: Duration) -> Option<Self> {
        let windows = reader.list(|reader| {
            Some(Window {
                index: reader.signed()?,
                is_sent: reader.number()? != 0,
                fields: reader.list(|reader| Some((reader.string()?, Summary::read(reader)?)))?,
            })
        })?;
        let forgotten = reader.list(|reader| Some((reader.signed()?, reader.signed()?)))?;
        Some(Self { windows, forgotten, touched_at: now })
    }
}

impl Window {
    /// The place of a field. Readings mostly have the same fields in the same order, so `likely` is tried first.
    fn find(&self, name: &str, likely: usize) -> Option<usize> {
        if self.fields.get(likely).is_some_and(|(own, _)| own == name) {
            return Some(likely);
        }
        self.fields.iter().position(|(own, _)| own == name)
    }

    pub fn bytes(&self) -> usize {
        WINDOW_BYTES + self.fields.iter().map(|(name, _)| FIELD_BYTES + name.len()).sum::<usize>()
    }

    /// The fields of the reading that stands for the window.
    pub fn results(&self, statistics: &[Statistic]) -> Vec<(String, Value)> {
        let mut results = Vec::new();
        for (name, summary) in &self.fields {
            for statistic in statistics {
                if let Some(value) = summary.get(*statistic) {
                    results.push((format!("{name}_{}", statistic.name()), value));
                }
            }
        }
        results
    }
}

pub fn numbers(reading: &Reading) -> impl Iterator<Item = (&String, f64)> {
    reading.fields.iter().filter_map(|(name, value)| Some((name, value.number()?)))
}
