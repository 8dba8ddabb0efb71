//! Releases that come from files. `releases_registry` has those that come from a registry.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::agents::{joining, node_ready};
use crate::cluster::{Cluster, TEST_TIMEOUT, sampan};
use crate::machine::first;

pub(crate) const RELEASE: &str = "/apis/sampan.dev/v1/releases/shop";
const PODS: &str = "/api/v1/namespaces/shop/pods";
const MAPS: &str = "/api/v1/namespaces/shop/configmaps";
/// Every version has the same tag.
const IMAGE: &str = "registry.invalid/app:stable";

/// What the application of a bundle does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum App {
    Works,
    /// It is ready for a moment.
    Crashes,
    /// Its manifests are refused by the API.
    Invalid,
}

/// A directory with a key, in which bundles named `shop` are made.
pub(crate) struct Vendor {
    directory: TempDir,
    /// The number of random bytes in a module.
    pub(crate) padding: usize,
}

impl Vendor {
    pub(crate) fn new() -> Self {
        let vendor = Self { directory: tempfile::tempdir().unwrap(), padding: 8 };
        vendor.ok(&["key", "key.pem"]);
        vendor
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn public_key(&self) -> String {
        std::fs::read_to_string(self.path("key.pem.pub")).unwrap()
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let mut command = sampan();
        command.current_dir(self.directory.path()).env("SAMPAN_DATA_DIR", self.path("none"));
        command.env("DOCKER_CONFIG", self.path("none")).arg("bundle").args(arguments).output().unwrap()
    }

    pub(crate) fn ok(&self, arguments: &[&str]) {
        let output = self.run(arguments);
        assert!(output.status.success(), "{output:?}");
    }

    /// A command that sleeps. No two calls give the same module.
    fn module(&self, app: App) -> Vec<u8> {
        let nanos: u64 = if app == App::Crashes { 200_000_000 } else { 86_400_000_000_000 };
        let mut module = wat::parse_str(format!(
            r#"(module
              (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
              (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
              (memory (export "memory") 1)
              (func (export "_start")
                (i32.store (i32.const 16) (i32.const 1))
                (i64.store (i32.const 24) (i64.const {nanos}))
                (drop (call $poll (i32.const 0) (i32.const 64) (i32.const 1) (i32.const 128)))
                (call $exit (i32.const 3))))"#
        ))
        .unwrap();
        // A custom section named "p", with its size in four groups of seven bits.
        let (size, mut random) = (self.padding + 2, vec![0; self.padding]);
        getrandom::fill(&mut random).unwrap();
        module.push(0);
        module.extend(
            [0, 7, 14, 21].map(|shift| ((size >> shift) as u8 & 0x7f) | if shift < 21 { 0x80 } else { 0 }),
        );
        module.extend([1, b'p'].into_iter().chain(random));
        module
    }

    /// Makes `VERSION.bundle`: a namespace, a Deployment, and a ConfigMap that only this version has.
    pub(crate) fn make(&self, version: &str, app: App) -> String {
        std::fs::write(self.path("app.wasm"), self.module(app)).unwrap();
        let env =
            json!([{"name": "VERSION", "value": version}, {"name": "SITE", "value": "${SITE:=nowhere}"}]);
        let labels = json!({"app": "web"});
        let pod = json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "c", "image": IMAGE, "env": env}]});
        let list = json!({"apiVersion": "v1", "kind": "List", "items": [
            {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}},
            {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("only-{version}"), "namespace": "shop"}},
            {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "shop"}, "spec": {
                "replicas": if app == App::Invalid { -1 } else { 1 },
                "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": pod},
            }},
        ]});
        std::fs::write(self.path("app.json"), list.to_string()).unwrap();
        let (file, image) = (format!("{version}.bundle"), format!("--image={IMAGE}=app.wasm"));
        self.ok(&["make", &file, "app.json", "--name=shop", "--version", version, "--key=key.pem", &image]);
        file
    }

    /// Makes `VERSION.bundle` of objects in the namespace `shop`, with built-in images.
    pub(crate) fn pack(&self, version: &str, objects: &[Value]) -> String {
        self.pack_with(version, objects, &[])
    }

    /// The same with more flags, such as those for images.
    pub(crate) fn pack_with(&self, version: &str, objects: &[Value], flags: &[&str]) -> String {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        std::fs::write(self.path("app.json"), list.to_string()).unwrap();
        let file = format!("{version}.bundle");
        let arguments = [
            "make",
            &file,
            "app.json",
            "--name=shop",
            "--namespace=shop",
            "--version",
            version,
            "--key=key.pem",
        ];
        self.ok(&[&arguments, flags].concat());
        file
    }

    /// Runs `bundle apply`; returns its error, if any.
    pub(crate) fn apply(&self, file: &str, data_dir: &Path, flags: &[&str]) -> Option<String> {
        let output = self.run_apply(file, data_dir, flags);
        (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Runs `bundle apply --wait`; returns whether it has succeeded, and all that it has printed.
    pub(crate) fn wait(&self, file: &str, data_dir: &Path) -> (bool, String) {
        let output = self.run_apply(file, data_dir, &["--wait"]);
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    fn run_apply(&self, file: &str, data_dir: &Path, flags: &[&str]) -> Output {
        self.run(
            &[&["apply", file, "--key=key.pem.pub", "--data-dir", data_dir.to_str().unwrap()], flags]
                .concat(),
        )
    }
}

/// The API of a site.
pub(crate) struct Site(pub(crate) kube::Client);

impl Site {
    pub(crate) async fn send(&self, method: &str, path: &str, body: &Value) -> Option<Value> {
        let kind = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let request =
            http::Request::builder().method(method).uri(path).header("content-type", kind).body(body);
        self.0.request_text(request.unwrap()).await.ok().map(|text| serde_json::from_str(&text).unwrap())
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        self.send("GET", path, &Value::Null).await.unwrap_or_default()
    }

    /// Waits until the object at a path is as wanted.
    pub(crate) async fn until(&self, path: &str, wanted: &dyn Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let object = self.get(path).await;
            if wanted(&object) {
                return object;
            }
            if Instant::now() > deadline {
                // The summary of a run shows only the first lines.
                let release = self.get(RELEASE).await;
                let (phase, message) = (&release["status"]["phase"], &release["status"]["message"]);
                panic!("{path} is not as wanted; the Release is {phase}: {message}\n{object:#}\n{release:#}");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Creates the Release, or changes its spec.
    pub(crate) async fn configure(&self, spec: Value) {
        let release = json!({"apiVersion": "sampan.dev/v1", "kind": "Release", "metadata": {"name": "shop"}, "spec": spec});
        if self.send("POST", "/apis/sampan.dev/v1/releases", &release).await.is_none() {
            self.send("PATCH", RELEASE, &release).await.unwrap();
        }
    }

    /// Waits for a phase with a message that contains a text.
    pub(crate) async fn reaches(&self, phase: &str, message: &str) -> Value {
        let wanted = |release: &Value| {
            release["status"]["phase"] == phase
                && release["status"]["message"].as_str().unwrap().contains(message)
        };
        self.until(RELEASE, &wanted).await
    }

    /// Checks that a version runs whole, and nothing of another one; returns its pod.
    pub(crate) async fn runs(&self, version: &str) -> Value {
        let is_alone = |pods: &Value| {
            let pod = &pods["items"][0];
            pods["items"][1].is_null()
                && pod["spec"]["containers"][0]["env"][0]["value"] == version
                && pod["status"]["containerStatuses"][0]["ready"] == true
        };
        let pod = self.until(PODS, &is_alone).await["items"][0].take();
        let maps = self.get(MAPS).await;
        let names =
            maps["items"].as_array().unwrap().iter().map(|map| map["metadata"]["name"].as_str().unwrap());
        assert_eq!(names.filter_map(|name| name.strip_prefix("only-")).collect::<Vec<_>>(), [version]);
        assert_eq!(self.get(RELEASE).await["status"]["current"]["version"], version);
        pod
    }
}

fn ready_status(object: &Value) -> &Value {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|condition| condition["type"] == "Ready").map_or(&Value::Null, |ready| &ready["status"])
}

fn image_id(pod: &Value) -> &str {
    pod["status"]["containerStatuses"][0]["imageID"].as_str().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_that_crashes_is_rolled_back_with_its_image_and_versions_only_rise() {
    let (vendor, cluster) = (Vendor::new(), Cluster::start().await);
    let (site, data) = (Site(cluster.client().await), cluster.data_dir());
    site.configure(json!({"minReady": "0s"})).await;
    let invalid = vendor.apply(&vendor.make("1", App::Invalid), &data, &["--wait"]).unwrap();
    assert!(invalid.contains("spec.replicas"), "{invalid}");
    assert!(site.get("/api/v1/namespaces/shop").await.is_null());
    assert_eq!(vendor.apply(&vendor.make("2", App::Works), &data, &["--wait"]), None);
    let before = site.runs("2").await;

    site.configure(json!({"minReady": "1h", "readyTimeout": "4s"})).await;
    let failed = vendor.apply(&vendor.make("3", App::Crashes), &data, &["--wait"]).unwrap();
    assert!(failed.contains("not ready within 4s"), "{failed}");
    site.reaches("RolledBack", "version 3 failed").await;
    assert_eq!(image_id(&site.runs("2").await), image_id(&before));
    site.until("/api/v1/events?fieldSelector=reason%3DRolledBack", &|events| events["items"][0].is_object())
        .await;

    assert!(vendor.apply("3.bundle", &data, &[]).unwrap().contains("not tried again"));
    let older = vendor.make("1", App::Works);
    assert!(vendor.apply(&older, &data, &[]).unwrap().contains("older than the running version 2"));
    site.configure(json!({"minReady": "0s", "readyTimeout": "5m"})).await;
    assert_eq!(vendor.apply(&older, &data, &["--allow-downgrade", "--wait"]), None);
    assert_ne!(image_id(&site.runs("1").await), image_id(&before));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_kill_a_release_is_ready_only_when_its_node_confirms_it() {
    let (vendor, mut server) = (Vendor::new(), first(&[]).await);
    let mut agent = joining("edge", &server);
    agent.spawn();
    let site = Site(server.client().await);
    node_ready(&site.0, &agent, "True").await;
    site.configure(json!({"minReady": "0s"})).await;
    assert_eq!(vendor.apply(&vendor.make("1", App::Works), &server.data_dir(), &["--wait"]), None);
    let is_ready = |release: &Value| ready_status(release) == "True";
    site.until(RELEASE, &is_ready).await;

    agent.kill();
    server.kill();
    server.start().await;
    assert_eq!(ready_status(&site.get(RELEASE).await), "False");
    let health = server.run(&["health"]);
    assert!(!health.status.success(), "{health:?}");
    // The pod's status stays, so that a server's restart alone takes no pod out of its Services.
    assert_eq!(ready_status(&site.get(PODS).await["items"][0]), "True");

    agent.spawn();
    site.until(RELEASE, &is_ready).await;
    server.ok(&["health", "--wait"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_gets_the_images_first_and_the_switch_waits_for_the_window_and_for_holds() {
    let (vendor, server) = (Vendor::new(), first(&[]).await);
    let mut agent = joining("edge", &server);
    agent.spawn();
    let site = Site(server.client().await);
    node_ready(&site.0, &agent, "True").await;
    let values = json!([{"kind": "ConfigMap", "name": "site", "optional": true}]);
    site.configure(json!({"minReady": "0s", "postBuild": {"substituteFrom": values}})).await;
    assert_eq!(vendor.apply(&vendor.make("1", App::Works), &server.data_dir(), &["--wait"]), None);
    let pod = site.runs("1").await;
    assert_eq!(pod["spec"]["containers"][0]["env"][1]["value"], "nowhere");
    assert_eq!(pod["spec"]["containers"][0]["image"], IMAGE);

    let later = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(72);
    site.configure(json!({"window": {"days": [later.strftime("%a").to_string()]}})).await;
    site.until(RELEASE, &|release| release["status"]["observedGeneration"] == 2).await;
    assert_eq!(vendor.apply(&vendor.make("2", App::Works), &server.data_dir(), &[]), None);
    site.reaches("Waiting", "window opens").await;
    assert_eq!(agent.ok(&["image", "ls"]).matches("app:stable.shop.").count(), 2);

    // A pod that starts before the switch has the old image, although the tag is the same.
    site.send("DELETE", PODS, &Value::Null).await.unwrap();
    site.until(PODS, &|pods| {
        pods["items"][1].is_null() && pods["items"][0]["metadata"]["uid"] != pod["metadata"]["uid"]
    })
    .await;
    let again = site.runs("1").await;
    assert_eq!(image_id(&again), image_id(&pod));
    let hold = json!({"metadata": {"annotations": {"sampan.dev/hold-updates": "true"}}});
    site.send("PATCH", &format!("{PODS}/{}", again["metadata"]["name"].as_str().unwrap()), &hold)
        .await
        .unwrap();
    site.configure(json!({"window": null})).await;
    site.reaches("Waiting", "held by pod shop/web-").await;
    site.configure(json!({"holdTimeout": "1s"})).await;
    site.reaches("Ready", "version 2").await;
    assert_ne!(image_id(&site.runs("2").await), image_id(&pod));

    let map = json!({"metadata": {"name": "site"}, "data": {"SITE": "harbour"}});
    site.send("POST", "/api/v1/namespaces/kube-system/configmaps", &map).await.unwrap();
    site.until(PODS, &|pods| pods["items"][0]["spec"]["containers"][0]["env"][1]["value"] == "harbour").await;
    agent.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bundle_of_an_earlier_version_is_taken_over_and_a_stopped_server_takes_the_next() {
    let (vendor, mut cluster) = (Vendor::new(), Cluster::start().await);
    let (site, data) = (Site(cluster.client().await), cluster.data_dir());
    let map =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "old"}, "data": {"a": "${A}"}});
    let (file, path) = (data.join("manifests/bundle-shop.json"), "/api/v1/namespaces/default/configmaps/old");
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    let list = json!({"apiVersion": "v1", "kind": "List", "items": [map]}).to_string();
    sampan_util::file::replace_private(&file, list.as_bytes()).unwrap();
    let before = site.until(path, &Value::is_object).await;
    cluster.stop();
    cluster.resume().await;
    let site = Site(cluster.client().await);
    site.until(RELEASE, &Value::is_object).await;
    site.configure(json!({"minReady": "0s"})).await;
    site.reaches("Ready", "unversioned").await;
    // The directory of manifests has noticed that the file is gone.
    let forgotten = |inventory: &Value| inventory["data"]["files"] == "{}";
    site.until("/api/v1/namespaces/kube-system/configmaps/test-manifests", &forgotten).await;
    assert_eq!((site.get(path).await, file.exists()), (before, false));

    cluster.kill();
    assert_eq!(vendor.apply(&vendor.make("2", App::Works), &data, &[]), None);
    assert!(
        vendor.apply(&vendor.make("1", App::Works), &data, &[]).unwrap().contains("older than the pending")
    );
    cluster.resume().await;
    let site = Site(cluster.client().await);
    site.reaches("Ready", "version 2").await;
    site.runs("2").await;
    assert!(site.get(path).await.is_null());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_tries_a_variable_from_a_config_map_and_goes_back_to_the_pod_that_still_runs() {
    let (vendor, cluster) = (Vendor::new(), Cluster::start().await);
    let (site, data) = (Site(cluster.client().await), cluster.data_dir());
    let objects = |command: &str| {
        let container = json!({
            "name": "c", "image": "sampan/toolbox", "command": ["sh", "-c", "$(COMMAND)"],
            "envFrom": [{"configMapRef": {"name": "web"}}],
        });
        let labels = json!({"app": "web"});
        let pod = json!({"terminationGracePeriodSeconds": 1, "containers": [container]});
        [
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}),
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "web"}, "data": {"COMMAND": command}}),
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {
                "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod},
            }}),
        ]
    };
    let sole_pod = async || {
        let is_alone = |pods: &Value| pods["items"][1].is_null() && ready_status(&pods["items"][0]) == "True";
        site.until(PODS, &is_alone).await["items"][0]["metadata"]["uid"].take()
    };
    // The first release takes over a workload that knows nothing of its variables' values.
    let deployments = "/apis/apps/v1/namespaces/shop/deployments";
    for (path, object) in ["/api/v1/namespaces", MAPS, deployments].into_iter().zip(objects("sleep 8888")) {
        site.send("POST", path, &object).await.unwrap();
    }
    let first = sole_pod().await;
    site.configure(json!({"minReady": "0s"})).await;
    assert_eq!(vendor.apply(&vendor.pack("1", &objects("sleep 9999")), &data, &["--wait"]), None);
    let second = sole_pod().await;
    assert_ne!(second, first);

    // The broken pod is ready for a moment, which must not end the old one.
    let mut broken = objects("false");
    broken[2]["spec"]["minReadySeconds"] = json!(300);
    site.configure(json!({"readyTimeout": "4s"})).await;
    assert!(vendor.apply(&vendor.pack("2", &broken), &data, &["--wait"]).is_some());
    site.reaches("RolledBack", "version 2 failed").await;
    assert_eq!(sole_pod().await, second);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_brings_the_files_of_a_volume_and_takes_the_settings_of_its_device() {
    let (vendor, cluster) = (Vendor::new(), Cluster::start().await);
    let (site, data) = (Site(cluster.client().await), cluster.data_dir());
    site.configure(json!({"minReady": "0s"})).await;
    let settings = json!({"metadata": {"name": "device-settings"}, "stringData": {"ROOM": "cellar"}});
    site.send("POST", "/api/v1/namespaces/kube-system/secrets", &settings).await.unwrap();
    let container = json!({
        "name": "c", "image": "sampan/toolbox", "command": ["cat", "/files/${ROOM}"],
        "volumeMounts": [{"name": "files", "mountPath": "/files"}],
    });
    let volume = json!({"name": "files", "image": {"reference": "registry.invalid/files:1"}});
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "read"}, "spec": {
        "template": {"spec": {"restartPolicy": "Never", "containers": [container], "volumes": [volume]}},
    }});
    std::fs::create_dir(vendor.path("files")).unwrap();
    // Both versions have the same tag.
    for version in ["1", "2"] {
        std::fs::write(vendor.path("files/cellar"), version).unwrap();
        let file = vendor.pack_with(
            version,
            std::slice::from_ref(&job),
            &["--image=registry.invalid/files:1=files"],
        );
        assert_eq!(vendor.apply(&file, &data, &["--wait"]), None);
        let pods = site.until(PODS, &|pods| pods["items"][1].is_null()).await;
        let log = format!("{PODS}/{}/log", pods["items"][0]["metadata"]["name"].as_str().unwrap());
        assert_eq!(site.get(&log).await.to_string(), version);
    }
}
