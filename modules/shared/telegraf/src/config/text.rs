//! What comes before TOML: encodings, comments and variables. Lines keep their numbers.

use super::budget::{self, Budget};
use super::section::Result;

/// The parser recurses, and the stack is small.
const MAX_DEPTH: usize = 10;

/// Looks up an environment variable.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The text of a file in UTF-8 or, with a byte order mark, UTF-16, without its comments. Invalid bytes are replaced:
/// comments may have them.
pub fn decode(bytes: &[u8], budget: &Budget) -> Result<String> {
    let mut scanner = Scanner::new(budget, None);
    scanner.scan(&sampan_files::decode(bytes).0)?;
    Ok(scanner.output)
}

/// Removes comments and replaces variables. One that is not set stays as it is, as in Telegraf. It refuses a text that
/// the parser's memory or stack would not hold.
pub fn expand(text: &str, variables: Variables<'_>, budget: &Budget) -> Result<String> {
    let mut scanner = Scanner::new(budget, Some(variables));
    scanner.scan(text)?;
    Ok(scanner.output)
}

/// Copies a text, and charges the budget for what parsing it will take.
struct Scanner<'a> {
    budget: &'a Budget,
    variables: Option<Variables<'a>>,
    output: String,
    /// What ends the current string.
    quote: Option<&'static str>,
    is_in_comment: bool,
    /// The open brackets and braces.
    depth: usize,
    /// The dots of the current key; `None` in a value.
    dots: Option<usize>,
}

impl<'a> Scanner<'a> {
    fn new(budget: &'a Budget, variables: Option<Variables<'a>>) -> Self {
        let output = String::new();
        Self { budget, variables, output, quote: None, is_in_comment: false, depth: 0, dots: Some(0) }
    }

    fn scan(&mut self, mut text: &str) -> Result<()> {
        while let Some(first) = text.chars().next() {
            if self.is_in_comment || (self.quote.is_none() && first == '#') {
                self.output.truncate(self.output.trim_end_matches([' ', '\t']).len());
                text = text.trim_start_matches(|character| character != '\n');
                self.is_in_comment = text.is_empty();
            } else if let Some((value, rest)) = self.variables.and_then(|variables| variable(text, variables))
            {
                self.insert(&value)?;
                text = rest;
            } else {
                let (mut characters, count) = (text.chars(), self.step(first, text)?);
                self.budget.spend(budget::BYTE * count * first.len_utf8())?;
                self.output.extend(characters.by_ref().take(count));
                text = characters.as_str();
            }
        }
        Ok(())
    }

    /// Adds a variable's value, in which no further variable is replaced.
    fn insert(&mut self, value: &str) -> Result<()> {
        let Some(quote) = self.quote else {
            let variables = self.variables.take();
            let scanned = self.scan(value);
            self.variables = variables;
            return scanned;
        };
        self.budget.spend(budget::BYTE * value.len())?;
        let escapes = quote.starts_with('"');
        self.output += &if escapes { value.replace('\\', "\\\\").replace('"', "\\\"") } else { value.into() };
        Ok(())
    }

    /// Follows the syntax at the text's beginning, and returns the number of characters to copy.
    fn step(&mut self, first: char, text: &str) -> Result<usize> {
        Ok(match self.quote {
            None => {
                self.count(first)?;
                self.quote = ["\"\"\"", "'''", "\"", "'"].into_iter().find(|quote| text.starts_with(quote));
                self.quote.map_or(1, str::len)
            }
            Some(open) if text.starts_with(open) => {
                self.quote = None;
                // A string of several lines may end with quotes of its own.
                let run = text.bytes().take_while(|byte| open.as_bytes().contains(byte));
                if open.len() == 1 { 1 } else { run.count() }
            }
            Some(open) if open.starts_with('"') && first == '\\' => 2,
            Some(_) => 1,
        })
    }

    /// Accounts for a character outside of strings.
    fn count(&mut self, character: char) -> Result<()> {
        let is_blank = |character| matches!(character, ' ' | '\t');
        let is_word = |character: char| {
            !character.is_ascii() || character.is_ascii_alphanumeric() || "_-".contains(character)
        };
        let continues_token = self.output.chars().next_back().is_some_and(|last| {
            (is_word(last) && is_word(character))
                || (is_blank(last) && is_blank(character))
                || last == '\r' && character == '\n'
        });
        let is_header = self.depth == 0 && self.dots.is_some();
        let (cost, depth, dots) = match (character, self.dots) {
            ('{', _) => (budget::TABLE, self.depth + 1, Some(0)),
            ('[', dots) => (if is_header { budget::TABLE } else { budget::LIST }, self.depth + 1, dots),
            (']' | '}', _) => (0, self.depth.saturating_sub(1), None),
            ('.', Some(dots)) => (budget::TABLE, self.depth, Some(dots + 1)),
            ('=', _) => (budget::VALUE, self.depth, None),
            (',', _) => (budget::VALUE, self.depth, Some(0)),
            ('\n', _) => (0, self.depth, Some(0)),
            (_, dots) => (0, self.depth, dots),
        };
        (self.depth, self.dots) = (depth, dots);
        if depth + dots.unwrap_or(0) > MAX_DEPTH {
            return Err(format!("tables and lists are nested more than {MAX_DEPTH} levels deep"));
        }
        self.budget.spend(cost + if continues_token { 0 } else { budget::TOKEN })
    }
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
            ("a = ${A} # it's ${A}\nb = \"$A#\"", "a = 1\nb = \"1#\""),
            ("${B:-2} ${EMPTY:-3} ${EMPTY-4}. ${A:?unset}", "2 3 . 1"),
            ("'${B} $B ${B:?unset} ${A' $", "'${B} $B ${B:?unset} ${A' $"),
            (r##""\"#${QUOTED}" '\'#"##, r##""\"#a\"b" '\'"##),
            ("\"\"\"\n# \"a\"\"\"\" # b", "\"\"\"\n# \"a\"\"\"\""),
        ] {
            assert_eq!(
                expand(text, &variables, &Budget::new(crate::image::EXAMPLE, 1 << 20)).unwrap(),
                expected
            );
        }
    }
}
