//! A certificate authority, and what it issues.

use std::net::IpAddr;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::{CertifiedSite, PkiError};

/// The beginning of the names of the CAs that this program creates.
pub(crate) const OWN_PREFIX: &str = "sampan-";
/// How long before its issue a requested certificate begins, as in Kubernetes.
const BACKDATE: SignedDuration = SignedDuration::from_mins(5);

/// The time in which a certificate is valid.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Validity {
    start: Timestamp,
    end: Timestamp,
}

impl Validity {
    /// The validity of a CA. Clients keep their copies of its certificate, so it must not depend on any clock.
    const ALWAYS: Self = Self { start: Timestamp::UNIX_EPOCH, end: Timestamp::MAX };

    /// Until `life` after `now`, and since 1970, where machines without a clock battery start. A clock that is not set
    /// counts as showing the earliest time that is possible.
    pub(crate) fn since_long_ago(now: Timestamp, life: SignedDuration) -> Self {
        let end = now.max(sampan_clock::BUILT).saturating_add(life).unwrap_or(Timestamp::MAX);
        Self { end, ..Self::ALWAYS }
    }

    /// For `life` from `now`. The holder of a requested certificate computes from both dates when to renew it.
    pub(crate) fn starting(now: Timestamp, life: SignedDuration) -> Self {
        Self { start: now.saturating_sub(BACKDATE).unwrap_or(now), ..Self::since_long_ago(now, life) }
    }

    fn apply(self, params: &mut CertificateParams) {
        let date = |time: Timestamp| {
            rcgen::date_time_ymd(1970, 1, 1)
                + Duration::from_secs(u64::try_from(time.as_second()).unwrap_or_default())
        };
        (params.not_before, params.not_after) = (date(self.start), date(self.end));
    }
}

/// A certificate with its private key, both PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The certificate.
    pub certificate_pem: String,
    /// The private key.
    pub key_pem: String,
}

/// The holder of a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Subject<'a> {
    /// A server with these names and addresses.
    Server {
        /// DNS names.
        dns: &'a [String],
        /// IP addresses.
        ips: &'a [IpAddr],
    },
    /// A client: its user name and groups.
    Client {
        /// User name.
        user: &'a str,
        /// Groups.
        groups: &'a [&'a str],
        /// The time of issue that the certificate states.
        issued: Timestamp,
    },
    /// A machine of the cluster, which both opens and accepts connections.
    Machine {
        /// Common name.
        user: &'a str,
        /// Organization.
        group: &'a str,
        /// Organizational unit.
        site: Option<&'a CertifiedSite>,
    },
}

/// Signs certificates.
pub(crate) struct Authority {
    certificate_pem: String,
    key_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// A new authority, which does not expire.
    pub(crate) fn create(name: &str, now: Timestamp) -> Result<Self, PkiError> {
        let bad = |source| PkiError::Certificate { what: name.to_owned(), source };
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(bad)?;
        // The number makes the names of two clusters' authorities differ, so that a client with the
        // wrong one gets a clear error.
        let certificate_pem =
            self_signed(&format!("{name}@{}", now.as_microsecond()), &key, Validity::ALWAYS)?;
        Self::from_identity(name, Identity { certificate_pem, key_pem: key.serialize_pem() })
    }

    /// A certificate (PEM) without an end for this CA, if its own ends within a year. Earlier versions gave CAs ten years,
    /// from 1970 if the clock was not set. Name and key stay, so all that the CA has signed remains valid. A CA that users
    /// have supplied is left alone.
    pub(crate) fn extended(&self, now: Timestamp) -> Result<Option<String>, PkiError> {
        let left = not_after(&self.certificate_pem)?.duration_since(now.max(sampan_clock::BUILT));
        let der = certificate_der(&self.certificate_pem)?;
        let certificate = parse(&der)?;
        let is_due =
            left < crate::CertificateLifetime::default().0 && certificate.subject() == certificate.issuer();
        let name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        let name = name.filter(|name| is_due && name.starts_with(OWN_PREFIX) && name.contains('@'));
        name.map(|name| self_signed(name, self.issuer.key(), Validity::ALWAYS)).transpose()
    }

    /// A CA as earlier versions created it in 1970.
    #[cfg(test)]
    pub(crate) fn expired(name: &str) -> Identity {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let [start, end] = ["2000-01-01T00:00:00Z", "1979-12-30T00:00:00Z"].map(|time| time.parse().unwrap());
        let certificate_pem = self_signed(name, &key, Validity { start, end }).unwrap();
        Identity { certificate_pem, key_pem: key.serialize_pem() }
    }

    /// An authority that exists already; `what` names it in errors.
    pub(crate) fn from_identity(what: &str, identity: Identity) -> Result<Self, PkiError> {
        let bad = |source| PkiError::Certificate { what: what.to_owned(), source };
        let key = KeyPair::from_pem(&identity.key_pem).map_err(bad)?;
        if !fits(&identity.certificate_pem, &key)? {
            return Err(PkiError::Unusable {
                what: format!("{what}: the key does not match the certificate"),
            });
        }
        let issuer = Issuer::from_ca_cert_pem(&identity.certificate_pem, key).map_err(bad)?;
        Ok(Self { certificate_pem: identity.certificate_pem, key_pem: identity.key_pem, issuer })
    }

    pub(crate) fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    pub(crate) fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// A new certificate with a new key.
    pub(crate) fn issue(
        &self,
        subject: &Subject<'_>,
        now: Timestamp,
        life: SignedDuration,
    ) -> Result<Identity, PkiError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(|source| PkiError::Certificate { what: "a new key".to_owned(), source })?;
        let certificate_pem = self.certify(subject, &key, Validity::since_long_ago(now, life))?;
        Ok(Identity { certificate_pem, key_pem: key.serialize_pem() })
    }

    /// A new certificate (PEM) over a given public key.
    pub(crate) fn certify(
        &self,
        subject: &Subject<'_>,
        key: &impl rcgen::PublicKeyData,
        validity: Validity,
    ) -> Result<String, PkiError> {
        let bad = |source| PkiError::Certificate { what: "a new certificate".to_owned(), source };
        let mut params = leaf_params(subject, validity).map_err(bad)?;
        if let Subject::Client { issued, .. } = subject {
            params.serial_number =
                Some(crate::client::serial(*issued, &key.subject_public_key_info()).into());
        }
        let certificate = params.signed_by(key, &self.issuer).map_err(bad)?;
        match subject {
            Subject::Client { user, groups, .. } => {
                crate::subject::replace(certificate.der(), user, groups, self.issuer.key()).map_err(bad)
            }
            Subject::Server { .. } | Subject::Machine { .. } => Ok(certificate.pem()),
        }
    }

    /// Whether this authority signed the certificate and the key fits it; `false` if either is damaged.
    pub(crate) fn signed(&self, identity: &Identity) -> bool {
        let Ok(key) = KeyPair::from_pem(&identity.key_pem) else { return false };
        fits(&identity.certificate_pem, &key).unwrap_or(false)
            && crate::is_intact_key(&identity.key_pem)
            && crate::is_signed_by(&identity.certificate_pem, &self.certificate_pem)
    }
}

/// The certificate (PEM) of a CA.
fn self_signed(name: &str, key: &KeyPair, validity: Validity) -> Result<String, PkiError> {
    let bad = |source| PkiError::Certificate { what: name.to_owned(), source };
    let mut params = CertificateParams::new(Vec::new()).map_err(bad)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    validity.apply(&mut params);
    Ok(params.self_signed(key).map_err(bad)?.pem())
}

/// Whether a certificate names another one as its issuer.
pub(crate) fn is_issued_by(certificate_pem: &str, issuer_pem: &str) -> Result<bool, PkiError> {
    let (own, other) = (certificate_der(issuer_pem)?, certificate_der(certificate_pem)?);
    let (own, other) = (parse(&own)?, parse(&other)?);
    Ok(own.subject() == other.issuer())
}

fn leaf_params(subject: &Subject<'_>, validity: Validity) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = DistinguishedName::new();
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // Strict verifiers (Python's from 3.13 on) insist on it.
    params.use_authority_key_identifier_extension = true;
    validity.apply(&mut params);
    match subject {
        Subject::Server { dns, ips } => {
            params.distinguished_name.push(DnType::CommonName, "sampan");
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
            for name in *dns {
                params.subject_alt_names.push(SanType::DnsName(name.as_str().try_into()?));
            }
            params.subject_alt_names.extend(ips.iter().copied().map(SanType::IpAddress));
        }
        Subject::Client { user, .. } => {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            params.distinguished_name.push(DnType::CommonName, *user);
        }
        Subject::Machine { user, group, site } => {
            params.extended_key_usages =
                vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
            params.distinguished_name.push(DnType::CommonName, *user);
            params.distinguished_name.push(DnType::OrganizationName, *group);
            if let Some(site) = site {
                params.distinguished_name.push(DnType::OrganizationalUnitName, site.to_string());
            }
        }
    }
    Ok(params)
}

/// The first certificate of a PEM text.
pub(crate) fn certificate_der(pem: &str) -> Result<CertificateDer<'static>, PkiError> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|e| PkiError::Unusable { what: format!("failed to parse a certificate: {e}") })
}

/// A parsed certificate.
pub(crate) fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, PkiError> {
    let (_, certificate) = X509Certificate::from_der(der)
        .map_err(|e| PkiError::Unusable { what: format!("failed to parse a certificate: {e}") })?;
    Ok(certificate)
}

fn fits(certificate_pem: &str, key: &KeyPair) -> Result<bool, PkiError> {
    let der = certificate_der(certificate_pem)?;
    let certificate = parse(&der)?;
    Ok(certificate.public_key().raw == rcgen::PublicKeyData::subject_public_key_info(key))
}

/// When a certificate (PEM) ends.
pub fn not_after(certificate_pem: &str) -> Result<Timestamp, PkiError> {
    validity(certificate_pem).map(|(_, end)| end)
}

/// When the first certificate in a text (PEM) begins and ends.
pub fn validity(certificate_pem: &str) -> Result<(Timestamp, Timestamp), PkiError> {
    let der = certificate_der(certificate_pem)?;
    let certificate = parse(&der)?;
    let begin =
        Timestamp::from_second(certificate.validity().not_before.timestamp()).unwrap_or(Timestamp::MIN);
    let end = Timestamp::from_second(certificate.validity().not_after.timestamp()).unwrap_or(Timestamp::MAX);
    Ok((begin, end))
}

/// Whether two thirds of a certificate's life are over, its life being `life`.
pub(crate) fn expires_soon(
    certificate_pem: &str,
    now: Timestamp,
    life: SignedDuration,
) -> Result<bool, PkiError> {
    Ok(not_after(certificate_pem)?.duration_since(now.max(sampan_clock::BUILT)) < life / 3)
}
