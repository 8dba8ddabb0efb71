//! What a writer can say about a transaction, for a store whose device is full or read-only.

use crate::types::Txn;

/// Which transactions get the last space of a full device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// It gets none of the log's reserve.
    Ordinary,
    /// It renews a lease. Like an ordinary one it gets none of the reserve, but a sole member keeps it in memory instead.
    Renewal,
    /// It reports what runs, and may use the first half of the reserve.
    Status,
    /// It leads to free space, and may use all of the reserve.
    Cleanup,
}

/// Decides the urgency of a transaction whose values are not sealed yet.
pub type Classifier = fn(&Txn) -> Urgency;

tokio::task_local! {
    static REPRODUCIBLE: ();
}

/// Runs `work`, whose transactions this process makes again at each start, as a node's statuses are. A sole member with
/// a read-only device keeps them in memory instead of refusing them. Tasks that `work` spawns are not included.
pub async fn reproducible<T>(work: impl Future<Output = T>) -> T {
    REPRODUCIBLE.scope((), work).await
}

/// Whether the caller runs inside [`reproducible`].
pub fn is_reproducible() -> bool {
    REPRODUCIBLE.try_with(|()| ()).is_ok()
}
