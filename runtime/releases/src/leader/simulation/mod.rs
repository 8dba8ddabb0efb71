//! A Release in simulated time. The plan, the status, the guard's judge and both records of runs are the real ones; the
//! database, the Job controller and the node are small models. An incident can come before and after every action.
//!
//! | invariant | checked |
//! |---|---|
//! | No work is done twice on the same data. | by the node, at each start |
//! | `Ready` is true. | at each write of the status |
//! | The running version has its own data. | at rest |
//! | No reading leaves a claim that no other version has had. | by the node, at each rollback |
//! | A good version is installed, whatever the weather. | at the end of each such story |
//! | The Release comes to rest. | by [`Simulation::settle`] |

mod application;
mod cases;
mod data_cases;
mod database;
mod node;
mod pods;
mod seeded;
mod shell;

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use sampan_api::phases::ReleaseReason;
use sampan_runs::Runs;
use serde_json::{Value, json};
use tokio::time::Instant;

use self::application::Edition;
use self::database::Database;
use self::node::{Data, Node};
use self::seeded::Fate;
use super::plan::{Action, Concern, Fault, FaultKind, Memory, Plan, Seen, Situation, apply_all, plan};
use crate::model::spec::Spec;
use crate::model::state::{
    Assignment, Desired, PendingEvent, Permission, Revision, Stage, Status, Update, elapsed,
};

/// The time that an action takes.
const ACTION_TIME: Duration = Duration::from_millis(20);
/// For so many seconds a node counts as ready after its link has failed.
const NODE_GRACE: u64 = 10;
/// A Release must be at rest so many seconds after its last incident.
const SETTLING_TIME: u64 = 1500;

#[derive(Clone, Copy, Debug, Default)]
struct Setup {
    /// Whether the node is at a site, and not the server's own.
    is_site: bool,
    copies_claims: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Incident {
    /// Another leader takes over.
    NewLeader,
    /// The node restarts, and the leader too if it is on that machine.
    PowerCut,
    /// The node has no link for so many seconds.
    Outage(u64),
    /// The node with the claim is drained for so many seconds.
    Drain(u64),
    /// A user rolls back what can be rolled back.
    RollBack,
    /// The response to the last action is lost.
    LostResponse,
    Backup,
    /// The database is that of the backup with this position, counted from the latest.
    Restore(usize),
}

/// The leader has lost its place in the middle of a turn.
struct Cancelled;

struct Simulation {
    setup: Setup,
    spec: Spec,
    /// The versions that the vendor has published, by their digests.
    editions: BTreeMap<String, Edition>,
    newest: Option<Edition>,
    /// How often a site's Release has got its running bundle again.
    repairs: u64,
    database: Database,
    backups: Vec<Database>,
    node: Node,
    memory: Memory,
    fate: Option<Fate>,
    start: Instant,
    elapsed: Duration,
    /// The second at which the link returns, and the last at which the server has heard the node.
    outage_end: u64,
    last_heard: u64,
    /// The second at which a drained node is uncordoned.
    drain_end: u64,
    /// Whether a restore has made the database forget a switch, or a rollback has said that it leaves the claim. Only
    /// the newest version's success makes the data its own again.
    has_foreign_data: bool,
    /// Whether a restored status has not been compared with the node yet.
    is_restored: bool,
    /// What has happened, for the message of a failure.
    journal: Vec<String>,
}

impl Drop for Simulation {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}\n{}", self.journal.join("\n"), json!(self.database.status));
        }
    }
}

impl Simulation {
    fn new(setup: Setup) -> Self {
        let spec = json!({"readyTimeout": "20s", "minReady": "2s", "probation": "40s", "copyClaims": setup.copies_claims});
        Self {
            setup,
            spec: serde_json::from_value(spec).unwrap(),
            editions: BTreeMap::new(),
            newest: None,
            repairs: 0,
            database: Database::default(),
            backups: Vec::new(),
            node: Node::default(),
            memory: Memory::default(),
            fate: None,
            start: Instant::now(),
            elapsed: Duration::ZERO,
            outage_end: 0,
            last_heard: 0,
            drain_end: 0,
            has_foreign_data: false,
            is_restored: false,
            journal: vec![format!("{setup:?}")],
        }
    }

    fn second(&self) -> u64 {
        self.elapsed.as_secs()
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_second(1_800_000_000).unwrap() + self.elapsed
    }

    fn note(&mut self, what: String) {
        self.journal.push(format!("{:7.2} {what}", self.elapsed.as_secs_f64()));
    }

    fn status(&self) -> Status {
        self.database.status.clone()
    }

    fn is_connected(&self) -> bool {
        self.node.is_connected
    }

    fn is_node_ready(&self) -> bool {
        self.second() <= self.last_heard + NODE_GRACE
    }

    /// Publishes a version, or applies it again.
    fn offer(&mut self, edition: &Edition) {
        self.note(format!("offer {edition:?}"));
        self.editions.insert(edition.bundle().digest, edition.clone());
        self.newest = Some(edition.clone());
        if !self.setup.is_site {
            self.write(&|status, _| {
                status.offer(edition.bundle(), Permission::Any).unwrap();
                Vec::new()
            });
        }
    }

    /// Changes the status, which goes through its stored form.
    fn write(&mut self, change: &dyn Fn(&mut Status, Timestamp) -> Vec<PendingEvent>) -> Status {
        let before = self.status();
        let mut status = before.clone();
        let events = change(&mut status, self.now());
        status.summarize(self.now());
        if status == before {
            return status;
        }
        self.database.status = serde_json::from_value(json!(status)).unwrap();
        assert_eq!(self.database.status, status, "the status is stored whole");
        for event in events {
            self.has_foreign_data |= event.reason == ReleaseReason::ClaimNotRolledBack;
            self.note(format!("event {}: {}", event.reason, event.message));
        }
        let stage = |status: &Status| status.next.as_ref().map(|next| next.stage.clone());
        if stage(&before) != stage(&status) {
            self.note(format!("stage {:?}", stage(&status)));
        }
        self.check_readiness(&status);
        status
    }

    /// The phase `Ready` means that the data has the work of the version's Job, and that the node has its pods.
    fn check_readiness(&self, status: &Status) {
        // No leader can know what a node has done since it was last asked.
        if status.phase.as_ref() != "Ready"
            || !self.is_connected()
            || self.node.has_gone_back()
            || self.is_restored
        {
            return;
        }
        let edition = &self.editions[&status.current.as_ref().unwrap().bundle.digest];
        assert!(edition.is_suspended || self.node.data.has(&edition.migration()), "{:?}", self.node.data);
        assert_eq!(self.database.objects["web"]["spec"], edition.web()["spec"]);
    }

    /// Lets time pass. Returns whether something has changed that the leader watches.
    fn pass(&mut self, time: Duration) -> bool {
        let end = self.elapsed + time;
        while self.second() < end.as_secs() {
            self.elapsed = Duration::from_secs(self.second() + 1);
            if self.tick() {
                return true;
            }
        }
        self.elapsed = end;
        false
    }

    /// One second of the controllers and the node.
    fn tick(&mut self) -> bool {
        let before = (self.database.objects.clone(), self.database.ahead.clone());
        let was_ready = self.second() <= self.last_heard + NODE_GRACE + 1;
        let has_link = self.second() >= self.outage_end;
        if has_link && !self.is_connected() {
            self.database.hear_stamp(self.node.stamp.as_ref());
        }
        self.node.is_connected = has_link && self.database.ahead.is_none();
        if self.is_connected() {
            self.last_heard = self.second();
        }
        self.database.is_cordoned = self.second() < self.drain_end;
        self.database.control_jobs(&mut self.node.next_uid);
        let time = node::Time { second: self.second(), now: self.now(), instant: self.start + self.elapsed };
        for line in self.node.tick(&mut self.database, time) {
            self.note(line);
        }
        let has_node_changed = was_ready != self.is_node_ready();
        if has_node_changed {
            self.memory.forget_nodes();
        }
        has_node_changed || before.0 != self.database.objects || before.1 != self.database.ahead
    }

    /// Returns an error if the incident ends the leader.
    fn suffer(&mut self, incident: Incident) -> Result<(), Cancelled> {
        self.note(format!("{incident:?}"));
        self.node.is_in_doubt |=
            matches!(incident, Incident::Outage(_) | Incident::Restore(_) | Incident::Drain(_));
        match incident {
            Incident::LostResponse => return Ok(()),
            Incident::Drain(seconds) => {
                self.drain_end = self.second() + seconds;
                return Ok(());
            }
            Incident::RollBack => {
                // No status tells yet whether the objects that are just being applied have started.
                let is_applying = |next: Update| {
                    !matches!(next.stage, Stage::Trial(_))
                        || elapsed(next.since, self.now()) < Duration::from_secs(2)
                };
                self.node.is_in_doubt |= self.status().next.is_some_and(is_applying);
                self.write(&|status, _| {
                    status.rollback_request =
                        status.revocable().map(|(revision, _)| revision.bundle.digest.clone());
                    Vec::new()
                });
                return Ok(());
            }
            Incident::Backup => {
                self.backups.push(self.database.clone());
                return Ok(());
            }
            Incident::Outage(seconds) => {
                self.outage_end = self.second() + seconds;
                self.node.is_connected = false;
                return Ok(());
            }
            Incident::PowerCut => {
                self.node.restart();
                if self.setup.is_site {
                    return Ok(());
                }
            }
            Incident::NewLeader => {}
            Incident::Restore(age) => self.restore(age),
        }
        self.memory = Memory::default();
        Err(Cancelled)
    }

    /// Restores the database and not the claims. The source then delivers the newest bundle again.
    fn restore(&mut self, age: usize) {
        let Some(position) = self.backups.len().checked_sub(age + 1) else { return };
        let serial = |status: Status| status.runs.map(|runs| runs.serial);
        let forgotten = serial(self.status());
        self.backups.truncate(position + 1);
        self.database = self.backups[position].clone();
        self.has_foreign_data |= serial(self.status()) != forgotten;
        self.is_restored = true;
        self.node.is_connected = false;
        let newest = self.newest.as_ref().map(Edition::bundle).filter(|_| !self.setup.is_site);
        self.write(&|status, _| {
            status.suspend_probation(true);
            if let Some(bundle) = newest.clone() {
                // It is refused if it has failed before the backup.
                drop(status.offer(bundle, Permission::Newer));
            }
            Vec::new()
        });
    }

    /// The moment between two actions. Returns whether the response to the last one is lost.
    fn interlude(&mut self, has_acted: bool) -> Result<bool, Cancelled> {
        self.pass(ACTION_TIME);
        let Some(incident) = self.fate.as_mut().and_then(|fate| fate.strike(has_acted)) else {
            return Ok(false);
        };
        self.suffer(incident).map(|()| incident == Incident::LostResponse)
    }

    fn assignment(&self) -> Assignment {
        let wanted = self.newest.as_ref().map(Edition::revision);
        Assignment {
            is_selected: true,
            wanted,
            repairs: self.repairs,
            reported: self.database.ahead.clone(),
            ..Assignment::default()
        }
    }

    /// One round of a worker. Returns its pause.
    fn reconcile(&mut self) -> Result<Duration, Cancelled> {
        let assignment = self.setup.is_site.then(|| self.assignment());
        let mut status = self.write(&|status, now| {
            let Some(assignment) = &assignment else {
                let variables = Ok(String::new());
                let desired = Desired { generation: 1, suspended: false, variables, in_rollout: None };
                return status.plan(&desired, now);
            };
            status.site = Some("shop".to_owned());
            status.follow(assignment, "", 1, now)
        });
        let was_connected = self.is_connected();
        let mut pause = Duration::MAX;
        for concern in Concern::ALL {
            self.memory.follow(&status, self.start + self.elapsed);
            let conclusion = self.take_turn(concern, &status, assignment.as_ref())?;
            let written = self.write(&|status, now| apply_all(&conclusion.changes, status, now));
            self.memory = conclusion.memory;
            let has_written = written != status;
            status = written;
            self.interlude(has_written)?;
            pause =
                pause.min(if conclusion.fault.is_some() { Duration::from_secs(1) } else { conclusion.pause });
            if pause.is_zero() {
                return Ok(pause);
            }
        }
        self.is_restored &= !(was_connected && self.is_connected());
        Ok(pause)
    }

    fn take_turn(
        &mut self,
        concern: Concern,
        status: &Status,
        assignment: Option<&Assignment>,
    ) -> Result<Box<super::plan::Conclusion>, Cancelled> {
        let spec = self.spec.clone();
        let mut seen = Seen::default();
        for _ in 0..100 {
            let at = Situation {
                name: "shop",
                uid: "uid",
                created: "2027-01-01T00:00:00Z",
                spec: &spec,
                status,
                site: assignment.map(|assignment| ("default", assignment)),
                now: self.now(),
                instant: self.start + self.elapsed,
            };
            let action = match plan(concern, at, &self.memory, &seen) {
                Plan::Act(action) => *action,
                Plan::End(conclusion) => return Ok(conclusion),
            };
            match action {
                Action::Query(query) => {
                    self.query(query, &mut seen);
                    self.interlude(false)?;
                }
                Action::Effect(effect) => {
                    self.effect(&effect);
                    if self.interlude(true)? {
                        let fault = Fault { kind: FaultKind::Transient, message: "timeout".to_owned() };
                        seen.faults.insert(Action::Effect(effect), fault);
                    } else {
                        seen.done.push(effect);
                    }
                }
            }
        }
        panic!("the turn for {concern:?} does not end");
    }

    /// Runs for at most so many seconds. Returns whether the status has passed the test.
    fn run_until(&mut self, seconds: u64, is_reached: &dyn Fn(&Self, &Status) -> bool) -> bool {
        let end = self.elapsed + Duration::from_secs(seconds);
        while self.elapsed < end {
            let pause = self.reconcile().unwrap_or(Duration::from_secs(1));
            if is_reached(self, &self.database.status) {
                return true;
            }
            self.pass(pause.min(end.saturating_sub(self.elapsed)));
        }
        false
    }

    fn run_for(&mut self, seconds: u64) {
        self.run_until(seconds, &|_, _| false);
    }

    /// What only the Release's work changes. Its workloads may still break by themselves.
    fn work(&self) -> (Vec<Value>, Data, Option<Revision>, Option<Runs>) {
        let objects = self.database.objects.values().map(|object| object["metadata"].clone()).collect();
        let Status { current, runs, .. } = self.status();
        (objects, self.node.data.clone(), current, runs)
    }

    /// Runs until nothing is left to do, checks that it stays so, and returns the status.
    fn settle(&mut self) -> Status {
        let is_at_rest = |simulation: &Self, status: &Status| {
            let is_idle = status.next.is_none() || (status.is_overdue() && status.failure_logs.is_some());
            let has_leftovers = status.probation.is_some() || !status.copies.is_empty();
            let is_guarded = status.next.is_none() && simulation.node.has_guard();
            is_idle
                && !has_leftovers
                && !is_guarded
                && !simulation.database.is_cordoned
                && simulation.node.is_at_rest()
                && !simulation.is_restored
        };
        let end = self.second() + SETTLING_TIME;
        loop {
            let has_paused = self.run_until(end.saturating_sub(self.second()), &is_at_rest);
            assert!(has_paused, "the Release does not come to rest");
            // Jobs may still expire, and the next update may begin.
            if !self.run_until(10, &|simulation, status| !is_at_rest(simulation, status)) {
                break;
            }
        }
        let before = self.work();
        self.run_for(30);
        assert_eq!(self.work(), before, "the Release goes on working");

        let status = self.status();
        self.check_readiness(&status);
        if self.node.has_gone_back() {
            // Only the node knows the version before, which a restore has taken from the database.
            assert_eq!(status.phase.as_ref(), "Failed");
            return status;
        }
        let Some(current) = &status.current else { return status };
        let edition = &self.editions[&current.bundle.digest];
        assert_eq!(self.node.workload("web"), Some(&edition.web()["spec"]));
        let is_told =
            status.remarks.iter().flat_map(|it| &it.lines).any(|line| line.contains("keeps the data"));
        let is_newest = Some(edition) == self.newest.as_ref() && status.phase.as_ref() == "Ready";
        self.has_foreign_data = is_told || (self.has_foreign_data && !is_newest);
        // A first version may be replaced before its Job has run, and come back.
        let is_unmigrated = status.unready.is_some() && self.node.data.schema == 0;
        if self.setup.copies_claims != Some(false)
            && !is_unmigrated
            && !self.has_foreign_data
            && !status.has_failed(current)
            && !edition.is_suspended
        {
            assert_eq!(self.node.data.schema, edition.schema, "the running version has its own data");
        }
        status
    }

    /// Offers a version, and returns the status at rest.
    fn install(&mut self, edition: &Edition) -> Status {
        self.offer(edition);
        self.settle()
    }
}
