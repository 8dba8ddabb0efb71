//! Serves a session while a container holds it: passes its messages to an [`Inbox`], and carries out what that decides.
//! The container's own messages leave on the same connection.
//!
//! - [`receive`] takes what the broker sends;
//! - [`adoption`] empties and ends the sessions that other pods have left behind;
//! - [`stop`] decides what becomes of the session at the end.

mod adoption;
mod receive;
mod stop;

use std::io;
use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::adoption::Adoption;
use self::stop::Stop;
use super::channel::Channel;
use super::files::FileId;
use super::inbox::{Action, Inbox, Key, Origin, Policy};
use super::sessions::Claim;
use super::shared::{Restored, Shared, blocking};
use super::spool::Spool;
use crate::account::CpuMetered;
use crate::mqtt::{self, Command, Outbound, Publishers, ReadMode};
use crate::trigger::Outcome;
use crate::trigger::status::Availability;

/// The result of a task.
enum Done {
    Attempt(Key, Outcome),
    Stored(Vec<(Key, FileId)>, io::Result<()>),
    Removed,
    /// The stored messages of an orphan are this session's now.
    TakenOver(Arc<Claim>, Vec<Restored>, io::Result<()>),
    Nothing,
}

/// See the module's description.
pub(super) struct Subscriber {
    shared: Arc<Shared>,
    spool: Arc<Spool>,
    inbox: Inbox,
    own: Channel,
    adoption: Adoption,
    outbound: Outbound,
    commands: mpsc::Receiver<Command>,
    tasks: JoinSet<Done>,
    stop: Option<Stop>,
    /// Why the last message could not be stored.
    store_error: String,
    /// Whether it was subscribed, and whether it was blocked, when it last looked.
    was_subscribed: bool,
    was_blocked: bool,
}

impl Subscriber {
    /// Reads the messages that the session has stored.
    ///
    /// # Errors
    /// When they cannot be listed.
    pub(super) async fn open(shared: Arc<Shared>, claim: Arc<Claim>) -> io::Result<Self> {
        let (settings, max_bytes) = (&shared.settings, mqtt::max_message_bytes(shared.container()));
        let (reader, claimed) = (shared.clone(), claim.clone());
        let opened = blocking(move || {
            let (spool, files) = Spool::open(claimed, max_bytes)?;
            Ok((reader.inspect(&spool, files), Arc::new(spool)))
        });
        let (restored, spool) = opened.await?;
        let own = Channel::new(shared.clone(), claim, &settings.filters);
        let mut subscriber = Self {
            inbox: Inbox::new(Policy {
                concurrency: settings.concurrency,
                max_attempts: settings.max_attempts,
                max_bytes,
                has_dead_letters: settings.dead_letter_topic.is_some(),
            }),
            adoption: Adoption::default(),
            outbound: Outbound::new(&own.session.client_id),
            commands: Publishers::attach(shared.publishers(), &settings.broker, &own.session.client_id),
            tasks: JoinSet::new(),
            stop: None,
            store_error: String::new(),
            was_subscribed: false,
            was_blocked: false,
            own,
            spool,
            shared,
        };
        subscriber.restore(restored);
        Ok(subscriber)
    }

    fn restore(&mut self, restored: Vec<Restored>) {
        let now = Instant::now();
        restored
            .into_iter()
            .for_each(|(file, summary, disposition)| self.inbox.restore(file, summary, disposition, now));
    }

    /// Returns when the container is asked to stop or to yield the session, and the calls in progress have ended.
    pub(super) async fn run(mut self, availability: &mut Availability) {
        let (stop, yielded) = (self.shared.container().stop.clone(), self.own.claim.yielded.clone());
        let mut changes = self.shared.sessions.changes();
        loop {
            let now = Instant::now();
            self.act(now);
            self.declare(availability, now);
            if self.has_stopped(now) {
                break;
            }
            let has_room = self.inbox.has_room();
            let own_reads = has_room || (self.inbox.must_read && !self.inbox.is_storing());
            let [own_reading, reading] =
                [own_reads, has_room].map(|reads| if reads { ReadMode::On } else { ReadMode::Paused });
            let (wake_at, is_running) = (self.next_time(now), self.stop.is_none());
            let orphan_wanted =
                self.adoption.channel.as_ref().map(|channel| channel.claim.yielded.clone().cancelled_owned());
            let adopted =
                OptionFuture::from(self.adoption.channel.as_mut().map(|channel| channel.next(reading)));
            tokio::select! {
                biased;
                () = stop.cancelled(), if is_running => self.begin_stop(),
                () = yielded.cancelled(), if is_running => self.begin_stop(),
                Some(()) = OptionFuture::from(orphan_wanted) => self.abandon_adoption(),
                Some(done) = self.tasks.join_next() => self.finish(done.unwrap_or(Done::Nothing)),
                Some(command) = self.commands.recv(), if self.outbound.has_room() => self.outbound.push(command),
                Some(()) = OptionFuture::from(wake_at.map(|at| tokio::time::sleep_until(at.into()))) => {}
                Ok(()) = changes.changed() => self.adoption.look_again(),
                // An orphan's messages are the older ones, and they come to an end.
                Some(change) = adopted => self.handle(Origin::Adopted, change).await,
                change = self.own.next(own_reading) => self.handle(Origin::Own, change).await,
            }
        }
        Box::pin(self.close()).await;
    }

    fn next_time(&self, now: Instant) -> Option<Instant> {
        let own = self.own.next_time(now, self.stop.as_ref().is_some_and(Stop::is_leaving));
        let overdue = self.outbound.deadline().filter(|_| self.own.is_open());
        let adoption = self.adoption.next_time(now).filter(|_| self.stop.is_none());
        let patience = self.stop.as_ref().and_then(Stop::deadline).filter(|at| *at > now);
        let channels = std::iter::once(&self.own).chain(&self.adoption.channel);
        let skipped =
            channels.filter_map(|channel| Some(self.inbox.catch_up_deadline(channel.redeliver_at?)));
        let catch_up = skipped.filter(|at| *at > now).min();
        [self.inbox.next_time(now), own, overdue, adoption, patience, catch_up].into_iter().flatten().min()
    }

    fn channel(&mut self, origin: Origin) -> Option<&mut Channel> {
        if origin == Origin::Own { Some(&mut self.own) } else { self.adoption.channel.as_mut() }
    }

    fn spawn(&mut self, task: BoxFuture<'static, Done>) {
        self.tasks.spawn(task);
    }

    /// Does what is due.
    fn act(&mut self, now: Instant) {
        if let Some(Err(error)) = self.own.link().map(|link| self.outbound.advance(link, now)) {
            self.lost(Origin::Own, &error);
        }
        self.inbox.must_read = self.outbound.is_waiting();
        if self.inbox.must_read {
            self.own.hurry();
        }
        while let Some(action) = self.inbox.next_action(now) {
            self.perform(action);
        }
        self.own.request_filters(now);
        if self.stop.is_none() || self.stop.as_ref().is_some_and(Stop::is_leaving) {
            [Origin::Own, Origin::Adopted].into_iter().for_each(|origin| self.fetch_skipped(origin, now));
        }
        self.advance_adoption(now);
    }

    fn perform(&mut self, action: Action) {
        let (shared, spool) = (self.shared.clone(), self.spool.clone());
        match action {
            Action::Call(key, body) => {
                self.spawn(shared.call(spool, body).map(move |outcome| Done::Attempt(key, outcome)).boxed());
            }
            Action::DeadLetter(key, body) => {
                let letter = CpuMetered::new(
                    shared.publish_dead_letter(spool, body),
                    &self.shared.container().account,
                );
                self.spawn(letter.map(move |outcome| Done::Attempt(key, outcome)).boxed());
            }
            Action::Acknowledge(origin, qos, id) => {
                self.channel(origin).into_iter().for_each(|channel| channel.acknowledge(qos, id));
            }
            Action::Store(batch) => {
                let stored = blocking(move || Ok(spool.store(&batch)));
                let stored = stored.map(|stored| stored.unwrap_or_else(|error| (Vec::new(), Err(error))));
                let stored = CpuMetered::new(stored, &self.shared.container().account);
                self.spawn(stored.map(|(files, result)| Done::Stored(files, result)).boxed());
            }
            Action::Remove(file) => {
                let removed = blocking(move || {
                    spool.remove(file);
                    Ok(())
                });
                self.spawn(removed.map(|_| Done::Removed).boxed());
            }
            Action::Discarded(topic) => {
                let cure = "set SAMPAN_MQTT_DEAD_LETTER_TOPIC to keep such messages";
                shared.report(
                    "MessageDiscarded",
                    &format!("a message from {topic:?} that was not handled is discarded; {cure}"),
                );
            }
            Action::Dropped(topic) => self.report_dropped(&topic),
        }
    }

    fn report_dropped(&self, topic: &str) {
        let message =
            format!("a message of QoS 0 from {topic:?} is discarded: they come faster than they are handled");
        self.shared.report("MessageDiscarded", &message);
    }

    fn finish(&mut self, done: Done) {
        self.stop.iter_mut().for_each(Stop::extend);
        match done {
            Done::Attempt(key, outcome) => self.inbox.finish(key, outcome, Instant::now()),
            Done::Stored(files, result) => {
                self.inbox.stored(files);
                result.unwrap_or_else(|error| self.store_failed(&error));
            }
            Done::Removed => self.inbox.removed(),
            Done::TakenOver(claim, restored, result) => {
                self.restore(restored);
                self.taken_over(claim, result);
            }
            Done::Nothing => {}
        }
    }

    fn store_failed(&mut self, error: &io::Error) {
        self.inbox.store_failed(Instant::now());
        self.store_error = error.to_string();
    }

    /// Tells the kubelet, the user and the node's other subscribers how it does. One that yields stays as ready as it was.
    fn declare(&mut self, availability: &mut Availability, now: Instant) {
        if self.stop.is_some() {
            if self.shared.container().stop.is_cancelled() {
                availability.set_down();
            }
            return;
        }
        let (is_subscribed, is_blocked) = (self.own.is_subscribed(), self.inbox.is_blocked(now));
        if is_subscribed && !is_blocked {
            availability.set_up()
        } else {
            availability.set_down()
        }
        if !std::mem::replace(&mut self.was_blocked, is_blocked) && is_blocked {
            let message = format!(
                "a message that fails or takes long holds up all others, because it cannot be stored: {}; correct the \
                 handler, or set SAMPAN_MQTT_DEAD_LETTER_TOPIC",
                self.store_error
            );
            self.shared.report("MessageStoreFailed", &message);
        }
        if std::mem::replace(&mut self.was_subscribed, is_subscribed) == is_subscribed {
            return;
        }
        let (claim, settings) = (self.own.claim.clone(), &self.shared.settings);
        claim.set_subscribed(is_subscribed.then_some(&settings.broker));
        if is_subscribed
            && claim
                .update(|record| (record.filters, record.is_established) = (settings.filters.clone(), true))
        {
            self.spawn(self.shared.clone().save(claim).map(|()| Done::Nothing).boxed());
        }
    }
}
