//! Finds the subscriptions that select a topic.
//!
//! Filters are indexed by their levels before the first wildcard, so a message is compared only with those that begin
//! like its topic.

use std::collections::BTreeMap;

use sampan_mqtt_wire::server::Options;
use sampan_mqtt_wire::topic;

use crate::message::QueueId;

#[derive(Default)]
pub struct Routes {
    exact: BTreeMap<String, Vec<Route>>,
    /// The keys are empty, or end with a slash.
    wildcards: BTreeMap<String, Vec<Route>>,
}

pub struct Route {
    pub filter: String,
    pub queue: QueueId,
    pub options: Options,
    pub id: Option<u32>,
}

/// Whether a filter is meant as a shared subscription.
pub fn is_shared(filter: &str) -> bool {
    filter.starts_with("$share/") || filter.starts_with("$queue/")
}

/// A filter without the prefix of a shared subscription; `None` if either is invalid.
pub fn plain(filter: &str) -> Option<&str> {
    let rest = match filter.strip_prefix("$share/") {
        Some(rest) => rest.split_once('/').filter(|(group, _)| topic::is_name(group))?.1,
        None => filter.strip_prefix("$queue/").unwrap_or(filter),
    };
    Some(rest).filter(|rest| topic::is_filter(rest) && !is_shared(rest))
}

/// A filter as its prefix of a shared subscription, if it has one, and the rest.
pub fn split(filter: &str) -> (&str, &str) {
    let rest = plain(filter).unwrap_or(filter);
    (filter.strip_suffix(rest).unwrap_or_default(), rest)
}

impl Routes {
    fn index<'a>(&mut self, filter: &'a str) -> (&mut BTreeMap<String, Vec<Route>>, &'a str) {
        match filter.split_once(['+', '#']) {
            Some((prefix, _)) => (&mut self.wildcards, prefix),
            None => (&mut self.exact, filter),
        }
    }

    /// Adds a route, or replaces that of the same queue and filter.
    pub fn insert(&mut self, route: Route) {
        self.remove(&route.filter, route.queue);
        let (index, key) = self.index(&route.filter);
        index.entry(key.to_owned()).or_insert_with(|| Vec::with_capacity(1)).push(route);
    }

    pub fn remove(&mut self, filter: &str, queue: QueueId) {
        let (index, key) = self.index(filter);
        let Some(routes) = index.get_mut(key) else { return };
        routes.retain(|route| route.queue != queue || route.filter != filter);
        if routes.is_empty() {
            index.remove(key);
        } else if routes.len() < routes.capacity() / 4 {
            routes.shrink_to_fit();
        }
    }

    pub fn visit(&self, name: &str, mut visit: impl FnMut(&Route)) {
        self.exact.get(name).into_iter().flatten().for_each(&mut visit);
        if self.wildcards.is_empty() {
            return;
        }
        // The filter `a/#` also selects `a`.
        let path = [name, "/"].concat();
        let ends = path.bytes().zip(1..).filter(|(byte, _)| *byte == b'/').map(|(_, end)| end);
        for prefix in [0].into_iter().chain(ends).filter_map(|end| path.get(..end)) {
            let routes = self.wildcards.get(prefix).into_iter().flatten();
            routes.filter(|route| topic::matches(&route.filter, name)).for_each(&mut visit);
        }
    }

    /// Whether a subscription can select the broker's own topics.
    pub fn has_system_route(&self) -> bool {
        [&self.exact, &self.wildcards].iter().any(|index| index.keys().any(|key| key.starts_with("$SYS/")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_finds_what_a_comparison_with_each_filter_finds() {
        let filters = ["#", "+", "a", "a/", "a/#", "a/+", "a/+/c", "+/b/#", "/#", "/+", "a/b/c/#", "$SYS/#"];
        let mut routes = Routes::default();
        for filter in filters.iter().chain(&filters) {
            let options = Options::from_byte(0).unwrap();
            routes.insert(Route { filter: (*filter).to_owned(), queue: QueueId(1), options, id: None });
        }
        for name in ["a", "a/", "a/b", "a/b/c", "/", "/a", "ab", "$SYS/a", "$SYS"] {
            let mut found = Vec::new();
            routes.visit(name, |route| found.push(route.filter.clone()));
            let mut expected: Vec<_> =
                filters.into_iter().filter(|filter| topic::matches(filter, name)).collect();
            found.sort();
            expected.sort_unstable();
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn a_shared_subscription_has_one_valid_prefix() {
        assert_eq!((plain("$share/g/a/#"), plain("$queue/a")), (Some("a/#"), Some("a")));
        for filter in
            ["$share/g", "$share//a", "$share/+/a", "$share/g/", "$share/g/$share/h/a", "$queue/$queue/a"]
        {
            assert_eq!(plain(filter), None, "{filter}");
        }
    }
}
