//! The parser below `web/url.js`.

use url::{Url, quirks};

use super::{Arguments, Plain};

/// Parses a URL with an optional base, and changes one of its parts if the arguments name one. Returns all parts, or nothing if the
/// URL is invalid.
pub fn parts(mut arguments: Arguments) -> Result<Plain, String> {
    let text = arguments.text()?;
    let parsed = match arguments.optional(Arguments::text)? {
        Some(base) => Url::parse(&base).and_then(|base| base.join(&text)),
        None => Url::parse(&text),
    };
    let Ok(mut url) = parsed else { return Ok(Plain::Undefined) };
    if let Some(part) = arguments.optional(Arguments::text)? {
        // The standard ignores an invalid value.
        let _ = set(&mut url, &part, &arguments.text()?);
    }
    let getters = [
        quirks::href,
        quirks::protocol,
        quirks::username,
        quirks::password,
        quirks::host,
        quirks::hostname,
        quirks::port,
        quirks::pathname,
        quirks::search,
        quirks::hash,
    ];
    Ok(Plain::Texts(getters.iter().map(|get| get(&url).to_owned()).chain([quirks::origin(&url)]).collect()))
}

fn set(url: &mut Url, part: &str, value: &str) -> Result<(), ()> {
    match part {
        "protocol" => quirks::set_protocol(url, value)?,
        "username" => quirks::set_username(url, value)?,
        "password" => quirks::set_password(url, value)?,
        "host" => quirks::set_host(url, value)?,
        "hostname" => quirks::set_hostname(url, value)?,
        "port" => quirks::set_port(url, value)?,
        "pathname" => quirks::set_pathname(url, value),
        "search" => quirks::set_search(url, value),
        _ => quirks::set_hash(url, value),
    }
    Ok(())
}
