//! [`Pki`]: loads the CAs and this server's keys, issues machines' certificates, and configures TLS with them.
//! `renewal` replaces certificates and CAs while the server runs; `users` issues and revokes users' certificates.

mod renewal;
#[cfg(test)]
mod tests;
mod users;

use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::{Mutex, RwLock};
use rcgen::KeyPair;
use rustls::server::danger::ClientCertVerifier;
use tokio::sync::watch;

use crate::authority::{self, Authority, Validity};
use crate::files::PemStore;
use crate::serving::{self, ReloadableCertificate};
use crate::stored::{
    ADMIN, CLIENT_FILE, SERVER_FILE, TOKEN_KEY_FILE, load_or_create_authorities, load_or_create_key,
    load_or_issue_admin,
};
use crate::verifier::LiveVerifier;
use crate::{
    Authorities, CertifiedSite, Identity, Ledger, MachineRole, PkiError, ServingNames, Subject, Time,
    kubeconfig, roots,
};
pub use renewal::CertificateLifetime;

/// The public side of the authorities at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustBundle {
    /// Which one; a higher one is newer.
    pub generation: u64,
    /// The authorities that sign servers, PEM, the one that signs now first.
    pub server_pem: String,
    /// The authorities that sign clients and machines, PEM, the one that signs now first.
    pub client_pem: String,
}

/// The cluster's authorities and keys, and this server's own certificates.
pub struct Pki {
    current: RwLock<Current>,
    serving: Arc<ReloadableCertificate>,
    clients: Arc<LiveVerifier>,
    admin: RwLock<Identity>,
    token_key: KeyPair,
    names: RwLock<ServingNames>,
    life: CertificateLifetime,
    store: Arc<PemStore>,
    ledger: Ledger,
    publish: Mutex<Option<users::Publish>>,
    changes: watch::Sender<TrustBundle>,
    /// One change at a time.
    writer: Mutex<()>,
}

/// The authorities, and those of them that sign.
struct Current {
    authorities: Authorities,
    server: Arc<Authority>,
    client: Arc<Authority>,
}

impl Current {
    fn new(authorities: Authorities) -> Result<Self, PkiError> {
        authorities.check()?;
        let server = Arc::new(roots::authority(authorities.signing_server()?, SERVER_FILE)?);
        let client = Arc::new(roots::authority(authorities.signing_client()?, CLIENT_FILE)?);
        Ok(Self { authorities, server, client })
    }

    fn bundle(&self) -> TrustBundle {
        TrustBundle {
            generation: self.authorities.generation,
            server_pem: self.authorities.server_pem(),
            client_pem: self.authorities.client_pem(),
        }
    }
}

impl Pki {
    /// Reads the files in `dir` (made if need be), and makes what is missing or due.
    pub fn load_or_create(dir: &Path, names: ServingNames) -> Result<Self, PkiError> {
        Self::open(PemStore::directory(dir)?, names, CertificateLifetime::default())
    }

    /// The same, with certificates that live so long.
    pub fn load_or_create_with(
        dir: &Path,
        names: ServingNames,
        life: CertificateLifetime,
    ) -> Result<Self, PkiError> {
        Self::open(PemStore::directory(dir)?, names, life)
    }

    /// Keys and certificates that live as long as the process, for tests and tools.
    pub fn in_memory(names: ServingNames) -> Result<Self, PkiError> {
        Self::open(PemStore::memory(), names, CertificateLifetime::default())
    }

    fn open(store: PemStore, names: ServingNames, life: CertificateLifetime) -> Result<Self, PkiError> {
        let (now, store) = (Timestamp::now(), Arc::new(store));
        let ledger = Ledger::open(Arc::clone(&store));
        let current = Current::new(load_or_create_authorities(&store, now)?)?;
        let identity = serving::load_or_issue(&store, &current.server, &names, (now, life.0))?;
        let bundle = current.bundle();
        let admin = load_or_issue_admin(&store, &current.client, &ledger.revocations(), (now, life.0))?;
        let pki = Self {
            serving: Arc::new(ReloadableCertificate::new(&identity)?),
            clients: Arc::new(LiveVerifier::new(&bundle.client_pem)?),
            admin: RwLock::new(admin),
            token_key: load_or_create_key(&store, TOKEN_KEY_FILE)?,
            current: RwLock::new(current),
            names: RwLock::new(names),
            life,
            store,
            changes: watch::Sender::new(bundle),
            writer: Mutex::default(),
            ledger,
            publish: Mutex::default(),
        };
        pki.observe_admin();
        // A disk that is full or read-only does not stop the start; the next renewal tries again.
        if let Err(error) = pki.extend_authorities(now) {
            tracing::warn!(
                error = sampan_util::error::chain(&error),
                "failed to renew the CAs' certificates"
            );
        }
        Ok(pki)
    }

    /// The certificates of the authorities that sign servers, PEM, the one that signs now first:
    /// what clients trust.
    pub fn ca_pem(&self) -> String {
        self.current.read().authorities.server_pem()
    }

    /// All authorities with their keys: only for other servers.
    pub fn authorities(&self) -> Authorities {
        self.current.read().authorities.clone()
    }

    /// The authorities that are trusted, and every change of them.
    pub fn trust(&self) -> watch::Receiver<TrustBundle> {
        self.changes.subscribe()
    }

    /// The administrator's certificate and key.
    pub fn admin(&self) -> Identity {
        self.admin.read().clone()
    }

    /// Writes the administrator's certificate and key again if their files differ: commands on this machine read them.
    pub fn repair_admin_files(&self) -> Result<(), PkiError> {
        let _writer = self.writer.lock();
        let admin = self.admin();
        if self.store.read_signed("admin", &self.client_authority())?.is_none() {
            self.store.write_identity("admin", &admin)?;
        }
        Ok(())
    }

    /// A kubeconfig for the administrator.
    pub fn admin_kubeconfig(&self, server: &str) -> String {
        kubeconfig(server, &self.ca_pem(), ADMIN, &self.admin())
    }

    /// A new certificate (PEM) for a machine, over the key whose possession `request` (a PKCS #10
    /// request, PEM) proves. What else the request asks for is ignored.
    ///
    /// Errors: the request does not parse, or its signature is not by its key.
    pub fn issue_machine(&self, role: MachineRole, name: &str, request: &str) -> Result<String, PkiError> {
        self.issue_machine_at(role, name, None, request)
    }

    /// The same for a machine that may be at a site.
    pub fn issue_machine_at(
        &self,
        role: MachineRole,
        name: &str,
        site: Option<&CertifiedSite>,
        request: &str,
    ) -> Result<String, PkiError> {
        let bad = |source| PkiError::Certificate { what: "the certificate request".to_owned(), source };
        let request = rcgen::CertificateSigningRequestParams::from_pem(request).map_err(bad)?;
        let subject = Subject::Machine { user: &role.user(name), group: role.group(), site };
        let validity = Validity::since_long_ago(self.now(), self.life.0);
        self.client_authority().certify(&subject, &request.public_key, validity)
    }

    /// Whether a client authority that is trusted now signed a certificate (PEM), whose dates do not
    /// matter. It proves who the holder was; whether that still holds is for the caller to find out.
    pub fn has_signed(&self, certificate_pem: &str) -> Result<bool, PkiError> {
        Ok(self.clients.has_signed(&authority::certificate_der(certificate_pem)?)?)
    }

    /// Sets the source of the time by which clients' certificates are checked, and certificates are
    /// issued, instead of the system's clock.
    pub fn set_time(&self, time: Time) {
        self.clients.set_time(time);
    }

    /// The time, as far as it is known.
    pub fn now(&self) -> Timestamp {
        self.clients.moment().map_or_else(Timestamp::now, |moment| moment.likely)
    }

    /// Whether a certificate (PEM) is of the client authority that signs now.
    pub fn is_of_current_client_authority(&self, certificate_pem: &str) -> Result<bool, PkiError> {
        authority::is_issued_by(certificate_pem, self.client_authority().certificate_pem())
    }

    /// The private key that signs service account tokens, PEM: only for other servers.
    pub fn token_key_pem(&self) -> String {
        self.token_key.serialize_pem()
    }

    /// The private key that signs service account tokens and its public part, both PEM.
    pub fn token_key(&self) -> (String, String) {
        (self.token_key.serialize_pem(), self.token_key.public_key_pem())
    }

    /// Presents this certificate to machines that ask for the protocol `protocol` (ALPN) on the API's
    /// port, instead of the serving certificate.
    pub fn set_machine(&self, protocol: &[u8], identity: &Identity) -> Result<(), PkiError> {
        self.serving.replace_machine(protocol, identity)
    }

    /// How a listener speaks TLS: our serving certificate, client certificates asked for and
    /// checked but not required, HTTP/2 and HTTP/1.1.
    pub fn server_config(&self) -> Result<rustls::ServerConfig, PkiError> {
        let provider = Arc::new(sampan_http::tls::provider());
        let mut config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::clone(&self.clients) as Arc<dyn ClientCertVerifier>)
            .with_cert_resolver(Arc::clone(&self.serving) as Arc<dyn rustls::server::ResolvesServerCert>);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(config)
    }

    fn client_authority(&self) -> Arc<Authority> {
        Arc::clone(&self.current.read().client)
    }
}
