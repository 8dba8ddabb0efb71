//! The records of users' certificates, and administrators' requests to list and revoke them.
//!
//! A certificate is recorded when it is issued; one of an earlier version, at its first use. The records are for people:
//! whether a certificate is accepted depends only on the revocations.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use sampan_api::status::Status;
use sampan_pki::{ClientCertificate, MachineRole, Revocation, RevocationList, Revoked};
use sampan_store::{Op, RangeRequest};

use super::{RevocationService, restore, stored};
use crate::server::identities::Identities;
use crate::server::records;
use crate::wire::{CertificateList, ListedCertificate, Revoke};

const PREFIX: &str = "/sampan/client-certificates/";
/// The most records of certificates that have not expired, and the most revoked keys and users.
const MAX_RECORDS: usize = 10_000;
/// The shortest beginning of a key that selects it.
const MIN_KEY_DIGITS: usize = 8;
/// How far a clock may have been set back between listing and revoking.
const CLOCK_TOLERANCE: SignedDuration = SignedDuration::from_mins(1);
const MACHINES: &str = "use 'sampan node remove' or 'sampan member remove'";

fn key(certificate: &ClientCertificate) -> String {
    format!("{PREFIX}{}", certificate.name())
}

async fn all(service: &RevocationService) -> Result<Vec<ClientCertificate>, Status> {
    let found = service.records.list::<ClientCertificate>(PREFIX).await?;
    Ok(found.into_iter().map(|(_, certificate)| certificate).collect())
}

/// Records the certificates that this server has issued or seen.
pub(super) async fn record_waiting(service: &RevocationService) -> Result<(), Status> {
    let ledger = service.pki.ledger();
    for certificate in ledger.unrecorded() {
        record(service, &certificate).await?;
        // A certificate that was revoked with its user's, unrecorded, shows its key only now.
        let known = ledger.revocations();
        if let Some(entry) = known.find(&certificate).filter(|_| known.iter().count() < MAX_RECORDS) {
            stored::add(&service.records, &[of_key(&certificate, entry.at)]).await?;
        }
        ledger.mark_recorded(&certificate);
    }
    Ok(())
}

async fn record(service: &RevocationService, certificate: &ClientCertificate) -> Result<(), Status> {
    if service.records.read_one(&key(certificate)).await?.exists() {
        return Ok(());
    }
    let counting = RangeRequest { count_only: true, ..RangeRequest::prefix(PREFIX) };
    let counted = service.records.storage().range(counting).await.map_err(records::unavailable)?;
    if usize::try_from(counted.count).unwrap_or(usize::MAX) >= MAX_RECORDS {
        tracing::warn!(
            user = certificate.user,
            "a client certificate is not listed, because {MAX_RECORDS} others are"
        );
        return Ok(());
    }
    service.records.create(&key(certificate), certificate).await.map(drop)
}

/// Deletes the records of expired certificates. If the clock is wrong, their next use records them again.
pub(super) async fn sweep(service: &RevocationService) -> Result<(), Status> {
    let (all, now) = (all(service).await?, service.pki.now());
    let expired = all.iter().filter(|certificate| certificate.expires < now);
    let deletions: Vec<Op> = expired.map(|certificate| records::delete(&key(certificate))).collect();
    for batch in deletions.chunks(stored::BATCH) {
        service.records.change(Vec::new(), batch.to_vec()).await?;
    }
    Ok(())
}

/// The recorded certificates. By then this server enforces all that was revoked before the request.
pub(super) async fn list(service: &RevocationService) -> Result<CertificateList, Status> {
    service.refresh().await?;
    record_waiting(service).await?;
    let (all, known) = (all(service).await?, service.pki.ledger().revocations());
    Ok(CertificateList {
        now: present(service, &all),
        certificates: listed(all, &known),
        revocations: known.iter().filter(|entry| entry.before().is_some()).cloned().collect(),
        restored_without_revocations: restore::gap(service).await?,
    })
}

/// A time after the issue of all certificates, in whole microseconds as they state it.
fn present(service: &RevocationService, all: &[ClientCertificate]) -> Timestamp {
    let known = service.pki.ledger().revocations();
    let times = all.iter().filter_map(|certificate| certificate.issued);
    let times = times.chain(known.iter().filter_map(Revocation::before)).chain([service.pki.now()]);
    let time = times.fold(Timestamp::now(), Timestamp::max);
    let next = time.saturating_add(SignedDuration::from_micros(2)).unwrap_or(time);
    Timestamp::from_microsecond(next.as_microsecond()).unwrap_or(next)
}

fn listed(certificates: Vec<ClientCertificate>, known: &RevocationList) -> Vec<ListedCertificate> {
    let with_state = |certificate: ClientCertificate| ListedCertificate {
        revoked: known.find(&certificate).map(|entry| entry.at),
        certificate,
    };
    certificates.into_iter().map(with_state).collect()
}

/// Revokes certificates; returns the recorded ones that the request covers. A request can be repeated.
pub(super) async fn revoke(
    service: &RevocationService,
    wanted: Revoke,
) -> Result<Vec<ListedCertificate>, Status> {
    if let Revoke::Certificates(pems) = &wanted {
        own(service, pems)?.iter().for_each(|certificate| service.pki.ledger().observe(certificate));
    }
    service.refresh().await?;
    record_waiting(service).await?;
    let (all, at) = (all(service).await?, service.pki.now());
    let named = match wanted {
        Revoke::Certificates(pems) => own(service, &pems)?.iter().map(|own| of_key(own, at)).collect(),
        Revoke::Keys(keys) => {
            keys.iter().map(|key| Ok(of_key(select(&all, key)?, at))).collect::<Result<_, Status>>()?
        }
        Revoke::Issued { user, before } => {
            // New certificates get a time of issue after it, so it must not run away.
            if before.duration_since(present(service, &all)) > CLOCK_TOLERANCE {
                return Err(Status::bad_request(format!("{before} is in the future")));
            }
            if let Some(user) = &user {
                check_not_a_machine(service, user).await?;
            }
            vec![Revocation { revoked: Revoked::Issued { user, before }, at }]
        }
    };
    let covered: Vec<_> = all.into_iter().filter(|one| named.iter().any(|entry| entry.covers(one))).collect();
    let entries = plan(named, &covered, &service.pki.ledger().revocations(), at)?;
    stored::add(&service.records, &entries).await?;
    for entry in &entries {
        tracing::info!(entry = entry.name(), "client certificates were revoked");
    }
    service.apply(entries)?;
    Ok(listed(covered, &service.pki.ledger().revocations()))
}

/// Refuses the user name of a machine, whose own certificates such an entry would leave valid.
async fn check_not_a_machine(service: &RevocationService, user: &str) -> Result<(), Status> {
    for role in [MachineRole::Server, MachineRole::Node] {
        if let Some(name) = user.strip_prefix(&role.user(""))
            && Identities::new(service.records.clone()).owner(role, name).await?.is_some()
        {
            return Err(Status::bad_request(format!("{user} is a machine; {MACHINES}")));
        }
    }
    Ok(())
}

/// The entries to add: those that were asked for, then the keys of the certificates that they cover, so that none of
/// these gets a new certificate. The entry for all users is possible even in a full list.
fn plan(
    named: Vec<Revocation>,
    covered: &[ClientCertificate],
    known: &RevocationList,
    at: Timestamp,
) -> Result<Vec<Revocation>, Status> {
    let new = |entries: Vec<Revocation>| -> BTreeMap<String, Revocation> {
        entries
            .into_iter()
            .filter(|entry| !known.includes(entry))
            .map(|entry| (entry.name(), entry))
            .collect()
    };
    let (named, room) = (new(named), MAX_RECORDS.saturating_sub(known.iter().count()));
    let is_for_all = |entry: &Revocation| matches!(entry.revoked, Revoked::Issued { user: None, .. });
    if named.len() > room && !named.values().all(is_for_all) {
        let why = format!(
            "the list of revocations is full ({MAX_RECORDS} entries); revoke with --issued-before alone"
        );
        return Err(Status::failure(409, "Conflict", why));
    }
    let mut keys = new(covered.iter().map(|certificate| of_key(certificate, at)).collect());
    keys.retain(|name, _| !named.contains_key(name));
    let room = room.saturating_sub(named.len());
    Ok(named.into_values().chain(keys.into_values().take(room)).collect())
}

fn of_key(certificate: &ClientCertificate, at: Timestamp) -> Revocation {
    Revocation { revoked: Revoked::Key { key: certificate.key.clone(), user: certificate.user.clone() }, at }
}

/// Those of some certificates (PEM) that this cluster has issued to users; there must be one.
fn own(service: &RevocationService, pems: &[String]) -> Result<Vec<ClientCertificate>, Status> {
    let mut own = Vec::new();
    for pem in pems.iter().filter(|pem| service.pki.has_signed(pem).unwrap_or(false)) {
        own.push(
            ClientCertificate::from_pem(pem)
                .ok()
                .flatten()
                .ok_or_else(|| Status::bad_request(format!("the certificate is a machine's; {MACHINES}")))?,
        );
    }
    if own.is_empty() {
        return Err(Status::bad_request(
            "none of the certificates is signed by a client CA that this cluster trusts",
        ));
    }
    Ok(own)
}

/// A certificate whose key begins with these digits, if only one key does.
fn select<'a>(all: &'a [ClientCertificate], digits: &str) -> Result<&'a ClientCertificate, Status> {
    let mut fitting = all.iter().filter(|one| digits.len() >= MIN_KEY_DIGITS && one.key.starts_with(digits));
    let Some(first) = fitting.next() else {
        let why = format!("no certificate has the ID {digits:?}; 'sampan certificate list' shows them");
        return Err(Status::failure(404, "NotFound", why));
    };
    if fitting.any(|other| other.key != first.key) {
        return Err(Status::failure(
            409,
            "Conflict",
            format!("several keys begin with {digits}; give more digits"),
        ));
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(key: &str) -> ClientCertificate {
        let (key, expires) = (key.to_owned(), Timestamp::MAX);
        ClientCertificate {
            key,
            serial: "1".into(),
            user: "u".into(),
            groups: Vec::new(),
            issued: None,
            expires,
        }
    }

    #[test]
    fn an_id_selects_one_key() {
        let all = ["aaaaaaaa01", "aaaaaaaa02", "bbbbbbbb01", "bbbbbbbb01"].map(certificate);
        let codes = ["aaaaaaaa", "aaaaaaaa02", "bbbbbbbb", "bbbb", "", "cccccccc"]
            .map(|digits| select(&all, digits).map_or_else(|status| status.code, |_| 200));
        assert_eq!(codes, [409, 200, 200, 404, 404, 404]);
    }

    #[test]
    fn a_users_keys_are_revoked_with_the_user_and_a_full_list_still_takes_the_entry_for_all() {
        let at = Timestamp::UNIX_EPOCH;
        let issued = |user: Option<&str>| {
            vec![Revocation { revoked: Revoked::Issued { user: user.map(str::to_owned), before: at }, at }]
        };
        let covered = ["a", "a", "b"].map(certificate);
        let names = |user, known: &RevocationList| {
            let planned = plan(issued(user), &covered, known, at).map_err(|status| status.code)?;
            Ok::<_, u16>(planned.iter().map(Revocation::name).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(names(Some("u"), &RevocationList::default()).unwrap(), "user/u key/a key/b");
        let full = (0..MAX_RECORDS).map(|number| of_key(&certificate(&number.to_string()), at)).collect();
        assert_eq!((names(Some("u"), &full), names(None, &full)), (Err(409), Ok("all".to_owned())));
    }
}
