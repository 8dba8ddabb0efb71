//! One request within one poll. If the device refuses it, it is read in parts that are as large as possible.
//!
//! The whole request comes first in every poll, so that no exception has an effect beyond the poll that has met it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use sampan_guest::modbus::Error;
use serde_json::Value;

use crate::map::{Block, Device};

const ILLEGAL_FUNCTION: u8 = 1;
pub const DEVICE_FAILURE: u8 = 4;
pub const BUSY: u8 = 6;

/// What a poll has learned so far.
#[derive(Default)]
pub struct Results {
    /// By field.
    pub fields: BTreeMap<usize, Result<Value, String>>,
    /// By field: the number of the response that has given its result.
    sources: BTreeMap<usize, usize>,
    responses: usize,
}

pub struct Attempt {
    whole: Block,
    stage: Stage,
    /// The requests of this stage that have no response yet.
    queue: VecDeque<Block>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Whole,
    /// The fields that were refused before are asked for alone, and the runs between them together. A run that is refused
    /// is halved.
    Parts,
    /// Each run that has come from several responses is asked for once more, since the exception may have passed.
    Join,
}

impl Results {
    /// Gives this error to those of the fields that have no result.
    pub fn fail(&mut self, fields: impl IntoIterator<Item = usize>, why: &str) {
        for field in fields {
            self.fields.entry(field).or_insert_with(|| Err(why.to_owned()));
        }
    }

    /// Whether these fields have come from several responses.
    pub fn is_split(&self, fields: &[usize]) -> bool {
        let mut sources = fields.iter().filter_map(|field| self.sources.get(field));
        let first = sources.next();
        sources.any(|source| Some(source) != first)
    }

    /// Whether a response has had this field's registers.
    pub fn was_read(&self, field: usize) -> bool {
        self.sources.contains_key(&field)
    }

    fn add(&mut self, device: &Device, block: &Block, words: &[u16]) {
        self.responses += 1;
        for field in &block.fields {
            self.fields.insert(*field, block.decode(&device.fields, *field, words));
            self.sources.insert(*field, self.responses);
        }
    }
}

impl Attempt {
    pub fn new(whole: Block) -> Self {
        Self { queue: [whole.clone()].into(), whole, stage: Stage::Whole }
    }

    /// The request to send; `None` once all fields have their results.
    pub fn request(&self) -> Option<&Block> {
        self.queue.front()
    }

    /// Takes the response to that request. `refused` has the fields that the device has refused alone; it outlasts the poll.
    pub fn responded(
        &mut self,
        response: Result<&[u16], u8>,
        device: &Device,
        refused: &mut BTreeSet<usize>,
        results: &mut Results,
    ) {
        let Some(block) = self.queue.pop_front() else { return };
        match response {
            Ok(words) => {
                results.add(device, &block, words);
                refused.retain(|field| !block.fields.contains(field));
            }
            // The values of the parts remain.
            Err(_) if self.stage == Stage::Join => {}
            Err(code @ (ILLEGAL_FUNCTION | BUSY)) => {
                results.fail(block.fields, &Error::Exception(code).to_string())
            }
            // Devices report a bad address with several codes.
            Err(code) => {
                let was_refused = block.fields.iter().any(|field| refused.contains(field));
                let parts = if self.stage == Stage::Whole && was_refused {
                    self.runs(device, refused)
                } else {
                    block.halves(&device.fields)
                };
                if parts == std::slice::from_ref(&block) {
                    refused.extend(&block.fields);
                    results.fail(block.fields, &Error::Exception(code).to_string());
                } else {
                    self.stage = Stage::Parts;
                    self.queue = parts.into_iter().chain(self.queue.drain(..)).collect();
                }
            }
        }
        if self.queue.is_empty() && self.stage == Stage::Parts {
            self.stage = Stage::Join;
            self.queue =
                self.runs(device, refused).into_iter().filter(|run| results.is_split(&run.fields)).collect();
        }
    }

    /// The requests for each refused field, and for the fields between them.
    fn runs(&self, device: &Device, refused: &BTreeSet<usize>) -> Vec<Block> {
        let runs = self.whole.fields.chunk_by(|a, b| !refused.contains(a) && !refused.contains(b));
        runs.filter_map(|run| Block::covering(run, &device.fields)).collect()
    }
}
