//! Fuzz tests of line protocol, in both directions.

use sampan_telegraf::Series;

use super::line::{self, Lines, Style};
use crate::reading::{Reading, Value};

const SEEDS: [&str; 3] = [
    "m,a=b f=230,g=-1.5e-7,i=-3i,u=18446744073709551615u,b=true 1798445700000000001\n# note\r\nm x=F\n",
    r#"a\ b\,c=d,k\ \==v\,\ \= x\ y="q\"\\ ,=" -1"#,
    "zähler,path=C:\\dir,t=a\tb s=\"two\nlines\",n=1 0",
];

fn parse(text: &str) -> impl Iterator<Item = Option<Reading>> {
    Lines { rest: text, precision: 1, now: 7 }.map(|line| line.ok().map(|parsed| parsed.reading))
}

/// Writes a reading, and parses it again.
fn check_round_trip(reading: &Reading) {
    let mut text = String::new();
    if line::write(reading, Style { has_unsigned: true, omits_timestamp: false }, &mut text).is_err() {
        return assert_eq!(text, "");
    }
    let [Some(parsed)] = &parse(&text).collect::<Vec<_>>()[..] else { panic!("{text:?} is not one reading") };
    assert_eq!(parsed.time, reading.time);
    assert!(parsed.fields.iter().map(|(_, value)| value).eq(reading.fields.iter().map(|(_, value)| value)));

    // The protocol has no escapes for these, so the writer changes such names, as Telegraf does.
    let is_changed =
        |name: &String| name.is_empty() || name.ends_with('\\') || name.contains(['\t', '\n', '\r', '\x0c']);
    let Series { measurement, tags } = &reading.series;
    let fields = reading.fields.iter().map(|(name, _)| name);
    if !tags.keys().chain(tags.values()).chain(fields).chain([measurement]).any(is_changed) {
        assert_eq!(parsed, reading);
    }
}

#[test]
fn what_is_parsed_is_written_and_parsed_as_the_same() {
    sampan_fuzz::run(&SEEDS, 700, |input, _| {
        let text = String::from_utf8_lossy(input);
        sampan_fuzz::within_memory((16 << 10) + 64 * text.len(), || {
            parse(&text).flatten().for_each(|reading| check_round_trip(&reading));
        });
    });
}

#[test]
fn no_name_or_string_breaks_out_of_its_place() {
    sampan_fuzz::run(&SEEDS, 2000, |input, random| {
        let mut word = || String::from_utf8_lossy(random.part(input, 6)).into_owned();
        let series = Series { measurement: word(), tags: [(word(), word())].into() };
        let fields = vec![(word(), Value::String(word())), (word(), Value::Integer(1))];
        check_round_trip(&Reading { series, fields, time: -5 });
    });
}
