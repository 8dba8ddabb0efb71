//! The two formats in which cosign signs the digest of an image. Pure. Each function returns the fingerprint of the key
//! that has signed exactly this digest.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sampan_util::json::text;
use serde_json::Value;

use super::key::Key;
use crate::Digest;

const STATEMENT_TYPE: &str = "application/vnd.in-toto+json";
/// The predicate of a signature. Other statements by the same key, such as a report of vulnerabilities, do not count.
const SIGNATURE_PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";

fn signer(message: &[u8], signature: &str, keys: &[Key]) -> Option<Digest> {
    let signature = STANDARD.decode(signature).ok()?;
    keys.iter().find(|key| key.has_signed(message, &signature)).map(|key| key.fingerprint)
}

/// A payload of "simple signing" with its signature in base64.
pub(super) fn simple_signing(
    payload: &[u8],
    signature: &str,
    image: &Digest,
    keys: &[Key],
) -> Option<Digest> {
    let key = signer(payload, signature, keys)?;
    let payload: Value = serde_json::from_slice(payload).ok()?;
    (text(&payload, "/critical/image/docker-manifest-digest") == image.to_string()).then_some(key)
}

/// A Sigstore bundle, with an in-toto statement in a DSSE envelope.
pub(super) fn bundle(bundle: &[u8], image: &Digest, keys: &[Key]) -> Option<Digest> {
    let bundle: Value = serde_json::from_slice(bundle).ok()?;
    let envelope =
        bundle.get("dsseEnvelope").filter(|envelope| text(envelope, "/payloadType") == STATEMENT_TYPE)?;
    let payload = STANDARD.decode(text(envelope, "/payload")).ok()?;
    let mut message =
        format!("DSSEv1 {} {STATEMENT_TYPE} {} ", STATEMENT_TYPE.len(), payload.len()).into_bytes();
    message.extend(&payload);
    let mut signatures = envelope.get("signatures")?.as_array()?.iter().take(super::MAX_CANDIDATES);
    let key = signatures.find_map(|signature| signer(&message, text(signature, "/sig"), keys))?;
    let statement: Value = serde_json::from_slice(&payload).ok()?;
    let mut subjects = statement.get("subject")?.as_array()?.iter();
    let is_subject = subjects.any(|subject| text(subject, "/digest/sha256") == image.hex());
    (is_subject && text(&statement, "/predicateType") == SIGNATURE_PREDICATE).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What cosign 3.0.4 has made with a key of each type, in both formats.
    const FIXTURES: &str = include_str!("fixtures.json");

    #[test]
    fn signatures_of_cosign_count_only_for_their_key_and_their_digest() {
        let fixtures: Value = serde_json::from_str(FIXTURES).unwrap();
        let image: Digest = text(&fixtures, "/image").parse().unwrap();
        for signer in ["ecdsa", "ed25519", "rsa"] {
            let made = &fixtures[signer];
            for verifier in ["ecdsa", "ed25519", "rsa"] {
                let keys = Key::parse_all(text(&fixtures[verifier], "/key").as_bytes()).unwrap();
                for digest in [image, Digest::of(b"another image")] {
                    let expected = (signer == verifier && digest == image).then_some(keys[0].fingerprint);
                    let old = simple_signing(
                        text(made, "/payload").as_bytes(),
                        text(made, "/signature"),
                        &digest,
                        &keys,
                    );
                    let new = bundle(made["bundle"].to_string().as_bytes(), &digest, &keys);
                    assert_eq!((old, new), (expected, expected), "{signer}, {verifier}");
                }
            }
        }
        assert!(Key::parse_all(b"no key").is_err());
    }
}
