//! Inside a pod by kube-rs and by sampan's commands: streams to a server's own node and through an agent, and what the toolbox shows there.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, AttachParams};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_util::either::Either;

use crate::agents::{create, joining, node_ready, ready};
use crate::cluster::{Cluster, TEST_TIMEOUT, is_ready, restarts_of, sampan};
use crate::kubectl::{command, run};
use crate::machine::first;

const GUEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/dist/testguest.wasm");

/// Runs a command in a container of the pod `p`; returns its output and exit code.
pub(crate) async fn exec(
    pods: &Api<Pod>,
    container: &str,
    command: &[&str],
    input: &[u8],
) -> (Vec<u8>, String) {
    let streams = AttachParams::default().container(container).stdin(true).stderr(false);
    let mut process = pods.exec("p", command.to_vec(), &streams).await.unwrap();
    let (mut stdin, mut stdout, mut output) =
        (process.stdin().unwrap(), process.stdout().unwrap(), Vec::new());
    let status = process.take_status().unwrap();
    let send = async { stdin.write_all(input).await.and(stdin.shutdown().await) };
    let both = async { tokio::try_join!(send, stdout.read_to_end(&mut output)) };
    timeout(TEST_TIMEOUT, both).await.expect("the command ends").unwrap();
    let code = status.await.unwrap().details.and_then(|details| details.causes?.pop()?.message);
    (output, code.unwrap_or_else(|| "0".to_owned()))
}

fn echo_pod() -> serde_json::Value {
    json!({"metadata": {"name": "p"}, "spec": {"terminationGracePeriodSeconds": 1, "containers": [
        {"name": "cat", "image": "test/guest:1", "args": ["cat"], "stdin": true},
        {"name": "echo", "image": "test/guest:1", "args": ["tcp-echo", "0.0.0.0:7007"],
         "readinessProbe": {"tcpSocket": {"port": 7007}, "periodSeconds": 1}},
        // The guest exits when a connection is reset, so the client that aborts its connection has one of its own.
        {"name": "other", "image": "test/guest:1", "args": ["tcp-echo", "0.0.0.0:7008"],
         "readinessProbe": {"tcpSocket": {"port": 7008}, "periodSeconds": 1}},
    ]}})
}

async fn exec_attach_and_forward(pods: &Api<Pod>) {
    let input = "a line of input\n".repeat(10_000).into_bytes();
    let (output, code) = exec(pods, "cat", &["guest", "cat", "then", "exit-with-code", "7"], &input).await;
    assert!(output.starts_with(&input) && code == "7", "{} bytes, code {code}", output.len());

    let mut attached = pods.attach("p", &AttachParams::default().container("cat").stdin(true)).await.unwrap();
    let attached = tokio::io::join(attached.stdout().unwrap(), attached.stdin().unwrap());
    let mut forwarder = pods.portforward("p", &[7008]).await.unwrap();
    for mut stream in [Either::Left(attached), Either::Right(forwarder.take_stream(7008).unwrap())] {
        let mut answer = [0; 5];
        stream.write_all(b"ahoy\n").await.unwrap();
        timeout(TEST_TIMEOUT, stream.read_exact(&mut answer)).await.expect("an answer").unwrap();
        assert_eq!(&answer, b"ahoy\n");
    }
    forwarder.abort();
}

/// Uses `sampan exec` and `sampan port-forward` on the pod `p`, and deletes it.
fn exec_and_forward_without_kubectl(cluster: &Cluster) {
    let (code, output, errors) =
        run(cluster, "exec -i p -c cat -- guest cat then exit-with-code 7", "ahoy\n");
    assert!(code == 7 && output.starts_with("ahoy\n"), "{code}: {output}{errors}");
    assert_eq!(run(cluster, "exec p -- no-such-program", "").0, 1);

    let mut forwarder = command(cluster, "port-forward p :7007 --address 127.0.0.1").spawn().unwrap();
    let mut lines = BufReader::new(forwarder.stdout.take().unwrap()).lines();
    let line = lines.next().unwrap().unwrap();
    let address =
        line.strip_prefix("Forwarding from ").and_then(|rest| rest.strip_suffix(" -> 7007")).unwrap();
    // The guest serves one connection at a time, and ends it when its input ends.
    let send = |word: &'static str| {
        let mut client = TcpStream::connect(address).unwrap();
        client.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        client.write_all(word.as_bytes()).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        (word, client)
    };
    let at_once = ["one", "two", "three"].map(send);
    // These use the connections to the server that the others have left.
    let in_turn = ["four", "five", "six"].into_iter().map(send);
    for (word, mut client) in at_once.into_iter().chain(in_turn) {
        let mut echo = String::new();
        client.read_to_string(&mut echo).unwrap();
        assert_eq!(echo, word);
    }
    assert_eq!(run(cluster, "delete pod p", "").0, 0);
    let ended = forwarder.wait_with_output().unwrap();
    let errors = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.code() == Some(1) && errors.contains("lost connection to pod p"), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_reach_a_pod_of_the_servers_own_node() {
    let cluster = Cluster::start().await;
    assert!(
        sampan()
            .args(["image", "import", "test/guest:1", GUEST, "-d"])
            .arg(cluster.data_dir())
            .status()
            .unwrap()
            .success()
    );
    cluster.create_pod(echo_pod()).await;
    cluster.wait_for("p", is_ready).await;
    exec_attach_and_forward(&cluster.pods().await).await;
    exec_and_forward_without_kubectl(&cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_reach_a_pod_through_its_agent() {
    let server = first(&[]).await;
    let (client, mut agent) = (server.client().await, joining("edge", &server));
    agent.spawn();
    node_ready(&client, &agent, "True").await;
    agent.ok(&["image", "import", "test/guest:1", GUEST]);
    create(&client, &agent, echo_pod()).await;
    ready(&client, &agent, "p").await;
    exec_attach_and_forward(&Api::default_namespaced(client)).await;
}

/// Scripts, and a part of their output. `$A` is the service account's directory, `$IP` the pod's address.
const LINES: &[(&str, &str)] = &[
    ("id; whoami; id -G", "uid=1000 gid=3000 groups=3000,2000,4000\n1000\n3000 2000 4000\n"),
    ("cat /etc/hostname; hostname -f", "p\np.sub.default.svc.cluster.local\n"),
    ("tail -2 /etc/hosts", "$IP\tp.sub.default.svc.cluster.local\tp\n192.0.2.9\tfoo\tbar\n"),
    ("getent hosts bar", "192.0.2.9 "),
    ("cat /etc/resolv.conf", "search default.svc.cluster.local svc.cluster.local cluster.local"),
    ("cut -d: -f1 /etc/passwd", "root\nnobody\n"),
    ("ps aux", "    1 1000     sleep 6000\n"),
    ("sleep 77 & ps -o args; kill %1; wait $!; echo $?", "\nsleep 77\n143\n"),
    ("free -m | awk '/Mem/ {print $2, ($3 > 0)}'", "64 1\n"),
    ("echo $HOME", "/root\n"),
    ("nc -lp 8002 -e echo served & until telnet p 8002; do sleep 0.1; done", "Connected to p\nserved\n"),
    (r"printf 'id\1\0\0\1\0\0\0\0\0\0\7cluster\5local\0\0\1\0\1' | nc -u -w 3 $(awk '/^names/ {print $2}' /etc/resolv.conf) 53 | strings", "cluster\n"),
    ("uptime", " min\n"),
    ("df /data | awk 'NR == 2 {print ($2 > 0), $6}'", "1 /data\n"),
    ("mount | grep serviceaccount", "(ro)"),
    ("ip a show eth0; ifconfig", "inet $IP/32\nlo "),
    ("ping -c1 p; echo $?", "cannot send ICMP; try a port: nc -zv p PORT\n1\n"),
    ("env pwd; env which sh", "/\n/bin/sh\n"),
    ("nslookup kubernetes.default", "Name:\tkubernetes.default.svc.cluster.local\nAddress: "),
    ("nslookup $KUBERNETES_SERVICE_HOST", "name = kubernetes.default.svc.cluster.local"),
    ("nslookup -type=SRV _https._tcp.kubernetes", " 443 kubernetes.default.svc.cluster.local"),
    ("nslookup none.default.svc.cluster.local.; echo $?", "NXDOMAIN\n1\n"),
    (r#"wget -qO- --header "Authorization: Bearer $(cat $A/token)" https://kubernetes.default/api"#, "APIVersions"),
    (r#"curl --cacert $A/ca.crt -H "Authorization: Bearer $(cat $A/token)" https://kubernetes/api"#, "APIVersions"),
    (r#"echo "$OTHER" >/tmp/ca; curl -s --cacert /tmp/ca https://kubernetes/api; echo $?"#, "60\n"),
    ("curl -k --cacert /tmp/ca https://kubernetes/api", "Status"),
    (
        "(sleep 600 | nc -l -p 8001 >/tmp/asked) & until grep -q '^{}' /tmp/asked; do
           curl -m 1 -H 'Host: shop' --json '{}' localhost:8001; done; grep -c -e 'host: shop' -e 'length: 2' -e 'type: .*json' /tmp/asked",
        "\n3\n",
    ),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_toolbox_shows_the_pods_identity_names_and_limits() {
    let cluster = Cluster::start().await;
    let other = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
    let sleep = ["sleep", "6000"];
    cluster.create_pod(json!({"metadata": {"name": "p"}, "spec": {
        "hostname": "p", "subdomain": "sub", "hostAliases": [{"ip": "192.0.2.9", "hostnames": ["foo", "bar"]}],
        "securityContext": {"runAsUser": 1000, "runAsGroup": 3000, "fsGroup": 2000, "supplementalGroups": [4000]},
        "volumes": [{"name": "data", "emptyDir": {}},
            {"name": "own", "downwardAPI": {"items": [{"path": "n", "fieldRef": {"fieldPath": "metadata.namespace"}}]}}],
        "containers": [
            {"name": "c", "image": "sampan/toolbox", "command": sleep, "resources": {"limits": {"memory": "64Mi"}},
             "env": [{"name": "A", "value": "/var/run/secrets/kubernetes.io/serviceaccount"}, {"name": "OTHER", "value": other}],
             "volumeMounts": [{"name": "data", "mountPath": "/data"}]},
            {"name": "file", "image": "sampan/toolbox", "command": sleep, "securityContext": {"readOnlyRootFilesystem": true},
             "volumeMounts": [{"name": "own", "mountPath": "/etc/hosts", "subPath": "n"}]},
            {"name": "volume", "image": "sampan/toolbox", "command": sleep, "volumeMounts": [{"name": "data", "mountPath": "/etc"}]},
        ],
    }})).await;
    let address = cluster.wait_for("p", is_ready).await.status.unwrap().pod_ip.unwrap();
    let pods = cluster.pods().await;
    let sh = async |container, script: &str| {
        String::from_utf8(exec(&pods, container, &["sh", "-c", &format!("exec 2>&1; {script}")], b"").await.0)
            .unwrap()
    };
    let mut wrong = Vec::new();
    for (script, expected) in LINES {
        let output = sh("c", script).await;
        wrong.extend((!output.contains(&expected.replace("$IP", &address))).then_some((script, output)));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(sh("file", "cat /etc/hostname /etc/hosts").await, "p\ndefault");
    assert_eq!(sh("volume", "ls /etc").await, "");

    let kill = sh("c", "until kill -9 $(pidof tail || echo none); do sleep 0.1; done");
    let ((_, code), _) = tokio::join!(exec(&pods, "c", &["tail", "-f", "/dev/null"], b""), kill);
    assert_eq!(code, "137");
    exec(&pods, "c", &["kill", "1"], b"").await;
    cluster.wait_for("p", |pod| restarts_of(pod) == 1).await;
}
