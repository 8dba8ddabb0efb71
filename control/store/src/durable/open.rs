//! Opening a data directory: its lock, keys, tables and log, then the state as of the tables.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::SystemTime;

use parking_lot::Mutex;

use super::config::{Background, DurableConfig};
use super::dir::DataDir;
use super::error::OpenError;
use super::keyfile::{self, Sealing};
use super::shared::Shared;
use super::{Machine, Opened, checkpointer, log_damage, restore};
use crate::codec::Codec;
use crate::disk::{Disk, unless_read_only};
use crate::machine::{Core, State};
use crate::snapshot::REVISION_LEAP;
use crate::storage::StorageError;
use crate::tables::{CorruptionHook, Tables};
use crate::wal::{LogId, Wal};

/// Opens the machine; blocks.
pub(super) fn open(config: DurableConfig) -> Result<Opened, OpenError> {
    if let Some(why) = config.validation_error() {
        return Err(OpenError::Config { why });
    }
    let dir = DataDir::take(&config.dir, config.level)?;
    open_in(dir, config)
}

/// Moves tables and log aside, and opens an empty machine in their place; blocks. A crash on the way leaves a directory whose
/// tables are missing or empty.
pub(super) fn open_empty(config: DurableConfig) -> Result<Opened, OpenError> {
    let dir = DataDir::take(&config.dir, config.level)?;
    dir.set_replica_aside().map_err(|error| OpenError::io(dir.path(), error))?;
    let path = dir.tables();
    let disk = Disk::new(config.faults.clone());
    Tables::create(&path, &disk, config.redb_cache_bytes)
        .map_err(|error| OpenError::tables(&path, None, error))?;
    open_in(dir, config)
}

/// Opens the machine in a directory that is taken already.
pub(super) fn open_in(dir: DataDir, config: DurableConfig) -> Result<Opened, OpenError> {
    let codec = Arc::new(codec(&dir, &config)?);
    let disks = (Disk::new(config.faults.clone()), Disk::new(config.faults.clone()));
    let tables = open_tables(&dir, &config, &disks.1)?;
    let position = &tables.meta().position;
    // The file `format` says this earlier, unless it was lost.
    if position.level > config.level {
        let (found, supported) = (position.level.format(), config.level.format());
        return Err(OpenError::NewerFormat { path: dir.path().to_owned(), found, supported });
    }
    let (wal, recovered) =
        Wal::open(&dir.wal(), config.segment_bytes, &disks.0, position.applied, position.order.installed)
            .map_err(|error| OpenError::wal(dir.kept_snapshot(), error))?;
    log_damage::report_earlier(&dir);
    let mut unused_revision = None;
    if let Some(damage) = &recovered.damage {
        log_damage::handle(&dir, &config, damage)?;
        if damage.lost.is_some() {
            // As after a restore, no client may meet a revision again that it has seen in a lost write.
            let known = position.revision.max(position.reserved);
            unused_revision = Some(known.max(restore::revision_floor(SystemTime::now())) + REVISION_LEAP);
        }
    }
    // A restart may lose more than the placeholders in the log show: a member that is alone does not
    // write these at once either. When it leads again it resets all volatile keys.
    let lost = position.applied.index.max(wal.state().last.index.min(1));
    let core = core(&dir, &config, codec, &tables, lost)?;
    // Only now is anything written, and a program of an older format would not understand it.
    unless_read_only(dir.mark(position.level)).map_err(|error| OpenError::io(dir.path(), error))?;
    for leftover in [dir.restored(), dir.received()] {
        // What a restore or a transfer that did not come to its end left.
        let _ = std::fs::remove_file(leftover);
    }
    let replayed = wal.state().last;
    let is_read_only = disks.0.met_read_only() || disks.1.met_read_only();
    let mut machine = start(Shared::new(Arc::new(core), dir, config, disks, tables), replayed)?;
    machine.unused_revision = unused_revision;
    if is_read_only {
        machine.shared.turn_read_only();
    }
    Ok(Opened { machine, wal, entries: recovered.entries })
}

pub(super) fn codec(dir: &DataDir, config: &DurableConfig) -> Result<Codec, OpenError> {
    let wanted = if config.sealed_prefixes.is_empty() { Sealing::No } else { Sealing::Yes };
    let keys = keyfile::load_or_make(dir, &config.keys, wanted)?;
    Ok(Codec::new(config.sealed_prefixes.clone(), keys))
}

fn open_tables(dir: &DataDir, config: &DurableConfig, disk: &Disk) -> Result<Tables, OpenError> {
    let path = dir.tables();
    let alarm = CorruptionHook(config.on_damage.clone());
    let tables = if dir.is_fresh() {
        dir.clear_unfinished()?;
        Tables::create(&path, disk, config.redb_cache_bytes).map(|tables| tables.with_alarm(alarm))
    } else {
        Tables::open(&path, disk, config.redb_cache_bytes, alarm)
    };
    tables.map_err(|error| OpenError::tables(&path, dir.kept_snapshot(), error))
}

/// The state as of the tables; the part that orders the commands then applies the log's later entries.
/// The changes of volatile keys up to entry `lost` are not known.
fn core(
    dir: &DataDir,
    config: &DurableConfig,
    codec: Arc<Codec>,
    tables: &Tables,
    lost: u64,
) -> Result<Core, OpenError> {
    let corrupt =
        |error: StorageError| OpenError::corrupt(&dir.tables(), &error.to_string(), dir.kept_snapshot());
    let position = tables.meta().position.clone();
    let read = tables.read().map_err(corrupt)?;
    let revision = position.revision;
    let state = State { tables: Some(Arc::new(read)), position, ..State::default() };
    let core = Core::new(state, codec, config.volatile_prefixes.clone());
    core.state.write().known = core.known_after(lost, revision);
    core.publish_missing();
    Ok(core)
}

fn start(shared: Shared, replayed: LogId) -> Result<Machine, OpenError> {
    let path = shared.dir.path().to_owned();
    let background = shared.config.background;
    let shared = Arc::new(shared);
    // The machine exists before its thread, so that a failure to start it ends everything.
    let machine = Machine {
        shared: Arc::clone(&shared),
        thread: Mutex::default(),
        replayed,
        unused_revision: None,
        unlogged: Mutex::default(),
    };
    if background == Background::Threads {
        let (jobs, todo) = channel();
        let thread = std::thread::Builder::new()
            .name("store-tables".into())
            .spawn(move || checkpointer::run(&shared, &todo))
            .map_err(|source| OpenError::io(&path, source))?;
        *machine.shared.jobs.lock() = Some(jobs);
        *machine.thread.lock() = Some(thread);
    }
    Ok(machine)
}
