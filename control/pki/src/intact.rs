//! Checks that a key or a certificate is as it was written. No I/O.
//!
//! Parsers forgive some wrong bits that a peer's TLS library does not, so the checks also cover what no signature does.

use rcgen::KeyPair;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::error::X509Error;

use crate::authority::{self, OWN_PREFIX};

/// Whether a text's markers, and the lines between them, are as PEM has them. A user's file may have any text around them.
fn is_well_formed(text: &str) -> bool {
    let mut is_inside = false;
    for line in sampan_util::text::lossy(text.as_bytes()).lines().map(|line| line.trim_matches([' ', '\t'])) {
        let is_marker = line.contains("-----");
        let is_plain = line.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
        if is_marker && !(line.starts_with("-----") && line.ends_with("-----"))
            || (is_marker || is_inside) && !is_plain
        {
            return false;
        }
        is_inside ^= is_marker;
    }
    pem::parse_many(text).is_ok()
}

/// Whether this is a private key (PEM). It has its public key too, and the parser checks that they match.
pub fn is_intact_key(pem: &str) -> bool {
    is_well_formed(pem) && KeyPair::from_pem(pem).is_ok()
}

/// Checks the parts of a certificate that lie outside its signature: they must be DER, and name the algorithm that the
/// signed part names.
fn has_intact_envelope(certificate: &[u8]) -> bool {
    let parts = yasna::parse_der(certificate, |reader| {
        reader.read_sequence(|fields| {
            Ok((fields.next().read_der()?, fields.next().read_der()?, fields.next().read_bitvec_bytes()?))
        })
    });
    parts.is_ok_and(|(signed, algorithm, (_, bits))| {
        bits.is_multiple_of(8) && signed.windows(algorithm.len()).any(|part| part == algorithm)
    })
}

/// Whether a certificate (PEM) is intact, and signed by one of the CAs (PEM).
pub fn is_signed_by(certificate_pem: &str, authorities_pem: &str) -> bool {
    let Ok(der) = authority::certificate_der(certificate_pem) else { return false };
    let Ok(certificate) = authority::parse(&der) else { return false };
    if !is_well_formed(certificate_pem) || !has_intact_envelope(&der) {
        return false;
    }
    CertificateDer::pem_slice_iter(authorities_pem.as_bytes()).flatten().any(|issuer| {
        let Ok(issuer) = authority::parse(&issuer) else { return false };
        if issuer.subject() != certificate.issuer() {
            return false;
        }
        match certificate.verify_signature(Some(issuer.public_key())) {
            Ok(()) => true,
            // A user's CA may use an algorithm that cannot be checked here.
            Err(X509Error::SignatureUnsupportedAlgorithm) => !is_own(&certificate),
            Err(_) => false,
        }
    })
}

/// Whether a CA's certificate (PEM) is intact. That of a user's intermediate CA can only be parsed.
pub(crate) fn is_intact_authority(pem: &str) -> bool {
    let Ok(der) = authority::certificate_der(pem) else { return false };
    let Ok(certificate) = authority::parse(&der) else { return false };
    let is_root = is_own(&certificate) || certificate.subject() == certificate.issuer();
    if is_root { is_signed_by(pem, pem) } else { is_well_formed(pem) }
}

/// Whether a certificate is that of a CA which sampan has created, or was issued by one. A wrong bit changes only one of
/// its two names.
fn is_own(certificate: &x509_parser::certificate::X509Certificate<'_>) -> bool {
    let names =
        [certificate.subject(), certificate.issuer()].into_iter().flat_map(|name| name.iter_common_name());
    names.filter_map(|name| name.as_str().ok()).any(|name| name.starts_with(OWN_PREFIX) && name.contains('@'))
}

#[cfg(test)]
mod tests {
    use jiff::{SignedDuration, Timestamp};

    use super::*;
    use crate::Subject;
    use crate::authority::Authority;

    /// Each text with one flipped bit that passes the check must decode to the same bytes.
    fn assert_no_wrong_bit_passes(original: &str, check: impl Fn(&str) -> bool) {
        assert!(check(original));
        let decoded = |text: &str| pem::parse(text).ok().map(|block| block.into_contents());
        for bit in 0..original.len() * 8 {
            let mut bytes = original.as_bytes().to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let damaged = String::from_utf8_lossy(&bytes);
            assert!(!check(&damaged) || decoded(&damaged) == decoded(original), "bit {bit}: {damaged}");
        }
    }

    #[test]
    fn no_wrong_bit_passes_in_a_key_or_a_certificate() {
        let now = Timestamp::now();
        let authority = Authority::create("sampan-client-ca", now).unwrap();
        let subject = Subject::Client { user: "ann", groups: &["ops"], issued: now };
        let identity = authority.issue(&subject, now, SignedDuration::from_hours(1)).unwrap();
        let commented = format!("subject=CN=Müller\n{}", authority.certificate_pem()).replace('\n', "\r\n");
        assert!(is_intact_authority(&commented));
        assert_no_wrong_bit_passes(&identity.key_pem, is_intact_key);
        assert_no_wrong_bit_passes(&identity.certificate_pem, |pem| {
            is_signed_by(pem, authority.certificate_pem())
        });
        assert_no_wrong_bit_passes(authority.certificate_pem(), is_intact_authority);
    }
}
