//! The SDK's MQTT client in a container, against Mosquitto with TLS and client certificates.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use rcgen::{CertifiedKey, generate_simple_self_signed};

use super::interfaces::Guest;
use super::node::TEST_TIMEOUT;

/// The pod's own address.
const HOST: &str = "127.42.60.1";

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn both_sides_check_each_others_certificates() {
    let mut guest =
        Guest::new().mount("both", "/both").mount("ca", "/ca").mount("none", "/none").mount("bad", "/bad");
    for name in ["broker", "both/tls"] {
        let CertifiedKey { cert, signing_key } = generate_simple_self_signed([HOST.to_owned()]).unwrap();
        guest.write(&format!("{name}.crt"), cert.pem());
        guest.write(&format!("{name}.key"), signing_key.serialize_pem());
    }
    let authority = std::fs::read_to_string(guest.node.path("broker.crt")).unwrap();
    guest.write("both/ca.crt", format!("\u{feff}{}", authority.replace('\n', "\r\n")));
    guest.write("ca/ca.crt", authority);
    guest.write("bad/ca.crt", "text");
    let port = sampan_cri::testing::reserved_port(HOST);
    let files = "certfile broker.crt\nkeyfile broker.key\ncafile both/tls.crt\nrequire_certificate true";
    guest.write(
        "conf",
        format!("user root\nlog_dest none\nallow_anonymous true\nlistener {port} {HOST}\n{files}\n"),
    );
    let mut broker = tokio::process::Command::new("/usr/sbin/mosquitto");
    let _broker =
        broker.args(["-c", "conf"]).current_dir(guest.node.path("")).kill_on_drop(true).spawn().unwrap();
    let begun = Instant::now();
    while TcpStream::connect((HOST, port)).is_err() {
        assert!(begun.elapsed() < TEST_TIMEOUT, "mosquitto does not start");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for (host, secret, expected) in [
        (HOST, "/both", "true"),
        ("pod", "/both", "error: TLS: invalid peer certificate: certificate not valid for name"),
        (HOST, "/none", "error: TLS: invalid peer certificate: UnknownIssuer"),
        // The broker's alert, or the reset that follows it.
        (HOST, "/ca", "error: "),
        (HOST, "/bad", "error: TLS: the CA certificates are not in PEM format"),
        (HOST, "/missing", "error: /missing: "),
    ] {
        guest.check(&[(&format!("mqtts {host}:{port} {secret}"), expected)]).await;
    }
}
