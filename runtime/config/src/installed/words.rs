//! Command lines as words: splitting them, replacing variables, and finding an option. Pure.

use std::collections::BTreeMap;

/// Whose rules of quoting apply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Quoting {
    /// A backslash escapes everywhere.
    Systemd,
    /// A backslash is an ordinary character between single quotes.
    Shell,
}

/// Splits a line at the spaces outside of quotes, and removes quotes and escapes.
pub(super) fn split(line: &str, quoting: Quoting) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        if quote.is_none() && character.is_whitespace() {
            words.extend(word.take());
            continue;
        }
        let word = word.get_or_insert_default();
        let can_escape = quoting == Quoting::Systemd || quote != Some('\'');
        match character {
            '\\' if can_escape => word.extend(characters.next()),
            '\'' | '"' if quote.is_none() => quote = Some(character),
            _ if quote == Some(character) => quote = None,
            _ => word.push(character),
        }
    }
    words.extend(word);
    words
}

/// Replaces variables as systemd does: the word `$NAME` by the words of its value, `${NAME}` by its value, `$$` by `$`.
pub(super) fn expand(words: &[String], variables: &BTreeMap<String, String>) -> Vec<String> {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    let mut expanded = Vec::new();
    for word in words {
        if let Some(name) = word.strip_prefix('$')
            && !name.starts_with(['$', '{'])
        {
            expanded.extend(split(value(name), Quoting::Systemd));
            continue;
        }
        let mut text = String::new();
        let mut rest = word.as_str();
        while let Some((before, after)) = rest.split_once('$') {
            text.push_str(before);
            if let Some((name, after)) = after.strip_prefix('{').and_then(|inner| inner.split_once('}')) {
                text.push_str(value(name));
                rest = after;
            } else {
                text.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
            }
        }
        expanded.push(text + rest);
    }
    expanded
}

/// The last value of an option among words that may have options of another version.
pub fn option_value<'a>(words: &'a [String], long: &str, short: Option<char>) -> Option<&'a str> {
    let long = format!("--{long}");
    let short = short.map(|letter| format!("-{letter}"));
    let mut found = None;
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if *word == long || Some(word) == short.as_ref() {
            found = words.next().map(String::as_str);
        } else if let Some(value) = word.strip_prefix(&long).and_then(|rest| rest.strip_prefix('=')) {
            found = Some(value);
        } else if let Some(value) = short.as_ref().and_then(|short| word.strip_prefix(short)) {
            found = Some(value.strip_prefix('=').unwrap_or(value));
        }
    }
    found
}
