//! What several plugins have: TLS, logins, headers, and Telegraf's keys that do not act here.

use std::path::PathBuf;

use sampan_guest::net::Tls;
use sampan_telegraf::config::{Result, Section};

use super::Context;

/// The longest URL, password or header.
pub const MAX_SECRET_BYTES: usize = 8 << 10;
/// The keys of every plugin that have no effect.
const INERT: &str = "log_level labels startup_error_behavior interval precision collection_jitter collection_offset \
                     time_source flush_jitter metric_buffer_limit buffer_strategy buffer_directory";

pub type Headers = Vec<(String, String)>;

impl Context<'_> {
    /// A variable that is set and not blank.
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        (self.variables)(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// Warns of the keys that were not read, if they are among those of `inert`, and refuses any other.
    pub(super) fn finish(&mut self, section: &Section<'_>, inert: &str) -> Result<()> {
        // It only names the plugin.
        section.string("alias")?;
        for key in section.unread() {
            if !inert.split(' ').chain(INERT.split(' ')).any(|known| known == key) {
                return Err(section.about(key, "is not a known key here"));
            }
            self.warnings.push(section.about(key, "has no effect"));
        }
        Ok(())
    }
}

/// Refuses these keys, unless they have Telegraf's default: an empty string or list.
pub fn refuse(section: &Section<'_>, keys: &'static str) -> Result<()> {
    for key in keys.split(' ') {
        let is_default = section.get(key, "", |value| {
            Some(value.as_str() == Some("") || value.as_array().is_some_and(|items| items.is_empty()))
        })?;
        if is_default == Some(false) {
            return Err(section.about(key, "is not supported"));
        }
    }
    Ok(())
}

/// A string that may be a password, and is therefore not quoted in errors.
pub fn secret<'a>(section: &Section<'a>, key: &'a str) -> Result<Option<&'a str>> {
    match section.long_string(key, MAX_SECRET_BYTES)? {
        Some(text) if text.contains("@{") && text.ends_with('}') => {
            Err(section.about(key, "names a secret store, which is not supported: use ${VARIABLE}"))
        }
        text => Ok(text),
    }
}

/// A string that becomes the value of a header.
pub fn header_value<'a>(section: &Section<'a>, key: &'a str) -> Result<Option<&'a str>> {
    let value = secret(section, key)?.map(str::trim);
    if value.is_some_and(|value| value.contains(char::is_control)) {
        return Err(section.about(key, "has a line break or another control character"));
    }
    Ok(value)
}

/// Adds the headers of a table. They replace those of their names.
pub fn add_headers(section: &Section<'_>, key: &'static str, headers: &mut Headers) -> Result<()> {
    let table = section.section(key)?;
    for name in table.unread() {
        let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
        let is_framing =
            ["content-length", "transfer-encoding"].iter().any(|own| name.eq_ignore_ascii_case(own));
        if name.is_empty() || !name.bytes().all(is_token) || is_framing {
            return Err(table.about(name, "is not a header that can be set"));
        }
        headers.retain(|(other, _)| !other.eq_ignore_ascii_case(name));
        headers.push((name.into(), header_value(&table, name)?.unwrap_or_default().into()));
    }
    Ok(())
}

/// A file, by its key or by the `ssl_` key of older versions of Telegraf.
fn file(section: &Section<'_>, key: &'static str, former: &'static str) -> Result<Option<PathBuf>> {
    Ok(section.string(key)?.or(section.string(former)?).map(PathBuf::from))
}

/// The files of `tls_cert` and `tls_key`.
pub fn identity(section: &Section<'_>) -> Result<Option<(PathBuf, PathBuf)>> {
    refuse(section, "tls_key_pwd tls_cipher_suites")?;
    match (file(section, "tls_cert", "ssl_cert")?, file(section, "tls_key", "ssl_key")?) {
        (Some(chain), Some(key)) => Ok(Some((chain, key))),
        (None, None) => Ok(None),
        (Some(_), None) => Err(section.about("tls_cert", "needs tls_key")),
        (None, Some(_)) => Err(section.about("tls_key", "needs tls_cert")),
    }
}

/// Whether `tls_min_version` rules out TLS 1.2.
pub fn needs_tls13(section: &Section<'_>) -> Result<bool> {
    let versions = [("TLS10", false), ("TLS11", false), ("TLS12", false), ("TLS13", true)];
    Ok(section.choice("tls_min_version", &versions)?.unwrap_or(false))
}

/// The TLS settings of a client.
pub fn tls(section: &Section<'_>) -> Result<Tls> {
    if needs_tls13(section)? {
        return Err(section.about("tls_min_version", "cannot be raised above TLS12"));
    }
    Ok(Tls { authorities: file(section, "tls_ca", "ssl_ca")?, identity: identity(section)?, alpn: None })
}
