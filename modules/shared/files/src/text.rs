//! Decodes text as editors save it. Pure.

use std::borrow::Cow;

/// The text of a file in UTF-8 or, with a byte order mark, UTF-16, with `None` in place of invalid bytes.
///
/// A piece ends only with a line or before invalid bytes. The file is not copied as a whole.
pub fn pieces(bytes: &[u8]) -> Box<dyn Iterator<Item = Option<Cow<'_, str>>> + '_> {
    match bytes {
        [0xff, 0xfe, rest @ ..] => Box::new(utf16(rest, u16::from_le_bytes)),
        [0xfe, 0xff, rest @ ..] => Box::new(utf16(rest, u16::from_be_bytes)),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => Box::new(rest.utf8_chunks().flat_map(|chunk| {
            let invalid = (!chunk.invalid().is_empty()).then_some(None);
            [Some(chunk.valid().into())].into_iter().chain(invalid)
        })),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> impl Iterator<Item = Option<Cow<'_, str>>> {
    let (pairs, odd) = bytes.as_chunks();
    // A tool that knows no UTF-16 may have appended a line break. Any other odd byte is half a character.
    let cut = (!odd.trim_ascii().is_empty()).then_some(None);
    let mut characters =
        char::decode_utf16(pairs.iter().copied().map(unit)).map(Result::ok).chain(cut).peekable();
    std::iter::from_fn(move || {
        let Some(first) = characters.next()? else { return Some(None) };
        let mut line = String::from(first);
        while !line.ends_with('\n')
            && let Some(character) = characters.next_if(Option::is_some)
        {
            line.extend(character);
        }
        Some(Some(line.into()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_bytes_cost_no_valid_ones() {
        for (bytes, expected) in [
            (&b"\xef\xbb\xbf1\xc2\xb0"[..], "1°"),
            (b"1\xe4\n2", "1|?|\n2"),
            (b"\xff\xfe1\0\n\0\xb0\0\n", "1\n|°"),
            (b"\xfe\xff\x001\xd8\0\0\n", "1|?|\n"),
            (b"\xff\xfe1\x002", "1|?"),
        ] {
            let pieces: Vec<_> = pieces(bytes).map(|piece| piece.unwrap_or("?".into())).collect();
            assert_eq!(pieces.join("|"), expected);
        }
    }
}
