//! Stories with one outcome that users rely on.

use serde_json::{Value, json};

use super::application::{Defect, Edition};
use super::node::Data;
use super::{Incident, Setup, Simulation};
use crate::model::state::{Stage, Status, Step};

const SERVER: Setup = Setup { is_site: false, copies_claims: Some(false) };
const SITE: Setup = Setup { is_site: true, copies_claims: Some(false) };

/// A Release that runs this version.
pub(super) fn running(setup: Setup, edition: &Edition) -> Simulation {
    let mut simulation = Simulation::new(setup);
    assert_eq!(simulation.install(edition).phase.as_ref(), "Ready");
    simulation
}

pub(super) fn hooked(number: u64) -> Edition {
    Edition { has_hooks: true, ..Edition::new(number) }
}

pub(super) fn outcome(status: &Status) -> (&str, &str) {
    (status.phase.as_ref(), status.current.as_ref().map_or("", |current| &current.bundle.version))
}

impl Simulation {
    pub(super) fn starts(&self, work: &str) -> usize {
        self.node.data.starts(work)
    }

    fn job(&mut self) -> &mut Value {
        self.database.objects.get_mut("migrate").unwrap()
    }

    fn reach(&mut self, step: Step) {
        assert!(
            self.run_until(100, &|_, status| status.next.as_ref().is_some_and(|next| next.step() == step))
        );
    }

    /// Leaves what version 0.6 would have stored.
    fn forget_runs(&mut self) {
        self.database.status.runs = None;
        self.database.status.copies.iter_mut().for_each(|copy| copy.serial = 0);
        for object in self.database.objects.values_mut() {
            object["metadata"].as_object_mut().unwrap().remove("annotations");
        }
        self.befall(Incident::NewLeader);
    }

    pub(super) fn befall(&mut self, incident: Incident) {
        drop(self.suffer(incident));
    }
}

#[test]
fn a_job_that_has_succeeded_does_not_run_again_whatever_becomes_of_its_object() {
    for has_ttl in [false, true] {
        let first = Edition { has_ttl, ..Edition::new(1) };
        let mut simulation = running(SERVER, &first);
        assert_eq!(simulation.database.objects.contains_key("migrate"), !has_ttl);
        simulation.database.delete("migrate");
        assert_eq!(simulation.settle().phase.as_ref(), "Ready");
        assert_eq!(simulation.install(&first).phase.as_ref(), "Ready");
        assert_eq!(outcome(&simulation.install(&Edition { number: 2, ..first })), ("Ready", "2.0.0"));
        assert_eq!(simulation.starts("migrate to 1"), 1);
    }
}

#[test]
fn a_rollback_runs_no_job_and_neither_does_applying_its_version_again() {
    let mut simulation = running(SERVER, &Edition::new(1));
    let status = simulation.install(&Edition::new(2).with(Defect::Web));
    assert_eq!(outcome(&status), ("RolledBack", "1.0.0"));
    assert_eq!(outcome(&simulation.install(&Edition::new(1))), ("Ready", "1.0.0"));
    assert_eq!(outcome(&simulation.install(&Edition { number: 3, ..Edition::new(2) })), ("Ready", "3.0.0"));
    assert_eq!(["migrate to 1", "migrate to 2"].map(|work| simulation.starts(work)), [1, 1]);
}

#[test]
fn a_migration_runs_again_after_a_rollback_has_put_back_the_data() {
    let mut simulation = running(Setup { copies_claims: Some(true), ..SERVER }, &Edition::new(1));
    simulation.install(&Edition::new(2).with(Defect::LateWeb));
    assert_eq!(simulation.node.data.schema, 1);
    assert_eq!(outcome(&simulation.install(&Edition { number: 3, ..Edition::new(2) })), ("Ready", "3.0.0"));
    assert_eq!(simulation.node.data.schema, 2);
}

#[test]
fn a_failed_job_is_no_success_when_it_is_gone_and_the_next_update_runs_it() {
    for has_ttl in [false, true] {
        let broken = Edition { has_ttl, ..Edition::new(1).with(Defect::Migration) };
        let mut simulation = Simulation::new(SERVER);
        assert_eq!(simulation.install(&broken).phase.as_ref(), "Failed");
        simulation.database.delete("migrate");
        assert_eq!(simulation.settle().phase.as_ref(), "Failed");
        assert_eq!(simulation.starts("migrate to 1"), 1);
        assert_ne!(simulation.install(&Edition { number: 2, ..broken }).phase.as_ref(), "Ready");
        assert_eq!(simulation.starts("migrate to 1"), 2);
    }
}

#[test]
fn a_failed_job_runs_when_its_bundle_is_applied_again_and_counts_when_a_user_makes_it_succeed() {
    let broken = Edition::new(1).with(Defect::Migration);
    let mut simulation = Simulation::new(SERVER);
    simulation.install(&broken);
    assert_eq!(simulation.install(&broken).phase.as_ref(), "Failed");
    assert_eq!(simulation.starts("migrate to 1"), 2);

    simulation.database.delete("migrate");
    simulation.apply(&Edition::new(1).render().objects[3]);
    assert!(simulation.run_until(100, &|_, status| status.phase.as_ref() == "Ready"));
}

#[test]
fn a_job_runs_again_after_a_version_without_it() {
    let mut simulation = running(SERVER, &Edition::new(1));
    simulation.install(&Edition::new(2));
    // The user has deleted the claim.
    simulation.node.data = Data::default();
    assert_eq!(outcome(&simulation.install(&Edition { number: 3, ..Edition::new(1) })), ("Ready", "3.0.0"));
    assert_eq!(simulation.starts("migrate to 1"), 1);
}

#[test]
fn a_job_whose_success_the_server_has_missed_is_not_repeated() {
    let mut simulation = running(SITE, &Edition::new(1));
    simulation.offer(&Edition::new(2));
    assert!(simulation.run_until(100, &|simulation, _| simulation.starts("migrate to 2") == 1));
    simulation.befall(Incident::Outage(10));
    simulation.database.delete("migrate");
    assert_eq!(outcome(&simulation.settle()), ("RolledBack", "1.0.0"));
    assert_eq!(outcome(&simulation.install(&Edition { number: 3, ..Edition::new(2) })), ("Ready", "3.0.0"));
    assert_eq!(simulation.starts("migrate to 2"), 1);
}

#[test]
fn a_job_that_is_deleted_before_its_end_has_an_unknown_outcome() {
    let mut simulation = running(SERVER, &Edition::new(1));
    simulation.offer(&Edition::new(2));
    simulation.reach(Step::Verifying);
    simulation.database.delete("migrate");
    let status = simulation.settle();
    assert_eq!(outcome(&status), ("RolledBack", "1.0.0"));
    assert!(status.message.contains("its outcome is unknown"), "{}", status.message);
}

#[test]
fn a_first_release_that_is_late_gets_ready_by_its_one_run() {
    let slow = Edition::new(1).with(Defect::SlowMigration);
    for is_applied_again in [false, true] {
        let mut simulation = Simulation::new(SERVER);
        simulation.offer(&slow);
        assert!(simulation.run_until(40, &|_, status| status.phase.as_ref() == "Failed"));
        if is_applied_again {
            simulation.offer(&slow);
        }
        assert!(simulation.run_until(100, &|_, status| status.phase.as_ref() == "Ready"));
        assert_eq!(simulation.starts("migrate to 1"), 1);
    }
}

#[test]
fn an_update_waits_for_the_finalizer_of_the_earlier_job_and_its_rollback_does_not() {
    for is_suspended in [false, true] {
        let mut simulation = running(SERVER, &Edition { is_suspended, ..Edition::new(1) });
        simulation.job()["metadata"]["finalizers"] = json!(["example.com/hold"]);
        let status = simulation.install(&Edition::new(2));
        assert_eq!(outcome(&status), ("RolledBack", "1.0.0"));
        assert!(status.message.contains("is being deleted, but still exists"), "{}", status.message);

        simulation.offer(&Edition::new(3));
        simulation.reach(Step::Applying);
        simulation.run_for(10);
        simulation.database.objects.remove("migrate");
        assert_eq!(outcome(&simulation.settle()), ("Ready", "3.0.0"));
        assert_eq!(["migrate to 2", "migrate to 3"].map(|work| simulation.starts(work)), [0, 1]);
    }
}

#[test]
fn a_suspended_job_returns_with_its_version_and_its_failure_outlasts_its_time_to_live() {
    let first = Edition { is_suspended: true, has_ttl: true, ..Edition::new(1).with(Defect::Migration) };
    let mut simulation = running(SERVER, &first);
    simulation.install(&Edition::new(2).with(Defect::Web));
    assert_eq!(simulation.job()["spec"], first.render().objects[3]["spec"]);

    simulation.job()["spec"]["suspend"] = json!(false);
    simulation.run_for(10);
    let status = simulation.settle();
    assert!(!simulation.database.objects.contains_key("migrate"));
    assert!(status.unready.unwrap().contains("migrate"));
    assert_eq!(simulation.starts("migrate to 1"), 1);
}

#[test]
fn a_version_is_not_blamed_for_a_workload_that_it_leaves_as_it_is() {
    for (setup, step) in [(SERVER, Step::Applying), (SERVER, Step::Pruning), (SITE, Step::Pruning)] {
        let mut simulation = running(setup, &Edition::new(1));
        simulation.offer(&Edition::new(2));
        simulation.reach(step);
        if setup.is_site {
            simulation.befall(Incident::Outage(90));
        } else {
            simulation.node.peer_outage_end = simulation.second() + 90;
        }
        simulation.run_for(100);
        assert_eq!(outcome(&simulation.settle()), ("Ready", "2.0.0"));
    }
}

#[test]
fn a_failure_keeps_the_logs_of_its_cause_until_an_update_succeeds() {
    let mut simulation = running(SERVER, &hooked(1));
    for (number, defect, cause) in
        [(2, Defect::PreHook, "prepare"), (3, Defect::Migration, "migrate"), (4, Defect::LateWeb, "web")]
    {
        let logs = simulation.install(&hooked(number).with(defect)).failure_logs.unwrap();
        assert_eq!(Vec::from_iter(logs.containers.iter().map(|log| log.name.as_str())), [cause]);
    }
    assert_eq!(simulation.install(&hooked(5)).failure_logs, None);
}

#[test]
fn a_backup_from_any_stage_of_an_update_repeats_no_run() {
    for setup in [SERVER, SITE] {
        let mut simulation = running(setup, &hooked(1));
        simulation.offer(&hooked(2));
        while simulation.status().current.unwrap().bundle != hooked(2).bundle() {
            simulation.befall(Incident::Backup);
            simulation.run_for(1);
        }
        simulation.settle();
        for _ in 0..simulation.backups.len() {
            simulation.befall(Incident::Restore(0));
            simulation.backups.pop();
            assert_eq!(outcome(&simulation.settle()), ("Ready", "2.0.0"));
        }
        assert_eq!(["prepare 2", "migrate to 2", "announce 2"].map(|work| simulation.starts(work)), [1; 3]);
    }
}

#[test]
fn a_backup_from_before_a_rollback_does_not_bring_back_the_version_whose_data_is_gone() {
    let is_applying =
        |status: &Status| status.next.as_ref().is_some_and(|next| next.stage == Stage::Applying);
    let moments: [&dyn Fn(&Status) -> bool; 2] = [&is_applying, &|status| status.probation.is_some()];
    for is_moment in moments {
        let mut simulation = running(Setup { copies_claims: Some(true), ..SERVER }, &Edition::new(1));
        simulation.offer(&Edition::new(2).with(Defect::LateWeb));
        assert!(simulation.run_until(100, &|_, status| is_moment(status)));
        simulation.befall(Incident::Backup);
        simulation.settle();
        simulation.newest = None;
        simulation.befall(Incident::Restore(0));
        let status = simulation.settle();
        assert_eq!(outcome(&status), ("RolledBack", "1.0.0"));
        assert!(status.message.contains("already put back the data"), "{}", status.message);
    }
}

#[test]
fn a_site_that_is_ahead_takes_a_newer_bundle_and_runs_only_what_is_new() {
    let mut simulation = running(SITE, &hooked(1));
    simulation.befall(Incident::Backup);
    simulation.install(&hooked(2));
    simulation.befall(Incident::Restore(0));
    simulation.newest = Some(hooked(1));
    simulation.run_for(60);
    assert_eq!(simulation.status().phase.as_ref(), "Ahead");
    assert_eq!(simulation.node.workload("web"), Some(&hooked(2).web()["spec"]));

    assert_eq!(outcome(&simulation.install(&Edition { number: 3, ..hooked(2) })), ("Ready", "3.0.0"));
    assert_eq!(["migrate to 2", "prepare 3", "announce 3"].map(|work| simulation.starts(work)), [1; 3]);
}

#[test]
fn a_status_without_a_record_of_runs_gets_one_and_repeats_no_job() {
    for has_ttl in [false, true] {
        let edition = |number| Edition { has_ttl, ..Edition::new(number) };
        let mut simulation = running(SERVER, &edition(1));
        simulation.forget_runs();
        assert_eq!(outcome(&simulation.install(&Edition { number: 2, ..edition(1) })), ("Ready", "2.0.0"));

        simulation.offer(&edition(3));
        simulation.reach(Step::Verifying);
        simulation.forget_runs();
        // Version 0.6 withholds the time to live during a trial.
        simulation.job()["spec"].as_object_mut().unwrap().remove("ttlSecondsAfterFinished");
        assert_eq!(outcome(&simulation.settle()), ("Ready", "3.0.0"));
        assert_eq!(["migrate to 1", "migrate to 3"].map(|work| simulation.starts(work)), [1, 1]);
    }
}

#[test]
fn a_rollback_that_follows_an_upgrade_of_sampan_restores_jobs_and_takes_back_work() {
    let suspended = Edition { is_suspended: true, ..Edition::new(1) };
    let mut simulation = running(Setup { copies_claims: Some(true), ..SERVER }, &suspended);
    simulation.forget_runs();
    assert_eq!(simulation.install(&Edition::new(2).with(Defect::Web)).unready, None);

    simulation.offer(&Edition::new(3).with(Defect::LateWeb));
    assert!(simulation.run_until(100, &|_, status| status.probation.is_some()));
    simulation.forget_runs();
    assert_eq!(outcome(&simulation.settle()), ("RolledBack", "1.0.0"));
    assert_eq!(outcome(&simulation.install(&Edition { number: 4, ..Edition::new(3) })), ("Ready", "4.0.0"));
}

#[test]
fn a_newer_bundle_that_comes_while_a_site_is_admitted_does_not_leave_it_refused() {
    let mut simulation = running(SITE, &Edition::new(1));
    simulation.befall(Incident::Backup);
    simulation.install(&Edition::new(2));
    simulation.befall(Incident::Restore(0));
    assert!(
        simulation.run_until(100, &|_, status| status.ahead.as_ref().is_some_and(|ahead| ahead.is_admitted))
    );
    assert_eq!(outcome(&simulation.install(&Edition::new(3))), ("Ready", "3.0.0"));
}

#[test]
fn a_site_whose_server_was_lost_during_an_update_runs_the_hooks_that_it_has_not_run() {
    for step in [Step::Applying, Step::Verifying] {
        let mut simulation = running(SITE, &hooked(1));
        simulation.befall(Incident::Backup);
        simulation.offer(&hooked(2));
        simulation.reach(step);
        assert!(
            simulation
                .run_until(10, &|simulation, _| simulation.node.stamp.as_ref().unwrap().version == "2.0.0")
        );
        simulation.befall(Incident::Restore(0));
        assert_eq!(outcome(&simulation.settle()), ("Ready", "2.0.0"));
        assert_eq!(["prepare 2", "migrate to 2", "announce 2"].map(|work| simulation.starts(work)), [1; 3]);
    }
}

#[test]
fn a_site_that_is_ahead_runs_a_job_again_whose_work_was_taken_back_after_the_backup() {
    let mut simulation = running(Setup { copies_claims: Some(true), ..SITE }, &Edition::new(1));
    simulation.offer(&Edition::new(2).with(Defect::LateWeb));
    assert!(simulation.run_until(100, &|_, status| status.probation.is_some()));
    simulation.befall(Incident::Backup);
    simulation.settle();
    simulation.offer(&Edition { number: 3, ..Edition::new(2) });
    assert!(
        simulation
            .run_until(100, &|simulation, _| simulation.node.stamp.as_ref().unwrap().version == "3.0.0")
    );
    simulation.befall(Incident::Restore(0));
    assert_eq!(outcome(&simulation.settle()), ("Ready", "3.0.0"));
    assert_eq!(simulation.starts("migrate to 2"), 1);
}
