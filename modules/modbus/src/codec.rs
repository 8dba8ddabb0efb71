//! Conversion between a field's registers and its JSON value, with Telegraf's results. Pure.

use serde_json::{Number, Value};

/// How a value is stored in the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A coil or a discrete input.
    Flag,
    /// The bit of a register with this number.
    Bit(u8),
    /// The byte of a register that begins at the bit `shift`.
    Byte {
        shift: u8,
        signed: bool,
    },
    Integer {
        words: u16,
        signed: bool,
    },
    Float {
        words: u16,
    },
    Text {
        words: u16,
        location: Location,
    },
}

/// Which bytes of its registers a string uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    Both,
    Lower,
    Upper,
}

/// The differences from big-endian.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Order {
    pub swaps_bytes: bool,
    pub swaps_words: bool,
}

/// The type of the published value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// An integer for an integer, and a float's own precision for a float.
    Native,
    Signed,
    Unsigned,
    Float,
    Bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Codec {
    pub kind: Kind,
    pub order: Order,
    pub scale: f64,
    pub output: Output,
}

impl Kind {
    /// The number of addresses that a value takes.
    pub fn length(self) -> u16 {
        match self {
            Self::Flag | Self::Bit(_) | Self::Byte { .. } => 1,
            Self::Integer { words, .. } | Self::Float { words } | Self::Text { words, .. } => words,
        }
    }

    /// The smallest and the largest value of an integer.
    pub fn range(self) -> Option<(i128, i128)> {
        let (bits, signed) = match self {
            Self::Flag | Self::Bit(_) => (1, false),
            Self::Byte { signed, .. } => (8, signed),
            Self::Integer { words, signed } => (16 * words, signed),
            Self::Float { .. } | Self::Text { .. } => return None,
        };
        Some(if signed { (-(1 << (bits - 1)), (1 << (bits - 1)) - 1) } else { (0, (1 << bits) - 1) })
    }

    /// The position of its lowest bit in its register.
    pub fn shift(self) -> u8 {
        match self {
            Self::Bit(shift) | Self::Byte { shift, .. } => shift,
            _ => 0,
        }
    }
}

impl Codec {
    /// Converts between the device's order and big-endian, in either direction.
    pub fn reorder(&self, words: &[u16]) -> Vec<u16> {
        let swap = |word: &u16| if self.order.swaps_bytes { word.swap_bytes() } else { *word };
        let mut words: Vec<u16> = words.iter().map(swap).collect();
        if self.order.swaps_words && !matches!(self.kind, Kind::Text { .. }) {
            words.reverse();
        }
        words
    }

    /// The value of the field's registers, or why they hold none.
    pub fn decode(&self, words: &[u16]) -> Result<Value, String> {
        let words = self.reorder(words);
        let bits = words.iter().fold(0_u64, |bits, word| bits << 16 | u64::from(*word));
        match (self.kind, self.kind.range()) {
            (Kind::Text { location, .. }, _) => Ok(decode_text(&words, location).into()),
            (_, Some((min, max))) => {
                let raw = i128::from(bits >> self.kind.shift()) & (max - min);
                self.integer(if raw > max { raw - (max - min + 1) } else { raw })
            }
            (kind, None) => finite(match (kind.length(), self.output) {
                (1, Output::Native) => (from_half(bits as u16) as f32 * self.scale as f32).into(),
                (1, _) => from_half(bits as u16) * self.scale,
                (2, Output::Native) => ((f64::from(f32::from_bits(bits as u32)) * self.scale) as f32).into(),
                (2, _) => f64::from(f32::from_bits(bits as u32)) * self.scale,
                _ => f64::from_bits(bits) * self.scale,
            }),
        }
    }

    fn integer(&self, raw: i128) -> Result<Value, String> {
        let (scaled, divisor) = (raw as f64 * self.scale, (1.0 / self.scale).round());
        let whole = if self.scale == 1.0 { raw } else { scaled as i128 };
        let (signed, unsigned) =
            (i64::try_from(whole).map(Value::from), u64::try_from(whole).map(Value::from));
        let value = match self.output {
            // A division is exact to the last digit, where 2306 * 0.1 is 230.60000000000002.
            Output::Float if 1.0 / divisor == self.scale => return finite(raw as f64 / divisor),
            Output::Float => return finite(scaled),
            Output::Bool => Ok((raw != 0).into()),
            Output::Native => signed.or(unsigned),
            // Without a scale, Telegraf keeps the bits of a value whose sign does not fit.
            Output::Signed if self.scale == 1.0 => Ok((raw as i64).into()),
            Output::Unsigned if self.scale == 1.0 => Ok((raw as u64).into()),
            Output::Signed => signed,
            Output::Unsigned => unsigned,
        };
        value.map_err(|_| "the value is outside of the range of the output type".into())
    }

    /// The registers for a value, or why the field cannot hold it. For a part of a register, the other bits are zero.
    pub fn encode(&self, value: &Value) -> Result<Vec<u16>, String> {
        let bits = match (self.kind, value) {
            (Kind::Text { words, location }, Value::String(text)) => {
                return Ok(self.reorder(&encode_text(text, words, location)?));
            }
            (Kind::Text { .. }, _) => return Err("the value is not a string".into()),
            (Kind::Flag, Value::Bool(on)) => u64::from(*on),
            (_, Value::Number(number)) => self
                .bits(number)?
                .ok_or_else(|| format!("{number} is outside of the range of the field's type"))?,
            _ => return Err("the value is not a number".into()),
        };
        let words: Vec<u16> =
            (0..self.kind.length()).rev().map(|word| (bits >> (16 * word)) as u16).collect();
        Ok(self.reorder(&words))
    }

    /// `None` if the number is out of range.
    fn bits(&self, number: &Number) -> Result<Option<u64>, String> {
        let raw = number.as_f64().unwrap_or(f64::NAN) / self.scale;
        if !raw.is_finite() {
            return Ok(None);
        }
        let Some((min, max)) = self.kind.range() else {
            return Ok(match self.kind.length() {
                1 => to_half(raw).map(u64::from),
                2 => Some(raw as f32).filter(|raw| raw.is_finite()).map(|raw| raw.to_bits().into()),
                _ => Some(raw.to_bits()),
            });
        };
        let whole = match number.as_i128() {
            Some(exact) if self.scale == 1.0 => exact,
            _ if self.scale == 1.0 && raw.fract() != 0.0 => {
                return Err(format!("{number} is not an integer"));
            }
            _ => raw.round() as i128,
        };
        Ok((min..=max).contains(&whole).then(|| ((whole & (max - min)) as u64) << self.kind.shift()))
    }
}

fn finite(number: f64) -> Result<Value, String> {
    Number::from_f64(number).map(Value::Number).ok_or_else(|| format!("the value is {number}"))
}

fn decode_text(words: &[u16], location: Location) -> String {
    let bytes = words.iter().flat_map(|word| {
        let [upper, lower] = word.to_be_bytes();
        [(location != Location::Lower).then_some(upper), (location != Location::Upper).then_some(lower)]
    });
    String::from_utf8_lossy(&bytes.flatten().take_while(|byte| *byte != 0).collect::<Vec<_>>()).into_owned()
}

fn encode_text(text: &str, words: u16, location: Location) -> Result<Vec<u16>, String> {
    let capacity = usize::from(words) * if location == Location::Both { 2 } else { 1 };
    if text.len() > capacity || text.contains('\0') {
        return Err(format!("the field holds at most {capacity} bytes, none of them zero"));
    }
    let mut bytes = text.bytes();
    let mut next = || u16::from(bytes.next().unwrap_or(0));
    let word = |_| match location {
        Location::Both => next() << 8 | next(),
        Location::Lower => next(),
        Location::Upper => next() << 8,
    };
    Ok((0..words).map(word).collect())
}

/// The value of an IEEE 754 binary16.
fn from_half(bits: u16) -> f64 {
    let (exponent, fraction) = (i32::from(bits >> 10 & 0x1f), f64::from(bits & 0x3ff));
    let magnitude = match exponent {
        0 => fraction * 2_f64.powi(-24),
        31 if fraction == 0.0 => f64::INFINITY,
        31 => f64::NAN,
        _ => (1024.0 + fraction) * 2_f64.powi(exponent - 25),
    };
    if bits >> 15 == 1 { -magnitude } else { magnitude }
}

/// The nearest binary16, unless that is infinite.
fn to_half(number: f64) -> Option<u16> {
    let exponent = ((number.abs().to_bits() >> 52) as i32 - 1023).clamp(-14, 16);
    // A carry out of the fraction raises the exponent.
    let bits =
        f64::from((exponent + 14) << 10) + (number.abs() * 2_f64.powi(10 - exponent)).round_ties_even();
    (bits < f64::from(0x7c00)).then(|| bits as u16 | u16::from(number < 0.0) << 15)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn codec(kind: Kind, scale: f64, output: Output) -> Codec {
        Codec { kind, order: Order::default(), scale, output }
    }

    const INT16: Kind = Kind::Integer { words: 1, signed: true };
    const UINT64: Kind = Kind::Integer { words: 4, signed: false };
    const FLOAT32: Kind = Kind::Float { words: 2 };
    const TEXT: Kind = Kind::Text { words: 2, location: Location::Both };

    #[test]
    fn each_byte_order_gives_the_same_number() {
        for (swaps_bytes, swaps_words, words) in [
            (false, false, [0x0102, 0x0304]),
            (true, false, [0x0201, 0x0403]),
            (false, true, [0x0304, 0x0102]),
            (true, true, [0x0403, 0x0201]),
        ] {
            let order = Order { swaps_bytes, swaps_words };
            let codec =
                Codec { order, ..codec(Kind::Integer { words: 2, signed: true }, 1.0, Output::Signed) };
            assert_eq!(codec.decode(&words), Ok(json!(0x0102_0304)));
            assert_eq!(codec.encode(&json!(0x0102_0304)).unwrap(), words);
        }
    }

    #[test]
    fn registers_give_valid_json_or_an_error() {
        let byte = Kind::Byte { shift: 8, signed: true };
        for (codec, words, expected) in [
            (codec(UINT64, 1.0, Output::Native), &[0xffff; 4][..], Some("18446744073709551615")),
            (codec(UINT64, 1.0, Output::Signed), &[0xffff; 4], Some("-1")),
            (codec(UINT64, 2.0, Output::Unsigned), &[0xffff; 4], None),
            (codec(INT16, 0.1, Output::Native), &[0xffe7], Some("-2")),
            (codec(INT16, 0.5, Output::Float), &[0xffe7], Some("-12.5")),
            (codec(INT16, 0.1, Output::Float), &[2306], Some("230.6")),
            (codec(INT16, 0.3, Output::Float), &[10], Some("3.0")),
            (codec(INT16, 10.0, Output::Float), &[3], Some("30.0")),
            (codec(byte, 1.0, Output::Signed), &[0xfe01], Some("-2")),
            (codec(Kind::Bit(3), 1.0, Output::Native), &[0x0008], Some("1")),
            (codec(Kind::Flag, 1.0, Output::Bool), &[1], Some("true")),
            (codec(FLOAT32, 1.0, Output::Float), &[0x7fc0, 0], None),
            (codec(FLOAT32, 1.0, Output::Float), &[0xff80, 0], None),
            (codec(TEXT, 1.0, Output::Native), &[0x22ff, 0x0041], Some("\"\\\"\u{fffd}\"")),
        ] {
            assert_eq!(codec.decode(words).ok().map(|value| value.to_string()).as_deref(), expected);
        }
    }

    #[test]
    fn values_that_a_field_cannot_hold_are_refused() {
        for (kind, scale, value, expected) in [
            (INT16, 0.1, json!(-21.54), Some(vec![-215_i16 as u16])),
            (INT16, 0.1, json!(3276.8), None),
            (INT16, 1.0, json!(1.5), None),
            (INT16, 1.0, json!("1"), None),
            (INT16, 1.0, json!(true), None),
            (UINT64, 1.0, json!(u64::MAX - 1), Some(vec![0xffff, 0xffff, 0xffff, 0xfffe])),
            (UINT64, 1.0, json!(-1), None),
            (UINT64, 1.0, json!(1.9e19), None),
            (FLOAT32, 1.0, json!(1e39), None),
            (Kind::Float { words: 1 }, 1.0, json!(65520), None),
            (Kind::Flag, 1.0, json!(2), None),
            (TEXT, 1.0, json!("abc"), Some(vec![0x6162, 0x6300])),
            (TEXT, 1.0, json!("abcde"), None),
        ] {
            assert_eq!(codec(kind, scale, Output::Native).encode(&value).ok(), expected, "{value}");
        }
    }

    #[test]
    fn every_finite_half_precision_number_is_encoded_as_it_was_decoded() {
        assert_eq!(from_half(0xc248), -3.140625);
        for bits in (0..0x7c00).chain(0x8001..0xfc00) {
            assert_eq!(to_half(from_half(bits)), Some(bits));
        }
    }
}
