//! How long the client certificates of requests are still valid.

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

const EXPIRATION: &str = "apiserver_client_certificate_expiration_seconds";
/// Kubernetes' buckets: from none to twelve months.
const BUCKETS: &[f64] = &[
    0.0,
    1800.0,
    3600.0,
    7200.0,
    21_600.0,
    43_200.0,
    86_400.0,
    172_800.0,
    345_600.0,
    604_800.0,
    2_592_000.0,
    7_776_000.0,
    15_552_000.0,
    31_104_000.0,
];

/// The expiry of a connection's client certificate in Unix seconds, if it has one.
pub(crate) struct ClientCertificate(Option<i64>);

impl ClientCertificate {
    pub(crate) fn of(chain: Option<&[CertificateDer<'_>]>) -> Self {
        let parsed = chain.and_then(|chain| X509Certificate::from_der(chain.first()?).ok());
        Self(parsed.map(|(_, certificate)| certificate.validity().not_after.timestamp()))
    }

    /// Counts a request on the connection.
    pub(crate) fn count_request(&self) {
        if let Some(expiry) = self.0 {
            let left = expiry.saturating_sub(jiff::Timestamp::now().as_second());
            let left = Duration::from_secs(left.try_into().unwrap_or_default());
            sampan_util::recorded::observe(EXPIRATION, BUCKETS, &[], left);
        }
    }
}
