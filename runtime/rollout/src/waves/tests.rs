//! Rollouts over members that do what a test says. The state is written and read again before each decision.

use serde_json::{Value, json};

use super::*;

struct Unit {
    labels: BTreeMap<String, String>,
    progress: Progress,
    is_online: bool,
    is_window_open: bool,
}

/// The members are named by letters, from `a`.
struct Fleet {
    policy: Policy,
    units: BTreeMap<String, Unit>,
    waves: Waves,
    now: Timestamp,
}

impl Fleet {
    fn new(size: usize, policy: &Value) -> Self {
        let unit = || Unit {
            labels: BTreeMap::new(),
            progress: Progress::Pending,
            is_online: true,
            is_window_open: true,
        };
        Self {
            policy: sampan_client::from_json(policy).unwrap(),
            units: ('a'..).take(size).map(|name| (name.to_string(), unit())).collect(),
            waves: Waves::default(),
            now: Timestamp::UNIX_EPOCH,
        }
    }

    fn with_waves(size: usize, sequence: Value, threshold: &str) -> Self {
        Self::new(size, &json!({"deviceSelection": {"sequence": sequence}, "successThreshold": threshold}))
    }

    fn change(&mut self, names: &str, change: impl Fn(&mut Unit)) {
        for name in names.chars() {
            change(self.units.get_mut(&name.to_string()).unwrap());
        }
    }

    fn label(&mut self, names: &str, key: &str, value: &str) {
        self.change(names, |unit| drop(unit.labels.insert(key.into(), value.into())));
    }

    fn set(&mut self, names: &str, progress: Progress) {
        self.change(names, |unit| unit.progress = progress.clone());
    }

    fn plug(&mut self, names: &str, is_online: bool) {
        self.change(names, |unit| unit.is_online = is_online);
    }

    fn verdict(&mut self) -> Verdict {
        self.waves = serde_json::from_value(json!(self.waves)).unwrap();
        let members = Vec::from_iter(self.units.iter().map(|(name, unit)| Member {
            name,
            labels: &unit.labels,
            progress: unit.progress.clone(),
            is_online: unit.is_online,
            is_window_open: unit.is_window_open,
        }));
        let verdict = self.waves.advance(&self.policy, &members, self.now);
        let mut again = self.waves.clone();
        // A decision that is repeated changes nothing.
        assert_eq!(again.advance(&self.policy, &members, self.now), verdict);
        assert_eq!(again, self.waves);
        verdict
    }

    /// Decides; returns the members that begin now.
    fn begin(&mut self) -> String {
        self.verdict();
        let begins = |(name, unit): &(&String, &Unit)| {
            unit.is_online && unit.progress == Progress::Pending && self.waves.admits(name)
        };
        let begun: String = self.units.iter().filter(begins).map(|(name, _)| name.as_str()).collect();
        self.set(&begun, Progress::Working);
        begun
    }

    /// Lets all succeed but the `broken` ones; returns the groups that began together.
    fn finish(&mut self, broken: &str) -> Vec<String> {
        let mut groups = Vec::new();
        loop {
            let begun = self.begin();
            if begun.is_empty() {
                return groups;
            }
            for name in begun.chars() {
                let outcome = if broken.contains(name) {
                    Progress::Failed("it broke".into())
                } else {
                    Progress::Succeeded
                };
                self.set(&name.to_string(), outcome);
            }
            groups.push(begun);
        }
    }
}

fn canary() -> Value {
    json!({"selector": {"matchLabels": {"stage": "canary"}}, "limit": 1})
}

#[test]
fn waves_take_members_by_label_number_and_cumulative_percentage() {
    let east = json!({"selector": {"matchLabels": {"region": "east"}}, "limit": "50%"});
    let mut fleet = Fleet::with_waves(
        10,
        json!([canary(), east, {"limit": 2}, {"limit": "40%"}, {"limit": "61%"}]),
        "100%",
    );
    fleet.label("ij", "stage", "canary");
    fleet.label("fghi", "region", "east");
    assert_eq!(fleet.finish(""), ["i", "f", "ab", "cde", "ghj"]);
    assert_eq!(fleet.verdict(), Verdict::Complete);
}

#[test]
fn a_failed_canary_stops_the_rollout_until_it_succeeds_or_is_excluded() {
    for (remedy, rest) in [(Progress::Succeeded, vec!["bcd"]), (Progress::Excluded, vec!["b", "cd"])] {
        let mut fleet = Fleet::with_waves(4, json!([{"limit": 1}]), "90%");
        assert_eq!(fleet.finish("a"), ["a"]);
        let stopped =
            Verdict::Stopped("wave 1 of 2: 1 of 1 failed, and 90% must succeed (a: it broke)".into());
        // Neither another attempt nor going offline makes the failure disappear.
        for (progress, is_online) in [(Progress::Working, true), (Progress::Pending, false)] {
            fleet.set("a", progress);
            fleet.plug("a", is_online);
            assert_eq!(fleet.verdict(), stopped);
            assert!(fleet.waves.admits("a") && !fleet.waves.admits("b"));
        }
        fleet.set("a", remedy);
        assert_eq!(fleet.finish(""), rest);
    }
}

#[test]
fn a_wave_stops_as_soon_as_its_threshold_is_out_of_reach_and_offline_members_do_not_count() {
    let mut fleet = Fleet::with_waves(8, json!([]), "75%");
    fleet.plug("efgh", false);
    assert_eq!(fleet.begin(), "abcd");
    fleet.set("a", Progress::Failed("it broke".into()));
    assert_eq!(fleet.verdict(), Verdict::Running("wave 1 of 1: 0 of 4 updated".into()));
    fleet.set("b", Progress::Failed("it broke".into()));
    assert!(matches!(fleet.verdict(), Verdict::Stopped(why) if why.contains("2 of 4 failed")));
    assert!(!fleet.waves.admits("c"));
}

#[test]
fn offline_members_block_nobody_and_do_not_count_when_they_catch_up() {
    let mut fleet = Fleet::with_waves(5, json!([{"limit": 1}]), "100%");
    fleet.plug("ac", false);
    assert_eq!(fleet.finish(""), ["b", "de"]);
    fleet.plug("ac", true);
    assert_eq!(fleet.finish("a"), ["ac"]);
    assert_eq!(fleet.verdict(), Verdict::Complete);
    // This is a rollback during a probation.
    fleet.set("b", Progress::Failed("it broke".into()));
    assert!(matches!(fleet.verdict(), Verdict::Stopped(_)));
}

#[test]
fn one_member_takes_the_place_of_canaries_that_are_offline() {
    let mut fleet = Fleet::with_waves(4, json!([canary()]), "90%");
    fleet.label("d", "stage", "canary");
    fleet.plug("d", false);
    assert_eq!(fleet.finish(""), ["a", "bc"]);
}

#[test]
fn an_outage_does_not_use_up_the_waves() {
    let mut fleet = Fleet::with_waves(6, json!([{"limit": 1}, {"limit": 2}]), "90%");
    fleet.plug("abcdef", false);
    assert_eq!(fleet.verdict(), Verdict::Running("wave 1 of 3: none that may be updated is online".into()));
    fleet.plug("a", true);
    assert_eq!(fleet.finish(""), ["a"]);
    assert_eq!(fleet.verdict(), Verdict::Running("wave 2 of 3: most are offline".into()));
    fleet.plug("bcdef", true);
    assert_eq!(fleet.finish(""), ["bc", "def"]);
}

#[test]
fn a_version_that_cuts_links_reaches_only_two_members() {
    let mut fleet = Fleet::with_waves(6, json!([{"limit": 1}]), "90%");
    for name in ["a", "b"] {
        assert_eq!(fleet.begin(), name);
        fleet.plug(name, false);
    }
    assert_eq!(fleet.begin(), "");
    assert_eq!(
        fleet.verdict(),
        Verdict::Running("wave 1 of 2: 2 have gone offline during their update".into())
    );
}

#[test]
fn without_a_policy_only_the_failure_of_all_stops_a_rollout() {
    for (broken, is_complete) in [("ab", true), ("abc", false)] {
        let mut fleet = Fleet { policy: Policy::all_at_once(), ..Fleet::new(3, &json!({})) };
        assert_eq!(fleet.finish(broken), ["abc"]);
        let stopped = Verdict::Stopped("wave 1 of 1: no update has succeeded (a: it broke)".into());
        assert_eq!(fleet.verdict(), if is_complete { Verdict::Complete } else { stopped });
    }
}

#[test]
fn a_budget_limits_each_group_and_gives_turns_only_in_open_windows() {
    for (budget, groups) in [
        (json!({"maxUnavailable": 2}), vec!["bc", "de", "f"]),
        (json!({"groupBy": ["region"], "maxUnavailable": 1}), vec!["bd", "ce", "f"]),
        (json!({"groupBy": ["region"], "minAvailable": 1}), vec!["bcde", "f"]),
    ] {
        let mut fleet = Fleet::new(6, &json!({"disruptionBudget": budget}));
        fleet.label("abc", "region", "east");
        fleet.change("a", |unit| unit.is_window_open = false);
        assert_eq!(fleet.finish(""), groups);
        assert!(matches!(fleet.verdict(), Verdict::Running(why) if why.ends_with("wait for their windows")));
    }
}

#[test]
fn an_update_that_does_not_end_fails_but_waiting_for_a_window_does_not() {
    let mut fleet = Fleet::new(1, &json!({"defaultUpdateTimeout": "1h"}));
    for (progress, is_stopped) in [(Progress::Pending, false), (Progress::Working, true)] {
        fleet.set("a", progress);
        fleet.verdict();
        fleet.now += jiff::SignedDuration::from_mins(61);
        assert_eq!(
            matches!(fleet.verdict(), Verdict::Stopped(why) if why.contains("within 3600s")),
            is_stopped
        );
    }
}

#[test]
fn without_a_policy_a_rollout_stops_when_its_last_success_goes_back() {
    for (progress, is_stopped) in [(Progress::Failed("it broke".into()), true), (Progress::Excluded, false)] {
        let mut fleet = Fleet { policy: Policy::all_at_once(), ..Fleet::new(2, &json!({})) };
        fleet.finish("a");
        assert_eq!(fleet.verdict(), Verdict::Complete);
        fleet.set("b", progress);
        assert_eq!(matches!(fleet.verdict(), Verdict::Stopped(_)), is_stopped);
    }
}
