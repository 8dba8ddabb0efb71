//! Requests for service accounts' tokens, and a key by which equal requests are recognised.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::request::{ResourceRequest, Verb};
use crate::mirror::Mirror;

/// Whether this is a request for a token.
pub(super) fn is_request(ask: &ResourceRequest) -> bool {
    ask.verb == Verb::Create && ask.core() == "serviceaccounts" && ask.subresource == "token"
}

/// A request's key, and the UID of the pod that the token is bound to (empty if it is not
/// bound). `None` if the body is no token request.
pub(super) fn identify(ask: &ResourceRequest, body: &[u8]) -> Option<(String, String)> {
    let request: Value = serde_json::from_slice(body).ok()?;
    let spec = request.get("spec")?;
    let bound = |field: &str| {
        let value = spec.get("boundObjectRef").and_then(|bound| bound.get(field));
        value.and_then(Value::as_str).unwrap_or_default()
    };
    let pod = if bound("kind") == "Pod" { bound("uid") } else { "" };
    // Members are sorted by name, so equal requests have equal texts.
    Some((format!("{}/{} {spec}", ask.namespace, ask.name), pod.to_owned()))
}

/// Whether a request is for a pod that the servers do not have, and so would refuse.
pub(super) fn is_for_unadopted(mirror: &Mirror, ask: &ResourceRequest, body: &[u8]) -> bool {
    let request: Value = serde_json::from_slice(body).unwrap_or_default();
    let bound =
        |field: &str| request.pointer(&format!("/spec/boundObjectRef/{field}")).and_then(Value::as_str);
    bound("name").zip(bound("uid")).is_some_and(|(name, uid)| mirror.is_unadopted(&ask.namespace, name, uid))
}

/// The response for a pod that has no token while no server can give one. The pod starts with a text that nobody accepts.
/// It expires at once, so the kubelet keeps asking, and replaces it with a real one.
pub(super) fn placeholder(now: Timestamp) -> Value {
    let status = json!({"token": "no-server", "expirationTimestamp": sampan_api::time::format_seconds(now)});
    json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "metadata": {}, "spec": {"audiences": []}, "status": status})
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    #[test]
    fn equal_requests_have_the_same_key() {
        let uri = "/api/v1/namespaces/ns/serviceaccounts/robot/token".parse().unwrap();
        let ask = ResourceRequest::parse(&Method::POST, &uri).unwrap();
        assert!(is_request(&ask));
        let of = |body: &str| identify(&ask, body.as_bytes());
        let first = of(r#"{"spec":{"audiences":["a"],"boundObjectRef":{"kind":"Pod","uid":"u"}}}"#).unwrap();
        let again = of(
            r#"{"kind":"TokenRequest","spec":{"boundObjectRef":{"uid":"u","kind":"Pod"},"audiences":["a"]}}"#,
        );
        assert_eq!(Some(&first), again.as_ref());
        assert_eq!(first.1, "u");
        assert!(first.0.starts_with("ns/robot "));
        assert_ne!(first, of(r#"{"spec":{"audiences":["b"]}}"#).unwrap());
        assert_eq!(of("no JSON"), None);
    }
}
