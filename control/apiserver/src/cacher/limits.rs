//! How much memory the watch cache may take, and which objects keep their content in it.

use sampan_resources::{Lease, MemoryPlan, Pool, Share};

/// Content of at most this size stays in memory in any case: packed, it takes about as much as a stub saves.
const SMALL: usize = 512;

/// The limits of all caches of a server, in bytes of JSON.
#[derive(Debug)]
pub(crate) struct Limits {
    /// A page of a list or of the store ends with the object that makes it this large.
    pub(crate) page: usize,
    /// The past events of one kind. Watches from older revisions are served from the store's history.
    pub(super) history: usize,
    /// The events that wait for one watcher.
    pub(crate) queue: usize,
    /// The objects of the kind `Event`; the oldest beyond this are deleted.
    pub(crate) events: u64,
    /// Room for the content of objects that may stay on disk.
    content: Share,
    /// The largest such content that stays in memory, so that a few large objects leave room for many others.
    largest: usize,
}

/// Whether an object's content stays in memory.
pub(super) enum Residence {
    Memory(Option<Lease>),
    Store,
}

impl Limits {
    pub(crate) fn new(memory: MemoryPlan) -> Self {
        let part = |divisor: u64| usize::try_from(memory.objects() / divisor).unwrap_or(usize::MAX);
        Self {
            page: part(4),
            history: part(16).min(1 << 20),
            queue: part(2),
            events: memory.objects() / 4,
            // A share gets about half of its pool.
            content: Pool::new(memory.objects() / 2, 0).share(),
            largest: part(64),
        }
    }

    /// The same, but all content stays in memory: for a store that has it in memory anyway, and keeps no history.
    pub(crate) fn without_stubs(self) -> Self {
        Self { content: Pool::new(u64::MAX, 0).share(), largest: usize::MAX, page: usize::MAX, ..self }
    }

    /// Where content of this length is kept, for a kind whose content may stay on disk.
    pub(super) fn residence(&self, length: usize) -> Residence {
        if length <= SMALL {
            return Residence::Memory(None);
        }
        let lease = (length <= self.largest).then(|| self.content.take(length as u64)).flatten();
        lease.map_or(Residence::Store, |lease| Residence::Memory(Some(lease)))
    }
}
