//! Linux pods and WebAssembly pods in one cluster, with a real containerd. Needs root:
//! `cargo test -p sampan --test all -- --ignored containerd::`.

use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Service};
use kube::api::{Api, LogParams, PostParams};
use sampan_linux::testing::{BUSYBOX, Containerd};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster::{Cluster, TEST_TIMEOUT, binary, free_port, is_ready, restarts_of};
use crate::exec::by_websocket;
use crate::privileges::Privileges;

fn container_id(pod: &Pod) -> String {
    pod.status.as_ref().unwrap().container_statuses.as_ref().unwrap()[0].container_id.clone().unwrap()
}

fn address(pod: &Pod) -> String {
    pod.status.as_ref().unwrap().pod_ip.clone().unwrap()
}

pub(crate) fn pod(name: &str, image: &str, rest: Value) -> Value {
    let mut container = json!({ "name": "c", "image": image, "imagePullPolicy": "IfNotPresent" });
    container.as_object_mut().unwrap().extend(rest.as_object().unwrap().clone());
    json!({ "metadata": { "name": name, "labels": { "app": name } },
        "spec": { "terminationGracePeriodSeconds": 1, "restartPolicy": "OnFailure", "containers": [container] } })
}

/// Waits for a pod's end; returns its log.
async fn said(cluster: &Cluster, name: &str) -> String {
    cluster.wait_for_phase(name, "Succeeded").await;
    cluster.pods().await.logs(name, &LogParams::default()).await.unwrap()
}

/// Runs a command in a pod; returns what it wrote and its exit code.
pub(crate) async fn exec(cluster: &Cluster, name: &str, script: &str) -> (String, i32) {
    let command = ["sh", "-c", script];
    let ran = by_websocket(cluster, (name, &command));
    let (text, status) = tokio::time::timeout(TEST_TIMEOUT, ran).await.expect("the command ends");
    let code = status.pointer("/details/causes/0/message").and_then(|code| code.as_str()?.parse().ok());
    (text, code.unwrap_or(0))
}

/// The response of a web server at a port of this machine.
async fn get(port: u16) -> String {
    let asking = async {
        loop {
            // The socket may be opened a moment after the container has started.
            if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)).await {
                stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
                let mut answer = String::new();
                stream.read_to_string(&mut answer).await.unwrap();
                return answer.split_once("\r\n\r\n").unwrap().1.to_owned();
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, asking).await.expect("an answer")
}

/// Runs `uninstall --purge` in namespaces that hide this machine's own services, files and network.
fn purge(data_dir: &Path) {
    let script = r#"for hidden in /etc /run /usr/local/bin /var/log; do mount -t tmpfs tmpfs $hidden; done
        mkdir /etc/sampan; echo "SAMPAN_DATA_DIR='$2'" >/etc/sampan/sampan.env; "$1" uninstall --purge"#;
    let mut command = std::process::Command::new("unshare");
    command.args(["--mount", "--net", "sh", "-ec", script, "sh"]).arg(binary()).arg(data_dir);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[ignore = "needs root and containerd"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn linux_pods_and_webassembly_pods_are_one_cluster() {
    let containerd = Containerd::start();
    let socket = containerd.socket();
    let plugins = socket.with_file_name("plugins");
    let [socket, plugins] = [&socket, &plugins].map(|path| path.to_str().unwrap());
    let mut cluster = Cluster::start_as(
        Privileges::Root,
        &["--container-runtime-endpoint", socket, "--device-plugin-dir", plugins],
    )
    .await;
    // A web server of either kind, and a Service for the one in WebAssembly.
    cluster
        .create_pod(pod("wasm", "sampan/hello-http", json!({ "ports": [{ "containerPort": 8080 }] })))
        .await;
    let service = json!({ "metadata": { "name": "web" },
        "spec": { "selector": { "app": "wasm" }, "ports": [{ "port": 80, "targetPort": 8080 }] } });
    let services: Api<Service> = Api::default_namespaced(cluster.client().await);
    services.create(&PostParams::default(), &serde_json::from_value(service).unwrap()).await.unwrap();
    let serve = "mkdir /tmp/www; echo from Linux >/tmp/www/index.html; exec httpd -f -p 8000 -h /tmp/www";
    let probe = json!({ "httpGet": { "port": 8000, "path": "/" }, "periodSeconds": 1 });
    let host_port = free_port();
    let ports = json!([{ "containerPort": 8000, "hostPort": host_port }]);
    let server = json!({ "command": ["sh", "-c", serve], "readinessProbe": probe, "ports": ports });
    cluster.create_pod(pod("linux", BUSYBOX, server)).await;
    let wasm = cluster.wait_for("wasm", is_ready).await;
    let linux = cluster.wait_for("linux", is_ready).await;
    assert!(container_id(&linux).starts_with("containerd://"), "{}", container_id(&linux));
    assert!(container_id(&wasm).starts_with("wasm://"), "{}", container_id(&wasm));

    // From Linux: by address, by the Service's name, and to another Linux pod.
    let (direct, there) = (address(&wasm), address(&linux));
    let script = format!(
        "set -e; hostname; wget -qO- http://{direct}:8080/; wget -qO- http://web/; wget -qO- http://{there}:8000/"
    );
    cluster.create_pod(pod("asks", BUSYBOX, json!({ "command": ["sh", "-c", script] }))).await;
    // From WebAssembly to Linux.
    let fetch = json!({ "command": ["wget", "-qO-", format!("http://{there}:8000/")] });
    cluster.create_pod(pod("fetches", "sampan/toolbox", fetch)).await;
    for name in ["asks", "fetches"] {
        let heard = tokio::time::timeout(TEST_TIMEOUT, said(&cluster, name)).await.expect("it ends");
        assert!(heard.ends_with("from Linux\n"), "{name}: {heard}");
    }

    let told = exec(&cluster, "linux", "cat; grep -c linux /etc/hosts; exit 3").await;
    assert_eq!(told, ("hello\n1\n".to_owned(), 3));

    Box::pin(a_busy_claim_is_saved_as_of_one_moment(&cluster)).await;

    // The host port works, also after a restart of the node.
    assert_eq!(get(host_port).await, "from Linux\n");

    // The node is killed and started again; the pod continues to run.
    cluster.kill();
    cluster.resume().await;
    let found = cluster.wait_for("linux", is_ready).await;
    assert_eq!((container_id(&found), restarts_of(&found)), (container_id(&linux), 0));
    assert_eq!(exec(&cluster, "linux", "cat /tmp/www/index.html").await, ("from Linux\n".to_owned(), 0));
    assert_eq!(get(host_port).await, "from Linux\n");
    cluster.stop();

    let containers = || containerd.ctr(&["containers", "list", "--quiet"]);
    let cni = ["cni/conf/10-sampan.conflist", "cni/bin"].map(|name| containerd.socket().with_file_name(name));
    assert!(!containers().is_empty() && cni.iter().all(|path| path.exists()));
    purge(&cluster.data_dir());
    assert_eq!(containers(), "");
    assert!(!cni.iter().any(|path| path.exists()) && !cluster.data_dir().exists());
}

/// The pod never pauses by itself, and any failed probe would restart it.
async fn a_busy_claim_is_saved_as_of_one_moment(cluster: &Cluster) {
    let api = crate::releases::Site(cluster.client().await);
    let claim = json!({"metadata": {"name": "busy"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    api.send("POST", "/api/v1/namespaces/default/persistentvolumeclaims", &claim).await.unwrap();
    let script = "cd /data; for i in $(seq 200); do echo $i >filler-$i; done; while true; do echo 1 >>a; echo 1 >>z; done";
    let container = json!({
        "command": ["sh", "-c", script],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        "readinessProbe": {"exec": {"command": ["test", "-e", "/data/z"]}, "periodSeconds": 1, "timeoutSeconds": 30},
        "livenessProbe": {"exec": {"command": ["true"]}, "periodSeconds": 1, "timeoutSeconds": 30, "failureThreshold": 1},
    });
    let mut busy = pod("busy", BUSYBOX, container);
    busy["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "busy"}}]);
    cluster.create_pod(busy).await;
    let node = cluster.wait_for("busy", is_ready).await.spec.unwrap().node_name.unwrap();

    let claim = api.get("/api/v1/namespaces/default/persistentvolumeclaims/busy").await;
    let volume = claim["spec"]["volumeName"].as_str().unwrap();
    let volume = api.get(&format!("/api/v1/persistentvolumes/{volume}")).await;
    let directory = Path::new(volume["spec"]["hostPath"]["path"].as_str().unwrap());
    let call = format!("/api/v1/nodes/{node}/proxy/sampan/v1/claims/task");
    let task = json!({"copy": {"copy": "test", "path": directory}});
    let mut outcome = json!("working");
    while outcome == "working" {
        outcome = api.send("POST", &call, &task).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(outcome, "done");
    let copy = directory.with_file_name("sampan-copies/test").join(directory.file_name().unwrap());
    let [first, last] = ["a", "z"].map(|name| std::fs::metadata(copy.join(name)).unwrap().len());
    assert!(first == last || first == last + 2, "{first} and {last} bytes");
    assert_eq!(exec(cluster, "busy", "echo thawed").await, ("thawed\n".to_owned(), 0));
    assert_eq!(restarts_of(&cluster.wait_for("busy", is_ready).await), 0);
    api.send("DELETE", "/api/v1/namespaces/default/pods/busy", &Value::Null).await.unwrap();
    api.until("/api/v1/namespaces/default/pods/busy", &Value::is_null).await;
}
