//! A broker's address and login, from a URL and from a container's variables. Pure.

use std::fmt;
use std::str::FromStr;

use percent_encoding::percent_decode_str;
use sampan_images::application;
use url::Url;

/// The seconds between two checks of a connection, unless the user chooses.
const DEFAULT_KEEP_ALIVE: u16 = 30;
/// The variable with the application protocol for TLS.
const ALPN: &str = "SAMPAN_MQTT_ALPN";

/// An MQTT setting of a container or of its Spin application is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SettingError {
    #[error("{name}: invalid value {value:?}: expected a number")]
    NotANumber { name: &'static str, value: String },
    /// The error does not hold the address, which may contain a password.
    #[error("the address of the MQTT broker is invalid: expected mqtt://host:port or mqtts://host:port")]
    InvalidAddress,
    #[error("{ALPN}: expected a name of at most 255 bytes, and a broker with mqtts://")]
    InvalidAlpn,
}

/// A container's environment.
#[derive(Clone, Copy)]
pub(crate) struct Variables<'a>(pub &'a [(String, String)]);

impl<'a> Variables<'a> {
    /// The value of a variable, unless it is empty.
    pub(crate) fn get(self, name: &str) -> Option<&'a str> {
        let (_, value) = self.0.iter().rfind(|(other, _)| other == name)?;
        if value.is_empty() { None } else { Some(value.as_str()) }
    }

    /// The same as a number.
    ///
    /// # Errors
    /// When it is no number of this type.
    pub(crate) fn number<T: FromStr>(self, name: &'static str) -> Result<Option<T>, SettingError> {
        let invalid = |text: &str| SettingError::NotANumber { name, value: text.to_owned() };
        self.get(name).map(|text| text.trim().parse().map_err(|_| invalid(text))).transpose()
    }
}

/// How to connect to a broker. Its `Display` leaves out the login.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Broker {
    /// The scheme of its URL.
    pub scheme: String,
    /// Its host, as in a URL.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// User name and password.
    pub login: Option<(String, String)>,
    /// The seconds between two checks of a connection.
    pub keep_alive: u16,
    /// The client ID that the URL names for publishing.
    pub publisher_id: Option<String>,
    /// Without that, the client ID of a connection that only publishes; `None` for a random one.
    pub fallback_id: Option<String>,
    /// The application protocol that the user has chosen for TLS.
    pub alpn: Option<String>,
}

impl Broker {
    /// Reads a URL such as `mqtts://user:password@host:8883?client_id=name`; `None` if it is invalid.
    pub(crate) fn parse(address: &str) -> Option<Self> {
        let (scheme, rest) = address.trim().split_once("://").unwrap_or(("mqtt", address.trim()));
        let url = Url::parse(&format!("{scheme}://{rest}")).ok()?;
        let default_port = match url.scheme() {
            "mqtt" | "tcp" => 1883,
            "mqtts" | "ssl" => 8883,
            _ => return None,
        };
        let decode = |text: &str| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
        // `query_pairs` would replace what is not UTF-8.
        decode(url.query().unwrap_or_default())?;
        let broker = Self {
            scheme: url.scheme().to_owned(),
            host: url.host_str().filter(|host| !host.is_empty())?.to_owned(),
            port: url.port().unwrap_or(default_port),
            login: None,
            keep_alive: DEFAULT_KEEP_ALIVE,
            publisher_id: url
                .query_pairs()
                .find(|(name, _)| name == "client_id")
                .map(|(_, id)| id.into_owned()),
            fallback_id: None,
            alpn: None,
        };
        Some(broker.with_login(&decode(url.username())?, &decode(url.password().unwrap_or_default())?))
    }

    /// The broker that a container's variables name, or else its Spin application; `None` if neither does.
    ///
    /// # Errors
    /// When a setting is invalid.
    pub(crate) fn of_container(
        variables: Variables<'_>,
        manifest: &application::Broker,
    ) -> Result<Option<Self>, SettingError> {
        let address = variables.get("SAMPAN_MQTT_BROKER").unwrap_or(&manifest.address);
        if address.is_empty() {
            return Ok(None);
        }
        let broker = Self::parse(address).ok_or(SettingError::InvalidAddress)?;
        let keep_alive = match (variables.number("SAMPAN_MQTT_KEEP_ALIVE")?, manifest.keep_alive.trim()) {
            (Some(seconds), _) => seconds,
            (None, "") => 0,
            (None, text) => text.parse().map_err(|_| SettingError::NotANumber {
                name: "keep_alive_interval",
                value: text.to_owned(),
            })?,
        };
        // TLS encodes the length of a protocol name in one byte.
        if variables.get(ALPN).is_some_and(|name| name.len() > 255 || !broker.has_tls()) {
            return Err(SettingError::InvalidAlpn);
        }
        let fallback_id = variables.get("SAMPAN_MQTT_CLIENT_ID").map(|id| format!("{id}.out"));
        let alpn = variables.get(ALPN).map(str::to_owned);
        let username = variables.get("SAMPAN_MQTT_USERNAME").unwrap_or(&manifest.username);
        let password = variables.get("SAMPAN_MQTT_PASSWORD").unwrap_or(&manifest.password);
        let broker = Self { fallback_id, alpn, ..broker };
        Ok(Some(broker.with_keep_alive(keep_alive).with_login(username, password)))
    }

    /// Replaces the user name and the password, as far as these are not empty.
    pub(crate) fn with_login(mut self, username: &str, password: &str) -> Self {
        if !username.is_empty() {
            username.clone_into(&mut self.login.get_or_insert_default().0);
        }
        if !password.is_empty() {
            password.clone_into(&mut self.login.get_or_insert_default().1);
        }
        self
    }

    /// Replaces the keep-alive interval. Zero does not: without checks, a dead connection would never be noticed.
    pub(crate) fn with_keep_alive(mut self, seconds: u64) -> Self {
        if seconds > 0 {
            self.keep_alive = seconds.try_into().unwrap_or(u16::MAX);
        }
        self
    }

    /// Whether connections use TLS.
    pub(crate) fn has_tls(&self) -> bool {
        matches!(self.scheme.as_str(), "mqtts" | "ssl")
    }

    /// The application protocol to announce in the TLS handshake.
    pub(super) fn protocol_name(&self) -> Option<&str> {
        self.alpn.as_deref().or_else(|| sampan_mqtt_wire::default_alpn(&self.host, self.port))
    }

    /// Whether the other one is the same server with the same login.
    pub(super) fn is_same_account(&self, other: &Self) -> bool {
        self.has_tls() == other.has_tls()
            && self.host == other.host
            && self.port == other.port
            && self.login == other.login
    }
}

impl fmt::Display for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}:{}", self.scheme, self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_default_scheme_and_port_and_is_shown_without_its_login() {
        for (address, shown) in [
            ("broker", Some("mqtt://broker:1883")),
            ("broker:1884", Some("mqtt://broker:1884")),
            ("mqtts://me:secret@[fd00::1]/", Some("mqtts://[fd00::1]:8883")),
            ("tcp://10.0.0.1:1?client_id=a", Some("tcp://10.0.0.1:1")),
            ("ws://broker", None),
            ("mqtt://", None),
            ("mqtt://me:p%E4ss@broker", None),
            ("mqtt://broker?client_id=%E4", None),
            ("mqtt://broker:65536", None),
        ] {
            assert_eq!(
                Broker::parse(address).map(|broker| broker.to_string()).as_deref(),
                shown,
                "{address}"
            );
        }
        let broker = Broker::parse("mqtt://me:a%40b@broker?client_id=mine").unwrap();
        assert_eq!(
            (broker.login, broker.publisher_id),
            (Some(("me".into(), "a@b".into())), Some("mine".into()))
        );
    }

    #[test]
    fn the_protocol_name_is_the_users_or_that_of_aws_iot() {
        let name = |address: &str, alpn: &str| {
            let variables = [("SAMPAN_MQTT_BROKER", address), (ALPN, alpn)];
            let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let broker = Broker::of_container(Variables(&variables), &application::Broker::default())?;
            Ok(broker.unwrap().protocol_name().map(str::to_owned))
        };
        let aws = "mqtts://a-ats.iot.eu-west-1.amazonaws.com:443";
        assert_eq!(name(aws, ""), Ok(Some("x-amzn-mqtt-ca".to_owned())));
        assert_eq!(name(aws, "mqtt"), Ok(Some("mqtt".to_owned())));
        assert_eq!(name("mqtts://broker:443", ""), Ok(None));
        assert_eq!(name("mqtt://broker", "mqtt"), Err(SettingError::InvalidAlpn));
    }

    #[test]
    fn variables_replace_the_settings_of_a_manifest() {
        let manifest = application::Broker {
            address: "mqtt://localhost".into(),
            username: "admin".into(),
            password: "default".into(),
            keep_alive: "5".into(),
        };
        let variables = [("SAMPAN_MQTT_BROKER", "broker"), ("SAMPAN_MQTT_PASSWORD", "secret")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let broker = Broker::of_container(Variables(&variables), &manifest).unwrap().unwrap();
        assert_eq!((broker.host.as_str(), broker.keep_alive), ("broker", 5));
        assert_eq!(broker.login, Some(("admin".into(), "secret".into())));
        assert!(Broker::of_container(Variables(&[]), &application::Broker::default()).unwrap().is_none());
    }
}
