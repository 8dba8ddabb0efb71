//! Readings as Prometheus' samples, with Telegraf's names, and the body of a remote write.

use std::fmt::Write as _;

use sampan_telegraf::Tags;

use crate::binary::{Writer, fingerprint};
use crate::reading::{Reading, Value};

/// The keys of the protocol's fields: their number, and their wire type.
const FIRST_MESSAGE: u64 = 1 << 3 | 2;
const SECOND_MESSAGE: u64 = 2 << 3 | 2;
const SAMPLE_VALUE: u64 = 1 << 3 | 1;
const SAMPLE_TIMESTAMP: u64 = 2 << 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Naming {
    pub has_strings_as_labels: bool,
    /// Whether a field `value` gets the measurement's name alone, as with `metric_version = 1`.
    pub omits_value: bool,
}

/// The label with a field's own name, where the metric's name does not tell it from another.
pub const FIELD_LABEL: &str = "original_name";

/// A number or a boolean of a reading.
#[derive(Debug, PartialEq)]
pub struct Sample {
    pub name: String,
    /// The value of [`FIELD_LABEL`].
    pub original: Option<String>,
    pub value: f64,
}

/// The labels that all samples of a reading have.
pub fn labels(reading: &Reading, naming: Naming) -> Tags {
    let mut labels = Tags::new();
    let mut strings = Vec::from_iter(reading.series.tags.iter());
    for (name, value) in &reading.fields {
        // A tag wins over a field of its name.
        if let Value::String(text) = value
            && naming.has_strings_as_labels
            && !reading.series.tags.contains_key(name)
        {
            strings.push((name, text));
        }
    }
    for (key, value) in strings.into_iter().filter(|(key, value)| !value.is_empty() && *key != "__name__") {
        let name = sanitize(key, &['_']).filter(|name| !labels.contains_key(name));
        labels.insert(name.unwrap_or_else(|| escape(key)), value.clone());
    }
    labels
}

/// The samples of a reading.
pub fn samples(reading: &Reading, naming: Naming) -> impl Iterator<Item = Sample> {
    let fields = reading.fields.iter().filter_map(move |(field, value)| {
        let number = match value {
            Value::Boolean(value) => u8::from(*value).into(),
            other => other.number()?,
        };
        let name = match reading.series.measurement.as_str() {
            "prometheus" => field.clone(),
            measurement if naming.omits_value && field == "value" => measurement.to_owned(),
            measurement => format!("{measurement}_{field}"),
        };
        Some((sanitize(&name, &['_', ':']).unwrap_or_else(|| escape(&name)), name, number))
    });
    // Fingerprints take less memory than the names of a large array.
    let mut all = Vec::from_iter(fields.clone().map(|(name, ..)| fingerprint(&[name.as_bytes()])));
    all.sort_unstable();
    fields.map(move |(name, original, value)| {
        let own = fingerprint(&[name.as_bytes()]);
        let is_shared = all.get(all.partition_point(|other| *other < own) + 1) == Some(&own);
        // Its like may come in another reading. Punctuation between words tells few names apart, but signs and letters do.
        let has_lost_meaning = !original.is_ascii() || original.contains('+') || original.ends_with('-');
        let needs_label = original != name && (is_shared || has_lost_meaning);
        Sample { name, original: needs_label.then_some(original), value }
    })
}

/// The name of a reading's first series, and a fingerprint of that name with its labels.
pub fn first_series(reading: &Reading, naming: Naming) -> Option<(String, u64)> {
    let sample = samples(reading, naming).next()?;
    let labels = labels(reading, naming);
    let mut parts = vec![sample.name.as_bytes(), sample.original.as_deref().unwrap_or_default().as_bytes()];
    parts.extend(labels.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]));
    let series = fingerprint(&parts);
    Some((sample.name, series))
}

/// A name in Prometheus' own escaping, which loses nothing.
fn escape(name: &str) -> String {
    let mut escaped = "U__".to_owned();
    for character in name.chars() {
        match character {
            '_' => escaped.push_str("__"),
            _ if character.is_ascii_alphanumeric() => escaped.push(character),
            _ => _ = write!(escaped, "_{:x}_", u32::from(character)),
        }
    }
    escaped
}

/// A name that has only letters, digits and `others`, and no digit first.
fn sanitize(name: &str, others: &[char]) -> Option<String> {
    let is_valid = |index: usize, character: char| {
        character.is_ascii_alphabetic()
            || others.contains(&character)
            || (index > 0 && character.is_ascii_digit())
    };
    let mut clean = String::with_capacity(name.len());
    for (index, character) in name.char_indices() {
        clean.push(if is_valid(index, character) { character } else { '_' });
    }
    if clean != name {
        clean = clean.trim_matches('_').to_owned();
    }
    // Prometheus would refuse the whole request or scrape for one such name.
    if clean.starts_with(|first: char| first.is_ascii_digit()) {
        clean.insert(0, '_');
    }
    (!clean.is_empty()).then_some(clean)
}

/// Appends a `TimeSeries` for each sample of a reading to a `WriteRequest`. It stops once that is above `max_bytes`.
pub fn write_remote(reading: &Reading, naming: Naming, request: &mut Writer, max_bytes: usize) {
    // The labels must be sorted by name, which their map does.
    let mut labels = labels(reading, naming);
    let tag = labels.get(FIELD_LABEL).cloned();
    let mut series = Writer::default();
    let mut part = Writer::default();
    for Sample { name, original, value: number } in samples(reading, naming) {
        if request.0.len() > max_bytes {
            return;
        }
        labels.insert("__name__".into(), name);
        match original.or_else(|| tag.clone()) {
            Some(original) => labels.insert(FIELD_LABEL.into(), original),
            None => labels.remove(FIELD_LABEL),
        };
        for (name, value) in &labels {
            part.number(FIRST_MESSAGE);
            part.string(name);
            part.number(SECOND_MESSAGE);
            part.string(value);
            nest(FIRST_MESSAGE, &mut part, &mut series);
        }
        part.number(SAMPLE_VALUE);
        part.float(number);
        part.number(SAMPLE_TIMESTAMP);
        part.signed(reading.time.div_euclid(1_000_000));
        nest(SECOND_MESSAGE, &mut part, &mut series);
        nest(FIRST_MESSAGE, &mut series, request);
    }
}

/// Moves a message into a field of another.
fn nest(key: u64, inner: &mut Writer, outer: &mut Writer) {
    outer.number(key);
    outer.bytes(&inner.0);
    inner.0.clear();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::line::reading;

    const REMOTE: Naming = Naming { has_strings_as_labels: false, omits_value: false };

    #[test]
    fn names_are_sanitized_and_strings_are_labels_or_nothing() {
        let reading = reading(r#"m-1,a.b=x,12=y value=1i,kW/h=2,on=t,s="ok",a_b="kept" 0"#);
        let exporter = Naming { has_strings_as_labels: true, omits_value: true };
        let all: Vec<_> =
            samples(&reading, exporter).map(|Sample { name, value, .. }| format!("{name} {value}")).collect();
        assert_eq!(all, ["m_1 1", "m_1_kW_h 2", "m_1_on 1"]);
        assert_eq!(
            format!("{:?}", labels(&reading, exporter)),
            r#"{"U__a__b": "kept", "_2": "y", "a_b": "x", "s": "ok"}"#
        );
        assert_eq!(labels(&reading, REMOTE).len(), 2);
    }

    #[test]
    fn a_remote_write_has_sorted_labels_and_milliseconds() {
        let mut request = Writer::default();
        write_remote(&reading("m,A=b f=1 300000000"), REMOTE, &mut request, 1000);
        let expected = b"\x0a\x27\x0a\x06\x0a\x01A\x12\x01b\x0a\x0f\x0a\x08__name__\x12\x03m_f\
                         \x12\x0c\x09\0\0\0\0\0\0\xf0\x3f\x10\xac\x02";
        assert_eq!(request.0, expected);
    }

    #[test]
    fn different_names_stay_different_series() {
        let reading = reading("m,车间=a,产线=b energy+=1,energy-=2,温度=3,a.b=4,a/b=5,a_b=6,c[0]=7 1");
        let found =
            Vec::from_iter(samples(&reading, REMOTE).map(|one| [one.name, one.original.unwrap_or_default()]));
        let expected = [
            ["m_energy", "m_energy+"],
            ["m_energy", "m_energy-"],
            ["m", "m_温度"],
            ["m_a_b", "m_a.b"],
            ["m_a_b", "m_a/b"],
            ["m_a_b", ""],
            ["m_c_0", ""],
        ];
        assert_eq!(found, expected);
        assert_eq!(
            Vec::from_iter(labels(&reading, REMOTE).into_keys()),
            ["U___4ea7__7ebf_", "U___8f66__95f4_"]
        );
    }
}
