//! Which protocol a client wants to switch to, and the answer.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{
    CONNECTION, HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, UPGRADE,
};
use http::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

/// The header in which SPDY's clients offer and get protocols, in place of WebSocket's subprotocols.
const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
const SPDY: &str = "SPDY/3.1";
const WEBSOCKET: &str = "websocket";

/// A connection that goes on with another protocol.
pub type Upgraded = TokioIo<hyper::upgrade::Upgraded>;

/// Why a request cannot go on as it wants to. The text is for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    /// It does not ask for it.
    #[error("Upgrade request required")]
    Missing,
    /// It asks for something else, or wrongly.
    #[error("unable to upgrade: {0}")]
    Unknown(String),
    /// None of the protocols that it offers is served here.
    #[error("unable to upgrade: unable to negotiate protocol: client supports [{}], server accepts [{}]", offered.join(" "), served.join(" "))]
    NoneServed {
        /// What the client offers.
        offered: Vec<String>,
        /// What there is.
        served: Vec<String>,
    },
}

/// The transport below the streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// SPDY/3.1 itself.
    Spdy,
    /// WebSocket messages.
    WebSocket,
}

/// What was agreed on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Negotiated {
    /// The transport below the streams.
    pub transport: Transport,
    /// The protocol of the two that are served; empty where the client offers none.
    pub protocol: &'static str,
    key: Option<String>,
}

/// The protocol that a request wants to go on with, if it does.
pub fn wanted(headers: &HeaderMap) -> Option<&str> {
    let upgrades = values(headers, &CONNECTION).any(|value| value.eq_ignore_ascii_case("upgrade"));
    headers.get(UPGRADE).filter(|_| upgrades)?.to_str().ok()
}

/// A header's values, which may come in several lines and with commas.
fn values<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> {
    let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim).filter(|value| !value.is_empty())
}

/// Chooses the first of the client's protocols that is served: over SPDY one of `spdy`, over WebSocket one of
/// `websocket`. A client that offers none gets the one that it knows.
///
/// # Errors
/// When the request does not ask for either, or offers other protocols only.
pub fn agree(
    headers: &HeaderMap,
    spdy: &[&'static str],
    websocket: &[&'static str],
) -> Result<Negotiated, UpgradeError> {
    let wanted = wanted(headers).ok_or(UpgradeError::Missing)?;
    let (transport, served, names) = if wanted.eq_ignore_ascii_case(SPDY) {
        (Transport::Spdy, spdy, &STREAM_PROTOCOL)
    } else if wanted.eq_ignore_ascii_case(WEBSOCKET) {
        (Transport::WebSocket, websocket, &SEC_WEBSOCKET_PROTOCOL)
    } else {
        return Err(UpgradeError::Unknown(format!("{wanted:?} is not served, only {SPDY} and {WEBSOCKET}")));
    };
    let key = match transport {
        Transport::Spdy => None,
        Transport::WebSocket => Some(websocket_key(headers)?),
    };
    let offered: Vec<&str> = values(headers, names).collect();
    let chosen = offered.iter().find_map(|offer| served.iter().find(|name| *name == offer));
    match chosen {
        Some(protocol) => Ok(Negotiated { transport, protocol, key }),
        None if offered.is_empty() => Ok(Negotiated { transport, protocol: "", key }),
        None => Err(UpgradeError::NoneServed {
            offered: offered.into_iter().map(str::to_owned).collect(),
            served: served.iter().map(|name| (*name).to_owned()).collect(),
        }),
    }
}

fn websocket_key(headers: &HeaderMap) -> Result<String, UpgradeError> {
    let key = headers.get(SEC_WEBSOCKET_KEY).and_then(|key| key.to_str().ok());
    key.filter(|key| STANDARD.decode(key).is_ok_and(|key| key.len() == 16))
        .map(str::to_owned)
        .ok_or_else(|| UpgradeError::Unknown("the header Sec-WebSocket-Key is missing or wrong".to_owned()))
}

impl Negotiated {
    /// Whether the end of a command is sent as a `v1.Status`; older versions know a text, and none for success.
    pub fn tells_status(&self) -> bool {
        self.protocol.starts_with("v4.") || self.protocol.starts_with("v5.")
    }

    /// The answer with which the connection goes on.
    pub fn response<B: Default>(&self) -> Response<B> {
        let mut response = switching(match self.transport {
            Transport::Spdy => HeaderValue::from_static(SPDY),
            Transport::WebSocket => HeaderValue::from_static(WEBSOCKET),
        });
        let headers = response.headers_mut();
        if let Some(key) = &self.key
            && let Ok(accept) = HeaderValue::from_bytes(derive_accept_key(key.as_bytes()).as_bytes())
        {
            headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
        }
        if !self.protocol.is_empty() {
            let name = match self.transport {
                Transport::Spdy => STREAM_PROTOCOL,
                Transport::WebSocket => SEC_WEBSOCKET_PROTOCOL,
            };
            headers.insert(name, HeaderValue::from_static(self.protocol));
        }
        response
    }
}

/// The answer with which a connection goes on with `protocol`.
pub fn switching<B: Default>(protocol: HeaderValue) -> Response<B> {
    let mut response = Response::new(B::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, protocol);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
    const KEY: (&str, &str) = ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        pairs.collect()
    }

    fn ask(pairs: &[(&'static str, &'static str)]) -> Result<(Transport, &'static str), String> {
        let agreed = agree(&headers(pairs), &["portforward.k8s.io"], &[TUNNEL, "v4.channel.k8s.io"]);
        agreed.map(|agreed| (agreed.transport, agreed.protocol)).map_err(|error| error.to_string())
    }

    #[test]
    fn clients_get_the_protocol_that_they_like_best_of_those_served() {
        let (upgrade, websocket) = (("connection", "keep-alive, Upgrade"), ("upgrade", "websocket"));
        for (pairs, expected) in [
            (
                vec![
                    upgrade,
                    websocket,
                    KEY,
                    ("sec-websocket-protocol", "v5.channel.k8s.io,v4.channel.k8s.io"),
                ],
                Ok((Transport::WebSocket, "v4.channel.k8s.io")),
            ),
            (
                vec![upgrade, websocket, KEY, ("sec-websocket-protocol", TUNNEL)],
                Ok((Transport::WebSocket, TUNNEL)),
            ),
            (vec![upgrade, websocket, KEY], Ok((Transport::WebSocket, ""))),
            (
                vec![upgrade, ("upgrade", "SPDY/3.1"), ("x-stream-protocol-version", "portforward.k8s.io")],
                Ok((Transport::Spdy, "portforward.k8s.io")),
            ),
            (vec![websocket, KEY], Err("Upgrade request required")),
            (
                vec![upgrade, ("upgrade", "h2c")],
                Err("unable to upgrade: \"h2c\" is not served, only SPDY/3.1 and websocket"),
            ),
            (
                vec![upgrade, ("upgrade", "SPDY/3.1"), ("x-stream-protocol-version", "v4.channel.k8s.io")],
                Err(
                    "unable to upgrade: unable to negotiate protocol: client supports [v4.channel.k8s.io], server accepts [portforward.k8s.io]",
                ),
            ),
            (
                vec![upgrade, websocket, ("sec-websocket-key", "short")],
                Err("unable to upgrade: the header Sec-WebSocket-Key is missing or wrong"),
            ),
        ] {
            assert_eq!(ask(&pairs), expected.map_err(str::to_owned), "{pairs:?}");
        }
    }

    #[test]
    fn the_answer_proves_that_the_request_was_understood() {
        let pairs =
            [("connection", "Upgrade"), ("upgrade", "websocket"), KEY, ("sec-websocket-protocol", TUNNEL)];
        let response: Response<()> = agree(&headers(&pairs), &[], &[TUNNEL]).unwrap().response();
        assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
        assert_eq!(response.headers()["sec-websocket-accept"], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(response.headers()["sec-websocket-protocol"], TUNNEL);
    }
}
