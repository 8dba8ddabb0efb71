//! Normalises request paths as nginx does, so that a rule holds however a path is spelt. Pure.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};

/// The ASCII characters that cannot stand in a URL's path as they are.
const ESCAPED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// A path without percent-encoding, repeated slashes and dot segments.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Normalized {
    bytes: Vec<u8>,
    /// Whether the original has a segment `.` or `..`, which backends resolve in different ways.
    pub(super) had_dot_segments: bool,
}

impl Normalized {
    /// `None` if the path has an invalid escape or a NUL, or leads above the root.
    pub(super) fn of(path: &str) -> Option<Self> {
        let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
        let decoded: Vec<u8> = percent_decode_str(path).collect();
        if decoded.contains(&0) || !path.split('%').skip(1).all(is_escape) {
            return None;
        }
        let (mut bytes, mut had_dot_segments, mut is_directory) = (Vec::new(), false, false);
        for segment in decoded.split(|byte| *byte == b'/') {
            is_directory = matches!(segment, b"" | b"." | b"..");
            had_dot_segments |= matches!(segment, b"." | b"..");
            if segment == b".." {
                bytes.truncate(bytes.iter().rposition(|byte| *byte == b'/')?);
            } else if !is_directory {
                bytes.push(b'/');
                bytes.extend_from_slice(segment);
            }
        }
        bytes.extend(is_directory.then_some(b'/'));
        Some(Self { bytes, had_dot_segments })
    }

    /// The path that rules are matched with.
    pub(super) fn decoded(&self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }

    /// The path for a URL.
    pub(super) fn encoded(&self) -> String {
        encode(&self.bytes)
    }
}

/// Percent-encodes a decoded path.
pub(super) fn encode(path: &[u8]) -> String {
    percent_encode(path, ESCAPED).to_string()
}

/// Whether normalising cannot change a path.
pub(super) fn is_normal(path: &str) -> bool {
    !(path.contains('%') || path.contains("//") || path.contains("/."))
}

/// A rule's path in the form in which requests are matched with it.
pub(super) fn of_rule(path: &str) -> String {
    Normalized::of(path).map_or_else(|| path.to_owned(), |path| path.decoded())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_decoded_once_and_resolved() {
        for (path, decoded, encoded, had_dot_segments) in [
            ("/", "/", "/", false),
            ("//admin//x/", "/admin/x/", "/admin/x/", false),
            ("/%61dmin%2fx", "/admin/x", "/admin/x", false),
            ("/x/../admin/./x", "/admin/x", "/admin/x", true),
            ("/x/%2e%2E%2fadmin/x/..", "/admin/", "/admin/", true),
            ("/.well-known/...", "/.well-known/...", "/.well-known/...", false),
            ("/%252e%252e/a%20b%3F", "/%2e%2e/a b?", "/%252e%252e/a%20b%3F", false),
            ("/%c3%a4%ff", "/ä\u{fffd}", "/%C3%A4%FF", false),
        ] {
            let found = Normalized::of(path).unwrap();
            assert_eq!(
                (&*found.decoded(), &*found.encoded(), found.had_dot_segments),
                (decoded, encoded, had_dot_segments)
            );
        }
        for path in ["/..", "/a/../..", "/%2e%2e/a", "/%", "/%4", "/%zz", "/%00"] {
            assert_eq!(Normalized::of(path), None, "{path}");
        }
    }
}
