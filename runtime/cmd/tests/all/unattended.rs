//! Machines that nobody attends to come up: with stray files, another host name, an old kernel, a data directory that
//! has moved or is mounted `noexec`, and without a network. Damaged files are in `damage`.

mod disks;

use std::path::Path;
use std::process::Command;

use k8s_openapi::api::core::v1::{Event, Node, PersistentVolumeClaim, Pod};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, DeleteParams, ListParams, LogParams, PostParams};
use serde_json::{Value, json};

use crate::agents::{create, joining, node_ready, ready, until};
use crate::cluster::{client_of, is_ready, phase_of, range, services};
use crate::lab::Lab;
use crate::machine::Machine;
use crate::preload;
use crate::request::Request;

/// A sole server with a node; not started yet.
pub(crate) fn gateway(arguments: &[&str]) -> Machine {
    let (mut machine, pods) = (Machine::server("gateway", &[]), range());
    machine.set_arguments(&["server", "--bind-address", "127.0.0.1", "--node-ip", "127.0.0.1"]);
    machine.add_arguments(&["--cluster-cidr", &pods, "--service-cidr", &services(&pods)]);
    machine.add_arguments(arguments);
    machine
}

pub(crate) fn web() -> Value {
    json!({"metadata": {"name": "web"}, "spec": {"containers": [{"name": "c", "image": "sampan/hello-http"}]}})
}

/// A pod that runs a shell script once.
pub(crate) fn script(name: &str, script: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"restartPolicy": "Never", "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "c", "image": "sampan/toolbox", "command": ["sh", "-c", script]}]}})
}

/// Waits until the pod `web` is ready with another container than in `before`.
pub(crate) async fn restarted(client: &kube::Client, machine: &Machine, before: &Pod) -> Pod {
    let container = |pod: &Pod| pod.status.as_ref()?.container_statuses.as_ref()?[0].container_id.clone();
    let pods = Api::<Pod>::default_namespaced(client.clone());
    until("the pod runs again", machine, || async {
        pods.get("web").await.ok().filter(|pod| is_ready(pod) && container(pod) != container(before))
    })
    .await
}

/// Creates a pod and waits until it has succeeded; returns it with its log.
async fn complete(machine: &Machine, manifest: Value) -> (Pod, String) {
    let (client, name) = (machine.client().await, manifest["metadata"]["name"].as_str().unwrap().to_owned());
    create(&client, machine, manifest).await;
    let pods = Api::<Pod>::default_namespaced(client);
    let has_ended = |pod: &Pod| matches!(phase_of(pod), "Succeeded" | "Failed");
    let pod = until(&name, machine, || async { pods.get(&name).await.ok().filter(has_ended) }).await;
    let log = pods.logs(&name, &LogParams::default()).await.unwrap_or_default();
    assert_eq!(phase_of(&pod), "Succeeded", "{log}\n{:?}", pod.status);
    (pod, log)
}

fn run(command: &str) {
    let mut words = command.split(' ');
    let output = Command::new(words.next().unwrap()).args(words).output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
}

fn add_stray_entries(directory: &Path) {
    for name in ["lost+found", "old backup"] {
        std::fs::create_dir_all(directory.join(name)).unwrap();
    }
    for name in ["README.txt", ".DS_Store", "left.new"] {
        std::fs::write(directory.join(name), "note").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stray_entries_and_another_host_name_stop_neither_a_server_nor_an_agent() {
    let mut server = gateway(&[]);
    sampan_util::file::make_private_dir(&server.data_dir()).unwrap();
    add_stray_entries(&server.data_dir());
    add_stray_entries(&server.data_dir().join("db"));
    server.start().await;
    let mut agent = joining("edge", &server);
    sampan_util::file::make_private_dir(&agent.data_dir().join("tls")).unwrap();
    add_stray_entries(&agent.data_dir());
    agent.spawn();
    let client = server.client().await;
    node_ready(&client, &agent, "True").await;
    let mut pod = web();
    pod["spec"]["nodeName"] = "edge".into();
    create(&client, &agent, pod).await;
    let before = ready(&client, &agent, "web").await;
    for machine in [&mut agent, &mut server] {
        machine.stop();
        for name in ["tls", "agent", "images", "runtime/files", "kubelet", "kubelet/journal", "db/wal"] {
            if machine.data_dir().join(name).exists() {
                add_stray_entries(&machine.data_dir().join(name));
            }
        }
        // Without --node-name, the host name is another one than the name of the first start.
        machine.name.clear();
    }
    server.start().await;
    agent.spawn();
    restarted(&client, &agent, &before).await;
    let nodes = Api::<Node>::all(client).list(&ListParams::default()).await.unwrap();
    let names: Vec<_> = nodes.into_iter().filter_map(|node| node.metadata.name).collect();
    assert_eq!(names, ["edge", "gateway"]);
    assert!(server.data_dir().join("README.txt").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_in_volumes_are_read_on_a_kernel_without_newer_system_calls() {
    let directory = tempfile::tempdir().unwrap();
    let library = preload::library(directory.path(), "old_kernel");
    let mut server = gateway(&[]);
    server.set_environment(vec![("LD_PRELOAD", library.into())]);
    server.start().await;
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    let prepare = r#"echo "WORD='ahoy'" >/v/env; printf '#!/bin/sh\necho $WORD >/v/message\n' >/v/program"#;
    let pod = json!({"metadata": {"name": "old"}, "spec": {
        "restartPolicy": "Never",
        "volumes": [{"name": "v", "emptyDir": {}}],
        "initContainers": [{"name": "i", "image": "sampan/toolbox", "command": ["sh", "-c", prepare], "volumeMounts": mounts}],
        "containers": [{"name": "c", "image": "sampan/toolbox", "command": ["sh", "-c", "/v/program"], "volumeMounts": mounts,
            "terminationMessagePath": "/v/message",
            "env": [{"name": "WORD", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "env", "key": "WORD"}}}]}],
    }});
    let (pod, _) = complete(&server, pod).await;
    let state = pod.status.unwrap().container_statuses.unwrap().remove(0).state.unwrap();
    assert_eq!(state.terminated.unwrap().message.as_deref(), Some("ahoy\n"));
    server.ok(&["snapshot", "save", directory.path().join("snapshot").to_str().unwrap()]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_of_the_page_map_that_overlooks_pages_is_turned_off_with_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let library = preload::library(directory.path(), "wrong_page_scan");
    let mut server = gateway(&[]);
    server.set_environment(vec![("LD_PRELOAD", library.into())]);
    server.start().await;
    let client = server.client().await;
    let mut manifest = web();
    manifest["metadata"]["annotations"] = json!({"sampan.dev/reuse-instances": "false"});
    create(&client, &server, manifest).await;
    let pod = ready(&client, &server, "web").await;
    let scans = || server.errors().matches("the page map was scanned").count();
    let scans_of_the_probe = scans();
    assert!(
        server.errors().contains("a new instance found a byte of the previous one"),
        "{}",
        server.errors()
    );

    let url = format!("http://{}:8080/healthz", pod.status.unwrap().pod_ip.unwrap());
    for _ in 0..10 {
        assert_eq!(Request::get(&url).send().await, Ok((200, "ok\n".to_owned())));
    }
    assert_eq!(scans(), scans_of_the_probe);
}

fn with_claim(name: &str, command: &str) -> Value {
    let mut pod = script(name, command);
    pod["spec"]["volumes"] = json!([{"name": "d", "persistentVolumeClaim": {"claimName": "d"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "d", "mountPath": "/d"}]);
    pod
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_waits_for_its_missing_directory_and_follows_it() {
    let mut server = gateway(&[]);
    server.start().await;
    let client = server.client().await;
    let claims = Api::<PersistentVolumeClaim>::default_namespaced(client.clone());
    let claim = json!({"metadata": {"name": "d"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    claims.create(&PostParams::default(), &serde_json::from_value(claim).unwrap()).await.unwrap();
    complete(&server, with_claim("writer", "echo precious >/d/data")).await;

    let (storage, moved) = (server.data_dir().join("storage"), server.data_dir().with_file_name("moved"));
    std::fs::rename(&storage, &moved).unwrap();
    create(&client, &server, with_claim("waiter", "true")).await;
    let events = Api::<Event>::default_namespaced(client.clone());
    until("FailedMount", &server, || async {
        let failures = events.list(&ListParams::default().fields("reason=FailedMount")).await.ok()?;
        failures
            .into_iter()
            .find(|event| event.message.as_ref().is_some_and(|text| text.contains("any more")))
    })
    .await;
    assert!(!storage.exists());

    server.stop();
    server.add_arguments(&["--default-local-storage-path", moved.to_str().unwrap()]);
    server.start().await;
    assert_eq!(complete(&server, with_claim("reader", "cat /d/data")).await.1, "precious\n");
    let pods = Api::<Pod>::default_namespaced(client);
    pods.delete_collection(&DeleteParams::default(), &ListParams::default()).await.unwrap();
    claims.delete("d", &DeleteParams::default()).await.unwrap();
    until("the directory is removed", &server, || async {
        (moved.read_dir().unwrap().count() == 0).then_some(())
    })
    .await;
}

/// A tmpfs that is mounted `noexec` until it is dropped.
struct NoExec(String);

impl Drop for NoExec {
    fn drop(&mut self) {
        drop(Command::new("umount").args(["--lazy", &self.0]).output());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a file system"]
async fn modules_and_components_run_from_a_file_system_that_is_mounted_noexec() {
    let mut server = gateway(&[]);
    std::fs::create_dir(server.data_dir()).unwrap();
    let mount = NoExec(server.data_dir().display().to_string());
    run(&format!("mount -t tmpfs -o noexec,mode=700 none {}", mount.0));
    server.start().await;
    let client = server.client().await;
    create(&client, &server, web()).await;
    ready(&client, &server, "web").await;
    let guest = concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/dist/testguest-core.wasm");
    server.ok(&["image", "import", "core", guest]);
    let core = json!({"metadata": {"name": "core"},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "core", "args": ["flood", "1", "10"]}]}});
    complete(&server, core).await;
    server.stop();
}

/// Takes a machine's address and routes away, or gives it its address, but no default route.
fn set_address(lab: &Lab, change: &str) {
    run(&format!("ip -n {} addr {change} {}/24 dev eth0", lab.namespace(0), lab.address(0)));
}

/// A client on the lab's bridge, once the server answers there.
async fn client_outside(lab: &Lab, server: &Machine) -> kube::Client {
    let outside = server.kubeconfig().with_extension("outside");
    until("the API answers", server, || async {
        let text = std::fs::read_to_string(server.kubeconfig()).ok()?;
        std::fs::write(&outside, text.replace("127.0.0.1", &lab.address(0))).unwrap();
        let client = client_of(&outside).await.ok()?;
        client.apiserver_version().await.ok().map(|_| client)
    })
    .await
}

/// Writes a static pod that serves the host port 8099, and one that creates the file `started` in the returned directory.
fn static_pods(server: &Machine) -> tempfile::TempDir {
    let (signs, manifests) = (tempfile::tempdir().unwrap(), server.data_dir().join("static-pods"));
    let (mut web, mut sign) = (web(), script("sign", ": >/signs/started; sleep 9999"));
    web["spec"]["containers"][0]["ports"] = json!([{"containerPort": 8080, "hostPort": 8099}]);
    sign["spec"]["restartPolicy"] = "Always".into();
    sign["spec"]["volumes"] = json!([{"name": "s", "hostPath": {"path": signs.path()}}]);
    sign["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "s", "mountPath": "/signs"}]);
    sampan_util::file::make_private_dir(&manifests).unwrap();
    for (name, mut pod) in [("web.json", web), ("sign.json", sign)] {
        (pod["apiVersion"], pod["kind"]) = ("v1".into(), "Pod".into());
        std::fs::write(manifests.join(name), pod.to_string()).unwrap();
    }
    signs
}

/// One test, because a process can have only one lab at a time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, for network namespaces"]
async fn a_server_starts_without_a_network_and_serves_it_when_it_comes() {
    let lab = Lab::new(1);
    let (address, mut server) = (lab.address(0), Machine::inside(lab.namespace(0), "gateway", &["server"]));
    let signs = static_pods(&server);
    let started = signs.path().join("started");
    set_address(&lab, "del");
    server.spawn();
    until("a pod runs", &server, || async { started.exists().then_some(()) }).await;
    set_address(&lab, "add");
    let client = client_outside(&lab, &server).await;
    let pods = Api::<Pod>::default_namespaced(client.clone());
    let (nodes, slices) =
        (Api::<Node>::all(client.clone()), Api::<EndpointSlice>::default_namespaced(client));
    until("the address is in use", &server, || async {
        let node = nodes.get("gateway").await.ok()?.status?.addresses?;
        let api = serde_json::to_string(&slices.get("kubernetes").await.ok()?).ok()?;
        tokio::net::TcpStream::connect((address.as_str(), 8099)).await.ok()?;
        pods.get("web-gateway").await.ok()?.status?.host_ip.filter(|ip| *ip == address)?;
        (node.iter().any(|one| one.address == address) && api.contains(&address)).then_some(())
    })
    .await;

    // A server that listens on this address only runs its pods while it waits for the address.
    server.stop();
    server.add_arguments(&["--bind-address", &address]);
    server.start().await;
    server.stop();
    std::fs::remove_file(&started).unwrap();
    set_address(&lab, "del");
    server.spawn();
    until("a pod runs", &server, || async { started.exists().then_some(()) }).await;
    set_address(&lab, "add");
    client_outside(&lab, &server).await;
}
