//! InfluxDB's line protocol, in both directions.

use std::fmt::Write as _;

use sampan_telegraf::{Series, Tags};

use super::{MAX_VALUES, Parsed, TOO_MANY_VALUES};
use crate::reading::{Reading, Value};

/// The characters that a backslash escapes in a measurement, and in tags and field names.
const IN_MEASUREMENT: &[char] = &[',', ' '];
const IN_KEY: &[char] = &[',', ' ', '='];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Style {
    /// Whether the database knows unsigned integers.
    pub has_unsigned: bool,
    pub omits_timestamp: bool,
}

/// The lines of a text. An invalid one does not end them.
pub struct Lines<'a> {
    pub rest: &'a str,
    /// The nanoseconds in a unit of the timestamps.
    pub precision: i64,
    /// The time of a line without a timestamp.
    pub now: i64,
}

#[derive(Debug, PartialEq, Eq)]
pub struct InvalidLine<'a> {
    pub line: &'a str,
    pub error: &'static str,
}

impl<'a> Iterator for Lines<'a> {
    type Item = Result<Parsed, InvalidLine<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.rest = self.rest.trim_ascii_start();
        while self.rest.starts_with('#') {
            self.skip_line();
            self.rest = self.rest.trim_ascii_start();
        }
        if self.rest.is_empty() {
            return None;
        }
        let start = self.rest;
        Some(self.line().map_err(|error| {
            self.rest = start;
            InvalidLine { line: self.skip_line(), error }
        }))
    }
}

impl<'a> Lines<'a> {
    fn skip_line(&mut self) -> &'a str {
        let (line, rest) = self.rest.split_once('\n').unwrap_or((self.rest, ""));
        self.rest = rest;
        line.trim_ascii_end()
    }

    fn line(&mut self) -> Result<Parsed, &'static str> {
        let measurement = self.word(IN_MEASUREMENT, IN_MEASUREMENT).ok_or("the measurement is missing")?;
        let mut tags = Tags::new();
        while self.take(',') {
            let key = self.key().ok_or("a tag is not KEY=VALUE")?;
            let value = self.word(IN_KEY, IN_MEASUREMENT).ok_or("a tag has no value")?;
            tags.insert(key, value);
            if tags.len() > MAX_VALUES {
                return Err(TOO_MANY_VALUES);
            }
        }
        self.rest = self.rest.trim_start_matches(' ');
        let mut fields = Vec::new();
        loop {
            let name = self.key().ok_or("a field is not NAME=VALUE")?;
            fields.push((name, self.value().ok_or("a field has an invalid value")?));
            if tags.len() + fields.len() > MAX_VALUES {
                return Err(TOO_MANY_VALUES);
            }
            if !self.take(',') {
                break;
            }
        }
        let timestamp = self.skip_line().trim_ascii_start();
        let time = if timestamp.is_empty() {
            self.now
        } else {
            let units: i64 = timestamp.parse().map_err(|_| "the timestamp is not an integer")?;
            units.checked_mul(self.precision).ok_or("the timestamp is out of range")?
        };
        let reading = Reading { series: Series { measurement, tags }, fields, time };
        Ok(Parsed { reading, has_timestamp: !timestamp.is_empty() })
    }

    fn take(&mut self, wanted: char) -> bool {
        let Some(rest) = self.rest.strip_prefix(wanted) else { return false };
        self.rest = rest;
        true
    }

    /// A name with its equals sign.
    fn key(&mut self) -> Option<String> {
        let key = self.word(IN_KEY, IN_KEY)?;
        self.take('=').then_some(key)
    }

    /// The text up to one of `ends` or the line's end, unless it is empty.
    fn word(&mut self, escaped: &[char], ends: &[char]) -> Option<String> {
        let mut word = String::new();
        loop {
            let mut characters = self.rest.chars();
            match characters.next() {
                Some('\\') if characters.as_str().starts_with(escaped) => word.extend(characters.next()),
                Some(character) if character != '\n' && !ends.contains(&character) => word.push(character),
                _ => return (!word.is_empty()).then_some(word),
            }
            self.rest = characters.as_str();
        }
    }

    fn value(&mut self) -> Option<Value> {
        if self.take('"') {
            return self.string().map(Value::String);
        }
        let end = self.rest.find([',', ' ', '\r', '\n']).unwrap_or(self.rest.len());
        let (text, rest) = self.rest.split_at_checked(end)?;
        self.rest = rest;
        if let Some(digits) = text.strip_suffix('i') {
            return digits.parse().ok().map(Value::Integer);
        }
        if let Some(digits) = text.strip_suffix('u') {
            return digits.parse().ok().map(Value::Unsigned);
        }
        match text {
            "t" | "T" | "true" | "True" | "TRUE" => Some(Value::Boolean(true)),
            "f" | "F" | "false" | "False" | "FALSE" => Some(Value::Boolean(false)),
            _ => text.parse().ok().filter(|number: &f64| number.is_finite()).map(Value::Float),
        }
    }

    /// The rest of a string, which may have several lines.
    fn string(&mut self) -> Option<String> {
        let mut text = String::new();
        let mut characters = self.rest.chars();
        loop {
            match characters.next()? {
                '\\' if characters.as_str().starts_with(['"', '\\']) => text.extend(characters.next()),
                '"' => break,
                character => text.push(character),
            }
        }
        self.rest = characters.as_str();
        Some(text)
    }
}

/// Appends a reading's line.
///
/// # Errors
/// When the protocol cannot express the reading. Nothing is appended then.
pub fn write(reading: &Reading, style: Style, output: &mut String) -> Result<(), &'static str> {
    let start = output.len();
    write_parts(reading, style, output).inspect_err(|_| output.truncate(start))
}

fn write_parts(reading: &Reading, style: Style, output: &mut String) -> Result<(), &'static str> {
    // The database would take the line for a comment, and confirm it.
    if reading.series.measurement.starts_with('#') {
        return Err("line protocol allows no measurement that begins with #");
    }
    write_word(&reading.series.measurement, IN_MEASUREMENT, output)?;
    for (key, value) in reading.series.tags.iter().filter(|(_, value)| !value.is_empty()) {
        output.push(',');
        write_word(key, IN_KEY, output)?;
        output.push('=');
        write_word(value, IN_KEY, output)?;
    }
    let mut separator = ' ';
    for (name, value) in &reading.fields {
        output.push(separator);
        separator = ',';
        write_word(name, IN_KEY, output)?;
        _ = match value {
            Value::Float(number) => write!(output, "={number}"),
            Value::Integer(number) => write!(output, "={number}i"),
            Value::Unsigned(number) if style.has_unsigned => write!(output, "={number}u"),
            Value::Unsigned(number) if i64::try_from(*number).is_ok() => write!(output, "={number}i"),
            Value::Unsigned(_) => return Err("an integer is too large without influx_uint_support"),
            Value::Boolean(value) => write!(output, "={value}"),
            Value::String(text) => write!(output, "=\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
        };
    }
    if !style.omits_timestamp {
        _ = write!(output, " {}", reading.time);
    }
    output.push('\n');
    Ok(())
}

fn write_word(word: &str, escaped: &[char], output: &mut String) -> Result<(), &'static str> {
    // A last backslash would escape the separator behind it. Telegraf leaves it out of tags too.
    let word = word.trim_end_matches('\\');
    if word.is_empty() {
        return Err("line protocol allows no empty name");
    }
    for character in word.chars() {
        match character {
            '\t' => output.push_str("\\t"),
            '\n' => output.push_str("\\n"),
            '\r' => output.push_str("\\r"),
            '\x0c' => output.push_str("\\f"),
            _ if escaped.contains(&character) => output.extend(['\\', character]),
            _ => output.push(character),
        }
    }
    Ok(())
}

/// The reading of a valid line.
#[cfg(test)]
pub fn reading(line: &str) -> Reading {
    Lines { rest: line, precision: 1, now: 0 }.next().unwrap().unwrap().reading
}

/// The line of a reading, without its line break.
#[cfg(test)]
pub fn text(reading: &Reading) -> String {
    let mut line = String::new();
    write(reading, Style { has_unsigned: true, omits_timestamp: false }, &mut line).unwrap();
    line.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_written_as_it_was_read() {
        for line in [
            "m f=230,g=0.1,i=-3i,u=18446744073709551615u,b=true 1798445700000000001",
            r#"a\ b\,c=d,k\ \==v\,\ \= x\ y="q\"\\ ,=" -1"#,
            "m,path=C:\\dir s=\"two\nlines\" 0",
        ] {
            assert_eq!(text(&reading(line)), line);
        }
        assert_eq!(reading(r#"m,k\ =v\, s="\\\"" 0"#).fields, [("s".into(), Value::String("\\\"".into()))]);
    }

    #[test]
    fn an_invalid_line_costs_only_itself() {
        let rest =
            "# note\r\nm a=1 5\r\n\r\nm\nm a=NaN\nm a=1 x\nm,t a=1\nm s=\"open\nm a=1 9223372037\nm  b=2\r\n";
        let lines: Vec<_> = Lines { rest, precision: 1_000_000_000, now: 7 }
            .map(|line| {
                line.map_or_else(|bad| format!("{}: {}", bad.line, bad.error), |ok| text(&ok.reading))
            })
            .collect();
        let expected = [
            "m a=1 5000000000",
            "m: a field is not NAME=VALUE",
            "m a=NaN: a field has an invalid value",
            "m a=1 x: the timestamp is not an integer",
            "m,t a=1: a tag is not KEY=VALUE",
            "m s=\"open: a field has an invalid value",
            "m a=1 9223372037: the timestamp is out of range",
            "m b=2 7",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn names_cannot_break_out_of_their_place() {
        let mut odd = reading("m a=1 0");
        odd.series.tags.extend([("t".into(), "x\ny z=1\\".into()), ("empty".into(), String::new())]);
        assert_eq!(text(&odd), r"m,t=x\ny\ z\=1 a=1 0");
    }

    #[test]
    fn what_the_protocol_cannot_express_is_refused() {
        let mut comment = reading("m a=1 0");
        comment.series.measurement = "#1".into();
        let mut output = String::new();
        assert!(write(&comment, Style::default(), &mut output).is_err());
        assert!(write(&reading("m a=9223372036854775808u 0"), Style::default(), &mut output).is_err());
        write(&reading("m a=5u 0"), Style { omits_timestamp: true, ..Style::default() }, &mut output)
            .unwrap();
        assert_eq!(output, "m a=5i\n");
    }
}
