//! The account of a volume whose size is enforced: one for all containers and pods of the node. Blocking.
//!
//! Each name takes a block, which also holds a file's first bytes. Files count by their length, so holes count too, and
//! no write within a file can fail. A deleted file counts until it is closed.
//!
//! Nothing is stored. The volume is measured before its first growth, and again now and then and before a refusal, since
//! Linux containers and people change it too.
//! Nothing is stored, so a crash can leave no count wrong. The kubelet watches the volume for expansions.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use sampan_cri::VolumeLimit;
use sampan_util::tree;

use super::{FileId, Metadata};

/// The unit of the account, in bytes.
pub(super) const BLOCK: u64 = 4096;
/// A measurement is repeated after so many times its duration, but at most once a second,
const REGULAR_PAUSE: u32 = 500;
/// and after so many if there seems to be no room.
const FULL_PAUSE: u32 = 20;

/// What a file of this length takes beyond the block of its name.
pub(super) fn content(length: u64) -> u64 {
    length.div_ceil(BLOCK).saturating_sub(1).saturating_mul(BLOCK)
}

/// See the module's description.
pub(super) struct Quota {
    directory: PathBuf,
    /// Held during each change of the volume. It has the end and the duration of the last measurement.
    changing: Mutex<Option<(Instant, Duration)>>,
    /// Never held during a system call, so that any thread may wait for it.
    state: Mutex<State>,
}

struct State {
    limit: VolumeLimit,
    used: u64,
    open: HashMap<FileId, OpenInode>,
}

/// A regular file that containers have open.
#[derive(Default)]
struct OpenInode {
    handles: usize,
    content: u64,
    is_unlinked: bool,
}

impl Quota {
    pub(super) fn new(directory: PathBuf, limit: VolumeLimit) -> Self {
        let state = Mutex::new(State { limit, used: 0, open: HashMap::new() });
        Self { directory, changing: Mutex::default(), state }
    }

    pub(super) fn limit(&self) -> VolumeLimit {
        self.state.lock().limit.clone()
    }

    #[cfg(test)]
    pub(super) fn counted(&self) -> u64 {
        self.state.lock().used
    }

    /// Changes the size. Does not block.
    pub(super) fn set_limit(&self, limit: VolumeLimit) {
        self.state.lock().limit = limit;
    }

    /// Waits until no other change is in progress.
    pub(super) fn change(&self) -> Change<'_> {
        Change { quota: self, measured: self.changing.lock() }
    }

    /// Records a new handle of a regular file.
    pub(super) fn opened(&self, file: &Metadata) {
        let mut state = self.state.lock();
        let open = state.open.entry(file.id).or_default();
        open.handles += 1;
        open.content = content(file.size);
    }

    /// Records the end of such a handle. Does not block.
    pub(super) fn closed(&self, file: FileId) {
        let mut state = self.state.lock();
        let Some(open) = state.open.get_mut(&file) else { return };
        open.handles -= 1;
        if open.handles == 0
            && let Some(OpenInode { content, is_unlinked: true, .. }) = state.open.remove(&file)
        {
            state.used = state.used.saturating_sub(content);
        }
    }
}

/// The exclusive right to change a volume.
pub(super) struct Change<'a> {
    quota: &'a Quota,
    measured: MutexGuard<'a, Option<(Instant, Duration)>>,
}

impl Change<'_> {
    /// How many of the `wanted` bytes are free, in whole blocks.
    pub(super) fn room(&mut self, wanted: u64) -> u64 {
        let free = |quota: &Quota| {
            let state = quota.state.lock();
            state.limit.bytes.saturating_sub(state.used) / BLOCK * BLOCK
        };
        let is_due = self.measured.is_none_or(|(at, took)| {
            let pause = if free(self.quota) < wanted {
                took * FULL_PAUSE
            } else {
                (took * REGULAR_PAUSE).max(Duration::from_secs(1))
            };
            at.elapsed() >= pause
        });
        if wanted > 0 && is_due {
            self.measure();
        }
        free(self.quota).min(wanted)
    }

    /// The bytes in use.
    pub(super) fn used(&mut self) -> u64 {
        // Asking for room measures the volume if that is due.
        self.room(BLOCK);
        self.quota.state.lock().used
    }

    /// Records a new name.
    pub(super) fn named(&mut self) {
        self.quota.state.lock().used += BLOCK;
    }

    /// Records the removal of a name. `links` and `length` are those of its file before; `length` is zero unless that is
    /// a regular one.
    pub(super) fn unnamed(&mut self, file: FileId, links: u64, length: u64) {
        let mut state = self.quota.state.lock();
        let freed = match state.open.get_mut(&file) {
            _ if links > 1 => 0,
            Some(open) => {
                open.is_unlinked = true;
                open.content = content(length);
                0
            }
            None => content(length),
        };
        state.used = state.used.saturating_sub(BLOCK + freed);
    }

    /// Records that an open file has got another length.
    pub(super) fn resized(&mut self, before: &Metadata, length: u64) {
        let mut state = self.quota.state.lock();
        state.used = state.used.saturating_add(content(length)).saturating_sub(content(before.size));
        if let Some(open) = state.open.get_mut(&before.id) {
            open.content = content(length);
            open.is_unlinked = before.links == 0;
        }
    }

    fn measure(&mut self) {
        let begun = Instant::now();
        let (listed, is_complete) = walk(&self.quota.directory);
        let mut state = self.quota.state.lock();
        let unlisted = state.open.values().filter(|open| open.is_unlinked);
        let used = unlisted.fold(listed, |sum, open| sum.saturating_add(open.content));
        // An incomplete walk has missed files, so it must not lower the usage.
        state.used = if is_complete { used } else { used.max(state.used) };
        *self.measured = Some((Instant::now(), begun.elapsed()));
    }
}

/// What the files in a directory take, and whether all could be read. Links are not followed.
fn walk(root: &Path) -> (u64, bool) {
    let mut bytes = 0_u64;
    let mut linked = HashSet::new();
    let coverage = tree::walk(root, &mut |entry| {
        bytes = bytes.saturating_add(BLOCK);
        if entry.is_file && (entry.links == 1 || linked.insert(entry.identity)) {
            bytes = bytes.saturating_add(content(entry.length));
        }
    });
    (bytes, coverage == tree::Coverage::Complete)
}
