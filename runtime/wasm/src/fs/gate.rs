//! Holds the writes of containers while a claim is copied. Each change of a file passes its container's [`Gate`], on one
//! of the container's file threads. The guest goes on computing, and answers what needs no write.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// How long a hold waits for the writes in progress.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The gates of all containers of the node. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Gates(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    gates: Vec<Weak<Gate>>,
    /// The directories that are held, once for each hold.
    held: Vec<PathBuf>,
}

/// The gate of one container.
pub(super) struct Gate {
    /// The directories and files that it can write, without links.
    paths: Vec<PathBuf>,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    holds: usize,
    writes: usize,
}

/// A write in progress.
pub(super) struct Passage<'a>(&'a Gate);

/// Writes in a directory wait until this is dropped.
pub(crate) struct Hold {
    gates: Gates,
    directory: PathBuf,
}

impl Gates {
    /// The gate for a new container, which is closed if one of its paths is held.
    pub(super) fn add(&self, paths: Vec<PathBuf>) -> Arc<Gate> {
        let mut table = self.0.lock();
        let holds = table.held.iter().filter(|directory| is_below(&paths, directory)).count();
        let state = Mutex::new(State { holds, writes: 0 });
        let gate = Arc::new(Gate { paths, state, changed: Condvar::new() });
        table.gates.retain(|gate| gate.strong_count() > 0);
        table.gates.push(Arc::downgrade(&gate));
        gate
    }

    /// See [`sampan_cri::ContainerRuntime::hold_writes`].
    pub(crate) fn hold(&self, directory: &Path) -> io::Result<Hold> {
        let mut table = self.0.lock();
        let gates = table.gates_below(directory);
        gates.iter().for_each(|gate| gate.state.lock().holds += 1);
        table.held.push(directory.to_owned());
        drop(table);
        let hold = Hold { gates: self.clone(), directory: directory.to_owned() };

        let deadline = Instant::now() + DRAIN_TIMEOUT;
        for gate in gates {
            let mut state = gate.state.lock();
            if gate.changed.wait_while_until(&mut state, |state| state.writes > 0, deadline).timed_out() {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "a write of a pod does not end"));
            }
        }
        Ok(hold)
    }
}

impl Table {
    fn gates_below(&self, directory: &Path) -> Vec<Arc<Gate>> {
        self.gates.iter().filter_map(Weak::upgrade).filter(|gate| is_below(&gate.paths, directory)).collect()
    }
}

fn is_below(paths: &[PathBuf], directory: &Path) -> bool {
    paths.iter().any(|path| path.starts_with(directory))
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut table = self.gates.0.lock();
        if let Some(position) = table.held.iter().position(|held| *held == self.directory) {
            table.held.swap_remove(position);
        }
        for gate in table.gates_below(&self.directory) {
            gate.state.lock().holds -= 1;
            gate.changed.notify_all();
        }
    }
}

impl Gate {
    /// Begins a write, as soon as nothing holds it. Blocks. A thread must not pass twice at a time.
    pub(super) fn pass(&self) -> Passage<'_> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.holds > 0);
        state.writes += 1;
        Passage(self)
    }

    /// Whether nothing holds writes.
    pub(super) fn is_open(&self) -> bool {
        self.state.lock().holds == 0
    }

    /// Begins a write if nothing holds it.
    pub(super) fn try_pass(&self) -> Option<Passage<'_>> {
        let mut state = self.state.lock();
        if state.holds > 0 {
            return None;
        }
        state.writes += 1;
        Some(Passage(self))
    }
}

impl Drop for Passage<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.writes -= 1;
        if state.holds > 0 {
            self.0.changed.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_closes_the_gates_at_and_below_its_directory_and_those_of_later_containers() {
        let gates = Gates::default();
        let [whole, other] = ["/claim", "/claim-2"].map(|path| gates.add(vec![path.into()]));
        let first = gates.hold("/claim".as_ref()).unwrap();
        let second = gates.hold("/claim".as_ref()).unwrap();
        let later = gates.add(vec!["/tmp".into(), "/claim/part".into()]);
        drop(first);
        assert!(whole.try_pass().is_none() && later.try_pass().is_none() && other.try_pass().is_some());
        drop(second);
        assert!(whole.try_pass().is_some() && later.try_pass().is_some());
    }

    #[test]
    fn a_hold_waits_for_the_write_in_progress() {
        let gates = Gates::default();
        let gate = gates.add(vec!["/claim".into()]);
        let passage = gate.pass();
        let holder = std::thread::spawn(move || gates.hold("/claim".as_ref()).unwrap());
        while gate.try_pass().is_some() {
            std::thread::yield_now();
        }
        assert!(!holder.is_finished());
        drop(passage);
        holder.join().unwrap();
    }
}
