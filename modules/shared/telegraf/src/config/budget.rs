//! The memory that loading a map may take. A guest that runs out of memory is killed, and the running map with it, so
//! the need is estimated beforehand.

use std::cell::Cell;

use super::section::Result;
use crate::{Image, Tags};

/// What the parser and the map take for the parts of a text, in bytes on a 32-bit machine.
pub const BYTE: usize = 4;
pub const TOKEN: usize = 32;
pub const VALUE: usize = 48;
pub const LIST: usize = 192;
pub const TABLE: usize = 768;
/// A tag's entry in a series, without its text.
const TAG: usize = 64;

pub struct Budget {
    image: Image,
    limit: u64,
    used: Cell<u64>,
}

impl Budget {
    pub fn new(image: Image, limit: u64) -> Self {
        Self { image, limit, used: Cell::new(0) }
    }

    pub fn spend(&self, bytes: usize) -> Result<()> {
        self.used.set(self.used.get().saturating_add(bytes as u64));
        if self.used.get() <= self.limit {
            return Ok(());
        }
        Err(format!(
            "the {} is too large to load in {} KiB: raise {} and the container's memory limit",
            self.image.document,
            self.limit >> 10,
            self.image.memory_variable()
        ))
    }

    /// Each series has its own copy of its tags, and so has each of its readings.
    pub fn spend_on_tags(&self, tags: &Tags) -> Result<()> {
        tags.iter().try_for_each(|(key, value)| self.spend(BYTE * (TAG + key.len() + value.len())))
    }
}
