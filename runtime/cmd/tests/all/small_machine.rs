//! A machine of 128 MiB with 1,024 files and the address space of a kernel with 39 address bits. It runs an application,
//! and pods with mistakes harm only themselves.

#[allow(dead_code, reason = "the runtime's tests use the other guests")]
#[path = "../../../wasm/tests/all/text/mod.rs"]
mod text;

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Event, Node, Pod};
use kube::api::{Api, ListParams, PostParams};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use self::text::mistakes;
use crate::agents::{joining, node_ready};
use crate::cluster::{Cluster, TEST_TIMEOUT, binary, is_ready, limited_program, program_as, restarts_of};
use crate::machine::first;
use crate::privileges::Privileges;
use crate::request::Request;

const INGRESS: &str = "127.0.0.1:18380";

/// A memory cgroup below the test's own.
struct Cgroup(PathBuf);

impl Cgroup {
    fn new(name: &str, limit: &str) -> Self {
        let membership = fs::read_to_string("/proc/self/cgroup").unwrap();
        let (parent, file) = match membership.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, own)) => (format!("/sys/fs/cgroup/memory{own}"), "memory.limit_in_bytes"),
            // In version 2 only the root may have both processes and children with limits.
            None => ("/sys/fs/cgroup".to_owned(), "memory.max"),
        };
        let path = PathBuf::from(parent).join(format!("sampan-{name}-{}", std::process::id()));
        fs::create_dir(&path).unwrap();
        fs::write(path.join(file), limit).unwrap();
        Self(path)
    }

    /// Shell commands that move the shell into it.
    fn enter(&self) -> String {
        format!("echo $$ >{}/cgroup.procs", self.0.display())
    }

    /// The number of its processes that compile a module.
    fn compilers(&self) -> usize {
        let processes = fs::read_to_string(self.0.join("cgroup.procs")).unwrap();
        let commands =
            processes.lines().filter_map(|pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).ok());
        commands.filter(|command| command.contains("\0compile\0")).count()
    }

    /// Runs sampan in it; returns the exit code and all output.
    fn run(&self, arguments: &[&str]) -> (Option<i32>, String) {
        // `sampan check` would start kubectl, which needs more memory than sampan.
        let limits = format!("{} && export PATH=/nonexistent", self.enter());
        let output = limited_program(Privileges::Root, Some(&limits)).args(arguments).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        drop(fs::remove_dir(&self.0));
    }
}

fn import(cluster: &Cluster, name: &str, text: &str) {
    let file = cluster.directory.path().join(format!("{name}.wasm"));
    fs::write(&file, wat::parse_str(text).unwrap()).unwrap();
    let mut command = program_as(Privileges::Root, binary());
    let output =
        command.args(["image", "import", name]).arg(file).arg("--data-dir").arg(cluster.data_dir()).output();
    assert!(output.as_ref().unwrap().status.success(), "{output:?}");
}

fn pod(name: &str, image: &str, mut container: Value) -> Value {
    (container["name"], container["image"]) = ("main".into(), image.into());
    json!({
        "metadata": {"name": name, "labels": {"app": image.replace('/', "-")}},
        "spec": {"restartPolicy": "Never", "containers": [container]},
    })
}

/// Creates a Service for the pods of an image, and an Ingress for the path `/NAME`.
async fn expose(cluster: &Cluster, name: &str) {
    let service =
        json!({"metadata": {"name": name}, "spec": {"selector": {"app": name}, "ports": [{"port": 8080}]}});
    let backend = json!({"service": {"name": name, "port": {"number": 8080}}});
    let path = json!({"path": format!("/{name}"), "pathType": "Prefix", "backend": backend});
    let ingress = json!({"metadata": {"name": name}, "spec": {"rules": [{"http": {"paths": [path]}}]}});
    for (path, object) in [
        ("/api/v1/namespaces/default/services", service),
        ("/apis/networking.k8s.io/v1/namespaces/default/ingresses", ingress),
    ] {
        let request =
            kube::core::Request::new(path).create(&PostParams::default(), object.to_string().into());
        cluster.client().await.request::<Value>(request.unwrap()).await.unwrap();
    }
}

async fn eventually(what: &str, cluster: &Cluster, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !holds().await {
        assert!(Instant::now() < deadline, "{what}: {}", cluster.errors());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn await_event(cluster: &Cluster, object: &str, reason: &str) {
    let events = Api::<Event>::default_namespaced(cluster.client().await);
    let wanted = ListParams::default().fields(&format!("involvedObject.name={object},reason={reason}"));
    eventually(reason, cluster, async || !events.list(&wanted).await.unwrap().items.is_empty()).await;
}

async fn address(cluster: &Cluster, pod: &str) -> String {
    format!("{}:8080", cluster.wait_for(pod, is_ready).await.status.unwrap().pod_ip.unwrap())
}

/// The API responds, and so does the application, at the first try and without a restart.
async fn assert_unharmed(cluster: &Cluster) {
    for url in [
        format!("http://{}/", address(cluster, "web-0").await),
        format!("http://{INGRESS}/sampan-hello-http"),
    ] {
        assert_eq!(Request::get(&url).send().await.map(|(status, _)| status), Ok(200), "{url}");
    }
    let pods =
        cluster.pods().await.list(&ListParams::default().labels("app=sampan-hello-http")).await.unwrap();
    assert!(pods.iter().all(|pod| is_ready(pod) && restarts_of(pod) == 0), "{}", cluster.errors());
}

/// More clients than the node has files; each sends `request`, and keeps its connection.
async fn crowd(address: &str, request: &str) -> Vec<TcpStream> {
    let mut clients = Vec::new();
    for _ in 0..1100 {
        let mut client = TcpStream::connect(address).await.unwrap();
        // The node may have refused it already.
        drop(client.write_all(request.as_bytes()).await);
        clients.push(client);
    }
    clients
}

async fn leaks_end_alone(cluster: &Cluster) {
    let limited = json!({"resources": {"limits": {"memory": "16Mi"}}});
    import(cluster, "leaks-memory", &mistakes::leaks_memory());
    import(cluster, "leaks-headers", &mistakes::leaks_headers());
    let leaks = [
        ("a", "leaks-memory", json!({})),
        ("b", "leaks-headers", json!({})),
        ("c", "leaks-headers", limited),
    ];
    for (name, image, container) in &leaks {
        cluster.create_pod(pod(name, image, container.clone())).await;
    }
    for (name, ..) in leaks {
        let Pod { status, .. } = cluster.wait_for_phase(name, "Failed").await;
        assert!(format!("{status:?}").contains("OOMKilled"), "{status:?}");
    }
    assert_unharmed(cluster).await;

    import(cluster, "leaks-sockets", &mistakes::leaks_sockets("(loop (br 0))"));
    cluster
        .create_pod(pod("sockets", "leaks-sockets", json!({"resources": {"limits": {"cpu": "100m"}}})))
        .await;
    await_event(cluster, "sockets", "TooManyOpenFiles").await;
    assert_unharmed(cluster).await;
    cluster.pods().await.delete("sockets", &Default::default()).await.unwrap();
}

async fn crowds_harm_only_their_pod(cluster: &Cluster) {
    import(cluster, "hangs", &mistakes::slow_handler(1, 3_600_000));
    cluster.create_pod(pod("hangs", "hangs", json!({}))).await;
    expose(cluster, "hangs").await;
    let hangs = address(cluster, "hangs").await;
    let request = "GET /hangs HTTP/1.1\r\nHost: any\r\n\r\n";
    for (address, request) in [(&*hangs, ""), (&hangs, request), (INGRESS, "")] {
        let _crowd = crowd(address, request).await;
        assert_unharmed(cluster).await;
    }
    // A busy node does not read the requests in the order of their connections, so any client may be among the refused.
    let mut crowd = crowd(INGRESS, request).await;
    let statuses = crowd.iter_mut().map(|client| {
        Box::pin(async {
            let mut status = [0; 12];
            client.read_exact(&mut status).await.map(|_| status)
        })
    });
    let (first_status, _) = futures::future::select_ok(statuses).await.unwrap();
    assert_eq!(&first_status, b"HTTP/1.1 503");
    await_event(cluster, "hangs", "TooManyRequests").await;
    assert_unharmed(cluster).await;
    assert!(is_ready(&cluster.pods().await.get("hangs").await.unwrap()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, for a cgroup"]
async fn an_application_runs_beside_pods_with_mistakes() {
    assert!(sampan_resources::limits::open_files() > 2000, "the test's clients need more open files");
    let cgroup = Cgroup::new("application", "128M");
    let mut cluster =
        Cluster::new(Privileges::Root, &["--ingress-http-port", "18380", "--ingress-https-port", "0"]);
    cluster.limits = Some(format!("{} && ulimit -n 1024 && ulimit -v {}", cgroup.enter(), 512 << 20));
    cluster.resume().await;
    for number in 0..20 {
        cluster.create_pod(pod(&format!("web-{number}"), "sampan/hello-http", json!({}))).await;
    }
    expose(&cluster, "sampan-hello-http").await;
    let client =
        json!({"command": ["sh", "-c", "until wget -qO- http://sampan-hello-http:8080; do sleep 1; done"]});
    cluster.create_pod(pod("client", "sampan/toolbox", client)).await;
    cluster.wait_for_phase("client", "Succeeded").await;
    let url = format!("http://{INGRESS}/sampan-hello-http");
    eventually("the ingress", &cluster, async || matches!(Request::get(&url).send().await, Ok((200, _))))
        .await;

    let status = Api::<Node>::all(cluster.client().await).get("test").await.unwrap().status.unwrap();
    let (capacity, allocatable) = (status.capacity.unwrap(), status.allocatable.unwrap());
    assert_eq!(
        [&capacity["memory"].0, &allocatable["memory"].0, &capacity["pods"].0],
        ["128Mi", "56524Ki", "117"]
    );

    leaks_end_alone(&cluster).await;
    crowds_harm_only_their_pod(&cluster).await;
}

#[test]
#[ignore = "needs root, for a cgroup"]
fn check_and_import_succeed_with_little_memory_and_fail_with_too_little() {
    // A page file needs a disk, and the usual temporary directory may be in memory.
    let directory = tempfile::tempdir_in("/var/tmp").unwrap();
    let data = directory.path().to_str().unwrap();
    let check = ["check", "--https-listen-port", "0", "--data-dir", data];
    let (code, report) = Cgroup::new("enough", "64M").run(&check);
    assert!(code == Some(0) && report.contains("compiled and ran a module"), "{report}");
    let (code, report) = Cgroup::new("tiny", "25M").run(&check);
    assert!(code == Some(1) && report.contains("FAIL  WebAssembly"), "{report}");

    let toolbox = concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/dist/toolbox.wasm");
    let (code, message) =
        Cgroup::new("paged", "48M").run(&["image", "import", "paged", toolbox, "--data-dir", data]);
    let is_warning = |line: &str| line.contains("sampan: ") && !line.starts_with("sampan: this changes ");
    assert!(code == Some(0) && !message.lines().any(is_warning), "{message}");

    let (file, functions) =
        (directory.path().join("large.wasm"), "(func (drop (i64.const -1)))".repeat(500_000));
    fs::write(&file, wat::parse_str(format!(r#"(module (func (export "_start")) {functions})"#)).unwrap())
        .unwrap();
    let import = ["image", "import", "large", file.to_str().unwrap(), "--data-dir", data];
    let (code, message) = Cgroup::new("import", "64M").run(&import);
    assert!(code == Some(1) && message.contains("compiling the module needs about"), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, for a cgroup"]
async fn an_import_on_a_small_agent_leaves_the_compilation_to_a_server() {
    let server = first(&[]).await;
    let mut agent = joining("edge", &server);
    agent.spawn();
    node_ready(&server.client().await, &agent, "True").await;
    let (file, functions) =
        (agent.data_dir().with_file_name("large.wasm"), "(func (drop (i64.const -1)))".repeat(500_000));
    fs::write(&file, wat::parse_str(format!(r#"(module (func (export "_start")) {functions})"#)).unwrap())
        .unwrap();
    let data = agent.data_dir();
    let import = ["image", "import", "large", file.to_str().unwrap(), "--data-dir", data.to_str().unwrap()];
    let (code, message) = Cgroup::new("agent", "64M").run(&import);
    assert!(code == Some(0) && message.contains("a server will compile it"), "{message}");
    agent.stop();
}

#[tokio::test]
#[ignore = "needs root, for a cgroup"]
async fn the_first_example_fits_into_a_machine_of_256_mb() {
    // That is what Debian's kernel leaves of it.
    let cgroup = Cgroup::new("example", "218M");
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello");
    let mut cluster = Cluster::new(Privileges::Root, &[example]);
    cluster.limits = Some(cgroup.enter());
    cluster.resume().await;
    cluster.said("Everything runs.").await;
}

#[tokio::test]
#[ignore = "needs root, for a cgroup"]
async fn a_small_node_runs_one_compiler_at_a_time() {
    let cgroup = Cgroup::new("compilers", "128M");
    let mut cluster = Cluster::new(Privileges::Root, &[]);
    // The data makes the module large, so that it starts with baseline code. Its functions then keep the optimising
    // compiler busy in the background.
    let step = "(local.set 0 (i64.div_u (local.get 0) (i64.load (i32.wrap_i64 (local.get 0)))))";
    let functions = format!("(func (param i64) {})", step.repeat(50)).repeat(800);
    let data = format!(r#"(memory 80) (data (i32.const 0) "{}")"#, "x".repeat(4 << 20));
    import(&cluster, "large", &format!(r#"(module (func (export "_start")) {functions} {data})"#));
    import(&cluster, "small", r#"(module (func (export "_start")))"#);
    // An import compiles too.
    fs::remove_dir_all(cluster.data_dir().join("images/compiled")).unwrap();
    cluster.limits = Some(cgroup.enter());
    cluster.resume().await;

    let run = async {
        for name in ["large", "small"] {
            cluster.create_pod(pod(name, name, json!({}))).await;
            cluster.wait_for_phase(name, "Succeeded").await;
        }
    };
    let mut most = 0;
    let count = async {
        loop {
            most = most.max(cgroup.compilers());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::select! {
        () = run => {}
        () = count => {}
    }
    assert_eq!(most, 1);
}
