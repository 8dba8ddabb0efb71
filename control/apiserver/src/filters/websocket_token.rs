//! Bearer tokens of browsers. A browser cannot set the `Authorization` header of a WebSocket request; as in
//! Kubernetes, it sends the token in `Sec-WebSocket-Protocol` instead, beside the protocol that it wants to use.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderValue};

const PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// Moves a token from `Sec-WebSocket-Protocol` to the `Authorization` header, so that it is not forwarded as a
/// protocol. A token that cannot be decoded, or that is the only protocol, is left in place; the request then has
/// no credentials.
pub fn take_websocket_token(headers: &mut HeaderMap) {
    if headers.contains_key(AUTHORIZATION) {
        return;
    }
    let offered = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    let offered: Vec<&str> = offered.flat_map(|value| value.split(',')).map(str::trim).collect();
    let (tokens, protocols): (Vec<&str>, Vec<&str>) =
        offered.into_iter().partition(|protocol| protocol.starts_with(PREFIX));
    let [token] = tokens.as_slice() else { return };
    let token = token.strip_prefix(PREFIX).and_then(|token| URL_SAFE_NO_PAD.decode(token).ok());
    let bearer =
        token.and_then(|token| HeaderValue::from_bytes(&[b"Bearer ", token.as_slice()].concat()).ok());
    let (Some(mut bearer), Ok(protocols)) =
        (bearer, HeaderValue::from_bytes(protocols.join(", ").as_bytes()))
    else {
        return;
    };
    if protocols.is_empty() {
        return;
    }
    bearer.set_sensitive(true);
    headers.insert(AUTHORIZATION, bearer);
    headers.insert(SEC_WEBSOCKET_PROTOCOL, protocols);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_among_the_protocols_becomes_the_usual_header() {
        // "a.b" in base64url.
        let token = format!("{PREFIX}YS5i");
        for (offered, authorization, left) in [
            (format!("v5.channel.k8s.io, {token}"), Some("Bearer a.b"), "v5.channel.k8s.io"),
            (
                format!("{token},v5.channel.k8s.io,v4.channel.k8s.io"),
                Some("Bearer a.b"),
                "v5.channel.k8s.io, v4.channel.k8s.io",
            ),
            ("v4.channel.k8s.io".to_owned(), None, "v4.channel.k8s.io"),
            (token.clone(), None, &token),
            (format!("v4.channel.k8s.io, {PREFIX}!"), None, &format!("v4.channel.k8s.io, {PREFIX}!")),
            (
                format!("v4.channel.k8s.io, {token}, {token}"),
                None,
                &format!("v4.channel.k8s.io, {token}, {token}"),
            ),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(SEC_WEBSOCKET_PROTOCOL, offered.parse().unwrap());
            take_websocket_token(&mut headers);
            assert_eq!(
                headers.get(AUTHORIZATION).map(|value| value.to_str().unwrap()),
                authorization,
                "{offered}"
            );
            assert_eq!(headers[SEC_WEBSOCKET_PROTOCOL], left, "{offered}");
        }
    }

    #[test]
    fn a_header_that_is_there_counts() {
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, "Bearer x".parse().unwrap());
        headers.insert(SEC_WEBSOCKET_PROTOCOL, format!("v4.channel.k8s.io, {PREFIX}YS5i").parse().unwrap());
        take_websocket_token(&mut headers);
        assert_eq!(headers[AUTHORIZATION], "Bearer x");
    }
}
