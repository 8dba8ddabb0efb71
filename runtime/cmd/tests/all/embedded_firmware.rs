//! A program and its guests talk: by an interface of the program's, and by Services in both directions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use http::{Request, Response};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams};
use parking_lot::Mutex;
use sampan::wasmtime::component::{HasSelf, LinkerInstance};
use sampan::{Caller, Charge, Cluster, Error, Handle, Interface, wasmtime};
use sampan_util::error::chain;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use self::bindings::test::device::probe;
use crate::cluster::{TEST_TIMEOUT, range, services};
use crate::node_directory::NodeDirectory;
use crate::privileges::Privileges;

#[allow(unreachable_pub, dead_code, reason = "generated code")]
mod bindings {
    sampan::wasmtime::component::bindgen!({
        inline: "package test:device@1.2.0; interface probe { act: func(); } world guest { import probe; }",
        imports: { default: async | trappable },
        wasmtime_crate: sampan::wasmtime,
    });
}

/// A command that calls the interface once. It was built for an earlier version.
pub(crate) const GUEST: &str = r#"(component
    (import "test:device/probe@1.0.0" (instance $probe (export "act" (func))))
    (core func $act (canon lower (func $probe "act")))
    (core module $main
        (import "host" "act" (func $act))
        (func (export "run") (result i32) call $act i32.const 0))
    (core instance $main (instantiate $main (with "host" (instance (export "act" (func $act))))))
    (func $run (result (result)) (canon lift (core func $main "run")))
    (instance $cli (export "run" (func $run)))
    (export "wasi:cli/run@0.2.0" (instance $cli)))"#;
pub(crate) const RESOURCE: &str = "example.com/probe";

/// Records its callers, and misbehaves as the name of the calling pod says.
#[derive(Clone, Default)]
pub(crate) struct Probe(pub(crate) Arc<Mutex<Vec<String>>>);

impl Probe {
    /// Hangs until the test lets it go on.
    fn hang(&self) {
        while !self.0.lock().contains(&"go on".to_owned()) {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

pub(crate) struct Call {
    probe: Probe,
    caller: Caller,
    charge: Option<Charge>,
}

impl Interface for Probe {
    const NAME: &'static str = "test:device/probe@1.2.0";
    type Host = Call;

    fn host(&self, caller: Caller) -> Call {
        Call { probe: self.clone(), caller, charge: None }
    }

    fn define<T: Send + 'static>(
        instance: &mut LinkerInstance<'_, T>,
        host: fn(&mut T) -> &mut Call,
    ) -> wasmtime::Result<()> {
        probe::add_to_linker_instance::<T, HasSelf<Call>>(instance, host)
    }
}

impl probe::Host for Call {
    async fn act(&mut self) -> wasmtime::Result<()> {
        self.probe.0.lock().push(format!("{:?}", self.caller));
        match self.caller.pod() {
            "panics" => panic!("the driver has a bug"),
            "waits" => std::future::pending().await,
            "blocks" => {
                let (probe, caller) = (self.probe.clone(), self.caller.clone());
                let work = move || {
                    futures::executor::block_on(caller.ended());
                    probe.0.lock().push("its caller has ended".to_owned());
                    probe.hang();
                };
                self.caller.blocking(work).await?;
            }
            "panics-aside" => self.caller.blocking(|| panic!("the bus has a bug")).await?,
            "leaves-work" => {
                let probe = self.probe.clone();
                let work = self.caller.blocking(move || {
                    // This outlasts the instance, so that a state which is dropped too early comes first.
                    std::thread::sleep(Duration::from_millis(300));
                    probe.0.lock().push("switched on".to_owned());
                });
                assert!(work.now_or_never().is_none());
            }
            "holds" => self.charge = Some(self.caller.charge(64 << 20)),
            _ => {}
        }
        Ok(())
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        match self.caller.pod() {
            // A second panic during the first one must not abort the process.
            "panics" => panic!("the driver has another bug"),
            "waits" => self.probe.hang(),
            "leaves-work" => self.probe.0.lock().push("switched off".to_owned()),
            _ => {}
        }
    }
}

/// Runs a test beside a cluster, as an ordinary user.
fn with_cluster(probe: Probe, test: impl AsyncFnOnce(&Cluster)) {
    stop_after(RESOURCE, probe, test).unwrap();
}

/// The same, with the outcome of the cluster's stop. A host that outlives its cluster holds `resource` in the whole process.
fn stop_after(resource: &str, probe: Probe, test: impl AsyncFnOnce(&Cluster)) -> Result<(), Error> {
    let run = async move {
        let (directory, range) = (NodeDirectory::new(), range());
        directory.assign_loopback_ranges();
        let builder = Cluster::builder(directory.data_dir())
            .option("https-listen-port", "0")
            .option("ingress-http-port", "0")
            .option("ingress-https-port", "0")
            .option("cluster-cidr", &range)
            .option("service-cidr", services(&range))
            .interface(resource, 2, probe)
            .service("default/firmware", async |request: Request<Bytes>| {
                assert_ne!(request.uri().path(), "/panic");
                Response::new(format!("{} with {} bytes", request.uri(), request.body().len()).into())
            });
        let cluster = builder.start().await.unwrap();
        tokio::time::timeout(TEST_TIMEOUT * 3, test(&cluster)).await.unwrap();
        let stopped = cluster.stop().await;

        // A running node takes a listing for a log collector, and gives the short logs their files.
        let logs = directory.data_dir().join("kubelet/logs");
        std::fs::remove_dir_all(&logs).unwrap();
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(!logs.exists(), "the stopped node has written to its directory");
        stopped
    };
    // Each test has a thread of its own.
    Privileges::usual().limit_this_thread().unwrap();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(run)
}

pub(crate) fn pod(name: &str, container: &Value) -> String {
    let spec =
        json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string()
}

async fn until(mut holds: impl AsyncFnMut() -> bool) {
    while !holds().await {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until a pod's status has this text.
pub(crate) async fn until_status(pods: &Api<Pod>, name: &str, text: &str) {
    let status = async || json!(pods.get(name).await.unwrap().status).to_string();
    let waited = tokio::time::timeout(TEST_TIMEOUT, until(async || status().await.contains(text))).await;
    assert!(waited.is_ok(), "{name} lacks {text}: {}", status().await);
}

#[test]
fn only_granted_pods_call_an_interface_and_a_bad_call_harms_its_caller_alone() {
    let probe = Probe::default();
    with_cluster(probe.clone(), async move |cluster| {
        let handle = cluster.handle();
        let pods: Api<Pod> = Api::default_namespaced(cluster.client().await.unwrap());
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, wat::parse_str(GUEST).unwrap()).unwrap();
        handle.import_image("guest", file.path()).await.unwrap();
        let limits = json!({RESOURCE: 1, "memory": "16Mi"});
        let granted = json!({"name": "c", "image": "guest", "resources": {"limits": limits}});

        handle.apply(&pod("stranger", &json!({"name": "c", "image": "guest"}))).await.unwrap();
        until_status(
            &pods,
            "stranger",
            "imports test:device/probe@1.2.0, which the container is not granted",
        )
        .await;
        let mut problems = handle.watch_problems();
        while !problems.next().await.unwrap().unwrap().iter().any(|it| it.name() == "default/stranger") {}

        handle.apply(&pod("leaves-work", &granted)).await.unwrap();
        until(async || probe.0.lock().len() == 3).await;
        let calls = std::mem::take(&mut *probe.0.lock());
        assert_eq!(calls, ["default/leaves-work/c", "switched on", "switched off"]);

        for (name, outcome) in [
            ("panics", "the driver has a bug"),
            ("panics-aside", "the bus has a bug"),
            ("holds", "OOMKilled"),
        ] {
            handle.apply(&pod(name, &granted)).await.unwrap();
            until_status(&pods, name, outcome).await;
        }

        // The two that hang hold all units, so the scheduler lets the third wait.
        for name in ["waits", "blocks"] {
            handle.apply(&pod(name, &granted)).await.unwrap();
            until(async || probe.0.lock().contains(&format!("default/{name}/c"))).await;
        }
        handle.apply(&pod("works", &granted)).await.unwrap();
        until_status(&pods, "works", "Insufficient example.com/probe").await;
        for name in ["waits", "blocks"] {
            pods.delete(name, &DeleteParams::default()).await.unwrap();
            until(async || pods.get_opt(name).await.unwrap().is_none()).await;
        }
        until_status(&pods, "works", "still holds example.com/probe").await;
        let problems = handle.problems().await.unwrap();
        let held = problems.iter().filter(|problem| problem.reason() == "InterfaceHeld");
        assert!(held.clone().any(|problem| problem.message().contains("default/blocks")), "{problems:?}");
        probe.0.lock().push("go on".to_owned());
        until_status(&pods, "works", "Succeeded").await;
        let callers =
            ["panics", "panics-aside", "holds", "waits", "blocks"].map(|name| format!("default/{name}/c"));
        assert_eq!(probe.0.lock()[..5], callers);
        assert_eq!(probe.0.lock()[5..], ["its caller has ended", "go on", "default/works/c"]);
    });
}

/// Starts a pod that takes both units of a resource.
async fn start_holder(cluster: &Cluster, name: &str, resource: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, wat::parse_str(GUEST).unwrap()).unwrap();
    cluster.handle().import_image("guest", file.path()).await.unwrap();
    let granted = json!({"name": "c", "image": "guest", "resources": {"limits": {resource: 2}}});
    cluster.handle().apply(&pod(name, &granted)).await.unwrap();
}

/// Runs a pod whose host hangs in its `Drop`.
async fn start_hanging_host(cluster: &Cluster, resource: &str, probe: &Probe) {
    start_holder(cluster, "waits", resource).await;
    until(async || !probe.0.lock().is_empty()).await;
}

#[test]
fn a_stop_waits_for_a_slow_host() {
    let (resource, probe) = ("example.com/slow", Probe::default());
    let stopped = stop_after(resource, probe.clone(), async |cluster| {
        start_hanging_host(cluster, resource, &probe).await;
        let probe = probe.clone();
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_secs(7));
            probe.0.lock().push("go on".to_owned());
        });
    });
    stopped.unwrap();
    assert_eq!(*probe.0.lock(), ["default/waits/c", "go on"]);
}

#[test]
fn a_host_that_hangs_fails_the_stop_and_keeps_its_unit_from_the_next_cluster() {
    let (resource, probe) = ("example.com/hanging", Probe::default());
    let stopped = stop_after(resource, probe.clone(), async |cluster| {
        start_hanging_host(cluster, resource, &probe).await
    });
    let (error, held) = (stopped.unwrap_err(), "pod default/waits still holds example.com/hanging");
    assert!(matches!(error, Error::InterfaceHeld(_)), "{error:?}");
    assert!(chain(&error).contains(held), "{error:?}");

    let next = async |cluster: &Cluster| {
        let pods: Api<Pod> = Api::default_namespaced(cluster.client().await.unwrap());
        start_holder(cluster, "works", resource).await;
        until_status(&pods, "works", held).await;
        probe.0.lock().push("go on".to_owned());
        until_status(&pods, "works", "Succeeded").await;
    };
    stop_after(resource, probe.clone(), next).unwrap();
    assert_eq!(*probe.0.lock(), ["default/waits/c", "go on", "default/works/c"]);
}

async fn call(handle: &Handle, url: &str, body: Vec<u8>) -> Result<Response<Bytes>, Error> {
    handle.request(Request::post(url).body(body.into()).unwrap()).await
}

#[test]
fn the_program_serves_a_service_and_calls_one() {
    with_cluster(Probe::default(), async |cluster| {
        let handle = cluster.handle();
        let pods: Api<Pod> = Api::default_namespaced(cluster.client().await.unwrap());
        let missing = call(&handle, "http://web", Vec::new()).await.unwrap_err();
        assert!(chain(&missing).contains("no service default/web"), "{missing:?}");
        let manifests = "
            {apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {containers: [{name: c, image: sampan/hello-http}]}}
            ---
            {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
            ---
            {apiVersion: v1, kind: Service, metadata: {name: firmware}, spec: {ports: [{port: 8000}]}}";
        let manifests: Vec<_> = manifests.lines().map(str::trim).collect();
        handle.apply(&manifests.join("\n")).await.unwrap();
        let greets = |response: Response<Bytes>| response.body().starts_with(b"Hello");
        until(async || call(&handle, "http://web.default/", Vec::new()).await.is_ok_and(greets)).await;

        let script = "wget -qO- http://firmware:8000/relay | grep -x '/relay with 0 bytes'";
        let client = json!({"name": "c", "image": "sampan/toolbox", "command": ["sh", "-c", script]});
        handle.apply(&pod("client", &client)).await.unwrap();
        until_status(&pods, "client", "Succeeded").await;

        let policy = |egress: Value| {
            let spec = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": egress});
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "p"}, "spec": spec})
        };
        let dns = json!({"ports": [{"port": 53, "protocol": "UDP"}]});
        let firmware = json!({"to": [{"ipBlock": {"cidr": "127.0.0.1/32"}}]});
        for (name, egress, wanted) in [("denied", json!([dns]), "!"), ("allowed", json!([dns, firmware]), "")]
        {
            handle.apply(&policy(egress).to_string()).await.unwrap();
            // The node learns of the policy a moment later.
            let script = format!("until {wanted} wget -qO- http://firmware:8000/; do sleep 1; done");
            let client = json!({"name": "c", "image": "sampan/toolbox", "command": ["sh", "-c", script]});
            handle.apply(&pod(name, &client)).await.unwrap();
            until_status(&pods, name, "Succeeded").await;
        }

        let url = |path: &str| format!("http://firmware:8000{path}");
        assert_eq!(call(&handle, &url("/panic"), Vec::new()).await.unwrap().status(), 500);
        assert_eq!(
            call(&handle, &url("/a?b"), vec![0; 1 << 20]).await.unwrap().body(),
            "/a?b with 1048576 bytes"
        );
        let mut stream = handle.connect("firmware", 8000).await.unwrap();
        stream.write_all(b"POST / HTTP/1.1\r\ncontent-length: 1048577\r\n\r\n").await.unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 413");

        let mistaken = handle.apply(&format!("{}\n---\nkind: [", pod("never", &client))).await;
        assert!(matches!(mistaken, Err(Error::Operation(_))), "{mistaken:?}");
        assert!(pods.get_opt("never").await.unwrap().is_none());
    });
}
