//! Revocations as records of the store. Removed machines keep the records that all versions read.

use jiff::Timestamp;
use sampan_api::status::Status;
use sampan_pki::{Revocation, RevocationList, Revoked};
use sampan_store::{KeyValue, Op, RangeRequest, Revision};

use crate::server::identities::{REMOVED, Removed};
use crate::server::records::{self, Records};

const PREFIX: &str = "/sampan/revoked/";
pub(super) const PREFIXES: [&str; 2] = [PREFIX, REMOVED];
/// How many records one transaction changes.
pub(super) const BATCH: usize = 100;

/// Where the entry with a name is stored.
pub(crate) fn key(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// The step that writes an entry other than a machine's.
pub(crate) fn put(entry: &Revocation) -> Result<Op, Status> {
    records::put(&key(&entry.name()), entry)
}

/// The entry in a record.
pub(super) fn parse(record: &KeyValue) -> Option<Revocation> {
    let name = String::from_utf8_lossy(&record.key);
    let entry = match name.strip_prefix(REMOVED) {
        None => serde_json::from_slice(&record.value),
        Some(key) => serde_json::from_slice(&record.value).map(|Removed { name, at }| Revocation {
            revoked: Revoked::Machine { key: key.to_owned(), name },
            at: Timestamp::from_second(at).unwrap_or_default(),
        }),
    };
    entry.inspect_err(|error| tracing::error!(key = %name, %error, "failed to read a revocation")).ok()
}

/// All entries that the cluster has agreed on, and a revision from which on to watch for more.
pub(super) async fn load(records: &Records) -> Result<(Vec<Revocation>, Revision), Status> {
    let (mut entries, mut revision) = (Vec::new(), Revision(u64::MAX));
    for prefix in PREFIXES {
        let found =
            records.storage().range(RangeRequest::prefix(prefix)).await.map_err(records::unavailable)?;
        revision = revision.min(found.revision);
        entries.extend(found.kvs.iter().filter_map(parse));
    }
    Ok((entries, revision))
}

/// Writes those entries that revoke more than the store's. Their names must differ.
pub(super) async fn add(records: &Records, entries: &[Revocation]) -> Result<(), Status> {
    for batch in entries.chunks(BATCH) {
        let keys: Vec<String> = batch.iter().map(|entry| key(&entry.name())).collect();
        // A conflict means that another server has added to the same records.
        loop {
            let (mut compares, mut changes) = (Vec::new(), Vec::new());
            for (entry, record) in batch.iter().zip(records.read(&keys).await?) {
                if record.get::<Revocation>().ok().flatten().is_none_or(|held| entry.extends(&held)) {
                    compares.push(record.unchanged());
                    changes.push(put(entry)?);
                }
            }
            if changes.is_empty() || records.change(compares, changes).await? {
                break;
            }
        }
    }
    Ok(())
}

/// Deletes the records of join tokens that a list no longer keeps.
pub(super) async fn sweep(records: &Records) -> Result<(), Status> {
    let (entries, _) = load(records).await?;
    let kept: RevocationList = entries.iter().cloned().collect();
    let forgotten = entries.iter().filter(|entry| !kept.includes(entry));
    let deletions: Vec<Op> = forgotten.map(|entry| records::delete(&key(&entry.name()))).collect();
    for batch in deletions.chunks(BATCH) {
        records.change(Vec::new(), batch.to_vec()).await?;
    }
    Ok(())
}
