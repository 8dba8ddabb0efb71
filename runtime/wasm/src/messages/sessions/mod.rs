//! The MQTT sessions that containers have or had on this node: who holds each, and what it has stored.
//!
//! Each has a directory with its [`Record`] and [its messages](super::spool). One subscriber at a time holds its
//! [`Claim`]. A session whose pod is gone is an orphan: a successor continues it, another pod of its workload or group
//! adopts it, or, if it has no stored messages, [it expires](sweep).
//! The record has the session's filters. The kubelet tells the runtime a pod's owner, and who succeeds a pod that ends
//! for good.

mod claim;
mod record;
mod sweep;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_cri::{ContainerEvent, PodRef, SandboxId};
use sampan_util::{file, kept};
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;

pub(super) use self::claim::Claim;
pub(super) use self::record::{Record, Usage};
use super::files;
use super::identity::Naming;
use crate::mqtt::Broker;

/// The most sessions that the node remembers.
const MAX_SESSIONS: usize = 1024;
/// For so long after the node's start, the pods of its previous run are expected back.
const RETURN_GRACE: Duration = Duration::from_secs(30);
/// The file in a session's directory that has its record.
const RECORD_FILE: &str = "session.json";
/// The file with the UIDs of the pods that version 0.4 has run.
const INHERITED_FILE: &str = "inherited.json";

/// A further session cannot be registered.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node has {MAX_SESSIONS} MQTT sessions that are in use or have stored messages, which is its limit"
)]
pub(crate) struct TooManySessions;

/// See the module's description.
pub(crate) struct Sessions {
    root: PathBuf,
    state: Mutex<State>,
    /// Signals that a claim was released, a holder has subscribed, or a pod has gone.
    changes: watch::Sender<()>,
    inherited: HashSet<String>,
    events: broadcast::Sender<ContainerEvent>,
}

struct State {
    /// By the names of their directories.
    slots: BTreeMap<String, Slot>,
    /// The UIDs of the pods that have a sandbox.
    pods: HashMap<SandboxId, String>,
    /// Those of the node's previous run that have not had one again.
    expected: HashSet<String>,
    /// Until when these are expected.
    grace_ends: Instant,
}

struct Slot {
    record: Record,
    /// Whether the disk has this record.
    is_saved: bool,
    usage: Usage,
    holder: Option<Holder>,
    /// How many subscribers have a [`Ticket`], and how many of these ask the holder to yield.
    tickets: usize,
    demands: usize,
}

struct Holder {
    yielded: CancellationToken,
    /// Its broker while it is subscribed there and not stopping.
    subscribed_at: Option<Broker>,
}

/// A subscriber's lasting interest in a session.
pub(super) struct Ticket {
    sessions: Arc<Sessions>,
    name: String,
    /// The record with which it claims the session.
    pub record: Record,
    is_demanding: bool,
}

impl Slot {
    fn new(record: Record) -> Self {
        Self { record, is_saved: false, usage: Usage::default(), holder: None, tickets: 0, demands: 0 }
    }

    /// Reads a session's directory. One whose record is damaged gets that of no workload: its subscriber still finds
    /// it by its name.
    fn load(directory: &Path) -> Self {
        let record = kept::read_json(&directory.join(RECORD_FILE));
        let usage = stored_in(directory).unwrap_or_default();
        let unknown = || Record {
            family: String::new(),
            pod: String::new(),
            broker: String::new(),
            client_id: String::new(),
            naming: Naming::Stable,
            filters: Vec::new(),
            is_established: false,
            expiry: 0,
            idle_hours: 0,
        };
        Self { usage, is_saved: record.is_some(), ..Self::new(record.unwrap_or_else(unknown)) }
    }
}

impl State {
    fn is_orphan(&self, slot: &Slot) -> bool {
        let pod = &slot.record.pod;
        slot.holder.is_none()
            && slot.tickets == 0
            && !self.pods.values().any(|other| other == pod)
            && !(self.expected.contains(pod) && Instant::now() < self.grace_ends)
    }

    fn usage(&self) -> Usage {
        self.slots.values().map(|slot| slot.usage).sum()
    }

    /// Returns the room of the sessions without a holder whose directories the user has deleted. Blocks.
    fn forget_deleted(&mut self, root: &Path) {
        for (name, slot) in &mut self.slots {
            if slot.holder.is_none()
                && slot.usage.messages > 0
                && matches!(root.join(name).try_exists(), Ok(false))
            {
                slot.usage = Usage::default();
            }
        }
    }

    /// The generated client ID that a pod has had here, or else that of a predecessor.
    fn earlier_id(&self, wanted: &Record) -> Option<&String> {
        let is_alike = |slot: &&Slot| {
            let Record { family, broker, naming, .. } = &slot.record;
            *family == wanted.family && *broker == wanted.broker && *naming == Naming::Generated
        };
        let alike = || self.slots.values().filter(is_alike);
        let own = alike().find(|slot| slot.record.pod == wanted.pod);
        let slot = own.or_else(|| alike().find(|slot| self.is_orphan(slot)))?;
        Some(&slot.record.client_id)
    }
}

impl Sessions {
    /// Reads the directory; what cannot be read is left out. `earlier_pods`: the UIDs of the pods of the node's previous
    /// run. Blocks.
    pub(crate) fn open(
        root: PathBuf,
        earlier_pods: HashSet<String>,
        events: broadcast::Sender<ContainerEvent>,
    ) -> Arc<Self> {
        let inherited = inherited_pods(&root, &earlier_pods);
        let entries = std::fs::read_dir(&root).into_iter().flatten().flatten();
        let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        let slots = directories
            .filter_map(|entry| Some((entry.file_name().into_string().ok()?, Slot::load(&entry.path()))));
        let grace_ends = Instant::now() + RETURN_GRACE;
        let state = Mutex::new(State {
            slots: slots.collect(),
            pods: HashMap::new(),
            expected: earlier_pods,
            grace_ends,
        });
        Arc::new(Self { root, state, changes: watch::Sender::new(()), inherited, events })
    }

    /// Records that a pod runs on the node.
    pub(crate) fn sandbox_started(&self, id: &SandboxId, pod: &PodRef) {
        let mut state = self.state.lock();
        state.expected.remove(&pod.uid);
        state.pods.insert(id.clone(), pod.uid.clone());
    }

    /// Records that it no longer does.
    pub(crate) fn sandbox_stopped(&self, id: &SandboxId) {
        self.state.lock().pods.remove(id);
        self.changes.send_replace(());
    }

    /// Whether version 0.4 has run a pod on this node.
    pub(crate) fn is_inherited(&self, pod: &PodRef) -> bool {
        self.inherited.contains(&pod.uid)
    }

    /// Signals that a session may have become free.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// When the sessions of pods that have not returned since the node's start become orphans.
    pub(super) fn grace_ends(&self) -> Instant {
        self.state.lock().grace_ends
    }

    /// Chooses the session of a subscriber.
    ///
    /// # Errors
    /// When the node has too many.
    pub(super) fn register(self: &Arc<Self>, mut record: Record) -> Result<Ticket, TooManySessions> {
        let mut state = self.state.lock();
        if record.naming == Naming::Generated
            && !self.inherited.contains(&record.pod)
            && let Some(id) = state.earlier_id(&record)
        {
            record.client_id.clone_from(id);
        }
        let name = record.name();
        if !state.slots.contains_key(&name) && state.slots.len() >= MAX_SESSIONS {
            let unused =
                state.slots.iter().filter(|(_, slot)| slot.usage.messages == 0 && state.is_orphan(slot));
            let oldest = unused.max_by_key(|(_, slot)| slot.record.idle_hours).map(|(name, _)| name.clone());
            let oldest = oldest.ok_or(TooManySessions)?;
            state.slots.remove(&oldest);
            let directory = self.root.join(oldest);
            if stored_in(&directory).is_ok_and(|usage| usage.messages == 0) {
                drop(std::fs::remove_dir_all(directory));
            }
        }
        let slot = state.slots.entry(name.clone()).or_insert_with(|| Slot::new(record.clone()));
        slot.tickets += 1;
        Ok(Ticket { sessions: self.clone(), name, record, is_demanding: false })
    }

    /// Gives a slot that has no holder to one.
    fn hold(self: &Arc<Self>, name: &str, slot: &mut Slot) -> Arc<Claim> {
        let yielded = CancellationToken::new();
        slot.holder = Some(Holder { yielded: yielded.clone(), subscribed_at: None });
        Arc::new(Claim::new(self.clone(), name, yielded))
    }
}

impl Ticket {
    /// Whether connecting to this broker could fail where the session's holder succeeds. The files of TLS may differ.
    pub(super) fn is_unproven(&self, broker: &Broker) -> bool {
        let state = self.sessions.state.lock();
        let theirs =
            state.slots.get(&self.name).and_then(|slot| slot.holder.as_ref()?.subscribed_at.as_ref());
        theirs.is_some_and(|theirs| theirs != broker || broker.has_tls())
    }

    /// Whether it has yielded the session, and the holder is subscribed.
    pub(super) fn is_standby(&self) -> bool {
        let state = self.sessions.state.lock();
        let holder = state.slots.get(&self.name).and_then(|slot| slot.holder.as_ref());
        !self.is_demanding && holder.is_some_and(|holder| holder.subscribed_at.is_some())
    }

    /// From now until it gets the session, [`Self::claim`] asks the holder to yield.
    pub(super) fn demand(&mut self) {
        if !self.is_demanding
            && let Some(slot) = self.sessions.state.lock().slots.get_mut(&self.name)
        {
            self.is_demanding = true;
            slot.demands += 1;
        }
    }

    /// Takes the session if it is free, and nobody has a stronger demand.
    pub(super) fn claim(&mut self) -> Option<Arc<Claim>> {
        let mut state = self.sessions.state.lock();
        let slot = state.slots.get_mut(&self.name)?;
        match &slot.holder {
            Some(holder) if self.is_demanding => holder.yielded.cancel(),
            None if self.is_demanding || slot.demands == 0 => {
                if self.is_demanding {
                    self.is_demanding = false;
                    slot.demands -= 1;
                }
                let record = self.record.continuing(&slot.record);
                slot.is_saved &= record == slot.record;
                slot.record = record;
                return Some(self.sessions.hold(&self.name, slot));
            }
            _ => {}
        }
        None
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(slot) = self.sessions.state.lock().slots.get_mut(&self.name) {
            slot.tickets -= 1;
            if self.is_demanding {
                slot.demands -= 1;
            }
        }
        self.sessions.changes.send_replace(());
    }
}

/// What a session's directory has stored. Blocks.
fn stored_in(directory: &Path) -> std::io::Result<Usage> {
    Ok(files::list(directory)?.into_iter().map(|(_, size)| Usage::of_file(size)).sum())
}

/// Version 0.4 did not have the directory, so the pods of the run before its creation are that version's.
fn inherited_pods(root: &Path, earlier_pods: &HashSet<String>) -> HashSet<String> {
    let path = root.join(INHERITED_FILE);
    if root.exists() {
        return kept::read_json(&path).unwrap_or_default();
    }
    let saved = file::make_private_dir(root).and_then(|()| {
        if earlier_pods.is_empty() {
            return Ok(());
        }
        kept::write_json(&path, earlier_pods)
    });
    if let Err(error) = saved {
        tracing::warn!(path = %root.display(), %error, "failed to create the directory of MQTT sessions");
        drop(std::fs::remove_dir(root));
    }
    earlier_pods.clone()
}
