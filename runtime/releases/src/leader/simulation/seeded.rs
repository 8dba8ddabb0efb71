//! Stories that a seed makes up: good and broken versions, with incidents between the actions of their updates.
//!
//! `SIM_FROM` and `SIM_SEEDS` select the first seed and the number of seeds of each test.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::application::{Defect, Edition};
use super::{Incident, Setup, Simulation};

const SEEDS: u64 = 15;

/// Decides when which incident comes.
pub(super) struct Fate {
    random: StdRng,
    is_site: bool,
    /// Whether only that happens for which no version may be barred.
    is_weather: bool,
    /// How many incidents may still come.
    budget: u32,
}

impl Fate {
    /// The incident at this moment, if any. Most come right after something has changed.
    pub(super) fn strike(&mut self, has_acted: bool) -> Option<Incident> {
        if !self.random.random_ratio(1, if has_acted { 6 } else { 60 }) {
            return None;
        }
        let length = [3, 15, 90][self.random.random_range(0..3)];
        let incident = match self.random.random_range(if self.is_weather { 3..9 } else { 0..12 }) {
            0..=2 => return Some(Incident::Backup),
            3 => Incident::LostResponse,
            4 => Incident::NewLeader,
            5 | 6 if self.is_site => Incident::Outage(length),
            5..=7 => Incident::PowerCut,
            8 => Incident::Drain(length),
            9 => Incident::RollBack,
            _ => Incident::Restore(self.random.random_range(0..3)),
        };
        self.budget = self.budget.checked_sub(1)?;
        Some(incident)
    }
}

/// The version after another. A migration that fails is a new one, and so is its mend.
fn successor(random: &mut StdRng, last: &Edition) -> Edition {
    let defect = match random.random_range(0..13) {
        0 => Defect::Web,
        1 => Defect::Calls,
        6 => Defect::NoWeb,
        7 => Defect::NoImage,
        2 => Defect::LateWeb,
        3 => Defect::Migration,
        4 if last.has_hooks => Defect::PreHook,
        5 if last.has_hooks => Defect::PostHook,
        _ => Defect::None,
    };
    let breaks_job = |defect| matches!(defect, Defect::Migration | Defect::NoImage);
    let migrates = breaks_job(defect) || breaks_job(last.defect) || random.random_ratio(2, 3);
    Edition { number: last.number + 1, schema: last.schema + u64::from(migrates), defect, ..last.clone() }
}

fn play(setup: Setup, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut simulation = Simulation::new(setup);
    simulation.note(format!("seed {seed}"));
    let mut edition = Edition { has_hooks: random.random(), has_ttl: random.random(), ..Edition::new(1) };
    for _ in 0..4 {
        let budget = random.random_range(0..4);
        let own = StdRng::seed_from_u64(random.random());
        simulation.fate = Some(Fate { random: own, is_site: setup.is_site, is_weather: false, budget });
        simulation.offer(&edition);
        simulation.run_for(random.random_range(5..70));
        // Otherwise the next version comes in the middle of this update.
        if random.random_ratio(2, 3) {
            simulation.fate = None;
            simulation.settle();
        }
        edition = successor(&mut random, &edition);
    }

    // Whatever has happened, a good version gets ready.
    simulation.fate = None;
    simulation.settle();
    let status =
        simulation.install(&Edition { schema: edition.schema + 1, defect: Defect::None, ..edition.clone() });
    assert_eq!(status.phase.as_ref(), "Ready", "{}", status.message);
    assert_eq!(status.current.unwrap().bundle, edition.bundle());
}

/// Good versions, each with up to three power cuts, outages and drains, and none offered twice.
fn play_weather(setup: Setup, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut simulation = Simulation::new(setup);
    simulation.note(format!("seed {seed}"));
    let has_hooks = random.random();
    for number in 1..3 {
        let own = StdRng::seed_from_u64(random.random());
        simulation.fate = Some(Fate { random: own, is_site: setup.is_site, is_weather: true, budget: 3 });
        let edition = Edition { has_hooks, ..Edition::new(number) };
        simulation.offer(&edition);
        simulation.run_for(70);
        simulation.fate = None;
        // A version whose claims could not be copied is checked again after ten minutes.
        simulation.run_until(1500, &|_, status| status.rejected.is_empty());
        let status = simulation.settle();
        assert_eq!(status.phase.as_ref(), "Ready", "{}", status.message);
        assert_eq!(status.current.unwrap().bundle, edition.bundle());
    }
}

fn play_all(setup: Setup, play: fn(Setup, u64)) {
    let number = |name: &str| std::env::var(name).ok().map(|number| number.parse().unwrap());
    let first: u64 = number("SIM_FROM").unwrap_or(0);
    for seed in first..first + number("SIM_SEEDS").unwrap_or(SEEDS) {
        play(setup, seed);
    }
}

#[test]
fn a_server_keeps_the_invariants() {
    play_all(Setup::default(), play);
}

#[test]
fn a_server_that_copies_all_claims_or_none_keeps_the_invariants() {
    play_all(Setup::default(), |setup, seed| {
        play(Setup { copies_claims: Some(seed % 2 == 0), ..setup }, seed)
    });
}

#[test]
fn a_site_keeps_the_invariants() {
    play_all(Setup { is_site: true, ..Setup::default() }, play);
}

#[test]
fn a_site_that_copies_all_claims_or_none_keeps_the_invariants() {
    play_all(Setup::default(), |_, seed| {
        play(Setup { is_site: true, copies_claims: Some(seed % 2 == 0) }, seed)
    });
}

#[test]
fn a_good_version_is_installed_whatever_the_weather() {
    play_all(Setup::default(), |setup, seed| play_weather(Setup { is_site: seed % 2 == 0, ..setup }, seed));
}
