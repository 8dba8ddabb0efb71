//! A device that turns read-only under a sole member: reads go on, and nothing but reproducible writes is accepted.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sampan_store::{DiskFaults, DiskOp, DurableConfig, Storage as _, StorageError, Urgency, reproducible};

use crate::support::{all, get, noise, open, put, settled, small, try_put};

#[derive(Default)]
struct Device(AtomicBool);

impl DiskFaults for Device {
    fn before(&self, _op: DiskOp<'_>) -> io::Result<()> {
        if self.0.load(Ordering::SeqCst) { Err(io::ErrorKind::ReadOnlyFilesystem.into()) } else { Ok(()) }
    }
}

fn config(dir: &tempfile::TempDir, device: &Arc<Device>) -> DurableConfig {
    let mut config = small(dir.path());
    config.faults = Some(device.clone());
    config.urgency = Some(|_| Urgency::Ordinary);
    config.volatile_prefixes = vec!["/volatile/".into()];
    config
}

#[tokio::test]
async fn reads_go_on_also_after_a_restart_and_refused_writes_never_appear() {
    let (dir, device) = (tempfile::tempdir().unwrap(), Arc::default());
    let config = config(&dir, &device);
    let mut store = settled(&config).await;
    put(&store, "/in-the-tables", "1").await;
    store.checkpoint().await.unwrap();
    put(&store, "/in-the-log", "2").await;
    let stored = all(&store).await;
    device.0.store(true, Ordering::SeqCst);
    let mut newest = store.revision();
    for _ in 0..2 {
        for key in ["/refused", "/in-the-log"] {
            let refusal = try_put(&store, key, "x").await.unwrap_err();
            assert!(matches!(refusal, StorageError::ReadOnly), "{refusal:?}");
        }
        assert_eq!(all(&store).await, stored);
        reproducible(put(&store, "/status", "ready")).await;
        assert_eq!(get(&store, "/status").await.unwrap().value, "ready");
        for at in 0..200 {
            put(&store, "/volatile/lease", noise(at, 500)).await;
        }
        newest = newest.max(store.revision());
        drop(store);
        store = open(&config).await;
        assert!(store.is_read_only());
    }
    // Even if the device recovers, this process must not write what it has kept in memory.
    reproducible(put(&store, "/status", "ready")).await;
    device.0.store(false, Ordering::SeqCst);
    store.close().await.unwrap();
    let store = open(&config).await;
    assert_eq!(all(&store).await, stored);
    assert!(store.revision() > newest, "a revision would be used twice");
    put(&store, "/again", "3").await;
}

#[tokio::test]
async fn what_is_kept_in_memory_has_a_limit() {
    let (dir, device) = (tempfile::tempdir().unwrap(), Arc::default());
    let store = settled(&config(&dir, &device)).await;
    device.0.store(true, Ordering::SeqCst);
    let mut accepted = 0;
    while reproducible(try_put(&store, "/status", noise(accepted, 30_000))).await.is_ok() {
        accepted += 1;
        assert!(accepted < 100);
    }
    assert!(accepted > 50, "{accepted}");
    assert_eq!(get(&store, "/status").await.unwrap().value, noise(accepted - 1, 30_000));
}
