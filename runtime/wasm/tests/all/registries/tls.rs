//! Registries with certificates of their own.

use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use super::mock::Mock;
use super::{Layout, Node, module};

/// A server's side of TLS and its certificate, which is self-signed and marked as a CA, as by `openssl req -x509`.
pub(crate) fn self_signed(host: &str) -> (TlsAcceptor, String) {
    let mut params = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(sampan_http::tls::provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(
            vec![certificate.der().clone()],
            PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
        )
        .unwrap();
    (TlsAcceptor::from(Arc::new(config)), certificate.pem())
}

#[tokio::test]
async fn a_registrys_own_certificate_serves_as_its_ca_file() {
    let layout = Layout::new();
    layout.artifact(&module(1));
    let port = Mock::start(&layout, |_, reply| reply).await.port;
    let (acceptor, pem) = self_signed("127.0.0.1");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let image = format!("{}/app", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let accepting = acceptor.accept(stream);
            tokio::spawn(async move {
                let Ok(mut client) = accepting.await else { return };
                let mut registry = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                drop(tokio::io::copy_bidirectional(&mut client, &mut registry).await);
            });
        }
    });
    let ca_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(ca_file.path(), pem).unwrap();
    let refusal = Node::new("").refusal(&image).await;
    assert!(refusal.contains("UnknownIssuer"), "{refusal}");
    for tls in [format!("ca_file: \"{}\"", ca_file.path().display()), "insecure_skip_verify: true".to_owned()]
    {
        Node::new(&format!("configs: {{\"*\": {{tls: {{{tls}}}}}}}")).pull(&image).await.unwrap();
    }
}
