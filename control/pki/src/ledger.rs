//! What one server knows about users' certificates: the revocations, and the certificates that the cluster's store may not
//! have recorded yet.
//!
//! The revocations are in a file beside the keys, apart from the database, so that restoring an older database takes none
//! back. `sampan kubeconfig` runs without a server, and leaves a file for each certificate that it issues.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_util::kept;
use tokio::sync::{Notify, watch};

use crate::files::PemStore;
use crate::{ClientCertificate, PkiError, Revocation, RevocationList};

/// The file with the revocations, in the directory of keys and certificates.
pub const REVOCATIONS_FILE: &str = "revoked.json";
/// The beginning of the names of files with a certificate that waits to be recorded.
const ISSUED_PREFIX: &str = "issued-";
/// How many certificates wait in memory, and how many are remembered as recorded.
const MAX_OBSERVED: usize = 1000;

/// See the module's description.
pub struct Ledger {
    store: Arc<PemStore>,
    list: watch::Sender<Arc<RevocationList>>,
    /// Whether the file has the whole list. Held while it is written.
    is_saved: Mutex<bool>,
    had_file: bool,
    observed: Mutex<ObservedCertificates>,
    has_observed: Notify,
}

#[derive(Default)]
struct ObservedCertificates {
    waiting: BTreeMap<String, ClientCertificate>,
    recorded: HashSet<String>,
}

impl Ledger {
    /// Reads the file. One that cannot be used is set aside: the store has the revocations, too.
    pub(crate) fn open(store: Arc<PemStore>) -> Self {
        let found = read(&store).unwrap_or_else(|error| {
            tracing::warn!(
                error = sampan_util::error::chain(&error),
                "failed to read this server's revocations"
            );
            drop(store.set_aside(REVOCATIONS_FILE));
            None
        });
        Self {
            store,
            is_saved: Mutex::new(found.is_some()),
            had_file: found.is_some(),
            list: watch::Sender::new(Arc::new(found.unwrap_or_default())),
            observed: Mutex::default(),
            has_observed: Notify::new(),
        }
    }

    /// Whether an earlier run has left its revocations here.
    pub fn had_file(&self) -> bool {
        self.had_file
    }

    /// The present revocations.
    pub fn revocations(&self) -> Arc<RevocationList> {
        Arc::clone(&self.list.borrow())
    }

    /// The revocations, and every change of them.
    pub fn changes(&self) -> watch::Receiver<Arc<RevocationList>> {
        self.list.subscribe()
    }

    /// Why a certificate is refused, if it is revoked.
    pub fn refusal(&self, certificate: &ClientCertificate) -> Option<String> {
        self.list.borrow().find(certificate).map(Revocation::refusal)
    }

    /// Waits until a certificate is revoked; returns why it is refused.
    pub fn revoked(&self, certificate: ClientCertificate) -> impl Future<Output = String> + Send + use<> {
        let mut changes = self.changes();
        async move {
            loop {
                let refusal = changes.borrow_and_update().find(&certificate).map(Revocation::refusal);
                if let Some(refusal) = refusal {
                    return refusal;
                }
                if changes.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        }
    }

    /// Adds revocations. They are in effect even if the file cannot be written, which the next call tries again.
    pub(crate) fn merge(&self, entries: Vec<Revocation>) -> Result<(), PkiError> {
        let mut is_saved = self.is_saved.lock();
        let mut list = RevocationList::clone(&self.revocations());
        if list.merge(entries) {
            self.list.send_replace(Arc::new(list));
            *is_saved = false;
        }
        if !*is_saved {
            write(&self.store, &self.revocations())?;
            *is_saved = true;
        }
        Ok(())
    }

    /// Notes a certificate that was issued here, or that a client has presented, so that it gets recorded.
    pub fn observe(&self, certificate: &ClientCertificate) {
        let (name, mut observed) = (certificate.name(), self.observed.lock());
        if !observed.recorded.contains(&name) && observed.waiting.len() < MAX_OBSERVED {
            observed.waiting.insert(name, certificate.clone());
            self.has_observed.notify_one();
        }
    }

    /// Waits until a certificate was observed. Only one task may wait.
    pub async fn has_observed(&self) {
        self.has_observed.notified().await;
    }

    /// The certificates that wait to be recorded.
    pub fn unrecorded(&self) -> Vec<ClientCertificate> {
        let mut waiting = self.observed.lock().waiting.clone();
        let texts =
            self.store.names(ISSUED_PREFIX).into_iter().filter_map(|name| self.store.read(&name).ok()?);
        let left = texts.filter_map(|text| kept::from_json::<ClientCertificate>(text.as_bytes()).ok());
        waiting.extend(left.map(|certificate| (certificate.name(), certificate)));
        waiting.into_values().collect()
    }

    /// Takes a certificate off those that wait.
    pub fn mark_recorded(&self, certificate: &ClientCertificate) {
        self.store.remove(&issued_file(certificate));
        let mut observed = self.observed.lock();
        if observed.recorded.len() >= MAX_OBSERVED {
            observed.recorded.clear();
        }
        observed.waiting.remove(&certificate.name());
        observed.recorded.insert(certificate.name());
    }
}

fn issued_file(certificate: &ClientCertificate) -> String {
    format!("{ISSUED_PREFIX}{}.json", certificate.name())
}

/// Leaves a file about a new certificate (PEM) for the server to record. Without the file, as on a full disk, the
/// certificate is recorded at its first use.
pub(crate) fn record_issued(store: &PemStore, pem: &str) -> Option<ClientCertificate> {
    let certificate = ClientCertificate::from_pem(pem).ok()??;
    let text = String::from_utf8(kept::to_json(&certificate).ok()?).ok()?;
    if let Err(error) = store.write_public(&issued_file(&certificate), &text) {
        tracing::warn!(error = sampan_util::error::chain(&error), "failed to note a new certificate");
    }
    Some(certificate)
}

pub(crate) fn read(store: &PemStore) -> Result<Option<RevocationList>, PkiError> {
    let Some(text) = store.read(REVOCATIONS_FILE)? else { return Ok(None) };
    let entries: Vec<Revocation> = kept::from_json(text.as_bytes()).map_err(unusable)?;
    Ok(Some(entries.into_iter().collect()))
}

fn write(store: &PemStore, list: &RevocationList) -> Result<(), PkiError> {
    let json = kept::to_json(&Vec::from_iter(list.iter())).map_err(unusable)?;
    store.write_private(REVOCATIONS_FILE, &String::from_utf8_lossy(&json))
}

fn unusable(error: std::io::Error) -> PkiError {
    PkiError::Unusable { what: format!("{REVOCATIONS_FILE}: {error}") }
}

/// The revocations that a server has left in its directory of keys; `None` if it has left no file.
pub fn stored_revocations(dir: &Path) -> Result<Option<RevocationList>, PkiError> {
    read(&PemStore::existing(dir))
}
