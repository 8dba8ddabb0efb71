//! Host names: exact, or with a wildcard for one or more labels.

use sampan_api::gateway::host_matches;

/// The pattern for the hosts that match both patterns; `None` if there are none.
pub(super) fn common(a: &str, b: &str) -> Option<String> {
    // If two patterns overlap, one of them contains the other.
    let within = |outer: &str, inner: &str| outer.is_empty() || outer == inner || host_matches(outer, inner);
    match (within(a, b), within(b, a)) {
        (true, _) if !b.is_empty() => Some(b.to_owned()),
        (_, true) | (true, _) => Some(a.to_owned()),
        _ => None,
    }
}

/// A sort key: the more specific a pattern, the smaller.
pub(super) fn rank(pattern: &str) -> (u8, std::cmp::Reverse<usize>) {
    let kind = if pattern.is_empty() {
        2
    } else if pattern.starts_with('*') {
        1
    } else {
        0
    };
    (kind, std::cmp::Reverse(pattern.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_two_patterns_have_in_common() {
        for (a, b, both) in [
            ("", "", Some("")),
            ("", "a.b", Some("a.b")),
            ("a.b", "", Some("a.b")),
            ("*.b", "a.b", Some("a.b")),
            ("x.a.b", "*.b", Some("x.a.b")),
            ("*.b", "*.a.b", Some("*.a.b")),
            ("*.b", "b", None),
            ("a.b", "c.b", None),
            ("*.a.b", "*.c.b", None),
        ] {
            assert_eq!(common(a, b).as_deref(), both, "{a} {b}");
        }
    }
}
