//! Bytes and revisions: the store beneath the API server.
//!
//! The model is etcd's: one revision counter, keys in byte order, compare-and-swap
//! transactions, ranges and watches at a revision, compaction. Nothing here knows
//! Kubernetes types; values are opaque. Only the API server uses it.
//! A node's [`journal`] shares the code of its log, and nothing else.
//!
//! [`MemoryStore`] and [`Machine`] share one state machine (`machine`, `evaluate`, `read`). A
//! transaction over the machine goes: prepared, into the [`wal`] by the part that orders commands,
//! applied, [`Storage::watch`]'s hub; later, in the background, into the tables.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod attached;
mod codec;
mod command;
pub mod conformance;
mod disjoint;
mod disk;
mod durable;
mod evaluate;
mod event;
mod hub;
pub mod journal;
mod layer;
mod level;
mod machine;
mod memory;
mod read;
mod record;
mod seal;
mod snapshot;
mod span;
mod storage;
mod system;
mod tables;
mod txn;
mod types;
mod urgency;
mod volatile;
pub mod wal;
mod watch;

pub use command::{ClusterId, Command, Effect};
pub use disjoint::Disjoint;
pub use disk::{Disk, DiskFaults, DiskOp};
pub use durable::{
    Applied, Background, Build, Compaction, CompactionScope, Cut, DurableConfig, DurableLog, KeyFileFault,
    LostWrites, Machine, OpenError, Opened, Prepared, Stats, StoreStatus, TablesHook, WRITE_RETRY_LIMIT,
};
pub use level::{Level, UnknownVersion};
pub use machine::EncodedTxnResponse;
pub use memory::MemoryStore;
pub use snapshot::{SnapshotCheck, SnapshotFault, SnapshotInfo, SnapshotWriter};
pub use storage::{Storage, StorageError, WatchStream};
pub use txn::MAX_TXN_BYTES;
pub use types::{
    Compare, KeyValue, LeaseId, Op, OpResult, Operand, RangeRequest, RangeResponse, Refusal, Relation,
    Revision, Txn, TxnResponse, WatchBatch, WatchEvent, WatchRequest, prefix_end,
};
pub use urgency::{Classifier, Urgency, is_reproducible, reproducible};
pub use volatile::CopyOf;

/// The prefix of the keys that renew the etcd API's leases. Every server keeps them in memory only, also one without that API.
pub const LEASE_RENEWALS: &str = "/sampan/renewals/";
