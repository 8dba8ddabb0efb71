//! A guest's listener with TLS.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use sampan_cri::ContainerId;
use sampan_http::tls::{Authorities, ClientIdentity, client_config, handshake};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::interfaces::Guest;
use super::node::TEST_TIMEOUT;

/// The pod's own address.
const HOST: &str = "127.42.60.1";

struct Server {
    guest: Guest,
    id: ContainerId,
    port: u16,
    ca: CertifiedIssuer<'static, KeyPair>,
}

fn ca(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap()
}

/// A certificate and its key in one PEM file.
fn issue(ca: &CertifiedIssuer<'_, KeyPair>, name: &str) -> String {
    let (key, mut params) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        CertificateParams::new([HOST.to_owned()]).unwrap(),
    );
    params.distinguished_name.push(DnType::CommonName, name);
    params.signed_by(&key, ca).unwrap().pem() + &key.serialize_pem()
}

fn write_identity(guest: &Guest, pem: &str) {
    guest.write("secret/tls.crt", pem);
    guest.write("secret/tls.key", pem);
}

impl Server {
    async fn start(clients: &str) -> Self {
        let (mut guest, ca) = (Guest::new().mount("secret", "/secret"), ca("root"));
        write_identity(&guest, &issue(&ca, "server"));
        guest.write("secret/ca.crt", ca.pem());
        let port = sampan_cri::testing::reserved_port(HOST);
        let id = guest.start(&[&format!("serve-tls {port} /secret {clients}")]).await;
        guest.node.logged(&id, "listening").await;
        Self { guest, id, port, ca }
    }

    /// The response to a line, or the error.
    async fn ask(&self, identity: Option<&str>, alpn: &[&str], line: &str) -> String {
        let identity = identity.map(|pem| ClientIdentity::from_pem(pem.as_bytes(), pem.as_bytes()).unwrap());
        let mut config =
            client_config(Authorities::from_pem(self.ca.pem().as_bytes()).unwrap().into(), identity).unwrap();
        config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        let exchange = async {
            let socket = TcpStream::connect((HOST, self.port)).await?;
            let (mut stream, mut response) =
                (handshake(Arc::new(config), HOST, Box::new(socket)).await?, String::new());
            // A refused client learns the reason from reading.
            let _ = stream.write_all(format!("{line}\n").as_bytes()).await;
            let _ = stream.flush().await;
            stream.read_to_string(&mut response).await.map(|_| response)
        };
        let result = tokio::time::timeout(TEST_TIMEOUT, exchange).await.unwrap();
        result.unwrap_or_else(|error| format!("error: {error}"))
    }
}

#[tokio::test]
async fn a_listener_checks_clients_certificates_while_another_client_stalls() {
    let server = Server::start("required").await;
    let mut stalled = TcpStream::connect((HOST, server.port)).await.unwrap();
    stalled.write_all(&[22, 3, 1]).await.unwrap();
    let (meter, stranger) = (issue(&server.ca, "meter-7"), issue(&ca("other"), "meter-7"));
    let response = server.ask(Some(&meter), &["h2", "mqtt"], &"x".repeat(300_000)).await;
    assert_eq!(response, r#"Some("meter-7") Some("mqtt") 300001"#);
    assert_eq!(server.ask(Some(&meter), &[], "").await, r#"Some("meter-7") None 1"#);
    assert_eq!(
        server.ask(Some(&meter), &["h2"], "").await,
        "error: received fatal alert: NoApplicationProtocol"
    );
    for (identity, logged) in [
        (None, "TLS: peer sent no certificates"),
        (Some(stranger.as_str()), "TLS: invalid peer certificate: UnknownIssuer"),
    ] {
        assert!(server.ask(identity, &[], "").await.starts_with("error: "));
        server.guest.node.logged(&server.id, logged).await;
    }
}

#[tokio::test]
async fn a_listener_takes_up_a_renewed_certificate_and_outlasts_an_invalid_one() {
    let mut server = Server::start("optional").await;
    write_identity(&server.guest, "text");
    assert_eq!(server.ask(None, &[], "reload").await, "None None 7");
    assert_eq!(server.ask(None, &[], "").await, "None None 1");
    let renewed = ca("renewed");
    write_identity(&server.guest, &issue(&renewed, "server"));
    server.ask(None, &[], "reload").await;
    server.ca = renewed;
    assert_eq!(server.ask(None, &[], "").await, "None None 1");
}

#[tokio::test]
async fn a_listeners_invalid_files_are_named() {
    let (mut guest, ca) = (Guest::new().mount("secret", "/secret"), ca("root"));
    guest.check(&[("serve-tls 1 /secret ignored", "error: /secret/tls.crt: ")]).await;
    write_identity(&guest, &issue(&ca, "server"));
    guest.write("secret/ca.crt", "text");
    guest
        .check(&[("serve-tls 1 /secret required", "error: TLS: the CA certificates are not in PEM format")])
        .await;
    guest.write("secret/tls.key", issue(&ca, "other"));
    guest.check(&[("serve-tls 1 /secret ignored", "error: TLS: the server key does not match")]).await;
}
