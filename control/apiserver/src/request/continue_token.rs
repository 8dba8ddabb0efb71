//! The token by which a client asks for the next part of a list.

use base64::Engine;
use base64::engine::general_purpose::{URL_SAFE, URL_SAFE_NO_PAD};
use jiff::Timestamp;
use sampan_api::status::Status;
use serde::{Deserialize, Serialize};

const VERSION: &str = "meta.k8s.io/v1";
/// Stands for the newest revision, as Kubernetes writes it.
const NEWEST: i64 = -1;

/// How long a client can continue a list at the revision of its first part, in seconds. After that the server
/// answers 410, which Kubernetes clients expect, even if the store still has the revision.
const LIFETIME: i64 = 300;

/// Where a list goes on, and as of which revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ContinueToken {
    /// The time at which the token was issued, in seconds since 1970.
    pub(crate) issued: i64,
    /// The revision of the whole list; `None` goes on with the newest one, whatever changed between.
    pub(crate) revision: Option<u64>,
    /// The first key of the next part, relative to the resource.
    pub(crate) from: String,
}

#[derive(Serialize, Deserialize)]
struct Wire {
    v: String,
    rv: i64,
    start: String,
    /// The time of issue: a field that only sampan has. Tokens of its older versions lack it.
    #[serde(default)]
    at: Option<i64>,
}

impl ContinueToken {
    /// The token as clients see it.
    pub(crate) fn encode(&self) -> String {
        let rv = self.revision.map_or(NEWEST, |revision| i64::try_from(revision).unwrap_or(i64::MAX));
        let wire = Wire { v: VERSION.into(), rv, start: self.from.clone(), at: Some(self.issued) };
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(&wire).unwrap_or_default())
    }

    /// The 410 response for an expired token. It contains a new token, with which the client can get the rest of
    /// the list at the newest revision; that rest may be inconsistent with the earlier parts.
    pub(crate) fn expired(from: String, now: Timestamp) -> Status {
        let newest = Self { issued: now.as_second(), revision: None, from };
        Status::expired(
            "The provided continue parameter is too old to display a consistent list result. Start a new list without it, or continue with the token in this response: objects created, modified or deleted since the first page may then be missing or appear.",
        )
        .with_continue(newest.encode())
    }

    /// Reads a token; `prefix` is what its key must begin with.
    pub(crate) fn decode(text: &str, prefix: &str, now: Timestamp) -> Result<Self, Status> {
        let bad = |why: &str| Status::bad_request(format!("continue key is not valid: {why}"));
        let bytes = URL_SAFE_NO_PAD.decode(text).or_else(|_| URL_SAFE.decode(text));
        let bytes = bytes.map_err(|e| bad(&e.to_string()))?;
        let wire: Wire = serde_json::from_slice(&bytes).map_err(|e| bad(&e.to_string()))?;
        if wire.v != VERSION {
            return Err(bad(&format!("server does not recognize this encoded version {:?}", wire.v)));
        }
        let revision = u64::try_from(wire.rv).ok().filter(|rv| *rv > 0);
        if revision.is_none() && wire.rv != NEWEST {
            return Err(bad("incorrect encoded start resourceVersion (version meta.k8s.io/v1)"));
        }
        if wire.start.is_empty() || !wire.start.starts_with(prefix) {
            return Err(bad("encoded start key does not belong to this list"));
        }
        let issued = wire.at.unwrap_or(now.as_second());
        if revision.is_some() && now.as_second().saturating_sub(issued) > LIFETIME {
            return Err(Self::expired(wire.start, now));
        }
        Ok(Self { issued, revision, from: wire.start })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_comes_back_as_it_went() {
        for revision in [Some(12), None] {
            let token = ContinueToken { issued: 0, revision, from: "ns/é\0".into() };
            let read = |now| {
                let now = Timestamp::from_second(now).unwrap();
                ContinueToken::decode(&token.encode(), "ns/", now)
            };
            assert_eq!(read(LIFETIME).unwrap(), token);
            assert_eq!(read(LIFETIME + 1).is_err(), revision.is_some());
        }
    }

    #[test]
    fn tokens_that_are_broken_or_of_another_list_are_refused() {
        let token = |json: &str| URL_SAFE_NO_PAD.encode(json);
        let cases = [
            "%%%".to_owned(),
            token("{}"),
            token(r#"{"v":"v2","rv":1,"start":"ns/a"}"#),
            token(r#"{"v":"meta.k8s.io/v1","rv":0,"start":"ns/a"}"#),
            token(r#"{"v":"meta.k8s.io/v1","rv":-2,"start":"ns/a"}"#),
            token(r#"{"v":"meta.k8s.io/v1","rv":1,"start":""}"#),
            token(r#"{"v":"meta.k8s.io/v1","rv":1,"start":"other/a"}"#),
        ];
        for case in cases {
            let status = ContinueToken::decode(&case, "ns/", Timestamp::UNIX_EPOCH).unwrap_err();
            assert_eq!(status.code, 400, "{case}");
            assert!(status.message.starts_with("continue key is not valid"), "{}", status.message);
        }
    }
}
