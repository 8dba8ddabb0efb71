//! The files in the directory of keys and certificates, and how they are read and written.

use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use rcgen::KeyPair;

use crate::authority::{self, Authority};
use crate::files::PemStore;
use crate::kubeconfig::kubeconfig;
use crate::roots::{Authorities, Root};
use crate::{ClientCertificate, Identity, PkiError, RevocationList, Subject, ledger};

/// The administrator's user name in certificates.
pub(crate) const ADMIN: &str = "kubernetes-admin";
pub(crate) const SERVER_FILE: &str = "server-ca";
pub(crate) const CLIENT_FILE: &str = "client-ca";
/// The file with the key that signs service account tokens.
pub const TOKEN_KEY_FILE: &str = "service-account.key";
/// All authorities, where they were ever changed.
const AUTHORITIES_FILE: &str = "authorities.json";

/// The files (name, content) by which another server of the cluster starts with the same keys. To
/// be written into an empty directory that [`Pki::load_or_create`] is then given.
pub fn shared_files(
    authorities: &Authorities,
    token_key_pem: &str,
) -> Result<Vec<(String, String)>, PkiError> {
    let store = PemStore::memory();
    write_authorities(&store, authorities)?;
    store.write_private(TOKEN_KEY_FILE, token_key_pem)?;
    Ok(store.contents())
}

/// The authorities on file: all of them where they were ever changed, else one of each kind; new
/// ones where there are none that can be used. A server replaces these by the cluster's, which its store holds.
pub(crate) fn load_or_create_authorities(store: &PemStore, now: Timestamp) -> Result<Authorities, PkiError> {
    match read_changed_authorities(store) {
        Ok(Some(authorities)) => {
            if read_authority(store, SERVER_FILE)?.is_none() || read_authority(store, CLIENT_FILE)?.is_none()
            {
                write_authorities(store, &authorities)?;
            }
            return Ok(authorities);
        }
        Ok(None) => {}
        Err(error @ PkiError::File { .. }) => return Err(error),
        Err(_) => store.set_aside(AUTHORITIES_FILE)?,
    }
    let (server, client) = (read_authority(store, SERVER_FILE)?, read_authority(store, CLIENT_FILE)?);
    let authorities = match (server, client) {
        (Some(server), Some(client)) => return Ok(Authorities::from_identities(server, client)),
        (None, None) => Authorities::create(now)?,
        (server, client) => {
            // What is there may be in use already.
            let new = Authorities::create(now)?;
            let or = |found: Option<Identity>, made: &Root| {
                found.unwrap_or(Identity {
                    certificate_pem: made.certificate_pem.clone(),
                    key_pem: made.key_pem.clone(),
                })
            };
            Authorities::from_identities(or(server, new.signing_server()?), or(client, new.signing_client()?))
        }
    };
    write_authorities(store, &authorities)?;
    Ok(authorities)
}

/// The authorities, if they were ever changed.
fn read_changed_authorities(store: &PemStore) -> Result<Option<Authorities>, PkiError> {
    let Some(text) = store.read(AUTHORITIES_FILE)? else { return Ok(None) };
    let authorities: Authorities = serde_json::from_str(&text)
        .map_err(|e| PkiError::Unusable { what: format!("{AUTHORITIES_FILE}: {e}") })?;
    authorities.check()?;
    Ok(Some(authorities))
}

/// An authority's certificate and key, if they can be used. Otherwise both files are set aside.
fn read_authority(store: &PemStore, name: &str) -> Result<Option<Identity>, PkiError> {
    let found =
        store.read_identity(name)?.filter(|found| Authority::from_identity(name, found.clone()).is_ok());
    if found.is_none() {
        store.set_aside(&format!("{name}.crt"))?;
        store.set_aside(&format!("{name}.key"))?;
    }
    Ok(found)
}

/// All of them first, then those that sign in files of their own, which older versions read.
pub(crate) fn write_authorities(store: &PemStore, authorities: &Authorities) -> Result<(), PkiError> {
    if authorities.generation > 0 || store.read(AUTHORITIES_FILE)?.is_some() {
        let text = serde_json::to_string(authorities)
            .map_err(|e| PkiError::Unusable { what: format!("{AUTHORITIES_FILE}: {e}") })?;
        store.write_private(AUTHORITIES_FILE, &text)?;
    }
    for (file, root) in
        [(SERVER_FILE, authorities.signing_server()?), (CLIENT_FILE, authorities.signing_client()?)]
    {
        let identity =
            Identity { certificate_pem: root.certificate_pem.clone(), key_pem: root.key_pem.clone() };
        store.write_identity(file, &identity)?;
    }
    Ok(())
}

/// The administrator's kubeconfig from the files that an earlier run left in `dir`. Makes nothing.
pub fn stored_admin_kubeconfig(dir: &Path, server: &str) -> Result<String, PkiError> {
    let missing =
        |what: &str| PkiError::Unusable { what: format!("{what} in {}: it is missing", dir.display()) };
    let store = PemStore::existing(dir);
    let ca = match read_changed_authorities(&store)? {
        Some(authorities) => authorities.server_pem(),
        None => store.read("server-ca.crt")?.ok_or_else(|| missing("server-ca.crt"))?,
    };
    let admin = store.read_identity("admin")?.ok_or_else(|| missing("admin.crt"))?;
    Ok(kubeconfig(server, &ca, ADMIN, &admin))
}

/// A kubeconfig with a new certificate for a user, valid for `life` and signed by the authority in `dir`. A file
/// there tells the server to record it.
///
/// Errors: `dir` lacks the cluster's authorities, or they cannot be read.
pub fn user_kubeconfig(
    dir: &Path,
    server: &str,
    user: &str,
    groups: &[&str],
    life: SignedDuration,
) -> Result<String, PkiError> {
    let (store, now) = (PemStore::existing(dir), Timestamp::now());
    let read = |file: &str| {
        let missing =
            || PkiError::Unusable { what: format!("{file}.key in {}: it is missing", dir.display()) };
        store.read_identity(file)?.ok_or_else(missing)
    };
    let first = Authorities::from_identities(read(SERVER_FILE)?, read(CLIENT_FILE)?);
    let authorities = read_changed_authorities(&store)?.unwrap_or(first);
    let authority = crate::roots::authority(authorities.signing_client()?, CLIENT_FILE)?;
    let issued = ledger::read(&store).ok().flatten().unwrap_or_default().time_of_issue(user, now);
    let identity = authority.issue(&Subject::Client { user, groups, issued }, now, life)?;
    ledger::record_issued(&store, &identity.certificate_pem);
    Ok(kubeconfig(server, &authorities.server_pem(), user, &identity))
}

/// Whether `dir` has a usable key for service account tokens. If not, [`crate::Pki::load_or_create`] creates one.
pub fn has_token_key(dir: &Path) -> bool {
    read_key(&PemStore::existing(dir), TOKEN_KEY_FILE).is_ok_and(|key| key.is_some())
}

fn read_key(store: &PemStore, file: &str) -> Result<Option<KeyPair>, PkiError> {
    Ok(store.read(file)?.and_then(|pem| KeyPair::from_pem(&pem).ok()))
}

pub(crate) fn load_or_create_key(store: &PemStore, file: &str) -> Result<KeyPair, PkiError> {
    if let Some(key) = read_key(store, file)? {
        return Ok(key);
    }
    store.set_aside(file)?;
    let bad = |source| PkiError::Certificate { what: file.to_owned(), source };
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(bad)?;
    store.write_private(file, &key.serialize_pem())?;
    Ok(key)
}

pub(crate) fn is_revoked(identity: &Identity, revocations: &RevocationList) -> bool {
    let certificate = ClientCertificate::from_pem(&identity.certificate_pem).ok().flatten();
    certificate.is_some_and(|certificate| revocations.find(&certificate).is_some())
}

pub(crate) fn load_or_issue_admin(
    store: &PemStore,
    authority: &Authority,
    revocations: &RevocationList,
    (now, life): (Timestamp, SignedDuration),
) -> Result<Identity, PkiError> {
    if let Some(found) = store.read_identity("admin")?
        && authority.signed(&found)
        && !is_revoked(&found, revocations)
        && !authority::expires_soon(&found.certificate_pem, now, life)?
    {
        return Ok(found);
    }
    issue_admin(store, authority, revocations, (now, life))
}

pub(crate) fn issue_admin(
    store: &PemStore,
    authority: &Authority,
    revocations: &RevocationList,
    (now, life): (Timestamp, SignedDuration),
) -> Result<Identity, PkiError> {
    let issued = revocations.time_of_issue(ADMIN, now);
    let subject = Subject::Client { user: ADMIN, groups: &[crate::groups::MASTERS], issued };
    let identity = authority.issue(&subject, now, life)?;
    store.cache_identity("admin", &identity)?;
    Ok(identity)
}
