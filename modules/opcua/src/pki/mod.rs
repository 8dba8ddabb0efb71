//! Certificates: the client's own, the trust in a server's, and what the data directory keeps of both.

mod certificate;
mod identity;
mod store;
mod trust;

pub use self::certificate::Certificate;
pub use self::identity::Identity;
pub use self::store::{Pin, Store};
pub use self::trust::{Trust, Untrusted, parse_fingerprint};

/// Certificates that `tests/certificates/make` has made.
#[cfg(test)]
pub mod fixtures {
    use super::{Certificate, Identity};

    pub fn path(name: &str) -> String {
        format!("{}/tests/certificates/{name}", env!("CARGO_MANIFEST_DIR"))
    }

    pub fn file(name: &str) -> Vec<u8> {
        std::fs::read(path(name)).unwrap()
    }

    pub fn certificate(name: &str) -> Certificate {
        Certificate::parse_file(&file(name)).unwrap().remove(0)
    }

    pub fn client() -> Identity {
        Identity::new(certificate("client.pem"), &file("client.key")).unwrap()
    }

    pub fn server() -> Identity {
        Identity::new(certificate("server.pem"), &file("server.key")).unwrap()
    }
}
