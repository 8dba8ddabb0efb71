//! What comes before TOML: encodings, comments and variables. Lines keep their numbers.

/// Looks up an environment variable.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The text of a file in UTF-8 or, with a byte order mark, UTF-16. Invalid bytes are replaced: comments may have them.
pub fn decode(bytes: &[u8]) -> String {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8_lossy(rest).into_owned(),
    }
}

pub fn without_comments(text: &str) -> String {
    rewrite(text, None).0
}

/// Removes comments and replaces variables. One that is not set stays as it is, as in Telegraf.
/// Also returns how deeply brackets and braces are nested.
pub fn expand(text: &str, variables: Variables<'_>) -> (String, usize) {
    rewrite(text, Some(variables))
}

fn rewrite(mut text: &str, variables: Option<Variables<'_>>) -> (String, usize) {
    let (mut depth, mut deepest) = (0_usize, 0);
    let (mut output, mut quote) = (String::new(), None::<&str>);
    while !text.is_empty() {
        let mut copied = 1;
        match quote {
            None if text.starts_with('#') => {
                text = text.trim_start_matches(|character| character != '\n');
                continue;
            }
            None if text.starts_with(['[', '{']) => (depth, deepest) = (depth + 1, deepest.max(depth + 1)),
            None if text.starts_with([']', '}']) => depth = depth.saturating_sub(1),
            None => {
                quote = ["\"\"\"", "'''", "\"", "'"].into_iter().find(|quote| text.starts_with(quote));
                copied = quote.map_or(1, str::len);
            }
            Some(open) if text.starts_with(open) => {
                // A string of several lines may end with quotes of its own.
                let run = text.bytes().take_while(|byte| open.as_bytes().contains(byte)).count();
                (copied, quote) = (if open.len() == 1 { 1 } else { run }, None);
            }
            Some(open) if open.starts_with('"') && text.starts_with('\\') => copied = 2,
            Some(_) => {}
        }
        if let Some((value, rest)) = variables.and_then(|variables| variable(text, variables)) {
            let escapes = quote.is_some_and(|quote| quote.starts_with('"'));
            output += &if escapes { value.replace('\\', "\\\\").replace('"', "\\\"") } else { value };
            text = rest;
        } else {
            let mut characters = text.chars();
            output.extend(characters.by_ref().take(copied));
            text = characters.as_str();
        }
    }
    (output, deepest)
}

/// The value of the variable with which the text begins, and the text after it.
fn variable<'a>(text: &'a str, variables: Variables<'_>) -> Option<(String, &'a str)> {
    let split_name = |text: &'a str| {
        let rest =
            text.trim_start_matches(|character: char| character.is_ascii_alphanumeric() || character == '_');
        text.split_at_checked(text.len() - rest.len()).filter(|(name, _)| !name.is_empty())
    };
    let text = text.strip_prefix('$')?;
    let Some(braced) = text.strip_prefix('{') else {
        let (name, rest) = split_name(text)?;
        return Some((variables(name)?, rest));
    };
    let (name, rest) = split_name(braced)?;
    let (modifier, rest) = rest.split_at_checked(rest.find(['}', '\n', '{'])?)?;
    // Values from files and Secrets often end with a line break.
    let value = variables(name).map(|value| value.trim_end_matches(['\r', '\n']).to_owned());
    let (value, modifier) = match modifier.strip_prefix(':') {
        Some(modifier) => (value.filter(|value| !value.is_empty()), modifier),
        None => (value, modifier),
    };
    let value = match modifier.strip_prefix('-') {
        Some(default) => value.unwrap_or_else(|| default.to_owned()),
        None => value.filter(|_| modifier.is_empty() || modifier.starts_with('?'))?,
    };
    Some((value, rest.strip_prefix('}')?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_replaced_outside_of_comments() {
        let variables = |name: &str| match name {
            "A" => Some("1".to_owned()),
            "EMPTY" => Some(String::new()),
            "QUOTED" => Some("a\"b".to_owned()),
            _ => None,
        };
        for (text, expected) in [
            ("a = ${A} # it's ${A}\nb = \"$A#\"", "a = 1 \nb = \"1#\""),
            ("${B:-2} ${EMPTY:-3} ${EMPTY-4}. ${A:?unset}", "2 3 . 1"),
            ("'${B} $B ${B:?unset} ${A' $", "'${B} $B ${B:?unset} ${A' $"),
            (r##""\"#${QUOTED}" '\'#"##, r##""\"#a\"b" '\'"##),
            ("\"\"\"\n# \"a\"\"\"\" # b", "\"\"\"\n# \"a\"\"\"\" "),
        ] {
            assert_eq!(expand(text, &variables).0, expected);
        }
    }
}
