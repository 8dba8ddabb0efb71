//! Reads text files of all editors: UTF-8, or UTF-16 with a byte-order mark, with the line ends of any system.

use std::borrow::Cow;
use std::io;
use std::path::Path;

use encoding_rs::UTF_8;

use crate::bounded::{SMALL_FILE, read_file, read_small};

/// Why bytes are not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is neither UTF-8 nor UTF-16 with a byte order mark")]
pub struct EncodingError {
    /// The line of the first invalid byte, from 1.
    line: usize,
}

/// The text of a file of at most [`SMALL_FILE`] bytes that a user has written. Text in another encoding is `InvalidData`.
pub fn read(file: &Path) -> io::Result<String> {
    read_up_to(file, SMALL_FILE)
}

/// Like [`read`], for a file of at most `limit` bytes.
pub fn read_up_to(file: &Path, limit: u64) -> io::Result<String> {
    decode(&read_file(file, limit)?).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
}

/// The certificates or keys in a user's PEM file, as ASCII. Comments between them may be in any encoding.
pub fn read_pem(file: &Path) -> io::Result<Vec<u8>> {
    Ok(lossy(&read_small(file)?).into_owned().into_bytes())
}

/// Decodes a text, with U+FFFD for invalid bytes.
pub fn lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Decodes a text, with `\n` at the end of lines.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        return Err(EncodingError { line: valid.matches('\n').count() + 1 });
    }
    // UTF-16 without its mark may be valid UTF-8, and would give a passphrase other bytes than were typed.
    if text.bytes().take(2).any(|byte| byte == 0) {
        return Err(EncodingError { line: 1 });
    }
    Ok(if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text.into_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_all_editors_are_read() {
        let text = "kind: Päckchen\n# ⛵🚣\n";
        let with = |mark: &[u8], bytes: Vec<u8>| [mark, &bytes].concat();
        let units = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<_>>();
        for (what, bytes) in [
            ("plain", text.as_bytes().to_vec()),
            ("marked", with(&[0xef, 0xbb, 0xbf], text.as_bytes().to_vec())),
            ("Windows", text.replace('\n', "\r\n").into_bytes()),
            ("old Macs", text.replace('\n', "\r").into_bytes()),
            ("UTF-16 LE", with(&[0xff, 0xfe], units(u16::to_le_bytes))),
            ("UTF-16 BE", with(&[0xfe, 0xff], units(u16::to_be_bytes))),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{what}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
        assert_eq!(decode(b"a\nb\xe4\n"), Err(EncodingError { line: 2 }));
        assert_eq!(decode(b"a\0b\0"), Err(EncodingError { line: 1 }));
        assert!(decode(&[0xff, 0xfe, 0x41]).is_err() && decode(&[0xff, 0xfe, 0x00, 0xd8]).is_err());
    }

    #[test]
    fn pem_files_may_be_utf16_or_have_comments_in_latin1() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (saved, read) in
            [(&b"\xff\xfe-\0A\0"[..], &b"-A"[..]), (b"# \xe4\n-A", "# \u{fffd}\n-A".as_bytes())]
        {
            std::fs::write(file.path(), saved).unwrap();
            assert_eq!(read_pem(file.path()).unwrap(), read);
        }
    }
}
