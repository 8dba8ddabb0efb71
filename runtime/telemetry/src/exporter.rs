//! The exporter's thread: rounds in which each class is sent, or else kept for later.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sampan_kubelet::unsent_logs;
use sampan_meter::Meter;
use sampan_util::file;
use sampan_util::kept;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::budget::{Class, Usage};
use crate::config::{Config, Signal};
use crate::inbox::{FLUSH_THRESHOLD, Inbox, Telemetry};
use crate::otlp;
use crate::pace::Pace;
use crate::pod_logs::{Cursors, Files, Log, PodLogs, Position};
use crate::sender::{FIRST_BATCH, LARGEST_BATCH, Outcome, SMALLEST_BATCH, Sender};
use crate::spool::Spool;

const STATE_FILE: &str = "state.json";
/// How many batches of one class are handled before the other classes have their turn.
const BATCHES_PER_TURN: usize = 16;
/// The stored usage is ahead of the real one by up to this fraction of the limit for each class, so that a crash
/// forgets no bytes although the file is rarely written.
const PREPAID_PARTS: u64 = 128;
const MINUTE: Duration = Duration::from_secs(60);
/// How often logs that grow are checked for a rotation between two rounds.
const ROTATION_CHECK: Duration = Duration::from_secs(1);
/// How long requests may take after the exporter was asked to stop, and then the rest of its work.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The exporter's place on this machine, and its limits.
#[derive(Clone, Debug)]
pub struct Options {
    /// The node's name.
    pub node: String,
    /// The directory for the spool and the state.
    pub directory: PathBuf,
    /// The kubelet's directories of pods' logs.
    pub log_roots: Vec<PathBuf>,
    /// The most bytes on the wire in 24 hours.
    pub daily_limit: Option<u64>,
    /// The size limit of the spool in bytes.
    pub spool_size: u64,
    /// The node's month, at whose cap the export waits.
    pub meter: Meter,
}

/// The running exporter.
#[derive(Debug)]
pub struct Exporter {
    telemetry: Telemetry,
    stop: CancellationToken,
    abort: CancellationToken,
    ended: oneshot::Receiver<()>,
}

impl Exporter {
    /// Starts the exporter's thread, on which it may block for the disk.
    ///
    /// # Errors
    /// When the directory cannot be used or another process uses it, or the thread cannot start.
    pub fn start(mut config: Config, options: Options) -> io::Result<Self> {
        file::make_private_dir(&options.directory)?;
        let lock = File::open(&options.directory)?;
        lock.try_lock()?;
        let inbox = inbox(&mut config, &options);
        let (stop, abort, (end, ended)) =
            (CancellationToken::new(), CancellationToken::new(), oneshot::channel());
        let exporter = Self {
            telemetry: Telemetry(Arc::clone(&inbox)),
            stop: stop.clone(),
            abort: abort.clone(),
            ended,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("otlp".to_owned()).spawn(move || {
            let delay = config.delay;
            let mut worker = Worker::new(config, options, inbox, abort);
            runtime.block_on(Box::pin(worker.run(delay, &stop)));
            drop((lock, end));
            runtime.shutdown_background();
        })?;
        Ok(exporter)
    }

    /// The producers' side.
    #[must_use]
    pub fn telemetry(&self) -> Telemetry {
        self.telemetry.clone()
    }

    /// Sends what can be sent at once, and writes the rest to the spool.
    pub async fn stop(mut self) {
        self.stop.cancel();
        if tokio::time::timeout(STOP_TIMEOUT, &mut self.ended).await.is_err() {
            self.abort.cancel();
            drop(tokio::time::timeout(STOP_TIMEOUT * 2, self.ended).await);
        }
    }
}

pub(crate) fn inbox(config: &mut Config, options: &Options) -> Arc<Inbox> {
    let is_active = |class: &Class| match class.signal() {
        Signal::Logs => config.logs.is_some(),
        Signal::Metrics => config.metrics.is_some(),
        Signal::Traces => config.traces.is_some(),
    };
    let active: Vec<Class> = Class::ALL.into_iter().filter(is_active).collect();
    let mut common = std::mem::take(&mut config.resource);
    common.insert("k8s.node.name".to_owned(), options.node.clone());
    Arc::new(Inbox::new(common, config.metric_interval, config.sampler, &active))
}

/// What outlasts a restart.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct State {
    usage: Usage,
    cursors: Cursors,
    /// The totals of dropped records by class, and of bytes that were deleted from log files before they were read.
    dropped: BTreeMap<String, u64>,
}

/// The waiting data of one class.
struct ClassQueue {
    class: Class,
    spool: Spool,
    /// A batch that was not delivered, and is newer than all in the spool.
    held: Vec<u8>,
    writes: Pace,
    /// Set when the daily limit is reached: the time of the next attempt.
    limited_until: Option<Instant>,
}

pub(crate) struct Worker {
    options: Options,
    inbox: Arc<Inbox>,
    abort: CancellationToken,
    senders: BTreeMap<Signal, Sender>,
    active: Vec<Class>,
    lanes: Vec<ClassQueue>,
    logs: PodLogs,
    /// The largest batch that the daily limit allows.
    batch_size: usize,
    usage: Usage,
    /// The bytes that the stored usage has in addition.
    prepaid: BTreeMap<Class, u64>,
    advanced: Instant,
    dropped: BTreeMap<String, u64>,
    /// Losses that are not logged yet, by what was lost and why.
    unreported: BTreeMap<(String, String), u64>,
    reports: Pace,
    saves: Pace,
    saved: Instant,
    is_dirty: bool,
    /// How many batches of pods' logs were begun: each begins with another log.
    turn: usize,
}

/// Whether another round follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Round {
    Ordinary,
    Last,
}

impl Worker {
    pub(crate) fn new(config: Config, options: Options, inbox: Arc<Inbox>, abort: CancellationToken) -> Self {
        let state: State = kept::read_json(&options.directory.join(STATE_FILE)).unwrap_or_default();
        let share = options.daily_limit.and_then(|limit| usize::try_from(limit / 64).ok());
        let batch_size = share.map_or(LARGEST_BATCH, |share| share.clamp(SMALLEST_BATCH, LARGEST_BATCH));
        let active: Vec<Class> = Class::ALL.into_iter().filter(|class| inbox.exports(*class)).collect();
        let lane = |class: &Class| ClassQueue {
            class: *class,
            spool: Spool::open(
                options.directory.join(class.name()),
                class.spool_share(options.spool_size),
                batch_size,
            ),
            held: Vec::new(),
            writes: Pace::new(2 * MINUTE, 20),
            limited_until: None,
        };
        let lanes = active.iter().map(lane).collect();
        let endpoints =
            [(Signal::Logs, config.logs), (Signal::Metrics, config.metrics), (Signal::Traces, config.traces)]
                .into_iter();
        let worker = Self {
            senders: endpoints
                .filter_map(|(signal, endpoint)| {
                    Some((signal, Sender::new(endpoint?, signal, options.meter.clone())))
                })
                .collect(),
            logs: PodLogs::new(options.log_roots.clone(), state.cursors),
            options,
            inbox,
            abort,
            active,
            lanes,
            batch_size,
            usage: state.usage,
            prepaid: BTreeMap::new(),
            advanced: Instant::now(),
            dropped: state.dropped,
            unreported: BTreeMap::new(),
            reports: Pace::new(10 * MINUTE, 5),
            saves: Pace::new(5 * MINUTE, 20),
            saved: Instant::now(),
            is_dirty: false,
            turn: 0,
        };
        worker.request_unsent_logs();
        worker
    }

    /// The kubelet keeps the logs of removed containers only where their directory exists.
    fn request_unsent_logs(&self) {
        for root in self.options.log_roots.iter().filter(|_| self.active.contains(&Class::PodLogs)) {
            if let Err(error) = file::make_private_dir(&unsent_logs::beside(root)) {
                tracing::warn!(%error, "the last lines of deleted pods will not be exported: failed to create their directory");
            }
        }
    }

    async fn run(&mut self, delay: Duration, stop: &CancellationToken) {
        while !stop.is_cancelled() {
            if !self.round(Round::Ordinary).await {
                stop.run_until_cancelled(tokio::time::timeout(delay, self.pause())).await;
            }
        }
        self.round(Round::Last).await;
    }

    /// Returns when a round is urgent: a queue fills, or a log was rotated, so that its next rotation may delete lines.
    pub(crate) async fn pause(&self) {
        while self.logs.is_growing() {
            let is_woken = tokio::time::timeout(ROTATION_CHECK, self.inbox.wake.notified()).await.is_ok();
            if is_woken || self.logs.has_rotated() {
                return;
            }
        }
        self.inbox.wake.notified().await;
    }

    /// Gives each class a turn. Returns whether one of them has more to do at once.
    pub(crate) async fn round(&mut self, round: Round) -> bool {
        let now = Instant::now();
        self.usage.advance(now.duration_since(std::mem::replace(&mut self.advanced, now)));
        if round == Round::Last {
            self.report();
        }
        let (mut lanes, mut is_busy) = (std::mem::take(&mut self.lanes), false);
        for lane in &mut lanes {
            is_busy |= self.send_spool(lane).await;
            is_busy |= match lane.class {
                Class::PodLogs => self.export_pod_logs(lane).await,
                _ => self.export_queue(lane, round).await,
            };
            if round == Round::Last
                && let Err(error) = lane.spool.close()
            {
                tracing::debug!(%error, "failed to shorten the OTLP spool; some records will be sent again");
            }
        }
        self.lanes = lanes;
        if !self.unreported.is_empty() && (round == Round::Last || self.reports.allows(now)) {
            self.report();
        }
        // The running time is part of the usage.
        self.is_dirty |= self.options.daily_limit.is_some() && self.saved.elapsed() >= 30 * MINUTE;
        if round == Round::Last {
            self.prepaid.clear();
        }
        if round == Round::Last || self.is_dirty && self.saves.allows(now) {
            self.save();
        }
        is_busy
    }

    fn can_send(&self, lane: &ClassQueue) -> bool {
        !self.abort.is_cancelled()
            && self.options.meter.allowance().is_ok()
            && lane.limited_until.is_none_or(|until| until <= Instant::now())
            && self.senders.get(&lane.class.signal()).is_some_and(Sender::is_ready)
    }

    /// The size of the next batch that is sent.
    fn send_size(&self, class: Class) -> usize {
        self.senders.get(&class.signal()).map_or(FIRST_BATCH, Sender::batch_size).min(self.batch_size)
    }

    /// The size of a batch in the spool, which may have to pass a slow link later.
    fn spool_size(&self) -> usize {
        FIRST_BATCH.min(self.batch_size)
    }

    async fn send_spool(&mut self, lane: &mut ClassQueue) -> bool {
        for _ in 0..BATCHES_PER_TURN {
            let size = self.send_size(lane.class);
            let Some(front) = self.can_send(lane).then(|| lane.spool.front(size)).flatten() else {
                return false;
            };
            if !self.deliver(lane, &front.batch).await {
                return false;
            }
            lane.spool.remove(&front);
        }
        true
    }

    /// Sends a class from the inbox. What cannot be sent is spooled, at a pace that spares the flash.
    async fn export_queue(&mut self, lane: &mut ClassQueue, round: Round) -> bool {
        let class = lane.class;
        self.record_loss(class.name(), "the queue was full", self.inbox.take_overflow(class));
        let mut batch = std::mem::take(&mut lane.held);
        for _ in 0..BATCHES_PER_TURN {
            batch.extend(self.inbox.take(class, self.send_size(class).saturating_sub(batch.len())));
            if batch.is_empty() || !lane.spool.is_empty() || !self.deliver(lane, &batch).await {
                break;
            }
            batch.clear();
        }
        if batch.is_empty() && round == Round::Ordinary {
            return self.inbox.waiting(class) >= self.send_size(class);
        }
        if round == Round::Ordinary
            && (!class.is_spooled()
                || self.inbox.waiting(class) < FLUSH_THRESHOLD && !lane.writes.allows(Instant::now()))
        {
            lane.held = batch;
            return false;
        }
        if !class.is_spooled() {
            batch.extend(self.inbox.take(class, usize::MAX));
            self.drop_batch(class, &batch, "the process has stopped");
            return false;
        }
        // What arrives meanwhile waits for the next round.
        batch.extend(self.inbox.take(class, self.spool_size().saturating_sub(batch.len())));
        let mut rest = self.inbox.waiting(class);
        loop {
            self.spool_dropping_oldest(lane, &batch);
            if rest == 0 {
                return false;
            }
            batch = self.inbox.take(class, self.spool_size());
            rest = rest.saturating_sub(batch.len().max(1));
        }
    }

    fn spool_dropping_oldest(&mut self, lane: &mut ClassQueue, batch: &[u8]) {
        if batch.is_empty() {
            return;
        }
        while lane.spool.is_full()
            && let Some(oldest) = lane.spool.front(usize::MAX)
        {
            self.drop_batch(lane.class, &oldest.batch, "the spool was full");
            lane.spool.remove(&oldest);
        }
        if let Err(error) = lane.spool.append(batch) {
            self.drop_batch(lane.class, batch, &format!("failed to write the spool: {error}"));
        }
    }

    /// Sends pods' logs from their files. Lines that cannot be sent stay there as long as the file does.
    async fn export_pod_logs(&mut self, lane: &mut ClassQueue) -> bool {
        let mut gaps = Vec::new();
        let logs = self.logs.scan(&mut |key, bytes| gaps.push((key.to_owned(), bytes)));
        for (key, bytes) in gaps {
            self.record_loss(
                "pod-log-bytes",
                &format!("files of {key} were deleted before they were sent"),
                bytes.max(1),
            );
        }
        let logs = logs
            .inspect_err(|error| tracing::debug!(%error, "failed to list pods' logs"))
            .unwrap_or_default();
        let mut sent = 0;
        while sent < BATCHES_PER_TURN && lane.spool.is_empty() && self.can_send(lane) {
            let (batch, positions) =
                self.read_logs(logs.iter().collect(), Files::All, self.send_size(lane.class));
            if positions.is_empty() {
                return false;
            }
            if !self.deliver(lane, &batch).await {
                break;
            }
            self.commit(&positions);
            sent += 1;
        }
        sent == BATCHES_PER_TURN || self.spool_closed_logs(lane, &logs)
    }

    /// Moves the lines of files that are about to be deleted into the spool. A full spool takes no more, because replacing
    /// its content would wear the flash. At the daily limit or the data cap it takes no rotated files, because the backlog of
    /// one chatty pod would use up the next budget.
    fn spool_closed_logs(&mut self, lane: &mut ClassQueue, logs: &[Log]) -> bool {
        for _ in 0..BATCHES_PER_TURN {
            let is_full = lane.spool.is_full();
            let takes_rotated =
                !is_full && lane.limited_until.is_none() && self.options.meter.allowance().is_ok();
            let logs = logs.iter().filter(|log| takes_rotated || !log.is_live).collect();
            let (batch, positions) = self.read_logs(logs, Files::Closed, self.spool_size());
            if positions.is_empty() {
                return false;
            }
            if is_full {
                self.drop_batch(lane.class, &batch, "the spool was full");
            } else if let Err(error) = lane.spool.append(&batch) {
                self.drop_batch(lane.class, &batch, &format!("failed to write the spool: {error}"));
            }
            self.commit(&positions);
        }
        true
    }

    fn read_logs(&mut self, mut logs: Vec<&Log>, files: Files, size: usize) -> (Vec<u8>, Vec<Position>) {
        self.turn = self.turn.wrapping_add(1);
        let first = self.turn.checked_rem(logs.len()).unwrap_or(0);
        logs.rotate_left(first);
        let (mut batch, mut positions) = (Vec::new(), Vec::new());
        for log in logs {
            if batch.len() < size
                && let Some((request, position)) =
                    self.logs.read(log, files, size - batch.len(), &self.inbox.common())
            {
                batch.extend(request);
                positions.push(position);
            }
        }
        (batch, positions)
    }

    fn commit(&mut self, positions: &[Position]) {
        positions.iter().for_each(|position| self.logs.commit(position));
        self.is_dirty = true;
    }

    /// Sends a batch within the budget. Returns whether it is done with: accepted, or dropped for good.
    async fn deliver(&mut self, lane: &mut ClassQueue, batch: &[u8]) -> bool {
        let (class, signal) = (lane.class, lane.class.signal());
        if batch.is_empty() || !self.can_send(lane) {
            return batch.is_empty();
        }
        let Some(sender) = self.senders.get(&signal) else { return false };
        let Some(body) = sender.encode(signal, batch) else {
            self.record_loss(class.name(), "a batch in the spool was damaged", 1);
            return true;
        };
        let max_cost = sender.max_cost(body.len());
        if let Some(limit) = self.options.daily_limit {
            if max_cost > Usage::default().available(class, limit, &self.active) {
                self.drop_batch(class, batch, "the batch was larger than the daily limit allows");
                return true;
            }
            if max_cost > self.usage.available(class, limit, &self.active) {
                if lane.limited_until.replace(Instant::now() + MINUTE).is_none() {
                    tracing::warn!(
                        data = class.name(),
                        limit,
                        "OTLP export is paused: the daily limit is reached"
                    );
                }
                return false;
            }
            lane.limited_until = None;
            if self.prepaid.get(&class).is_none_or(|prepaid| *prepaid < max_cost) {
                self.prepaid.insert(class, max_cost + limit / PREPAID_PARTS);
                self.save();
            }
        }
        let Some(sender) = self.senders.get_mut(&signal) else { return false };
        let (outcome, cost) = sender.send(body, &self.abort).await;
        self.usage.charge(class, cost);
        self.prepaid.entry(class).and_modify(|prepaid| *prepaid = prepaid.saturating_sub(cost));
        match outcome {
            Outcome::Accepted { rejected } => {
                self.record_loss(class.name(), "the receiver rejected them", rejected)
            }
            Outcome::Refused(status) => {
                self.drop_batch(class, batch, &format!("the receiver responded with {status}"))
            }
            Outcome::Retry => return false,
        }
        true
    }

    fn drop_batch(&mut self, class: Class, batch: &[u8], reason: &str) {
        self.record_loss(class.name(), reason, otlp::count(class.signal(), batch));
    }

    fn record_loss(&mut self, data: &str, reason: &str, count: u64) {
        if count > 0 {
            *self.dropped.entry(data.to_owned()).or_default() += count;
            *self.unreported.entry((data.to_owned(), reason.to_owned())).or_default() += count;
            self.is_dirty = true;
        }
    }

    fn report(&mut self) {
        for ((data, reason), count) in std::mem::take(&mut self.unreported) {
            let total = self.dropped.get(&data).copied().unwrap_or(count);
            tracing::warn!(data, count, total, reason, "OTLP export dropped data");
        }
    }

    /// If this fails, as on a full disk, the export goes on: that is when it is needed.
    fn save(&mut self) {
        let mut usage = self.usage.clone();
        self.prepaid.iter().for_each(|(class, bytes)| usage.charge(*class, *bytes));
        let state = State { usage, cursors: self.logs.cursors.clone(), dropped: self.dropped.clone() };
        let saved = kept::write_json(&self.options.directory.join(STATE_FILE), &state);
        if let Err(error) = &saved
            && self.reports.allows(Instant::now())
        {
            tracing::warn!(%error, "failed to store the state of the OTLP export");
        }
        (self.saved, self.is_dirty) = (Instant::now(), saved.is_err());
    }
}
