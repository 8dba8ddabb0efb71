//! Decodes the words of errands, and quotes their results.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::PathBuf;
use std::str::FromStr;

/// The bytes that a word stands for.
pub fn bytes(word: &str) -> Vec<u8> {
    if word == "\"\"" {
        return Vec::new();
    }
    let mut parts = word.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        match part.split_at_checked(2).map(|(digits, rest)| (u8::from_str_radix(digits, 16), rest)) {
            Some((Ok(byte), rest)) => bytes.extend([byte].iter().chain(rest.as_bytes())),
            // Without two hexadecimal digits, the sign stands for itself.
            _ => bytes.extend(format!("%{part}").bytes()),
        }
    }
    bytes
}

/// The path that a word stands for, which need not be UTF-8.
#[allow(unsafe_code, reason = "the safe conversion is unstable for WASI 0.2")]
pub fn path(word: &str) -> PathBuf {
    // SAFETY: on Unix and on WASI, any bytes are a valid `OsString`.
    unsafe { OsString::from_encoded_bytes_unchecked(bytes(word)) }.into()
}

pub fn number<T: FromStr>(word: &str) -> io::Result<T> {
    word.parse().map_err(|_| invalid(word))
}

/// The error for a mistake in an errand.
pub fn invalid(text: &str) -> io::Error {
    io::Error::other(format!("invalid errand: {text}"))
}

pub fn quote(text: impl AsRef<OsStr>) -> String {
    quote_bytes(text.as_ref().as_encoded_bytes())
}

pub fn quote_bytes(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}
