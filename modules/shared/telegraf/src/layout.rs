//! Go's layouts of times, such as `2006-01-02 15:04:05.000`, by which Telegraf's files describe timestamps. Pure.

use jiff::civil::DateTime;
use jiff::fmt::strtime;

/// Each field of a layout, its directive for `strptime`, and that for `strftime` in UTC. The first that fits is taken.
const FIELDS: [(&str, Option<&str>, &str); 30] = [
    ("January", Some("%B"), "%B"),
    ("Jan", Some("%b"), "%b"),
    ("Monday", Some("%A"), "%A"),
    ("Mon", Some("%a"), "%a"),
    ("MST", None, "UTC"),
    ("Z07:00", Some("%:z"), "Z"),
    ("-07:00", Some("%:z"), "+00:00"),
    ("Z0700", Some("%z"), "Z"),
    ("-0700", Some("%z"), "+0000"),
    ("Z07", None, "Z"),
    ("-07", None, "+00"),
    ("2006", Some("%Y"), "%Y"),
    ("_2006", Some("_%Y"), "_%Y"),
    ("002", Some("%j"), "%j"),
    ("01", Some("%m"), "%m"),
    ("02", Some("%d"), "%d"),
    ("_2", Some("%e"), "%e"),
    ("03", Some("%I"), "%I"),
    ("04", Some("%M"), "%M"),
    ("05", Some("%S%.f"), "%S"),
    ("06", Some("%y"), "%y"),
    ("15", Some("%H"), "%H"),
    ("1", Some("%m"), "%-m"),
    ("2", Some("%d"), "%-d"),
    ("3", Some("%I"), "%-I"),
    ("4", Some("%M"), "%-M"),
    ("5", Some("%S%.f"), "%-S"),
    ("PM", Some("%p"), "%p"),
    ("pm", Some("%p"), "%P"),
    ("%", Some("%%"), "%%"),
];

enum Element<'a> {
    Field {
        read: Option<&'static str>,
        write: &'static str,
    },
    /// A fraction of a second with its separator, such as `.000`. With nines, it has no zeros at its end.
    Fraction(&'a str),
    Literal(char),
}

/// The pattern for `strptime` that reads a layout. It must have a whole date, and no abbreviation of a zone.
pub fn pattern(layout: &str) -> Option<String> {
    let mut pattern = String::new();
    for element in elements(layout) {
        match element {
            Element::Field { read, .. } => pattern.push_str(read?),
            // Seconds may have a fraction of any length, whatever the layout says.
            Element::Fraction(_) if pattern.ends_with("%.f") => {}
            Element::Literal(literal) if !literal.is_ascii_digit() => pattern.push(literal),
            Element::Fraction(_) | Element::Literal(_) => return None,
        }
    }
    let has = |directives: &[&str]| directives.iter().any(|directive| pattern.contains(directive));
    let has_day = has(&["%j"]) || (has(&["%m", "%b", "%B"]) && has(&["%d", "%e"]));
    (has_day && has(&["%Y", "%y"])).then_some(pattern)
}

/// Writes a time in UTC by a layout.
pub fn format(time: DateTime, layout: &str) -> Result<String, jiff::Error> {
    let mut pattern = String::new();
    for element in elements(layout) {
        match element {
            Element::Field { write, .. } => pattern.push_str(write),
            Element::Fraction(fraction) => pattern.push_str(&digits(fraction, time.subsec_nanosecond())),
            Element::Literal(literal) => pattern.push(literal),
        }
    }
    strtime::format(pattern, time)
}

fn digits(fraction: &str, nanoseconds: i32) -> String {
    let separator = if fraction.starts_with(',') { ',' } else { '.' };
    let mut text = format!("{separator}{nanoseconds:09}");
    text.truncate(fraction.len());
    if fraction.ends_with('9') {
        text.truncate(text.trim_end_matches('0').trim_end_matches(separator).len());
    }
    text
}

fn elements(mut layout: &str) -> impl Iterator<Item = Element<'_>> {
    std::iter::from_fn(move || {
        let field = FIELDS.iter().find(|(name, ..)| layout.starts_with(name));
        let (element, length) = match (field, fraction(layout)) {
            (Some(&(name, read, write)), _) => (Element::Field { read, write }, name.len()),
            (None, Some(fraction)) => (Element::Fraction(fraction), fraction.len()),
            (None, None) => layout.chars().next().map(|first| (Element::Literal(first), first.len_utf8()))?,
        };
        layout = layout.get(length..)?;
        Some(element)
    })
}

/// The fraction with which a layout begins.
fn fraction(layout: &str) -> Option<&str> {
    let digits = layout.strip_prefix(['.', ','])?;
    let digit = digits.chars().next().filter(|digit| "09".contains(*digit))?;
    let rest = digits.trim_start_matches(digit);
    if rest.starts_with(|next: char| next.is_ascii_digit()) {
        return None;
    }
    layout.strip_suffix(rest)
}
