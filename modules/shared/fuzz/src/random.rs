//! Seeded choices: numbers, mutations of an input, and the cuts of a stream. Pure.

/// Lengths at their limits, and the separators of text formats.
const TOKENS: [&[u8]; 16] = [
    b"\0",
    b"\x7e",
    b"\x80",
    b"\xff",
    b"\xff\xff\xff\x7f",
    b"\xff\xff\xff\xff",
    b"\r\n",
    b"\n",
    b" ",
    b",",
    b"=",
    b"\"",
    b"\\",
    b"-1",
    b"18446744073709551615",
    b"ffffffffffffffff",
];
/// The most bytes of a repetition. It exceeds the limit of a head in HTTP.
const MAX_RUN_BYTES: usize = 24 << 10;

pub struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// A number below `end`, or else 0, by SplitMix64.
    pub fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) as usize % end.max(1)
    }

    /// A part of at most `most` bytes.
    pub fn part<'a>(&mut self, bytes: &'a [u8], most: usize) -> &'a [u8] {
        let rest = bytes.get(self.below(bytes.len())..).unwrap_or_default();
        rest.get(..=self.below(most)).unwrap_or(rest)
    }

    /// The bytes in pieces, as they may arrive from a socket.
    pub fn cut<'a>(&mut self, mut bytes: &'a [u8]) -> Vec<&'a [u8]> {
        let most = 1 + bytes.len() / (1 + self.below(64));
        let mut pieces = Vec::new();
        while !bytes.is_empty() {
            let length = bytes.len().min(1 + self.below(most));
            pieces.extend(bytes.split_off(..length));
        }
        pieces
    }

    /// One of the seeds after a few changes.
    pub fn mutate(&mut self, seeds: &[&[u8]]) -> Vec<u8> {
        let mut bytes = self.pick(seeds).to_vec();
        for _ in 0..=self.below(3) {
            let start = self.below(bytes.len() + 1);
            let other = self.pick(seeds);
            let inserted = match self.below(16) {
                0..4 => Vec::from_iter(bytes.get(start).map(|byte| byte ^ 1 << self.below(8))),
                4..6 => vec![self.below(256) as u8],
                6..10 => self.pick(&TOKENS).to_vec(),
                10..13 => self.part(other, 64).to_vec(),
                13 => {
                    let unit = bytes.get(start..=start + self.below(2)).unwrap_or(b"a");
                    unit.repeat(self.below(MAX_RUN_BYTES) / unit.len())
                }
                _ => Vec::new(),
            };
            let removed = match self.below(8) {
                0..4 => inserted.len().min(8),
                4..7 => 0,
                _ => self.below(bytes.len()),
            };
            bytes.splice(start..bytes.len().min(start + removed), inserted);
        }
        bytes
    }

    fn pick<'a>(&mut self, all: &[&'a [u8]]) -> &'a [u8] {
        all.get(self.below(all.len())).copied().unwrap_or_default()
    }
}
