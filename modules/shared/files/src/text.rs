//! Decodes text as editors save it. Pure.

use std::borrow::Cow;

/// The text of bytes in UTF-8 or, with a byte order mark, UTF-16, and whether U+FFFD stands for invalid bytes in it.
pub fn decode(bytes: &[u8]) -> (Cow<'_, str>, bool) {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (text, is_malformed)
}

/// The same without a copy, which only valid UTF-8 allows.
pub fn utf8(bytes: &[u8]) -> Option<&str> {
    match decode(bytes) {
        (Cow::Borrowed(text), false) => Some(text),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_bytes_cost_no_valid_ones() {
        for (bytes, text, is_malformed, is_utf8) in [
            (&b"\xef\xbb\xbf1\xc2\xb0"[..], "1°", false, true),
            (b"", "", false, true),
            (b"1\xe4\n2", "1\u{fffd}\n2", true, false),
            (b"\xff\xfe1\0\n\0\xb0\0", "1\n°", false, false),
            (b"\xfe\xff\x001\xd8\0\0\n", "1\u{fffd}\n", true, false),
        ] {
            assert_eq!(decode(bytes), (text.into(), is_malformed));
            assert_eq!(utf8(bytes), is_utf8.then_some(text));
        }
    }
}
