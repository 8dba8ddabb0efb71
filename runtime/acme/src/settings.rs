//! The settings in the Secret `acme`. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{Name, TSigner};

use crate::dns::Provider;
use crate::error::{AcmeError, BoxError};

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// How long a record may take to reach all of a zone's servers.
const PROPAGATION_SECONDS: u64 = 60;
/// The longest such wait. Other certificates wait for it too.
const MAX_PROPAGATION_SECONDS: u64 = 3600;
/// How far the clocks of this machine and of the DNS server may differ, in seconds.
const FUDGE: u16 = 300;

/// The values of the Secret, by their keys.
pub(crate) type Values = BTreeMap<String, String>;

pub(crate) struct Settings {
    /// The URL of the certificate authority.
    pub(crate) directory: String,
    pub(crate) email: Option<String>,
    /// Further CAs for the authority's server and the webhook, in PEM.
    pub(crate) authorities: Option<String>,
    /// Without one, the challenge is by HTTP.
    pub(crate) dns: Option<Provider>,
    pub(crate) propagation: Duration,
}

pub(crate) fn directory(values: &Values) -> String {
    values.get("directory").map_or(LETS_ENCRYPT, String::as_str).to_owned()
}

pub(crate) fn invalid(key: &str, source: impl Into<BoxError>) -> AcmeError {
    AcmeError::Setting { key: key.to_owned(), source: source.into() }
}

impl Settings {
    pub(crate) fn parse(values: &Values) -> Result<Self, AcmeError> {
        // Errors show these URLs to the readers of other namespaces.
        for key in ["directory", "webhook.url"] {
            if values.get(key).is_some_and(|url| url.contains('@')) {
                return Err(invalid(
                    key,
                    "it must have no password; a webhook's belongs in `webhook.authorization`",
                ));
            }
        }
        let mut values = values.clone();
        let directory = directory(&values);
        values.remove("directory");
        if !directory.starts_with("https://") {
            return Err(invalid("directory", "it must begin with https://"));
        }
        let dns = match values.remove("webhook.url") {
            Some(url) => {
                Some(Provider::Webhook { url, authorization: values.remove("webhook.authorization") })
            }
            None => rfc2136(&mut values)?,
        };
        let seconds =
            values.remove("propagationSeconds").map_or(Ok(PROPAGATION_SECONDS), |text| text.parse());
        let seconds = seconds.map_err(|error| invalid("propagationSeconds", error))?;
        let settings = Self {
            directory,
            email: values.remove("email"),
            authorities: values.remove("ca.crt"),
            dns,
            propagation: Duration::from_secs(seconds.min(MAX_PROPAGATION_SECONDS)),
        };
        // With a mistyped key, the challenge would silently be another one.
        match values.keys().next() {
            Some(key) => Err(invalid(key, "there is no such setting, or it does not go with the others")),
            None => Ok(settings),
        }
    }
}

fn rfc2136(values: &mut Values) -> Result<Option<Provider>, AcmeError> {
    let Some(server) = values.remove("rfc2136.server") else { return Ok(None) };
    let algorithm = match values.remove("rfc2136.algorithm").as_deref() {
        None | Some("hmac-sha256") => TsigAlgorithm::HmacSha256,
        Some("hmac-sha384") => TsigAlgorithm::HmacSha384,
        Some("hmac-sha512") => TsigAlgorithm::HmacSha512,
        Some(_) => {
            return Err(invalid("rfc2136.algorithm", "it must be hmac-sha256, hmac-sha384 or hmac-sha512"));
        }
    };
    let mut required = |key: &str| values.remove(key).ok_or_else(|| invalid(key, "it is missing"));
    let mut name = |key: &str| Name::from_ascii(required(key)?).map_err(|error| invalid(key, error));
    let (mut zone, key_name) = (name("rfc2136.zone")?, name("rfc2136.keyName")?);
    zone.set_fqdn(true);
    // The decoder's own error would show a character of the key.
    let key =
        STANDARD.decode(required("rfc2136.key")?).map_err(|_| invalid("rfc2136.key", "it is not base64"))?;
    let signer =
        TSigner::new(key, algorithm, key_name, FUDGE).map_err(|error| invalid("rfc2136.key", error))?;
    Ok(Some(Provider::Rfc2136 { server, zone, signer }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Result<Settings, String> {
        let values = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Settings::parse(&values).map_err(|error| sampan_util::error::chain(&error))
    }

    #[test]
    fn an_empty_secret_means_lets_encrypt_by_http() {
        let settings = parse(&[]).unwrap();
        assert!(settings.directory == LETS_ENCRYPT && settings.dns.is_none());
    }

    #[test]
    fn a_mistake_names_its_key() {
        let server = ("rfc2136.server", "192.0.2.53");
        for (pairs, expected) in [
            (&[("webhook.URL", "x")][..], "`webhook.URL`: there is no such setting"),
            (&[("webhook.url", "x"), server], "`rfc2136.server`: there is no such setting"),
            (&[("webhook.url", "https://a:b@c")], "`webhook.url`: it must have no password"),
            (&[server], "`rfc2136.zone`: it is missing"),
            (&[server, ("rfc2136.zone", "a"), ("rfc2136.keyName", "k"), ("rfc2136.key", "!")], "not base64"),
            (&[("directory", "http://a")], "`directory`: it must begin with https://"),
        ] {
            let error = parse(pairs).err().unwrap();
            assert!(error.contains(expected), "{error}");
        }
    }
}
