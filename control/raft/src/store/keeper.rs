//! Background tasks of a member: purges the log that checkpoints cover, compacts history, and gives up the lead on a full device.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use sampan_store::{CompactionScope, Revision};
use tokio::time::{Instant, sleep_until, timeout};

use super::{Core, TAIL_BYTES};

/// How long openraft may take to note a checkpoint.
const CHECKPOINT_NOTICE_TIMEOUT: Duration = Duration::from_secs(10);

/// After each checkpoint, purges the entries that are in the tables; where there are other members, a
/// tail (no more than a segment) is kept for those that lag.
pub(super) async fn purge(core: Arc<Core>) {
    let mut progress = core.machine.progress();
    let mut done = None;
    loop {
        let checkpointed = core.machine.checkpointed().applied;
        let tail = if core.log.is_alone() { 0 } else { TAIL_BYTES.min(core.machine.config().segment_bytes) };
        if let Some(upto) = core.log.purgeable(checkpointed, tail)
            && done < Some(upto)
            && purge_upto(&core, upto).await
        {
            done = Some(upto);
        }
        if progress.changed().await.is_err() {
            return;
        }
    }
}

/// Reports the checkpoint to openraft, then purges.
async fn purge_upto(core: &Core, upto: u64) -> bool {
    let mut metrics = core.raft.data_metrics();
    let known = |metrics: &DataMetrics| snapshot_covers(metrics, upto);
    if !known(&metrics) {
        core.progress.checkpoint.store(true, Ordering::SeqCst);
        if core.raft.trigger().snapshot().await.is_err() {
            return false;
        }
        let noted = async {
            while !known(&metrics) {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        if timeout(CHECKPOINT_NOTICE_TIMEOUT, noted).await.is_err() {
            return false;
        }
    }
    core.raft.trigger().purge_log(upto).await.is_ok()
}

type DataMetrics = openraft::alias::WatchReceiverOf<
    crate::types::TypeConfig,
    openraft::metrics::RaftDataMetrics<crate::types::TypeConfig>,
>;

fn snapshot_covers(metrics: &DataMetrics, upto: u64) -> bool {
    metrics.borrow_watched().snapshot.is_some_and(|snapshot| snapshot.index >= upto)
}

/// The first and the longest pause after a leader with a full device has handed over.
const HAND_OVER_PAUSES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(3_600));

/// Hands leadership over while this member's device is full: as the leader it would refuse the writes of all. The pause
/// grows, because the others may be full too.
pub(super) async fn hand_over_when_full(core: Arc<Core>) {
    let (first, longest) = HAND_OVER_PAUSES;
    let mut pause = first;
    let mut due = Instant::now();
    loop {
        tokio::time::sleep(first).await;
        if !core.machine.is_full() {
            pause = first;
            due = Instant::now();
        } else if Instant::now() >= due && core.leadership.borrow().mine {
            Box::pin(crate::membership::hand_over(&core)).await;
            due = Instant::now() + pause;
            pause = longest.min(pause * 4);
        }
    }
}

/// How long a cut that no member asks for stays, about.
const ROUND: Duration = Duration::from_secs(60);

/// Compacts history when it is due. The leader proposes it; each member compacts the history of volatile
/// keys by itself.
pub(super) async fn forget(core: Arc<Core>) {
    let interval = core.machine.config().compaction.interval;
    let mut sampled = core.machine.revision().0;
    let mut due = Instant::now() + interval;
    loop {
        let round = Instant::now() + ROUND;
        sleep_until(if interval.is_zero() { round } else { due.min(round) }).await;
        core.progress.drop_old_cut();
        if interval.is_zero() || Instant::now() < due {
            continue;
        }
        due = Instant::now() + interval;
        let newest = core.machine.revision().0;
        forget_before(&core, sampled).await;
        sampled = newest;
        core.machine.run_maintenance();
    }
}

async fn forget_before(core: &Core, sampled: u64) {
    match core.machine.to_forget(sampled) {
        CompactionScope::All { revision } if core.leadership.borrow().mine => {
            if let Err(error) = core.propose_compact(Revision(revision)).await {
                tracing::debug!(?error, "failed to compact the store's history");
            }
        }
        CompactionScope::Volatile { revision } => core.machine.forget_volatile(revision),
        CompactionScope::All { .. } | CompactionScope::Nothing => {}
    }
}
