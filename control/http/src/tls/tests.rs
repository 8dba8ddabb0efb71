//! Handshakes with servers that have the certificates which people make.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer,
    KeyPair, NameConstraints,
};
use rustls::ServerConfig;
use rustls::version::{TLS12, TLS13};
use tokio_rustls::TlsAcceptor;

use super::*;

/// A self-signed X.509 v1 certificate with the common name `old.test`, and its key.
const V1: &str = include_str!("v1.test.pem");
const HOST: &str = "server.test";

/// A certificate and its key in one PEM file, signed by the first certificate of `issuer` or by itself.
fn certificate(issuer: Option<&str>, change: impl FnOnce(&mut CertificateParams)) -> String {
    let (key, mut params) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        CertificateParams::new([HOST.to_owned()]).unwrap(),
    );
    params.distinguished_name.push(DnType::CommonName, if issuer.is_some() { "server" } else { "root" });
    change(&mut params);
    let certificate = match issuer {
        None => params.self_signed(&key),
        Some(pem) => {
            let own = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
            let own_key = KeyPair::try_from(&PrivateKeyDer::from_pem_slice(pem.as_bytes()).unwrap()).unwrap();
            params.signed_by(&key, &Issuer::from_ca_cert_der(&own, own_key).unwrap())
        }
    };
    certificate.unwrap().pem() + &key.serialize_pem()
}

/// `openssl req -x509` marks each certificate as a CA.
fn ca(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

fn trusting(pem: &str) -> Trust {
    Authorities::from_pem(pem.as_bytes()).unwrap().into()
}

fn identity(pem: &str) -> Arc<CertifiedKey> {
    ClientIdentity::from_pem(pem.as_bytes(), pem.as_bytes()).unwrap().0
}

/// An error's text up to the present time, which may be another second in the next handshake.
fn without_time(error: impl ToString) -> String {
    error.to_string().split("verification time").next().unwrap().to_owned()
}

/// The result of a handshake, which must be the same in TLS 1.2 and 1.3.
async fn connect(trust: Trust, host: &str, server: Arc<CertifiedKey>) -> Result<(), String> {
    let mut results = Vec::new();
    for version in [&TLS12, &TLS13] {
        let config = ServerConfig::builder_with_provider(Arc::new(provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(server.clone())));
        let (near, far) = tokio::io::duplex(1 << 16);
        let client = handshake(Arc::new(client_config(trust.clone(), None).unwrap()), host, Box::new(near));
        let (client, _) = tokio::join!(client, TlsAcceptor::from(Arc::new(config)).accept(far));
        results.push(client.map(drop).map_err(without_time));
    }
    assert_eq!(results[0], results[1]);
    results.remove(0)
}

#[tokio::test]
async fn servers_are_verified_as_in_go() {
    let ca_with = |issuer: Option<&str>, change: fn(&mut CertificateParams)| {
        certificate(issuer, |params| {
            ca(params);
            change(params);
        })
    };
    let expire: fn(&mut CertificateParams) = |params| params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let (root, other) = (certificate(None, ca), certificate(None, ca));
    let (plain, expired) = (certificate(None, |_| {}), ca_with(None, expire));
    let early = ca_with(None, |params| params.not_before = rcgen::date_time_ymd(3000, 1, 1));
    let constrained = ca_with(None, |params| {
        let permitted_subtrees = vec![GeneralSubtree::DnsName("other.test".into())];
        params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    });
    let for_clients = ca_with(Some(&root), |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    let (leaf, signed_ca) = (certificate(Some(&root), |_| {}), certificate(Some(&root), ca));
    for (case, trusted, server, host, refusal) in [
        ("chain", &root, &leaf, HOST, None),
        ("chain, other name", &root, &leaf, "other.test", Some("not valid for name")),
        ("chain, other key", &other, &leaf, HOST, Some("BadSignature")),
        ("self-signed", &plain, &plain, HOST, None),
        ("self-signed CA", &root, &root, HOST, None),
        ("self-signed CA, other name", &root, &root, "other.test", Some("not valid for name")),
        ("self-signed CA, other key", &other, &root, HOST, Some("UnknownIssuer")),
        ("self-signed CA, expired", &expired, &expired, HOST, Some("Expired")),
        ("self-signed CA, early", &early, &early, HOST, Some("NotValidYet")),
        ("signed CA", &root, &signed_ca, HOST, None),
        ("signed CA, other name", &root, &signed_ca, "other.test", Some("not valid for name")),
        ("signed CA, other key", &other, &signed_ca, HOST, Some("UnknownIssuer")),
        ("signed CA, expired", &root, &ca_with(Some(&root), expire), HOST, Some("Expired")),
        ("signed CA, for clients", &root, &for_clients, HOST, Some("InvalidPurpose")),
        (
            "signed CA, constrained",
            &constrained,
            &certificate(Some(&constrained), ca),
            HOST,
            Some("UnknownIssuer"),
        ),
    ] {
        match (connect(trusting(trusted), host, identity(server)).await, refusal) {
            (Ok(()), None) => {}
            (Err(error), Some(part)) if error.contains(part) => {}
            (result, _) => panic!("{case}: {result:?}"),
        }
    }
}

#[tokio::test]
async fn version_1_works_wherever_no_name_is_needed() {
    assert_eq!(connect(Trust::Any, HOST, identity(V1)).await, Ok(()));
    let leaf = certificate(Some(V1), |_| {});
    assert_eq!(connect(trusting(V1), HOST, identity(&leaf)).await, Ok(()));
    let error = connect(trusting(V1), "old.test", identity(V1)).await.unwrap_err();
    assert!(error.contains("not valid for any names"), "{error}");
}

#[tokio::test]
async fn a_private_ca_may_name_its_server_in_the_common_name() {
    let (v1_root, v1) = (include_str!("v1-issuer.test.pem"), include_str!("v1-client.test.pem"));
    let root = certificate(None, ca);
    let constrained = certificate(None, |params| {
        ca(params);
        let permitted_subtrees = vec![GeneralSubtree::DnsName("other.test".to_owned())];
        params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    });
    let named = |issuer: &str, name: &str| {
        certificate(Some(issuer), |params| {
            params.subject_alt_names.clear();
            params.distinguished_name.push(DnType::CommonName, name);
        })
    };
    let expired = certificate(Some(&root), |params| params.not_after = rcgen::date_time_ymd(2001, 1, 1));
    for (trusted, server, host, names, expected) in [
        (v1_root, v1, "METER", ServerNames::Own, Ok(())),
        (v1_root, v1, HOST, ServerNames::Own, Err("meter")),
        (v1_root, v1, HOST, ServerNames::Any, Ok(())),
        (&root, v1, "meter", ServerNames::Any, Err("UnknownIssuer")),
        (&root, &named(&root, "192.0.2.1"), "192.0.2.1", ServerNames::Own, Ok(())),
        (&root, &named(&root, "*.0.2.1"), "192.0.2.1", ServerNames::Own, Err("not valid")),
        (&root, &named(&root, "*.site.test"), "a.site.test", ServerNames::Own, Ok(())),
        (&root, &named(&root, "*.site.test"), "a.b.site.test", ServerNames::Own, Err("not valid")),
        // This one has the common name `server`, and a subject alternative name.
        (&root, &certificate(Some(&root), |_| {}), "server", ServerNames::Own, Err("not valid")),
        (&root, &certificate(Some(&root), |_| {}), "server", ServerNames::Any, Ok(())),
        (&root, &expired, HOST, ServerNames::Any, Err("expired")),
        (&constrained, &named(&constrained, HOST), HOST, ServerNames::Own, Err("not valid")),
    ] {
        let trust = Trust::Private(Authorities::from_pem(trusted.as_bytes()).unwrap().into(), names);
        match (connect(trust, host, identity(server)).await, expected) {
            (Ok(()), Ok(())) => {}
            (Err(error), Err(part)) if error.contains(part) => {}
            (result, _) => panic!("{host}, {names:?}: {result:?} instead of {expected:?}"),
        }
    }
}

#[tokio::test]
async fn a_server_that_is_not_verified_must_still_hold_its_key() {
    let other = identity(&certificate(None, ca));
    let forged = CertifiedKey::new(identity(V1).cert.clone(), other.key.clone());
    let error = connect(Trust::Any, HOST, Arc::new(forged)).await.unwrap_err();
    assert!(error.contains("BadSignature"), "{error}");
}

#[test]
fn invalid_files_are_refused() {
    let (own, other) = (certificate(None, ca), certificate(None, ca));
    let identity = |chain: &str, key: &str| ClientIdentity::from_pem(chain.as_bytes(), key.as_bytes());
    assert!(matches!(identity(&own, &other), Err(TlsError::KeyMismatch)));
    assert!(matches!(identity(&own, "key"), Err(TlsError::Key)));
    assert!(matches!(identity("certificate", &own), Err(TlsError::Certificate)));
    let damaged = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    assert!(matches!(Authorities::from_pem(damaged.as_bytes()), Err(TlsError::Authorities)));
    let wide: Vec<u8> =
        format!("\u{feff}{damaged}{own}{own}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(Authorities::from_pem(&wide).unwrap().roots.len(), 1);
}

/// The common name that a server sees of a client, which must be the same in TLS 1.2 and 1.3.
async fn accept(
    clients: impl Fn() -> ClientAuth,
    client: Option<Arc<CertifiedKey>>,
) -> Result<Option<String>, String> {
    let (pem, mut results) = (certificate(None, |_| {}), Vec::new());
    for version in [&TLS12, &TLS13] {
        let own = ServerIdentity::from_pem(pem.as_bytes(), pem.as_bytes()).unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(server_config(own, clients(), &[version]).unwrap()));
        let config = client_config(Trust::Any, client.clone().map(ClientIdentity)).unwrap();
        let (near, far) = tokio::io::duplex(1 << 16);
        let (_client, server) =
            tokio::join!(handshake(Arc::new(config), HOST, Box::new(near)), acceptor.accept(far));
        let name = server.map(|stream| common_name(stream.get_ref().1.peer_certificates()?.first()?));
        results.push(name.map_err(without_time));
    }
    assert_eq!(results[0], results[1]);
    results.remove(0)
}

#[tokio::test]
async fn a_server_accepts_the_clients_that_its_authorities_vouch_for() {
    // A CA, and an X.509 v1 certificate that it has signed for `meter`, with its key.
    let (v1_root, v1) = (include_str!("v1-issuer.test.pem"), include_str!("v1-client.test.pem"));
    let (root, other) = (certificate(None, ca), certificate(None, ca));
    let signed = |change: fn(&mut CertificateParams)| Some(identity(&certificate(Some(&root), change)));
    let forged = CertifiedKey::new(identity(v1).cert.clone(), identity(&other).key.clone());
    for (case, trusted, client, expected) in [
        ("chain", root.as_str(), signed(|_| {}), Ok("server")),
        ("chain, other key", &other, signed(|_| {}), Err("BadSignature")),
        (
            "expired",
            &root,
            signed(|params| params.not_after = rcgen::date_time_ymd(2001, 1, 1)),
            Err("expired"),
        ),
        (
            "for servers",
            &root,
            signed(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]),
            Err("usage"),
        ),
        ("signed CA", &root, signed(ca), Ok("server")),
        ("signed CA, other key", &other, signed(ca), Err("UnknownIssuer")),
        ("trusted itself", &root, Some(identity(&root)), Ok("root")),
        ("version 1", v1_root, Some(identity(v1)), Ok("meter")),
        ("version 1, other CA", &root, Some(identity(v1)), Err("UnknownIssuer")),
        ("version 1, without its key", v1_root, Some(Arc::new(forged)), Err("BadSignature")),
    ] {
        for mode in [ClientAuth::Required, ClientAuth::Optional] {
            match (
                accept(|| mode(Authorities::from_pem(trusted.as_bytes()).unwrap()), client.clone()).await,
                expected,
            ) {
                (Ok(Some(name)), Ok(expected)) if name == expected => {}
                (Err(error), Err(part)) if error.contains(part) => {}
                (result, _) => panic!("{case}: {result:?}"),
            }
        }
    }
    let trusted = || Authorities::from_pem(root.as_bytes()).unwrap();
    assert!(accept(|| ClientAuth::Required(trusted()), None).await.is_err());
    assert_eq!(accept(|| ClientAuth::Optional(trusted()), None).await, Ok(None));
    assert_eq!(accept(|| ClientAuth::None, signed(|_| {})).await, Ok(None));
}
