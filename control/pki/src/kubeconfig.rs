//! Kubeconfig files.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::Identity;
use crate::subject::{fields, sequence};

/// The encoded object identifier `id-ecPublicKey` (RFC 5480).
const EC_PUBLIC_KEY: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01";

/// A kubeconfig (YAML) with everything embedded: one cluster, one user, one context.
pub fn kubeconfig(server: &str, ca_pem: &str, user: &str, identity: &Identity) -> String {
    let ca = STANDARD.encode(ca_pem);
    let certificate = STANDARD.encode(&identity.certificate_pem);
    let key = STANDARD.encode(sec1(&identity.key_pem).as_ref().unwrap_or(&identity.key_pem));
    let server = serde_json::Value::from(server);
    let user = serde_json::Value::from(user);
    // JSON strings are YAML scalars.
    format!(
        "apiVersion: v1\n\
         kind: Config\n\
         clusters:\n\
         - name: sampan\n  cluster:\n    certificate-authority-data: {ca}\n    server: {server}\n\
         users:\n\
         - name: {user}\n  user:\n    client-certificate-data: {certificate}\n    client-key-data: {key}\n\
         contexts:\n\
         - name: sampan\n  context:\n    cluster: sampan\n    user: {user}\n\
         current-context: sampan\n"
    )
}

/// Converts an elliptic curve key from PKCS #8 to SEC 1 (`EC PRIVATE KEY`, RFC 5915), both in PEM; `None` for other keys.
/// Java's fabric8 client takes every PKCS #8 key for an RSA key.
fn sec1(pkcs8: &str) -> Option<String> {
    let outer = fields(pem::parse(pkcs8).ok()?.contents()).ok()?;
    let [_version, algorithm, key, ..] = outer.as_slice() else { return None };
    let algorithm = fields(algorithm).ok()?;
    let [kind, curve] = algorithm.as_slice() else { return None };
    if kind != EC_PUBLIC_KEY {
        return None;
    }
    let inner = fields(&yasna::parse_der(key, |key| key.read_bytes()).ok()?).ok()?;
    let [version, private, optional @ ..] = inner.as_slice() else { return None };
    // PKCS #8 names the curve outside the key, SEC 1 inside it.
    let curve =
        yasna::construct_der(|out| out.write_tagged(yasna::Tag::context(0), |out| out.write_der(curve)));
    let mut all = vec![version.clone(), private.clone(), curve.clone()];
    all.extend(optional.iter().filter(|field| **field != curve).cloned());
    let key = pem::Pem::new("EC PRIVATE KEY", sequence(&all));
    Some(pem::encode_config(&key, pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF)))
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject as _;

    use super::*;

    #[test]
    fn a_kubeconfig_is_yaml_with_everything_embedded() {
        let identity = Identity { certificate_pem: "cert".into(), key_pem: "key".into() };
        let text = kubeconfig("https://127.0.0.1:6443", "ca", "admin", &identity);
        let value: serde_json::Value = serde_saphyr::from_str(&text).unwrap();
        assert_eq!(value["clusters"][0]["cluster"]["server"], "https://127.0.0.1:6443");
        assert_eq!(value["clusters"][0]["cluster"]["certificate-authority-data"], "Y2E=");
        assert_eq!(value["users"][0]["user"]["client-key-data"], "a2V5");
        assert_eq!(value["contexts"][0]["context"]["user"], "admin");
    }

    #[test]
    fn the_key_is_an_ec_private_key_that_names_its_curve() {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let identity = Identity { certificate_pem: String::new(), key_pem: pair.serialize_pem() };
        let value: serde_json::Value =
            serde_saphyr::from_str(&kubeconfig("https://a", "ca", "admin", &identity)).unwrap();
        let text = STANDARD.decode(value["users"][0]["user"]["client-key-data"].as_str().unwrap()).unwrap();
        assert!(text.starts_with(b"-----BEGIN EC PRIVATE KEY-----\n"));
        let key = PrivateKeyDer::from_pem_slice(&text).unwrap();
        let p256 = b"\xa0\x0a\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
        assert_eq!(fields(key.secret_der()).unwrap()[2], p256);
        let key = rustls::crypto::ring::sign::any_ecdsa_type(&key).unwrap();
        assert_eq!(key.public_key().unwrap().to_vec(), rcgen::PublicKeyData::subject_public_key_info(&pair));
    }
}
