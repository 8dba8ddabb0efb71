//! The private directories of containers that run to completion. Creating and removing one costs the device more than all
//! else that a short run writes, and most runs only read it. So a directory that its container has left unchanged is kept
//! for the next one with the same image and mount points. Blocking.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use sampan_util::tree;

use super::plan::{Plan, Root};

/// How many directories are kept, and the most bytes of each.
const MAX_SPARES: usize = 8;
const MAX_SPARE_BYTES: u64 = 4 << 20;

/// All that decides what a private directory contains before its container starts, and who may share it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    namespace: String,
    image: String,
    working_dir: String,
    /// The plan without the paths on the node.
    plan: Plan,
}

impl Layout {
    pub(crate) fn new(namespace: &str, image: &str, working_dir: &str, plan: &Plan) -> Self {
        let mut plan = plan.clone();
        let root = match &mut plan.root {
            Root::Mounted(entry) => Some(entry),
            Root::Writable | Root::ReadOnly => None,
        };
        for entry in plan.directories.iter_mut().chain(&mut plan.files).chain(root) {
            entry.host.clear();
        }
        let (namespace, image) = (namespace.to_owned(), image.to_owned());
        Self { namespace, image, working_dir: working_dir.to_owned(), plan }
    }
}

/// A container's private directory, which may pass to another container.
pub(crate) struct Scratch {
    path: PathBuf,
    layout: Layout,
    state: Mutex<State>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// It is incomplete, or its container may have changed it.
    Changed,
    /// It has only what the node has put there.
    Unchanged,
    /// Its container has ended. A command that is still running must not reach the next container's files.
    Released,
}

impl Scratch {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Records that the node has put everything there, and nothing that is only this container's.
    pub(crate) fn mark_complete(&self) {
        let mut bytes = 0_u64;
        let coverage = tree::walk(&self.path, &mut |entry| bytes = bytes.saturating_add(entry.allocated));
        let is_small = coverage == tree::Coverage::Complete && bytes <= MAX_SPARE_BYTES;
        let mut state = self.state.lock();
        if *state != State::Released && is_small {
            *state = State::Unchanged;
        }
    }

    /// Must be called before each change. Does not block.
    pub(super) fn begin_change(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if *state == State::Released {
            return Err(rustix::io::Errno::NOENT.into());
        }
        *state = State::Changed;
        Ok(())
    }
}

/// The directories that wait for their next container, the oldest first.
#[derive(Default)]
pub(crate) struct Spares(Mutex<Vec<(Layout, PathBuf)>>);

impl Spares {
    /// A spare directory with this layout, or else the new one. Does not block.
    pub(crate) fn take(&self, layout: Layout, new: PathBuf) -> Scratch {
        let mut spares = self.0.lock();
        let path = match spares.iter().position(|(spare, _)| *spare == layout) {
            Some(position) => spares.remove(position).1,
            None => new,
        };
        Scratch { path, layout, state: Mutex::new(State::Changed) }
    }

    /// Takes back the directory of a container that has ended. Returns a directory that the caller has to remove.
    pub(crate) fn release(&self, scratch: &Scratch) -> Option<PathBuf> {
        let state = std::mem::replace(&mut *scratch.state.lock(), State::Released);
        match state {
            State::Released => None,
            State::Unchanged => {
                let mut spares = self.0.lock();
                spares.push((scratch.layout.clone(), scratch.path.clone()));
                if spares.len() > MAX_SPARES { Some(spares.remove(0).1) } else { None }
            }
            State::Changed => Some(scratch.path.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(image: &str) -> Layout {
        Layout::new("shop", image, "/", &crate::fs::plan(&[], &[], false).unwrap())
    }

    fn complete(spares: &Spares, image: &str, new: PathBuf) -> Scratch {
        let scratch = spares.take(layout(image), new);
        std::fs::create_dir_all(scratch.path().join("root")).unwrap();
        scratch.mark_complete();
        scratch
    }

    #[test]
    fn a_command_that_outlives_its_container_cannot_change_the_next_ones_files() {
        let root = tempfile::tempdir().unwrap();
        let spares = Spares::default();
        let first = complete(&spares, "a", root.path().join("1"));
        assert_eq!(spares.release(&first), None);
        assert_eq!(spares.take(layout("a"), root.path().join("2")).path(), first.path());
        assert!(first.begin_change().is_err());
        assert_eq!(spares.release(&first), None);
        assert!(spares.0.lock().is_empty());
    }

    #[test]
    fn the_oldest_spare_gives_way() {
        let root = tempfile::tempdir().unwrap();
        let spares = Spares::default();
        let release = |name: String| spares.release(&complete(&spares, &name, root.path().join(&name)));
        let removed: Vec<_> = (0..=MAX_SPARES).filter_map(|number| release(number.to_string())).collect();
        assert_eq!(removed, [root.path().join("0")]);
    }
}
