//! Carries out what the inbox decides. Calls and work on the disk run as tasks, whose results return to the inbox.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use sampan_mqtt_delivery::inbox::{Action, Call, FileId, Key, Outcome};
use sampan_mqtt_wire::Qos;

use super::Subscriber;
use crate::account::CpuMetered;
use crate::messages::sessions::Claim;
use crate::messages::shared::{Restored, blocking};

/// The result of a task.
pub(super) enum Done {
    Attempt(Key, Outcome),
    Stored(Vec<(Key, FileId)>, io::Result<()>),
    Removed,
    /// The stored messages of an orphan are this session's now.
    TakenOver(Arc<Claim>, Vec<Restored>, io::Result<()>),
    Nothing,
}

impl Subscriber {
    pub(super) fn spawn(&mut self, task: BoxFuture<'static, Done>) {
        self.tasks.spawn(task);
    }

    pub(super) fn start_tasks(&mut self, now: Instant) {
        while let Some(action) = self.inbox.next_action(now) {
            self.perform(action);
        }
        while let Some(call) = self.inbox.next_call(now) {
            self.start_call(call);
        }
    }

    fn start_call(&mut self, call: Call) {
        let shared = self.shared.clone();
        let spool = self.spool.clone();
        let attempt = if call.is_dead_letter {
            CpuMetered::new(shared.publish_dead_letter(spool, call.body), &self.shared.container().account)
                .boxed()
        } else {
            // The call counts its own CPU time.
            shared.call(spool, call.body, call.failures).boxed()
        };
        self.spawn(attempt.map(move |outcome| Done::Attempt(call.key, outcome)).boxed());
    }

    fn perform(&mut self, action: Action<(Qos, u16)>) {
        let spool = self.spool.clone();
        match action {
            Action::Acknowledge(origin, (qos, id)) => {
                if let Some(channel) = self.channel(origin) {
                    channel.acknowledge(qos, id);
                }
            }
            Action::Store(batch) => {
                let stored = blocking(move || Ok(spool.store(&batch)));
                let stored = stored.map(|stored| stored.unwrap_or_else(|error| (Vec::new(), Err(error))));
                let stored = CpuMetered::new(stored, &self.shared.container().account);
                self.spawn(stored.map(|(files, result)| Done::Stored(files, result)).boxed());
            }
            // Each message has a file of its own, so no place is refilled.
            Action::Remove(_, file) => {
                let removed = blocking(move || {
                    spool.remove(file);
                    Ok(())
                });
                let removed = self.shared.container().account.cpu.clone().poll(removed);
                self.spawn(removed.map(|_| Done::Removed).boxed());
            }
            Action::Discarded(topic) => {
                let cure = "set SAMPAN_MQTT_DEAD_LETTER_TOPIC to keep such messages";
                let message = format!("a message from {topic:?} that was not handled is discarded; {cure}");
                self.shared.report("MessageDiscarded", &message);
                self.shared.container().clear_problem(crate::messages::shared::TOPIC_STUCK);
            }
            Action::Dropped(topic) => {
                let message = format!(
                    "a message of QoS 0 from {topic:?} is discarded: they come faster than they are handled"
                );
                self.shared.report("MessageDiscarded", &message);
            }
        }
    }

    /// Takes the result of a task.
    pub(super) fn finish(&mut self, done: Done) {
        // An acknowledgement may follow, after which the broker sends more.
        if let Some(stop) = &mut self.stop {
            stop.extend();
        }
        match done {
            Done::Attempt(key, outcome) => self.inbox.finish(key, outcome, Instant::now()),
            Done::Stored(files, result) => {
                self.inbox.stored(files);
                if let Err(error) = result {
                    self.store_failed(&error);
                }
            }
            Done::Removed => self.inbox.removed(),
            Done::TakenOver(claim, restored, result) => {
                self.restore(restored);
                self.taken_over(claim, result);
            }
            Done::Nothing => {}
        }
    }

    pub(super) fn store_failed(&mut self, error: &io::Error) {
        self.inbox.store_failed(Instant::now());
        self.store_error = error.to_string();
    }
}
