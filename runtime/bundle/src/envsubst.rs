//! `${VAR}` in one string, in the forms of the shell that Flux supports. Pure.
//!
//! `$VAR` without braces is left alone, and `$${VAR}` becomes `${VAR}`. A value is never searched for variables.

use std::collections::BTreeSet;

use crate::Variables;

/// How deeply expressions may be nested.
const MAX_DEPTH: usize = 16;
/// By how many bytes a string may grow. Nested replacements multiply its length.
const MAX_GROWTH: usize = 1 << 20;

/// Why the variables in a string cannot be replaced.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExpandError {
    /// Holds the start of the expression.
    #[error("malformed variable ${{{0}}}; write $${{ for a literal ${{")]
    Malformed(String),
    #[error("variables add more than {MAX_GROWTH} bytes to one string")]
    TooLong,
}

/// Replaces expressions, and records which variables they name.
pub(crate) struct Expander<'a> {
    /// `None` at a site without variables.
    variables: Option<&'a Variables>,
    /// Whether an expression that needs a missing value stays as it is written.
    pub(crate) keeps_undefined: bool,
    /// How often a variable without a value or a default was used.
    misses: usize,
    /// The variables that the string in progress assigns, at a site without variables. Their defaults are the shell's.
    assigned: BTreeSet<String>,
    pub(crate) named: BTreeSet<String>,
    /// Those that have neither a value nor a default.
    pub(crate) undefined: BTreeSet<String>,
}

impl<'a> Expander<'a> {
    pub(crate) fn new(variables: Option<&'a Variables>) -> Self {
        Self {
            variables,
            keeps_undefined: variables.is_none(),
            misses: 0,
            assigned: BTreeSet::new(),
            named: BTreeSet::new(),
            undefined: BTreeSet::new(),
        }
    }

    /// The string with all expressions replaced; the error names a malformed one.
    pub(crate) fn expand(&mut self, text: &str) -> Result<String, ExpandError> {
        if self.variables.is_none() && text.contains("${") {
            self.assigned = assignments(text);
        }
        self.nested(text, 0)
    }

    fn nested(&mut self, text: &str, depth: usize) -> Result<String, ExpandError> {
        let (mut result, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once("${") {
            result.push_str(before);
            if before.ends_with('$') {
                result.push('{');
                rest = after;
                continue;
            }
            let malformed = || {
                let shown: String =
                    after.chars().take_while(|sign| !"}\n".contains(*sign)).take(40).collect();
                ExpandError::Malformed(shown)
            };
            let (expression, after) =
                split(after, '}').filter(|_| depth < MAX_DEPTH).ok_or_else(malformed)?;
            let misses = self.misses;
            let value = self.evaluate(expression, depth + 1)?.ok_or_else(malformed)?;
            if self.keeps_undefined && self.misses > misses && depth == 0 {
                result.extend(["${", expression, "}"]);
            } else {
                result.push_str(&value);
            }
            check_growth(result.len().saturating_sub(text.len()))?;
            rest = after;
        }
        Ok(result + rest)
    }

    /// The value of what stands between the braces; `None` if it is malformed.
    fn evaluate(&mut self, expression: &str, depth: usize) -> Result<Option<String>, ExpandError> {
        let counted = expression.strip_prefix('#');
        let expression = counted.unwrap_or(expression);
        let (name, operation) =
            expression.split_at(expression.find(|sign| !is_name(sign)).unwrap_or(expression.len()));
        if name.is_empty() || (counted.is_some() && !operation.is_empty()) {
            return Ok(None);
        }
        self.named.insert(name.to_owned());
        let is_argument = self.variables.is_none() && name.bytes().all(|sign| sign.is_ascii_digit());
        self.misses += usize::from(is_argument || self.assigned.contains(name));
        let defined = self.variables.and_then(|variables| variables.get(name));
        let value = defined.map_or("", String::as_str);
        if let Some(default) = [":=", ":-", "=", "-"].iter().find_map(|sign| operation.strip_prefix(sign)) {
            return if value.is_empty() {
                self.nested(default, depth).map(Some)
            } else {
                Ok(Some(value.to_owned()))
            };
        }
        if defined.is_none() {
            self.undefined.insert(name.to_owned());
            self.misses += 1;
        }
        if let Some(other) = operation.strip_prefix(":+") {
            return if value.is_empty() {
                Ok(Some(String::new()))
            } else {
                self.nested(other, depth).map(Some)
            };
        }
        if counted.is_some() {
            return Ok(Some(value.chars().count().to_string()));
        }
        if let Some(arguments) = operation.strip_prefix('/') {
            let (mode, arguments) = match arguments.split_at_checked(1) {
                Some((mode @ ("/" | "#" | "%"), rest)) => (mode, rest),
                _ => ("", arguments),
            };
            let (old, new) = split(arguments, '/').unwrap_or((arguments, ""));
            let old = self.nested(&old.replace("\\/", "/"), depth)?;
            let new = self.nested(&new.replace("\\/", "/"), depth)?;
            if mode == "/" && !old.is_empty() {
                check_growth(value.matches(&old).count().saturating_mul(new.len()))?;
            }
            return Ok(Some(replace(value, mode, &old, &new)));
        }
        Ok(transform(value, &self.nested(operation, depth)?))
    }
}

/// Escapes each `${` unless `is_variable` accepts it. That gets the variable's name, or `None` if the expression is malformed.
pub(crate) fn escape_unless(text: &str, is_variable: &mut dyn FnMut(Option<&str>) -> bool) -> String {
    let mut result = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${") {
        result.push_str(before);
        rest = after;
        if before.ends_with('$') {
            result.push_str("${");
            continue;
        }
        let parts = split(after, '}');
        let name = parts.and_then(|(expression, _)| variable_in(expression));
        match (is_variable(name), parts) {
            (true, Some((expression, after))) => {
                result.extend(["${", expression, "}"]);
                rest = after;
            }
            (true, None) => result.push_str("${"),
            // The expressions within it are looked at on their own.
            (false, _) => result.push_str("$${"),
        }
    }
    result + rest
}

/// The name of the variable in what stands between the braces, unless that is malformed.
fn variable_in(expression: &str) -> Option<&str> {
    let no_values = Variables::new();
    Expander::new(Some(&no_values)).evaluate(expression, 1).ok()??;
    expression.trim_start_matches('#').split(|sign| !is_name(sign)).next()
}

fn is_name(sign: char) -> bool {
    sign.is_ascii_alphanumeric() || sign == '_'
}

/// The names that a script assigns at the start of a command. `PORT=${PORT:=80}`, as in a file of settings, does not count.
pub(crate) fn assignments(script: &str) -> BTreeSet<String> {
    let assigned = |command: &str| {
        let (words, value) = command.split_once('=')?;
        let name = words.split_whitespace().next_back().filter(|name| name.chars().all(is_name))?;
        (words.ends_with(name) && !value.contains(&format!("${{{name}"))).then(|| name.to_owned())
    };
    script.split(['\n', ';', '&']).filter_map(assigned).collect()
}

fn check_growth(bytes: usize) -> Result<(), ExpandError> {
    if bytes > MAX_GROWTH {
        return Err(ExpandError::TooLong);
    }
    Ok(())
}

/// Splits at the first `end` that is outside nested expressions and not an escaped slash.
fn split(text: &str, end: char) -> Option<(&str, &str)> {
    let (mut depth, mut previous) = (0_usize, ' ');
    for (at, sign) in text.char_indices() {
        match (previous, sign) {
            ('\\', '/') => {}
            ('$', '{') => depth += 1,
            (_, '}') if depth > 0 => depth -= 1,
            _ if sign == end && depth == 0 => return Some((text.get(..at)?, text.get(at + 1..)?)),
            _ => {}
        }
        previous = sign;
    }
    None
}

fn replace(value: &str, mode: &str, old: &str, new: &str) -> String {
    match mode {
        "#" => value.strip_prefix(old).map_or_else(|| value.to_owned(), |rest| format!("{new}{rest}")),
        "%" => value.strip_suffix(old).map_or_else(|| value.to_owned(), |rest| format!("{rest}{new}")),
        _ if old.is_empty() => value.to_owned(),
        "/" => value.replace(old, new),
        _ => value.replacen(old, new, 1),
    }
}

/// Changes the case of a value, or cuts it; `None` for an unknown operation.
fn transform(value: &str, operation: &str) -> Option<String> {
    let (first, others) = value.split_at(value.chars().next().map_or(0, char::len_utf8));
    match operation {
        "" => return Some(value.to_owned()),
        "^^" => return Some(value.to_uppercase()),
        ",," => return Some(value.to_lowercase()),
        "^" => return Some(first.to_uppercase() + others),
        "," => return Some(first.to_lowercase() + others),
        _ => {}
    }
    if let Some(range) = operation.strip_prefix(':') {
        let (from, length) =
            range.split_once(':').map_or((range, None), |(from, length)| (from, Some(length)));
        let from: isize = from.trim().parse().ok()?;
        let from =
            usize::try_from(from).unwrap_or_else(|_| value.chars().count().saturating_add_signed(from));
        let length: usize = length.map_or(Some(usize::MAX), |length| length.trim().parse().ok())?;
        return Some(value.chars().skip(from).take(length).collect());
    }
    let sign = ["##", "#", "%%", "%"].into_iter().find(|sign| operation.starts_with(sign))?;
    let pattern = glob::Pattern::new(operation.strip_prefix(sign)?).ok()?;
    let mut cuts = (0..=value.len()).filter_map(|at| value.split_at_checked(at));
    let kept = match sign {
        "#" => cuts.find(|(head, _)| pattern.matches(head)).map(|(_, tail)| tail),
        "##" => cuts.rfind(|(head, _)| pattern.matches(head)).map(|(_, tail)| tail),
        "%" => cuts.rfind(|(_, tail)| pattern.matches(tail)).map(|(head, _)| head),
        _ => cuts.find(|(_, tail)| pattern.matches(tail)).map(|(head, _)| head),
    };
    Some(kept.unwrap_or(value).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_have_the_values_of_the_shell() {
        let pairs = [("A", "eu.west.eu"), ("B", "Kiel"), ("EMPTY", ""), ("TRICK", "${A}")];
        let variables: Variables = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        for (text, expected) in [
            ("a ${B} $B $$ $(B) ${NONE}.", "a Kiel $B $$ $(B) ."),
            ("$${B} ${TRICK}", "${B} ${A}"),
            ("${B:=x} ${NONE:=x} ${EMPTY:-y} ${NONE=a:b/c} ${NONE:=${B}!}", "Kiel x y a:b/c Kiel!"),
            ("${B:+set}${NONE:+unset} ${#B}", "set 4"),
            ("${B^^} ${B,,} ${A^} ${B,}", "KIEL kiel Eu.west.eu kiel"),
            ("${A:3} ${A:3:4} ${A: -2} ${A:99}", "west.eu west eu "),
            ("${A#*.} ${A##*.} ${A%.*} ${A%%.*} ${A#x}", "west.eu eu eu.west eu eu.west.eu"),
            ("${A/eu/us} ${A//./\\/} ${A/#eu/${B}} ${A/%.eu}", "us.west.eu eu/west/eu Kiel.west.eu eu.west"),
        ] {
            assert_eq!(Expander::new(Some(&variables)).expand(text).as_deref(), Ok(expected), "{text}");
        }
        let malformed = Expander::new(Some(&variables)).expand("${a.b}").unwrap_err();
        assert_eq!(malformed.to_string(), "malformed variable ${a.b}; write $${ for a literal ${");
        for text in ["${", "${}", "${A", "${A[0]}", "${a.b}", "${A:x}", &"${X:=".repeat(99)] {
            assert!(Expander::new(Some(&variables)).expand(text).is_err(), "{text}");
        }
        let mut expander = Expander::new(Some(&variables));
        expander.expand("${B} ${EMPTY} ${X:=1} ${Y} $${Z}").unwrap();
        assert_eq!((expander.named.len(), Vec::from_iter(expander.undefined)), (4, vec!["Y".to_owned()]));
    }

    #[test]
    fn without_variables_only_defaults_and_escapes_are_replaced() {
        for text in [
            "rm -rf /data/${CACHE}/*",
            "export C=${1:-c}; rm -rf /data/${C:-}/*",
            "${A:-${B}/x} ${#A} ${A:+set} ${A%/*} ${A//a/${B:=b}}",
        ] {
            assert_eq!(Expander::new(None).expand(text).as_deref(), Ok(text));
        }
        assert_eq!(Expander::new(None).expand("${A:=1}${A:=} $${B} ${C}").as_deref(), Ok("1 ${B} ${C}"));
        assert_eq!(Expander::new(None).expand("PORT=${PORT:=80}").as_deref(), Ok("PORT=80"));
    }

    #[test]
    fn a_string_that_variables_make_too_long_is_refused() {
        let variables: Variables = [("A".to_owned(), "x".repeat(1024))].into();
        let expand = |text: &str| Expander::new(Some(&variables)).expand(text);
        assert_eq!(expand(&"${A}".repeat(1024)).unwrap().len(), 1 << 20);
        for text in ["${A}".repeat(2048), "${A//x/${A//x/${A//x/${A}}}}".to_owned()] {
            assert!(expand(&text).unwrap_err().to_string().contains("more than 1048576 bytes"));
        }
    }
}
