//! Masks secrets in text and JSON: values that were learned, and whatever has the form of a credential. No I/O.
//!
//! A value is kept as the hashes of its blocks of 16 bytes. That bounds the memory, and finds parts of a value, too.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, percent_encode};
use regex::bytes::{Regex, RegexBuilder};
use serde_json::{Map, Value};

/// What stands in the place of a secret.
pub(crate) const REDACTED: &str = "[redacted]";

const BLOCK: usize = 16;
/// Shorter secrets are not masked: they occur everywhere.
const MIN_SECRET: usize = 4;
/// The same for parts of secrets, and for values that may be harmless.
const MIN_PART: usize = 8;
/// Longer values are not searched for in other encodings than plain base64, nor split into words.
const MAX_ENCODED_BYTES: usize = 4096;
/// About 5 MB of memory.
const MAX_BLOCKS: usize = 450_000;
const MAX_NAMES: usize = 20_000;

/// The query of a URL. Events quote that of a probe, also after its pod is gone.
const QUERY: &str = r#"\?[\w.%~-]+=[^\s"]*"#;

/// The forms of credentials. The one group of each alternative is the secret.
const CREDENTIALS: [&str; 8] = [
    r"-----BEGIN [A-Z ]*PRIVATE KEY-----((?s:.*?))(?:-----END|\z)",
    r"(eyJ[\w-]{8,}\.[\w-]+\.[\w-]*)",
    r"(K10[0-9a-f]{8,}::[\w:.-]+)",
    r"://[^\s/:@]*:([^\s/]*)@",
    r"://([^\s/:@]+)@",
    r"(?i:authorization\W{1,4}\w+|bearer)[ \t]+([\w.~+/=-]{8,})",
    r#"(?i:password|passwd|passphrase|secret|token|(?:api|access|secret|private)[_-]?key|signature|[?&]sig|[?&]key)(?:="?|":[ \t]?")([^\s"&]+)"#,
    r#"(?i:(?:password|passwd|passphrase):|--[\w-]*(?:password|secret|token|-key))[ \t]+"?([^\s"-][^\s"]*)"#,
];

pub(crate) struct Masker {
    hasher: RandomState,
    blocks: HashSet<u64>,
    /// By a hash of a block's first four bytes: a bit for each length that such a block has.
    lengths: Vec<u32>,
    credentials: Regex,
    query: Regex,
    /// The hashes of objects' names.
    names: HashSet<u64>,
    is_overfull: bool,
}

fn slot(bytes: &[u8]) -> Option<usize> {
    Some((u32::from_le_bytes(*bytes.first_chunk()?).wrapping_mul(0x9e37_79b1) >> 16) as usize)
}

fn is_word(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"+/_-".contains(byte)
}

impl Masker {
    pub(crate) fn new() -> Result<Self, regex::Error> {
        Ok(Self {
            hasher: RandomState::new(),
            blocks: HashSet::new(),
            lengths: vec![0; 1 << 16],
            credentials: RegexBuilder::new(&CREDENTIALS.join("|")).unicode(false).build()?,
            query: RegexBuilder::new(QUERY).unicode(false).build()?,
            names: HashSet::new(),
            is_overfull: false,
        })
    }

    /// Whether some values did not fit.
    pub(crate) fn is_overfull(&self) -> bool {
        self.is_overfull
    }

    /// Learns a secret, and the words in it: it may be a file with settings.
    pub(crate) fn learn_secret(&mut self, value: &[u8]) {
        self.learn(value, MIN_SECRET);
        if value.len() <= MAX_ENCODED_BYTES {
            let words = value.split(|byte| byte.is_ascii_whitespace() || b"\"'=:,;@".contains(byte));
            words.for_each(|word| self.insert(word, MIN_PART));
        }
    }

    /// Learns the name of an object, such as a Service: a setting that only refers to it is no secret.
    pub(crate) fn learn_name(&mut self, name: &[u8]) {
        if self.names.len() < MAX_NAMES {
            self.names.insert(self.hasher.hash_one(name));
        }
    }

    /// Learns a value that is left out of the bundle, and may be harmless.
    pub(crate) fn learn_private(&mut self, value: &[u8]) {
        if !self.names.contains(&self.hasher.hash_one(value)) {
            self.learn(value, MIN_PART);
        }
    }

    /// Learns the credentials that a text has.
    pub(crate) fn learn_credentials(&mut self, text: &[u8]) {
        for found in self.credentials_in(text) {
            let secret = text.get(found).unwrap_or_default();
            self.insert(secret, MIN_SECRET);
            self.insert(&percent_decode(secret).collect::<Vec<u8>>(), MIN_SECRET);
        }
    }

    fn learn(&mut self, value: &[u8], min: usize) {
        let trimmed = value.trim_ascii();
        if trimmed.len() < min {
            return;
        }
        let min_line = if trimmed.contains(&b'\n') { MIN_PART } else { min };
        trimmed.split(|byte| *byte == b'\n').for_each(|line| self.insert(line.trim_ascii(), min_line));
        self.insert(STANDARD_NO_PAD.encode(value).as_bytes(), min);
        if value.len() > MAX_ENCODED_BYTES {
            return;
        }
        self.insert(trimmed, min);
        // In the base64 of a longer text, a value has one of three alignments.
        for skipped in 0..3 {
            let rest = trimmed.get(skipped..).unwrap_or_default();
            let groups = rest.get(..rest.len() / 3 * 3).unwrap_or_default();
            self.insert(STANDARD_NO_PAD.encode(groups).as_bytes(), MIN_PART);
        }
        if min_line == min && trimmed.len() <= MAX_ENCODED_BYTES / 16 {
            self.insert(percent_encode(trimmed, NON_ALPHANUMERIC).to_string().as_bytes(), min);
            let quoted = Value::from(String::from_utf8_lossy(trimmed).into_owned()).to_string();
            self.insert(quoted.trim_matches('"').as_bytes(), min);
        }
        self.learn_credentials(trimmed);
    }

    fn insert(&mut self, value: &[u8], min: usize) {
        if value.len() < min {
            return;
        }
        let (whole, _) = value.as_chunks::<BLOCK>();
        for block in whole.iter().map(|block| block.as_slice()).chain(value.rchunks(BLOCK).next()) {
            if self.blocks.len() >= MAX_BLOCKS {
                self.is_overfull = true;
                return;
            }
            if let Some(lengths) = slot(block).and_then(|slot| self.lengths.get_mut(slot)) {
                *lengths |= 1 << block.len();
                self.blocks.insert(self.hasher.hash_one(block));
            }
        }
    }

    fn credentials_in(&self, text: &[u8]) -> Vec<Range<usize>> {
        let found = self.credentials.captures_iter(text);
        found.filter_map(|groups| groups.iter().skip(1).flatten().next().map(|group| group.range())).collect()
    }

    /// The length of the longest learned block with which `rest` begins.
    fn block_at(&self, rest: &[u8]) -> Option<usize> {
        let lengths = *self.lengths.get(slot(rest)?).filter(|lengths| **lengths != 0)?;
        (MIN_SECRET..=BLOCK).rev().filter(|length| (lengths >> *length) & 1 == 1).find(|length| {
            rest.get(..*length).is_some_and(|block| self.blocks.contains(&self.hasher.hash_one(block)))
        })
    }

    pub(crate) fn mask(&self, text: &[u8]) -> String {
        let mut hidden = vec![false; text.len()];
        let blocks = (0..text.len()).filter_map(|at| Some(at..at + self.block_at(text.get(at..)?)?));
        let queries = self.query.find_iter(text).map(|query| query.start() + 1..query.end());
        for found in blocks.chain(self.credentials_in(text)).chain(queries) {
            // A whole block may be part of a longer value, whose other blocks are cut off or broken by a line's end.
            let margin = if found.len() == BLOCK { BLOCK } else { 0 };
            let before = text.get(..found.start).unwrap_or_default().iter().rev();
            let start = found.start - before.take(margin).take_while(|byte| is_word(byte)).count();
            let after = text.get(found.end..).unwrap_or_default().iter();
            let end = found.end + after.take(margin).take_while(|byte| is_word(byte)).count();
            hidden.get_mut(start..end).unwrap_or_default().fill(true);
        }
        let (mut masked, mut was_hidden) = (Vec::with_capacity(text.len()), false);
        for (byte, is_hidden) in text.iter().zip(hidden) {
            if !is_hidden {
                masked.push(*byte);
            } else if !was_hidden {
                masked.extend_from_slice(REDACTED.as_bytes());
            }
            was_hidden = is_hidden;
        }
        String::from_utf8_lossy(&masked).into_owned()
    }

    /// Masks strings, numbers and the names of members, and redacts strings under names such as `password`.
    pub(crate) fn mask_json(&self, value: Value) -> Value {
        match value {
            Value::String(text) => self.mask(text.as_bytes()).into(),
            Value::Number(number) => {
                let text = number.to_string();
                if self.mask(text.as_bytes()) == text { number.into() } else { REDACTED.into() }
            }
            Value::Array(items) => items.into_iter().map(|item| self.mask_json(item)).collect(),
            Value::Object(members) => {
                let mut masked = Map::new();
                for (name, member) in members {
                    let is_credential =
                        member.is_string() && self.credentials.is_match(format!("{name}=x").as_bytes());
                    let name = self.mask(name.as_bytes());
                    let (mut unique, mut number) = (name.clone(), 1);
                    while masked.contains_key(&unique) {
                        number += 1;
                        unique = format!("{name}~{number}");
                    }
                    masked
                        .insert(unique, if is_credential { REDACTED.into() } else { self.mask_json(member) });
                }
                masked.into()
            }
            Value::Null | Value::Bool(_) => value,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learned_values_and_credentials_are_masked() {
        let mut masker = Masker::new().unwrap();
        masker.learn_secret(b"s3cr\"t\n");
        masker.learn_secret(b"user=bob\npin=correct-horse-battery-staple\n");
        masker.learn_private(b"true");
        masker.learn_name(b"frontend");
        masker.learn_private(b"frontend");
        masker.learn_credentials(b"run --db-password hunter22");
        for (text, wanted) in [
            ("it is true", "it is true"),
            ("pod frontend-1", "pod frontend-1"),
            ("secret \"x\" not found", "secret \"x\" not found"),
            ("a s3cr\"t b", "a # b"),
            ("{\"a\":\"s3cr\\\"t\"}", "{\"a\":\"#\"}"),
            ("czNjciJ0Cg==", "#=="),
            ("only correct-horse-battery-staple.", "only #."),
            ("cut correct-horse-battery", "cut #"),
            ("got hunter22", "got #"),
            ("mqtt://me:p@ss@broker/x", "mqtt://me:#@broker/x"),
            ("GET /?a=1&api_key=abc&b=2", "GET /?#"),
            ("a=1&api_key=abc&b=2", "a=1&api_key=#&b=2"),
            ("Authorization: Basic YWxhZGRpbg==", "Authorization: Basic #"),
            ("eyJhbGciOiJSUzI1NiJ9.e30.c2ln x", "# x"),
            ("K100123abcd::agent:id.abc x", "# x"),
            ("-----BEGIN EC PRIVATE KEY-----\nabc\n-----END", "-----BEGIN EC PRIVATE KEY-----#-----END"),
        ] {
            assert_eq!(masker.mask(text.as_bytes()), wanted.replace('#', REDACTED));
        }
    }
}
