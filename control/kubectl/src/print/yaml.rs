//! Writes YAML in kubectl's layout, so that the output of both can be compared line by line: its order of keys, its
//! choice of quotes, and its folding of long strings.

use serde_json::{Map, Value};

/// A string is folded at the first space beyond this column.
const WIDTH: usize = 80;
/// What YAML 1.1 reads as a boolean, null, special number or merge key.
const KEYWORDS: [&str; 15] = [
    "y", "yes", "n", "no", "true", "false", "on", "off", "null", "~", ".inf", "+.inf", "-.inf", ".nan", "<<",
];

pub(super) fn render(value: &Value) -> String {
    let mut writer = Writer::default();
    writer.node(value, 0);
    writer.text.push('\n');
    writer.text
}

#[derive(Default)]
struct Writer {
    text: String,
    column: usize,
}

impl Writer {
    fn put(&mut self, text: &str) {
        self.text.push_str(text);
        self.column += text.chars().count();
    }

    fn new_line(&mut self, indent: usize) {
        self.text.push('\n');
        self.text.extend(std::iter::repeat_n(' ', indent));
        self.column = indent;
    }

    /// Writes a value from the current position; its further lines get `indent`.
    fn node(&mut self, value: &Value, indent: usize) {
        match value {
            Value::Object(members) if !members.is_empty() => self.mapping(members, indent),
            Value::Array(elements) if !elements.is_empty() => {
                for (index, element) in elements.iter().enumerate() {
                    if index > 0 {
                        self.new_line(indent);
                    }
                    self.put("- ");
                    self.node(element, indent + 2);
                }
            }
            Value::String(string) if fits_block(string) => self.block(string, indent),
            Value::String(string) => self.folded(&scalar(string), indent),
            other => self.put(&other.to_string()),
        }
    }

    fn mapping(&mut self, members: &Map<String, Value>, indent: usize) {
        let mut members: Vec<_> = members.iter().collect();
        members.sort_by_cached_key(|(key, _)| sort_key(key));
        for (index, (key, value)) in members.into_iter().enumerate() {
            if index > 0 {
                self.new_line(indent);
            }
            self.put(&scalar(key));
            self.put(":");
            let inner = if value.is_array() { indent } else { indent + 2 };
            match value {
                Value::Object(members) if !members.is_empty() => self.new_line(inner),
                Value::Array(elements) if !elements.is_empty() => self.new_line(inner),
                _ => self.put(" "),
            }
            self.node(value, inner);
        }
    }

    /// Writes a plain or quoted scalar. A line break stands for a single space between two words.
    fn folded(&mut self, scalar: &str, indent: usize) {
        let words: Vec<&str> = scalar.split(' ').collect();
        let is_word = |word: &str| !matches!(word, "" | "'" | "\"");
        self.put(words.first().copied().unwrap_or_default());
        for (before, after) in words.iter().zip(words.iter().skip(1)) {
            if self.column > WIDTH && is_word(before) && is_word(after) {
                self.new_line(indent);
            } else {
                self.put(" ");
            }
            self.put(after);
        }
    }

    /// Writes a literal block.
    fn block(&mut self, string: &str, indent: usize) {
        self.put(if string.starts_with([' ', '\n']) { "|2" } else { "|" });
        let lines = string.strip_suffix('\n');
        self.put(match lines {
            None => "-",
            Some(rest) if rest.is_empty() || rest.ends_with('\n') => "+",
            Some(_) => "",
        });
        for line in lines.unwrap_or(string).split('\n') {
            self.new_line(if line.is_empty() { 0 } else { indent });
            self.put(line);
        }
    }
}

/// Sorts letters after other characters, and numbers by their values.
fn sort_key(key: &str) -> Vec<(bool, u64, usize, char)> {
    let mut tokens: Vec<(bool, u64, usize, char)> = Vec::new();
    for c in key.chars() {
        match (c.to_digit(10).map(u64::from), tokens.last_mut()) {
            (Some(digit), Some((_, number, length, '0'))) => {
                *number = number.saturating_mul(10).saturating_add(digit);
                *length += 1;
            }
            (Some(digit), _) => tokens.push((false, digit, 1, '0')),
            (None, _) => tokens.push((c.is_alphabetic(), 0, 0, c)),
        }
    }
    tokens
}

/// Whether a character needs no escape sequence.
fn is_printable(c: char) -> bool {
    matches!(c, ' '..='~' | '\u{a0}'..='\u{fffd}') && !matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}')
}

fn fits_block(string: &str) -> bool {
    string.contains('\n')
        && !string.ends_with(' ')
        && !string.contains(" \n")
        && string.chars().all(|c| c == '\n' || is_printable(c))
}

/// A string on one line, with quotes if it needs them.
fn scalar(string: &str) -> String {
    if string.is_empty() || !string.chars().all(is_printable) || resembles_other_type(string) {
        return format!("\"{}\"", string.chars().map(escaped).collect::<String>());
    }
    let has_indicator = string.starts_with(|c: char| " #,[]{}&*!|>'\"%@`".contains(c))
        || ["---", "...", "- ", "? "].iter().any(|start| string.starts_with(start))
        || matches!(string, "-" | "?")
        || string.ends_with([' ', ':'])
        || string.contains(": ")
        || string.contains(" #");
    if has_indicator { format!("'{}'", string.replace('\'', "''")) } else { string.to_owned() }
}

fn escaped(c: char) -> String {
    match (c, u32::from(c)) {
        ('"' | '\\', _) => format!("\\{c}"),
        _ if is_printable(c) => c.to_string(),
        ('\n', _) => "\\n".to_owned(),
        ('\r', _) => "\\r".to_owned(),
        ('\t', _) => "\\t".to_owned(),
        ('\x1b', _) => "\\e".to_owned(),
        (_, code @ ..=0xff) => format!("\\x{code:02X}"),
        (_, code @ ..=0xffff) => format!("\\u{code:04X}"),
        (_, code) => format!("\\U{code:08X}"),
    }
}

/// Whether a parser of YAML 1.1 may read the string as a keyword, a number or a timestamp.
fn resembles_other_type(string: &str) -> bool {
    if KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(string)) {
        return true;
    }
    if !string.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return false;
    }
    let digits = |part: &str, radix: u32| !part.is_empty() && part.chars().all(|c| c.is_digit(radix));
    let number = string.strip_prefix(['+', '-']).unwrap_or(string).replace('_', "").to_lowercase();
    let is_prefixed = [("0x", 16), ("0o", 8), ("0b", 2)]
        .into_iter()
        .any(|(prefix, radix)| number.strip_prefix(prefix).is_some_and(|rest| digits(rest, radix)));
    let is_decimal = number.contains(|c: char| c.is_ascii_digit()) && number.parse::<f64>().is_ok();
    let whole = number.split_once('.').filter(|(_, fraction)| !fraction.contains(['.', ':']));
    let is_base_60 =
        whole.map_or(number.as_str(), |(whole, _)| whole).split_once(':').is_some_and(|(first, rest)| {
            digits(first, 10)
                && rest.split(':').all(|part| part.len() <= 2 && part.parse::<u8>().is_ok_and(|n| n < 60))
        });
    let date: Vec<&str> = string.split(['T', 't', ' ']).next().unwrap_or_default().split('-').collect();
    let is_date = matches!(date.as_slice(), [year, _, _] if year.len() == 4)
        && date.iter().all(|part| digits(part, 10));
    is_prefixed || is_decimal || is_base_60 || is_date
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn strings_are_quoted_as_by_kubectl() {
        for (string, expected) in [
            ("yes", "\"yes\""),
            ("1", "\"1\""),
            ("1e3", "\"1e3\""),
            ("0x1F", "\"0x1F\""),
            ("1:30", "\"1:30\""),
            ("2020-01-01T00:00:00Z", "\"2020-01-01T00:00:00Z\""),
            ("", "\"\""),
            ("10.0.0.1", "10.0.0.1"),
            ("100m", "100m"),
            ("-x", "-x"),
            ("<&>é", "<&>é"),
            ("it's: so", "'it''s: so'"),
            ("*", "'*'"),
            ("⛵🚣", "\"⛵\\U0001F6A3\""),
            ("trail \nx", "\"trail \\nx\""),
            ("two\nlines\n", "|\n  two\n  lines"),
            ("no\nend", "|-\n  no\n  end"),
            (" lead\nx\n\n", "|2+\n   lead\n  x\n"),
        ] {
            assert_eq!(render(&json!({"a": string})), format!("a: {expected}\n"));
        }
    }

    #[test]
    fn collections_have_the_layout_of_kubectl() {
        let value = json!({"k10": [[1, 2], {"a": {}, "b": [null]}], "k9": {"c": []}, "k_": true, "ka": 1.5});
        let expected = "k_: true\nk9:\n  c: []\nk10:\n- - 1\n  - 2\n- a: {}\n  b:\n  - null\nka: 1.5\n";
        assert_eq!(render(&value), expected);
    }

    #[test]
    fn long_strings_are_folded_and_keep_their_value() {
        let words = ["aaaaaaaaaa"; 8].join(" ");
        assert_eq!(render(&json!({"a": format!("{words} b")})), format!("a: {words}\n  b\n"));
        for tail in ["b", " b", "# b", "- b", "b: c", "\tb", "'", "\\ b", "b ", "\nb"] {
            let value = json!({"a": [format!("{words} {tail}")]});
            assert_eq!(sampan_api::codec::yaml::decode(&render(&value)).unwrap().value, value, "{tail:?}");
        }
    }
}
