//! Parses and checks the head of a request: its origin, path, parameters and ranges. Pure.

use std::fmt;
use std::net::IpAddr;
use std::ops::Range;

use http::header::{CONTENT_LENGTH, CONTENT_RANGE, HOST, ORIGIN, RANGE};
use http::request::Parts;
use http::uri::Authority;
use sampan_images::{Digest, Reference};

use crate::error::Error;

/// What a path names in a repository.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Tags,
    Uploads,
    Upload(String),
    Blob(Digest),
    Manifest(Selector),
    Referrers(Digest),
}

/// How a request names a manifest.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Selector {
    Tag(String),
    Digest(Digest),
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tag(tag) => f.write_str(tag),
            Self::Digest(digest) => write!(f, "{digest}"),
        }
    }
}

/// The repository and the resource that a path names.
pub(crate) fn route(path: &str) -> Result<(&str, Resource), Error> {
    let path = path.strip_prefix("/v2/").ok_or(Error::PathUnknown)?;
    let (rest, last) = path.trim_end_matches('/').rsplit_once('/').ok_or(Error::PathUnknown)?;
    let (name, kind) = rest.rsplit_once('/').ok_or(Error::PathUnknown)?;
    let last = percent_encoding::percent_decode_str(last).decode_utf8_lossy();
    let (name, resource) = match (kind, &*last) {
        ("tags", "list") => (name, Resource::Tags),
        ("blobs", "uploads") => (name, Resource::Uploads),
        ("blobs", digest) => (name, Resource::Blob(digest.parse()?)),
        ("uploads", id) => {
            (name.strip_suffix("/blobs").ok_or(Error::PathUnknown)?, Resource::Upload(id.into()))
        }
        ("manifests", digest) if digest.contains(':') => {
            (name, Resource::Manifest(Selector::Digest(digest.parse()?)))
        }
        ("manifests", tag) => (name, Resource::Manifest(Selector::Tag(tag.into()))),
        ("referrers", digest) => (name, Resource::Referrers(digest.parse()?)),
        _ => return Err(Error::PathUnknown),
    };
    let is_valid = format!("localhost/{name}").parse::<Reference>().is_ok_and(|image| image.path() == name);
    if is_valid { Ok((name, resource)) } else { Err(Error::NameInvalid(name.to_owned())) }
}

/// Whether a pod could name an image by this tag.
pub(crate) fn is_tag(tag: &str) -> bool {
    format!("localhost/a:{tag}").parse::<Reference>().is_ok_and(|image| image.tag() == Some(tag))
}

/// Refuses what a web page may have caused. Browsers send `Origin` with all requests that can change something, and a
/// page whose own name resolves to loopback (DNS rebinding) still sends that name as `Host`. The port is not checked,
/// because a tunnel may change it.
pub(crate) fn check_origin(head: &Parts) -> Result<(), Error> {
    let is_loopback = |authority: &Authority| {
        let host = authority.host();
        host.eq_ignore_ascii_case("localhost")
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    };
    let host = header(head, HOST.as_str()).and_then(|host| host.parse::<Authority>().ok());
    let is_local = host.as_ref().is_some_and(is_loopback) && head.uri.authority().is_none_or(is_loopback);
    // "none" stands for an address that the user has typed.
    let is_from_page = head.headers.contains_key(ORIGIN)
        || header(head, "sec-fetch-site").is_some_and(|site| site != "none");
    if is_local && !is_from_page { Ok(()) } else { Err(Error::Foreign) }
}

pub(crate) fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.headers.get(name)?.to_str().ok()
}

/// A parameter of the query.
pub(crate) fn parameter(head: &Parts, name: &str) -> Option<String> {
    let mut all = url::form_urlencoded::parse(head.uri.query()?.as_bytes());
    all.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

/// The length of the body, if the client has announced it.
pub(crate) fn content_length(head: &Parts) -> Option<u64> {
    header(head, CONTENT_LENGTH.as_str())?.parse().ok()
}

/// Checks that a chunk continues an upload of this length. A chunk without `Content-Range` always does.
pub(crate) fn check_chunk(head: &Parts, uploaded: u64) -> Result<(), Error> {
    let Some(range) = header(head, CONTENT_RANGE.as_str()) else { return Ok(()) };
    let range = range.trim_start_matches("bytes").trim_start_matches([' ', '=']);
    let bounds = range.split('/').next().and_then(|range| range.split_once('-'));
    let bounds = bounds.and_then(|(first, last)| first.parse::<u64>().ok().zip(last.parse::<u64>().ok()));
    let fits = bounds.is_some_and(|(first, last)| {
        // There is no way to write an empty range.
        let has_length = |length: u64| length == 0 || last.checked_sub(first) == Some(length - 1);
        first == uploaded && content_length(head).is_none_or(has_length)
    });
    if fits { Ok(()) } else { Err(Error::ChunkInvalid(uploaded)) }
}

/// The bytes of a blob that `Range` selects; they are none if the range is outside the blob. As HTTP allows, several
/// ranges and malformed ones are ignored.
pub(crate) fn range(head: &Parts, size: u64) -> Option<Range<u64>> {
    let range = header(head, RANGE.as_str())?.strip_prefix("bytes=")?;
    Some(match range.split_once('-')? {
        ("", suffix) => size.saturating_sub(suffix.parse().ok()?)..size,
        (first, "") => first.parse().ok()?..size,
        (first, last) => first.parse().ok()?..size.min(last.parse::<u64>().ok()?.saturating_add(1)),
    })
}
