//! Functions on strings: substrings, formats and regular expressions.

use crate::eval::EvalError;
use crate::operators::number;
use crate::value::{Items, Val};
use sampan_api::field::go_quote;
use sampan_api::names;
use sampan_api::structural::{formats, patterns};

use super::string;

pub(super) const NAMES: &[&str] = &[
    "charAt",
    "contains",
    "endsWith",
    "find",
    "findAll",
    "format",
    "format.byte",
    "format.date",
    "format.datetime",
    "format.dns1035Label",
    "format.dns1123Label",
    "format.dns1123Subdomain",
    "format.labelValue",
    "format.named",
    "format.qualifiedName",
    "format.uri",
    "format.uuid",
    "indexOf",
    "join",
    "jsonpatch.escapeKey",
    "lastIndexOf",
    "lowerAscii",
    "matches",
    "replace",
    "reverse",
    "size",
    "split",
    "startsWith",
    "strings.quote",
    "substring",
    "trim",
    "upperAscii",
    "validate",
];

const NAMED: [&str; 9] = [
    "byte",
    "date",
    "datetime",
    "dns1035Label",
    "dns1123Label",
    "dns1123Subdomain",
    "labelValue",
    "qualifiedName",
    "uuid",
];

pub(super) fn call<'a>(name: &str, arguments: &[Val<'a>]) -> Result<Option<Val<'a>>, EvalError> {
    let bounds = |at: i64| EvalError::new(format!("index out of range: {at}"));
    Ok(Some(match (name, arguments) {
        ("size", [Val::String(text)]) => length(text.chars().count()),
        ("size", [Val::Bytes(bytes)]) => length(bytes.len()),
        ("contains", [Val::String(text), Val::String(part)]) => Val::Bool(text.contains(&**part)),
        ("startsWith", [Val::String(text), Val::String(part)]) => Val::Bool(text.starts_with(&**part)),
        ("endsWith", [Val::String(text), Val::String(part)]) => Val::Bool(text.ends_with(&**part)),
        ("matches", [Val::String(text), Val::String(pattern)]) => Val::Bool(compile(pattern)?.is_match(text)),
        ("find", [Val::String(text), Val::String(pattern)]) => {
            Val::text(compile(pattern)?.find(text).map_or("", |found| found.as_str()))
        }
        ("findAll", [Val::String(text), Val::String(pattern), rest @ ..]) => {
            let most = count(rest)?;
            Val::list(
                compile(pattern)?.find_iter(text).take(most).map(|found| Val::text(found.as_str())).collect(),
            )
        }
        ("lowerAscii", [Val::String(text)]) => Val::text(text.to_ascii_lowercase()),
        ("upperAscii", [Val::String(text)]) => Val::text(text.to_ascii_uppercase()),
        ("trim", [Val::String(text)]) => Val::text(text.trim()),
        ("reverse", [Val::String(text)]) => Val::text(text.chars().rev().collect::<String>()),
        ("strings.quote", [Val::String(text)]) => Val::text(go_quote(text)),
        ("charAt", [Val::String(text), Val::Int(at)]) => {
            let index = usize::try_from(*at).map_err(|_| bounds(*at))?;
            match text.chars().nth(index) {
                Some(character) => Val::text(character),
                None if text.chars().count() == index => Val::text(""),
                None => return Err(bounds(*at)),
            }
        }
        ("indexOf" | "lastIndexOf", [Val::String(text), Val::String(part), rest @ ..]) => {
            let is_first = name == "indexOf";
            let offset = match rest {
                [] if is_first => 0,
                [] => text.len(),
                [Val::Int(offset)] => byte_offset(text, *offset).ok_or_else(|| bounds(*offset))?,
                _ => return Ok(None),
            };
            // A match begins at the offset at the earliest, or else at the latest.
            let found = if is_first {
                text.get(offset..).and_then(|after| after.find(&**part)).map(|at| offset + at)
            } else {
                text.get(..text.floor_char_boundary(offset + part.len()))
                    .and_then(|before| before.rfind(&**part))
            };
            let before = found.and_then(|at| text.get(..at));
            before.map_or(Val::Int(-1), |before| length(before.chars().count()))
        }
        ("substring", [Val::String(text), Val::Int(from), rest @ ..]) => {
            let all = text.chars().count();
            let to = match rest {
                [] => all,
                [Val::Int(to)] => usize::try_from(*to).map_err(|_| bounds(*to))?,
                _ => return Ok(None),
            };
            let start = usize::try_from(*from).map_err(|_| bounds(*from))?;
            if start > to || to > all {
                return Err(bounds(*from));
            }
            Val::text(text.chars().skip(start).take(to - start).collect::<String>())
        }
        ("replace", [Val::String(text), Val::String(from), Val::String(to), rest @ ..]) => {
            Val::text(text.replacen(&**from, to, count(rest)?))
        }
        ("split", [Val::String(text), Val::String(by), rest @ ..]) => split(text, by, count(rest)?),
        ("join", [Val::List(items), rest @ ..]) => join(items, rest)?,
        ("jsonpatch.escapeKey", [Val::String(key)]) => Val::text(key.replace('~', "~0").replace('/', "~1")),
        ("format", [Val::String(pattern), Val::List(items)]) => Val::text(format(pattern, items)?),
        _ => return Ok(named(name, arguments)),
    }))
}

fn length(count: usize) -> Val<'static> {
    Val::Int(i64::try_from(count).unwrap_or(i64::MAX))
}

/// The optional limit argument; a negative number means no limit.
fn count(rest: &[Val<'_>]) -> Result<usize, EvalError> {
    match rest {
        [] => Ok(usize::MAX),
        [Val::Int(most)] => Ok(usize::try_from(*most).unwrap_or(usize::MAX)),
        _ => Err(EvalError::no_overload()),
    }
}

fn compile(pattern: &str) -> Result<std::sync::Arc<regex::Regex>, EvalError> {
    patterns::compile(pattern).map_err(|why| EvalError::new(format!("error parsing regexp: {why}")))
}

fn split<'a>(text: &str, by: &str, most: usize) -> Val<'a> {
    let parts: Vec<Val<'a>> = match (by, most) {
        (_, 0) => Vec::new(),
        ("", _) => text.chars().take(most).map(Val::text).collect(),
        _ => text.splitn(most, by).map(Val::text).collect(),
    };
    Val::list(parts)
}

fn join<'a>(items: &Items<'a>, rest: &[Val<'a>]) -> Result<Val<'a>, EvalError> {
    let between = match rest {
        [] => "",
        [Val::String(between)] => &**between,
        _ => return Err(EvalError::no_overload()),
    };
    let texts: Option<Vec<String>> =
        items.iter().map(|item| matches!(item, Val::String(_)).then(|| string(&item)).flatten()).collect();
    texts.map(|texts| Val::text(texts.join(between))).ok_or_else(EvalError::no_overload)
}

/// Formats a string with verbs such as `%s`, `%d` and `%.2f`.
fn format(pattern: &str, items: &Items<'_>) -> Result<String, EvalError> {
    let (mut out, mut rest, mut items) = (String::new(), pattern.chars().peekable(), items.iter());
    while let Some(c) = rest.next() {
        if c != '%' {
            out.push(c);
            continue;
        }
        if rest.next_if_eq(&'%').is_some() {
            out.push('%');
            continue;
        }
        let mut precision = String::new();
        if rest.next_if_eq(&'.').is_some() {
            while let Some(digit) = rest.next_if(char::is_ascii_digit) {
                precision.push(digit);
            }
        }
        let item = items.next().ok_or_else(|| EvalError::new("format argument index out of range"))?;
        let places = precision.parse().map_or(6, |places: u8| places.into());
        let shown = match (rest.next(), &item) {
            (Some('s'), item) => show(item),
            (Some('d' | 'e' | 'f'), Val::Double(number)) if !number.is_finite() => show(&item),
            (Some('d'), Val::Int(_) | Val::Uint(_)) => string(&item),
            (Some('f'), item) => number(item).map(|number| format!("{number:.places$}")),
            (Some('e'), item) => number(item).and_then(|number| scientific(number, places)),
            (Some('X'), item) => digits('x', item).map(|digits| digits.to_uppercase()),
            (Some(clause), item) => digits(clause, item),
            (None, _) => None,
        };
        out.push_str(
            &shown.ok_or_else(|| EvalError::new("format argument is not valid for its formatting clause"))?,
        );
    }
    Ok(out)
}

/// The exponent has a sign and at least two digits.
fn scientific(number: f64, places: usize) -> Option<String> {
    let text = format!("{number:.places$e}");
    let (mantissa, exponent) = text.split_once('e')?;
    Some(format!("{mantissa}e{:+03}", exponent.parse::<i32>().ok()?))
}

/// Formats a value as `%b`, `%o` or `%x` does.
fn digits(clause: char, value: &Val<'_>) -> Option<String> {
    let hex = |bytes: &[u8]| Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat();
    let (sign, number) = match (clause, value) {
        (_, Val::Int(number)) => (if *number < 0 { "-" } else { "" }, number.unsigned_abs()),
        (_, Val::Uint(number)) => ("", *number),
        ('b', Val::Bool(flag)) => ("", u64::from(*flag)),
        ('x', Val::String(text)) => return Some(hex(text.as_bytes())),
        ('x', Val::Bytes(bytes)) => return Some(hex(bytes)),
        _ => return None,
    };
    match clause {
        'b' => Some(format!("{sign}{number:b}")),
        'o' => Some(format!("{sign}{number:o}")),
        'x' => Some(format!("{sign}{number:x}")),
        _ => None,
    }
}

/// Where the character with this index begins. The end of the text counts as one.
fn byte_offset(text: &str, index: i64) -> Option<usize> {
    text.char_indices().map(|(at, _)| at).chain([text.len()]).nth(index.try_into().ok()?)
}

/// Formats any value as `%s` does.
fn show(value: &Val<'_>) -> Option<String> {
    match value {
        Val::List(items) => {
            let shown: Option<Vec<String>> = items.iter().map(|item| show(&item)).collect();
            Some(format!("[{}]", shown?.join(", ")))
        }
        Val::Map(fields) => {
            let entries = fields.iter().map(|(key, value)| show(&key).zip(show(&value)));
            let mut entries: Vec<_> = entries.collect::<Option<_>>()?;
            entries.sort();
            let shown = Vec::from_iter(entries.iter().map(|(key, value)| format!("{key}: {value}")));
            Some(format!("{{{}}}", shown.join(", ")))
        }
        Val::Double(number) if number.is_infinite() => Some(number.to_string().replace("inf", "Infinity")),
        Val::Null => Some("null".to_owned()),
        value => string(value),
    }
}

/// Named formats, and the validation of a string against one, which yields the errors if there are any.
fn named<'a>(name: &str, arguments: &[Val<'a>]) -> Option<Val<'a>> {
    let find = |name: &str| NAMED.into_iter().find(|known| *known == name).map(Val::Format);
    match (name, arguments) {
        ("format.named", [Val::String(name)]) => Some(Val::maybe(find(name))),
        ("format.uri", []) => Some(Val::Format("uri")),
        ("validate", [Val::Format(form), Val::String(text)]) => {
            let complaints = match *form {
                "dns1035Label" => names::is_dns1035_label(text),
                "dns1123Label" => names::is_dns1123_label(text),
                "dns1123Subdomain" => names::is_dns1123_subdomain(text),
                "labelValue" => names::is_label_value(text),
                "qualifiedName" => names::is_qualified_name(text),
                form if formats::is(form, text) => Vec::new(),
                form => vec![format!("invalid {form}")],
            };
            let complaints = Some(complaints).filter(|complaints| !complaints.is_empty());
            Some(Val::maybe(complaints.map(|all| Val::list(all.into_iter().map(Val::text).collect()))))
        }
        (name, []) => name.strip_prefix("format.").and_then(find),
        _ => None,
    }
}
