//! The one list of problems: each kind is caused, seen in every view, cured as its text says, and seen to go.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use base64::Engine as _;
use serde_json::{Value, json};

use crate::agents::{joining, node_ready};
use crate::machine::{Machine, first, path, wait_for_voters};
use crate::releases::{App, Site, Vendor};

const GUEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/dist/sdkguest.wasm");
const CORE: &str = "/api/v1/namespaces/site-graz";
const BATCH: &str = "/apis/batch/v1/namespaces/site-graz";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/site-graz/deployments";
const VOLUMES: &str = "/api/v1/persistentvolumes";
/// Schedules need a minute or two, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(300);
/// The positions of the machines that steps name.
const THIRD_SERVER: usize = 2;
const GATEWAY: usize = 3;
const NEIGHBOUR: usize = 4;

enum Step {
    Post(String, Value),
    Patch(String, Value),
    Delete(String),
    /// Waits until an object has this phase.
    Phase(String, &'static str),
    Command(&'static [&'static str]),
    Kill(usize),
    /// Starts a machine again, with its clock off by so many seconds.
    Restart(usize, i64),
    BlockBackups,
    AllowBackups,
    Bundle(&'static str, App),
}

struct Case {
    reason: &'static str,
    /// How `sampan health` names the object.
    object: &'static str,
    is_at_site: bool,
    cause: Vec<Step>,
    cure: Vec<Step>,
}

fn at_site(reason: &'static str, object: &'static str, cause: Vec<Step>, cure: Vec<Step>) -> Case {
    Case { reason, object, is_at_site: true, cause, cure }
}

fn central(reason: &'static str, object: &'static str, cause: Step, cure: Step) -> Case {
    Case { reason, object, is_at_site: false, cause: vec![cause], cure: vec![cure] }
}

fn shell(script: &str) -> Value {
    let container = json!({"name": "c", "image": "sampan/toolbox", "command": ["sh", "-c", script]});
    json!({"nodeSelector": {"kubernetes.io/hostname": "gateway"}, "terminationGracePeriodSeconds": 1, "containers": [container]})
}

fn with(mut spec: Value, field: &str, value: Value) -> Value {
    spec[field] = value;
    spec
}

fn post(collection: &str, name: &str, spec: Value) -> Step {
    Step::Post(collection.to_owned(), json!({"metadata": {"name": name}, "spec": spec}))
}

fn run(script: &str) -> Value {
    json!({"backoffLimit": 0, "template": {"spec": with(shell(script), "restartPolicy", "Never".into())}})
}

fn of_pods() -> Vec<Case> {
    let pods = &format!("{CORE}/pods");
    let maps = || format!("{CORE}/configmaps");
    let guest = |name: &str, problem: &str| {
        let ready = if problem.contains("peer") { "ready false" } else { "ready true" };
        let calls = [problem, ready, "await step 1", "clear Trouble", "ready true", "await step 2"];
        let container = json!({"name": "c", "image": "test/guest:1", "args": calls, "volumeMounts": [{"name": "v", "mountPath": "/etc/config"}]});
        let spec = with(
            with(shell(""), "containers", json!([container])),
            "volumes",
            json!([{"name": "v", "configMap": {"name": name}}]),
        );
        vec![Step::Post(maps(), json!({"metadata": {"name": name}})), post(pods, name, spec)]
    };
    let clear = |name: &str| vec![Step::Patch(format!("{}/{name}", maps()), json!({"data": {"step": "1"}}))];
    let mut mounting =
        with(shell("sleep 9999"), "volumes", json!([{"name": "v", "configMap": {"name": "absent"}}]));
    mounting["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    let template = json!({"metadata": {"labels": {"app": "a"}}, "spec": with(shell("sleep 9999"), "serviceAccountName", "till".into())});
    vec![
        at_site(
            "PodFailing",
            "pod site-graz/crash",
            vec![post(pods, "crash", shell("exit 3"))],
            vec![Step::Delete(format!("{pods}/crash"))],
        ),
        at_site(
            "Unschedulable",
            "pod site-graz/picky",
            vec![post(pods, "picky", with(shell("sleep 9999"), "nodeSelector", json!({"scale": "yes"})))],
            vec![Step::Patch(
                "/api/v1/nodes/gateway".to_owned(),
                json!({"metadata": {"labels": {"scale": "yes"}}}),
            )],
        ),
        at_site(
            "VolumeUnavailable",
            "pod site-graz/mounting",
            vec![post(pods, "mounting", mounting)],
            vec![Step::Post(maps(), json!({"metadata": {"name": "absent"}}))],
        ),
        at_site(
            "PodFailed",
            "pod site-graz/once",
            vec![post(pods, "once", with(shell("exit 3"), "restartPolicy", "Never".into()))],
            vec![Step::Delete(format!("{pods}/once"))],
        ),
        at_site(
            "WaitingForPeer",
            "pod site-graz/poller",
            guest("poller", "problem Trouble peer check-the-cable"),
            clear("poller"),
        ),
        at_site(
            "PodProblem",
            "pod site-graz/full",
            guest("full", "problem Trouble other raise-the-limit"),
            clear("full"),
        ),
        at_site(
            "InvalidSettings",
            "pod site-graz/typo",
            guest("typo", "problem Trouble settings line-3"),
            clear("typo"),
        ),
        at_site(
            "WorkloadNotReady",
            "deployment site-graz/till",
            vec![post(
                DEPLOYMENTS,
                "till",
                json!({"selector": {"matchLabels": {"app": "a"}}, "template": template}),
            )],
            vec![Step::Patch(
                format!("{DEPLOYMENTS}/till"),
                json!({"spec": {"template": {"spec": {"serviceAccountName": "default", "serviceAccount": "default"}}}}),
            )],
        ),
    ]
}

fn of_runs() -> Vec<Case> {
    let (jobs, schedules) = (&format!("{BATCH}/jobs"), &format!("{BATCH}/cronjobs"));
    let now = jiff::Timestamp::now();
    let far_hour = (now.as_second() / 3600 + 12) % 24;
    let daily = json!({"schedule": format!("0 {far_hour} * * *"), "startingDeadlineSeconds": 60, "jobTemplate": {"spec": run("true")}});
    let long_ago = now - jiff::SignedDuration::from_hours(48);
    vec![
        at_site(
            "JobFailed",
            "job site-graz/import",
            vec![post(jobs, "import", run("exit 3"))],
            vec![Step::Delete(format!("{jobs}/import?propagationPolicy=Background"))],
        ),
        at_site(
            "ScheduleFailing",
            "cronjob site-graz/closing",
            vec![post(
                schedules,
                "closing",
                json!({"schedule": "* * * * *", "jobTemplate": {"spec": run("exit 3")}}),
            )],
            vec![Step::Patch(
                format!("{schedules}/closing"),
                json!({"spec": {"jobTemplate": {"spec": run("true")}}}),
            )],
        ),
        at_site(
            "ScheduleMissed",
            "cronjob site-graz/prices",
            vec![
                post(schedules, "prices", daily),
                Step::Patch(
                    format!("{schedules}/prices/status"),
                    json!({"status": {"lastScheduleTime": format!("{long_ago:.0}")}}),
                ),
            ],
            vec![Step::Patch(
                format!("{schedules}/prices"),
                json!({"spec": {"startingDeadlineSeconds": null}}),
            )],
        ),
    ]
}

fn certificate(days_left: i64) -> Value {
    let date = |days: i64| {
        let day = (jiff::Timestamp::now() + jiff::SignedDuration::from_hours(24 * days))
            .to_zoned(jiff::tz::TimeZone::UTC);
        rcgen::date_time_ymd(day.year().into(), day.month().unsigned_abs(), day.day().unsigned_abs())
    };
    let mut parameters = rcgen::CertificateParams::new(["shop.example".to_owned()]).unwrap();
    (parameters.not_before, parameters.not_after) = (date(days_left - 90), date(days_left));
    let pem = parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
    json!({"tls.crt": base64::engine::general_purpose::STANDARD.encode(pem), "tls.key": ""})
}

fn of_resources() -> Vec<Case> {
    let claims = &format!("{CORE}/persistentvolumeclaims");
    let bound = |name: &str, annotations: Value| {
        let common = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "manual"});
        let volume = with(
            with(common.clone(), "capacity", json!({"storage": "1Mi"})),
            "hostPath",
            json!({"path": format!("/gone/pvc-1_site-graz_{name}")}),
        );
        let claim = with(
            with(common, "resources", json!({"requests": {"storage": "1Mi"}})),
            "volumeName",
            name.into(),
        );
        vec![
            Step::Post(
                VOLUMES.to_owned(),
                json!({"metadata": {"name": name, "annotations": annotations}, "spec": volume}),
            ),
            post(claims, name, claim),
            Step::Phase(format!("{claims}/{name}"), "Bound"),
        ]
    };
    let mut lost = bound("lost", json!({}));
    lost.push(Step::Delete(format!("{VOLUMES}/lost")));
    lost.push(Step::Patch(format!("{VOLUMES}/lost"), json!({"metadata": {"finalizers": null}})));
    let provisioned = json!({"local.path.provisioner/selected-node": "dead", "pv.kubernetes.io/provisioned-by": "rancher.io/local-path"});
    let door = json!({"type": "LoadBalancer", "loadBalancerIP": "192.0.2.99", "ports": [{"port": 8000}]});
    vec![
        at_site("ClaimLost", "claim site-graz/lost", lost, vec![Step::Delete(format!("{claims}/lost"))]),
        at_site(
            "ClaimStranded",
            "claim site-graz/sales",
            bound("sales", provisioned),
            vec![Step::Command(&["node", "replace", "dead", "gateway"])],
        ),
        at_site(
            "LoadBalancerPending",
            "service site-graz/door",
            vec![
                // Another site has the address of the cure already.
                Step::Post(
                    "/api/v1/namespaces".to_owned(),
                    json!({"metadata": {"name": "site-oslo", "labels": {"sampan.dev/site": "oslo"}}}),
                ),
                post(
                    "/api/v1/namespaces/site-oslo/services",
                    "door",
                    with(door.clone(), "loadBalancerIP", "192.0.2.240".into()),
                ),
                post(&format!("{CORE}/services"), "door", door),
            ],
            vec![Step::Patch(
                format!("{CORE}/services/door"),
                json!({"spec": {"loadBalancerIP": "192.0.2.240"}}),
            )],
        ),
        at_site(
            "CertificateExpiring",
            "secret site-graz/tls",
            vec![Step::Post(
                format!("{CORE}/secrets"),
                json!({"metadata": {"name": "tls"}, "type": "kubernetes.io/tls", "data": certificate(5)}),
            )],
            vec![Step::Patch(format!("{CORE}/secrets/tls"), json!({"data": certificate(80)}))],
        ),
    ]
}

fn of_machines() -> Vec<Case> {
    vec![
        at_site(
            "ClockSkew",
            "node gateway",
            vec![Step::Restart(GATEWAY, -7200)],
            vec![Step::Restart(GATEWAY, 0)],
        ),
        central(
            "NoRunningVersion",
            "release shop",
            Step::Bundle("1", App::Invalid),
            Step::Bundle("2", App::Works),
        ),
        at_site(
            "NodeOffline",
            "node neighbour",
            vec![Step::Kill(NEIGHBOUR)],
            vec![Step::Restart(NEIGHBOUR, 0)],
        ),
        central("ServerUnreachable", "machine s3", Step::Kill(THIRD_SERVER), Step::Restart(THIRD_SERVER, 0)),
        central("BackupFailing", "snapshotschedule directory", Step::BlockBackups, Step::AllowBackups),
    ]
}

struct Stage {
    machines: Vec<Machine>,
    api: Site,
    vendor: Vendor,
    clock: PathBuf,
}

impl Stage {
    async fn start() -> Self {
        let vendor = Vendor::new();
        let backups = path(&vendor.path(""), "backups");
        let flags = [
            "--snapshot-schedule=* * * * *",
            "--snapshot-dir",
            &backups,
            "--load-balancer-range=192.0.2.240/30",
        ];
        let mut machines = vec![first(&flags).await];
        for name in ["s2", "s3"] {
            let mut server = Machine::server(
                name,
                &["--server", &machines[0].url(), "--token", &machines[0].token("server")],
            );
            server.add_arguments(&flags);
            server.start().await;
            machines.push(server);
        }
        wait_for_voters(&machines[0], 3).await;
        machines[1].ok(&["snapshot", "passphrase"]);
        machines[0].ok(&["image", "import", "test/guest:1", GUEST]);
        let api = Site(machines[0].client().await);
        let label = json!({"sampan.dev/site": "graz"});
        api.send("POST", "/api/v1/namespaces", &json!({"metadata": {"name": "site-graz", "labels": label}}))
            .await
            .unwrap();
        for name in ["gateway", "neighbour", "office"] {
            let mut agent = joining(name, &machines[0]);
            agent.spawn();
            node_ready(&api.0, &agent, "True").await;
            machines.push(agent);
        }
        for name in ["gateway", "neighbour"] {
            api.send("PATCH", &format!("/api/v1/nodes/{name}"), &json!({"metadata": {"labels": label}}))
                .await
                .unwrap();
        }
        api.configure(json!({"minReady": "0s"})).await;
        let clock = crate::preload::library(&vendor.path(""), "clock");
        Self { machines, api, vendor, clock }
    }

    async fn act(&mut self, step: &Step) {
        let send = async |method, path: &str, body: &Value| {
            assert!(self.api.send(method, path, body).await.is_some(), "{method} {path} {body}");
        };
        let backups = self.vendor.path("backups");
        match step {
            Step::Post(path, body) => send("POST", path, body).await,
            Step::Patch(path, body) => send("PATCH", path, body).await,
            Step::Delete(path) => send("DELETE", path, &Value::Null).await,
            Step::Phase(path, phase) => {
                drop(self.api.until(path, &|object| object["status"]["phase"] == *phase).await)
            }
            Step::Command(arguments) => drop(self.machines[0].ok(arguments)),
            Step::Kill(machine) => {
                self.machines[*machine].kill();
                // The leader may have been that one.
                crate::machine::write(&self.machines[0], &format!("after-{machine}")).await;
            }
            Step::Restart(machine, seconds) => {
                let machine = &mut self.machines[*machine];
                machine.kill();
                machine.set_clock(&self.clock, *seconds);
                machine.spawn_again();
            }
            Step::BlockBackups => {
                drop(std::fs::remove_dir_all(&backups));
                std::fs::write(backups, "a file").unwrap();
            }
            Step::AllowBackups => std::fs::remove_file(backups).unwrap(),
            Step::Bundle(version, app) => {
                let refusal = self.vendor.apply(
                    &self.vendor.make(version, *app),
                    &self.machines[0].data_dir(),
                    &["--wait"],
                );
                assert_eq!(refusal.is_none(), *app == App::Works, "{refusal:?}");
            }
        }
    }

    /// The reasons that a view has. `sampan health` prints none, so its objects stand for them.
    async fn view(&self, name: &str, cases: &[Case]) -> BTreeSet<String> {
        let reasons = |list: &Value| {
            list.as_array()
                .into_iter()
                .flatten()
                .map(|one| one["reason"].as_str().unwrap().to_owned())
                .collect()
        };
        match name {
            "health" => {
                let text = String::from_utf8(self.machines[0].run(&["health"]).stdout).unwrap();
                let lines = text.lines().skip(1).filter(|line| !line.starts_with(' '));
                let reason = |line: &str| {
                    cases
                        .iter()
                        .find(|case| line.starts_with(&format!("{}: ", case.object)))
                        .map(|case| case.reason)
                };
                lines.map(|line| reason(line).unwrap_or(line).to_owned()).collect()
            }
            "site" => reasons(&self.api.get("/apis/sampan.dev/v1/sites/graz").await["status"]["problems"]),
            "dashboard" => reasons(&self.api.get("/sampan/v1/problems").await["items"]),
            "metric" => {
                let text = self
                    .api
                    .0
                    .request_text(http::Request::get("/metrics").body(Vec::new()).unwrap())
                    .await
                    .unwrap();
                let samples = text.lines().filter(|line| line.starts_with("sampan_problems{"));
                samples
                    .map(|line| line.split("reason=\"").nth(1).unwrap().split('"').next().unwrap().to_owned())
                    .collect()
            }
            _ => {
                let bundle = self.machines[0].run(&["support-bundle", "--output", "-"]).stdout;
                let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(&bundle[..]));
                let mut entries = archive.entries().unwrap().map(Result::unwrap);
                let mut text = String::new();
                entries
                    .find(|entry| entry.path().unwrap().ends_with("problems.json"))
                    .unwrap()
                    .read_to_string(&mut text)
                    .unwrap();
                reasons(&serde_json::from_str::<Value>(&text).unwrap()["items"])
            }
        }
    }

    /// Waits until each view has the problems of these cases, and no others.
    async fn shows(&self, cases: &[Case]) {
        let deadline = Instant::now() + PATIENCE;
        for name in ["dashboard", "site", "metric", "health", "support bundle"] {
            let expected: BTreeSet<_> = cases
                .iter()
                .filter(|case| case.is_at_site || name != "site")
                .map(|case| case.reason.to_owned())
                .collect();
            loop {
                let found = self.view(name, cases).await;
                if found == expected {
                    break;
                }
                let differences: Vec<_> = found.symmetric_difference(&expected).collect();
                assert!(
                    Instant::now() < deadline,
                    "{name}: {differences:?} in {:#}",
                    self.api.get("/sampan/v1/problems").await
                );
                tokio::time::sleep(Duration::from_secs(2)).await;
            }
        }
    }

    fn health(&self, flags: &[&str]) -> Option<i32> {
        self.machines[0].run(&[&["health"], flags].concat()).status.code()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for each kind of problem: .ci/deep diagnosis"]
async fn each_kind_of_problem_shows_in_every_view_until_it_is_cured() {
    let cases: Vec<Case> =
        [of_machines(), of_pods(), of_runs(), of_resources()].into_iter().flatten().collect();
    let mut stage = Stage::start().await;
    for step in cases.iter().flat_map(|case| &case.cause) {
        stage.act(step).await;
    }
    stage.shows(&cases).await;
    // Only the Release is this server's own work.
    assert_eq!(
        [&[][..], &["--ignore-pods"], &["--ignore-pods", "--strict"]].map(|flags| stage.health(flags)),
        [4, 0, 5].map(Some)
    );

    for step in cases.iter().rev().flat_map(|case| &case.cure) {
        stage.act(step).await;
    }
    stage.shows(&[]).await;
    assert_eq!(stage.health(&["--strict", "--wait"]), Some(0));

    // An update that fails leaves the running version, and the machine healthy.
    let update = [central(
        "UpdateFailed",
        "release shop",
        Step::Bundle("3", App::Invalid),
        Step::Bundle("4", App::Works),
    )];
    stage.act(&update[0].cause[0]).await;
    stage.shows(&update).await;
    assert_eq!(stage.health(&[]), Some(0));
    stage.act(&update[0].cure[0]).await;
    stage.shows(&[]).await;

    // A scheduled snapshot is an object, whose deletion deletes the file.
    let files = "/apis/sampan.dev/v1/snapshotfiles";
    let file =
        stage.api.until(files, &|list| list["items"][0]["status"]["sound"] == true).await["items"][0].take();
    let (object, location) = (
        format!("{files}/{}", file["metadata"]["name"].as_str().unwrap()),
        file["status"]["location"].as_str().unwrap(),
    );
    assert!(std::fs::exists(location).unwrap());
    stage.act(&Step::Delete(object.clone())).await;
    stage.api.until(&object, &Value::is_null).await;
    assert!(!std::fs::exists(location).unwrap());
}
