//! Translates positions in a bundle by its source map (ECMA-426). The mappings are scanned and not kept, because decoded they would
//! take more memory than the program. Pure.

use serde_json::Value;

const BASE64: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// A position in a text that is to be translated. Lines and columns begin at 0.
struct Place {
    /// Where it is written in the text.
    span: std::ops::Range<usize>,
    line: usize,
    column: i64,
    /// The index of its source, and its line and column there.
    original: Option<[i64; 3]>,
}

/// Replaces each `FILE:LINE:COLUMN` of the bundle, whose content is `code`, in a text; `None` if the map is invalid.
pub fn rewrite(text: &str, file: &str, code: &str, map: &str) -> Option<String> {
    let map: Value = serde_json::from_str(map).ok()?;
    let mut places: Vec<_> =
        text.match_indices(file).filter_map(|(start, _)| find_place(text, start, file)).collect();
    // QuickJS counts a column in bytes, and a map in units of UTF-16.
    for place in &mut places {
        let line = code.split('\n').nth(place.line).unwrap_or_default();
        if let Some(before) = usize::try_from(place.column).ok().and_then(|column| line.get(..column)) {
            place.column = before.encode_utf16().count() as i64;
        }
    }
    locate(map.get("mappings")?.as_str()?, &mut places)?;
    let mut text = text.to_owned();
    for place in places.into_iter().rev() {
        if let Some([source, line, column]) = place.original {
            let source = map.get("sources")?.get(usize::try_from(source).ok()?)?.as_str()?;
            text.replace_range(place.span, &format!("{source}:{}:{}", line + 1, column + 1));
        }
    }
    Some(text)
}

fn find_place(text: &str, start: usize, file: &str) -> Option<Place> {
    // The name of another file may end with the bundle's.
    if !text.get(..start)?.ends_with(['(', ' ']) {
        return None;
    }
    let (line, rest) = text.get(start + file.len()..)?.strip_prefix(':')?.split_once(':')?;
    let after = rest.trim_start_matches(|character: char| character.is_ascii_digit());
    let column: i64 = rest.strip_suffix(after)?.parse().ok()?;
    let line = line.parse::<usize>().ok()?.checked_sub(1)?;
    Some(Place { span: start..text.len() - after.len(), line, column: column - 1, original: None })
}

/// Gives each place the last mapping of its line that does not begin after it.
fn locate(mappings: &str, places: &mut [Place]) -> Option<()> {
    let last_line = places.iter().map(|place| place.line).max()?;
    let mut original = [0; 3];
    for (line, segments) in mappings.split(';').enumerate().take(last_line + 1) {
        let mut column = 0;
        let mut of_line: Vec<_> = places.iter_mut().filter(|place| place.line == line).collect();
        for segment in segments.split(',').filter(|segment| !segment.is_empty()) {
            let mut digits = segment.bytes();
            column += next_number(&mut digits)?;
            let has_source = digits.len() > 0;
            if has_source {
                for value in &mut original {
                    *value += next_number(&mut digits)?;
                }
            }
            for place in of_line.iter_mut().filter(|place| place.column >= column) {
                place.original = has_source.then_some(original);
            }
        }
    }
    Some(())
}

/// Reads a number in base64 VLQ: five bits a digit, the lowest first, with the sign in the very first.
fn next_number(digits: &mut impl Iterator<Item = u8>) -> Option<i64> {
    let mut bits = 0;
    for shift in (0..35).step_by(5) {
        let digit = digits.next()?;
        let value = BASE64.iter().position(|other| *other == digit)? as i64;
        bits |= (value & 31) << shift;
        if value < 32 {
            return Some(if bits & 1 == 0 { bits >> 1 } else { -(bits >> 1) });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_gets_the_last_mapping_before_it() {
        let map = r#"{"sources": ["a.ts", "b/c.ts"], "mappings": "AAAA,UAgBE;;ECfD,I"}"#;
        for (text, expected) in [
            ("at f (main.js:1:10) main.js:1:11", "at f (a.ts:1:1) a.ts:17:3"),
            ("at main.js:3:4\n", "at b/c.ts:2:2\n"),
            ("at main.js:2:1 main.js:3:9 src/main.js:1:1", "at main.js:2:1 main.js:3:9 src/main.js:1:1"),
        ] {
            assert_eq!(rewrite(text, "main.js", "", map).unwrap(), expected);
        }
        assert_eq!(rewrite("at main.js:1:13", "main.js", "€€€€ and more", map).unwrap(), "at a.ts:1:1");
        assert_eq!(rewrite("at main.js:1:1", "main.js", "", r#"{"sources": [], "mappings": "A!"}"#), None);
    }
}
