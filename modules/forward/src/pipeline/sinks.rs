//! All outputs together, and the rules for the memory and the disk that their backlogs take.

use std::time::Duration;

use crate::exporter::Exporter;
use crate::output::Output;
use crate::reading::Reading;

/// No further message is taken while the backlogs in memory have this size.
const MAX_MEMORY_BYTES: usize = 1 << 20;

pub struct Sinks {
    pub outputs: Vec<Output>,
    pub exporters: Vec<Exporter>,
}

impl Sinks {
    pub fn add(&mut self, reading: &Reading, sequence: u64, now: Duration) {
        for output in &mut self.outputs {
            if let Some(reading) = reading.filtered(&output.config.filter) {
                output.add(&reading, sequence, now);
            }
        }
        for exporter in &mut self.exporters {
            exporter.add(reading, now);
        }
    }

    /// Records that the servers may already have the readings of this message, which are added next.
    pub fn mark_duplicate(&mut self, sequence: u64) {
        for output in &mut self.outputs {
            output.duplicate = Some(sequence);
        }
    }

    /// The oldest message of which an output has a reading only in memory.
    pub fn first_unsafe(&self) -> Option<u64> {
        self.outputs.iter().filter_map(|output| output.backlog.first_unsafe()).min()
    }

    pub fn is_full(&self) -> bool {
        self.outputs.iter().map(|output| output.backlog.memory_bytes()).sum::<usize>() >= MAX_MEMORY_BYTES
    }

    /// Whether an output that works has readings in memory.
    pub fn is_draining(&self) -> bool {
        self.outputs.iter().any(|output| !output.is_failing() && output.backlog.memory_count() > 0)
    }

    /// Whether an output fails, and holds messages back.
    pub fn is_blocked(&self) -> bool {
        self.outputs.iter().any(|output| output.is_failing() && output.backlog.memory_count() > 0)
    }

    /// Whether an output works, and has delivered messages that another holds back.
    pub fn is_any_ahead(&self) -> bool {
        let first = self.first_unsafe();
        let is_ahead = |output: &Output| !output.is_behind() && output.backlog.first_unsafe() != first;
        !self.exporters.is_empty() || self.outputs.iter().any(is_ahead)
    }

    /// Moves the backlogs of the outputs that are behind to the disk.
    pub fn spill_behind(&mut self, now: Duration) {
        for output in self.outputs.iter_mut().filter(|output| output.is_behind()) {
            output.spill(now);
        }
    }
}
