//! The files in the directory of keys and certificates, and how they are read and written.

use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use rcgen::KeyPair;
use sampan_util::kept;

use crate::authority::{self, Authority};
use crate::files::PemStore;
use crate::intact::{is_intact_authority, is_intact_key};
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
            store.keep_with_copy(AUTHORITIES_FILE, &authorities_text(&authorities)?);
            if read_authority(store, SERVER_FILE)?.is_none() || read_authority(store, CLIENT_FILE)?.is_none()
            {
                write_authorities(store, &authorities)?;
            }
            return Ok(authorities);
        }
        Ok(None) => store.set_aside(AUTHORITIES_FILE)?,
        Err(error) => return Err(error),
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
    let text = store.read_intact(AUTHORITIES_FILE, |text| parse_authorities(text).is_some())?;
    Ok(text.as_deref().and_then(parse_authorities))
}

fn parse_authorities(text: &str) -> Option<Authorities> {
    let authorities: Authorities = kept::from_json(text.as_bytes()).ok()?;
    authorities.check().is_ok().then_some(authorities)
}

fn authorities_text(authorities: &Authorities) -> Result<String, PkiError> {
    let json = kept::to_json(authorities)
        .map_err(|error| PkiError::Unusable { what: format!("{AUTHORITIES_FILE}: {error}") })?;
    Ok(String::from_utf8_lossy(&json).into_owned())
}

/// An authority's certificate and key, if they or their copies can be used. Changes nothing.
fn read_intact_authority(store: &PemStore, name: &str) -> Result<Option<Identity>, PkiError> {
    let certificate = store.read_intact(&format!("{name}.crt"), is_intact_authority)?;
    let key = store.read_intact(&format!("{name}.key"), is_intact_key)?;
    let found = certificate.zip(key).map(|(certificate_pem, key_pem)| Identity { certificate_pem, key_pem });
    Ok(found.filter(|found| Authority::from_identity(name, found.clone()).is_ok()))
}

/// The same, and both files get their copies. If they cannot be used, both are set aside.
fn read_authority(store: &PemStore, name: &str) -> Result<Option<Identity>, PkiError> {
    let found = read_intact_authority(store, name)?;
    let (certificate, key) = (format!("{name}.crt"), format!("{name}.key"));
    match &found {
        Some(found) => {
            store.keep_with_copy(&certificate, &found.certificate_pem);
            store.keep_with_copy(&key, &found.key_pem);
        }
        None => {
            store.set_aside(&certificate)?;
            store.set_aside(&key)?;
        }
    }
    Ok(found)
}

/// All of them first, then those that sign in files of their own, which older versions read.
pub(crate) fn write_authorities(store: &PemStore, authorities: &Authorities) -> Result<(), PkiError> {
    if authorities.generation > 0 || store.read(AUTHORITIES_FILE)?.is_some() {
        store.write_with_copy(AUTHORITIES_FILE, &authorities_text(authorities)?)?;
    }
    for (file, root) in
        [(SERVER_FILE, authorities.signing_server()?), (CLIENT_FILE, authorities.signing_client()?)]
    {
        store.write_with_copy(&format!("{file}.key"), &root.key_pem)?;
        store.write_with_copy(&format!("{file}.crt"), &root.certificate_pem)?;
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
        None => store
            .read_intact("server-ca.crt", is_intact_authority)?
            .ok_or_else(|| missing("server-ca.crt"))?,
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
        read_intact_authority(&store, file)?.ok_or_else(missing)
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
    PemStore::existing(dir).read_intact(TOKEN_KEY_FILE, is_intact_key).is_ok_and(|key| key.is_some())
}

pub(crate) fn load_or_create_key(store: &PemStore, file: &str) -> Result<KeyPair, PkiError> {
    if let Some(pem) = store.read_intact(file, is_intact_key)?
        && let Ok(key) = KeyPair::from_pem(&pem)
    {
        store.keep_with_copy(file, &pem);
        return Ok(key);
    }
    store.set_aside(file)?;
    let bad = |source| PkiError::Certificate { what: file.to_owned(), source };
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(bad)?;
    store.write_with_copy(file, &key.serialize_pem())?;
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
    if let Some(found) = store.read_signed("admin", authority)?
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
