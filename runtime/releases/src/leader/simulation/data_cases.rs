//! Stories about data, interruptions and rollbacks by hand, most with the default settings.

use super::application::{Defect, Edition};
use super::cases::{hooked, outcome, running};
use super::{Incident, Setup, Simulation};

const SETUPS: [Setup; 2] =
    [Setup { is_site: false, copies_claims: None }, Setup { is_site: true, copies_claims: None }];

/// A Release whose version 2 has migrated the data, and is on probation.
fn on_probation(setup: Setup) -> Simulation {
    let mut simulation = running(setup, &Edition::new(1));
    simulation.offer(&Edition::new(2));
    assert!(simulation.run_until(100, &|_, status| status.probation.is_some()));
    simulation
}

impl Simulation {
    /// Lets an incident come while this work runs.
    fn interrupt(&mut self, work: &str, incident: Incident) {
        assert!(self.run_until(200, &|simulation, _| simulation.node.data.is_running(work)));
        self.befall(incident);
        self.run_for(2);
    }
}

#[test]
fn a_migration_goes_back_with_its_version_and_its_data_is_listed_until_it_is_removed() {
    for defect in [Defect::Web, Defect::Calls, Defect::LateWeb] {
        let mut simulation = running(Setup::default(), &Edition::new(1));
        let status = simulation.install(&Edition::new(2).with(defect));
        assert_eq!(outcome(&status), ("RolledBack", "1.0.0"));
        assert_eq!((simulation.node.data.schema, status.kept_data.len()), (1, 1));

        simulation.run_for(130);
        assert_eq!(simulation.status().kept_data.len(), 1);
        simulation.node.replaced.clear();
        assert!(simulation.run_until(130, &|_, status| status.kept_data.is_empty()));
    }
}

#[test]
fn a_version_that_has_not_started_or_brings_no_migration_takes_no_readings_with_it() {
    let without_job = |defect| Edition { number: 2, ..Edition::new(1).with(defect) };
    for (copies_claims, edition) in [
        (Some(true), without_job(Defect::NoWeb)),
        (Some(true), hooked(2).with(Defect::NoImage)),
        (None, Edition::new(2).with(Defect::NoImage)),
        (None, without_job(Defect::Web)),
    ] {
        for setup in SETUPS {
            let mut simulation = running(Setup { copies_claims, ..setup }, &Edition::new(1));
            assert_eq!(outcome(&simulation.install(&edition)), ("RolledBack", "1.0.0"));
            assert_eq!(simulation.node.replaced, [""; 0]);
        }
    }
}

#[test]
fn a_rollback_by_hand_and_a_downgrade_put_back_the_data_and_only_the_first_bars_the_version() {
    for setup in SETUPS {
        let mut simulation = on_probation(setup);
        simulation.befall(Incident::RollBack);
        assert_eq!(outcome(&simulation.settle()), ("RolledBack", "1.0.0"));
        assert_eq!(simulation.node.data.schema, 1);

        let mut simulation = on_probation(setup);
        let status = simulation.install(&Edition::new(1));
        assert_eq!((outcome(&status), status.failed.len()), (("Ready", "1.0.0"), 0));
        assert_eq!((simulation.node.data.schema, simulation.starts("migrate to 1")), (1, 1));
    }
}

#[test]
fn a_migration_that_a_restored_server_has_copied_with_the_data_is_not_repeated_after_a_rollback() {
    let mut simulation = running(Setup::default(), &Edition::new(1));
    simulation.befall(Incident::Backup);
    simulation.offer(&Edition::new(2).with(Defect::Web));
    assert!(simulation.run_until(100, &|simulation, _| simulation.node.data.has("migrate to 2")));
    simulation.befall(Incident::Restore(0));
    assert_eq!(outcome(&simulation.settle()), ("RolledBack", "1.0.0"));
    assert_eq!(outcome(&simulation.install(&Edition { number: 3, ..Edition::new(2) })), ("Ready", "3.0.0"));
    assert_eq!(simulation.starts("migrate to 2"), 1);
}

#[test]
fn a_drain_during_the_probation_takes_neither_the_version_nor_its_data() {
    let mut simulation = on_probation(Setup::default());
    simulation.befall(Incident::Drain(90));
    simulation.run_for(100);
    assert_eq!(outcome(&simulation.settle()), ("Ready", "2.0.0"));
    assert_eq!(simulation.node.replaced, [""; 0]);
}

#[test]
fn an_interrupted_run_is_repeated_only_on_data_that_it_has_not_had() {
    for work in ["prepare 2", "migrate to 2", "announce 2"] {
        for (copies_claims, expected) in [(None, ("Ready", "2.0.0")), (Some(false), ("RolledBack", "1.0.0"))]
        {
            let mut simulation = running(Setup { copies_claims, ..Setup::default() }, &hooked(1));
            simulation.offer(&hooked(2));
            simulation.interrupt(work, Incident::PowerCut);
            assert_eq!(outcome(&simulation.settle()), expected);
            assert!(simulation.starts(work) <= 1);
        }
    }
}

#[test]
fn a_first_installation_outlasts_three_power_cuts_and_fails_at_the_fourth() {
    for work in ["prepare 1", "migrate to 1"] {
        for (cuts, expected) in [(3, "Ready"), (4, "Failed")] {
            let mut simulation = Simulation::new(Setup::default());
            simulation.offer(&hooked(1));
            for _ in 0..cuts {
                simulation.interrupt(work, Incident::PowerCut);
            }
            assert_eq!(simulation.settle().phase.as_ref(), expected);
        }
    }
}

#[test]
fn a_site_applies_its_running_bundle_again_when_it_is_told_to() {
    let mut simulation = running(Setup { is_site: true, ..Setup::default() }, &Edition::new(1));
    simulation.database.delete("web");
    simulation.repairs += 1;
    let status = simulation.settle();
    assert_eq!((outcome(&status), status.site_summary().repairs), (("Ready", "1.0.0"), 1));
    assert_eq!(simulation.starts("migrate to 1"), 1);
}
