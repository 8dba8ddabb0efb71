//! Tests of loading, issuing and renewing.

use jiff::SignedDuration;
use rustls::pki_types::pem::PemObject;

use super::*;
use crate::stored::write_authorities;
use crate::{groups, not_after, shared_files, stored_admin_kubeconfig, user_kubeconfig};

fn names() -> ServingNames {
    ServingNames::new(["node1".to_owned()], ["10.43.0.1".parse().unwrap()])
}

#[test]
fn what_was_made_once_is_found_again() {
    let dir = tempfile::tempdir().unwrap();
    let tls = dir.path().join("tls");
    let first = Pki::load_or_create(&tls, names()).unwrap();
    let second = Pki::load_or_create(&tls, names()).unwrap();
    assert_eq!(first.ca_pem(), second.ca_pem());
    assert_eq!(first.authorities().client_pem(), second.authorities().client_pem());
    assert_eq!(first.admin(), second.admin());
    assert_eq!(first.token_key(), second.token_key());
    assert_eq!(first.serving.identity(), second.serving.identity());
}

#[test]
fn private_files_are_private() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let tls = dir.path().join("tls");
    Pki::load_or_create(&tls, names()).unwrap();
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&tls), 0o700);
    let mut keys = 0;
    for entry in std::fs::read_dir(&tls).unwrap() {
        let path = entry.unwrap().path();
        assert_eq!(mode(&path), 0o600, "{}", path.display());
        keys += usize::from(path.extension().is_some_and(|e| e == "key"));
    }
    assert_eq!(keys, 5);
}

#[test]
fn a_new_name_or_nearing_expiry_renews_the_serving_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let first = Pki::load_or_create(dir.path(), names()).unwrap();
    let other = ServingNames::new(["node2".to_owned()], []);
    let second = Pki::load_or_create(dir.path(), other).unwrap();
    assert_ne!(first.serving.identity(), second.serving.identity());
    assert_eq!(first.ca_pem(), second.ca_pem());

    let later = Timestamp::now() + SignedDuration::from_hours(24 * 350);
    let before = (second.serving.identity(), second.admin());
    assert!(!second.renew_due(Timestamp::now()).unwrap());
    assert!(second.renew_due(later).unwrap());
    assert_ne!(before, (second.serving.identity(), second.admin()));
}

#[test]
fn a_damaged_authority_is_set_aside_and_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let first = Pki::load_or_create(dir.path(), names()).unwrap();
    std::fs::write(dir.path().join("server-ca.key"), "rubbish").unwrap();
    assert_eq!(
        Pki::load_or_create(dir.path(), names()).unwrap().ca_pem(),
        first.ca_pem(),
        "its copy is used"
    );
    for name in ["server-ca.key", "server-ca.key.copy"] {
        std::fs::write(dir.path().join(name), "rubbish").unwrap();
    }
    let second = Pki::load_or_create(dir.path(), names()).unwrap();
    assert_ne!(second.ca_pem(), first.ca_pem());
    assert_eq!(second.admin(), first.admin());
    let aside = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
    assert_eq!(aside("server-ca.key.damaged"), "rubbish");
    assert_eq!(aside("server-ca.crt.damaged"), first.ca_pem());
}

#[test]
fn changed_authorities_survive_the_loss_of_either_of_their_files() {
    for name in ["authorities.json", "server-ca.key", "client-ca.crt"] {
        let dir = tempfile::tempdir().unwrap();
        let (first, now) = (Pki::load_or_create(dir.path(), names()).unwrap(), Timestamp::now());
        first.adopt(first.authorities().staged(now).unwrap().unwrap().switched(now).retired()).unwrap();
        std::fs::write(dir.path().join(name), "").unwrap();
        let second = Pki::load_or_create(dir.path(), names()).unwrap();
        assert_eq!((second.ca_pem(), second.admin()), (first.ca_pem(), first.admin()), "{name}");
        user_kubeconfig(dir.path(), "https://localhost", "u", &[], CertificateLifetime::default().0).unwrap();
    }
}

#[test]
fn another_server_starts_with_the_shared_files() {
    let first = Pki::in_memory(names()).unwrap();
    for authorities in [first.authorities(), first.authorities().staged(Timestamp::now()).unwrap().unwrap()] {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in shared_files(&authorities, &first.token_key_pem()).unwrap() {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let second = Pki::load_or_create(dir.path(), names()).unwrap();
        assert_eq!(second.authorities().server_pem(), authorities.server_pem());
        assert_eq!(second.authorities().generation, authorities.generation);
        assert_eq!(second.token_key(), first.token_key());
        assert!(first.has_signed(&second.admin().certificate_pem).unwrap());
        assert_ne!(second.serving.identity(), first.serving.identity());
    }
}

#[test]
fn newer_authorities_are_taken_over_and_found_again() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::load_or_create(dir.path(), names()).unwrap();
    let trust = pki.trust();
    let old_admin = pki.admin();
    let staged = pki.authorities().staged(Timestamp::now()).unwrap().unwrap();
    assert!(pki.adopt(staged.clone()).unwrap());
    assert!(!pki.adopt(staged.clone()).unwrap());
    assert_eq!(trust.borrow().generation, 1);
    assert_eq!(pki.admin(), old_admin);
    let switched = staged.switched(Timestamp::now());
    pki.adopt(switched.clone()).unwrap();
    assert_ne!(pki.admin(), old_admin);
    assert!(pki.has_signed(&old_admin.certificate_pem).unwrap());
    assert!(pki.is_of_current_client_authority(&pki.admin().certificate_pem).unwrap());
    let again = Pki::load_or_create(dir.path(), names()).unwrap();
    assert_eq!(again.authorities(), switched);
    assert_eq!(again.admin(), pki.admin());
    let kubeconfig = stored_admin_kubeconfig(dir.path(), "https://localhost").unwrap();
    assert_eq!(kubeconfig, pki.admin_kubeconfig("https://localhost"));
    // Back to the first ones (a store that was restored), and they are found again as well.
    let first = Authorities { generation: 0, ..staged.clone() };
    again.adopt(first.clone()).unwrap();
    assert_eq!(Pki::load_or_create(dir.path(), names()).unwrap().authorities(), first);
    pki.adopt(switched.retired()).unwrap();
    assert!(!pki.has_signed(&old_admin.certificate_pem).unwrap());
    assert_eq!(pki.ca_pem(), switched.server[1].certificate_pem);
}

#[test]
fn a_machines_certificate_is_over_its_own_key() {
    let pki = Pki::in_memory(names()).unwrap();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let request = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
    let pem = pki.issue_machine(MachineRole::Node, "n1", &request).unwrap();
    assert!(pki.has_signed(&pem).unwrap());
    let der = authority::certificate_der(&pem).unwrap();
    let certificate = authority::parse(&der).unwrap();
    assert_eq!(certificate.subject().to_string(), "CN=system:node:n1, O=system:nodes");
    assert_eq!(certificate.public_key().raw, rcgen::PublicKeyData::subject_public_key_info(&key));
    let usage = certificate.extended_key_usage().unwrap().unwrap().value;
    assert!(usage.client_auth && usage.server_auth);
    // The proof is of another key than the one that is named.
    let der = rustls::pki_types::CertificateSigningRequestDer::from_pem_slice(request.as_bytes()).unwrap();
    let mut forged = der.to_vec();
    *forged.last_mut().unwrap() ^= 1;
    use base64::Engine;
    let text = base64::engine::general_purpose::STANDARD.encode(forged);
    let forged = format!("-----BEGIN CERTIFICATE REQUEST-----\n{text}\n-----END CERTIFICATE REQUEST-----\n");
    assert!(pki.issue_machine(MachineRole::Node, "n1", &forged).is_err());
}

#[test]
fn short_lives_are_renewed_at_two_thirds() {
    let life = SignedDuration::from_mins(3);
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::load_or_create_with(dir.path(), names(), CertificateLifetime(life)).unwrap();
    let now = Timestamp::now();
    assert!(not_after(&pki.admin().certificate_pem).unwrap() <= now + life);
    assert!(!pki.renew_due(now + SignedDuration::from_secs(100)).unwrap());
    assert!(pki.renew_due(now + SignedDuration::from_secs(130)).unwrap());
}

#[test]
fn certificates_from_a_clock_that_is_not_set_are_valid_before_and_after_it_is() {
    let ca = Authority::create("sampan-server-ca", Timestamp::UNIX_EPOCH).unwrap();
    let subject = Subject::Server { dns: &[], ips: &[] };
    let leaf =
        ca.issue(&subject, Timestamp::UNIX_EPOCH, CertificateLifetime::default().0).unwrap().certificate_pem;
    assert_eq!(not_after(&leaf).unwrap(), sampan_clock::BUILT + CertificateLifetime::default().0);
    assert_eq!(not_after(ca.certificate_pem()).unwrap().as_second(), Timestamp::MAX.as_second());
    for pem in [leaf.as_str(), ca.certificate_pem()] {
        let der = authority::certificate_der(pem).unwrap();
        assert_eq!(authority::parse(&der).unwrap().validity().not_before.timestamp(), 0);
    }
}

#[test]
fn expired_authorities_get_new_certificates_and_keep_their_keys() {
    let dir = tempfile::tempdir().unwrap();
    let [server, client] = ["sampan-server-ca@30", "sampan-client-ca@30"].map(Authority::expired);
    let old = Authorities::from_identities(server.clone(), client.clone());
    write_authorities(&PemStore::directory(dir.path()).unwrap(), &old).unwrap();
    let subject = Subject::Machine { user: "system:node:n1", group: groups::NODES, site: None };
    let signer = Authority::from_identity("client", client).unwrap();
    let machine = signer.issue(&subject, Timestamp::now(), CertificateLifetime::default().0).unwrap();

    let pki = Pki::load_or_create(dir.path(), names()).unwrap();
    let new = pki.authorities();
    assert!(not_after(&pki.ca_pem()).unwrap() > Timestamp::now());
    assert!(not_after(&new.client_pem()).unwrap() > Timestamp::now());
    assert_eq!((new.generation, &new.server[0].key_pem), (1, &server.key_pem));
    assert!(pki.has_signed(&machine.certificate_pem).unwrap());
    assert!(
        new.successions[0].elder_pem == server.certificate_pem && new.successions[0].is_genuine().unwrap()
    );
    assert_eq!(Pki::load_or_create(dir.path(), names()).unwrap().authorities(), new, "only once");

    // The store of a restored cluster has the expired ones.
    let other = Pki::in_memory(names()).unwrap();
    other.adopt(old).unwrap();
    assert!(other.authorities().generation == 1 && not_after(&other.ca_pem()).unwrap() > Timestamp::now());

    let supplied = Authority::from_identity("supplied", Authority::expired("Example CA")).unwrap();
    assert_eq!(supplied.extended(Timestamp::now()).unwrap(), None);
}
