//! A medium that fails for a while: the store says so meanwhile, and then goes on with all that it has acknowledged.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sampan_store::{DiskFaults, DiskOp};

use crate::support::{all, eventually, open, put, settled, small};

const EIO: i32 = 5;

/// Fails the syncs of the tables or of the log.
struct Medium {
    under_tables: bool,
    fails: AtomicBool,
}

impl DiskFaults for Medium {
    fn before(&self, op: DiskOp<'_>) -> io::Result<()> {
        let DiskOp::Sync { path } = op else { return Ok(()) };
        if path.ends_with("state.redb") == self.under_tables && self.fails.load(Ordering::SeqCst) {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_failed_sync_is_reported_and_its_write_is_made_again() {
    for under_tables in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let medium = Arc::new(Medium { under_tables, fails: AtomicBool::new(false) });
        let mut config = small(dir.path());
        config.faults = Some(medium.clone());
        let store = settled(&config).await;
        put(&store, "/before", "1").await;
        assert_eq!(store.write_error(), None);

        medium.fails.store(true, Ordering::SeqCst);
        let writing = async {
            put(&store, "/during", "2").await;
            store.checkpoint().await.unwrap();
        };
        let recovering = async {
            eventually("the failure is reported", || store.write_error().is_some()).await;
            medium.fails.store(false, Ordering::SeqCst);
        };
        tokio::join!(writing, recovering);
        put(&store, "/after", "3").await;
        eventually("the failure is over", || store.write_error().is_none()).await;
        let stored = all(&store).await;
        assert_eq!(stored.len(), 3);
        drop(store);
        assert_eq!(all(&open(&config).await).await, stored);
    }
}
