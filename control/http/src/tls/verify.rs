//! Checks a server's certificate and the signature of its handshake. webpki verifies chains and names; the certificates
//! that it cannot read or refuses by their form are read with x509-parser.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

use super::{Authorities, ServerNames, Trust};

/// The verifier of all clients.
#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) trust: Trust,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

/// Whose certificate is checked.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Server,
    Client,
}

impl Verifier {
    /// Checks that a trusted CA has signed a certificate which webpki refuses by its form. CAs with name
    /// constraints do not count, because only webpki can check those.
    pub(super) fn check_issuer(
        &self,
        authorities: &Authorities,
        certificate: &X509Certificate<'_>,
        purpose: Purpose,
    ) -> Result<(), Error> {
        check_usage(certificate, purpose)?;
        let (issuer, _) = element(certificate.issuer().as_raw()).ok_or(CertificateError::BadEncoding)?;
        let signed: &[u8] = certificate.tbs_certificate.as_ref();
        let is_signed = authorities.roots.roots.iter().any(|root| {
            root.subject.as_ref() == issuer
                && root.name_constraints.is_none()
                && is_signed_by(
                    root.subject_public_key_info.as_ref(),
                    self.algorithms.all,
                    signed,
                    &certificate.signature_value.data,
                )
        });
        if is_signed { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (authorities, private_names) = match &self.trust {
            Trust::Any => return Ok(ServerCertVerified::assertion()),
            Trust::Authorities(authorities) => (authorities, None),
            Trust::Private(authorities, names) => (authorities, Some(*names)),
        };
        let certificate = parse(end_entity)?;
        let is_v1 = certificate.version() == X509Version::V1;
        if is_v1 && private_names.is_none() {
            return Err(wrong_name(server_name, Vec::new()));
        }
        if authorities.contains(end_entity) {
            check_validity(&certificate, now)?;
        } else if is_v1 || certificate.is_ca() {
            self.check_issuer(authorities, &certificate, Purpose::Server)?;
            check_validity(&certificate, now)?;
        } else {
            let parsed = ParsedCertificate::try_from(end_entity)?;
            let (roots, algorithms) = (&authorities.roots, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)?;
        }
        match private_names {
            Some(ServerNames::Any) => {}
            Some(ServerNames::Own) if counts_common_name(&certificate, intermediates, authorities) => {
                check_common_name(&certificate, server_name)?;
            }
            _ if is_v1 => return Err(wrong_name(server_name, Vec::new())),
            _ => verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let scheme = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signature.scheme);
        let (_, algorithms) = scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        let key = public_key(certificate)?;
        let (key, _) = element(key.as_ref()).ok_or(CertificateError::BadEncoding)?;
        if is_signed_by(key, algorithms, message, signature.signature()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(certificate)?, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Whether a certificate's common name identifies its server. webpki applies name constraints only to subject
/// alternative names, so it does not where a CA has any.
fn counts_common_name(
    certificate: &X509Certificate<'_>,
    intermediates: &[CertificateDer<'_>],
    authorities: &Authorities,
) -> bool {
    let is_unconstrained = |intermediate: &CertificateDer<'_>| {
        parse(intermediate).is_ok_and(|parsed| matches!(parsed.name_constraints(), Ok(None)))
    };
    matches!(certificate.subject_alternative_name(), Ok(None))
        && intermediates.iter().all(is_unconstrained)
        && authorities.roots.roots.iter().all(|root| root.name_constraints.is_none())
}

fn check_common_name(certificate: &X509Certificate<'_>, server: &ServerName<'_>) -> Result<(), Error> {
    let common_name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    let Some(common_name) = common_name else { return Err(wrong_name(server, Vec::new())) };
    let expected = server.to_str();
    let is_match = match (common_name.strip_prefix("*."), server) {
        (Some(domain), ServerName::DnsName(_)) if domain.contains('.') => {
            expected.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain))
        }
        _ => common_name.eq_ignore_ascii_case(&expected),
    };
    if is_match { Ok(()) } else { Err(wrong_name(server, vec![format!("CommonName({common_name:?})")])) }
}

fn wrong_name(expected: &ServerName<'_>, presented: Vec<String>) -> Error {
    CertificateError::NotValidForNameContext { expected: expected.to_owned(), presented }.into()
}

/// The public key of a certificate of any version.
pub(super) fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    Ok(parse(certificate)?.public_key().raw.to_vec().into())
}

pub(super) fn parse(certificate: &[u8]) -> Result<X509Certificate<'_>, Error> {
    match x509_parser::parse_x509_certificate(certificate) {
        Ok(([], parsed)) => Ok(parsed),
        _ => Err(CertificateError::BadEncoding.into()),
    }
}

/// The content of the first DER element, and the bytes after that element.
fn element(der: &[u8]) -> Option<(&[u8], &[u8])> {
    Any::from_der(der).ok().map(|(rest, first)| (first.data, rest))
}

/// Whether the signature is valid by one of the algorithms that are for the key's type. `key_info` is the content of a
/// `SubjectPublicKeyInfo`: an algorithm identifier and a bit string.
fn is_signed_by(
    key_info: &[u8],
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Some((key_type, rest)) = element(key_info) else { return false };
    // The first byte of a bit string is its number of unused bits.
    let Some(([0, key @ ..], [])) = element(rest) else { return false };
    algorithms.iter().any(|algorithm| {
        algorithm.public_key_alg_id().as_ref() == key_type
            && algorithm.verify_signature(key, message, signature).is_ok()
    })
}

pub(super) fn check_usage(certificate: &X509Certificate<'_>, purpose: Purpose) -> Result<(), Error> {
    let usage = certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    let is_allowed = usage.is_none_or(|usage| match purpose {
        Purpose::Server => usage.value.any || usage.value.server_auth,
        Purpose::Client => usage.value.any || usage.value.client_auth,
    });
    if is_allowed { Ok(()) } else { Err(CertificateError::InvalidPurpose.into()) }
}

pub(super) fn check_validity(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let (now, validity) = (i64::try_from(now.as_secs()).unwrap_or(i64::MAX), certificate.validity());
    if now < validity.not_before.timestamp() {
        Err(CertificateError::NotValidYet.into())
    } else if now > validity.not_after.timestamp() {
        Err(CertificateError::Expired.into())
    } else {
        Ok(())
    }
}
