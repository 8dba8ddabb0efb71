//! A full device: writes are refused, reads go on, and when there is space again so do writes.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use sampan_raft::RaftStore;
use sampan_store::{
    Compare, DiskFaults, DiskOp, DurableConfig, Op, Storage as _, StorageError, Txn, Urgency,
};

use crate::support::{all, bytes, eventually, get, noise, open, put, put_txn, settled, small, try_put};

/// A device that is full for the log, for the tables, or now and then.
#[derive(Default)]
struct Device {
    log_full: AtomicBool,
    tables_full: AtomicBool,
    /// Every so many writes fail; 0 is never.
    fail_one_in: AtomicU64,
    count: AtomicU64,
    /// No log segment can be added.
    no_new_files: AtomicBool,
}

impl DiskFaults for Device {
    fn before(&self, op: DiskOp<'_>) -> io::Result<()> {
        let (DiskOp::Write { path, .. } | DiskOp::SetLen { path, .. } | DiskOp::Sync { path }) = op;
        let full = if path.extension().is_some_and(|extension| extension == "redb") {
            &self.tables_full
        } else {
            &self.log_full
        };
        if self.no_new_files.load(Ordering::SeqCst) && path.extension().is_some_and(|end| end == "new") {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let one_in = self.fail_one_in.load(Ordering::SeqCst);
        let now = one_in > 0 && self.count.fetch_add(1, Ordering::SeqCst) % one_in == one_in - 1;
        // A write that was taken can always be made durable.
        if (now || full.load(Ordering::SeqCst)) && !matches!(op, DiskOp::Sync { .. }) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

fn config(dir: &Path, device: &Arc<Device>) -> DurableConfig {
    let mut config = small(dir);
    config.faults = Some(device.clone());
    config
}

async fn put_when_there_is_space(store: &RaftStore, key: &str, value: &[u8]) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    loop {
        match try_put(store, key, value).await {
            Ok(_) => return,
            Err(StorageError::NoSpace) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Err(error) => panic!("{error:?}"),
        }
    }
}

#[tokio::test]
async fn a_full_log_refuses_writes_and_takes_them_again_later() {
    let dir = tempfile::tempdir().unwrap();
    let device = Arc::new(Device::default());
    let config = config(dir.path(), &device);
    let store = open(&config).await;
    put(&store, "/a", "1").await;
    store.checkpoint().await.unwrap();
    put(&store, "/b", "1").await;
    let before = all(&store).await;
    device.log_full.store(true, Ordering::SeqCst);
    for key in ["/a", "/b", "/c"] {
        let refusal = try_put(&store, key, "refused").await.unwrap_err();
        assert!(matches!(refusal, StorageError::NoSpace), "{refusal:?}");
    }
    assert!(store.stats().out_of_space);
    assert_eq!(all(&store).await, before, "reads go on, and nothing was written");
    device.log_full.store(false, Ordering::SeqCst);
    put(&store, "/c", "2").await;
    assert!(!store.stats().out_of_space);
    drop(store);
    let store = open(&config).await;
    let found: Vec<_> = all(&store).await.into_iter().map(|kv| kv.value).collect();
    assert_eq!(found, ["1", "1", "2"], "what was refused never comes back");
}

#[tokio::test]
async fn the_tables_never_get_ahead_of_a_full_log() {
    for (clean, has_space_again) in [(false, false), (true, false), (false, true)] {
        let dir = tempfile::tempdir().unwrap();
        let device = Arc::new(Device::default());
        let config = config(dir.path(), &device);
        let store = settled(&config).await;
        put(&store, "/a", "1").await;
        device.log_full.store(true, Ordering::SeqCst);
        // The refused write leaves a blank entry, which is applied but not written.
        try_put(&store, "/a", "refused").await.unwrap_err();
        let (before, checkpoint) = (store.stats().checkpoints, store.checkpoint().await);
        if has_space_again {
            device.log_full.store(false, Ordering::SeqCst);
            eventually("the checkpoint is written", || store.stats().checkpoints > before).await;
        }
        if clean {
            store.close().await.unwrap();
        }
        drop(store);
        device.log_full.store(false, Ordering::SeqCst);
        assert_eq!(get(&open(&config).await, "/a").await.unwrap().value, "1");
        assert!(matches!(checkpoint, Err(StorageError::NoSpace)), "{checkpoint:?}");
    }
}

#[tokio::test]
async fn the_reserve_of_the_log_is_for_statuses_and_then_for_cleanups_alone() {
    let dir = tempfile::tempdir().unwrap();
    let device = Arc::new(Device::default());
    let mut config = config(dir.path(), &device);
    config.urgency = Some(|txn| match txn.success.first() {
        Some(Op::Put { key, .. }) if key.starts_with(b"/cleanup") => Urgency::Cleanup,
        Some(Op::Put { key, .. }) if key.starts_with(b"/status") => Urgency::Status,
        _ => Urgency::Ordinary,
    });
    // No checkpoint frees a segment.
    config.checkpoint_bytes = 1 << 20;
    let mut store = open(&config).await;
    device.no_new_files.store(true, Ordering::SeqCst);
    device.tables_full.store(true, Ordering::SeqCst);
    let mut acknowledged = 0;
    for kind in ["ordinary", "status", "cleanup"] {
        let before = acknowledged;
        let refusal = loop {
            match try_put(&store, &format!("/{kind}/{acknowledged}"), noise(acknowledged, 1_000)).await {
                Ok(_) => acknowledged += 1,
                Err(error) => break error,
            }
        };
        assert!(matches!(refusal, StorageError::NoSpace), "{refusal:?}");
        assert!(acknowledged - before > 20, "{kind}: {}", acknowledged - before);
        drop(store);
        store = open(&config).await;
    }
    device.no_new_files.store(false, Ordering::SeqCst);
    put(&store, "/ordinary/again", "1").await;
    assert_eq!(all(&store).await.len() as u64, acknowledged + 1);
}

#[tokio::test]
async fn leases_are_renewed_for_ever_and_take_nothing_of_the_reserve() {
    let dir = tempfile::tempdir().unwrap();
    let device = Arc::new(Device::default());
    let mut config = config(dir.path(), &device);
    config.volatile_prefixes = vec!["/volatile/".into()];
    config.urgency = Some(|txn| match txn.success.first() {
        Some(Op::Put { key, .. }) if key.starts_with(b"/cleanup") => Urgency::Cleanup,
        Some(Op::Put { key, .. }) if key.starts_with(b"/lease") => Urgency::Renewal,
        _ => Urgency::Ordinary,
    });
    // No checkpoint frees a segment.
    config.checkpoint_bytes = 1 << 20;
    let store = settled(&config).await;
    let mut renewed = put(&store, "/lease", "first").await;
    device.no_new_files.store(true, Ordering::SeqCst);
    device.tables_full.store(true, Ordering::SeqCst);
    while try_put(&store, "/ordinary", noise(0, 1_000)).await.is_ok() {}

    // These renewals are many times the size of the reserve, and of what the store may hold in memory.
    let before = store.stats().log_bytes;
    for at in 0..5_000 {
        put(&store, "/volatile/lease", noise(at, 1_000)).await;
        let unchanged = vec![Compare::ModRevision { key: bytes("/lease"), revision: renewed }];
        let response =
            store.txn(Txn { compares: unchanged, ..put_txn("/lease", noise(at, 1_000)) }).await.unwrap();
        assert!(response.succeeded);
        renewed = response.revision;
    }
    assert!(store.stats().log_bytes - before < 2_000, "the renewals have used the log");

    // A write that is logged after them has the same revision in a replay.
    put(&store, "/cleanup", "done").await;
    let stored = (get(&store, "/lease").await.unwrap(), get(&store, "/cleanup").await.unwrap());
    assert_eq!(stored.0.value, noise(4_999, 1_000));
    drop(store);
    let store = open(&config).await;
    let replayed = get(&store, "/lease").await.unwrap();
    assert_eq!((replayed.value, replayed.mod_revision), (stored.0.value, stored.0.mod_revision));
    assert_eq!(get(&store, "/cleanup").await.unwrap(), stored.1);
}

#[tokio::test]
async fn a_first_start_on_a_full_device_ends_with_that_word() {
    let dir = tempfile::tempdir().unwrap();
    let device = Arc::new(Device::default());
    device.log_full.store(true, Ordering::SeqCst);
    let config = config(dir.path(), &device);
    let opening = tokio::time::timeout(Duration::from_secs(60), crate::support::try_open(&config));
    let refusal = opening.await.expect("an end").unwrap_err();
    assert!(refusal.to_string().contains("no space left"), "{refusal}");
    device.log_full.store(false, Ordering::SeqCst);
    put(&open(&config).await, "/a", "1").await;
}

#[tokio::test]
async fn full_tables_hold_up_writes_only_once_memory_is_full_and_never_reads() {
    let dir = tempfile::tempdir().unwrap();
    let device = Arc::new(Device::default());
    let config = config(dir.path(), &device);
    let store = open(&config).await;
    for at in 0..100 {
        put(&store, &format!("/old/{at}"), noise(at, 1_000)).await;
    }
    store.checkpoint().await.unwrap();
    device.tables_full.store(true, Ordering::SeqCst);
    let mut acknowledged = 0;
    let refusal = loop {
        match try_put(&store, &format!("/new/{acknowledged:04}"), noise(acknowledged, 1_000)).await {
            Ok(_) => acknowledged += 1,
            Err(error) => break error,
        }
        assert!(acknowledged < 10_000, "memory is not for ever");
    };
    assert!(matches!(refusal, StorageError::NoSpace), "{refusal:?}");
    assert!(acknowledged > 20, "what fits into memory is taken: {acknowledged}");
    assert_eq!(all(&store).await.len() as u64, 100 + acknowledged);
    assert_eq!(get(&store, "/old/7").await.unwrap().value, noise(7, 1_000));

    device.tables_full.store(false, Ordering::SeqCst);
    put_when_there_is_space(&store, "/new/later", b"1").await;
    store.checkpoint().await.unwrap();
    assert_eq!(all(&store).await.len() as u64, 101 + acknowledged);
    store.close().await.unwrap();
    assert_eq!(all(&open(&config).await).await.len() as u64, 101 + acknowledged);
}

#[tokio::test]
async fn a_crash_on_a_full_device_loses_nothing() {
    for clean in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let device = Arc::new(Device::default());
        let config = config(dir.path(), &device);
        let store = open(&config).await;
        for at in 0..50 {
            put(&store, &format!("/old/{at}"), noise(at, 1_000)).await;
        }
        store.checkpoint().await.unwrap();
        device.tables_full.store(true, Ordering::SeqCst);
        let mut acknowledged = 50;
        while try_put(&store, &format!("/new/{acknowledged}"), noise(acknowledged, 1_000)).await.is_ok() {
            acknowledged += 1;
        }
        if clean {
            store.close().await.unwrap();
        } else {
            drop(store);
        }
        device.tables_full.store(false, Ordering::SeqCst);
        assert_eq!(all(&open(&config).await).await.len() as u64, acknowledged, "closed: {clean}");
    }
}

#[tokio::test]
async fn writes_that_fail_now_and_then_leave_exactly_what_was_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let device = Arc::new(Device::default());
    let config = config(dir.path(), &device);
    let mut store = open(&config).await;
    let mut expected = std::collections::BTreeMap::new();
    let mut refused = 0;
    for at in 0..600_u64 {
        device.fail_one_in.store([0, 3, 7, 2][(at / 20 % 4) as usize], Ordering::SeqCst);
        let key = format!("/k/{}", at % 40);
        match try_put(&store, &key, noise(at, 900)).await {
            Ok(_) => {
                expected.insert(key, noise(at, 900));
            }
            Err(StorageError::NoSpace) => refused += 1,
            Err(error) => panic!("{error:?}"),
        }
        if at % 100 == 99 {
            device.fail_one_in.store(0, Ordering::SeqCst);
            drop(store);
            store = open(&config).await;
            let found: std::collections::BTreeMap<_, _> = all(&store)
                .await
                .into_iter()
                .map(|kv| (String::from_utf8(kv.key.to_vec()).unwrap(), kv.value.to_vec()))
                .collect();
            assert_eq!(found, expected, "after {at} writes");
        }
    }
    assert!(refused > 50, "the device did fail: {refused}");
}
