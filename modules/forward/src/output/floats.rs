//! The integer fields that a database has as floats, such as one that was filled from untyped JSON.
//!
//! Each database words such a conflict differently, so a refused reading is simply tried again with floats. The fields with which
//! that has worked are kept in a file: InfluxDB would take an integer in its next shard, and the field would have two types.

use std::collections::BTreeSet;
use std::path::PathBuf;

use sampan_guest::mirrored;

use crate::binary::fingerprint;
use crate::reading::{Reading, Value};

/// Each takes about 20 bytes. Further fields cost a refused request for each of their readings.
const MAX_FIELDS: usize = 16_384;

pub struct Floats {
    /// The fingerprints of their databases, measurements and names.
    known: BTreeSet<u64>,
    /// Those of the reading that is being tried again.
    on_trial: Vec<u64>,
    path: PathBuf,
}

impl Floats {
    /// If the file is lost, the database teaches its content again.
    pub fn open(path: PathBuf) -> Self {
        let bytes = mirrored::read(&path).ok().flatten().unwrap_or_default();
        let known = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        Self { known, on_trial: Vec::new(), path }
    }

    /// Turns these fields of a reading into floats.
    pub fn apply(&self, database: &str, reading: &mut Reading) {
        if self.known.is_empty() && self.on_trial.is_empty() {
            return;
        }
        for (name, value) in reading.fields.iter_mut().filter(|(_, value)| is_integer(value)) {
            let key = key(database, &reading.series.measurement, name);
            if self.known.contains(&key) || self.on_trial.binary_search(&key).is_ok() {
                *value = Value::Float(value.number().unwrap_or_default());
            }
        }
    }

    /// Notes that a request with only this reading was refused with this text, and returns whether to try it again.
    pub fn refused(&mut self, database: &str, reading: &Reading, reason: &str) -> bool {
        if !self.on_trial.is_empty() {
            // A database may have some of the fields as integers. InfluxDB names one of those at a time, in JSON.
            let reason = reason.replace('\\', "");
            let named = reading.fields.iter().find(|(name, _)| reason.contains(&format!("field \"{name}\"")));
            let named = named.map(|(name, _)| key(database, &reading.series.measurement, name));
            let count = self.on_trial.len();
            self.on_trial.retain(|key| Some(*key) != named);
            return (1..count).contains(&self.on_trial.len());
        }
        let integers = reading.fields.iter().filter(|(_, value)| is_integer(value));
        let keys = integers.map(|(name, _)| key(database, &reading.series.measurement, name));
        self.on_trial = keys.filter(|key| !self.known.contains(key)).collect();
        self.on_trial.sort_unstable();
        !self.on_trial.is_empty()
    }

    /// Notes that the reading on trial has left without being stored.
    pub fn end_trial(&mut self) {
        self.on_trial.clear();
    }

    /// Notes that a request was stored, and returns whether it has taught something.
    pub fn stored(&mut self) -> bool {
        let learnt = std::mem::take(&mut self.on_trial);
        if learnt.is_empty() || self.known.len() >= MAX_FIELDS {
            return false;
        }
        self.known.extend(learnt);
        let bytes = Vec::from_iter(self.known.iter().flat_map(|key| key.to_le_bytes()));
        let created = self.path.parent().map_or(Ok(()), std::fs::create_dir_all);
        if let Err(error) = created.and_then(|()| mirrored::write(&self.path, &bytes)) {
            log::warn!("failed to save {}: {error}", self.path.display());
        }
        true
    }
}

fn is_integer(value: &Value) -> bool {
    matches!(value, Value::Integer(_) | Value::Unsigned(_))
}

fn key(database: &str, measurement: &str, field: &str) -> u64 {
    fingerprint(&[database.as_bytes(), measurement.as_bytes(), field.as_bytes()])
}
