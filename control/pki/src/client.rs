//! What a client certificate says about its holder and its issue. No I/O.
//!
//! Certificates begin long ago, for machines whose clocks are behind, so the time of issue is in the serial number.

use jiff::Timestamp;
use rustls::pki_types::CertificateDer;
use sampan_util::hex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{PkiError, authority};

/// The beginning of a serial number that has the time of issue.
const SERIAL_MARK: &[u8; 4] = b"smp1";
/// The number of digits by which a key is shown.
const SHORT_KEY: usize = 16;

/// The public facts of a certificate that the cluster's client CA has signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// The SHA-256 of the public key (`SubjectPublicKeyInfo`), hex.
    pub key: String,
    /// The serial number, hex.
    pub serial: String,
    /// The user name.
    pub user: String,
    /// The user's groups.
    pub groups: Vec<String>,
    /// The time of issue; certificates of versions before 0.5 have none.
    pub issued: Option<Timestamp>,
    /// The end of its validity.
    pub expires: Timestamp,
}

impl ClientCertificate {
    /// Reads a user's certificate, without checking its signature. Returns `None` for a machine's own certificate, which
    /// is valid for servers too, and for one that does not parse.
    pub fn from_der(der: &CertificateDer<'_>) -> Option<Self> {
        let certificate = authority::parse(der).ok()?;
        if certificate.extended_key_usage().ok().flatten().is_some_and(|usage| usage.value.server_auth) {
            return None;
        }
        let subject = certificate.subject();
        let groups = subject.iter_organization().filter_map(|group| group.as_str().ok());
        let expires = certificate.validity().not_after.timestamp();
        Some(Self {
            key: key_id(certificate.public_key().raw),
            serial: hex::encode(certificate.raw_serial()),
            user: subject.iter_common_name().next()?.as_str().ok()?.to_owned(),
            groups: groups.map(str::to_owned).collect(),
            issued: time_of_issue(certificate.raw_serial()),
            expires: Timestamp::from_second(expires).unwrap_or(Timestamp::MAX),
        })
    }

    /// The same for PEM.
    pub fn from_pem(pem: &str) -> Result<Option<Self>, PkiError> {
        Ok(Self::from_der(&authority::certificate_der(pem)?))
    }

    /// A name that no other certificate has.
    pub fn name(&self) -> String {
        format!("{}-{}", self.key, self.serial)
    }

    /// The beginning of the key, by which people select it.
    pub fn short_key(&self) -> &str {
        self.key.get(..SHORT_KEY).unwrap_or(&self.key)
    }

    /// Whether it was issued before a time. One without a time of issue counts as older than any.
    pub fn is_issued_before(&self, time: Timestamp) -> bool {
        self.issued.is_none_or(|issued| issued < time)
    }
}

/// The ID of a public key (`SubjectPublicKeyInfo`, DER).
pub(crate) fn key_id(public_key: &[u8]) -> String {
    hex::encode(&Sha256::digest(public_key))
}

/// The serial number of a certificate over a public key. The time is rounded up to microseconds.
pub(crate) fn serial(issued: Timestamp, public_key: &[u8]) -> Vec<u8> {
    let micros = issued.as_microsecond() + i64::from(issued.subsec_nanosecond() % 1000 > 0);
    let key = Sha256::digest(public_key);
    SERIAL_MARK.iter().copied().chain(micros.to_be_bytes()).chain(key.iter().copied().take(8)).collect()
}

fn time_of_issue(serial: &[u8]) -> Option<Timestamp> {
    let micros = serial.strip_prefix(SERIAL_MARK)?.first_chunk()?;
    Timestamp::from_microsecond(i64::from_be_bytes(*micros)).ok()
}
