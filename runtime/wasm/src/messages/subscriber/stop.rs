//! The end of a subscriber: it keeps its session or leaves it, and tells the user what MQTT cannot make up for.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sampan_cri::Succession;
use sampan_mqtt_delivery::inbox::{Mode, Origin};

use super::Subscriber;
use crate::messages::identity::Parting;
use crate::messages::shared::Shared;

/// How long a subscriber that leaves its session waits for a silent broker.
const PATIENCE: Duration = Duration::from_secs(5);

/// The state of a subscriber that stops.
pub(super) struct Stop {
    parting: Parting,
    give_up_at: Instant,
    /// Whether the session is empty and without filters.
    is_drained: bool,
    /// For a pod that ends for good.
    farewell: Option<Farewell>,
}

/// Reports what a pod leaves behind when it is dropped, which also happens if the container is killed.
struct Farewell {
    shared: Arc<Shared>,
    /// The stored messages that no running pod of this node takes.
    stored: Option<usize>,
    /// What is wrong with the session as it is now.
    session: Option<String>,
}

impl Drop for Farewell {
    fn drop(&mut self) {
        if let Some(count) = self.stored.filter(|count| *count > 0) {
            let message = format!(
                "the messages that were not handled ({count}) stay on this node; only a pod of the same workload on \
                 this node gets them"
            );
            self.shared.callee.status.announce("MessagesLeft", &message);
        }
        self.session.iter().for_each(|message| self.shared.callee.status.announce("SessionLeft", message));
    }
}

impl Stop {
    pub(super) fn is_leaving(&self) -> bool {
        self.parting == Parting::Leave
    }

    /// When it no longer waits for the broker.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.is_leaving().then_some(self.give_up_at)
    }

    /// The broker has sent something, or may do so after an acknowledgement.
    pub(super) fn extend(&mut self) {
        self.give_up_at = Instant::now() + PATIENCE;
    }
}

impl Subscriber {
    pub(super) fn begin_stop(&mut self) {
        self.abandon_adoption();
        let neighbours = self.own.claim.withdraw();
        let identity = &self.shared.settings.identity;
        let succession = self.shared.container().succession.get().copied();
        let parting =
            succession.map_or(Parting::Pause, |succession| identity.parting(succession, neighbours));
        let has_heir = neighbours.has_waiter || neighbours.has_member || neighbours.has_sibling;
        self.inbox.mode = match parting {
            Parting::Pause => Mode::Pausing,
            Parting::Move => Mode::Moving,
            Parting::Leave if has_heir => Mode::Leaving,
            Parting::Leave => Mode::Evacuating,
        };
        if parting == Parting::Leave {
            self.own.subscriptions.retire_all();
            self.own.touch();
        }
        let id = &self.own.session.client_id;
        let session = match parting {
            _ if has_heir => None,
            Parting::Leave => Some(format!(
                "the MQTT session {id:?} could not be ended, and keeps its messages until it expires"
            )),
            Parting::Move if succession == Some(Succession::Peers) => None,
            Parting::Move if identity.is_per_pod() => Some(format!(
                "only a successor on this node gets the messages that come for the MQTT session {id:?}"
            )),
            _ if identity.is_shared => Some(format!(
                "no other replica is known, so the MQTT session {id:?} stays in its group and collects messages for the \
                 pod's successor"
            )),
            _ => None,
        };
        if parting == Parting::Leave && !has_heir && succession == Some(Succession::Unknown) {
            let message = "the pod leaves its group, and no other replica is known: the broker keeps no messages for a \
                           group without one; use a rolling update, a StatefulSet, or no group";
            self.shared.report("GroupEmpty", message);
        }
        let stored = (!has_heir).then_some(0);
        let farewell = succession.map(|_| Farewell { shared: self.shared.clone(), stored, session });
        self.stop =
            Some(Stop { parting, give_up_at: Instant::now() + PATIENCE, is_drained: false, farewell });
    }

    /// Whether nothing is left to do.
    pub(super) fn has_stopped(&mut self, now: Instant) -> bool {
        let Some(stop) = &mut self.stop else { return false };
        if let Some(stored) = stop.farewell.as_mut().and_then(|farewell| farewell.stored.as_mut()) {
            *stored = self.inbox.stored_count();
        }
        stop.is_drained = stop.is_leaving() && !self.inbox.owes(Origin::Own) && self.own.is_drained(now);
        if !self.tasks.is_empty() {
            return false;
        }
        !stop.is_leaving() || stop.is_drained || stop.give_up_at <= now
    }

    pub(super) async fn close(self) {
        let Self { own, stop, mut commands, shared, .. } = self;
        let Some(Stop { is_drained, mut farewell, .. }) = stop else { return };
        commands.close();
        if is_drained {
            farewell.iter_mut().for_each(|farewell| farewell.session = None);
            own.end().await;
        } else {
            let expiry = farewell.as_ref().and_then(|_| shared.settings.identity.final_expiry());
            own.close(expiry.filter(|expiry| *expiry < shared.settings.expiry)).await;
        }
    }
}
