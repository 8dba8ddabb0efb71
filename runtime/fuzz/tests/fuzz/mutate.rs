//! Makes inputs from valid ones. The mutations follow the format's structure often enough to get past a parser's first checks.

use std::ops::Range;

use serde_json::{Value, json};

/// The longest input.
const MAX_INPUT: usize = 128 << 10;
/// How many valid inputs are kept for further mutation, and how long they may be.
const MAX_KEPT: usize = 256;
const MAX_KEPT_BYTES: usize = 8 << 10;

/// Numbers at the edges of types.
const NUMBERS: &str = "0 1 -1 2 31 60 63 64 127 128 255 256 1000 9999 65535 65536 1000000 2147483647 -2147483648 4294967295 \
    4294967296 253402300800 9223372036854775807 -9223372036854775808 18446744073709551615 1e308 1e-999 0.000000001 \
    170141183460469231731687303715884105727";
const INTEGERS: [u64; 10] =
    [0, 1, 0x7f, 0x80, 0xffff, 0xff_ffff, 0xfff_ffff, 0x7fff_ffff, i64::MAX as u64, u64::MAX];
/// Characters of several bytes, and those whose length changes with their case, break code that slices strings.
const CHARACTERS: &str = "é€😀İß\u{a0}\u{2028}\u{feff}\0\n\r\t \\\"'%$*/.,:-=~#&!?{}[]()";

/// The structure of a parser's inputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Json,
    /// A protobuf message after four bytes of magic.
    Protobuf,
    Binary,
    /// Binary, with fields at fixed offsets: most mutations keep the length.
    Blocks,
}

/// See the module's description.
pub(crate) struct Mutator {
    /// The state of SplitMix64, which gives the same numbers on every machine and in every version.
    state: u64,
    format: Format,
    seeds: Vec<Vec<u8>>,
    kept: Vec<Vec<u8>>,
}

impl Mutator {
    pub(crate) fn new(seed: u64, format: Format, seeds: &[Vec<u8>]) -> Self {
        Self { state: seed, format, seeds: seeds.to_vec(), kept: Vec::new() }
    }

    /// Keeps a valid input, so that mutations add up.
    pub(crate) fn keep(&mut self, input: Vec<u8>) {
        if input.len() <= MAX_KEPT_BYTES {
            if self.kept.len() == MAX_KEPT {
                let at = self.below(MAX_KEPT);
                self.kept.swap_remove(at);
            }
            self.kept.push(input);
        }
    }

    pub(crate) fn next_input(&mut self) -> Vec<u8> {
        let at = self.below(2 * self.kept.len());
        let mut input = self.kept.get(at).cloned().unwrap_or_else(|| self.seed());
        for _ in 0..self.pick(&[1, 1, 1, 2, 2, 4]) {
            match (self.format, self.below(8)) {
                (Format::Text, 1..) => self.text(&mut input),
                (Format::Json, 1..) => self.json(&mut input),
                (Format::Protobuf, 1..) if input.len() > 4 => {
                    let message = input.split_off(4);
                    input.extend(self.protobuf(message, 0));
                }
                (Format::Blocks, 1..) => self.overwrite(&mut input),
                _ => self.bytes(&mut input),
            }
            input.truncate(MAX_INPUT);
        }
        input
    }

    fn below(&mut self, end: usize) -> usize {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ (self.state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % end.max(1) as u64) as usize
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    fn seed(&mut self) -> Vec<u8> {
        let at = self.below(self.seeds.len());
        self.seeds[at].clone()
    }

    fn number(&mut self) -> &'static str {
        self.pick(&NUMBERS.split_whitespace().collect::<Vec<_>>())
    }

    fn range(&mut self, length: usize) -> Range<usize> {
        let (start, longest) = (self.below(length + 1), self.pick(&[2, 8, 32, 512]));
        start..length.min(start + self.below(longest + 1))
    }

    /// How often to repeat so many bytes: mostly a few times, and now and then enough to overflow a stack.
    fn times(&mut self, bytes: usize) -> usize {
        let most = self.pick(&[3, 3, 3, 3, 10, 10, 40, 40, 120, 300, 2000, 40_000]);
        (2 + self.below(most)).min(MAX_INPUT / 2 / bytes.max(1))
    }

    /// Changes bytes where they are, as in a length field.
    fn overwrite(&mut self, input: &mut [u8]) {
        // The padding of archives would take most mutations.
        let at = (0..4).map(|_| self.below(input.len())).find(|at| input.get(*at) != Some(&0));
        let at = at.unwrap_or_else(|| self.below(input.len()));
        let (integer, width) = (self.pick(&INTEGERS), self.pick(&[1, 2, 3, 4, 8]));
        let new = match self.below(7) {
            0 => vec![input.get(at).unwrap_or(&0) ^ (1 << self.below(8))],
            1 => vec![input.get(at).unwrap_or(&0).wrapping_add(self.pick(&[1, 255]))],
            2 => vec![self.below(256) as u8],
            3 => integer.to_le_bytes()[..width].to_vec(),
            4 => integer.to_be_bytes()[8 - width..].to_vec(),
            5 => vec![self.pick(b"0123457LKxg/."); width],
            _ => varint(integer),
        };
        input.iter_mut().skip(at).zip(new).for_each(|(old, new)| *old = new);
    }

    fn bytes(&mut self, input: &mut Vec<u8>) {
        let mut range = self.range(input.len());
        let new = match self.below(10) {
            0 => Vec::new(),
            1 => input[range.clone()].repeat(self.times(range.len())),
            2 => varint(self.pick(&INTEGERS)),
            3 => {
                let other = self.seed();
                other[self.range(other.len())].to_vec()
            }
            4 => {
                range.end = input.len();
                Vec::new()
            }
            _ => return self.overwrite(input),
        };
        input.splice(range, new);
    }

    /// A word, a sign, a string in quotes, or brackets with their content and the word before them.
    fn phrase(&mut self, text: &[u8]) -> Range<usize> {
        let is_word = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
        let at = self.below(text.len());
        let start = at - text[..at].iter().rev().take_while(is_word).count();
        let mut end = at + text[at..].iter().take_while(is_word).count();
        match text.get(end) {
            Some(b'(' | b'[' | b'{') if end == start || self.below(2) == 0 => {
                let mut depth = 0;
                let is_closed = |byte: &u8| {
                    depth += i32::from(b"([{".contains(byte)) - i32::from(b")]}".contains(byte));
                    depth == 0
                };
                end += text[end..].iter().position(is_closed).map_or(0, |last| last + 1);
            }
            Some(quote @ (b'\'' | b'"')) if end == start => {
                end += text[end + 1..].iter().position(|byte| byte == quote).map_or(1, |last| last + 2);
            }
            Some(_) if end == start => end += 1,
            _ => {}
        }
        start..end
    }

    fn text(&mut self, input: &mut Vec<u8>) {
        let mut range = self.phrase(input);
        let new = match self.below(10) {
            0 => Vec::new(),
            1 | 2 => {
                let digits: Vec<usize> = (0..input.len()).filter(|at| input[*at].is_ascii_digit()).collect();
                if !digits.is_empty() {
                    let at = self.pick(&digits);
                    let is_digit = |byte: &&u8| byte.is_ascii_digit();
                    let before = input[..at].iter().rev().take_while(is_digit).count();
                    range = at - before..at + input[at..].iter().take_while(is_digit).count();
                }
                self.number().into()
            }
            3 => {
                range.start += self.below(range.len() + 1);
                range.end = range.start;
                self.pick(&CHARACTERS.chars().collect::<Vec<_>>()).to_string().into()
            }
            4 => {
                // Chains, such as `a + a + a` and `.b.b.b`.
                range.end += self.phrase(&input[range.end..]).end;
                input[range.clone()].repeat(self.times(range.len()))
            }
            5 => {
                // Nesting: what surrounds a part of a phrase is repeated on both sides.
                range = if self.below(3) == 0 { 0..input.len() } else { range };
                let outer = &input[range.clone()];
                let inner = self.phrase(outer);
                let times = self.times(outer.len() - inner.len());
                [
                    &outer[..inner.start].repeat(times),
                    &outer[inner.clone()],
                    &outer[inner.end..].repeat(times),
                ]
                .concat()
            }
            _ => {
                let other = self.seed();
                other[self.phrase(&other)].to_vec()
            }
        };
        input.splice(range, new);
    }

    fn string(&mut self, text: &str) -> String {
        let mut bytes = text.as_bytes().to_vec();
        self.text(&mut bytes);
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn node<'a>(&mut self, root: &'a mut Value) -> &'a mut Value {
        let children =
            root.as_array().map(Vec::len).or(root.as_object().map(serde_json::Map::len)).unwrap_or(0);
        if children == 0 || self.below(6) == 0 {
            return root;
        }
        let at = self.below(children);
        match root {
            Value::Array(items) => self.node(&mut items[at]),
            Value::Object(members) => self.node(members.values_mut().nth(at).unwrap()),
            other => other,
        }
    }

    fn json(&mut self, input: &mut Vec<u8>) {
        let Ok(mut root) = serde_json::from_slice::<Value>(input) else { return self.text(input) };
        let mut other = serde_json::from_slice(&self.seed()).unwrap();
        let other = self.node(&mut other).take();
        let node = self.node(&mut root);
        match (self.below(8), &mut *node) {
            (0, _) => {
                *node = self.pick(&[json!(null), json!(true), json!(""), json!([]), json!({}), json!([null])])
            }
            (1, _) => *node = other,
            (2, _) => return self.text(input),
            (_, Value::String(text)) => *text = self.string(text),
            (_, Value::Array(items)) if !items.is_empty() => {
                let item = self.pick(items);
                items.extend(vec![item.clone(); self.times(item.to_string().len()).saturating_sub(1)]);
            }
            (kind, Value::Object(members)) if !members.is_empty() => {
                let key = self.pick(&members.keys().cloned().collect::<Vec<_>>());
                match (kind, other) {
                    (3, _) => drop(members.remove(&key)),
                    (4, _) => drop(members.insert(self.string(&key), members[&key].clone())),
                    (_, Value::Object(more)) => members.extend(more),
                    (_, other) => drop(members.insert(key, other)),
                }
            }
            _ => *node = serde_json::from_str(self.number()).unwrap_or_default(),
        }
        *input = serde_json::to_vec(&root).unwrap();
    }

    /// Changes one field, however deep, and keeps the lengths around it right.
    fn protobuf(&mut self, mut message: Vec<u8>, depth: usize) -> Vec<u8> {
        let Some(mut fields) =
            fields(&message).filter(|all| !all.is_empty() && depth < 20 && self.below(12) > 0)
        else {
            self.bytes(&mut message);
            return message;
        };
        let at = self.below(fields.len());
        let (tag, body) = fields[at].clone();
        match self.below(12) {
            0 => fields.extend(vec![(tag, body.clone()); self.times(body.len() + 2)]),
            1 => fields[at].0 = (self.below(40) as u64) << 3 | tag & 7,
            2 if tag & 7 == 2 => {
                // A recursive message, such as a schema, inside itself.
                for _ in 0..self.times(32) {
                    fields[at].1 = field(tag >> 3, &fields[at].1);
                }
            }
            _ if tag & 7 == 2 => fields[at].1 = self.protobuf(body, depth + 1),
            _ => fields[at].1 = varint(self.pick(&INTEGERS)),
        }
        let encode = |(tag, body): (u64, Vec<u8>)| match tag & 7 {
            2 => field(tag >> 3, &body),
            _ => [varint(tag), body].concat(),
        };
        fields.into_iter().flat_map(encode).collect()
    }
}

pub(crate) fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

/// A protobuf field with a length.
pub(crate) fn field(number: u64, body: &[u8]) -> Vec<u8> {
    [&varint(number << 3 | 2), &varint(body.len() as u64), body].concat()
}

/// The tags and values of a protobuf message that has only varints and fields with a length.
fn fields(mut rest: &[u8]) -> Option<Vec<(u64, Vec<u8>)>> {
    fn take_varint(rest: &mut &[u8]) -> Option<u64> {
        let bytes = rest.split_off(..=rest.iter().take(10).position(|byte| *byte < 0x80)?)?;
        Some(bytes.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
    }
    let mut all = Vec::new();
    while !rest.is_empty() {
        let (tag, number) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
        let body = match tag & 7 {
            0 => varint(number),
            2 => rest.split_off(..usize::try_from(number).ok()?)?.to_vec(),
            _ => return None,
        };
        all.push((tag, body));
    }
    Some(all)
}
