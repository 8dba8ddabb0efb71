//! Subjects with several groups. Kubernetes reads a group from each organization (`O`) of a client's certificate, and
//! rcgen keeps only one attribute of a type, both when it reads a request and when it writes a certificate.

use rcgen::{KeyPair, SigningKey};
use x509_parser::prelude::{FromDer, X509CertificationRequest};
use yasna::models::ObjectIdentifier;

const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];
const ORGANIZATION: [u64; 4] = [2, 5, 4, 10];
/// The position of the subject among the fields of a `TBSCertificate` (RFC 5280, 4.1).
const SUBJECT: usize = 5;

/// The user and the groups that a PKCS #10 request (PEM) names; `None` if it names no user or cannot be read.
pub(crate) fn requested(request: &str) -> Option<(String, Vec<String>)> {
    let der = pem::parse(request).ok()?;
    let (_, request) = X509CertificationRequest::from_der(der.contents()).ok()?;
    let subject = &request.certification_request_info.subject;
    let user = subject.iter_common_name().last()?.as_str().ok()?.to_owned();
    let groups = subject.iter_organization().map(|group| group.as_str().ok().map(str::to_owned));
    Some((user, groups.collect::<Option<_>>()?))
}

/// Replaces the subject of a certificate (DER) that `issuer` has signed, and signs it again. Returns PEM.
pub(crate) fn replace(
    certificate: &[u8],
    user: &str,
    groups: &[&str],
    issuer: &KeyPair,
) -> Result<String, rcgen::Error> {
    let outer = fields(certificate)?;
    let [content, algorithm, _] = outer.as_slice() else {
        return Err(rcgen::Error::CouldNotParseCertificate);
    };
    let mut content = fields(content)?;
    let groups = groups.iter().map(|group| attribute(&ORGANIZATION, group));
    let name: Vec<_> = std::iter::once(attribute(&COMMON_NAME, user)).chain(groups).collect();
    *content.get_mut(SUBJECT).ok_or(rcgen::Error::CouldNotParseCertificate)? = sequence(&name);
    let content = sequence(&content);
    let signature = issuer.sign(&content)?;
    let signature = yasna::construct_der(|out| out.write_bitvec_bytes(&signature, signature.len() * 8));
    let certificate = pem::Pem::new("CERTIFICATE", sequence(&[content, algorithm.clone(), signature]));
    Ok(pem::encode_config(&certificate, pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF)))
}

/// The encoded fields of a DER sequence.
pub(crate) fn fields(der: &[u8]) -> Result<Vec<Vec<u8>>, rcgen::Error> {
    yasna::parse_der(der, |sequence| sequence.collect_sequence_of(|field| field.read_der()))
        .map_err(|_| rcgen::Error::CouldNotParseCertificate)
}

pub(crate) fn sequence(fields: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|out| {
        out.write_sequence(|out| fields.iter().for_each(|field| out.next().write_der(field)))
    })
}

/// A relative distinguished name with one attribute.
fn attribute(kind: &[u64], text: &str) -> Vec<u8> {
    yasna::construct_der(|out| {
        out.write_set(|out| {
            out.next().write_sequence(|out| {
                out.next().write_oid(&ObjectIdentifier::from_slice(kind));
                out.next().write_utf8_string(text);
            });
        });
    })
}

#[cfg(test)]
mod tests {
    use rcgen::DnType;

    use super::*;
    use crate::{Pki, ServingNames, authority};

    fn request(first: &str, second: &str) -> String {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "dev");
        params.distinguished_name.push(DnType::OrganizationName, first);
        params.distinguished_name.push(DnType::CustomDnType(ORGANIZATION.to_vec()), second);
        params
            .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap()
            .pem()
            .unwrap()
    }

    #[test]
    fn a_requested_certificate_has_all_groups_unless_one_is_that_of_administrators() {
        let pki = Pki::in_memory(ServingNames::new([], [])).unwrap();
        let pem = pki.issue_requested(&request("a", "b"), None).unwrap();
        assert!(pki.has_signed(&pem).unwrap());
        let der = authority::certificate_der(&pem).unwrap();
        assert_eq!(authority::parse(&der).unwrap().subject().to_string(), "CN=dev, O=a, O=b");
        for (first, second) in [("system:masters", "b"), ("a", "system:masters")] {
            assert!(pki.issue_requested(&request(first, second), None).is_err());
        }
    }
}
