//! Users' certificates on a running server: those that are requested, their revocation, and the administrator's successor.

use jiff::SignedDuration;
use rcgen::PublicKeyData;

use crate::authority::Validity;
use crate::{Ledger, Pki, PkiError, Revocation, Subject, client, groups, ledger, subject};

/// Writes the administrator's kubeconfig.
pub(crate) type Publish = Box<dyn Fn(&Pki) + Send>;

impl Pki {
    /// The revocations that this server knows, and the certificates that it has seen.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Puts revocations into effect on this server, and keeps them on its disk. If they cover the administrator's
    /// certificate, this server has a new one, with a new key, when the call returns.
    ///
    /// Errors: a file cannot be written. The revocations are in effect even then.
    pub fn revoke(&self, entries: Vec<Revocation>) -> Result<(), PkiError> {
        let saved = self.ledger.merge(entries);
        let _writer = self.writer.lock();
        if crate::stored::is_revoked(&self.admin(), &self.ledger.revocations()) {
            self.replace_admin(self.now())?;
            tracing::warn!("the administrator's certificate was revoked; this server has issued a new one");
        }
        saved
    }

    /// Calls `publish` now, and whenever the administrator has a new certificate or the CAs change. It must not change
    /// this `Pki`.
    pub fn publish_admin(&self, publish: impl Fn(&Self) + Send + 'static) {
        let _writer = self.writer.lock();
        publish(self);
        *self.publish.lock() = Some(Box::new(publish));
    }

    /// Issues the administrator's next certificate. The caller holds the writer's lock.
    pub(crate) fn replace_admin(&self, now: jiff::Timestamp) -> Result<(), PkiError> {
        let (authority, revocations) = (self.client_authority(), self.ledger.revocations());
        *self.admin.write() =
            crate::stored::issue_admin(&self.store, &authority, &revocations, (now, self.life.0))?;
        self.observe_admin();
        self.republish();
        Ok(())
    }

    /// Has the administrator's kubeconfig written again. The caller holds the writer's lock.
    pub(crate) fn republish(&self) {
        if let Some(publish) = &*self.publish.lock() {
            publish(self);
        }
    }

    pub(crate) fn observe_admin(&self) {
        if let Ok(Some(certificate)) = client::ClientCertificate::from_pem(&self.admin().certificate_pem) {
            self.ledger.observe(&certificate);
        }
    }

    /// A new client certificate.
    pub fn issue_client(&self, user: &str, groups: &[&str]) -> Result<crate::Identity, PkiError> {
        let issued = self.ledger.revocations().time_of_issue(user, self.now());
        self.client_authority().issue(&Subject::Client { user, groups, issued }, self.now(), self.life.0)
    }

    /// A new certificate (PEM) for the user and groups that `request` (a PKCS #10 request, PEM) names, over the
    /// key whose possession it proves; valid for `life`, or as long as others where that is shorter.
    ///
    /// Errors: the request does not parse, its signature is not by its key, its key is revoked, it names no user, or the
    /// group of those who may do everything.
    pub fn issue_requested(&self, request: &str, life: Option<SignedDuration>) -> Result<String, PkiError> {
        let bad = |source| PkiError::Certificate { what: "the certificate request".to_owned(), source };
        let key = rcgen::CertificateSigningRequestParams::from_pem(request).map_err(bad)?.public_key;
        let refuse = |why: &str| PkiError::Unusable { what: why.to_owned() };
        let (user, groups) = subject::requested(request)
            .ok_or_else(|| refuse("the certificate request names no user (CN)"))?;
        let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
        if groups.contains(&groups::MASTERS) {
            return Err(refuse("certificates of system:masters are not signed on request"));
        }
        let revocations = self.ledger.revocations();
        if revocations.has_key(&client::key_id(&key.subject_public_key_info())) {
            return Err(refuse("the request's key was revoked; make a new key"));
        }
        let issued = revocations.time_of_issue(&user, self.now());
        let subject = Subject::Client { user: &user, groups: &groups, issued };
        let life = life.map_or(self.life.0, |life| life.min(self.life.0));
        let pem = self.client_authority().certify(&subject, &key, Validity::starting(self.now(), life))?;
        if let Some(certificate) = ledger::record_issued(&self.store, &pem) {
            self.ledger.observe(&certificate);
        }
        Ok(pem)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jiff::Timestamp;
    use parking_lot::Mutex;

    use super::*;
    use crate::{CertificateLifetime, ClientCertificate, REVOCATIONS_FILE, Revoked, ServingNames};

    fn open(dir: &tempfile::TempDir) -> Pki {
        Pki::load_or_create(dir.path(), ServingNames::new([], [])).unwrap()
    }

    fn facts(pem: &str) -> ClientCertificate {
        ClientCertificate::from_pem(pem).unwrap().unwrap()
    }

    fn entry(revoked: Revoked) -> Vec<Revocation> {
        vec![Revocation { revoked, at: Timestamp::now() }]
    }

    #[test]
    fn a_revoked_administrator_gets_a_new_key_even_if_the_clock_is_behind() {
        let dir = tempfile::tempdir().unwrap();
        let (pki, published) = (open(&dir), Arc::new(Mutex::new(Vec::new())));
        let seen = Arc::clone(&published);
        pki.publish_admin(move |pki| seen.lock().push(facts(&pki.admin().certificate_pem)));
        let old_files =
            ["admin.crt", "admin.key"].map(|name| (name, std::fs::read(dir.path().join(name)).unwrap()));
        let before = Timestamp::now() + SignedDuration::from_hours(100);
        for _ in 0..2 {
            pki.revoke(entry(Revoked::Issued { user: None, before })).unwrap();
        }
        let [old, new] = <[_; 2]>::try_from(published.lock().clone()).unwrap();
        assert!(
            old.key != new.key
                && pki.ledger().refusal(&old).is_some()
                && pki.ledger().refusal(&new).is_none()
        );

        // The server was killed before it had written the new key.
        old_files.iter().for_each(|(name, text)| std::fs::write(dir.path().join(name), text).unwrap());
        let again = open(&dir);
        assert!(again.ledger().had_file() && again.ledger().refusal(&old).is_some());
        assert_eq!(again.ledger().refusal(&facts(&again.admin().certificate_pem)), None);

        crate::user_kubeconfig(
            dir.path(),
            "https://localhost",
            "jane",
            &["devs"],
            CertificateLifetime::default().0,
        )
        .unwrap();
        let jane = again.ledger().unrecorded().into_iter().find(|found| found.user == "jane").unwrap();
        assert!(jane.groups == ["devs"] && again.ledger().refusal(&jane).is_none());
        again.ledger().mark_recorded(&jane);
        assert!(!again.ledger().unrecorded().contains(&jane));

        std::fs::write(dir.path().join(REVOCATIONS_FILE), "[{").unwrap();
        assert!(!open(&dir).ledger().had_file());
    }

    #[test]
    fn a_revoked_key_gets_no_certificate() {
        let pki = Pki::in_memory(ServingNames::new([], [])).unwrap();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let request = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
        let first = facts(&pki.issue_requested(&request, None).unwrap());
        assert!(first.issued.is_some() && pki.ledger().unrecorded().contains(&first));
        pki.revoke(entry(Revoked::Key { key: first.key, user: first.user })).unwrap();
        assert!(pki.issue_requested(&request, None).unwrap_err().to_string().contains("revoked"));
    }
}
