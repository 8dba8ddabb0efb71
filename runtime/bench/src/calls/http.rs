//! HTTP handlers beside `wasmtime serve`, the Ingress beside a direct request, and the proxy beside HAProxy.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::process::{Child, Command};

use super::{Bench, assemble, draw};
use crate::http_load::wait_for_address;
use crate::node::{BenchError, create_pod};
use crate::report::median;
use crate::{process, wrk};

const HELLO: &[u8] = include_bytes!("../../../../modules/dist/hello-http.wasm");
const TEXT_HANDLER: &str = include_str!("../../../wasm/tests/all/text/handler.wat");
const TEXT_HANDLER_P3: &str = include_str!("../../../wasm/tests/all/text/handler_p3.wat");
/// How many requests a pod's instance serves if it is reused.
const MAX_REUSE: usize = 1000;
/// How many seconds each server is loaded, in turns with its peer.
const ROUNDS: usize = 3;

struct Case {
    what: &'static str,
    module: &'static str,
    path: &'static str,
    /// How many requests an instance serves.
    uses: usize,
    aim: &'static str,
    /// Whether it is also sent through the Ingress.
    has_ingress: bool,
}

const REUSED: Case = Case {
    what: "a small request",
    module: "hello",
    path: "/healthz",
    uses: MAX_REUSE,
    aim: "0.7",
    has_ingress: true,
};
const CASES: [Case; 5] = [
    REUSED,
    Case { what: "a small request, WASI 0.3", module: "p3", aim: "—", has_ingress: false, ..REUSED },
    Case { what: "a request with a new instance", uses: 1, aim: "0.4", has_ingress: false, ..REUSED },
    Case {
        what: "a request that lists and reads files",
        path: "/",
        aim: "0.5",
        has_ingress: false,
        ..REUSED
    },
    Case { what: "a streamed response of about 1 MiB", module: "writes", aim: "0.5", ..REUSED },
];

/// The processes that serve a URL, and that URL.
pub(super) type Server<'a> = (&'a [u32], &'a str);

pub(super) async fn handlers(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    prepare(bench)?;
    for (number, case) in CASES.iter().enumerate() {
        let ways = [
            "/ wasmtime serve",
            "through the Ingress / direct",
            "through the Ingress with TLS / HAProxy",
            "through the proxy / HAProxy",
        ];
        let [direct, through_ingress, with_tls, through_proxy] =
            ways.map(|way| format!("{} {way}", case.what));
        let name = format!("case-{number}");
        let pod_address = case.start_pod(bench, &name).await?;
        let pod = format!("http://{pod_address}{}", case.path);
        let node = &[bench.node.id()];
        let address = SocketAddr::new(own_address(bench).await?, process::free_address()?.port());
        let peer = process::listening(&mut case.serve_command(bench, address), address).await?;
        if bench.wants(&direct) {
            let peer_url = format!("http://{address}{}", case.path);
            compare(bench, direct, (node, &pod), (&[peer.id().unwrap_or(0)], &peer_url), case.aim)?;
        }
        if case.has_ingress && (bench.wants(&through_ingress) || bench.wants(&with_tls)) {
            let [http, https] = expose(bench, &name, case.path).await?;
            compare(bench, through_ingress, (node, &http), (node, &pod), "1.3")?;
            let certificate = format!("ssl crt {}", bench.path("data/runtime/ingress/default.pem"));
            let (haproxy, front) =
                start_haproxy(bench, "http", &certificate, &format!("server one {pod_address}")).await?;
            let both = [bench.node.id(), haproxy.id().unwrap_or(0)];
            compare(bench, with_tls, (node, &https), (&both, &format!("https://{front}{}", case.path)), "—")?;
        }
        if case.has_ingress && bench.wants(&through_proxy) {
            beside_haproxy(bench, through_proxy, &name, address, case.path).await?;
        }
    }
    Ok(())
}

/// Creates the modules, their images, and the directories that they read.
fn prepare(bench: &Bench<'_>) -> Result<(), BenchError> {
    let handle = format!("(call $zeros (local.get $in) (local.get $out) (i32.const {}))", draw(200..300));
    let writes = assemble(&TEXT_HANDLER.replace("HANDLE", &handle))?;
    let p3 =
        assemble(&TEXT_HANDLER_P3.replace("HANDLE", "(global.set $count (i32.const 0)) (call $answer)"))?;
    for (name, module) in [("hello", HELLO), ("writes", &writes), ("p3", &p3)] {
        let file = bench.work.join(format!("{name}.wasm"));
        std::fs::write(&file, module)?;
        process::import_image(
            bench.options.sampan,
            &bench.work.join("data"),
            &format!("bench/{name}"),
            &file,
        )?;
    }
    std::fs::create_dir(bench.path("config"))?;
    Ok(std::fs::write(bench.path("config/greeting"), "Ahoy")?)
}

/// Adds the row of two servers' CPU times for a request.
pub(super) fn compare(
    bench: &mut Bench<'_>,
    what: String,
    own: Server<'_>,
    peer: Server<'_>,
    aim: &'static str,
) -> Result<(), BenchError> {
    let load = |(processes, url): Server<'_>| -> Result<f64, BenchError> {
        let cpu = || processes.iter().map(|id| process::cpu(*id)).sum::<Result<Duration, _>>();
        let before = cpu()?;
        let begun = Instant::now();
        let rate = wrk::rate(&[], 1, &[url])?;
        Ok((cpu()? - before).div_duration_f64(begun.elapsed()) / rate)
    };
    let rounds =
        (0..=ROUNDS).map(|_| Ok((load(own)?, load(peer)?))).collect::<Result<Vec<_>, BenchError>>()?;
    // The first round warms both servers up.
    let rounds = rounds.iter().skip(1);
    bench.add(what, median(rounds.clone().map(|(own, _)| *own)), median(rounds.map(|(_, peer)| *peer)), aim);
    Ok(())
}

/// Gives a pod a Service and an Ingress, and returns its URLs there for HTTP and for HTTPS.
async fn expose(bench: &Bench<'_>, name: &str, path: &str) -> Result<[String; 2], BenchError> {
    let service =
        json!({"metadata": {"name": name}, "spec": {"selector": {"case": name}, "ports": [{"port": 8080}]}});
    bench.create("/api/v1", "services", &service).await?;
    let ingresses =
        kube::Api::<k8s_openapi::api::networking::v1::Ingress>::default_namespaced(bench.client.clone());
    ingresses.delete_collection(&Default::default(), &Default::default()).await?;
    let backend = json!({"service": {"name": name, "port": {"number": 8080}}});
    let ingress = json!({"metadata": {"name": name}, "spec": {"defaultBackend": backend}});
    bench.create("/apis/networking.k8s.io/v1", "ingresses", &ingress).await?;
    // The previous case's route answers until the node has heard of this one.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (node, [http, https]) = (own_address(bench).await?, bench.ingress_ports);
    let url = format!("http://{node}:{http}{path}");
    await_response(&url).await?;
    Ok([url, format!("https://{node}:{https}{path}")])
}

/// Compares a Service whose endpoint is a server of the machine with HAProxy in front of that server.
async fn beside_haproxy(
    bench: &mut Bench<'_>,
    what: String,
    name: &str,
    backend: SocketAddr,
    path: &str,
) -> Result<(), BenchError> {
    let name = format!("{name}-outside");
    let service = json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 8080}]}});
    let service = bench.create("/api/v1", "services", &service).await?;
    let slice = json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4",
        "ports": [{"name": "", "port": backend.port()}],
        "endpoints": [{"addresses": [backend.ip()]}],
    });
    bench.create("/apis/discovery.k8s.io/v1", "endpointslices", &slice).await?;
    let address = service.pointer("/spec/clusterIP").and_then(|address| address.as_str()).unwrap_or_default();
    let url = format!("http://{address}:8080{path}");
    await_response(&url).await?;

    let (haproxy, front) = start_haproxy(bench, "tcp", "", &format!("server one {backend}")).await?;
    let (node, haproxy) = ([bench.node.id()], [haproxy.id().unwrap_or(0)]);
    compare(bench, what, (&node, &url), (&haproxy, &format!("http://{front}{path}")), "—")
}

/// Starts HAProxy at the node's address, with these options for its listener and a line that names its backend. Returns it with
/// its address.
pub(super) async fn start_haproxy(
    bench: &Bench<'_>,
    mode: &str,
    options: &str,
    backend: &str,
) -> Result<(Child, SocketAddr), BenchError> {
    let front = SocketAddr::new(own_address(bench).await?, process::free_address()?.port());
    let timeouts = "timeout connect 5s\n timeout client 1m\n timeout server 1m";
    let settings = format!(
        "global\n maxconn 100\nlisten bench\n mode {mode}\n {timeouts}\n bind {front} {options}\n {backend}\n"
    );
    let file = bench.path("haproxy.cfg");
    std::fs::write(&file, settings)?;
    Ok((process::listening(Command::new("haproxy").args(["-db", "-f", &file]), front).await?, front))
}

/// The node's own address.
pub(super) async fn own_address(bench: &Bench<'_>) -> Result<std::net::IpAddr, BenchError> {
    let node = kube::Api::<k8s_openapi::api::core::v1::Node>::all(bench.client.clone()).get("bench").await?;
    let addresses = node.status.and_then(|status| status.addresses).unwrap_or_default();
    let address = addresses.iter().find_map(|address| address.address.parse().ok());
    address.ok_or_else(|| BenchError::Failed("the node has no address".to_owned()))
}

pub(super) fn get(url: &str) -> Result<(), BenchError> {
    process::run(
        "curl",
        &["--silent", "--show-error", "--fail", "--noproxy", "*", "--output", "/dev/null", url],
    )
    .map(drop)
}

pub(super) async fn await_response(url: &str) -> Result<(), BenchError> {
    let deadline = Instant::now() + Duration::from_secs(120);
    while get(url).is_err() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    get(url)
}

impl Case {
    async fn start_pod(&self, bench: &Bench<'_>, name: &str) -> Result<SocketAddr, BenchError> {
        let volume = json!({"name": "config", "hostPath": {"path": bench.path("config")}});
        let mount = json!({"name": "config", "mountPath": "/etc/config", "readOnly": true});
        let container = json!({"name": "c", "image": format!("bench/{}", self.module), "imagePullPolicy": "Never",
            "volumeMounts": [mount]});
        let annotations = json!({"sampan.dev/reuse-instances": (self.uses > 1).to_string()});
        let pod = json!({
            "metadata": {"name": name, "labels": {"case": name}, "annotations": annotations},
            "spec": {"terminationGracePeriodSeconds": 0, "containers": [container], "volumes": [volume]},
        });
        create_pod(&bench.pods(), pod).await?;
        wait_for_address(&bench.pods(), name).await
    }

    fn serve_command(&self, bench: &Bench<'_>, address: SocketAddr) -> Command {
        let mut command = Command::new(bench.options.wasmtime);
        command
            .args(["serve", "-Scli", "-Ccache=n", "--addr", &address.to_string()])
            .args(["--max-instance-reuse-count", &self.uses.to_string()])
            // wasmtime opens its directories for each instance, so it gets them only where the handler uses them.
            .args((self.path == "/").then(|| format!("--dir={}::/etc/config", bench.path("config"))))
            .arg(bench.path(&format!("{}.wasm", self.module)))
            .stderr(Stdio::null());
        command
    }
}
