//! SunSpec's scale factors: a register with the power of ten by which another field's value is multiplied.

use std::ops::{Range, RangeInclusive};

use crate::codec::{Codec, Kind};

/// The exponents that SunSpec allows.
pub const EXPONENTS: RangeInclusive<i16> = -10..=10;

/// The addresses that one request must read for a field and its scale factor.
pub fn span(own: Range<usize>, factor: u16) -> Range<usize> {
    own.start.min(factor.into())..own.end.max(usize::from(factor) + 1)
}

/// The codec of a field while its scale factor's register has this content.
pub fn apply(codec: Codec, register: u16) -> Result<Codec, String> {
    let exponent = if codec.order.swaps_bytes { register.swap_bytes() } else { register }.cast_signed();
    if exponent == i16::MIN {
        return Err("the device marks its scale factor as not implemented".into());
    }
    if !EXPONENTS.contains(&exponent) {
        // The number is left out, because it may change with each poll.
        return Err("its scale factor is not between -10 and 10".into());
    }
    let power = 10_f64.powi(exponent.abs().into());
    // The codec finds the nearest float for a scale that is the reciprocal of an integer, so that form is kept.
    let divisor = (1.0 / codec.scale).round();
    let (numerator, denominator) =
        if 1.0 / divisor == codec.scale { (1.0, divisor) } else { (codec.scale, 1.0) };
    let scale =
        if exponent < 0 { numerator / (denominator * power) } else { numerator * power / denominator };
    Ok(Codec { scale, ..codec })
}

/// Whether a field's registers hold SunSpec's "not implemented": the lowest signed or the highest unsigned integer.
pub fn is_not_implemented(codec: Codec, words: &[u16]) -> bool {
    let words = codec.reorder(words);
    match (codec.kind, words.as_slice()) {
        (Kind::Integer { signed: true, .. }, [0x8000, rest @ ..]) => rest.iter().all(|word| *word == 0),
        (Kind::Integer { signed: false, .. }, all) => all.iter().all(|word| *word == u16::MAX),
        _ => false,
    }
}
