//! Topic filters, and the subjects by which `wasmcloud:messaging` names topics.
//!
//! A subject has dots where its topic has slashes. One that contains a slash is the topic itself, which is how topics
//! with dots are written; `./` before it is dropped, which is how a topic with dots and one level is written.

/// The prefix of a subject whose rest is the topic.
const VERBATIM: &str = "./";

/// Whether a filter selects a topic. The prefix of a shared subscription does not count.
pub fn matches(filter: &str, topic: &str) -> bool {
    let shared = filter.strip_prefix("$share/").and_then(|rest| Some(rest.split_once('/')?.1));
    let filter = shared.or_else(|| filter.strip_prefix("$queue/")).unwrap_or(filter);
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    let mut levels = topic.split('/');
    for wanted in filter.split('/') {
        if wanted == "#" {
            return true;
        }
        if !levels.next().is_some_and(|level| wanted == "+" || wanted == level) {
            return false;
        }
    }
    levels.next().is_none()
}

/// Whether the filter `wide` selects all that `narrow` does, in the same group.
pub fn covers(wide: &str, narrow: &str) -> bool {
    let mut levels = narrow.split('/');
    for (index, wanted) in wide.split('/').enumerate() {
        let level = levels.next();
        // A wildcard selects neither the broker's own topics nor a group's prefix.
        let is_first = index == 0
            || (index == 1 && wide.starts_with("$queue/"))
            || (index == 2 && wide.starts_with("$share/"));
        let is_hidden = is_first && level.is_some_and(|level| level.starts_with('$'));
        match wanted {
            "#" => return !is_hidden,
            "+" if !is_hidden && level.is_some_and(|level| level != "#") => {}
            _ if level == Some(wanted) => {}
            _ => return false,
        }
    }
    levels.next().is_none()
}

/// Whether a string can be the topic of a message: it is not empty, and has no wildcards.
pub fn is_name(name: &str) -> bool {
    !name.is_empty() && !name.bytes().any(|byte| matches!(byte, b'+' | b'#'))
}

/// Whether a string is a filter: each wildcard is a whole level, and `#` is the last one.
pub fn is_filter(filter: &str) -> bool {
    let mut levels = filter.rsplit('/').enumerate();
    !filter.is_empty()
        && levels.all(|level| matches!(level, (0, "#") | (_, "+")) || !level.1.contains(['#', '+']))
}

/// The topic of a subject.
pub fn from_subject(subject: &str) -> String {
    match subject.strip_prefix(VERBATIM) {
        Some(topic) => topic.to_owned(),
        None if subject.contains('/') => subject.to_owned(),
        None => subject.replace('.', "/"),
    }
}

/// The subject of a topic.
pub fn to_subject(topic: &str) -> String {
    if !topic.contains('.') {
        topic.replace('/', ".")
    } else if topic.contains('/') && !topic.starts_with(VERBATIM) {
        topic.to_owned()
    } else {
        format!("{VERBATIM}{topic}")
    }
}

/// The filter for a subject with the wildcards `*` and `>`.
pub fn filter_from_subject(pattern: &str) -> String {
    let topic = from_subject(pattern);
    let levels = topic.split('/').map(|level| match level {
        "*" => "+",
        // Unlike `#`, it needs at least one level.
        ">" => "+/#",
        level => level,
    });
    levels.collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_selects_topics_level_by_level() {
        for (filter, topic, is_selected) in [
            ("a/b", "a/b", true),
            ("a/b", "a/b/c", false),
            ("a/+", "a/", true),
            ("a/+", "a", false),
            ("a/#", "a", true),
            ("#", "$SYS/load", false),
            ("$SYS/#", "$SYS/load", true),
            ("$share/group/a/+", "a/b", true),
            ("$share/group/a/+", "group/a/b", false),
        ] {
            assert_eq!(matches(filter, topic), is_selected, "{filter} for {topic}");
        }
    }

    #[test]
    fn each_topic_has_a_subject_that_leads_back_to_it() {
        for (topic, subject) in [
            ("a", "a"),
            ("a/b/c", "a.b.c"),
            ("/a//", ".a.."),
            ("spBv1.0/plant", "spBv1.0/plant"),
            ("a.b", "./a.b"),
            ("./a", "././a"),
        ] {
            assert_eq!((to_subject(topic).as_str(), from_subject(subject).as_str()), (subject, topic));
        }
        assert_eq!(from_subject("a/b"), "a/b");
        assert_eq!(filter_from_subject("a.*.c*.>"), "a/+/c*/+/#");
    }
}
