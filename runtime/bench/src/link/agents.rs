//! What many agents cost one server. The agents run in this process, without kubelets: each has its own identity, socket
//! and link, a Node with a lease, and a node's watches, whose events it discards.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sampan_agent::{ApiOverStreams, Link, LinkConfig, NodeRouter, Timing};
use sampan_join::{Enrollment, Joined, MachineRole, enroll};
use sampan_transport::{Credentials, Endpoint, EndpointConfig, Identity, Role, SystemClock};
use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{Site, failed, until};
use crate::node::BenchError;
use crate::report::{megabytes, row};

/// What a node without pods watches; `NODE` stands for its name.
const WATCHES: [&str; 11] = [
    "/api/v1/namespaces/kube-system/configmaps?fieldSelector=metadata.name%3Dcoredns-custom",
    "/api/v1/namespaces/kube-system/configmaps?fieldSelector=metadata.name%3Dsampan-gateways",
    "/api/v1/nodes?sampanView=overlay",
    "/api/v1/nodes?fieldSelector=metadata.name%3DNODE",
    "/api/v1/nodes?fieldSelector=metadata.name%3DNODE",
    "/api/v1/pods?fieldSelector=spec.nodeName%3DNODE",
    "/api/v1/services?",
    "/apis/discovery.k8s.io/v1/endpointslices?",
    "/apis/networking.k8s.io/v1/ingressclasses?",
    "/apis/networking.k8s.io/v1/ingresses?",
    "/apis/networking.k8s.io/v1/networkpolicies?",
];
const LEASE_PERIOD: Duration = Duration::from_secs(10);

pub(crate) async fn run(sampan: &Path, count: usize, seconds: u64) -> Result<(), BenchError> {
    raise_file_limit()?;
    for link in ["metered", "unmetered"] {
        measure(&Site::new(sampan)?, link, count, seconds).await?;
    }
    Ok(())
}

/// Lets this process have a socket for each agent.
pub(super) fn raise_file_limit() -> std::io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

async fn measure(site: &Site, link: &str, count: usize, seconds: u64) -> Result<(), BenchError> {
    let server = site.start_server()?;
    let (_, token) = site.access().await?;
    let (stop, watching) = (CancellationToken::new(), Arc::new(AtomicUsize::new(0)));
    let _stopping = stop.clone().drop_guard();
    let mut agents = Vec::new();
    for number in 0..count {
        agents.push(Box::pin(Agent::start(site, &token, format!("n{number}"), link, &stop)).await?);
    }
    let watches: usize = agents.iter().map(|agent| agent.watch(|_| true, &watching, &stop)).sum();
    let all_watch = async || watching.load(Ordering::Relaxed) == watches;
    until("the watches", &all_watch).await?;
    sleep(3 * LEASE_PERIOD).await;
    let before = server.cpu()?;
    sleep(Duration::from_secs(seconds)).await;
    let busy = (server.cpu()? - before).as_secs_f64() / seconds as f64;
    let what = format!("a server with {count} {link} agents");
    row(&format!("{what}: anonymous memory"), megabytes(server.allocated()?), "200 MB");
    row(&format!("{what}: CPU"), format!("{:.1} % of a core", busy * 100.0), "5 %");
    drop(server);
    let begun = Instant::now();
    let server = site.start_server()?;
    let is_back = |agent: &Agent| agent.link.state().borrow().generation > 1;
    until("the agents' return", async || agents.iter().all(is_back) && all_watch().await).await?;
    row(
        &format!("{what}: all watch again after its restart"),
        format!("{:.1} s", begun.elapsed().as_secs_f64()),
        "60 s",
    );
    row(&format!("{what}: anonymous memory then"), megabytes(server.allocated()?), "200 MB");
    Ok(())
}

/// A node's identity, socket and link.
pub(super) struct Agent {
    pub(super) name: String,
    pub(super) link: Link,
    pub(super) api: ApiOverStreams,
    pub(super) router: NodeRouter,
    /// The first address of its pod CIDR, a /24.
    pub(super) subnet: Ipv4Addr,
    endpoint: Endpoint,
}

fn subnet(joined: &Joined) -> Option<Ipv4Addr> {
    let range: Ipv4Addr = joined.settings.get(sampan_join::CLUSTER_CIDR)?.split_once('/')?.0.parse().ok()?;
    let index: u32 = joined.settings.get(sampan_join::NODE_INDEX)?.parse().ok()?;
    Some(Ipv4Addr::from_bits(range.to_bits() + (index << 8)))
}

impl Agent {
    /// Connects to a server as a machine that has joined.
    pub(super) async fn connect(
        joined: &Joined,
        server: String,
        directory: PathBuf,
        kind: &str,
        stop: &CancellationToken,
    ) -> Result<Self, BenchError> {
        let name = joined.name.clone();
        let own = joined.identity(MachineRole::Node).ok_or_else(|| failed("the node got no certificate"))?;
        let credentials = Credentials::from_pem(&own.certificate_pem, &own.key_pem, &joined.client_pem);
        let identity = credentials.and_then(Identity::new).map_err(failed)?;
        let mut config =
            EndpointConfig::new(([0, 0, 0, 0], 0).into(), identity, [0; 64], Arc::new(SystemClock));
        let mut timing = Timing::default();
        if kind == "metered" {
            config.set_metered(None);
            timing = Timing::METERED;
        }
        let (endpoint, router) = (Endpoint::bind(config).map_err(failed)?, NodeRouter::new(&name));
        let config = LinkConfig {
            endpoint: endpoint.clone(),
            seeds: vec![server],
            directory,
            router: router.clone(),
            timing,
        };
        let (link, _) = Link::start(config, stop.clone()).map_err(failed)?;
        link.state().wait_for(|state| state.connected.is_some()).await.map(drop).map_err(failed)?;
        let api = ApiOverStreams::new(link.clone());
        let subnet = subnet(joined).ok_or_else(|| failed("the node got no IPv4 pod CIDR"))?;
        Ok(Self { name, link, api, router, subnet, endpoint })
    }

    /// Joins the cluster, registers a ready Node, and keeps its lease.
    pub(super) async fn start(
        site: &Site,
        token: &str,
        name: String,
        kind: &str,
        stop: &CancellationToken,
    ) -> Result<Self, BenchError> {
        let directory = site.file(&name);
        std::fs::create_dir(&directory)?;
        let wanted = Enrollment {
            server: site.url(),
            token: token.to_owned(),
            name: name.clone(),
            roles: vec![MachineRole::Node],
            addresses: Vec::new(),
            dir: directory.join("tls"),
        };
        let joined = Box::pin(enroll(&wanted)).await.map_err(failed)?;
        let agent = Self::connect(&joined, site.address(), directory, kind, stop).await?;
        let (api, is_delegated) = (&agent.api, agent.router.lease_delegate());
        let ready = json!({"type": "Ready", "status": "True"});
        let capacity = json!({"cpu": "1", "memory": "256Mi", "pods": "110"});
        let status = json!({"conditions": [ready], "capacity": capacity});
        let cidr = format!("{}/24", agent.subnet);
        let spec = json!({"podCIDR": cidr, "podCIDRs": [cidr]});
        create(api, "/api/v1/nodes", json!({"metadata": {"name": name}, "spec": spec, "status": status}))
            .await?;
        let lease =
            json!({"metadata": {"name": name}, "spec": {"holderIdentity": name, "leaseDurationSeconds": 40}});
        let renewing = api.clone();
        tokio::spawn(stop.clone().run_until_cancelled_owned(Box::pin(async move {
            loop {
                if !is_delegated(LEASE_PERIOD) {
                    // It fails if the lease exists, or while the server is away.
                    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
                    drop(create(&renewing, leases, lease.clone()).await);
                }
                sleep(LEASE_PERIOD).await;
            }
        })));
        Ok(agent)
    }

    /// Starts those of a node's watches that are `wanted`, and returns their number. `watching` counts the open ones.
    pub(super) fn watch(
        &self,
        wanted: fn(&str) -> bool,
        watching: &Arc<AtomicUsize>,
        stop: &CancellationToken,
    ) -> usize {
        let paths: Vec<&str> = WATCHES.into_iter().filter(|path| wanted(path)).collect();
        for path in &paths {
            let watch = follow(self.api.clone(), path.replace("NODE", &self.name), watching.clone());
            tokio::spawn(stop.clone().run_until_cancelled_owned(Box::pin(watch)));
        }
        paths.len()
    }

    /// The bytes of all its IP packets so far.
    pub(super) fn bytes(&self) -> u64 {
        self.endpoint.traffic(Role::Server).iter().map(|(_, traffic)| traffic.sent + traffic.received).sum()
    }
}

async fn create(api: &ApiOverStreams, path: &str, object: Value) -> Result<(), BenchError> {
    let request = Request::post(path).header("content-type", "application/json");
    let request = request.body(Full::new(Bytes::from(object.to_string()))).map_err(failed)?;
    let status = api.request(request).await.map_err(failed)?.status();
    if status.is_success() { Ok(()) } else { Err(failed(format!("POST {path}: {status}"))) }
}

/// Lists and watches as an informer does: it resumes a watch, and lists again if the version has expired.
async fn follow(api: ApiOverStreams, path: String, watching: Arc<AtomicUsize>) {
    let mut version: Option<u64> = None;
    loop {
        let uri = match version {
            Some(version) => format!("{path}&watch=true&timeoutSeconds=290&resourceVersion={version}"),
            None => path.clone(),
        };
        let Ok(request) = Request::get(uri).body(Full::new(Bytes::new())) else { return };
        let Some(response) =
            api.request(request).await.ok().filter(|response| response.status().is_success())
        else {
            sleep(Duration::from_secs(1)).await;
            continue;
        };
        let (counted, mut body) = (usize::from(version.is_some()), response.into_body());
        watching.fetch_add(counted, Ordering::Relaxed);
        while let Some(Ok(frame)) = body.frame().await {
            let data = frame.into_data().unwrap_or_default();
            let text = String::from_utf8_lossy(&data);
            let versions = text.split(r#""resourceVersion":""#).skip(1);
            let newest = versions.filter_map(|rest| rest.split_once('"')?.0.parse::<u64>().ok()).max();
            version = if text.contains(r#""code":410"#) { None } else { version.max(newest) };
        }
        watching.fetch_sub(counted, Ordering::Relaxed);
    }
}
