//! The exclusive use of a session's record and directory.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_util::bounded::ByteSize;
use sampan_util::disk::DiskUsage;
use sampan_util::file;
use tokio_util::sync::CancellationToken;

use super::record::{NODE_LIMIT, SESSION_LIMIT};
use super::{RECORD_FILE, Record, Sessions, Slot, Usage, stored_in};
use crate::messages::identity::Neighbours;
use crate::mqtt::Broker;

/// The space that stored messages leave to the node's other files.
const DISK_RESERVE_BYTES: u64 = 4 << 20;

/// See the module's description. Blocking work holds it, so that the next holder never meets an unfinished write.
pub(in crate::messages) struct Claim {
    sessions: Arc<Sessions>,
    name: String,
    /// The directory, which need not exist.
    pub directory: PathBuf,
    /// Cancelled when a newer container wants the session.
    pub yielded: CancellationToken,
    /// Held while the record is written.
    saving: Mutex<()>,
}

impl Claim {
    pub(super) fn new(sessions: Arc<Sessions>, name: &str, yielded: CancellationToken) -> Self {
        Self {
            directory: sessions.root.join(name),
            name: name.to_owned(),
            sessions,
            yielded,
            saving: Mutex::new(()),
        }
    }

    /// A slot that has a holder is never removed, so this is always `Some`.
    fn with<T>(&self, access: impl FnOnce(&mut Slot) -> T) -> Option<T> {
        self.sessions.state.lock().slots.get_mut(&self.name).map(access)
    }

    /// The session's record.
    pub(in crate::messages) fn record(&self) -> Option<Record> {
        self.with(|slot| slot.record.clone())
    }

    /// Changes the record in memory; tells whether it needs [`Self::save`].
    pub(in crate::messages) fn update(&self, change: impl FnOnce(&mut Record)) -> bool {
        let update = |slot: &mut Slot| {
            let before = slot.record.clone();
            change(&mut slot.record);
            slot.is_saved &= before == slot.record;
            !slot.is_saved
        };
        self.with(update).unwrap_or(false)
    }

    /// Writes the record unless the disk has it. Blocks.
    pub(in crate::messages) fn save(&self) -> io::Result<()> {
        let _alone = self.saving.lock();
        // The user may have deleted the directory.
        let exists = self.directory.exists();
        let unsaved =
            |slot: &mut Slot| if slot.is_saved && exists { None } else { Some(slot.record.clone()) };
        let Some(record) = self.with(unsaved).flatten() else { return Ok(()) };
        file::make_private_dir(&self.directory)?;
        sampan_util::kept::write_json(&self.directory.join(RECORD_FILE), &record)?;
        file::sync_parent(&self.directory)?;
        // The record may have changed while it was written.
        self.with(|slot| slot.is_saved = slot.record == record);
        Ok(())
    }

    /// Records that the broker no longer has the session; forgets it unless it has stored messages. Blocks.
    pub(in crate::messages) fn end(&self) -> io::Result<()> {
        // Its filters tell which group the messages are for.
        self.update(|record| record.is_established = false);
        // The count in memory misses files that could not be listed at the node's start.
        let usage = stored_in(&self.directory)?;
        self.set_usage(usage);
        if usage.messages == 0 { self.remove() } else { self.save() }
    }

    /// Removes a directory without messages. What a failure leaves is found again at the node's next start. Blocks.
    fn remove(&self) -> io::Result<()> {
        let _alone = self.saving.lock();
        self.with(|slot| {
            slot.is_saved = false;
            slot.record.expiry = 0;
            slot.record.filters.clear();
        });
        match std::fs::remove_dir_all(&self.directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Takes room for a message. Blocks.
    pub(in crate::messages) fn reserve(&self, more: Usage) -> io::Result<()> {
        let full = |whose: &str, Usage { messages, bytes }, hint: &str| {
            let why =
                format!("{whose} has reached its limit of {messages} messages or {}{hint}", ByteSize(bytes));
            Err(io::Error::new(ErrorKind::QuotaExceeded, why))
        };
        if DiskUsage::of(&self.sessions.root).is_ok_and(|disk| disk.lacks(more.bytes + DISK_RESERVE_BYTES)) {
            return Err(io::Error::new(ErrorKind::StorageFull, "the node's disk is full"));
        }
        let mut state = self.sessions.state.lock();
        if !(state.usage() + more).fits(NODE_LIMIT) {
            state.forget_deleted(&self.sessions.root);
        }
        if !(state.usage() + more).fits(NODE_LIMIT) {
            let hint = " (the node's events MessagesLeft name those without a pod)";
            return full("the node's store", NODE_LIMIT, hint);
        }
        match state.slots.get_mut(&self.name) {
            Some(slot) if (slot.usage + more).fits(SESSION_LIMIT) => slot.usage = slot.usage + more,
            _ => return full("the session's store", SESSION_LIMIT, ""),
        }
        Ok(())
    }

    /// Returns room.
    pub(in crate::messages) fn release(&self, less: Usage) {
        self.with(|slot| slot.usage = slot.usage - less);
    }

    /// Counts a message that has moved to another session.
    pub(in crate::messages) fn transfer(&self, usage: Usage, to: &Self) {
        to.with(|slot| slot.usage = slot.usage + usage);
        self.release(usage);
    }

    /// Records what the directory has.
    pub(in crate::messages) fn set_usage(&self, usage: Usage) {
        self.with(|slot| slot.usage = usage);
    }

    /// Records at which broker the holder is subscribed.
    pub(in crate::messages) fn set_subscribed(&self, broker: Option<&Broker>) {
        self.with(|slot| {
            if let Some(holder) = &mut slot.holder {
                holder.subscribed_at = broker.cloned();
            }
        });
        self.sessions.changes.send_replace(());
    }

    /// Records that the holder stops, and finds who stays. Of two that stop together, the second does not see the first.
    pub(in crate::messages) fn withdraw(&self) -> Neighbours {
        self.set_subscribed(None);
        let state = self.sessions.state.lock();
        let Some(own) = state.slots.get(&self.name) else { return Neighbours::default() };
        let is_subscribed =
            |slot: &&Slot| slot.holder.as_ref().is_some_and(|holder| holder.subscribed_at.is_some());
        let others = || state.slots.values().filter(is_subscribed).map(|slot| &slot.record);
        Neighbours {
            has_waiter: own.tickets > 1,
            has_member: others()
                .any(|other| other.covers_groups_of(&own.record) && other.inherits_from(&own.record)),
            has_sibling: others().any(|other| other.family == own.record.family),
        }
    }

    /// Claims an orphan whose messages are for this session's subscriber, except those with these client IDs.
    pub(in crate::messages) fn adopt(&self, skipped: &[String]) -> Option<Arc<Self>> {
        let mut state = self.sessions.state.lock();
        let own = &state.slots.get(&self.name)?.record;
        let is_wanted = |slot: &Slot| {
            own.inherits_from(&slot.record)
                && !skipped.contains(&slot.record.client_id)
                && state.is_orphan(slot)
        };
        let name = state.slots.iter().find(|(_, slot)| is_wanted(slot))?.0.clone();
        Some(self.sessions.hold(&name, state.slots.get_mut(&name)?))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut state = self.sessions.state.lock();
        let Some(slot) = state.slots.get_mut(&self.name) else { return };
        slot.holder = None;
        // Nothing is left of it, at the broker or on the disk.
        if slot.tickets == 0 && slot.usage.messages == 0 && slot.record.filters.is_empty() && !slot.is_saved {
            state.slots.remove(&self.name);
        }
        self.sessions.changes.send_replace(());
    }
}
