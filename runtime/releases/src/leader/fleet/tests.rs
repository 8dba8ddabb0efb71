//! Whole rollouts over the real state machines of a Release and its sites. All statuses are written and read again between
//! any two steps.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::Value;

use super::*;
use crate::model::hashes;
use crate::model::spec::Spec;
use crate::model::state::{Bundle, Naming, Origin, Permission, Progress, Stage, Step};

/// Noon in UTC.
const NOW: Timestamp = Timestamp::constant(12 * 3600, 0);

/// The sites are named by letters, from `a`.
struct Cluster {
    spec: Spec,
    /// The key of the Release's variables.
    common: &'static str,
    status: Status,
    sites: BTreeMap<String, SiteState>,
    statuses: BTreeMap<String, Status>,
    /// The version that never gets ready. Neither does any at a site with the variable `BROKEN`.
    broken: &'static str,
    /// The sites whose downloads do not end.
    stalled: &'static str,
    now: Timestamp,
    /// The reasons of the events that the decisions have had.
    events: Vec<&'static str>,
}

fn stored(status: &mut Status) {
    status.summarize(NOW);
    *status = serde_json::from_value(json!(status)).unwrap();
}

impl Cluster {
    fn new(names: &str, spec: Value) -> Self {
        let (spec, status) = (sampan_client::from_json(&spec).unwrap(), Status::default());
        let mut cluster = Self {
            spec,
            common: "",
            status,
            sites: BTreeMap::new(),
            statuses: BTreeMap::new(),
            broken: "",
            stalled: "",
            now: NOW,
            events: Vec::new(),
        };
        names.chars().for_each(|name| cluster.plug(&name.to_string(), true));
        cluster
    }

    /// Sites that run version 1, with a canary and then two at a time.
    fn running(names: &str) -> Self {
        let policy = json!({"deviceSelection": {"sequence": [{"limit": 1}, {"limit": 2}]}});
        let selector = json!({"matchExpressions": [{"key": "closed", "operator": "DoesNotExist"}]});
        let mut cluster = Self::new(names, json!({"siteSelector": selector, "rolloutPolicy": policy}));
        cluster.release("1");
        cluster
    }

    fn site(&mut self, name: &str) -> &mut sampan_rollout::sites::Site {
        &mut self.sites.get_mut(name).unwrap().site
    }

    fn plug(&mut self, name: &str, is_ready: bool) {
        self.sites.entry(name.to_owned()).or_default().nodes =
            vec![SiteNode { is_ready, ..SiteNode::default() }];
    }

    fn offer(&mut self, version: &str) {
        let (version, digest) = (version.to_owned(), format!("digest of {version}"));
        let bundle = Bundle { version, record: digest.clone(), digest, origin: Origin::Url, refusal: None };
        self.status.offer(bundle, Permission::Newer).unwrap();
    }

    fn release(&mut self, version: &str) -> Vec<String> {
        self.offer(version);
        self.settle()
    }

    /// One decision, and one step at each site. Returns the sites that have switched.
    fn round(&mut self) -> String {
        let (suspended, variables) = (self.spec.suspend, Ok(self.common.to_owned()));
        self.status.plan(&Desired { generation: 1, suspended, variables, in_rollout: None }, NOW);
        for (name, state) in &mut self.sites {
            state.summary = self.statuses.get(name).map(Status::site_summary);
        }
        let selection = Selection::of(&self.spec).unwrap();
        let observed =
            Observed { release: "shop", spec: &self.spec, selection: &selection, sites: &self.sites };
        let events = decide(&mut self.status, &observed, self.now);
        self.events.extend(events.iter().map(|event| <&str>::from(event.reason)));
        stored(&mut self.status);
        let mut switched = String::new();
        for (name, state) in self.sites.iter().filter(|(_, state)| observed.can_work_on(state)) {
            let (assignment, status) = (
                assign(&self.status, &observed, name, state),
                self.statuses.entry(name.clone()).or_default(),
            );
            status.site = Some(name.clone());
            status.follow(&assignment, &hashes::key(&json!(assignment.variables)), 1, self.now);
            if let Some(next) = status.next.clone() {
                assert!(self.status.bundles().any(|kept| *kept == next.revision.bundle));
                let is_broken = next.revision.bundle.version == self.broken
                    || state.site.variables.contains_key("BROKEN");
                // The variable `INVALID` lists the versions that a site rejects.
                let invalid = state.site.variables.get("INVALID");
                let is_invalid = invalid.is_some_and(|all| all.contains(&next.revision.bundle.version));
                let window = self.spec.window.in_zone(assignment.time_zone.as_deref());
                let report = match next.step() {
                    Step::Preparing if next.stage == Stage::Cleaning => Report::Done,
                    Step::Preparing if self.stalled.contains(name.as_str()) => Report::Pending(String::new()),
                    Step::Preparing => Report::Prepared(Naming::Pinned, BTreeSet::new()),
                    Step::Checking if is_invalid => Report::Failed("it is invalid".into()),
                    Step::Waiting if window.next_opening(NOW) != Ok(None) => Report::Pending(String::new()),
                    Step::Waiting if status.awaits_wave => Report::Pending(String::new()),
                    Step::Waiting => Report::Cleared(Box::default()),
                    Step::Verifying if next.revision.bundle.version.ends_with("-away") => {
                        Report::AwaitingPeer("no meter".into())
                    }
                    Step::Verifying if is_broken => Report::Failed("it broke".into()),
                    _ => Report::Done,
                };
                switched.push_str(if next.step() == Step::Applying { name } else { "" });
                status.advance(&next, &report, self.now);
            }
            stored(status);
        }
        switched
    }

    /// Runs until nothing changes; returns the groups of sites that have switched together.
    fn settle(&mut self) -> Vec<String> {
        let groups = (0..50).map(|_| self.round()).filter(|group| !group.is_empty()).collect();
        let before = (self.status.clone(), self.statuses.clone());
        self.round();
        assert_eq!((&self.status, &self.statuses), (&before.0, &before.1));
        groups
    }

    fn run_until(&mut self, name: &str, step: Step) {
        assert!((0..50).any(|_| {
            self.round();
            self.statuses[name].next.as_ref().is_some_and(|next| next.step() == step)
        }));
    }

    fn cap(&mut self, name: &str) {
        self.sites.get_mut(name).unwrap().nodes[0].is_at_data_cap = true;
    }

    fn break_in_probation(&mut self, name: &str) {
        let sample = crate::model::health::Sample { fault: Some("it broke".into()), ..Default::default() };
        let limits = crate::model::state::ProbationLimits {
            period: Duration::from_secs(60),
            ready_timeout: Duration::ZERO,
        };
        let lap = crate::model::state::Stopwatch::new(Instant::now()).lap(&sample, limits, Instant::now());
        self.statuses.get_mut(name).unwrap().supervise(&sample, lap, limits, self.now);
    }

    /// The version of each site.
    fn versions(&self) -> String {
        let version = |name| Some(self.statuses.get(name)?.current.as_ref()?.bundle.version.as_str());
        self.sites.keys().map(|name| version(name).unwrap_or("-")).collect()
    }

    #[track_caller]
    fn says(&self, phase: &str, part: &str) {
        assert!(
            self.status.phase.as_ref() == phase && self.status.message.contains(part),
            "{:#?}",
            self.status
        );
    }
}

#[test]
fn a_rollout_ends_with_a_warning_if_a_site_stays_unready() {
    let mut cluster = Cluster::running("abc");
    assert_eq!(cluster.events.last(), Some(&"Ready"));
    cluster.statuses.get_mut("b").unwrap().follow_readiness(Some("the Job has failed".to_owned()));
    cluster.release("2");
    cluster.says("NotReady", "version 2 runs at");
    assert_eq!(cluster.events.last(), Some(&"NotReady"));
}

#[test]
fn no_wave_waits_for_a_site_at_its_data_cap() {
    let mut cluster = Cluster::running("abcde");
    cluster.cap("a");
    cluster.stalled = "a";
    assert_eq!(cluster.release("2"), ["b", "cd", "e"]);
    cluster.says("Ready", "1 offline");
    cluster.stalled = "";
    assert_eq!(cluster.settle(), ["a"]);
}

#[test]
fn offline_and_new_sites_get_the_newest_good_version_and_not_one_that_has_stopped() {
    let mut cluster = Cluster::running("abcde");
    cluster.plug("b", false);
    assert_eq!(cluster.release("2"), ["a", "cd", "e"]);
    cluster.says("Ready", "version 2 runs at 4 of 5 sites, 1 offline");
    cluster.broken = "3";
    assert_eq!(cluster.release("3"), ["a"]);
    cluster.says(
        "Stopped",
        "version 3 has stopped in wave 1 of 3: 1 of 1 failed, and 90% must succeed (a: it broke)",
    );
    assert!(matches!(cluster.status.progress("digest of 3"), Progress::Failed(_)));
    assert_eq!((cluster.versions().as_str(), cluster.statuses["a"].phase.as_ref()), ("21222", "RolledBack"));
    cluster.plug("b", true);
    cluster.plug("f", true);
    assert_eq!((cluster.settle(), cluster.versions()), (vec!["bf".into()], "222222".into()));
    assert_eq!(cluster.release("4"), ["a", "bc", "def"]);
    assert_eq!(cluster.status.progress("digest of 4"), Progress::Ready);
    let kept: BTreeSet<_> = cluster.status.bundles().map(|bundle| bundle.version.as_str()).collect();
    assert_eq!(kept, ["2", "4"].into());
}

#[test]
fn a_site_with_a_bad_setting_goes_back_alone_and_tries_again_when_that_is_corrected() {
    let mut cluster = Cluster::running("abcd");
    cluster.site("b").variables.insert("BROKEN".into(), String::new());
    assert_eq!(cluster.settle(), ["b"]);
    cluster.says("Ready", "4 of 4");
    assert_eq!((cluster.release("2"), cluster.versions()), (vec!["a".into(), "bc".into()], "2121".into()));
    cluster.says("Stopped", "wave 2 of 3");
    cluster.site("b").variables.clear();
    assert_eq!((cluster.settle(), cluster.versions()), (vec!["b".into(), "d".into()], "2222".into()));
}

#[test]
fn a_first_release_has_not_succeeded_when_a_change_of_the_variables_ends_its_trial() {
    let mut cluster = Cluster::new("a", json!({"siteSelector": {}}));
    cluster.offer("1");
    assert!((0..10).any(|_| {
        cluster.round();
        cluster.statuses["a"].next.as_ref().is_some_and(|next| next.step() == Step::Verifying)
    }));
    cluster.site("a").variables.insert("NEW".into(), String::new());
    cluster.round();
    cluster.round();
    cluster.says("RollingOut", "0 of 1 updated");
    assert_eq!(cluster.settle(), ["a"]);
    cluster.says("Ready", "1 of 1");
}

#[test]
fn a_first_release_is_tried_again_when_the_variables_are_changed_back() {
    for (broken, failures) in [("", 0), ("1", 1)] {
        let mut cluster = Cluster::new("a", json!({"siteSelector": {}}));
        cluster.offer("1");
        assert!((0..10).any(|_| {
            cluster.round();
            cluster.statuses["a"].next.as_ref().is_some_and(|next| next.step() == Step::Verifying)
        }));
        cluster.site("a").variables.insert("NEW".into(), String::new());
        cluster.round();
        cluster.site("a").variables.clear();
        cluster.broken = broken;
        assert_eq!(cluster.settle(), ["a"]);
        let summary = cluster.statuses["a"].site_summary();
        assert_eq!((summary.failures.len(), summary.running.is_some()), (failures, failures == 0));
    }
}

#[test]
fn sites_keep_a_withdrawn_version_unless_downgrades_are_allowed() {
    let mut cluster = Cluster::running("abc");
    cluster.site("b").variables.insert("BROKEN".into(), String::new());
    cluster.release("2");
    assert_eq!((cluster.release("1"), cluster.versions()), (vec![], "212".into()));
    cluster.spec.allow_downgrade = true;
    assert_eq!((cluster.settle(), cluster.versions()), (vec!["ac".into()], "111".into()));
}

#[test]
fn held_pinned_and_unselected_sites_stay_and_block_nobody() {
    let mut cluster = Cluster::running("abcde");
    cluster.site("a").is_held = true;
    cluster.site("a").variables.insert("NEW".into(), String::new());
    cluster.site("b").pins.insert("shop".into(), "1".into());
    cluster.site("c").labels.insert("closed".into(), String::new());
    cluster.site("d").pins.insert("other".into(), "1".into());
    assert_eq!(cluster.release("2"), ["d", "e"]);
    cluster.says("Ready", "2 of 4 sites, 2 held or pinned");
    cluster.release("3");
    cluster.site("a").is_held = false;
    cluster.site("d").pins.insert("shop".into(), "1".into());
    cluster.site("e").pins.insert("shop".into(), "9".into());
    assert_eq!((cluster.settle(), cluster.versions()), (vec!["ad".into()], "31113".into()));
    assert!(cluster.statuses["e"].message.ends_with("pinned to version 9, which the servers do not have"));
}

#[test]
fn a_change_of_the_releases_variables_goes_through_the_waves_unless_it_is_suspended() {
    let mut cluster = Cluster::running("abcd");
    (cluster.common, cluster.spec.suspend) = ("new", true);
    assert!(cluster.settle().is_empty());
    cluster.spec.suspend = false;
    assert_eq!(cluster.settle(), ["a", "bc", "d"]);
}

#[test]
fn a_stop_withdraws_the_update_from_sites_that_wait_for_their_window() {
    let mut cluster = Cluster::new("ab", json!({"siteSelector": {}, "rolloutPolicy": {}}));
    cluster.site("b").variables.insert("TZ".into(), "Asia/Tokyo".into());
    cluster.release("1");
    cluster.spec.window =
        sampan_client::from_json(&json!({"startTime": "20:00", "endTime": "23:00"})).unwrap();
    assert_eq!(cluster.release("2"), ["b"]);
    cluster.says("RollingOut", "1 of 2 updated, and the others wait for their windows");
    assert_eq!(cluster.statuses["a"].phase.as_ref(), "Waiting");
    cluster.broken = "3";
    assert_eq!(cluster.release("3"), ["b"]);
    // Version 2 has become good, so the site waits for that one.
    assert_eq!(cluster.statuses["a"].next.as_ref().unwrap().revision.bundle.version, "2");
    assert_eq!(cluster.versions(), "12");
}

#[test]
fn a_version_that_breaks_during_the_probation_is_not_good_any_more() {
    let mut cluster = Cluster::running("abc");
    cluster.plug("c", false);
    cluster.release("2");
    cluster.says("Ready", "version 2");
    cluster.break_in_probation("a");
    cluster.settle();
    cluster.says("Stopped", "it broke during its probation");
    cluster.plug("c", true);
    cluster.plug("d", true);
    cluster.settle();
    assert_eq!(cluster.versions(), "1211");
}

#[test]
fn a_rejection_ends_when_the_sites_variables_are_corrected() {
    for versions in [&[][..], &["2"][..]] {
        let mut cluster = Cluster::running("a");
        cluster.site("a").variables.insert("INVALID".into(), "12".into());
        cluster.settle();
        for version in versions {
            cluster.release(version);
        }
        assert_eq!((cluster.versions().as_str(), cluster.statuses["a"].phase.as_ref()), ("1", "Rejected"));
        cluster.site("a").variables.clear();
        cluster.settle();
        let expected = (versions.last().copied().unwrap_or("1"), "Ready");
        assert_eq!((cluster.versions().as_str(), cluster.statuses["a"].phase.as_ref()), expected);
    }
}

#[test]
fn a_rejection_ends_when_the_site_gets_another_version() {
    let mut cluster = Cluster::running("a");
    cluster.site("a").variables.insert("INVALID".into(), "2".into());
    cluster.settle();
    cluster.release("2");
    assert_eq!(cluster.statuses["a"].phase.as_ref(), "Rejected");
    cluster.release("3");
    assert_eq!((cluster.versions().as_str(), cluster.statuses["a"].phase.as_ref()), ("3", "Ready"));
}

#[test]
fn a_site_that_waits_for_its_first_wave_does_not_miss_a_bundle() {
    let policy = json!({"deviceSelection": {"sequence": [{"limit": 1}]}});
    let mut cluster = Cluster::new("ab", json!({"siteSelector": {}, "rolloutPolicy": policy}));
    cluster.offer("1");
    cluster.round();
    assert_eq!(cluster.statuses["b"].message, "nothing is installed yet; the site waits for its wave");
}

#[test]
fn sites_at_their_data_caps_follow_the_waves_if_they_need_no_downloads() {
    let mut cluster = Cluster::running("abcd");
    ["a", "b", "c", "d"].into_iter().for_each(|name| cluster.cap(name));
    assert_eq!(cluster.release("2"), ["a", "bc", "d"]);
}

#[test]
fn a_prepared_site_at_its_data_cap_keeps_its_turn_while_it_repeats_its_checks() {
    let mut cluster = Cluster::running("abc");
    cluster.offer("2");
    cluster.run_until("a", Step::Waiting);
    cluster.cap("a");
    let status = cluster.statuses.get_mut("a").unwrap();
    status.advance(&status.next.clone().unwrap(), &Report::Stale, NOW);
    assert_eq!(cluster.settle(), ["a", "bc"]);
}

#[test]
fn a_new_or_returning_site_that_refuses_the_version_in_the_waves_gets_the_good_one() {
    for (names, broken, invalid) in [("b", "3", ""), ("b", "", "3"), ("ab", "3", ""), ("ab", "", "3")] {
        let mut cluster = Cluster::running(names);
        cluster.plug("a", false);
        cluster.release("2");
        cluster.plug("a", true);
        cluster.site("a").variables.insert("INVALID".into(), invalid.into());
        cluster.broken = broken;
        cluster.release("3");
        cluster.says("Stopped", "version 3");
        assert_eq!(cluster.versions(), "22", "{names} {broken}");
    }
}

#[test]
fn a_new_site_completes_its_first_release_when_the_rollout_stops() {
    let mut cluster = Cluster::new("a", json!({"siteSelector": {}, "rolloutPolicy": {}}));
    cluster.release("1");
    cluster.site("a").variables.insert("BROKEN".into(), String::new());
    cluster.offer("2");
    cluster.round();
    cluster.plug("b", true);
    // After its failure, the site `a` tries its changed variables with version 1.
    assert_eq!(cluster.settle(), ["a", "b", "a"]);
    assert_eq!(cluster.versions(), "12");
    cluster.says("Stopped", "version 2");
}

/// Sites of which `a` and `c` run version 2, which `b` has stopped.
fn stopped_at_version_2() -> Cluster {
    let mut cluster = Cluster::running("abc");
    cluster.site("b").variables.insert("INVALID".into(), "2".into());
    cluster.stalled = "b";
    cluster.release("2");
    cluster.stalled = "";
    cluster.settle();
    assert_eq!((cluster.versions().as_str(), cluster.status.phase.as_ref()), ("212", "Stopped"));
    cluster
}

#[test]
fn a_site_leaves_an_abandoned_version_only_while_a_later_one_is_good() {
    for (breaks, expected) in [(false, "333"), (true, "232")] {
        let mut cluster = stopped_at_version_2();
        cluster.plug("c", false);
        cluster.release("3");
        if breaks {
            cluster.break_in_probation("a");
        }
        cluster.plug("c", true);
        cluster.settle();
        assert_eq!(cluster.versions(), expected);
    }
}

#[test]
fn a_site_that_waits_for_a_peer_keeps_its_update_until_it_is_pinned_or_gets_another() {
    let waiting = || {
        let mut cluster = Cluster::running("abc");

        assert_eq!(cluster.release("2.0.0-away"), ["a"]);
        cluster.now += jiff::SignedDuration::from_hours(48);
        assert!(cluster.settle().is_empty());
        assert!(cluster.statuses["a"].next.as_ref().unwrap().awaits_peer());
        assert_eq!(cluster.versions(), "111");
        cluster
    };
    let mut pinned = waiting();
    pinned.site("a").pins.insert("shop".into(), "1".into());
    pinned.settle();
    assert_eq!((&pinned.statuses["a"].next, pinned.statuses["a"].failed.len()), (&None, 0));

    let mut corrected = waiting();
    corrected.release("3");
    assert_eq!(corrected.versions(), "333");
}

#[test]
fn a_change_of_the_releases_variables_downgrades_no_site() {
    let mut cluster = stopped_at_version_2();
    cluster.release("1");
    for common in ["new", "newer"] {
        cluster.common = common;
        assert_eq!((cluster.settle(), cluster.versions()), (vec!["b".into()], "212".into()));
    }
    cluster.spec.allow_downgrade = true;
    assert_eq!((cluster.settle(), cluster.versions()), (vec!["ac".into()], "111".into()));
}

#[test]
fn after_a_stop_a_site_that_was_late_switches_only_if_its_variables_change() {
    let mut cluster = Cluster::running("ab");
    cluster.stalled = "a";
    cluster.release("2");
    cluster.now += Duration::from_secs(25 * 3600);
    cluster.settle();
    cluster.says("Stopped", "has not ended");
    cluster.stalled = "";
    assert!(cluster.settle().is_empty());
    cluster.site("a").variables.insert("NEW".into(), String::new());
    assert_eq!((cluster.settle(), cluster.versions()), (vec!["a".into(), "b".into()], "22".into()));
}

#[test]
fn a_site_checks_a_rejected_version_ever_more_rarely_and_keeps_its_images() {
    let (mut cluster, mut minutes) = (stopped_at_version_2(), BTreeSet::new());
    for _ in 0..8 {
        cluster.now += Duration::from_secs(600);
        cluster.settle();
        let status = &cluster.statuses["b"];
        assert!(status.bundles().any(|bundle| bundle.version == "2"));
        minutes.insert(status.rejected[0].time.duration_since(NOW).as_mins());
    }
    assert_eq!(minutes, [10, 30, 70].into());
}

#[test]
fn without_a_policy_a_late_site_completes_its_update() {
    let mut cluster = Cluster::new("a", json!({"siteSelector": {}}));
    cluster.release("1");
    cluster.stalled = "a";
    cluster.release("2");
    cluster.now += Duration::from_secs(25 * 3600);
    cluster.settle();
    cluster.stalled = "";
    assert_eq!(cluster.settle(), ["a"]);
    cluster.says("Ready", "version 2");
}

#[test]
fn a_site_that_rejects_the_good_version_too_keeps_the_images_of_both() {
    let mut cluster = Cluster::running("ab");
    cluster.plug("a", false);
    cluster.release("2");
    cluster.plug("a", true);
    cluster.site("a").variables.insert("INVALID".into(), "23".into());
    cluster.release("3");
    let kept: BTreeSet<_> = cluster.statuses["a"].bundles().map(|bundle| bundle.version.as_str()).collect();
    assert_eq!(kept, ["1", "2", "3"].into());
}

#[test]
fn a_site_at_its_data_cap_follows_its_own_variables_before_its_wave() {
    let mut cluster = Cluster::running("ab");
    cluster.cap("b");
    cluster.stalled = "a";
    cluster.release("2");
    cluster.site("b").variables.insert("NEW".into(), String::new());
    assert_eq!((cluster.settle(), cluster.versions()), (vec!["b".into()], "11".into()));
}

#[test]
fn a_rejection_at_the_data_cap_stops_the_rollout() {
    let mut cluster = Cluster::running("a");
    cluster.cap("a");
    cluster.stalled = "a";
    cluster.release("2");
    let status = cluster.statuses.get_mut("a").unwrap();
    status.advance(&status.next.clone().unwrap(), &Report::Failed("it is invalid".into()), NOW);
    cluster.settle();
    cluster.says("Stopped", "it is invalid");
}

#[test]
fn a_version_that_was_applied_twice_still_stops_being_good() {
    let mut cluster = Cluster::running("ab");
    cluster.release("2");
    let again = Bundle { origin: Origin::File, ..cluster.status.current.clone().unwrap().bundle };
    cluster.status.offer(again, Permission::Newer).unwrap();
    cluster.settle();
    cluster.break_in_probation("a");
    cluster.settle();
    assert_eq!(cluster.status.current.unwrap().bundle.version, "1");
}

#[test]
fn a_replaced_version_becomes_good_if_most_sites_run_it() {
    // The sites that hold up the waves of version 2, and what a new site gets when version 3 has failed.
    for (stalled, expected) in [("e", "2"), ("de", "2"), ("c", "2"), ("bc", "1"), ("a", "1")] {
        let mut cluster = Cluster::running("abcde");
        if stalled == "c" {
            cluster.site("e").is_held = true;
        }
        cluster.stalled = stalled;
        cluster.release("2");
        cluster.says("RollingOut", "version 2");
        (cluster.stalled, cluster.broken) = ("", "3");
        cluster.release("3");
        cluster.plug("f", true);
        cluster.settle();
        assert!(cluster.versions().ends_with(expected), "{stalled}: {}", cluster.versions());
    }
}

#[test]
fn a_version_that_is_replaced_during_its_trials_becomes_good_by_their_outcome() {
    let mut cluster = Cluster::new("ab", json!({"siteSelector": {}}));
    cluster.release("1");
    cluster.offer("2");
    cluster.run_until("a", Step::Verifying);
    cluster.broken = "3";
    cluster.release("3");
    assert_eq!(cluster.status.current.unwrap().bundle.version, "2");
}

#[test]
fn a_replaced_version_does_not_pass_the_disruption_budget() {
    let policy = json!({"disruptionBudget": {"maxUnavailable": 1}});
    let mut cluster = Cluster::new("abcd", json!({"siteSelector": {}, "rolloutPolicy": policy}));
    cluster.release("1");
    cluster.stalled = "c";
    cluster.release("2");
    (cluster.stalled, cluster.broken) = ("", "3");
    cluster.release("3");
    assert_eq!(cluster.versions(), "2211");
}

#[test]
fn a_site_without_nodes_does_not_count_as_updated() {
    let mut cluster = Cluster::running("ab");
    for (name, counts, is_ready) in [("a", "1 of 2 sites, 1 offline", true), ("b", "0 of 2 sites", false)] {
        cluster.sites.get_mut(name).unwrap().nodes.clear();
        cluster.settle();
        cluster.says("Ready", counts);
        assert_eq!(cluster.status.progress("digest of 1") == Progress::Ready, is_ready);
    }
}

/// A database with version 1, whose site `b` has reported version 3, and is refused.
fn restored() -> Cluster {
    let mut cluster = Cluster::running("ab");
    cluster.plug("b", false);
    cluster.site("b").ahead.insert("shop".into(), "3".into());
    cluster
}

#[test]
fn after_a_restore_a_site_gets_no_version_below_its_own() {
    let mut cluster = restored();
    cluster.spec.allow_downgrade = true;
    assert!(cluster.settle().is_empty());
    cluster.says("Ahead", "(b runs version 3)");
    cluster.says("Ahead", "namespace site-b downgrade.sampan.dev/shop=3");
    assert_eq!(cluster.release("2"), ["a"]);
    cluster.says("Ahead", "version 2 runs at 1 of 2 sites, 1 ahead");
    assert_eq!(cluster.release("3"), ["a", "b"]);
}

#[test]
fn a_site_whose_update_fails_after_a_restore_does_not_go_back_to_the_backups_version() {
    let mut cluster = restored();
    cluster.site("b").variables.insert("BROKEN".into(), String::new());
    cluster.offer("4");
    cluster.run_until("b", Step::Verifying);
    cluster.statuses.get_mut("b").unwrap().ahead.as_mut().unwrap().is_admitted = true;
    cluster.site("b").ahead.clear();
    cluster.plug("b", true);
    cluster.settle();
    assert_eq!((cluster.versions().as_str(), cluster.statuses["b"].phase.as_ref()), ("44", "Failed"));
}

#[test]
fn a_site_that_may_go_back_after_a_restore_gets_the_good_version() {
    let mut cluster = restored();
    cluster.settle();
    cluster.site("b").ahead.clear();
    cluster.plug("b", true);
    assert_eq!((cluster.settle(), cluster.versions()), (vec!["b".into()], "11".into()));
    cluster.says("Ready", "2 of 2");
}
