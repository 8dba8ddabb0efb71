//! An output that sends its backlog in batches, one request at a time. A reading leaves the backlog when the server has
//! confirmed it, or when it is set aside.

mod backlog;
mod collisions;
mod floats;
mod progress;
pub mod queues;
mod repeats;
mod request;
#[cfg(test)]
mod tests;
mod verdict;

use std::path::Path;
use std::time::Duration;

use sampan_guest::net::Pollable;
use sampan_guest::problems::{Cause, ConnectionWatch, Problem};

use self::backlog::{Backlog, Entry};
use self::collisions::Collisions;
use self::floats::Floats;
use self::progress::Progress;
use self::repeats::Repeats;
use self::request::{Batch, Unfit};
use self::verdict::{Verdict, describe};
use crate::config::{self, Api, Format};
use crate::http::{Client, Failure, Response, Server};
use crate::reading::Reading;
use crate::rejected::{Rejected, Subject};

/// The pause after the queue could not be written.
const SPILL_PAUSE: Duration = Duration::from_secs(2);
/// Readings within so many nanoseconds of one that is too old share its fate. A request for each of a night's readings would
/// hold up the new ones for hours, and trying a newer one first would make Prometheus refuse those before it.
const SAME_AGE: u64 = 60_000_000_000;
/// After an outage of this length, a database may refuse the last changes of values as too old.
const LONG_OUTAGE: Duration = Duration::from_mins(10);

pub struct Output {
    pub config: config::Output,
    pub backlog: Backlog,
    client: Client,
    /// An index into the servers.
    server: usize,
    request: Option<Purpose>,
    progress: Progress,
    /// The messages up to this one are sent without waiting for more.
    due_through: u64,
    /// When the readings after those are due.
    flush_at: Option<Duration>,
    creation: Creation,
    floats: Floats,
    /// Since when its requests have failed.
    failing_since: Option<Duration>,
    collisions: Collisions,
    /// `None` unless it is a remote write. Other servers take a reading twice.
    repeats: Option<Repeats>,
    /// The number of the last message that the broker may have sent before. The caller sets it before it adds the readings.
    pub duplicate: Option<u64>,
    has_logged_repeat: bool,
    /// Whether its database is new, is back after a long outage, or has refused readings as too old. The caller resets it.
    pub may_lack_values: bool,
    /// When such a refusal has last set that. Values with old times at their source are refused each time.
    too_old_at: Option<Duration>,
    watch: ConnectionWatch,
    /// The last failure that was logged.
    logged: Option<String>,
    /// Why the queue has not taken the last readings, and when that was.
    spill_error: Option<(String, Duration)>,
}

enum Purpose {
    Write(Batch),
    CreateDatabase,
}

#[derive(PartialEq, Eq)]
enum Creation {
    NotNeeded,
    Needed(String),
    /// The next write shows whether it has worked.
    Tried,
}

impl Output {
    pub fn open(config: config::Output, data: &Path, capacity: u64) -> Self {
        let urls: Vec<_> = config.servers.iter().map(|server| server.url.to_string()).collect();
        let peer = format!("the server of outputs.{} at {}", config.kind, urls.join(" and "));
        let (address, access) = match config.api {
            Api::Influx1 { .. } => ("urls", "username, password, database, retention_policy"),
            Api::Influx2 { .. } => ("urls", "token, organization, bucket"),
            Api::Http { .. } => ("url", "username, password, headers"),
        };
        let mut watch =
            ConnectionWatch::new(peer, &format!("check that it runs, and check {address} and timeout"));
        watch.if_refused = format!("check {address}, {access} and tls_ca");
        if config.asks_to_skip_verify {
            watch.if_refused += ", which must have signed the certificate even with insecure_skip_verify";
        }
        let mut backlog = Backlog::open(&queues::directory(data).join(&config.id), capacity);
        let mut repeats = None;
        if let Format::RemoteWrite(naming) = config.format {
            let repeats = repeats.insert(Repeats::new(naming));
            // The queue keeps its first record until all of its readings are delivered.
            for entry in backlog.front().into_iter().flatten() {
                repeats.mark_unconfirmed(&entry.bytes);
            }
        }
        Self {
            backlog,
            client: Client::default(),
            server: 0,
            request: None,
            progress: Progress::new(config.batching.size, config.batching.interval),
            due_through: 0,
            flush_at: None,
            creation: Creation::NotNeeded,
            floats: Floats::open(data.join("floats").join(&config.id)),
            failing_since: None,
            collisions: Collisions::default(),
            repeats,
            duplicate: None,
            has_logged_repeat: false,
            may_lack_values: false,
            too_old_at: None,
            watch,
            logged: None,
            spill_error: None,
            config,
        }
    }

    /// Adds a reading that has passed the output's filter.
    pub fn add(&mut self, reading: &Reading, sequence: u64, now: Duration) {
        if let Format::RemoteWrite(naming) = self.config.format {
            self.collisions.observe(reading, naming, now);
        }
        let bytes = reading.encode();
        if self.duplicate == Some(sequence)
            && let Some(repeats) = &mut self.repeats
        {
            repeats.mark_unconfirmed(&bytes);
        }
        self.backlog.push(Entry { sequence, bytes });
        self.flush_at.get_or_insert(now + self.config.batching.interval);
    }

    /// Makes the readings of the messages up to this one due.
    pub fn flush(&mut self, sequence: u64) {
        self.due_through = sequence;
        self.flush_at = None;
    }

    pub fn is_failing(&self) -> bool {
        self.progress.is_failing()
    }

    /// Whether new readings cannot be delivered soon.
    pub fn is_behind(&self) -> bool {
        self.is_failing() || self.backlog.has_stored()
    }

    /// Moves the readings in memory to the disk.
    pub fn spill(&mut self, now: Duration) {
        let is_paused = self.spill_error.as_ref().is_some_and(|(_, at)| now < *at + SPILL_PAUSE);
        if is_paused || self.backlog.memory_count() == 0 {
            return;
        }
        let had_stored = self.backlog.has_stored();
        if !had_stored {
            self.mark_request_unconfirmed();
        }
        match self.backlog.spill() {
            Ok(()) => self.spill_error = None,
            Err(error) => {
                if self.spill_error.is_none() {
                    log::error!("failed to add readings to the queue of {}: {error}", self.config.id);
                }
                self.spill_error = Some((error.to_string(), now));
            }
        }
        // The places of a batch from memory are no longer valid.
        if !had_stored && self.backlog.has_stored() && self.request.take().is_some() {
            self.client.close();
        }
    }

    /// Goes on with the request, and begins the next if one is due. `sequence` is the number of the last message.
    pub fn turn(&mut self, sequence: u64, now: Duration, rejected: &mut Rejected) {
        if self.flush_at.is_some_and(|time| now >= time) {
            self.flush(sequence);
        }
        let server = self.config.servers.get(self.server);
        if let Some(result) = server.and_then(|server| self.client.advance(server, now)) {
            self.finish(result, now, rejected);
        }
        while self.request.is_none() && now >= self.progress.resumes_at && self.is_due() {
            if let Err(failure) = self.start(now, rejected) {
                self.fail(failure, now);
            }
        }
        if self.backlog.memory_count() == 0 {
            self.flush_at = None;
            self.spill_error = None;
        }
    }

    fn is_due(&self) -> bool {
        self.backlog.has_stored()
            || self.backlog.memory_count() >= self.config.batching.size
            || self.backlog.first_unsafe().is_some_and(|first| first <= self.due_through)
    }

    /// When [`Output::turn`] has something to do without an event.
    pub fn wakeup(&self) -> Option<Duration> {
        let next = if self.is_due() { Some(self.progress.resumes_at) } else { self.flush_at };
        self.client.deadline().or(next)
    }

    pub fn add_events(&self, events: &mut Vec<Pollable>) {
        self.client.add_events(events);
    }

    pub fn add_problems(&self, now: Duration, problems: &mut Vec<Problem>) {
        problems.extend(self.watch.problem(now));
        problems.extend(self.collisions.problem(now));
        if let Some((error, _)) = &self.spill_error {
            let message = format!(
                "the queue of the output {} takes no readings, so all outputs wait for it: {error}; \
                 raise SAMPAN_FORWARD_QUEUE_BYTES, or make room on the volume",
                self.config.id
            );
            problems.push(Problem::new("StorageFull", Cause::Other, message));
        }
    }

    /// Begins a request, or sets aside a reading that fits none.
    fn start(&mut self, now: Duration, rejected: &mut Rejected) -> Result<(), Failure> {
        let server: &Server =
            self.config.servers.get(self.server).ok_or(Failure::Unreachable("it has no URL".into()))?;
        if let Creation::Needed(name) = &self.creation {
            self.client.start(server, request::create_database(&self.config, &server.url, name), now)?;
            self.request = Some(Purpose::CreateDatabase);
            return Ok(());
        }
        let entries = self
            .backlog
            .front()
            .map_err(|error| Failure::Unreachable(format!("failed to read the output's queue: {error}")))?;
        if entries.is_empty() {
            return Ok(());
        }
        match request::write(&self.config, &server.url, entries, self.progress.limit, &self.floats) {
            Ok((request, batch)) => {
                self.client.start(server, request, now)?;
                self.request = Some(Purpose::Write(batch));
            }
            Err(Unfit(place, reason)) => self.set_aside(&[place], reason, now, rejected),
        }
        Ok(())
    }

    fn finish(&mut self, result: Result<Response, Failure>, now: Duration, rejected: &mut Rejected) {
        // With these statuses, a proxy has lost the server's response.
        if matches!(result, Err(_) | Ok(Response { status: 502 | 504, .. })) {
            self.mark_request_unconfirmed();
        }
        match (self.request.take(), result) {
            (Some(Purpose::Write(batch)), Ok(response)) => {
                self.handle_response(batch, &response, now, rejected)
            }
            (Some(Purpose::Write(batch)), Err(Failure::TimedOut)) => {
                // On a slow link, a smaller request may be in time.
                self.progress.halve(batch.places.len());
                self.fail(Failure::TimedOut, now);
            }
            (_, Err(failure)) => self.fail(failure, now),
            (_, Ok(response)) => {
                if self.logged.is_none() {
                    log::info!(
                        "{} has asked for its database to be created: {}",
                        self.config.id,
                        describe(&self.config, &response)
                    );
                }
                self.creation = Creation::Tried;
            }
        }
    }

    fn handle_response(&mut self, batch: Batch, response: &Response, now: Duration, rejected: &mut Rejected) {
        let creation = std::mem::replace(&mut self.creation, Creation::NotNeeded);
        let status = format!("it responds with status {}", response.status);
        match verdict::verdict(&self.config, response) {
            Verdict::Stored => {
                self.update_repeats(&batch.places, Repeats::mark_stored);
                self.backlog.remove(&batch.places);
                self.progress.stored();
                self.may_lack_values |= creation == Creation::Tried;
                self.responded(now);
                if self.floats.stored() {
                    log::info!(
                        "{} has found integers that its database has as floats, and writes them so",
                        self.config.id
                    );
                }
                if self.logged.take().is_some() {
                    log::info!("{} takes readings again", self.config.id);
                }
                return;
            }
            Verdict::Refused => return self.handle_refusal(&batch, response, now, rejected),
            Verdict::NoDatabase if creation != Creation::Tried => {
                self.creation = Creation::Needed(batch.database);
                return;
            }
            // One wrong tag must not hold up the readings of all other destinations.
            Verdict::NoDatabase | Verdict::NoDestination if batch.is_routed_by_tag => {
                return self.handle_refusal(&batch, response, now, rejected);
            }
            Verdict::NoDatabase => {
                self.watch.refused(now, Cause::Settings, "the database is missing, and was not created")
            }
            Verdict::NoDestination | Verdict::Misconfigured => {
                self.watch.refused(now, Cause::Settings, status)
            }
            Verdict::Denied => self.watch.refused(now, Cause::Peer, status),
            Verdict::Intercepted if response.status < 300 => {
                self.watch.failed(now, "it responds with a page")
            }
            Verdict::Intercepted | Verdict::Unavailable => self.watch.failed(now, status),
        }
        self.pause(describe(&self.config, response), now, response.retry_after);
    }

    fn responded(&mut self, now: Duration) {
        self.watch.connected(now);
        self.may_lack_values |= self.failing_since.take().is_some_and(|since| now >= since + LONG_OUTAGE);
    }

    /// Goes on with the search for the refused reading, or sets it aside.
    fn handle_refusal(&mut self, batch: &Batch, response: &Response, now: Duration, rejected: &mut Rejected) {
        self.responded(now);
        self.progress.refused(batch.places.len());
        let [place] = *batch.places else { return };
        if verdict::is_about_order(response) && self.is_repeat(place) {
            return self.skip_repeat(place);
        }
        let mut places = vec![place];
        if let Some(refused) = self.reading(place) {
            if verdict::is_about_age(response) && self.config.api.has_one_destination() {
                if self.too_old_at.is_none_or(|time| now >= time + LONG_OUTAGE) {
                    self.too_old_at = Some(now);
                    self.may_lack_values = true;
                }
                let is_as_old = |other: Reading| other.time.abs_diff(refused.time) <= SAME_AGE;
                places.extend((place + 1..).take_while(|next| self.reading(*next).is_some_and(is_as_old)));
            } else if matches!(self.config.format, Format::Line(_))
                && self.floats.refused(
                    &batch.database,
                    &refused,
                    &String::from_utf8_lossy(response.body.as_ref()),
                )
            {
                return;
            }
        }
        self.set_aside(&places, &describe(&self.config, response), now, rejected);
    }

    /// Whether the server has the reading at a place, if it calls that out of order.
    fn is_repeat(&mut self, place: usize) -> bool {
        let Some(repeats) = &self.repeats else { return false };
        let entry = self.backlog.front().ok().and_then(|entries| entries.get(place));
        entry.is_some_and(|entry| repeats.is_repeat(&entry.bytes))
    }

    fn skip_repeat(&mut self, place: usize) {
        if !self.has_logged_repeat {
            self.has_logged_repeat = true;
            log::info!("{} skips repeated readings that its server refuses as out of order", self.config.id);
        }
        self.update_repeats(&[place], Repeats::mark_stored);
        self.backlog.remove(&[place]);
    }

    /// Records that the server may store the readings of the present request without confirming them.
    fn mark_request_unconfirmed(&mut self) {
        if self.client.has_sent
            && let Some(Purpose::Write(batch)) = &self.request
        {
            let places = batch.places.clone();
            self.update_repeats(&places, Repeats::mark_unconfirmed);
        }
    }

    /// Calls `update` for the readings at these places of the backlog.
    fn update_repeats(&mut self, places: &[usize], update: fn(&mut Repeats, &[u8])) {
        let Some(repeats) = &mut self.repeats else { return };
        let Ok(entries) = self.backlog.front() else { return };
        for entry in places.iter().filter_map(|place| entries.get(*place)) {
            update(repeats, &entry.bytes);
        }
    }

    fn fail(&mut self, failure: Failure, now: Duration) {
        let error = match failure {
            Failure::Stale => return,
            Failure::Refused(cause, error) => {
                self.watch.refused(now, cause, &error);
                return self.pause(error, now, None);
            }
            Failure::Unreachable(error) => error,
            Failure::TimedOut => "no response within the timeout".into(),
        };
        self.watch.failed(now, &error);
        self.pause(error, now, None);
    }

    fn pause(&mut self, error: String, now: Duration, retry_after: Option<Duration>) {
        if self.logged.as_ref() != Some(&error) {
            let url = self.config.servers.get(self.server).map(|server| server.url.to_string());
            log::warn!(
                "{} failed to write to {}, and tries again: {error}",
                self.config.id,
                url.unwrap_or_default()
            );
            self.logged = Some(error);
        }
        self.failing_since.get_or_insert(now);
        self.progress.failed(now, retry_after);
        self.client.close();
        self.server = (self.server + 1) % self.config.servers.len().max(1);
    }

    /// Moves refused readings to the file. Those for which it has no room are dropped, so that they hold up no others.
    fn set_aside(&mut self, places: &[usize], reason: &str, now: Duration, rejected: &mut Rejected) {
        self.floats.end_trial();
        self.update_repeats(places, Repeats::forget);
        for place in places {
            match self.reading(*place) {
                Some(reading) => {
                    rejected.add(&Subject::Reading(reading, Some(self.config.id.clone())), reason, now)
                }
                None => self.backlog.has_lost = true,
            }
        }
        // The queue forgets the readings at once, so the file must have them first.
        if self.backlog.has_stored() {
            rejected.sync();
        }
        self.backlog.remove(places);
    }

    /// The reading at a place of the backlog, unless it is damaged.
    fn reading(&mut self, place: usize) -> Option<Reading> {
        Reading::decode(&self.backlog.front().ok()?.get(place)?.bytes)
    }
}
