//! What a server does about a database that was restored: it adds the revocations that the machine knows, and reports if
//! the machine knows none.

use jiff::Timestamp;
use sampan_api::status::Status;
use sampan_pki::{MachineRole, Revocation, RevocationList, Revoked};
use serde::{Deserialize, Serialize};

use super::{RevocationService, stored};
use crate::KeyId;
use crate::server::identities::Identities;
use crate::server::records;
use crate::server::tokens::Tokens;

const CONTINUITY: &str = "/sampan/revocation-continuity";

/// Tells whether the store's revocations are all that were ever made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Continuity {
    /// The cluster's ID at the last start of a server.
    cluster: String,
    /// When the database was last restored on a machine that knew no revocations.
    gap: Option<Timestamp>,
}

/// The record after the start of a server, which has a file with revocations or not.
fn next(held: Option<&Continuity>, cluster: &str, had_file: bool, now: Timestamp) -> Continuity {
    let is_gap = !had_file && held.is_some_and(|held| held.cluster != cluster);
    Continuity {
        cluster: cluster.to_owned(),
        gap: if is_gap { Some(now) } else { held.and_then(|held| held.gap) },
    }
}

/// Records and logs a restore on a machine that cannot know what was revoked after the snapshot.
pub(super) async fn check_continuity(service: &RevocationService, cluster: &str) -> Result<(), Status> {
    let record = service.records.read_one(CONTINUITY).await?;
    let held: Option<Continuity> = record.get().ok().flatten();
    let next = next(held.as_ref(), cluster, service.pki.ledger().had_file(), service.pki.now());
    if held.as_ref() == Some(&next) {
        return Ok(());
    }
    if next.gap != held.and_then(|held| held.gap) {
        tracing::warn!(
            "the database was restored on a machine without the cluster's revocations: certificates, join tokens and \
             machines that were revoked after the snapshot are valid again; revoke them again, or all users' \
             certificates with 'sampan certificate revoke --issued-before now'"
        );
    }
    match service.records.change(vec![record.unchanged()], vec![records::put(CONTINUITY, &next)?]).await {
        // A full disk does not stop a start.
        Err(status) if status.code == 507 => Ok(()),
        written => written.map(drop),
    }
}

/// The time of a restore after which revoked certificates may be valid, unless all that are older were revoked since.
pub(super) async fn gap(service: &RevocationService) -> Result<Option<Timestamp>, Status> {
    let gap = service.records.peek::<Continuity>(CONTINUITY).await?.and_then(|held| held.gap);
    let all_before = service.pki.ledger().revocations().of_all().and_then(Revocation::before);
    Ok(gap.filter(|gap| all_before.is_none_or(|before| before < *gap)))
}

/// Writes the revocations that this machine knows and the store lacks.
pub(super) async fn carry_over(
    service: &RevocationService,
    in_store: Vec<Revocation>,
    members: &[KeyId],
) -> Result<(), Status> {
    let (in_store, known) = (RevocationList::from_iter(in_store), service.pki.ledger().revocations());
    let (mut of_users, mut count) = (Vec::new(), 0_usize);
    for entry in known.iter().filter(|entry| !in_store.includes(entry)) {
        match &entry.revoked {
            Revoked::Key { .. } | Revoked::Issued { .. } => of_users.push(entry.clone()),
            Revoked::Token { id } => Tokens::new(service.records.clone()).revoke_again(id, entry).await?,
            Revoked::Machine { key, name } => {
                // A server that was removed may begin a new cluster from a snapshot.
                let Some(key) = key.parse::<KeyId>().ok().filter(|key| !members.contains(key)) else {
                    continue;
                };
                let identities = Identities::new(service.records.clone());
                identities.remove(MachineRole::Node, name, key, entry.at).await?;
                identities.remove(MachineRole::Server, name, key, entry.at).await?;
            }
        }
        count += 1;
    }
    stored::add(&service.records, &of_users).await?;
    if count > 0 {
        tracing::warn!(
            count,
            "the database lacked revocations that this machine knows; they are in effect again"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_cluster_id_on_a_machine_without_the_file_is_a_gap() {
        let [then, now] = [1, 2].map(|second| Timestamp::from_second(second).unwrap());
        let held = |cluster: &str, gap| Some(Continuity { cluster: cluster.to_owned(), gap });
        for (held, had_file, gap) in [
            (None, false, None),
            (held("new", None), false, None),
            (held("old", None), true, None),
            (held("old", None), false, Some(now)),
            (held("new", Some(then)), false, Some(then)),
            (held("old", Some(then)), true, Some(then)),
        ] {
            assert_eq!(next(held.as_ref(), "new", had_file, now).gap, gap, "{held:?} {had_file}");
        }
    }
}
