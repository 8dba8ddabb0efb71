//! The options that a container's variables give, under the names that the node uses for handlers.

use std::io;
use std::path::{Path, PathBuf};

use super::Options;
use super::wire::invalid;
use crate::net::{self, Tls};

impl Options {
    /// Reads `SAMPAN_MQTT_BROKER`, `_USERNAME`, `_PASSWORD`, `_TLS_DIR`, `_KEEP_ALIVE` and `_CLIENT_ID`, for which
    /// `client_id` is the default. Returns `None` if no broker is named.
    ///
    /// # Errors
    /// When a variable is invalid; the message names it.
    pub fn from_env(client_id: &str, outbox: impl Into<PathBuf>) -> io::Result<Option<Self>> {
        read(&|name| std::env::var(format!("SAMPAN_MQTT_{name}")).ok(), client_id, outbox.into())
    }
}

fn read(
    get: &dyn Fn(&str) -> Option<String>,
    client_id: &str,
    outbox: PathBuf,
) -> io::Result<Option<Options>> {
    let trimmed = |name| get(name).map(|text| text.trim().to_owned()).filter(|text| !text.is_empty());
    let Some(url) = trimmed("BROKER") else { return Ok(None) };
    let (address, is_secure) = parse_url(&url).ok_or_else(|| {
        invalid("invalid SAMPAN_MQTT_BROKER: expected mqtt://HOST:PORT or mqtts://HOST:PORT")
    })?;
    let mut options = Options::new(address, trimmed("CLIENT_ID").as_deref().unwrap_or(client_id), outbox);
    options.tls = match (trimmed("TLS_DIR"), is_secure) {
        (None, _) => is_secure.then(Tls::default),
        (Some(_), false) => return Err(invalid("SAMPAN_MQTT_TLS_DIR needs a broker with mqtts://")),
        (Some(directory), true) => Some(
            Tls::from_secret(Path::new(&directory))
                .map_err(|error| invalid(format!("invalid SAMPAN_MQTT_TLS_DIR: {error}")))?,
        ),
    };
    options.login = match (trimmed("USERNAME"), get("PASSWORD").filter(|text| !text.is_empty())) {
        (None, Some(_)) => return Err(invalid("SAMPAN_MQTT_PASSWORD needs SAMPAN_MQTT_USERNAME")),
        (name, password) => name.map(|name| (name, password.unwrap_or_default())),
    };
    if let Some(seconds) = trimmed("KEEP_ALIVE") {
        let error = |_| invalid(format!("invalid SAMPAN_MQTT_KEEP_ALIVE \"{seconds}\": expected 0 to 65535"));
        options.keep_alive = seconds.parse().map_err(error)?;
    }
    Ok(Some(options))
}

/// The address with its port, and whether it needs TLS.
fn parse_url(url: &str) -> Option<(String, bool)> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("mqtt", url));
    let (port, is_secure) = match scheme {
        "mqtt" | "tcp" => (1883, false),
        "mqtts" | "ssl" | "tls" => (8883, true),
        _ => return None,
    };
    let rest = Some(rest.trim_end_matches('/')).filter(|rest| !rest.contains(['@', '?', ' ']))?;
    let has_port = rest.contains(':') && !rest.ends_with(']');
    let address = if has_port { rest.to_owned() } else { format!("{rest}:{port}") };
    net::split(&address).is_ok().then_some((address, is_secure))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(variables: &[(&str, &str)]) -> io::Result<Option<Options>> {
        let get = |name: &str| variables.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned());
        read(&get, "default", PathBuf::new())
    }

    #[test]
    fn the_scheme_gives_the_port_and_tls() {
        assert!(options(&[]).unwrap().is_none());
        for (url, address, is_secure) in [
            ("mqtt://broker", "broker:1883", false),
            ("mqtts://[::1]/\n", "[::1]:8883", true),
            ("broker:1884", "broker:1884", false),
        ] {
            let options = options(&[("BROKER", url)]).unwrap().unwrap();
            assert_eq!((options.address.as_str(), options.tls.is_some()), (address, is_secure));
        }
    }

    #[test]
    fn an_invalid_variable_is_named() {
        for (name, value) in [
            ("BROKER", "ws://broker"),
            ("BROKER", "mqtt://user@broker"),
            ("BROKER", "mqtt://broker:x"),
            ("TLS_DIR", "/"),
            ("PASSWORD", "secret"),
            ("KEEP_ALIVE", "soon"),
        ] {
            let error = options(&[(name, value), ("BROKER", "broker")]).err().unwrap();
            assert!(error.to_string().contains(name), "{error}");
        }
    }
}
