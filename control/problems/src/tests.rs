//! The rules and their relations, for tables of objects.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::{Inspection, Machine, Trouble, problems};

const NOW: &str = "2027-03-10T12:00:00Z";

fn now() -> Timestamp {
    NOW.parse().unwrap()
}

/// Each problem as `SEVERITY REASON NAME[@SITE]`. The order of the objects must not matter.
fn listed(objects: &[Value]) -> Vec<String> {
    let found = problems(objects, now());
    assert_eq!(found, problems(objects.iter().rev(), now()));
    assert!(found.iter().all(|one| !one.message.is_empty() && !one.cure.is_empty()), "{found:?}");
    let line = |one: &crate::Problem| {
        let site = if one.site.is_empty() { String::new() } else { format!("@{}", one.site) };
        format!("{} {} {}{site}", one.severity, one.reason, one.object.name)
    };
    found.iter().map(line).collect()
}

fn object(kind: &str, name: &str, spec: Value, status: Value) -> Value {
    let metadata = json!({"namespace": "shop", "name": name, "creationTimestamp": "2027-03-10T11:59:00Z"});
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": metadata, "spec": spec, "status": status})
}

fn owned(mut object: Value, kind: &str, name: &str) -> Value {
    object["metadata"]["ownerReferences"] = json!([{"kind": kind, "name": name, "controller": true}]);
    object["metadata"]["labels"] = json!({"pod-template-hash": "abc"});
    object
}

fn conditions(all: &[(&str, &str)]) -> Value {
    all.iter().map(|(kind, status)| json!({"type": kind, "status": status})).collect()
}

fn node(name: &str, site: &str, all: &[(&str, &str)]) -> Value {
    let metadata = json!({"name": name, "labels": {"sampan.dev/site": site}});
    json!({"kind": "Node", "metadata": metadata, "status": {"conditions": conditions(all)}})
}

fn site() -> Value {
    json!({"kind": "Namespace", "metadata": {"name": "shop", "labels": {"sampan.dev/site": "graz"}}})
}

fn pod(name: &str, phase: &str, all: &[(&str, &str)]) -> Value {
    object("Pod", name, json!({"nodeName": "a"}), json!({"phase": phase, "conditions": conditions(all)}))
}

fn deployment() -> Value {
    object("Deployment", "web", json!({}), json!({}))
}

fn release(status: Value) -> Value {
    json!({"kind": "Release", "metadata": {"name": "r"}, "status": status})
}

#[test]
fn a_pod_speaks_for_its_workload_and_a_node_for_its_pods() {
    let starting = || owned(pod("web-abc-1", "Pending", &[]), "ReplicaSet", "web-abc");
    let offline = || node("a", "graz", &[("Ready", "Unknown")]);
    let mut own = Machine::own("a");
    own.report(Trouble::DataRepaired, "a file");
    let failing = [("Ready", "True"), ("sampan.dev/Problem", "True"), ("sampan.dev/CallsFailing", "True")];
    let table: [(Vec<Value>, &[&str]); 9] = [
        (vec![pod("web", "Running", &failing)], &["NotReady CallsFailing web"]),
        (vec![deployment()], &["NotReady WorkloadNotReady web"]),
        (vec![deployment(), starting()], &["NotReady PodNotReady web-abc-1"]),
        (vec![deployment(), starting(), offline()], &["NotReady NodeOffline a@graz"]),
        (vec![deployment(), site(), offline()], &["NotReady NodeOffline a@graz"]),
        (
            vec![starting(), offline(), own.into_object()],
            &["NotReady PodNotReady web-abc-1", "Warning DataRepaired a"],
        ),
        (
            vec![owned(pod("run", "Pending", &[]), "Job", "j"), owned(pod("old", "Failed", &[]), "Job", "j")],
            &[],
        ),
        (vec![pod("bare", "Failed", &[]), pod("done", "Succeeded", &[])], &["Warning PodFailed bare"]),
        (
            vec![node(
                "a",
                "",
                &[
                    ("Ready", "True"),
                    ("ClockSkew", "True"),
                    ("DiskPressure", "False"),
                    ("DataDamaged", "True"),
                ],
            )],
            &["Failed DataDamaged a", "Warning ClockSkew a"],
        ),
    ];
    for (objects, expected) in table {
        let found: Vec<_> = listed(&objects);
        let has_own = objects.iter().any(|one| one["kind"] == "Machine");
        let expected: Vec<_> = expected
            .iter()
            .map(|line| if has_own { format!("{line}@graz") } else { (*line).to_owned() })
            .collect();
        assert_eq!(found, expected);
    }
}

#[test]
fn a_release_is_down_without_a_version_and_only_warns_of_updates_and_peers() {
    let current = json!({"version": "1"});
    let unready = || release(json!({"phase": "NotReady", "current": current, "unready": "x"}));
    let waiting = || pod("poller", "Running", &[("sampan.dev/WaitingForPeer", "True")]);
    let mut fleet = release(json!({"phase": "Stopped"}));
    fleet["spec"] = json!({"siteSelector": {}});
    let table: [(Vec<Value>, &[&str]); 9] = [
        (vec![release(json!({"phase": "Rejected"}))], &["Failed NoRunningVersion r"]),
        (vec![release(json!({"phase": "Applying"}))], &["NotReady NoRunningVersion r"]),
        (vec![release(json!({"phase": "Waiting", "current": current}))], &[]),
        (vec![release(json!({"phase": "RolledBack", "current": current}))], &["Warning UpdateFailed r"]),
        (vec![fleet], &["Warning UpdateFailed r"]),
        (
            vec![release(
                json!({"phase": "Ready", "current": current, "keptData": [{"claim": "shop/data"}]}),
            )],
            &["Warning DataSetAside r"],
        ),
        (vec![unready()], &["NotReady ReleaseNotReady r"]),
        (vec![unready(), waiting()], &["NotReady ReleaseNotReady r", "Warning WaitingForPeer poller"]),
        (
            vec![release(
                json!({"phase": "NotReady", "current": current, "unready": "x", "awaitsPeer": true}),
            )],
            &["Warning ReleaseNotReady r"],
        ),
    ];
    for (objects, expected) in table {
        assert_eq!(listed(&objects), expected);
    }
}

#[test]
fn a_schedule_fails_until_a_run_succeeds_and_is_missed_only_while_its_nodes_are_there() {
    let cron = |last: &str, success: &str| {
        let status = json!({"lastScheduleTime": format!("2027-03-{last}:00:00Z"), "lastSuccessfulTime": format!("2027-03-{success}:00:09Z")});
        object("CronJob", "closing", json!({"schedule": "0 9 * * *"}), status)
    };
    let failure = json!({"conditions": [{"type": "Failed", "status": "True", "lastTransitionTime": "2027-03-10T09:01:00Z"}]});
    let job = || object("Job", "j", json!({}), failure.clone());
    let run = || owned(job(), "CronJob", "closing");
    let mut forgetful = cron("10T09", "09T09");
    forgetful["spec"]["jobTemplate"] = json!({"spec": {"ttlSecondsAfterFinished": 60}});
    let mut suspended = cron("08T09", "08T09");
    suspended["spec"]["suspend"] = true.into();
    let table: [(Vec<Value>, &[&str]); 8] = [
        (vec![cron("10T09", "09T09"), run()], &["Warning ScheduleFailing closing"]),
        (vec![cron("10T09", "10T11"), run()], &[]),
        (vec![cron("10T09", "30T09"), run()], &["Warning ScheduleFailing closing"]),
        (vec![forgetful], &["Warning ScheduleFailing closing"]),
        (vec![suspended, run()], &[]),
        (vec![job()], &["Warning JobFailed j"]),
        (vec![cron("09T09", "09T09")], &["Warning ScheduleMissed closing"]),
        (vec![cron("09T09", "09T09"), site(), node("a", "graz", &[])], &["NotReady NodeOffline a@graz"]),
    ];
    for (objects, expected) in table {
        assert_eq!(listed(&objects), expected);
    }
    let mut inspection = Inspection::new(now());
    inspection.add(&cron("10T09", "10T09"));
    assert_eq!(inspection.deadline().unwrap().to_string(), "2027-03-11T09:05:00Z");
}

#[test]
fn a_claim_is_stranded_if_its_node_is_gone_or_another_one_could_take_its_place() {
    let mut volume = object(
        "PersistentVolume",
        "v",
        json!({"claimRef": {"namespace": "shop", "name": "sales"}}),
        json!({"phase": "Bound"}),
    );
    volume["metadata"]["annotations"] = json!({"local.path.provisioner/selected-node": "old"});
    let at = |name, site, ready| node(name, site, &[("Ready", ready)]);
    for (nodes, is_named) in [
        (vec![at("old", "graz", "True")], false),
        (vec![at("old", "graz", "Unknown"), at("new", "oslo", "True")], false),
        (vec![at("old", "graz", "Unknown"), at("new", "graz", "True")], true),
        (vec![at("old", "oslo", "True")], true),
        (vec![], true),
    ] {
        let found = listed(&[nodes, vec![site(), volume.clone()]].concat());
        assert_eq!(found.contains(&"NotReady ClaimStranded sales@graz".to_owned()), is_named, "{found:?}");
    }
}

#[test]
fn the_cure_of_an_autonomous_node_with_a_neighbour_lets_its_pods_move() {
    let mut dead = node("a", "graz", &[("Ready", "Unknown")]);
    dead["metadata"]["annotations"] = json!({"sampan.dev/autonomous": "true"});
    for (site, moves) in [("graz", true), ("oslo", false)] {
        let found = problems(&[dead.clone(), node("b", site, &[("Ready", "True")])], now());
        assert_eq!(found[0].cure.contains("kubectl annotate node a sampan.dev/autonomous=false"), moves);
    }
}

#[test]
fn a_user_is_warned_of_the_last_certificate_unless_that_was_for_a_short_time() {
    let certificate = |issued: &str, expires: &str| json!({"user": "ops", "issued": format!("{issued}T00:00:00Z"), "expires": format!("{expires}T00:00:00Z")});
    let ending = || certificate("2026-03-20", "2027-03-20");
    for (certificates, count) in [
        (vec![ending()], 1),
        (vec![ending(), certificate("2027-03-01", "2028-03-01")], 0),
        (vec![certificate("2027-03-01", "2027-03-11")], 0),
        (vec![certificate("2026-03-01", "2027-03-01")], 0),
    ] {
        assert_eq!(listed(&[json!({"kind": "CertificateList", "certificates": certificates})]).len(), count);
    }
}

#[test]
fn a_backup_is_late_an_hour_after_its_time() {
    let due = |time: &str| object("SnapshotSchedule", "directory", json!({}), json!({"nextTime": time}));
    assert_eq!(listed(&[due("2027-03-10T11:30:00Z")]), [""; 0]);
    assert_eq!(listed(&[due("2027-03-10T10:30:00Z")]), ["Warning BackupLate directory"]);
}

#[test]
fn the_owner_is_asked_for_the_passphrase_of_backups_until_this_one_was_fetched() {
    let mut schedule = object("SnapshotSchedule", "directory", json!({}), json!({"passphraseId": "new"}));
    for (fetched, count) in [("old", 1), ("new", 0)] {
        schedule["metadata"]["annotations"] = json!({crate::PASSPHRASE_FETCHED: fetched});
        assert_eq!(
            listed(std::slice::from_ref(&schedule)),
            vec!["Warning BackupPassphraseNotFetched directory"; count]
        );
    }
}

#[test]
fn a_flood_of_problems_is_cut_and_says_so() {
    let pods: Vec<_> = (0..1500).map(|number| pod(&number.to_string(), "Pending", &[])).collect();
    let found = problems(&pods, now());
    assert_eq!(found.len(), 1001);
    assert!(found[1000].message.ends_with("only 1000 of 1500 problems are listed"));
}

#[test]
fn the_pods_of_an_offline_node_do_not_displace_those_of_others() {
    let mut objects =
        vec![node("a", "graz", &[("Ready", "Unknown")]), node("b", "oslo", &[("Ready", "True")])];
    objects.extend((0..1500).map(|number| pod(&number.to_string(), "Pending", &[])));
    objects.push(object("Pod", "last", json!({"nodeName": "b"}), json!({"phase": "Pending"})));
    let names = Vec::from_iter(problems(&objects, now()).into_iter().map(|problem| problem.object.name));
    assert_eq!(names, ["a", "last"]);
}

#[test]
fn a_node_port_conflicts_only_where_two_services_meet() {
    let service = |namespace: &str| {
        let mut service = object(
            "Service",
            namespace,
            json!({"ports": [{"nodePort": 30080}, {"nodePort": 30080}]}),
            json!({}),
        );
        service["metadata"]["namespace"] = namespace.into();
        service
    };
    for (other, expected) in [
        ("oslo", &[][..]),
        ("graz", &["Warning NodePortConflict b@graz"]),
        ("", &["Warning NodePortConflict b"]),
    ] {
        let namespace =
            json!({"kind": "Namespace", "metadata": {"name": "b", "labels": {"sampan.dev/site": other}}});
        assert_eq!(listed(&[site(), namespace, service("shop"), service("b")]), expected);
    }
}

#[test]
fn a_cure_fits_its_cause() {
    let cure = |objects: &[Value]| problems(objects, now()).remove(0).cure;
    let mut waiting = pod("p", "Pending", &[("PodScheduled", "False")]);
    waiting["spec"] = json!({});
    for (site_of_node, is_cordoned, is_named) in
        [("graz", true, true), ("graz", false, false), ("oslo", true, false)]
    {
        let mut node = node("a", site_of_node, &[("Ready", "True")]);
        node["spec"] = json!({"unschedulable": is_cordoned});
        let cure = cure(&[waiting.clone(), node, site()]);
        assert_eq!(cure.contains("'kubectl uncordon a'"), is_named, "{cure}");
    }
    for (destination, word) in [("s3://backups", "bucket"), ("/mnt/backups", "directory")] {
        let ready = json!({"type": "Ready", "status": "False", "reason": "Failed"});
        let status = json!({"destination": destination, "conditions": [ready]});
        let cure = cure(&[object("SnapshotSchedule", "s", json!({}), status)]);
        assert!(cure.contains(word) && cure.contains("bucket") != cure.contains("directory"), "{cure}");
    }
}
