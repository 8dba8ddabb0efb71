//! The decisions, against simulated machines that respond to the polls.

use jiff::SignedDuration;
use sampan_rollout::sites::Site;
use sampan_upgrade::{RollbackCause, State};
use serde_json::{Value, json};

use super::*;
use crate::machines::{Member, with_servers};
use crate::protocol::{Binary, Outcome};

const NEW: &str = "2222222222222222222222";

/// Names that begin with `s` are servers, of which the first leads. Only the status lasts from one decision to the next.
struct Cluster {
    spec: Value,
    generation: i64,
    status: Status,
    machines: Machines,
    reports: BTreeMap<String, Report>,
    holders: BTreeMap<String, Vec<String>>,
    others: OtherPlans,
    /// Machines that seem online, but whose calls fail.
    errors: BTreeMap<String, CallError>,
    fetch: Progress,
    stage: Progress,
    polls: Vec<Poll>,
    notices: Vec<PendingEvent>,
    now: Timestamp,
}

impl Cluster {
    fn new(names: &[&str], fields: &Value) -> Self {
        let mut spec = json!({"version": "2.0.0", "binary": {"url": "https://example.com/{arch}"}});
        spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let mut cluster = Self {
            spec,
            generation: 1,
            status: Status::default(),
            machines: Machines::new(),
            reports: BTreeMap::new(),
            holders: BTreeMap::new(),
            others: OtherPlans::default(),
            errors: BTreeMap::new(),
            fetch: Progress::Fetched(Binary { sha256: NEW.to_owned(), signature: "signed".to_owned() }),
            stage: Progress::Staged,
            polls: Vec::new(),
            notices: Vec::new(),
            now: "2030-01-01T12:00:00Z".parse().unwrap(),
        };
        names.iter().for_each(|name| cluster.join(name));
        cluster
    }

    fn join(&mut self, name: &str) {
        if name.starts_with('s') {
            let is_leader = self.machines.is_empty();
            let member =
                Member { id: 1, name: name.to_owned(), is_voter: true, is_leader, is_reachable: true };
            self.machines = with_servers(std::mem::take(&mut self.machines), vec![member]);
        } else {
            self.machines
                .insert(name.to_owned(), Machine { is_online: true, has_pods: true, ..Machine::default() });
        }
        let (version, arch, sha256) = ("1.0.0".to_owned(), "arm64".to_owned(), "1".repeat(22));
        self.reports
            .insert(name.to_owned(), Report { version, arch, sha256, has_key: true, ..Report::default() });
    }

    fn report(&mut self, name: &str) -> &mut Report {
        self.reports.get_mut(name).unwrap()
    }

    fn plug(&mut self, name: &str, is_online: bool) {
        self.machines.get_mut(name).unwrap().is_online = is_online;
    }

    fn step(&self, name: &str) -> Step {
        self.status.machines.iter().find(|entry| entry.name == name).unwrap().step
    }

    fn respond(&mut self) -> Responses {
        let mut responses = Responses::default();
        for poll in std::mem::take(&mut self.polls) {
            match poll {
                Poll::Holders(name) => {
                    let holders = self.holders.get(&name).cloned().unwrap_or_default();
                    responses.holders.insert(name, holders);
                }
                Poll::Call(_, Action::Fetch(fetch)) => {
                    responses.fetches.push((fetch.arch, self.fetch.clone()))
                }
                Poll::Call(name, _) if !self.machines[&name].is_online => {}
                Poll::Call(name, action) => {
                    if matches!(action, Action::Stage(_)) {
                        self.report(&name).progress = Some(self.stage.clone());
                    }
                    let error = self.errors.get(&name).cloned();
                    let response = error.map_or_else(|| Ok(self.reports[&name].clone()), Err);
                    responses.reports.insert(name, response);
                }
            }
        }
        responses
    }

    /// One round, without passing on the orders to begin.
    fn round(&mut self) -> Vec<String> {
        let (responses, spec) = (self.respond(), Spec::read(&self.spec).unwrap());
        let observed = Observed {
            spec: &spec,
            generation: self.generation,
            machines: &self.machines,
            responses: &responses,
            others: &self.others,
            recheck: Recheck::Now,
            now: self.now,
        };
        self.status = serde_json::from_value(json!(self.status)).unwrap();
        let decision = decide(&mut self.status, &observed);
        self.polls = decision.polls;
        self.notices.extend(decision.notices);
        decision.begin
    }

    /// Runs rounds until nothing changes; returns the machines that have begun their trials.
    fn settle(&mut self) -> Vec<String> {
        let mut begun = Vec::new();
        for _ in 0..12 {
            for name in self.round() {
                self.record(&name, State::Pending { attempts: 1 });
                begun.push(name);
            }
        }
        let before = self.status.clone();
        assert!(self.round().is_empty() && self.status == before, "the status keeps changing");
        begun
    }

    fn record(&mut self, name: &str, state: State) {
        let report = self.report(name);
        if state == State::Confirmed {
            (report.version, report.sha256) = ("2.0.0".to_owned(), NEW.to_owned());
        }
        let id = format!("{}+", report.last.take().map(|last| last.id).unwrap_or_default());
        (report.last, report.progress) = (Some(Outcome { id, sha256: NEW.to_owned(), state }), None);
    }

    fn roll_back(&mut self, name: &str, reason: &str) {
        self.record(name, State::RolledBack { reason: reason.to_owned(), cause: Some(RollbackCause::Other) });
    }

    fn fail_to_connect(&mut self, name: &str) {
        self.record(
            name,
            State::RolledBack { reason: "no link".to_owned(), cause: Some(RollbackCause::NotConnected) },
        );
    }

    /// Confirms all trials; returns the groups of machines that restarted together.
    fn finish(&mut self) -> Vec<String> {
        let mut groups = Vec::new();
        loop {
            // As after a change of the leader.
            self.polls.clear();
            let begun = self.settle();
            if begun.is_empty() {
                return groups;
            }
            begun.iter().for_each(|name| self.record(name, State::Confirmed));
            groups.push(begun.join(" "));
        }
    }

    fn polls_only_servers(&self) -> bool {
        self.polls
            .iter()
            .all(|poll| matches!(poll, Poll::Call(name, Action::Report) if name.starts_with('s')))
    }

    fn wait(&mut self, minutes: i64) {
        self.now += SignedDuration::from_mins(minutes);
    }

    #[track_caller]
    fn says(&self, phase: &str, part: &str) {
        assert!(
            self.status.phase.as_ref() == phase && self.status.message.contains(part),
            "{:?}",
            self.status
        );
    }
}

#[test]
fn servers_go_one_at_a_time_with_the_leader_last_and_then_agents_in_groups() {
    let mut cluster = Cluster::new(&["s1", "s2", "s3", "a1", "a2", "a3"], &json!({"concurrency": 2}));
    assert_eq!(cluster.finish(), ["s2", "s3", "s1", "a1 a2", "a3"]);
    assert_eq!((cluster.status.phase.as_ref(), cluster.status.upgraded.as_str()), ("Complete", "6/6"));
    assert!(cluster.polls_only_servers());
    assert_eq!(cluster.notices.iter().filter(|notice| notice.reason == "Complete").count(), 1);
    cluster.join("a4");
    assert_eq!(cluster.finish(), ["a4"]);
    cluster.generation += 1;
    assert!(cluster.finish().is_empty());
    cluster.says("Complete", "");
}

#[test]
fn a_server_restarts_only_if_the_quorum_stays_or_could_not_anyway() {
    for (servers, expected) in [(&["s1"][..], &["s1"][..]), (&["s1", "s2"][..], &["s2", "s1"][..])] {
        assert_eq!(Cluster::new(servers, &json!({})).finish(), expected);
    }
    let mut three = Cluster::new(&["s1", "s2", "s3", "a1"], &json!({}));
    three.plug("s3", false);
    assert!(three.finish().is_empty());
    three.says("Upgrading", "s2: server s3 is down");
    three.plug("s3", true);
    assert_eq!(three.finish(), ["s2", "s3", "s1", "a1"]);
    let mut five = Cluster::new(&["s1", "s2", "s3", "s4", "s5", "a1"], &json!({}));
    five.plug("s5", false);
    assert_eq!(five.finish(), ["s2", "s3", "s4", "s1"]);
    five.says("Waiting", "s5: it is offline");
}

#[test]
fn a_lost_order_is_given_again_only_after_the_quorum_was_checked_again() {
    let mut cluster = Cluster::new(&["s1", "s2", "s3"], &json!({}));
    assert!((0..12).any(|_| cluster.round() == ["s2"]));
    cluster.errors.insert("s1".to_owned(), CallError::Timeout);
    assert!(cluster.settle().is_empty());
    cluster.errors.clear();
    // The server that did not begin has given up its turn; the leader is still the last.
    assert_eq!(cluster.finish(), ["s3", "s2", "s1"]);
}

#[test]
fn a_rollback_stops_the_plan_until_it_is_changed() {
    let mut cluster = Cluster::new(&["s1", "a1", "a2"], &json!({}));
    assert_eq!(cluster.settle(), ["s1"]);
    cluster.roll_back("s1", "it crashed");
    assert!(cluster.finish().is_empty() && cluster.polls_only_servers());
    cluster.says("Failed", "s1: rolled back: it crashed");
    assert_eq!(cluster.notices.iter().filter(|notice| notice.is_warning).count(), 1);
    cluster.generation += 1;
    // The old rollback is not the outcome of an attempt whose order was lost.
    assert!((0..12).any(|_| cluster.round() == ["s1"]));
    assert_eq!(cluster.finish(), ["s1", "a1", "a2"]);
}

#[test]
fn a_failed_check_stops_the_plan_and_a_failed_download_does_not() {
    let mut cluster = Cluster::new(&["s1", "a1"], &json!({}));
    let fetched = std::mem::replace(&mut cluster.fetch, Progress::Retrying("404".to_owned()));
    assert!(cluster.settle().is_empty());
    cluster.says("Waiting", "the binary for arm64: 404");
    cluster.fetch = Progress::Failed("another key".to_owned());
    assert!(cluster.settle().is_empty());
    cluster.says("Failed", "another key");
    (cluster.generation, cluster.fetch, cluster.stage) =
        (2, fetched, Progress::Failed("no space".to_owned()));
    assert!(cluster.settle().is_empty());
    cluster.says("Failed", "s1: no space");
    assert_eq!(cluster.step("a1"), Step::Pending);
}

#[test]
fn agents_that_are_offline_or_cannot_be_upgraded_are_named_and_block_nobody() {
    let mut cluster = Cluster::new(&["s1", "a1", "a2", "a3", "a4", "a5", "a6"], &json!({}));
    cluster.plug("a1", false);
    cluster.report("a2").obstacle = Some("it embeds sampan".to_owned());
    cluster.report("a3").obstacle = Some("it has no key".to_owned());
    cluster.report("a4").version = "2.1.0".to_owned();
    cluster.report("a5").arch = "../x".to_owned();
    assert_eq!(cluster.finish(), ["s1", "a6"]);
    let steps = ["a1", "a2", "a3", "a4", "a5"].map(|name| cluster.step(name));
    assert_eq!(steps, [Step::Pending, Step::Unsupported, Step::Unsupported, Step::Done, Step::Unsupported]);
    cluster.plug("a1", true);
    cluster.report("a3").obstacle = None;
    assert_eq!(cluster.finish(), ["a1", "a3"]);
    cluster.says("Waiting", "a2: it embeds sampan");
}

#[test]
fn a_server_waits_while_its_new_version_would_refuse_a_machine() {
    let mut cluster = Cluster::new(&["s1", "a1"], &json!({"version": "1.2.0"}));
    let run = |cluster: &mut Cluster, name: &str, version: &str| {
        cluster.machines.get_mut(name).unwrap().release = sampan_util::release::Release::of_version(version);
    };
    run(&mut cluster, "s1", "1.0.0");
    run(&mut cluster, "a1", "1.0.0");
    cluster.plug("a1", false);
    assert!(cluster.settle().is_empty());
    cluster.says("Waiting", "a1 runs sampan 1.0, which is too old");
    run(&mut cluster, "a1", "1.1.0");
    assert_eq!(cluster.settle(), ["s1"]);
}

fn only_agents() -> Value {
    let expression = json!({"key": "node-role.kubernetes.io/control-plane", "operator": "DoesNotExist"});
    json!({"nodeSelector": {"matchExpressions": [expression]}})
}

#[test]
fn a_cut_link_is_no_failure() {
    let mut cluster = Cluster::new(&["s1", "a1", "a2", "a3"], &only_agents());
    cluster.stage = Progress::Working("getting the binary".to_owned());
    cluster.settle();
    assert_eq!(cluster.status.applying, ["a1"]);
    cluster.errors.insert("a1".to_owned(), CallError::Timeout);
    cluster.stage = Progress::Staged;
    assert_eq!(cluster.settle(), ["a2"]);
    cluster.plug("a2", false);
    assert!(cluster.settle().is_empty(), "it may only be restarting");
    cluster.wait(10);
    assert_eq!(cluster.settle(), ["a3"]);
    cluster.errors.clear();
    cluster.plug("a3", false);
    cluster.wait(10);
    assert!(cluster.settle().is_empty(), "no agent has ever come back with this binary");
    cluster.record("a3", State::Confirmed);
    cluster.fail_to_connect("a2");
    cluster.plug("a2", true);
    cluster.plug("a3", true);
    assert_eq!(cluster.finish(), ["a1", "a2"]);
}

#[test]
fn a_version_that_does_not_connect_while_the_old_one_does_is_a_failure() {
    let mut cluster = Cluster::new(&["s1", "a1", "a2"], &only_agents());
    assert_eq!(cluster.settle(), ["a1"]);
    cluster.plug("a1", false);
    cluster.wait(5);
    cluster.settle();
    cluster.fail_to_connect("a1");
    cluster.plug("a1", true);
    assert!(cluster.settle().is_empty());
    cluster.says("Failed", "no link");
}

#[test]
fn a_restart_waits_for_the_window_and_for_a_limited_time_for_pods() {
    let mut cluster = Cluster::new(&["s1", "a1"], &only_agents());
    cluster.spec["window"] = json!({"startTime": "13:00", "endTime": "15:00"});
    cluster.holders.insert("a1".to_owned(), vec!["pod default/press".to_owned()]);
    assert!(cluster.settle().is_empty());
    cluster.says("Waiting", "the window opens at 2030-01-01T13:00:00Z");
    for (minutes, message) in
        [(150, "held by pod default/press"), (60, "the window opens"), (22 * 60, "held by")]
    {
        cluster.wait(minutes);
        assert!(cluster.settle().is_empty());
        cluster.says("Upgrading", message);
    }
    cluster.wait(60);
    assert_eq!(cluster.settle(), ["a1"]);
}

#[test]
fn a_plan_keeps_out_of_the_way_of_other_plans_and_upgrades() {
    let mut cluster = Cluster::new(&["s1", "a1", "a2", "a3"], &only_agents());
    cluster.others.pending_servers.insert("s1".to_owned());
    assert!(cluster.finish().is_empty());
    cluster.others = OtherPlans { busy: ["a1".to_owned()].into(), ..OtherPlans::default() };
    cluster.record("a2", State::Pending { attempts: 1 });
    cluster.generation += 1;
    assert_eq!(cluster.finish(), ["a3"]);
    let mut servers = Cluster::new(&["s1", "s2", "s3"], &json!({}));
    servers.others.busy.insert("s3".to_owned());
    assert!(servers.finish().is_empty());
    servers.others.busy.clear();
    servers.record("s3", State::Pending { attempts: 1 });
    assert!(servers.finish().is_empty());
    servers.says("Upgrading", "server s3 is being upgraded");
}

#[test]
fn the_leader_downloads_a_url_and_every_server_looks_for_a_file() {
    for (binary, expected) in
        [(json!({"url": "https://example.com/x"}), "s2"), (json!({"file": "/x"}), "s1 s2")]
    {
        let mut cluster = Cluster::new(&["s2", "s1", "s3", "a1"], &json!({"binary": binary}));
        cluster.fetch = Progress::Working("getting the binary".to_owned());
        cluster.report("s3").has_key = false;
        cluster.settle();
        let fetching = cluster.polls.iter().filter_map(|poll| match poll {
            Poll::Call(name, Action::Fetch(_)) => Some(name.as_str()),
            _ => None,
        });
        assert_eq!(fetching.collect::<Vec<_>>().join(" "), expected);
    }
}

#[test]
fn a_machine_that_goes_back_after_its_confirmation_stops_the_plan_until_that_changes() {
    for name in ["s1", "a1"] {
        let mut cluster = Cluster::new(&["s1", "a1"], &json!({}));
        assert_eq!(cluster.finish(), ["s1", "a1"]);
        cluster.roll_back(name, "it failed to start");
        let report = cluster.report(name);
        (report.version, report.sha256) = ("1.0.0".to_owned(), "1".repeat(22));
        // Only a node reports its version by itself.
        cluster.machines.get_mut("a1").unwrap().identity += 1;
        assert!(cluster.settle().is_empty());
        cluster.says("Failed", &format!("{name}: rolled back: it failed to start"));
        cluster.generation += 1;
        assert_eq!(cluster.finish(), [name]);
    }
}

fn at_site(cluster: &mut Cluster, name: &str, change: impl FnOnce(&mut Site)) {
    change(cluster.machines.get_mut(name).unwrap().site.get_or_insert_default());
}

fn in_waves(threshold: &str) -> Cluster {
    let sequence =
        json!([{"selector": {"matchLabels": {"stage": "canary"}}, "successThreshold": "100%"}, {"limit": 2}]);
    let policy = json!({"deviceSelection": {"sequence": sequence}, "successThreshold": threshold});
    let names = ["s1", "a1", "a2", "a3", "a4", "a5", "a6"];
    let mut cluster = Cluster::new(&names, &json!({"concurrency": 9, "rolloutPolicy": policy}));
    at_site(&mut cluster, "a4", |site| site.labels = [("stage".into(), "canary".into())].into());
    cluster
}

#[test]
fn agents_follow_the_waves_and_an_offline_one_catches_up() {
    let mut cluster = in_waves("100%");
    cluster.plug("a1", false);
    assert_eq!(cluster.finish(), ["s1", "a4", "a2 a3", "a5 a6"]);
    cluster.says("Waiting", "a1: it is offline");
    cluster.plug("a1", true);
    assert_eq!(cluster.finish(), ["a1"]);
    cluster.says("Complete", "");
}

#[test]
fn a_failed_agent_stops_a_plan_only_below_the_threshold_of_its_wave() {
    for (threshold, rest, phase, message) in [
        ("50%", vec!["a3 a5 a6"], "Complete", "1 failed (a1: rolled back: it broke)"),
        (
            "51%",
            vec![],
            "Failed",
            "wave 2 of 3: 1 of 2 failed, and 51% must succeed (a1: rolled back: it broke)",
        ),
    ] {
        let mut cluster = in_waves(threshold);
        for name in ["s1", "a4"] {
            assert_eq!(cluster.settle(), [name]);
            cluster.record(name, State::Confirmed);
        }
        assert_eq!(cluster.settle(), ["a1", "a2"]);
        cluster.roll_back("a1", "it broke");
        cluster.record("a2", State::Confirmed);
        assert_eq!(cluster.finish(), rest);
        cluster.says(phase, message);
    }
}

#[test]
fn a_site_holds_its_machines_and_gives_the_window_its_time_zone() {
    let window = json!({"startTime": "20:00", "endTime": "23:00"});
    let mut cluster = Cluster::new(&["s1", "a1", "a2", "a3", "a4"], &json!({"window": window}));
    for (name, zone) in
        [("s1", "Asia/Tokyo"), ("a2", "Asia/Tokyo"), ("a3", "Asia/Tokyo"), ("a4", "Moon/Base")]
    {
        at_site(&mut cluster, name, |site| site.variables = [("TZ".into(), zone.into())].into());
    }
    at_site(&mut cluster, "a2", |site| site.is_held = true);
    assert_eq!(cluster.finish(), ["s1", "a3"]);
    cluster.says("Waiting", "the window opens at 2030-01-01T20:00:00Z");
    cluster.wait(8 * 60);
    assert_eq!(cluster.finish(), ["a1"]);
    cluster.says("Waiting", "a2: its site is held");
    at_site(&mut cluster, "a2", |site| site.is_held = false);
    cluster.wait(16 * 60);
    assert_eq!(cluster.finish(), ["a2"]);
    cluster.says("Waiting", "a4: the variable TZ of its site");
}

#[test]
fn an_agent_at_its_data_cap_gives_up_its_turn_and_is_not_polled() {
    let mut cluster = Cluster::new(&["s1", "a", "b"], &json!({"concurrency": 1}));
    cluster.report("s1").version = "3.0.0".to_owned();
    cluster.stage = Progress::Working("getting the binary".to_owned());
    cluster.settle();
    assert_eq!((cluster.step("a"), cluster.step("b")), (Step::Staging, Step::Pending));
    cluster.machines.get_mut("a").unwrap().is_at_data_cap = true;
    cluster.settle();
    assert_eq!((cluster.step("a"), cluster.step("b")), (Step::Pending, Step::Staging));
    assert!(!cluster.polls.iter().any(|poll| matches!(poll, Poll::Call(name, _) if name == "a")));
}

#[test]
fn agents_at_their_data_caps_do_not_use_up_the_waves() {
    let mut cluster = in_waves("100%");
    for (is_capped, expected) in [(true, ["s1", "a4"]), (false, ["a1 a2", "a3 a5 a6"])] {
        for name in ["a1", "a2", "a3", "a5", "a6"] {
            cluster.machines.get_mut(name).unwrap().is_at_data_cap = is_capped;
        }
        assert_eq!(cluster.finish(), expected);
    }
}
