//! A device's requests, as they are split around the addresses that it ignores, and joined again.
//!
//! A timeout ends a poll, so the search for such an address takes several polls, and each try to join may cost one.

use std::time::Duration;

use crate::map::{Block, Device};

/// The longest pause before a field that the device ignores is tried again.
const LONGEST_REST: Duration = Duration::from_secs(60);
/// The polls after the first failure to join. The pause grows fourfold with each further one.
const FIRST_JOIN_PAUSE: u32 = 8;
const LONGEST_JOIN_PAUSE: Duration = Duration::from_secs(3600);

pub struct Requests {
    all: Vec<Planned>,
    join_at: Duration,
    join_pause: Duration,
}

pub struct Planned {
    pub block: Block,
    /// An index into the device's blocks.
    origin: usize,
    /// How often in a row it got no response, although the request before it did.
    timeouts: u32,
    /// Until when it is not sent, and why.
    pub rest: Option<(Duration, String)>,
    /// The requests that it has joined, until it has had a response.
    parts: Vec<Planned>,
}

impl Planned {
    fn new(block: Block, origin: usize, timeouts: u32) -> Self {
        Self { block, origin, timeouts, rest: None, parts: Vec::new() }
    }

    fn joining(block: Block, origin: usize, parts: Vec<Self>) -> Self {
        Self { parts, ..Self::new(block, origin, 1) }
    }

    fn has_responded(&self) -> bool {
        self.timeouts == 0
    }
}

impl Requests {
    pub fn new(device: &Device) -> Self {
        let all =
            device.blocks.iter().enumerate().map(|(origin, block)| Planned::new(block.clone(), origin, 0));
        Self { all: all.collect(), join_at: Duration::ZERO, join_pause: Duration::ZERO }
    }

    pub fn get(&self, index: usize) -> Option<&Planned> {
        self.all.get(index)
    }

    /// Joins what may be joined, and puts the requests into the order of a new poll.
    pub fn begin_poll(&mut self, device: &Device, now: Duration) {
        let is_split =
            self.all.iter().any(|request| device.blocks.get(request.origin) != Some(&request.block));
        if is_split && now >= self.join_at {
            let mut all = std::mem::take(&mut self.all);
            for (origin, whole) in device.blocks.iter().enumerate() {
                let parts = all.extract_if(.., |request| request.origin == origin).collect();
                self.all.extend(join(device, whole, origin, parts));
            }
        }
        // A timeout ends a poll, so the requests that cause one come last.
        self.all.sort_by_key(|request| request.timeouts);
    }

    /// All that was sent for this request has had a response.
    pub fn responded(&mut self, index: usize) {
        let Some(request) = self.all.get_mut(index) else { return };
        if !request.parts.is_empty() {
            self.join_pause = Duration::ZERO;
        }
        request.timeouts = 0;
        request.rest = None;
        request.parts.clear();
    }

    pub fn timed_out(&mut self, index: usize, device: &Device, why: &str, now: Duration) {
        let Some(request) = self.all.get_mut(index) else { return };
        if !request.parts.is_empty() {
            let parts = std::mem::take(&mut request.parts);
            self.all.splice(index..=index, parts);
            let shortest = device.options.interval * FIRST_JOIN_PAUSE;
            self.join_pause = (self.join_pause * 4).min(LONGEST_JOIN_PAUSE).max(shortest);
            self.join_at = now + self.join_pause;
            return;
        }
        request.timeouts = request.timeouts.saturating_add(1);
        if request.timeouts < 2 {
            return;
        }
        let halves = request.block.halves(&device.fields);
        if halves == std::slice::from_ref(&request.block) {
            let pause = LONGEST_REST.min(device.options.timeout * (1 << request.timeouts.min(16)));
            request.rest = Some((now + pause, why.to_owned()));
        } else {
            let origin = request.origin;
            self.all.splice(index..=index, halves.into_iter().map(|half| Planned::new(half, origin, 1)));
        }
    }
}

/// The requests that are to be tried in place of the parts of one of the map's.
fn join(device: &Device, whole: &Block, origin: usize, mut parts: Vec<Planned>) -> Vec<Planned> {
    if parts.iter().all(|part| part.block == *whole) {
        return parts;
    }
    // Some devices respond only to the exact request of their manual, and so to none of its parts.
    if parts.iter().all(Planned::has_responded) || parts.iter().all(|part| part.rest.is_some()) {
        return vec![Planned::joining(whole.clone(), origin, parts)];
    }
    parts.sort_by_key(|part| whole.fields.iter().position(|field| part.block.fields.contains(field)));
    let mut joined = Vec::new();
    while !parts.is_empty() {
        let length = parts.iter().take_while(|part| part.has_responded()).count().max(1);
        let run: Vec<_> = parts.drain(..length).collect();
        let fields: Vec<_> = run.iter().flat_map(|part| &part.block.fields).copied().collect();
        match Block::covering(&fields, &device.fields) {
            Some(block) if length > 1 => joined.push(Planned::joining(block, origin, run)),
            _ => joined.extend(run),
        }
    }
    joined
}
