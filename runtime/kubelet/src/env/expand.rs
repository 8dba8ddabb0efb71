//! `$(VAR)` in commands, arguments, values and sub-paths.

use super::error::TooLarge;

/// The most bytes of a container's variables and arguments together. Linux starts no program with more.
pub const MAX_BYTES: usize = 2 << 20;

/// Replaces `$(NAME)` by the result of `lookup`. An unknown name is left as written; `$$`
/// is an escaped dollar sign, so `$$(NAME)` is never replaced.
///
/// The result is taken from `room`, the bytes that are left: variables that refer to each other grow exponentially.
pub fn expand(
    text: &str,
    room: &mut usize,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<String, TooLarge> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(dollar) = rest.find('$') {
        if out.len() > *room {
            return Err(TooLarge);
        }
        let (before, from) = rest.split_at(dollar);
        out.push_str(before);
        let after = from.get(1..).unwrap_or_default();
        if let Some(escaped) = after.strip_prefix('$') {
            out.push('$');
            rest = escaped;
        } else if let Some((name, tail)) = after.strip_prefix('(').and_then(|inner| inner.split_once(')')) {
            match lookup(name) {
                Some(value) => out.push_str(&value),
                None => {
                    out.push_str("$(");
                    out.push_str(name);
                    out.push(')');
                }
            }
            rest = tail;
        } else {
            out.push('$');
            rest = after;
        }
    }
    out.push_str(rest);
    *room = room.checked_sub(out.len()).ok_or(TooLarge)?;
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_replaced_as_kubernetes_does() {
        let lookup = |name: &str| match name {
            "A" => Some("1".to_owned()),
            "EMPTY" => Some(String::new()),
            "REF" => Some("$(A)".to_owned()),
            _ => None,
        };
        for (text, want) in [
            ("$(A)", "1"),
            ("x$(A)y$(A)", "x1y1"),
            ("$(NOPE)", "$(NOPE)"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$1"),
            ("$$$$(A)", "$$(A)"),
            ("$A", "$A"),
            ("$", "$"),
            ("a$", "a$"),
            ("$(A", "$(A"),
            ("$(A$(A)", "$(A$(A)"),
            ("$()", "$()"),
            ("$(EMPTY)z", "z"),
            ("$(REF)", "$(A)"),
            ("$)(A)", "$)(A)"),
            ("price: 5$ $(A)€", "price: 5$ 1€"),
        ] {
            assert_eq!(expand(text, &mut 100, lookup).unwrap(), want, "{text}");
        }
    }
}
