//! Service account tokens: ES256, signed and verified with the cluster's own key.
//!
//! Verification here is about the token alone; the authentication filter, which can see the registry,
//! checks whether the account (and pod) that it names still exists.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;
use sampan_util::hex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::jwt::{JwtError, Unverified};

/// By how many seconds the clocks of two servers may differ.
const LEEWAY: f64 = 10.0;

/// Why a token was not signed, or was refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TokenError {
    /// The key cannot be read, or signing failed.
    #[error("invalid service account key")]
    Key,
    /// The token is malformed, expired, of another issuer, or not signed by this cluster.
    #[error("the token is not valid")]
    Invalid(#[from] JwtError),
    /// The token is for another audience.
    #[error("the token's audiences do not include this server's")]
    Audience,
}

/// What a token is bound to, beside its account: it ends when that ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binding {
    /// The object's name.
    pub(crate) name: String,
    /// The object's UID.
    pub(crate) uid: String,
}

/// The private part of the claims, as Kubernetes lays it out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KubernetesClaims {
    pub(crate) namespace: String,
    pub(crate) serviceaccount: Binding,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) pod: Option<Binding>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) secret: Option<Binding>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) node: Option<Binding>,
}

/// The claims of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claims {
    pub(crate) iss: String,
    pub(crate) sub: String,
    pub(crate) aud: Vec<String>,
    pub(crate) exp: i64,
    pub(crate) iat: i64,
    #[serde(default)]
    pub(crate) nbf: i64,
    pub(crate) jti: String,
    #[serde(rename = "kubernetes.io")]
    pub(crate) kubernetes: KubernetesClaims,
}

/// Signs and verifies tokens.
pub(crate) struct TokenAuthority {
    private: EcdsaKeyPair,
    key_id: String,
    /// The public key as a JSON Web Key, for programs that verify the tokens.
    public: Value,
    issuer: String,
    audiences: Vec<String>,
}

impl TokenAuthority {
    /// An authority with a private key (PKCS #8 PEM, P-256) and its public part.
    pub(crate) fn new(
        private_pem: &str,
        public_pem: &str,
        issuer: &str,
        audiences: Vec<String>,
    ) -> Result<Self, TokenError> {
        let digest = Sha256::digest(public_pem.as_bytes());
        let key_id = hex::encode(digest.get(..16).unwrap_or_default());
        let der = PrivatePkcs8KeyDer::from_pem_slice(private_pem.as_bytes()).map_err(|_| TokenError::Key)?;
        let private = EcdsaKeyPair::from_pkcs8(
            &ECDSA_P256_SHA256_FIXED_SIGNING,
            der.secret_pkcs8_der(),
            &SystemRandom::new(),
        );
        Ok(Self {
            public: json_web_key(public_pem, &key_id),
            private: private.map_err(|_| TokenError::Key)?,
            key_id,
            issuer: issuer.to_owned(),
            audiences,
        })
    }

    /// The issuer: the `iss` claim.
    pub(crate) fn issuer(&self) -> &str {
        &self.issuer
    }

    /// The public key as a JSON Web Key.
    pub(crate) fn public_key(&self) -> &Value {
        &self.public
    }

    /// The audiences that mean this server.
    pub(crate) fn audiences(&self) -> &[String] {
        &self.audiences
    }

    /// Signs claims.
    pub(crate) fn sign(&self, claims: &Claims) -> Result<String, TokenError> {
        let header = json!({"typ": "JWT", "alg": "ES256", "kid": self.key_id});
        let signed = [header, json!(claims)].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature =
            self.private.sign(&SystemRandom::new(), signed.as_bytes()).map_err(|_| TokenError::Key)?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// The claims of a token that is genuine, in date, and meant for one of `audiences`
    /// (which are this server's own where the list is empty).
    pub(crate) fn verify(&self, token: &str, audiences: &[String]) -> Result<Claims, TokenError> {
        let claims =
            Unverified::parse(token)?.without_start_for_pods().verify(&self.public, &self.issuer, LEEWAY)?;
        let claims: Claims = serde_json::from_value(claims).map_err(|_| JwtError::Malformed)?;
        let wanted = if audiences.is_empty() { &self.audiences } else { audiences };
        if claims.aud.iter().any(|a| wanted.contains(a)) { Ok(claims) } else { Err(TokenError::Audience) }
    }
}

/// A P-256 key as a JSON Web Key. Its PEM ends with both coordinates, 32 bytes each.
fn json_web_key(public_pem: &str, key_id: &str) -> Value {
    let text: String = public_pem.lines().filter(|line| !line.starts_with('-')).collect();
    let bytes = STANDARD.decode(text).unwrap_or_default();
    let (rest, y) = bytes.split_at(bytes.len().saturating_sub(32));
    let x = rest.get(rest.len().saturating_sub(32)..).unwrap_or_default();
    let [x, y] = [x, y].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
    json!({"use": "sig", "kty": "EC", "kid": key_id, "crv": "P-256", "alg": "ES256", "x": x, "y": y})
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};

    fn authority(issuer: &str) -> (TokenAuthority, rcgen::KeyPair) {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let made =
            TokenAuthority::new(&key.serialize_pem(), &key.public_key_pem(), issuer, vec!["api".into()])
                .unwrap();
        (made, key)
    }

    fn claims(issuer: &str, expires: i64) -> Claims {
        Claims {
            iss: issuer.into(),
            sub: "system:serviceaccount:ns:sa".into(),
            aud: vec!["api".into()],
            exp: expires,
            iat: 1,
            nbf: 1,
            jti: "id".into(),
            kubernetes: KubernetesClaims {
                namespace: "ns".into(),
                serviceaccount: Binding { name: "sa".into(), uid: "u".into() },
                pod: None,
                secret: None,
                node: None,
            },
        }
    }

    #[test]
    fn a_token_is_taken_back_by_its_issuer_for_its_audience_only() {
        let (ours, _) = authority("us");
        let (other, _) = authority("us");
        let token = ours.sign(&claims("us", 4_102_444_800)).unwrap();
        assert_eq!(ours.verify(&token, &[]).unwrap().kubernetes.serviceaccount.name, "sa");
        assert!(matches!(ours.verify(&token, &["else".into()]), Err(TokenError::Audience)));
        assert!(matches!(other.verify(&token, &[]), Err(TokenError::Invalid(_))));
    }

    #[test]
    fn others_check_tokens_with_the_published_key() {
        let (ours, _) = authority("us");
        let token = ours.sign(&claims("us", 4_102_444_800)).unwrap();
        let decode = |text: &str| URL_SAFE_NO_PAD.decode(text).unwrap();
        let key = ours.public_key();
        let [x, y] = ["x", "y"].map(|name| decode(key[name].as_str().unwrap()));
        let (message, signature) = token.rsplit_once('.').unwrap();
        let public = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, [vec![4], x, y].concat());
        public.verify(message.as_bytes(), &decode(signature)).unwrap();
        let header: serde_json::Value =
            serde_json::from_slice(&decode(message.split_once('.').unwrap().0)).unwrap();
        assert_eq!(
            (&key["kty"], &key["crv"], &header["alg"]),
            (&"EC".into(), &"P-256".into(), &"ES256".into())
        );
        assert!(key["kid"].is_string() && header["kid"] == key["kid"], "{header}");
    }

    #[test]
    fn expired_and_foreign_tokens_are_refused() {
        let (ours, _) = authority("us");
        for wrong in [claims("us", 1000), claims("them", 4_102_444_800)] {
            let token = ours.sign(&wrong).unwrap();
            assert!(matches!(ours.verify(&token, &[]), Err(TokenError::Invalid(_))));
        }
    }
}
