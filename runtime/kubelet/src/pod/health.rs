//! The results of a container's probes, and when each probe runs next. Pure: times and results
//! are arguments.
//!
//! The other probes wait until the startup probe has succeeded. Each probe runs once a period, and
//! the results of these runs count against its thresholds. Until a startup or readiness probe has succeeded
//! for the first time, it also runs in between, at growing intervals, so that a container becomes ready as
//! soon as it can serve; of these extra runs only a success counts.

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Container, Pod, Probe};
use sampan_cri::ContainerId;

use super::spec::{self, Role};
use super::state::PodState;

/// The first interval between the extra runs of a probe that has not succeeded yet; it doubles.
const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// The kinds of probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Decides whether the container has started.
    Startup,
    /// Decides whether the container must be restarted.
    Liveness,
    /// Decides whether the container receives requests.
    Readiness,
}

impl Kind {
    const ALL: [Self; 3] = [Self::Startup, Self::Liveness, Self::Readiness];

    /// The kind as the first word of an event's message.
    pub fn title(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }

    /// The kind within a message.
    pub fn lowercase_name(self) -> &'static str {
        match self {
            Self::Startup => "startup",
            Self::Liveness => "liveness",
            Self::Readiness => "readiness",
        }
    }

    /// The container's probe of this kind.
    pub fn of(self, container: &Container) -> Option<&Probe> {
        match self {
            Self::Startup => container.startup_probe.as_ref(),
            Self::Liveness => container.liveness_probe.as_ref(),
            Self::Readiness => container.readiness_probe.as_ref(),
        }
    }
}

/// The result of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// The container is healthy.
    Success,
    /// The container is not healthy.
    Failure,
    /// The probe could not be run; the result says nothing about the container.
    Unknown,
}

/// A probe that must run now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueProbe {
    /// Which probe.
    pub kind: Kind,
    /// Whether a failure counts against the threshold and gets an event.
    pub counts: bool,
}

/// A probe's period and thresholds.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Settings {
    delay: Duration,
    period: Duration,
    successes: u32,
    failures: u32,
}

impl Settings {
    fn of(probe: &Probe) -> Self {
        let positive = |value: Option<i32>, default: u32| {
            value.and_then(|value| u32::try_from(value).ok()).filter(|value| *value > 0).unwrap_or(default)
        };
        let delay = probe.initial_delay_seconds.and_then(|delay| u64::try_from(delay).ok()).unwrap_or(0);
        Self {
            delay: Duration::from_secs(delay),
            period: Duration::from_secs(positive(probe.period_seconds, 10).into()),
            successes: positive(probe.success_threshold, 1),
            failures: positive(probe.failure_threshold, 3),
        }
    }
}

/// The state of one probe of one container.
#[derive(Clone, Debug, PartialEq)]
struct ProbeState {
    settings: Settings,
    /// The result that holds: as many runs in a row had it as the threshold demands.
    verdict: Option<ProbeOutcome>,
    last: Option<ProbeOutcome>,
    consecutive: u32,
    /// When the next regular run is due.
    regular: Instant,
    /// When the next extra run is due, and the interval after it.
    early: Option<(Instant, Duration)>,
    busy: bool,
}

impl ProbeState {
    /// The probe's state from `begin` on. The first regular run comes after `part` (0 to 1) of the period,
    /// so that the probes of containers that started together do not all run at the same time.
    fn new(settings: Settings, kind: Kind, begin: Instant, part: f64) -> Self {
        Self {
            settings,
            verdict: None,
            last: None,
            consecutive: 0,
            regular: begin + settings.period.mul_f64(part),
            early: (kind != Kind::Liveness).then_some((begin, FIRST_PAUSE)),
            busy: false,
        }
    }

    fn next(&self) -> Option<Instant> {
        let early = self.early.map_or(self.regular, |(at, _)| at.min(self.regular));
        (!self.busy).then_some(early)
    }

    /// Returns `None` if the probe is not due, else whether a failure of this run counts.
    fn start_if_due(&mut self, now: Instant) -> Option<bool> {
        if self.next()? > now {
            return None;
        }
        self.busy = true;
        let counts = self.regular <= now;
        if counts {
            // Missed runs are not made up for.
            let next = self.regular + self.settings.period;
            self.regular = if next > now { next } else { now + self.settings.period };
        }
        Some(counts)
    }

    fn record_result(&mut self, outcome: ProbeOutcome, counts: bool, now: Instant) {
        self.busy = false;
        self.early = match (self.early, outcome) {
            (Some((_, pause)), ProbeOutcome::Failure | ProbeOutcome::Unknown)
                if pause < self.settings.period =>
            {
                Some((now + pause, sampan_util::backoff::doubled(pause, self.settings.period)))
            }
            _ => None,
        };
        if outcome == ProbeOutcome::Unknown || (outcome == ProbeOutcome::Failure && !counts) {
            return;
        }
        self.consecutive = if self.last == Some(outcome) { self.consecutive.saturating_add(1) } else { 1 };
        self.last = Some(outcome);
        let needed =
            if outcome == ProbeOutcome::Success { self.settings.successes } else { self.settings.failures };
        if self.consecutive >= needed {
            self.verdict = Some(outcome);
        }
    }
}

/// The state of a container's probes.
#[derive(Clone, Debug, PartialEq)]
pub struct Health {
    container: ContainerId,
    since: Instant,
    part: f64,
    startup: Option<ProbeState>,
    liveness: Option<ProbeState>,
    readiness: Option<ProbeState>,
}

impl Health {
    /// The state for a container that has just started; `None`: it has no probes.
    pub fn new(container: &Container, id: &ContainerId, now: Instant) -> Option<Self> {
        let part = part(id);
        let probe = |kind: Kind| {
            let settings = Settings::of(kind.of(container)?);
            Some(ProbeState::new(settings, kind, now + settings.delay, part))
        };
        let [startup, liveness, readiness] = Kind::ALL.map(probe);
        (startup.is_some() || liveness.is_some() || readiness.is_some()).then(|| Self {
            container: id.clone(),
            since: now,
            part,
            startup,
            liveness,
            readiness,
        })
    }

    /// The container whose probes these are.
    pub fn container(&self) -> &ContainerId {
        &self.container
    }

    /// Whether the container has started; `true` without a startup probe.
    pub fn is_started(&self) -> bool {
        self.startup.as_ref().is_none_or(|startup| startup.verdict == Some(ProbeOutcome::Success))
    }

    /// Whether the container receives requests.
    pub fn is_ready(&self) -> bool {
        self.is_started()
            && self
                .readiness
                .as_ref()
                .is_none_or(|readiness| readiness.verdict == Some(ProbeOutcome::Success))
    }

    /// The probe for which the container must be restarted.
    pub fn failed(&self) -> Option<Kind> {
        let failed = |probe: &Option<ProbeState>| {
            probe.as_ref().is_some_and(|c| c.verdict == Some(ProbeOutcome::Failure))
        };
        match (failed(&self.liveness), failed(&self.startup)) {
            (true, _) => Some(Kind::Liveness),
            (_, true) => Some(Kind::Startup),
            _ => None,
        }
    }

    /// The pod is being deleted: from now on no probe restarts the container.
    pub fn end(&mut self) {
        if let Some(startup) = &mut self.startup {
            startup.settings.failures = u32::MAX;
        }
        self.liveness = None;
    }

    /// When the next probe is due.
    pub fn next(&self) -> Option<Instant> {
        self.active().into_iter().filter_map(|kind| self.probe(kind)?.next()).min()
    }

    /// The probes that must run now. Each result comes back through [`Health::record_result`].
    pub fn due(&mut self, now: Instant) -> Vec<DueProbe> {
        let mut due = Vec::new();
        for kind in self.active() {
            if let Some(counts) = self.probe_mut(kind).and_then(|probe| probe.start_if_due(now)) {
                due.push(DueProbe { kind, counts });
            }
        }
        due
    }

    /// Records a result. Returns whether the container's status changes.
    pub fn record_result(&mut self, due: DueProbe, outcome: ProbeOutcome, now: Instant) -> bool {
        let summary = |health: &Self| (health.is_started(), health.is_ready(), health.failed());
        let before = summary(self);
        if let Some(probe) = self.probe_mut(due.kind) {
            probe.record_result(outcome, due.counts, now);
        }
        if !before.0 && self.is_started() {
            self.mark_started(now);
        }
        before != summary(self)
    }

    /// The container has started: the liveness and readiness probes begin.
    fn mark_started(&mut self, now: Instant) {
        for kind in [Kind::Liveness, Kind::Readiness] {
            let (since, part) = (self.since, self.part);
            if let Some(probe) = self.probe_mut(kind) {
                let begin = (since + probe.settings.delay).max(now);
                *probe = ProbeState::new(probe.settings, kind, begin, part);
            }
        }
    }

    /// The probes that run at present. After a probe has failed the container, no more of them run.
    fn active(&self) -> Vec<Kind> {
        let failed = self.failed();
        let kinds: &[Kind] =
            if self.is_started() { &[Kind::Liveness, Kind::Readiness] } else { &[Kind::Startup] };
        kinds.iter().copied().filter(|kind| failed != Some(*kind)).collect()
    }

    fn probe(&self, kind: Kind) -> Option<&ProbeState> {
        match kind {
            Kind::Startup => self.startup.as_ref(),
            Kind::Liveness => self.liveness.as_ref(),
            Kind::Readiness => self.readiness.as_ref(),
        }
    }

    fn probe_mut(&mut self, kind: Kind) -> Option<&mut ProbeState> {
        match kind {
            Kind::Startup => self.startup.as_mut(),
            Kind::Liveness => self.liveness.as_mut(),
            Kind::Readiness => self.readiness.as_mut(),
        }
    }
}

/// Begins the probes of containers that have started, ends those of containers that have stopped,
/// and returns when the pod's next probe is due.
pub fn update(pod: &Pod, state: &mut PodState, now: Instant) -> Option<Instant> {
    let ends = state.is_ending() || state.halting.is_some() || spec::is_deleted(pod);
    let mut next: Option<Instant> = None;
    for (_, container) in spec::containers(pod).filter(|(role, _)| *role != Role::Init) {
        let Some(history) = state.containers.get_mut(&container.name) else { continue };
        let Some(running) = history.records.last().filter(|record| record.is_running()) else {
            history.health = None;
            continue;
        };
        if history.health.as_ref().is_none_or(|health| *health.container() != running.id) {
            history.health = Health::new(container, &running.id, now).map(Box::new);
        }
        let Some(health) = &mut history.health else { continue };
        if ends {
            health.end();
        }
        next = next.into_iter().chain(health.next()).min();
    }
    next
}

/// The part of a period before a container's first regular probe: at least a tenth, so that the
/// container has time to start.
fn part(id: &ContainerId) -> f64 {
    let sum = id.0.bytes().fold(7_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
    0.1 + 0.9 * f64::from(sum % 1_000) / 1_000.0
}

#[cfg(test)]
#[path = "health_tests.rs"]
mod tests;
