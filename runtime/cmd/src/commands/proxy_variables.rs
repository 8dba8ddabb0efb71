//! The proxy variables that `sampan install` passes on to the service.

const NAMES: [&str; 2] = ["HTTPS_PROXY", "NO_PROXY"];

/// The variables of this process, in either case. One that is not set, as under `sudo`, keeps its value from `installed`,
/// the service's present environment file; an empty one is removed.
pub(super) fn for_service(installed: &str) -> Vec<(&'static str, String)> {
    let value = |name: &str| {
        let given = [name.to_owned(), name.to_ascii_lowercase()].map(|name| std::env::var(name).ok());
        let given = given.into_iter().flatten().reduce(|a, b| if a.trim().is_empty() { b } else { a });
        let prefix = format!("{name}='");
        let kept = installed.lines().find_map(|line| line.strip_prefix(&prefix)?.strip_suffix('\''));
        let value = given.or_else(|| kept.map(str::to_owned))?;
        // The file has no way to escape these.
        let value = value.trim().replace('\'', "%27").replace(['\n', '\r'], ",");
        (!value.is_empty()).then_some(value)
    };
    NAMES.into_iter().filter_map(|name| Some((name, value(name)?))).collect()
}
