//! Changes that a sole member applies without a log entry, because its device has no room: those of volatile keys, and
//! renewals of leases. However long that lasts, they take neither the log's reserve nor more memory.
//!
//! A replay of the log would miss them, and would give later entries other revisions and other results. So before the next
//! entry that depends on those, the part that orders the commands logs [`Machine::realignment`], which leads to the same
//! state with and without them.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Applied, Machine};
use crate::command::Command;
use crate::evaluate::Lookup as _;
use crate::read::Reader;
use crate::record::Pos;
use crate::storage::StorageError;
use crate::types::{Op, Txn};

/// The most bytes of durable keys with unlogged values. A realignment writes all of them.
const MAX_BYTES: usize = 64 << 10;

/// The durable keys whose newest record is in no log entry, with its position and size.
pub(super) type Unlogged = BTreeMap<Bytes, (Pos, usize)>;

impl Machine {
    /// Applies volatile effects or a transaction without a log entry. No entry may be on its way meanwhile, and the
    /// revision that the command gets must be reserved.
    pub fn apply_unlogged(&self, command: &Command) -> Result<Applied, StorageError> {
        let _writer = self.shared.writer.lock();
        self.shared.check()?;
        let mut unlogged = self.unlogged.lock();
        let unlogged = unlogged.get_or_insert_default();
        let Command::Txn { txn, .. } = command else {
            return self.apply_locked(self.applied(), command);
        };
        let [Op::Put { key, value }] = txn.success.as_slice() else {
            return Err(StorageError::NoSpace);
        };
        let size = key.len() + value.len();
        let others: usize =
            unlogged.iter().filter(|(other, _)| *other != key).map(|(_, (_, size))| size).sum();
        if others + size > MAX_BYTES || crate::txn::writes(&txn.failure) {
            return Err(StorageError::NoSpace);
        }

        let core = &self.shared.core;
        let (changed, before) = {
            let state = core.state.read();
            (state.position.changed, state.active.head(key).map(|head| head.pos))
        };
        let applied = self.apply_locked(self.applied(), command)?;
        let mut state = core.state.write();
        // Otherwise each renewal would cause compactions and snapshots, for which there is no room either.
        state.position.changed = changed;
        let after = state.active.head(key).map(|head| head.pos);
        if let Some(pos) = after.filter(|pos| Some(*pos) != before) {
            let earlier = unlogged.insert(key.clone(), (pos, size));
            if earlier.is_some_and(|(earlier, _)| Some(earlier) == before) {
                state.active.forget_predecessor(pos);
            }
        }
        Ok(applied)
    }

    /// Whether changes were applied without a log entry since the last realignment.
    pub fn has_unlogged(&self) -> bool {
        self.unlogged.lock().is_some()
    }

    /// The commands that make a replay of the log agree with the present state. Once they are applied,
    /// [`Machine::finish_realignment`] must follow.
    pub fn realignment(&self) -> Result<Vec<Command>, StorageError> {
        let keys: Vec<Bytes> = self.unlogged.lock().iter().flat_map(BTreeMap::keys).cloned().collect();
        let reader = Reader::new(&self.shared.core);
        let mut success = Vec::new();
        for key in keys {
            if let Some(head) = reader.head(&key)?.filter(|head| head.is_live()) {
                success.push(Op::Put { key, value: reader.record(head.pos)?.value.clone() });
            }
        }
        // The beginning of a leadership moves the revision to the reserved one, wherever it was before.
        let status = self.status();
        let mut commands = vec![
            Command::Reserve { upto: status.revision },
            Command::BeginLeadership { cluster: status.cluster, skip: false },
        ];
        if !success.is_empty() {
            commands.push(Command::Txn { floor: 0, txn: Txn { success, ..Txn::default() } });
        }
        Ok(commands)
    }

    /// Notes that the log has the commands of [`Machine::realignment`].
    pub fn finish_realignment(&self) {
        *self.unlogged.lock() = None;
    }
}
