//! The URL that `--server` has named, which an agent keeps for later starts. Behind a proxy or a forwarded port it is the
//! only way to the servers: the addresses that they announce cannot be reached from there.

use std::path::Path;
use std::sync::Arc;

use sampan_agent::LinkState;
use sampan_http::proxy::Proxies;
use sampan_transport::ProxyRoute;
use sampan_util::kept;

use sampan_config::settings::AgentSettings;

/// The file in the data directory, with a URL on each line.
const FILE: &str = "tls/server-url";

/// The URLs that a given one stands for, each with a port: without one, it is the API's port or that of HTTPS.
pub(super) fn candidates(url: &str) -> Vec<String> {
    let has_port = url.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if has_port { vec![url.to_owned()] } else { vec![format!("{url}:6443"), format!("{url}:443")] }
}

/// Returns the URLs of `--server`, or else those of an earlier start. The machine must have joined.
pub(crate) fn remember(settings: &AgentSettings) -> Vec<String> {
    let path = settings.node.data_dir.join(FILE);
    let file = kept::read(&path).ok().flatten().unwrap_or_default();
    let content = kept::verified(&file).inspect_err(|error| kept::repaired(&path, error)).unwrap_or_default();
    let text = String::from_utf8_lossy(content);
    // Without its line feed, a line was truncated.
    let lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    let stored: Vec<String> = lines.filter(|line| line.starts_with("https://")).map(str::to_owned).collect();
    let Some(join) = &settings.join else { return stored };
    let given = candidates(&join.url);
    if !stored.is_empty() && stored.iter().all(|url| given.contains(url)) {
        return stored;
    }
    store(&settings.node.data_dir, &given);
    given
}

/// Stores the URLs for later starts.
pub(super) fn store(data_dir: &Path, urls: &[String]) {
    let path = data_dir.join(FILE);
    let content = kept::with_checksum(format!("{}\n", urls.join("\n")).as_bytes());
    if let Err(error) = sampan_util::file::replace_private(&path, &content) {
        tracing::warn!(%error, path = %path.display(), "failed to store the server's URL; later starts may need --server");
    }
}

/// The `host:port` of each URL.
pub(crate) fn addresses(urls: &[String]) -> Vec<String> {
    urls.iter().filter_map(|url| url.strip_prefix("https://")).map(str::to_owned).collect()
}

/// The route to these URLs through the proxy of the environment, if that has one.
pub(crate) fn proxy_route(urls: &[String]) -> Arc<ProxyRoute> {
    Arc::new(ProxyRoute::new(Proxies::from_environment(), &addresses(urls)))
}

/// Adds the given URLs to those at which certificates are requested: last while the node is connected directly, else
/// first.
pub(crate) fn with_given(given: &[String], link: &LinkState, mut known: Vec<String>) -> Vec<String> {
    // A connection through a proxy has the unspecified address.
    known.retain(|url| !url.starts_with("https://0.0.0.0:"));
    if link.connected.as_ref().is_some_and(|connected| !connected.remote.ip().is_unspecified()) {
        let missing: Vec<String> = given.iter().filter(|url| !known.contains(url)).cloned().collect();
        return [known, missing].concat();
    }
    known.retain(|url| !given.contains(url));
    [given.to_vec(), known].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_without_a_port_stands_for_both() {
        assert_eq!(candidates("https://host"), ["https://host:6443", "https://host:443"]);
        assert_eq!(candidates("https://[::1]"), ["https://[::1]:6443", "https://[::1]:443"]);
        assert_eq!(candidates("https://[::1]:7"), ["https://[::1]:7"]);
    }
}
