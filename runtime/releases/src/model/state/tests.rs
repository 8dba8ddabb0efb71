//! Whole courses of updates. Between any two steps the status is written and read again, as after a crash.

use tokio::time::Instant;

use super::rejection::REJECTION_TTL;
use super::*;
use crate::model::health::{Exit, Restarts, Sample};
use crate::model::package::UNVERSIONED;

const NOW: Timestamp = Timestamp::UNIX_EPOCH;

fn bundle(version: &str, origin: Origin) -> Bundle {
    Bundle {
        version: version.into(),
        digest: format!("digest of {version}"),
        record: "r".into(),
        origin,
        refusal: None,
    }
}

fn offer(status: &mut Status, version: &str) -> Result<(), OfferError> {
    status.offer(bundle(version, Origin::Url), Permission::Newer)
}

fn desired(variables: &str) -> Desired {
    Desired { generation: 0, suspended: false, variables: Ok(variables.into()), in_rollout: None }
}

/// Runs until nothing is left to do, or a first release is overdue. Returns the steps, and the reasons of the events.
fn run(status: &mut Status, variables: &str, fails_at: Option<Step>) -> (Vec<Step>, Vec<&'static str>) {
    let (mut steps, mut events) = (Vec::new(), Vec::<PendingEvent>::new());
    loop {
        events.extend(status.plan(&desired(variables), NOW));
        status.summarize(NOW);
        *status = serde_json::from_str(&serde_json::to_string(status).unwrap()).unwrap();
        let Some(next) = status.next.clone().filter(|_| fails_at.is_none() || !status.is_overdue()) else {
            return (steps, events.iter().map(|notice| <&str>::from(notice.reason)).collect());
        };
        let report = match next.step() {
            Step::Preparing if next.stage == Stage::Cleaning => Report::Done,
            step if Some(step) == fails_at => Report::Failed("it broke".into()),
            Step::Preparing => Report::Prepared(Naming::Pinned, BTreeSet::new()),
            Step::Waiting => Report::Cleared(Box::default()),
            _ => Report::Done,
        };
        if next.stage != Stage::Reverting {
            steps.push(next.step());
        }
        assert!(steps.len() < 30, "{steps:?}");
        events.extend(status.advance(&next, &report, NOW));
    }
}

fn running(version: &str) -> Status {
    let mut status = Status::default();
    offer(&mut status, version).unwrap();
    run(&mut status, "", None);
    status
}

fn version(status: &Status) -> Option<&str> {
    status.current.as_ref().map(|current| current.bundle.version.as_str())
}

#[test]
fn an_update_switches_after_all_checks_and_prunes_last() {
    use Step::*;
    let mut status = running("1");
    offer(&mut status, "2").unwrap();
    let (steps, events) = run(&mut status, "", None);
    assert_eq!(steps, [Preparing, Checking, Waiting, Applying, Verifying, Pruning]);
    assert_eq!(events, ["Preparing", "Applying", "Ready"]);
    assert_eq!((version(&status), status.phase.as_ref()), (Some("2"), "Ready"));
    assert_eq!(status.previous, Some(bundle("1", Origin::Url)));
    assert_eq!(status.progress("digest of 2"), Progress::Ready);
}

#[test]
fn an_update_that_leaves_a_workload_broken_ends_with_a_warning() {
    let mut status = running("1");
    status.follow_readiness(Some("the Job has failed".to_owned()));
    offer(&mut status, "2").unwrap();
    let (_, events) = run(&mut status, "", None);
    assert_eq!(events, ["Preparing", "Applying", "NotReady"]);
    assert_eq!((version(&status), status.phase.as_ref()), (Some("2"), "NotReady"));
}

#[test]
fn a_release_that_fails_after_the_switch_is_rolled_back_and_not_tried_again() {
    for step in [Step::Applying, Step::Verifying] {
        let mut status = running("1");
        offer(&mut status, "2").unwrap();
        let (steps, events) = run(&mut status, "", Some(step));
        assert!(steps.ends_with(&[step, Step::RollingBack, Step::Restoring]), "{steps:?}");
        assert_eq!(events, ["Preparing", "Applying", "Failed", "RolledBack"]);
        let error = crate::sources::follow::SourceError::from(offer(&mut status, "2").unwrap_err());
        for (message, cause, phase) in [
            (error.to_string(), Some(SourceErrorCause::Other), "SourceError"),
            // As version 0.4 has stored it.
            ("no route to host".to_owned(), None, "SourceError"),
            ("reworded".to_owned(), Some(error.cause()), "RolledBack"),
        ] {
            (status.source_error, status.source_error_cause) = (Some(message), cause);
            status.summarize(NOW);
            assert_eq!(status.phase.as_ref(), phase, "{status:?}");
        }
        assert!(run(&mut status, "", None).0.is_empty());
        assert_eq!((version(&status), status.phase.as_ref()), (Some("1"), "RolledBack"));
        assert_eq!(status.progress("digest of 2"), Progress::Failed("it broke".into()));
        assert!(status.offer(bundle("2", Origin::Url), Permission::AnyVersion).is_err());
        // Other variables go to the release that runs.
        run(&mut status, "other", None);
        assert_eq!(version(&status), Some("1"));
        status.offer(bundle("2", Origin::File), Permission::Any).unwrap();
        run(&mut status, "other", None);
        assert_eq!((version(&status), status.failed.len()), (Some("2"), 0));
    }
}

#[test]
fn a_rejected_release_touches_nothing_and_is_checked_again_later() {
    let mut status = running("1");
    offer(&mut status, "2").unwrap();
    let (steps, events) = run(&mut status, "", Some(Step::Checking));
    assert_eq!((steps, events), (vec![Step::Preparing, Step::Checking], vec!["Preparing", "Rejected"]));
    assert_eq!((version(&status), status.phase.as_ref()), (Some("1"), "Rejected"));
    for (desired, now) in [
        (desired("other"), NOW),
        (desired(""), NOW + REJECTION_TTL),
        (Desired { generation: 1, ..desired("") }, NOW),
    ] {
        let mut later = status.clone();
        later.plan(&desired, now);
        assert_eq!(later.next.unwrap().revision.bundle.version, "2");
    }
}

#[test]
fn a_rejection_of_variables_ends_when_they_are_changed_back() {
    let mut status = running("1");
    run(&mut status, "bad", Some(Step::Checking));
    assert_eq!(status.phase.as_ref(), "Rejected");
    assert!(run(&mut status, "", None).0.is_empty());
    assert_eq!(status.phase.as_ref(), "Ready");
}

#[test]
fn a_first_release_that_is_late_stays_until_it_is_ready_or_replaced() {
    let mut status = Status::default();
    offer(&mut status, "1").unwrap();
    let (steps, _) = run(&mut status, "", Some(Step::Verifying));
    assert_eq!(steps.last(), Some(&Step::Verifying));
    assert_eq!((version(&status), status.phase.as_ref()), (Some("1"), "Failed"));
    let next = status.next.clone().unwrap();
    assert_eq!(status.advance(&next, &Report::Failed("still".into()), NOW), []);

    let mut replaced = status.clone();
    offer(&mut replaced, "2").unwrap();
    run(&mut replaced, "", None);
    assert_eq!((version(&replaced), replaced.phase.as_ref()), (Some("2"), "Ready"));
    run(&mut status, "", None);
    assert_eq!((status.phase.as_ref(), status.failed.len()), ("Ready", 0));
}

#[test]
fn a_first_release_that_cannot_be_applied_whole_is_removed() {
    let mut status = Status::default();
    offer(&mut status, "1").unwrap();
    assert!(run(&mut status, "", Some(Step::Applying)).0.contains(&Step::RollingBack));
    assert_eq!((version(&status), status.phase.as_ref()), (None, "Failed"));
}

#[test]
fn bad_variables_fail_alone() {
    let mut status = running("1");
    assert!(run(&mut status, "bad", Some(Step::Verifying)).0.contains(&Step::RollingBack));
    assert_eq!(status.current.as_ref().unwrap().variables, "");
    assert!(run(&mut status, "bad", None).0.is_empty());
    run(&mut status, "good", None);
    assert_eq!(
        (status.current.as_ref().unwrap().variables.as_str(), status.phase.as_ref()),
        ("good", "Ready")
    );
    assert_eq!(status.progress("digest of 1"), Progress::Ready);
}

#[test]
fn versions_only_rise() {
    for (runs, offered, permission, is_accepted) in [
        ("1.9.0", "1.10.0", Permission::Newer, true),
        ("2", "1.9", Permission::Newer, false),
        ("2", "2.0.0", Permission::Newer, false),
        ("2", "2.0.0-rc.1", Permission::Newer, false),
        ("2", UNVERSIONED, Permission::Newer, false),
        (UNVERSIONED, "0.1", Permission::Newer, true),
        (UNVERSIONED, UNVERSIONED, Permission::Newer, true),
        ("2", "1", Permission::AnyVersion, true),
    ] {
        let other = Bundle { digest: "other".into(), ..bundle(offered, Origin::File) };
        assert_eq!(running(runs).offer(other, permission).is_ok(), is_accepted, "{offered} after {runs}");
    }
}

#[test]
fn an_update_gives_way_only_before_the_switch() {
    for (stage, after) in [
        (Stage::Waiting, "3"),
        (Stage::Applying, "2"),
        (Stage::Trial(PeerWait::None), "2"),
        (Stage::Reverting, "2"),
    ] {
        let mut status = running("1");
        offer(&mut status, "2").unwrap();
        status.plan(&desired(""), NOW);
        status.next.as_mut().unwrap().stage = stage;
        let step = status.next.as_ref().unwrap().step();
        let (seen, mut withdrawn) = (status.next.clone().unwrap(), status.clone());
        assert_eq!(offer(&mut status.clone(), "1.5").is_ok(), step == Step::Waiting);
        offer(&mut status, "3").unwrap();
        status.plan(&desired(""), NOW);
        assert_eq!(status.next.as_ref().unwrap().revision.bundle.version, after);
        // A report about an update that was replaced has no effect.
        assert_eq!(status.advance(&seen, &Report::Cleared(Box::default()), NOW), []);
        offer(&mut withdrawn, "1").unwrap();
        withdrawn.plan(&desired(""), NOW);
        assert_eq!(withdrawn.next.is_none(), step == Step::Waiting);
    }
}

#[test]
fn a_suspended_release_takes_only_files() {
    for (origin, begins) in [(Origin::Url, false), (Origin::File, true)] {
        let mut status = running("1");
        status.offer(bundle("2", origin), Permission::Newer).unwrap();
        status.plan(&Desired { suspended: true, ..desired("other") }, NOW);
        assert_eq!(status.next.is_some(), begins);
    }
}

#[test]
fn an_adopted_bundle_is_applied_as_it_is_and_never_removed() {
    let mut status = Status::default();
    assert!(status.adopt(bundle(UNVERSIONED, Origin::File), NOW));
    assert!(!status.adopt(bundle("other", Origin::File), NOW));
    assert_eq!(run(&mut status.clone(), "", Some(Step::Verifying)).0, [Step::Applying, Step::Verifying]);
    run(&mut status, "", None);
    assert_eq!((status.current.unwrap().naming, status.phase.as_ref()), (Naming::Tags, "Ready"));
}

#[test]
fn bundles_without_a_version_replace_each_other_and_a_bad_one_is_rolled_back() {
    let file = |digest: &str| Bundle { digest: digest.into(), ..bundle(UNVERSIONED, Origin::File) };
    let mut status = Status::default();
    for (digest, fails_at, running) in
        [("a", None, "a"), ("b", Some(Step::Verifying), "a"), ("c", None, "c"), ("a", None, "a")]
    {
        status.offer(file(digest), Permission::Newer).unwrap();
        run(&mut status, "", fails_at);
        assert_eq!(status.current.as_ref().unwrap().bundle.digest, running);
    }
}

/// Takes the available bundle to its switch.
fn switch(status: &mut Status) {
    status.plan(&desired(""), NOW);
    let (pre_hooks, post_hooks) = status.hook_events(false);
    let switch = Switch { pre_hooks, post_hooks, ..Switch::default() };
    for report in
        [Report::Prepared(Naming::Pinned, BTreeSet::new()), Report::Done, Report::Cleared(Box::new(switch))]
    {
        advance(status, report);
    }
}

/// Returns the next step, with the event of its hooks.
fn advance(status: &mut Status, report: Report) -> Option<(Step, Option<String>)> {
    status.advance(&status.next.clone().unwrap(), &report, NOW);
    status.summarize(NOW);
    status.next.as_ref().map(|next| (next.step(), next.hooks().map(|hooks| hooks.event.to_string())))
}

#[test]
fn hooks_run_before_the_objects_and_after_readiness_and_their_failure_is_the_releases() {
    for (mut status, name) in [(Status::default(), "install"), (running("1"), "upgrade")] {
        offer(&mut status, "2").unwrap();
        switch(&mut status);
        let hooks = status.next.clone().unwrap().hooks().cloned().unwrap();
        assert_eq!(hooks.event.to_string(), format!("pre-{name}"));
        assert_eq!(
            advance(&mut status.clone(), Report::Failed("hook".into())),
            Some((Step::RollingBack, None))
        );
        assert_eq!(advance(&mut status, Report::Done), Some((Step::Applying, None)));
        assert_eq!(advance(&mut status, Report::Done), Some((Step::Verifying, None)));
        assert_eq!(advance(&mut status, Report::Done), Some((Step::Verifying, Some(format!("post-{name}")))));
        assert_eq!(advance(&mut status.clone(), Report::Done), Some((Step::Pruning, None)));
        let after = advance(&mut status, Report::Failed("hook".into()));
        match name {
            "upgrade" => assert_eq!(after, Some((Step::RollingBack, None))),
            _ => {
                assert_eq!((after, version(&status), status.phase.as_ref()), (None, Some("2"), "Failed"))
            }
        }
    }
}

#[test]
fn install_hooks_that_have_not_succeeded_follow_the_next_update() {
    use HookEvent::*;
    for fails_in_hook in [false, true] {
        let mut status = Status::default();
        offer(&mut status, "1").unwrap();
        switch(&mut status);
        advance(&mut status, Report::Done);
        advance(&mut status, Report::Done);
        if fails_in_hook {
            advance(&mut status, Report::Done);
        }
        advance(&mut status, Report::Failed("it broke".into()));
        for (version, before) in [("1", None), ("2", Some(PreUpgrade))] {
            let mut later = status.clone();
            later.offer(bundle(version, Origin::File), Permission::Newer).unwrap();
            later.plan(&desired(""), NOW);
            assert_eq!(later.hook_events(true), (before, Some(PostInstall)));
            run(&mut later, "", None);
            assert_eq!(later.owed_hooks, None);
        }
    }
}

#[test]
fn a_probation_outlasts_a_change_of_variables_but_not_a_restore_on_the_next_day() {
    let terms = ProbationLimits { period: Duration::from_secs(3600), ready_timeout: Duration::ZERO };
    let sample = Sample { fault: Some("down".to_owned()), ..Sample::default() };
    let lap = Stopwatch::new(Instant::now()).lap(&sample, terms, Instant::now());
    let mut status = running("1");
    offer(&mut status, "2").unwrap();
    for variables in ["", "a", "b"] {
        run(&mut status, variables, None);
    }
    let mut restored = status.clone();
    restored.supervise(&sample, lap, terms, NOW + Duration::from_secs(86_400));
    assert_eq!((restored.next, restored.probation), (None, None));
    for expected in [("2", "a"), ("1", "")] {
        status.supervise(&sample, lap, terms, NOW);
        advance(&mut status, Report::Done);
        advance(&mut status, Report::Done);
        let current = status.current.as_ref().unwrap();
        assert_eq!((current.bundle.version.as_str(), current.variables.as_str()), expected);
    }
}

/// Supervises version 2 with a sample a second, for two hours; returns when its rollback begins.
fn rolled_back_at(sample: impl Fn(u64) -> Sample) -> Option<u64> {
    let mut status = running("1");
    offer(&mut status, "2").unwrap();
    run(&mut status, "", None);
    let (start, seconds) = (Instant::now(), Duration::from_secs);
    let (terms, mut stopwatch) =
        (ProbationLimits { period: seconds(3600), ready_timeout: seconds(300) }, Stopwatch::new(start));
    let at = (0..7200).find(|at| {
        let sample = sample(*at);
        status.supervise(&sample, stopwatch.lap(&sample, terms, start + seconds(*at)), terms, NOW);
        status.has_switched()
    });
    assert_eq!(status.probation, None);
    if at.is_some() {
        assert_eq!(run(&mut status, "", None).0, [Step::RollingBack, Step::Restoring]);
        assert_eq!((version(&status), status.phase.as_ref()), (Some("1"), "RolledBack"));
        assert!(offer(&mut status, "2").is_err());
    }
    at
}

#[test]
fn a_release_that_breaks_during_its_probation_is_rolled_back() {
    let down = |is_down: bool| Sample { fault: is_down.then(|| "down".to_owned()), ..Sample::default() };
    assert_eq!(rolled_back_at(|at| down(at >= 1000)), Some(1300));
    assert_eq!(rolled_back_at(|at| down(at >= 3500)), Some(3800));
    assert_eq!(rolled_back_at(|at| down(at >= 3700)), None);
    // Short outages pass; a workload that is mostly down does not.
    assert_eq!(rolled_back_at(|at| down(at % 1000 < 200)), None);
    assert!(rolled_back_at(|at| down(at % 100 > 10)).is_some_and(|at| at < 700));
    // The pods start with their server.
    assert_eq!(rolled_back_at(|at| down(at < 400)), None);
    // The pod has restarted five times before the probation.
    let every = |period: u64, last| {
        move |at: u64| {
            let restarts = Restarts { count: 5 + (at / period).cast_signed(), last };
            Sample { restarts: [("p".to_owned(), restarts)].into(), ..Sample::default() }
        }
    };
    assert_eq!(rolled_back_at(every(60, Exit::Crash)), Some(180));
    assert_eq!(rolled_back_at(every(20, Exit::Reset)), Some(80));
    assert_eq!(rolled_back_at(every(1000, Exit::Reset)), None);
    assert_eq!(rolled_back_at(every(60, Exit::Clean)), None);
    let unreadable = Sample { is_partial: true, ..Sample::default() };
    let sometimes = |at| if at % 2 == 1 { unreadable.clone() } else { every(9000, Exit::Crash)(at) };
    assert_eq!(rolled_back_at(sometimes), None);
}

#[test]
fn the_condition_follows_the_workloads_of_the_running_release() {
    let mut status = running("1");
    for (unready, reason, phase, condition) in [
        (Some("web is down"), Some("NotReady"), "NotReady", "False"),
        (Some("web is still down"), None, "NotReady", "False"),
        (None, Some("Ready"), "Ready", "True"),
    ] {
        let events = status.follow_readiness(unready.map(str::to_owned));
        status.summarize(NOW);
        assert_eq!(
            (events.first().map(|notice| <&str>::from(notice.reason)), status.phase.as_ref()),
            (reason, phase)
        );
        assert_eq!(status.conditions[0]["status"], condition);
        assert!(status.message.ends_with(unready.unwrap_or("is ready")));
        assert_eq!(status.progress("digest of 1") == Progress::Ready, unready.is_none());
    }
}

#[test]
fn a_bundle_that_does_not_fit_is_rejected_once_and_taken_when_it_fits() {
    let mut status = Status::default();
    let refused = Bundle { refusal: Some("too large".into()), ..bundle("1", Origin::Url) };
    status.offer(refused.clone(), Permission::Newer).unwrap();
    assert_eq!(run(&mut status, "", Some(Step::Preparing)).1, ["Preparing", "Rejected"]);
    status.offer(refused, Permission::Newer).unwrap();
    assert!(status.plan(&desired(""), NOW + 2 * REJECTION_TTL).is_empty());
    offer(&mut status, "1").unwrap();
    assert_eq!(run(&mut status, "", None).1.last(), Some(&"Ready"));
}

#[test]
fn the_running_bundle_keeps_its_record_when_there_is_no_room_for_another() {
    let mut status = Status::default();
    status.adopt(bundle("1", Origin::File), NOW);
    let refused = Bundle { record: String::new(), refusal: Some("full".into()), ..bundle("1", Origin::File) };
    status.offer(refused, Permission::Newer).unwrap();
    assert_eq!(status.available, Some(bundle("1", Origin::File)));
}

#[test]
fn an_update_that_waits_for_a_peer_gives_way_to_its_correction() {
    for (later_version, later_variables) in [(Some("2"), "typo"), (None, "corrected"), (None, "")] {
        let mut status = running("1");
        status.plan(&desired("typo"), NOW);
        status.next.as_mut().unwrap().begin(Stage::Trial(PeerWait::None), NOW);
        status.advance(&status.next.clone().unwrap(), &Report::AwaitingPeer("no meter".into()), NOW);
        let waiting = status.clone();
        status.plan(&desired("typo"), NOW);
        status.plan(&Desired { suspended: true, ..desired("typo") }, NOW);
        assert_eq!(status.next, waiting.next);

        if let Some(version) = later_version {
            offer(&mut status, version).unwrap();
        }
        status.plan(&desired(later_variables), NOW);
        let (steps, _) = run(&mut status, later_variables, None);
        assert!(steps.starts_with(&[Step::RollingBack, Step::Restoring]), "{steps:?}");
        assert!(status.failed.is_empty());
        assert_eq!(version(&status), later_version.or(Some("1")));
        assert_eq!(status.current.unwrap().variables, later_variables);
    }
}
