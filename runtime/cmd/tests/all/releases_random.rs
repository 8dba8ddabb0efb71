//! Random sequences of releases, migrations, failures, kills, restores and replaced devices. After each step, all bytes that
//! were written to a claim are still there or in a directory that the Release names, the generated password is the same, and
//! the Release is ready only while its workloads answer.
//!
//! `RELEASE_SEEDS=FROM..TO` selects the seeds. A seed decides the steps, but not the moments at which kills strike.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::cluster::TEST_TIMEOUT;
use crate::machine::Machine;
use crate::releases::{RELEASE, Site, Vendor};
use crate::releases_charts::{CORE, annotated, claim, directory, hook, object, template};
use crate::request::Request;
use crate::unattended::gateway;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/shop/deployments";
/// So often in a row the status may lag behind the workloads. Each look takes three requests, so load slows both.
const MAX_STALE_LOOKS: u32 = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Release,
    /// A release with a pod that never gets ready.
    BadRelease,
    /// The server is killed during a release.
    Kill,
    /// Somebody breaks a running workload.
    Break,
    /// The server goes back to the snapshot from before the last release.
    Restore,
    /// A release migrates a claim and fails after the customer has written to it.
    BadMigration,
    /// The machine dies, and its snapshot is restored on another one.
    Replace,
}

struct Game {
    state: u64,
    version: u32,
    vendor: Vendor,
    server: Machine,
    site: Site,
    /// The bytes that were written to each claim.
    written: BTreeMap<String, Vec<u8>>,
    /// What the device has generated.
    password: Value,
}

impl Game {
    /// A number below `limit`, by Knuth's linear congruential generator.
    fn below(&mut self, limit: usize) -> usize {
        self.state =
            self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.state >> 33) as usize % limit
    }

    /// A bundle with one or two Deployments, whose claims come and go.
    fn bundle(&mut self, step: Step) -> String {
        self.version += 1;
        let mut objects = Vec::new();
        for app in ["a", "b"].into_iter().take(1 + self.below(2)) {
            let name = format!("{app}-{}", self.below(2));
            let port = if step == Step::BadRelease { 9 } else { 8080 };
            let probe = json!({"tcpSocket": {"port": port}, "periodSeconds": 1});
            let template =
                template(app, &name, json!({"image": "sampan/hello-http", "readinessProbe": probe}));
            let spec = json!({"selector": {"matchLabels": {"app": app}}, "strategy": {"type": "Recreate"}, "template": template});
            objects.extend([claim(&name), object("apps/v1", "Deployment", app, json!({"spec": spec}))]);
        }
        let secret =
            object("v1", "Secret", "db", json!({"stringData": {"password": self.version.to_string()}}));
        objects.extend([claim("data"), annotated(secret, json!({"sampan.dev/generate": "password"}))]);
        let migration = format!("echo {} >/data/schema", self.version);
        let mut migrate = hook("migrate", "pre-install,pre-upgrade", ("0", ""), &migration);
        // A kill may end its pod, which counts as a failure.
        migrate["spec"]["backoffLimit"] = 1.into();
        objects.push(migrate);
        if step == Step::BadMigration {
            objects.push(hook(
                "check",
                "post-upgrade",
                ("0", ""),
                "until test -e /data/orders; do sleep 0.1; done; false",
            ));
        }
        self.vendor.pack(&self.version.to_string(), &objects)
    }

    async fn start(&mut self) {
        self.server.start().await;
        self.site = Site(self.server.client().await);
    }

    async fn play(&mut self, step: Step) {
        let snapshot = self.vendor.path("snapshot").display().to_string();
        match step {
            Step::Break => {
                let nowhere = json!({"spec": {"template": {"spec": {"nodeSelector": {"no": "node"}}}}});
                self.site.send("PATCH", &format!("{DEPLOYMENTS}/a"), &nowhere).await.unwrap();
                self.site
                    .until(RELEASE, &|release| release["status"]["conditions"][0]["status"] == "False")
                    .await;
                let anywhere = json!({"spec": {"template": {"spec": {"nodeSelector": null}}}});
                self.site.send("PATCH", &format!("{DEPLOYMENTS}/a"), &anywhere).await.unwrap();
            }
            Step::Restore => {
                self.server.stop();
                self.server.ok(&["snapshot", "restore", &snapshot]);
                self.start().await;
            }
            Step::Replace => {
                let [file, passphrase] =
                    ["with-data", "passphrase"].map(|name| self.vendor.path(name).display().to_string());
                std::fs::write(&passphrase, "a long passphrase").unwrap();
                self.server.ok(&["snapshot", "save", "--force", &file, "--passphrase-file", &passphrase]);
                self.server.kill();
                std::fs::remove_dir_all(self.server.data_dir()).unwrap();
                self.server.ok(&["snapshot", "restore", &file, "--passphrase-file", &passphrase]);
                self.start().await;
                // An earlier snapshot would name a bundle that has died with the machine, and data that no claim had is gone too.
                self.server.ok(&["snapshot", "save", "--force", "--without-data", &snapshot]);
                let claims = self.site.get(&format!("{CORE}/persistentvolumeclaims")).await;
                self.written.retain(|name, _| {
                    claims["items"].as_array().unwrap().iter().any(|claim| claim["metadata"]["name"] == *name)
                });
            }
            Step::Release | Step::BadRelease | Step::Kill | Step::BadMigration => {
                self.site
                    .configure(json!({"minReady": "0s", "readyTimeout": "5m", "copyClaims": true}))
                    .await;
                self.server.ok(&["snapshot", "save", "--force", "--without-data", &snapshot]);
                self.release(step).await;
            }
        }
    }

    async fn release(&mut self, step: Step) {
        let (bundle, data) = (self.bundle(step), self.server.data_dir());
        let flags: &[&str] = if step == Step::Release { &["--wait"] } else { &[] };
        assert_eq!(self.vendor.apply(&bundle, &data, flags), None);
        let version = self.version.to_string();
        match step {
            Step::BadRelease => {
                self.site.reaches("Verifying", "").await;
                self.site.configure(json!({"readyTimeout": "1s"})).await;
                self.site
                    .until(RELEASE, &|release| release["status"]["failed"][0]["version"] == version)
                    .await;
                self.site.configure(json!({"readyTimeout": "5m"})).await;
            }
            Step::BadMigration => {
                let migrated = directory(&self.site, "data").await;
                let schema =
                    || std::fs::read_to_string(migrated.join("schema")).unwrap_or_default().trim().to_owned();
                self.site.reaches("Verifying", "waiting for a post-upgrade hook").await;
                assert_eq!(schema(), version);
                std::fs::write(migrated.join("orders"), &version).unwrap();
                let status =
                    self.site.reaches("RolledBack", &format!("version {version} failed")).await["status"]
                        .take();
                assert_ne!(schema(), version);
                let kept = status["keptData"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .find(|kept| kept["claim"] == "shop/data")
                    .unwrap();
                assert_eq!(
                    std::fs::read_to_string(format!("{}/orders", kept["path"].as_str().unwrap())).unwrap(),
                    version
                );
            }
            Step::Kill => {
                tokio::time::sleep(Duration::from_millis(self.below(1500) as u64)).await;
                self.server.kill();
                self.start().await;
                self.site.until(RELEASE, &|release| release["status"]["current"]["version"] == version).await;
            }
            _ => assert!(self.answers().await, "bundle apply --wait has succeeded too early"),
        }
    }

    /// Whether a pod of each Deployment answers.
    async fn answers(&self) -> bool {
        let (deployments, pods) =
            (self.site.get(DEPLOYMENTS).await, self.site.get(&format!("{CORE}/pods")).await);
        for deployment in deployments["items"].as_array().unwrap() {
            let is_own = |pod: &&Value| pod["metadata"]["labels"]["app"] == deployment["metadata"]["name"];
            let pod = pods["items"].as_array().unwrap().iter().find(is_own);
            let Some(address) = pod.and_then(|pod| pod["status"]["podIP"].as_str()) else { return false };
            if !matches!(Request::get(&format!("http://{address}:8080/")).send().await, Ok((200, _))) {
                return false;
            }
        }
        true
    }

    /// Waits until the application answers again, checks all claims, and writes to those in use.
    async fn check(&mut self) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        let mut wrong = 0;
        loop {
            let (status, answers) = (self.site.get(RELEASE).await["status"].take(), self.answers().await);
            if status["next"].is_null() && status["unready"].is_null() && answers {
                break;
            }
            // After a start, all statuses are old until the node has reported.
            wrong = if status["conditions"][0]["status"] == "True" && !answers { wrong + 1 } else { 0 };
            assert!(
                wrong < MAX_STALE_LOOKS,
                "the release is shown as ready, but does not answer: {status:#}"
            );
            assert!(Instant::now() < deadline, "{status:#}\n{}", self.server.errors());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let password = self.site.get(&format!("{CORE}/secrets/db")).await["data"]["password"].take();
        if self.password.is_null() {
            self.password = password.clone();
        }
        assert!(password.is_string() && password == self.password, "the generated password has changed");
        // No object may name the directory of a claim that is younger than a restored snapshot.
        let volumes = std::fs::read_dir(self.server.data_dir().join("storage")).unwrap();
        let files: Vec<_> =
            volumes.filter_map(|volume| std::fs::read(volume.unwrap().path().join("file")).ok()).collect();
        for (claim, bytes) in &self.written {
            assert!(files.contains(bytes), "the data of {claim} is lost");
        }
        for deployment in self.site.get(DEPLOYMENTS).await["items"].as_array().unwrap() {
            let volume = &deployment["spec"]["template"]["spec"]["volumes"][0];
            let claim = volume["persistentVolumeClaim"]["claimName"].as_str().unwrap();
            let (file, line) =
                (directory(&self.site, claim).await.join("file"), format!("{claim} {}\n", self.below(1000)));
            let bytes = self.written.entry(claim.to_owned()).or_default();
            assert_eq!(std::fs::read(&file).unwrap_or_default(), *bytes, "{claim} has other data");
            bytes.extend(line.bytes());
            std::fs::write(file, bytes).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes dozens of releases: .ci/deep rollback"]
async fn no_sequence_of_releases_loses_data_or_shows_a_broken_application_as_ready() {
    use Step::*;
    let seeds = std::env::var("RELEASE_SEEDS").unwrap_or_else(|_| "0..1".to_owned());
    let (from, to) = seeds.split_once("..").unwrap();
    for seed in from.parse::<u64>().unwrap()..to.parse().unwrap() {
        let mut server = gateway(&[]);
        server.start().await;
        let site = Site(server.client().await);
        let mut game = Game {
            state: seed,
            version: 0,
            vendor: Vendor::new(),
            server,
            site,
            written: BTreeMap::new(),
            password: Value::Null,
        };
        // Each seed has every kind of step.
        let mut steps = vec![Release, BadMigration, BadRelease, Kill, Break, Restore, Replace];
        for index in 1..steps.len() {
            steps.swap(index, game.below(index + 1));
        }
        for step in [Release, Release].into_iter().chain(steps).chain([Release]) {
            eprintln!("seed {seed}: {step:?}");
            Box::pin(game.play(step)).await;
            Box::pin(game.check()).await;
        }
    }
}
