//! Rewrites absolute paths in a proxied response, so that a browser that follows them stays behind the proxy.

use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use http::{HeaderValue, Response};
use sampan_api::status::Status;
use sampan_resources::{Budget, Consumer};
use sampan_util::bounded;

use crate::body::Body;

/// The largest page that is rewritten, in bytes. Larger pages, those of unknown length, and those for which there is
/// no memory pass unchanged.
const MAX_PAGE: u64 = 4 << 20;
const ATTRIBUTES: [&[u8]; 3] = [b"href=", b"src=", b"action="];

/// Puts `prefix` before the target of a redirect, and before the links of an HTML page.
pub(super) async fn rewrite(
    budget: &Budget,
    response: Response<Body>,
    prefix: &str,
) -> Result<Response<Body>, Status> {
    let (mut parts, mut body) = response.into_parts();
    if let Some(location) = parts.headers.get_mut(LOCATION)
        && needs_prefix(location.as_bytes(), prefix)
        && let Ok(moved) = HeaderValue::from_bytes(&[prefix.as_bytes(), location.as_bytes()].concat())
    {
        *location = moved;
    }
    let header = |name: http::HeaderName| {
        parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    };
    if header(CONTENT_TYPE).starts_with("text/html")
        && header(CONTENT_ENCODING).is_empty()
        && let Some(length) = header(CONTENT_LENGTH).parse().ok().filter(|length: &u64| *length <= MAX_PAGE)
        && let Ok(_lease) = budget.try_acquire(Consumer::Api, 4 * length)
    {
        let page = bounded::collect(body, length).await;
        let page = links(&page.map_err(|error| Status::unavailable(error.to_string()))?, prefix);
        parts.headers.insert(CONTENT_LENGTH, page.len().into());
        body = Body::from(page);
    }
    Ok(Response::from_parts(parts, body))
}

fn needs_prefix(target: &[u8], prefix: &str) -> bool {
    target.starts_with(b"/") && !target.starts_with(b"//") && !target.starts_with(prefix.as_bytes())
}

fn links(page: &[u8], prefix: &str) -> Vec<u8> {
    let (mut out, mut is_link) = (Vec::with_capacity(page.len()), false);
    for piece in page.split_inclusive(|byte| matches!(byte, b'"' | b'\'')) {
        if is_link && needs_prefix(piece, prefix) {
            out.extend_from_slice(prefix.as_bytes());
        }
        out.extend_from_slice(piece);
        let last_word =
            piece.split_last().and_then(|(_, before)| before.rsplit(u8::is_ascii_whitespace).next());
        is_link = last_word.is_some_and(|word| ATTRIBUTES.iter().any(|name| word.eq_ignore_ascii_case(name)));
    }
    out
}
