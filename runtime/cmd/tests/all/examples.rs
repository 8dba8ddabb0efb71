//! Applies every example and checks what its README says.

use std::time::{Duration, Instant};

use futures::AsyncReadExt as _;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service};
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, LogParams, Patch,
    PatchParams, PostParams,
};
use sampan_linux::testing::Containerd;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::agents::{joining, node_ready};
use crate::cluster::{Cluster, TEST_TIMEOUT, free_port, is_ready};
use crate::machine::first;
use crate::privileges::Privileges;
use crate::releases::{Site, Vendor};
use crate::request::Request;

fn documents(file: &str) -> Vec<serde_json::Value> {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples").join(file);
    let text = std::fs::read_to_string(&path).unwrap();
    text.split("\n---\n").map(|document| serde_saphyr::from_str(document).unwrap()).collect()
}

async fn create<K>(cluster: &Cluster, object: &serde_json::Value)
where
    K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>
        + DeserializeOwned
        + serde::Serialize
        + Clone
        + std::fmt::Debug,
{
    let object: K = serde_json::from_value(object.clone()).unwrap();
    Api::<K>::default_namespaced(cluster.client().await)
        .create(&PostParams::default(), &object)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hello() {
    let cluster = Cluster::start().await;
    for object in documents("hello/config.yaml") {
        match object["kind"].as_str().unwrap() {
            "ConfigMap" => create::<ConfigMap>(&cluster, &object).await,
            "Secret" => create::<Secret>(&cluster, &object).await,
            kind => panic!("unexpected {kind}"),
        }
    }
    for object in documents("hello/pods.yaml") {
        cluster.create_pod(object).await;
    }
    cluster.wait_for_phase("hello", "Succeeded").await;
    let log = cluster.pods().await.logs("hello", &LogParams::default()).await.unwrap();
    assert!(log.contains("Ahoy") && log.contains("captain"), "{log}");
    cluster.wait_for("hello-http", is_ready).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hello_with_one_command() {
    let files = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello");
    let cluster = Cluster::start_with(&[files]).await;
    let said = cluster.said("Everything runs.\n\n  page  ").await;
    assert!(said.contains("deployment.apps/page created"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_device_settings_a_workload_follows_its_secrets() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("device.env"), "PASSWORD=007").unwrap();
    let manifests = "{apiVersion: v1, kind: Secret, metadata: {name: a}, stringData: {GREETING: '${PASSWORD}'}}\n---\n\
        {apiVersion: apps/v1, kind: Deployment, metadata: {name: a}, spec: {selector: {matchLabels: {a: b}}, template: \
        {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: sampan/hello-http, envFrom: [{secretRef: {name: a}}]}]}}}}";
    std::fs::write(folder.path().join("app.yaml"), manifests).unwrap();
    let mut cluster = Cluster::start_with(&[folder.path().to_str().unwrap()]).await;
    cluster.said("Everything runs.").await;
    let secrets: Api<Secret> = Api::default_namespaced(cluster.client().await);
    assert_eq!(secrets.get("a").await.unwrap().data.unwrap()["GREETING"].0, b"007");
    cluster.stop();
    std::fs::write(folder.path().join("device.env"), "PASSWORD=008").unwrap();
    cluster.resume().await;
    let deployments: Api<Deployment> = Api::default_namespaced(cluster.client().await);
    let is_second = |deployment: &Deployment| deployment.metadata.generation > Some(1);
    eventually(&cluster, "a rollout", async || deployments.get("a").await.ok().filter(is_second)).await;
}

/// Starts `sampan dev examples/NAME`.
async fn example(name: &str, flags: &[&str]) -> Cluster {
    example_as(Privileges::usual(), name, flags).await
}

async fn example_as(privileges: Privileges, name: &str, flags: &[&str]) -> Cluster {
    let files = format!("{}/../../examples/{name}", env!("CARGO_MANIFEST_DIR"));
    let cluster = Cluster::start_as(privileges, &[&[files.as_str()], flags].concat()).await;
    cluster.said("Everything runs.").await;
    cluster
}

/// Repeats a request until its outcome contains this text: the response's body and status code, or the error.
pub(crate) async fn answers(cluster: &Cluster, request: Request, part: &str) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let text = request.send().await.map_or_else(|error| error, |(code, body)| format!("{body} {code}"));
        if text.contains(part) {
            return;
        }
        assert!(Instant::now() < deadline, "{request:?}, wanted {part:?}: {text}\n{}", cluster.errors());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shop() {
    let port = free_port().to_string();
    let mut cluster = example("shop", &["--ingress-http-port", &port, "--ingress-https-port", "0"]).await;
    let url = |path: &str| format!("http://127.0.0.1:{port}{path}");
    answers(&cluster, Request::get(&url("/")), "Harbour shop").await;
    answers(&cluster, Request::get(&url("/api/goods/")), "lantern").await;
    answers(&cluster, Request::post(&url("/api/orders"), "a \"red\" lantern"), r#"["a \"red\" lantern"#)
        .await;
    answers(&cluster, Request::post(&url("/api/orders"), "a\nb"), "one line").await;
    // The order is still stored after a restart.
    cluster.stop();
    cluster.resume().await;
    answers(&cluster, Request::get(&url("/api/orders")), "lantern").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blue_green() {
    let cluster = example("blue-green", &[]).await;
    let services: Api<Service> = Api::default_namespaced(cluster.client().await);
    let address = services.get("page").await.unwrap().spec.unwrap().cluster_ip.unwrap();
    let url = format!("http://{address}:8080/");
    answers(&cluster, Request::get(&url), "Blue from").await;
    for (version, greeting) in [("green", "Green from"), ("blue", "Blue from")] {
        let patch = json!({"spec": {"selector": {"version": version}}});
        services.patch("page", &PatchParams::default(), &Patch::Strategic(patch)).await.unwrap();
        answers(&cluster, Request::get(&url), greeting).await;
    }
}

/// The numbers of the readings in a log.
fn readings(log: &str) -> Vec<u64> {
    let numbers =
        log.lines().filter_map(|line| line.split_once("reading ")?.1.split_once(':')?.0.parse().ok());
    numbers.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn meter() {
    let cluster = example("meter", &[]).await;
    let pods = cluster.pods().await;
    let deployments: Api<Deployment> = Api::default_namespaced(cluster.client().await);
    let deadline = Instant::now() + TEST_TIMEOUT;
    let log_of = async |app: &str| {
        let of_app = ListParams::default().labels(&format!("app={app}"));
        let pod = pods.list(&of_app).await.unwrap().items.pop()?;
        let name = pod.metadata.name?;
        Some((pods.logs(&name, &LogParams::default()).await.unwrap_or_default(), name))
    };
    let until = async |app: &str, enough: &dyn Fn(&str) -> bool| loop {
        if let Some((log, name)) = log_of(app).await.filter(|(log, _)| enough(log)) {
            return (log, name);
        }
        assert!(Instant::now() < deadline, "{app}: {:?}\n{}", log_of(app).await, cluster.errors());
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    let scale = async |replicas: i32| {
        let patch = json!({"spec": {"replicas": replicas}});
        deployments.patch("collector", &PatchParams::default(), &Patch::Merge(patch)).await.unwrap();
    };
    // The handler has got a reading, and has published.
    until("collector", &|log| log.contains("meter/alarm: ")).await;
    let (_, name) = until("collector", &|log| readings(log).len() >= 2).await;
    let followed = LogParams { follow: true, ..LogParams::default() };
    let mut stream = std::pin::pin!(pods.log_stream(&name, &followed).await.unwrap());
    scale(0).await;
    let mut before = String::new();
    stream.read_to_string(&mut before).await.unwrap();
    // The gateway is replaced during the outage.
    let outage =
        |log: &str| log.rsplit("connected").next().unwrap().matches("readings are kept").count() >= 4;
    let (_, gateway) = until("gateway", &outage).await;
    let maps: Api<ConfigMap> = Api::default_namespaced(cluster.client().await);
    let debug = Patch::Merge(json!({"data": {"LOG_LEVEL": "debug"}}));
    maps.patch("gateway", &PatchParams::default(), &debug).await.unwrap();
    until("gateway", &|log| !readings(log).is_empty()).await;
    let restart = Patch::Merge(json!({"spec": {"template": {"metadata": {"annotations": {"run": "2"}}}}}));
    deployments.patch("gateway", &PatchParams::default(), &restart).await.unwrap();
    let newest = eventually(&cluster, "another gateway", async || {
        readings(&log_of("gateway").await.filter(|(_, name)| *name != gateway)?.0).pop()
    })
    .await;
    scale(1).await;
    let (after, _) = until("collector", &|log| readings(log).contains(&newest)).await;
    // No reading is missing; the last ones are sent again if their acknowledgements were lost.
    let (before, after) = (readings(&before), readings(&after));
    let last = *before.last().unwrap();
    assert!((last.saturating_sub(9)..=last + 1).contains(&after[0]), "{before:?}, then {after:?}");
    assert!(after.windows(2).all(|pair| pair[1] == pair[0] + 1), "{after:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateway() {
    let cluster = example("gateway", &[]).await;
    let client = cluster.client().await;
    let page = async |path: &str| {
        let path = format!("/api/v1/namespaces/default/services/page:8080/proxy{path}");
        client.request_text(http::Request::get(path).body(Vec::new()).unwrap()).await.ok()
    };
    let readings = eventually(&cluster, "a reading on the page", async || {
        let meters: serde_json::Value = serde_json::from_str(&page("/readings").await?).unwrap();
        meters.get("meter/1").cloned()
    })
    .await;
    let power = readings["fields"]["power"].as_i64().unwrap();
    assert!((200..=3000).contains(&power), "{readings}");
    assert_eq!(readings["overload"], power > 2000);
    assert!(page("/").await.unwrap().contains("<h1>Gateway</h1>"));
    // `.ci/deep gateway` follows the chart's minutes through kills.
    let history = eventually(&cluster, "the history", async || page("/history").await).await;
    assert!(serde_json::from_str::<serde_json::Value>(&history).unwrap().is_object(), "{history}");
    // Readings and the rule's messages cross the bridge.
    let pods = cluster.pods().await;
    eventually(&cluster, "a reading in the cloud", async || {
        let collector =
            pods.list(&ListParams::default().labels("app=collector")).await.unwrap().items.pop()?;
        let log = pods.logs(&collector.metadata.name?, &LogParams::default()).await.ok()?;
        (log.contains("sites/1/modbus/meter/1/readings {") && log.contains("sites/1/alarms/meter/1 {"))
            .then_some(())
    })
    .await;
}

/// Repeats a look at the cluster until it finds something.
pub(crate) async fn eventually<T>(cluster: &Cluster, what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "{what}: {}", cluster.errors());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator() {
    let cluster = example("operator", &[]).await;
    let (client, pods, delete) = (cluster.client().await, cluster.pods().await, DeleteParams::default());
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("examples.sampan.dev", "v1", "Greeter"));
    let greeters: Api<DynamicObject> = Api::default_namespaced_with(client.clone(), &kind);
    let deployments: Api<Deployment> = Api::default_namespaced(client.clone());
    let leases: Api<Lease> = Api::default_namespaced(client);
    let url_with = async |replicas: u32| {
        let status = greeters.get("harbour").await.ok()?.data["status"].take();
        status["url"].as_str().filter(|_| status["readyReplicas"] == replicas).map(str::to_owned)
    };
    let url = eventually(&cluster, "a status", async || url_with(1).await).await;
    answers(&cluster, Request::get(&url), "Ahoy from").await;

    let holder = async || leases.get("greeter-operator").await.ok()?.spec?.holder_identity;
    let first = holder().await.unwrap();
    let leader = first.split_once('_').unwrap().0;
    for pod in pods.list(&ListParams::default().labels("app=operator")).await.unwrap() {
        let name = pod.metadata.name.unwrap();
        let log = pods.logs(&name, &LogParams::default()).await.unwrap();
        assert_eq!(log.contains("this replica leads"), name == leader, "{name}: {log}");
    }
    pods.delete(leader, &delete).await.unwrap();
    eventually(&cluster, "another leader", async || holder().await.filter(|next| *next != first)).await;
    let change = Patch::Merge(json!({"spec": {"greeting": "Moin", "replicas": 3}}));
    greeters.patch("harbour", &PatchParams::default(), &change).await.unwrap();
    eventually(&cluster, "three replicas", async || url_with(3).await).await;
    answers(&cluster, Request::get(&url), "Moin from").await;

    deployments.delete("harbour", &delete).await.unwrap();
    eventually(&cluster, "a new deployment", async || deployments.get("harbour").await.ok()).await;
    greeters.delete("harbour", &delete).await.unwrap();
    eventually(&cluster, "no deployment", async || deployments.get("harbour").await.err()).await;
}

#[ignore = "needs root, containerd and redis-server"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shop_database() {
    let containerd = Containerd::start();
    containerd.import_program("docker.io/library/redis:7.2-alpine", "/usr/bin/redis-server");
    let (port, socket) = (free_port().to_string(), containerd.socket().display().to_string());
    let flags =
        ["--ingress-http-port", &port, "--ingress-https-port", "0", "--container-runtime-endpoint", &socket];
    let mut cluster = example_as(Privileges::Root, "shop-database", &flags).await;
    let url = format!("http://127.0.0.1:{port}/api/orders");
    answers(&cluster, Request::get(&url), "[]").await;
    answers(&cluster, Request::post(&url, "thé"), r#"["thé"]"#).await;
    let (pods, first) = (cluster.pods().await, cluster.wait_for("database-0", is_ready).await.metadata.uid);
    pods.delete("database-0", &DeleteParams::default()).await.unwrap();
    let replaced = async || pods.get("database-0").await.ok().filter(|pod| pod.metadata.uid != first);
    eventually(&cluster, "another database pod", replaced).await;
    answers(&cluster, Request::post(&url, "rope"), r#"["thé","rope""#).await;
    cluster.stop();
}

/// Lisbon has no gateway here. `.ci/network/fleet-scenario` goes on with updates, and with requests at each site.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fleet() {
    let (vendor, server) = (Vendor::new(), first(&[]).await);
    let api = Site(server.client().await);
    let mut agents = ["graz", "oslo"].map(|name| joining(name, &server));
    agents.iter_mut().for_each(|agent| agent.spawn());
    for object in documents("fleet/sites.yaml") {
        let path = match object["metadata"]["namespace"].as_str() {
            Some(namespace) => format!("/api/v1/namespaces/{namespace}/configmaps"),
            None => "/api/v1/namespaces".to_owned(),
        };
        api.send("POST", &path, &object).await.unwrap();
    }
    for agent in &agents {
        node_ready(&api.0, agent, "True").await;
        let site = json!({"metadata": {"labels": {"sampan.dev/site": agent.name}}});
        api.send("PATCH", &format!("/api/v1/nodes/{}", agent.name), &site).await.unwrap();
    }
    let mut spec = documents("fleet/release.yaml")[0]["spec"].take();
    spec["minReady"] = json!("0s");
    api.configure(spec).await;
    let shop = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/fleet/shop");
    vendor.ok(&["make", "shop.bundle", shop, "--version=1", "--key=key.pem"]);
    assert_eq!(vendor.apply("shop.bundle", &server.data_dir(), &["--wait"]), None);
    api.reaches("Ready", "version 1 runs at 2 of 3 sites, 1 offline").await;
    for (site, greeting) in [("graz", "Servus in graz, version 1,"), ("oslo", "Hei in oslo, version 1,")] {
        let pods = api.get(&format!("/api/v1/namespaces/site-{site}/pods")).await;
        let pod = &pods["items"][0]["spec"];
        assert_eq!(pod["nodeName"], site);
        assert_eq!(pod["containers"][0]["env"][0]["value"], greeting);
    }
    agents.iter_mut().for_each(|agent| agent.stop());
}

/// The example's simulated controller, which ends with this value.
struct Controller(std::process::Child);

impl Controller {
    /// It keeps its certificate below `temporary`.
    fn start(temporary: &std::path::Path) -> Self {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/opcua/server.py");
        Self(std::process::Command::new("python3").arg(script).env("TMPDIR", temporary).spawn().unwrap())
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs asyncua and the port 4840; .ci/run runs it"]
async fn opcua() {
    let temporary = tempfile::tempdir().unwrap();
    let controller = Controller::start(temporary.path());
    // The client is ready only while it has values and a broker.
    let cluster = example("opcua", &[]).await;
    let pods = cluster.pods().await;
    let client = pods.list(&ListParams::default().labels("app=opcua")).await.unwrap().items.remove(0);
    let name = client.metadata.name.unwrap();
    let is_unreachable =
        |pod: &k8s_openapi::api::core::v1::Pod| json!(pod.status).to_string().contains("PeerUnreachable");

    drop(controller);
    cluster.wait_for(&name, is_unreachable).await;
    let _controller = Controller::start(temporary.path());
    cluster.wait_for(&name, |pod| is_ready(pod) && !is_unreachable(pod)).await;
}

#[test]
fn every_example_has_a_test() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples");
    let mut names: Vec<String> = std::fs::read_dir(root)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    assert_eq!(
        names,
        [
            // Its test is .ci/usage/appliance-scenario.
            "appliance",
            "blue-green",
            // Its test is `.ci/manual/run SAMPAN tutorial-application`.
            "cold-store",
            "fleet",
            "gateway",
            "hello",
            "meter",
            "opcua",
            "operator",
            "shop",
            "shop-database"
        ],
        "a new example needs a test here"
    );
}
