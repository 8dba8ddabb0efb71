//! The node's shutdown: first the pods end that may take long, while the others still serve; then those others, and the
//! critical ones last. Pods whose runtime runs independently of the node are not stopped.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::{Manager, Slot};
use crate::pod::backoff::later;
use crate::pod::event::Event;
use crate::pod::spec;
use crate::pod::status::whole_seconds;

/// How much longer than its grace period a pod's end may take: killed containers must still be recorded.
const SLACK: Duration = Duration::from_secs(5);

impl Manager {
    /// Asks all pods to end, and waits until they have. All together take `grace` at most, of which `critical`
    /// is reserved for the critical pods. `stopping` runs beside the end of the pods that served until last.
    pub async fn halt(
        self: &Arc<Self>,
        grace: Duration,
        critical: Duration,
        stopping: impl Future<Output = ()>,
    ) {
        let end = later(Timestamp::now(), grace);
        // A pod that is added now starts when the node starts again.
        *self.halting.lock() = Some(end);
        let runtime = &self.context.config.runtime;
        let runs_on = |slot: &Arc<Slot>| slot.sandbox().is_some_and(|sandbox| runtime.runs_on(&sandbox));
        let (last, first): (Vec<_>, Vec<_>) = self
            .slots
            .all()
            .into_iter()
            .filter(|slot| !runs_on(slot))
            .partition(|slot| spec::is_critical(&slot.pod()));
        let kept = if last.is_empty() { Duration::ZERO } else { critical.min(grace) };
        let deadline = later(Timestamp::now(), grace.saturating_sub(kept));
        let prompt = join_all(first.iter().map(|slot| self.stops_promptly(slot))).await;
        let (prompt, slow): (Vec<_>, Vec<_>) =
            first.into_iter().zip(prompt).partition(|(_, is_prompt)| *is_prompt);
        let slots =
            |group: Vec<(Arc<Slot>, bool)>| group.into_iter().map(|(slot, _)| slot).collect::<Vec<_>>();
        let slow = slots(slow);
        slow.iter().for_each(|slot| self.report_not_ready(slot));
        self.end_group(slow, deadline).await;
        let rest = async {
            self.end_group(slots(prompt), deadline).await;
            self.end_group(last, end).await;
        };
        tokio::join!(rest, stopping);
        self.record_interrupted(&[]);
    }

    /// Writes down the containers that the node has interrupted, in this run or earlier ones, and those of the pods that come
    /// next. Blocking.
    pub(super) fn record_interrupted(&self, next: &[Arc<Slot>]) {
        let _writing = self.interrupted_file.lock();
        let mut ids = self.context.interrupted.clone();
        ids.extend(self.all().iter().flat_map(|slot| slot.interrupted()));
        ids.extend(next.iter().flat_map(|slot| slot.running()).map(|(_, record)| record.id));
        crate::interrupted::write(&self.context.paths, &ids);
    }

    /// Whether a pod would end within moments.
    async fn stops_promptly(&self, slot: &Slot) -> bool {
        let (pod, running) = (slot.pod(), slot.running());
        let has_hook = |name: &str| {
            let lifecycle =
                spec::container(&pod, name).and_then(|(_, container)| container.lifecycle.as_ref());
            lifecycle.is_some_and(|lifecycle| lifecycle.pre_stop.is_some())
        };
        let runtime = &self.context.config.runtime;
        !running.iter().any(|(name, _)| has_hook(name))
            && !join_all(running.iter().map(|(_, record)| runtime.stops_promptly(&record.id)))
                .await
                .contains(&false)
    }

    /// Takes a pod out of its services while the node is still ready.
    fn report_not_ready(&self, slot: &Slot) {
        let mut inner = slot.inner.lock();
        let Some(status) = &mut inner.reported else { return };
        let mut conditions = status.conditions.iter_mut().flatten();
        let Some(ready) =
            conditions.find(|condition| condition.type_ == "Ready" && condition.status == "True")
        else {
            return;
        };
        ready.status = "False".to_owned();
        ready.reason = Some("NodeShutdown".to_owned());
        ready.message = Some("the node is shutting down".to_owned());
        ready.last_transition_time = Some(Time(whole_seconds(Timestamp::now())));
        self.context.statuses.set(&slot.uid, status);
    }

    async fn end_group(self: &Arc<Self>, group: Vec<Arc<Slot>>, deadline: Timestamp) {
        if group.is_empty() {
            return;
        }
        // The power may fail after a container has exited with 0, and before the shutdown is over.
        self.record_interrupted(&group);
        for slot in &group {
            self.handle_event(slot, Event::Halt { deadline });
        }
        let mut busy = self.busy.subscribe();
        let ended =
            async { while group.iter().any(|slot| slot.is_busy()) && busy.changed().await.is_ok() {} };
        let left = Duration::try_from(deadline.duration_since(Timestamp::now())).unwrap_or_default();
        if tokio::time::timeout(left + SLACK, ended).await.is_err() {
            tracing::warn!("timed out waiting for pods to terminate at shutdown");
        }
    }
}
