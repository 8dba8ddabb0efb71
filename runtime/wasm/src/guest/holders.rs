//! Which containers hold the units of the embedding program's interfaces.
//!
//! The scheduler frees a unit when its pod ends. But a call that hangs may still act on the device, and so may the `Drop` that
//! follows it. So the node keeps the unit taken until that `Drop` has run.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// How long a container's end waits for its states to be dropped.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a container has of those interfaces.
pub(crate) struct Granted {
    pub implementations: Vec<Arc<dyn Any + Send + Sync>>,
    pub hold: Arc<Hold>,
}

/// The units of one container.
#[derive(Debug)]
pub(crate) struct Hold {
    /// `NAMESPACE/NAME`.
    pod: String,
    /// The resource of each unit.
    units: Vec<String>,
    /// Counts the instances whose states are not dropped yet. It is closed when the container ends.
    states: TaskTracker,
    is_overdue: AtomicBool,
}

/// The holds of a node. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Holders(Arc<Mutex<Vec<Arc<Hold>>>>);

/// The holds that have outlived their nodes. The devices are the process's, so every later node must wait for them too.
static LEFT_BEHIND: Mutex<Vec<Arc<Hold>>> = Mutex::new(Vec::new());

/// A container has ended, and the embedding program still works for it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "pod {pod} still holds {resource}: its container has ended, but a call of that interface has not returned"
)]
pub struct UnitHeld {
    pod: String,
    resource: String,
}

impl Hold {
    /// Keeps the units taken until the token is dropped.
    pub(crate) fn token(&self) -> TaskTrackerToken {
        self.states.token()
    }

    /// Waits a moment for the states of an ended container to be dropped, so that its successor finds the device free.
    pub(crate) async fn release(&self) {
        self.states.close();
        if tokio::time::timeout(RELEASE_TIMEOUT, self.states.wait()).await.is_err() {
            self.is_overdue.store(true, Relaxed);
            tracing::warn!(
                pod = self.pod,
                "an interface of the embedding program still works for a container that has ended"
            );
        }
    }

    fn count(&self, resource: &str) -> usize {
        self.units.iter().filter(|unit| *unit == resource).count()
    }

    fn held(&self, resource: &str) -> UnitHeld {
        UnitHeld { pod: self.pod.clone(), resource: resource.to_owned() }
    }
}

/// Whether a hold counts. A container that is removed without a start only drops its reference.
fn is_live(hold: &Arc<Hold>) -> bool {
    !hold.states.is_empty() || (!hold.states.is_closed() && Arc::strong_count(hold) > 1)
}

impl Holders {
    /// Records a new container's units, unless ended containers still have those that it needs.
    pub(crate) fn take(
        &self,
        pod: String,
        units: Vec<String>,
        capacity: impl Fn(&str) -> usize,
    ) -> Result<Arc<Hold>, UnitHeld> {
        let new = Arc::new(Hold { pod, units, states: TaskTracker::new(), is_overdue: false.into() });
        let mut own = self.0.lock();
        let holds = with_left_behind(&mut own);
        for resource in &new.units {
            let taken: usize = holds.iter().map(|hold| hold.count(resource)).sum();
            let ended = holds.iter().find(|hold| hold.states.is_closed() && hold.count(resource) > 0);
            if let Some(ended) = ended
                && taken + new.count(resource) > capacity(resource)
            {
                return Err(ended.held(resource));
            }
        }
        own.push(new.clone());
        Ok(new)
    }

    /// The ended containers whose states are overdue, and which hold one of the node's resources.
    pub(crate) fn overdue(&self, is_own: impl Fn(&str) -> bool) -> Vec<UnitHeld> {
        let holds = with_left_behind(&mut self.0.lock());
        let overdue = holds.iter().filter(|hold| hold.is_overdue.load(Relaxed));
        overdue.filter_map(|hold| Some(hold.held(hold.units.iter().find(|unit| is_own(unit))?))).collect()
    }

    /// Records that the node has ended, and with it each of its containers.
    pub(crate) fn leave_behind(&self) {
        let mut own = self.0.lock();
        for hold in own.iter() {
            hold.states.close();
            hold.is_overdue.store(true, Relaxed);
        }
        LEFT_BEHIND.lock().append(&mut own);
    }
}

/// The holds that count for a node: its own, and those of nodes that have ended.
fn with_left_behind(own: &mut Vec<Arc<Hold>>) -> Vec<Arc<Hold>> {
    let mut left_behind = LEFT_BEHIND.lock();
    own.retain(is_live);
    left_behind.retain(is_live);
    own.iter().chain(left_behind.iter()).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_unit_of_a_hanging_call_stays_taken() {
        let holders = Holders::default();
        let take = |pod: &str| holders.take(pod.to_owned(), vec!["relay".to_owned()], |_| 2);
        let first = take("first").unwrap();
        let call = first.token();
        first.release().await;
        assert_eq!(holders.overdue(|resource| resource == "relay"), [first.held("relay")]);

        drop(take("never started").unwrap());
        let _second = take("second").unwrap();
        assert_eq!(take("third").unwrap_err(), first.held("relay"));
        drop(call);
        assert_eq!(holders.overdue(|resource| resource == "relay"), []);
        take("third").unwrap();
    }

    #[test]
    fn a_node_waits_for_the_holder_that_an_earlier_node_has_left() {
        let take = |holders: &Holders| holders.take("pod".to_owned(), vec!["valve".to_owned()], |_| 1);
        let (earlier, later) = (Holders::default(), Holders::default());
        let hold = take(&earlier).unwrap();
        let call = hold.token();
        earlier.leave_behind();
        assert_eq!(take(&later).unwrap_err(), hold.held("valve"));
        assert_eq!(later.overdue(|resource| resource == "valve"), [hold.held("valve")]);
        assert_eq!(later.overdue(|resource| resource == "lamp"), []);
        drop(call);
        take(&later).unwrap();
    }
}
