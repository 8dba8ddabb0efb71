//! The checksum of a text file: a last line with the bits of a CRC-32, as spaces and tabs.
//!
//! JSON allows white space after its value, so versions that know no checksum read such a file as before, and so do
//! other programs. A file without the line is taken as it is: an earlier version has written it, or the damage has hit
//! the line and not the content.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The line with a line feed before and after it.
const LINE_BYTES: usize = 34;

fn line(content: &[u8]) -> Vec<u8> {
    let checksum = crc32fast::hash(content);
    let mut line = vec![b'\n'];
    for bit in 0..u32::BITS {
        line.push(if (checksum >> bit) & 1 == 1 { b'\t' } else { b' ' });
    }
    line.push(b'\n');
    line
}

/// The content and the line, if the file has one.
fn split(file: &[u8]) -> Option<(&[u8], &[u8; LINE_BYTES])> {
    let (content, line) = file.split_last_chunk::<LINE_BYTES>()?;
    let [b'\n', bits @ .., b'\n'] = line else { return None };
    bits.iter().all(|bit| matches!(bit, b' ' | b'\t')).then_some((content, line))
}

/// The content followed by its checksum.
#[must_use]
pub fn with_checksum(content: &[u8]) -> Vec<u8> {
    [content, &line(content)].concat()
}

/// Whether a file has a checksum, right or wrong.
#[must_use]
pub fn has_checksum(file: &[u8]) -> bool {
    split(file).is_some()
}

/// The content of a file without its checksum.
pub fn verified(file: &[u8]) -> io::Result<&[u8]> {
    match split(file) {
        None => Ok(file),
        Some((content, stored)) if line(content) == stored => Ok(content),
        Some(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "it does not match its checksum")),
    }
}

/// A value as JSON with a checksum.
pub fn to_json(value: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok(with_checksum(&serde_json::to_vec(value)?))
}

/// The value in a JSON file, whose checksum must be right if it has one.
pub fn from_json<T: DeserializeOwned>(file: &[u8]) -> io::Result<T> {
    Ok(serde_json::from_slice(verified(file)?)?)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn no_flipped_bit_and_no_truncation_gives_another_value() {
        let value = json!({"port": 6443, "name": "gate"});
        let file = to_json(&value).unwrap();
        for bit in 0..file.len() * 8 {
            let mut damaged = file.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(from_json::<Value>(&damaged).ok().is_none_or(|read| read == value), "bit {bit}");
        }
        for length in 0..file.len() {
            assert!(
                from_json::<Value>(&file[..length]).ok().is_none_or(|read| read == value),
                "{length} bytes"
            );
        }
    }

    #[test]
    fn earlier_and_later_versions_read_each_others_files() {
        let value = json!([1, 2]);
        assert_eq!(serde_json::from_slice::<Value>(&to_json(&value).unwrap()).unwrap(), value);
        assert_eq!(from_json::<Value>(b"[1,2]").unwrap(), value);
    }
}
