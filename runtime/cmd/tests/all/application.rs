//! An application behind a Service on several machines: a server and two agents, and the client on a fourth.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::agents::{create, node_ready, until};
use crate::cluster::TEST_TIMEOUT;
use crate::lab::Lab;
use crate::machine::Machine;

const SERVER: usize = 0;
const FIRST: usize = 1;
const SECOND: usize = 2;

/// Sends a request to the application from a machine of the lab, or from the test itself.
fn fetch(from: Option<&str>, url: &str) -> Result<String, String> {
    let curl = ["curl", "-sSf", "--max-time", "5", url];
    let mut command = match from {
        Some(namespace) => {
            let mut command = Command::new("ip");
            command.args(["netns", "exec", namespace]).args(curl);
            command
        }
        None => {
            let mut command = Command::new(curl[0]);
            command.args(&curl[1..]);
            command
        }
    };
    let output = command.output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}

/// Continuous requests until the test stops them; counts them and records the failed ones.
struct Load {
    stop: Arc<AtomicBool>,
    clients: Vec<std::thread::JoinHandle<(Vec<String>, usize)>>,
}

impl Load {
    fn start(targets: &[(Option<&str>, &str)]) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let clients = targets.iter().map(|(from, url)| {
            let (stop, from, url) = (Arc::clone(&stop), from.map(str::to_owned), (*url).to_owned());
            std::thread::spawn(move || {
                let (mut failed, mut all) = (Vec::new(), 0);
                // A busy machine may need longer for the first requests.
                while !stop.load(Ordering::Relaxed) || all < 20 {
                    all += 1;
                    failed.extend(
                        fetch(from.as_deref(), &url).err().map(|why| format!("{from:?} {url}: {why}")),
                    );
                }
                (failed, all)
            })
        });
        Self { clients: clients.collect(), stop }
    }

    fn none_failed(self) {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            let (failed, all) = client.join().unwrap();
            assert!(failed.is_empty(), "{} of {all} requests failed: {failed:#?}", failed.len());
        }
    }
}

/// A deployment whose pods belong to the service `group`.
fn deployment(name: &str, group: &str, replicas: u32, spec: Value) -> Deployment {
    let mut pod = json!({"containers": [{
        "name": "c", "image": "sampan/hello-http", "ports": [{"containerPort": 8080}],
        "env": [{"name": "GREETING", "value": "Servus"}],
    }]});
    pod.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    serde_json::from_value(json!({"metadata": {"name": name}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name, "group": group}}, "spec": pod},
    }}))
    .unwrap()
}

/// Waits until all replicas are of the newest template and available.
async fn rolled_out(client: &kube::Client, server: &Machine, name: &str) {
    let deployments = Api::<Deployment>::default_namespaced(client.clone());
    until(&format!("{name} rolls out"), server, || async {
        let deployment = deployments.get(name).await.ok()?;
        let (wanted, status) = (deployment.spec?.replicas, deployment.status?);
        let current = status.observed_generation == deployment.metadata.generation;
        let all = [status.replicas, status.updated_replicas, status.available_replicas];
        (current && all.iter().all(|count| *count == wanted)).then_some(())
    })
    .await;
}

/// Makes a service of both kinds: its address and its port on the nodes.
async fn expose(client: &kube::Client, name: &str) -> (String, i32) {
    let services = Api::<Service>::default_namespaced(client.clone());
    let service: Service = serde_json::from_value(json!({"metadata": {"name": name}, "spec": {
        "type": "NodePort", "selector": {"group": name}, "ports": [{"port": 80, "targetPort": 8080}],
    }}))
    .unwrap();
    let spec = services.create(&PostParams::default(), &service).await.unwrap().spec.unwrap();
    (spec.cluster_ip.unwrap(), spec.ports.unwrap()[0].node_port.unwrap())
}

async fn answers(server: &Machine, from: Option<&str>, url: &str, text: &str) {
    until(&format!("{url} answers {from:?} with {text}"), server, || async {
        fetch(from, url).ok().filter(|answer| answer.contains(text))
    })
    .await;
}

/// Another machine can connect to a pod of the first machine by the pod's address: directly, and relayed by the
/// server if the machines cannot reach each other.
async fn by_its_own_address(lab: &Lab, pods: &Api<Pod>, second: &Machine) {
    let web = pods.list(&ListParams::default().labels("app=web")).await.unwrap().items.remove(0);
    let url = format!("http://{}:8080/", web.status.unwrap().pod_ip.unwrap());
    for parted in [false, true, false] {
        lab.part(&[FIRST, SECOND], parted);
        answers(second, Some(lab.namespace(SECOND)), &url, "Servus").await;
    }
}

/// A pod reaches a machine outside the cluster, which has no route to pods: the test's own.
async fn to_the_outside(lab: &Lab, client: &kube::Client, agent: &Machine) {
    let listener = tokio::net::TcpListener::bind((lab.outside(), 0)).await.unwrap();
    let guest = concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/dist/testguest.wasm");
    agent.ok(&["image", "import", "test/guest:1", guest]);
    let args = ["tcp-send", &listener.local_addr().unwrap().to_string(), "ahoy"];
    let containers = json!([{"name": "c", "image": "test/guest:1", "args": args}]);
    let spec = json!({"nodeName": agent.name, "restartPolicy": "Never", "containers": containers});
    create(client, agent, json!({"metadata": {"name": "outward"}, "spec": spec})).await;
    let (_, peer) =
        tokio::time::timeout(TEST_TIMEOUT, listener.accept()).await.expect("the pod connects").unwrap();
    assert_eq!(peer.ip().to_string(), lab.address(SECOND));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes network namespaces, for which it takes root; .ci/run runs it"]
async fn an_application_is_reached_changed_and_kept_on_several_machines() {
    let lab = Lab::new(3);
    let bind = lab.address(SERVER);
    let arguments = ["server", "--cluster-init", "--disable-agent", "--bind-address", &bind];
    let mut server = Machine::inside(lab.namespace(SERVER), "server", &arguments);
    server.start().await;
    let client = server.client().await;
    let agent = |number: usize, name: &str| {
        let token = server.token("agent");
        let arguments = ["agent", "--local-listen-port", "0", "--server", &server.url(), "--token", &token];
        let mut agent = Machine::inside(lab.namespace(number), name, &arguments);
        agent.spawn();
        agent
    };
    let (mut first, second) = (agent(FIRST, "first"), agent(SECOND, "second"));
    for agent in [&first, &second] {
        node_ready(&client, agent, "True").await;
    }

    to_the_outside(&lab, &client, &second).await;

    // All pods are on the first machine; all machines can reach them.
    let deployments = Api::<Deployment>::default_namespaced(client.clone());
    let web = deployment("web", "web", 3, json!({"nodeSelector": {"kubernetes.io/hostname": "first"}}));
    deployments.create(&PostParams::default(), &web).await.unwrap();
    rolled_out(&client, &server, "web").await;
    let (address, port) = expose(&client, "web").await;
    let cluster_ip = format!("http://{address}/");
    let on_nodes = [FIRST, SECOND].map(|node| format!("http://{}:{port}/", lab.address(node)));
    for from in [FIRST, SECOND] {
        answers(&second, Some(lab.namespace(from)), &cluster_ip, "Servus").await;
    }
    for url in &on_nodes {
        answers(&second, None, url, "Servus").await;
    }

    let pods = Api::<Pod>::default_namespaced(client.clone());
    by_its_own_address(&lab, &pods, &second).await;

    // A rolling update during which no request fails.
    let load = Load::start(&[
        (Some(lab.namespace(SECOND)), &cluster_ip),
        (Some(lab.namespace(FIRST)), &cluster_ip),
        (None, &on_nodes[1]),
    ]);
    let change = json!({"spec": {"template": {"spec": {"containers": [
        {"name": "c", "env": [{"name": "GREETING", "value": "Moin"}]}
    ]}}}});
    deployments.patch("web", &PatchParams::default(), &Patch::Strategic(&change)).await.unwrap();
    rolled_out(&client, &server, "web").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    load.none_failed();
    answers(&second, Some(lab.namespace(SECOND)), &cluster_ip, "Moin").await;

    // A machine fails: the others serve its requests, and its pods are replaced there.
    let soon = |taint: &str| {
        json!({"key": format!("node.kubernetes.io/{taint}"), "effect": "NoExecute", "operator": "Exists",
            "tolerationSeconds": 1})
    };
    let first_if_possible = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{
        "weight": 100,
        "preference": {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["first"]}]},
    }]}});
    let moves =
        json!({"tolerations": [soon("unreachable"), soon("not-ready")], "affinity": first_if_possible});
    let stays = json!({"nodeSelector": {"kubernetes.io/hostname": "second"}});
    for (name, replicas, spec) in [("moves", 3, moves), ("stays", 1, stays)] {
        let deployment = deployment(name, "kept", replicas, spec);
        deployments.create(&PostParams::default(), &deployment).await.unwrap();
        rolled_out(&client, &server, name).await;
    }
    let on = async |node: &str| {
        let list = pods.list(&ListParams::default().labels("app=moves")).await.unwrap();
        list.items.iter().filter(|pod| pod.spec.as_ref().unwrap().node_name.as_deref() == Some(node)).count()
    };
    assert!(on("first").await > 0, "nothing would be lost");
    let (address, _) = expose(&client, "kept").await;
    let kept_ip = format!("http://{address}/");
    answers(&second, Some(lab.namespace(SECOND)), &kept_ip, "Servus").await;
    lab.plug(FIRST, false);
    first.kill();
    // Some requests wait until the connection to the machine is known to be broken.
    tokio::time::sleep(Duration::from_secs(15)).await;
    let load = Load::start(&[(Some(lab.namespace(SECOND)), &kept_ip)]);
    until("the lost machine's pods are replaced", &server, || async {
        let available = deployments.get("moves").await.ok()?.status?.available_replicas;
        (on("second").await >= 3 && available == Some(3)).then_some(())
    })
    .await;
    load.none_failed();
}
