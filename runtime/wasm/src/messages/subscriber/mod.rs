//! Serves a session while a container holds it: passes its messages to an [`Inbox`], and carries out what that decides.
//! The container's own messages leave on the same connection.
//!
//! This file has the loop, which does all that is due, waits for one event, and takes it.
//!
//! - [`receive`] takes what the broker sends;
//! - [`tasks`] runs the calls and the work on the disk;
//! - [`readiness`] says how the subscriber does;
//! - [`adoption`] empties and ends the sessions that other pods have left behind;
//! - [`stop`] decides what becomes of the session at the end.
//!
//! The connection is read on while a call waits for the broker.

mod adoption;
mod readiness;
mod receive;
mod stop;
mod tasks;

use std::io;
use std::sync::Arc;
use std::time::Instant;

use futures::future::OptionFuture;
use sampan_mqtt_delivery::inbox::{Inbox, Origin, Policy};
use sampan_mqtt_wire::Qos;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::adoption::Adoption;
use self::readiness::Declared;
use self::stop::Stop;
use self::tasks::Done;
use super::channel::Channel;
use super::sessions::Claim;
use super::shared::{Restored, Shared, blocking};
use super::spool::Spool;
use crate::mqtt::{self, Command, Outbound, Publishers, ReadMode};
use crate::trigger::status::Availability;

/// See the module's description.
pub(super) struct Subscriber {
    shared: Arc<Shared>,
    spool: Arc<Spool>,
    /// A message is acknowledged by its quality of service and its packet identifier.
    inbox: Inbox<(Qos, u16)>,
    own: Channel,
    adoption: Adoption,
    outbound: Outbound,
    commands: mpsc::Receiver<Command>,
    tasks: JoinSet<Done>,
    stop: Option<Stop>,
    /// Why the last message could not be stored.
    store_error: String,
    declared: Declared,
}

impl Subscriber {
    /// Reads the messages that the session has stored.
    ///
    /// # Errors
    /// When they cannot be listed.
    pub(super) async fn open(shared: Arc<Shared>, claim: Arc<Claim>) -> io::Result<Self> {
        let settings = &shared.settings;
        let max_bytes = mqtt::max_message_bytes(shared.container());
        let opened = blocking({
            let shared = shared.clone();
            let claim = claim.clone();
            move || {
                let (spool, files) = Spool::open(claim, max_bytes)?;
                Ok((shared.inspect(&spool, files), Arc::new(spool)))
            }
        });
        let (restored, spool) = opened.await?;
        let own = Channel::new(shared.clone(), claim, &settings.filters);
        let mut inbox = Inbox::new(Policy { max_bytes, ..settings.inbox.policy });
        if !settings.has_chosen_order {
            inbox.leave_requests_unordered();
        }
        let mut subscriber = Self {
            inbox,
            adoption: Adoption::default(),
            outbound: Outbound::new(&own.session.client_id),
            commands: Publishers::attach(shared.publishers(), &settings.broker, &own.session.client_id),
            tasks: JoinSet::new(),
            stop: None,
            store_error: String::new(),
            declared: Declared::default(),
            own,
            spool,
            shared,
        };
        subscriber.restore(restored);
        Ok(subscriber)
    }

    fn restore(&mut self, restored: Vec<Restored>) {
        let now = Instant::now();
        for (file, summary, disposition) in restored {
            self.inbox.restore(file, summary, disposition, now);
        }
    }

    /// Returns when the container is asked to stop or to yield the session, and the calls in progress have ended.
    pub(super) async fn run(mut self, availability: &mut Availability) {
        let stop = self.shared.container().stop.clone();
        let yielded = self.own.claim.yielded.clone();
        let mut changes = self.shared.sessions.changes();
        loop {
            let now = Instant::now();
            self.act(now);
            self.declare(availability, now);
            if self.has_stopped(now) {
                break;
            }
            let is_running = self.stop.is_none();
            let timer = self.next_time(now).map(|time| tokio::time::sleep_until(time.into()));
            let own_reading = self.read_mode(Origin::Own);
            let orphan_reading = self.read_mode(Origin::Adopted);
            let orphan = self.adoption.channel.as_mut();
            let orphan_wanted =
                orphan.as_ref().map(|channel| channel.claim.yielded.clone().cancelled_owned());
            let orphan_change = orphan.map(|channel| channel.next(orphan_reading));
            // The connections come last, so that a flood of messages keeps nothing else from its turn.
            tokio::select! {
                biased;
                () = stop.cancelled(), if is_running => self.begin_stop(),
                () = yielded.cancelled(), if is_running => self.begin_stop(),
                Some(()) = OptionFuture::from(orphan_wanted) => self.abandon_adoption(),
                Some(done) = self.tasks.join_next() => self.finish(done.unwrap_or(Done::Nothing)),
                Some(command) = self.commands.recv(), if self.outbound.has_room() => self.outbound.push(command),
                Some(()) = OptionFuture::from(timer) => {}
                Ok(()) = changes.changed() => self.adoption.look_again(),
                // An orphan's messages are the older ones, and they come to an end.
                Some(change) = OptionFuture::from(orphan_change) => self.handle(Origin::Adopted, change).await,
                change = self.own.next(own_reading) => self.handle(Origin::Own, change).await,
            }
        }
        Box::pin(self.close()).await;
    }

    /// Does what is due.
    fn act(&mut self, now: Instant) {
        if let Some(link) = self.own.link()
            && let Err(error) = self.outbound.advance(link, now)
        {
            self.lost(Origin::Own, &error);
        }
        self.inbox.must_read = self.outbound.is_waiting();
        if self.inbox.must_read {
            self.own.hurry();
        }
        self.start_tasks(now);
        self.own.request_filters(now);
        self.fetch_skipped(Origin::Own, now);
        self.fetch_skipped(Origin::Adopted, now);
        self.advance_adoption(now);
    }

    /// Whether a connection is read. A full inbox leaves the broker's packets in the network, unless a call waits for an
    /// acknowledgement behind them and no storing is about to make room.
    fn read_mode(&self, origin: Origin) -> ReadMode {
        // A broker that ignores the window sends its whole backlog. Storing all of that takes long, so the messages for
        // which there is no room are skipped, and fetched again later.
        let is_flooded = self.own.unacknowledged > usize::from(self.inbox.window);
        let awaits_room = self.inbox.is_storing() && !is_flooded;
        let must_read = origin == Origin::Own && self.inbox.must_read && !awaits_room;
        if self.inbox.has_room() || must_read { ReadMode::On } else { ReadMode::Paused }
    }

    /// When something is due without an event.
    fn next_time(&self, now: Instant) -> Option<Instant> {
        let is_leaving = self.stop.as_ref().is_some_and(Stop::is_leaving);
        let parting_or_adoption = match &self.stop {
            Some(stop) => stop.deadline(),
            None => self.adoption.next_time(now),
        };
        let times = [
            self.inbox.next_time(now),
            self.inbox.next_call_time(),
            self.own.next_time(now, is_leaving),
            self.outbound.next_time(),
            parting_or_adoption,
        ];
        times.into_iter().flatten().filter(|time| *time > now).min()
    }

    fn channel(&mut self, origin: Origin) -> Option<&mut Channel> {
        match origin {
            Origin::Own => Some(&mut self.own),
            Origin::Adopted => self.adoption.channel.as_mut(),
        }
    }
}
