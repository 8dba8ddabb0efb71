//! Translates regular expressions from Go's syntax, which definitions are written for, to that of the `regex` crate.
//!
//! In Go, `\d`, `\s`, `\w` and `\b` know only ASCII, a brace that begins no repetition is an ordinary character, and
//! classes have neither nested classes nor set operations.

/// The same expression for the `regex` crate, with its `octal` option.
pub(super) fn translate(pattern: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(pattern.len()), pattern);
    while let Some(next) = take(&mut rest) {
        match next {
            '\\' => drop(escape(&mut rest, &mut out)),
            '[' => class(&mut rest, &mut out),
            '{' if !is_repetition(rest) => out.push_str(r"\{"),
            other => out.push(other),
        }
    }
    out
}

fn take(rest: &mut &str) -> Option<char> {
    let mut characters = rest.chars();
    let first = characters.next()?;
    *rest = characters.as_str();
    Some(first)
}

/// Takes the text before `end` and drops `end`; takes everything if there is no `end`.
fn take_until<'a>(rest: &mut &'a str, end: &str) -> &'a str {
    let (taken, after) = rest.split_once(end).unwrap_or((rest, ""));
    *rest = after;
    taken
}

/// Whether the text after a brace is like `2}`, `2,}` or `2,5}`.
fn is_repetition(text: &str) -> bool {
    let digit = |c: char| c.is_ascii_digit();
    let after = text.trim_start_matches(digit);
    text.starts_with(digit)
        && after.strip_prefix(',').unwrap_or(after).trim_start_matches(digit).starts_with('}')
}

/// Translates what follows a backslash. Returns whether it is a single character.
fn escape(rest: &mut &str, out: &mut String) -> bool {
    let letter = take(rest);
    match letter {
        Some('d') => out.push_str("[0-9]"),
        Some('D') => out.push_str("[^0-9]"),
        Some('w') => out.push_str("[0-9A-Za-z_]"),
        Some('W') => out.push_str("[^0-9A-Za-z_]"),
        Some('s') => out.push_str(r"[\t\n\f\r ]"),
        Some('S') => out.push_str(r"[^\t\n\f\r ]"),
        Some('b') => out.push_str(r"(?-u:\b)"),
        Some('Q') => out.push_str(&regex::escape(take_until(rest, r"\E"))),
        Some(sign @ ('<' | '>')) => out.push(sign),
        other => out.extend(std::iter::once('\\').chain(other)),
    }
    match letter {
        Some('p' | 'P' | 'x') if rest.starts_with('{') => out.extend([take_until(rest, "}"), "}"]),
        Some('p' | 'P') => out.extend(take(rest)),
        Some('x') => out.extend([take(rest), take(rest)].into_iter().flatten()),
        _ => {}
    }
    !matches!(letter, Some('d' | 'D' | 'w' | 'W' | 's' | 'S' | 'p' | 'P'))
}

/// Translates what follows the bracket that opens a class.
fn class(rest: &mut &str, out: &mut String) {
    out.push('[');
    if rest.starts_with('^') {
        out.extend(take(rest));
    }
    // The first member may be a closing bracket.
    loop {
        if member(rest, out) && rest.starts_with('-') && !rest.starts_with("-]") {
            out.extend(take(rest));
            member(rest, out);
        }
        if rest.is_empty() || rest.starts_with(']') {
            return out.extend(take(rest));
        }
    }
}

/// Translates one member of a class. Returns whether it is a single character, which can begin a range.
fn member(rest: &mut &str, out: &mut String) -> bool {
    let in_name = |c: char| c.is_ascii_lowercase() || c == '^';
    if rest.strip_prefix("[:").is_some_and(|name| name.trim_start_matches(in_name).starts_with(":]")) {
        out.extend([take_until(rest, "]"), "]"]);
        return false;
    }
    match take(rest) {
        Some('\\') => return escape(rest, out),
        Some(sign @ ('[' | ']' | '-' | '&' | '~')) => out.extend(['\\', sign]),
        other => out.extend(other),
    }
    true
}

#[cfg(test)]
mod tests {
    use crate::structural::patterns::compile;

    #[test]
    fn patterns_mean_what_they_mean_in_go() {
        for (pattern, matching, other) in [
            (r"^\w{1,253}$", "a_1", "ä"),
            (r"^[a-c\d-_]+$", "b1-_", "A"),
            (r"^[#[\]&&~~]+$", "[]&~", "a"),
            (r"^[]a-]+$", "]-a", "b"),
            (r"^[^/\0]+$", "a0", "a\0"),
            (r"^[\x41-\x{43}[:digit:]]+$", "B7", "D"),
            (r"^\${a}{{b}}c{,2}$", "${a}{{b}}c{,2}", "$a"),
            (r"^\<\Qa.b\E\>$", "<a.b>", "<axb>"),
            (r"^(?i)\p{L}\pN\bx?", "Ä1", "11"),
        ] {
            let compiled = compile(pattern).unwrap();
            assert!(compiled.is_match(matching) && !compiled.is_match(other), "{pattern}");
        }
        for invalid in ["(", "[a", "[", "a\\", "[z-a]"] {
            assert!(compile(invalid).is_err(), "{invalid}");
        }
    }
}
