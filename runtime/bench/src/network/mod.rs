//! The ingress to a Linux pod beside nginx, services beside a DNAT rule of nftables, and the overlay network beside vxlan. The
//! candidates take turns; the median counts.

pub(crate) mod services;
mod site;

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::application::nodes::{first_answer_of_host, first_answer_on};
use crate::node::BenchError;
use crate::report::{median, row};
use site::{Pod, Site, failed, inside};

/// The pod on the server that runs nginx and iperf3.
const BACKEND: [u8; 4] = [10, 42, 0, 200];
const HTTP: u16 = 80;
const IPERF: u16 = 5201;

#[derive(Clone, Copy)]
struct Load {
    rounds: usize,
    seconds: u64,
}

pub(crate) async fn run(sampan: &Path, rounds: usize, seconds: u64) -> Result<(), BenchError> {
    let (site, load) = (Site::start(sampan).await?, Load { rounds, seconds });
    let (backend, near, far) = (site.pod(0, 200)?, site.pod(0, 201)?, site.pod(1, 200)?);
    let _nginx = site.nginx(&backend.0, "server { listen 80 backlog=4096; return 200 ok; }")?;
    let _iperf = site.program(&backend.0, "iperf3", &["-s"])?;
    ingress(&site, load).await?;
    overlay(&site, &far, load)?;
    proxy(&site, &near, load).await?;
    address_change(&site, &far)
}

async fn ingress(site: &Site, load: Load) -> Result<(), BenchError> {
    let (here, address) = (&site.server.namespace, site.server.address.parse().map_err(failed)?);
    let name = "linux";
    let pod = SocketAddr::from((BACKEND, HTTP));
    site.service(name, pod, Some("server")).await?;
    let backend = json!({"service": {"name": name, "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let spec = json!({"rules": [{"host": name, "http": {"paths": paths}}]});
    site.create("apis/networking.k8s.io/v1", "ingresses", &json!({"metadata": {"name": name}, "spec": spec}))
        .await?;
    // The same headers as the ingress sends.
    let headers = [
        "Connection ''",
        "Host $host",
        "X-Real-IP $remote_addr",
        "X-Forwarded-For $remote_addr",
        "X-Forwarded-Host $host",
        "X-Forwarded-Port $server_port",
        "X-Forwarded-Proto $scheme",
        "X-Forwarded-Scheme $scheme",
        "X-Scheme $scheme",
    ];
    let headers = headers.map(|header| format!("proxy_set_header {header};")).concat();
    let config = format!(
        "upstream pod {{ server {pod}; keepalive 64; keepalive_requests 1000000; }} \
         server {{ listen {address}:81; location / {{ proxy_pass http://pod; proxy_http_version 1.1; {headers} }} }}"
    );
    let _nginx = site.nginx(here, &config)?;
    let both = [81, 80].map(|port| SocketAddr::new(address, port));
    let what = "ingress to a Linux pod / nginx, requests per second";
    load.compare(what, "0.8", both, |to| load.requests(here, to, name, &[]))
}

async fn proxy(site: &Site, Pod(client): &Pod, load: Load) -> Result<(), BenchError> {
    let rules = "nft -- add table ip peer; add chain ip peer in { type nat hook prerouting priority -100; }; \
                 add rule ip peer in ip daddr 10.99.0.1 dnat to 10.42.0.200";
    inside(&site.server.namespace, rules)?;
    let peer = |port| SocketAddr::from(([10, 99, 0, 1], port));
    let unused = Cell::new(10_u8);
    // An endpoint without a node is always reached through the proxy in user space.
    for (name, node) in [("kernel", Some("server")), ("userspace", None)] {
        let web = site.service(name, (BACKEND, HTTP).into(), node).await?;
        let what = |unit: &str| format!("service ({name}) / nftables DNAT, {unit}");
        // The section `calls` compares the requests and bytes of the proxy in user space with HAProxy's.
        if node.is_some() {
            let bulk = site.service("bulk", (BACKEND, IPERF).into(), node).await?;
            load.compare(&what("requests per second"), "0.7", [peer(HTTP), web], |to| {
                load.requests(client, to, name, &[])
            })?;
            load.compare(&what("Mbit/s"), "0.7", [peer(IPERF), bulk], |to| load.megabits(client, to))?;
        }
        load.compare(&what("connections per second, none failed"), "10,000", [peer(HTTP), web], |to| {
            // The kernel tracks closed connections for two minutes, and those of an earlier round would collide.
            let client = site.pod(0, unused.replace(unused.get().saturating_add(1)))?;
            load.requests(&client.0, to, name, &["-H", "Connection: close"])
        })?;
    }
    Ok(())
}

fn overlay(site: &Site, Pod(client): &Pod, load: Load) -> Result<(), BenchError> {
    let ends = [(&site.server, &site.agent, 0), (&site.agent, &site.server, 1)];
    for (own, other, number) in ends {
        inside(
            &own.namespace,
            &format!("ip link add vx up type vxlan id 1 dstport 4789 dev eth0 remote {}", other.address),
        )?;
        inside(&own.namespace, &format!("ip address add 10.98.0.{number}/31 dev vx"))?;
        inside(&own.namespace, "sysctl -qw net.ipv4.conf.vx.forwarding=1")?;
    }
    // The same pods, with more specific routes that lead through vxlan.
    let routes = |verb: &str| {
        ends.iter().try_for_each(|(own, _, number)| {
            inside(&own.namespace, &format!("ip route {verb} 10.42.{0}.200 via 10.98.0.{0}", 1 - number))
                .map(drop)
        })
    };
    let measure = |through_vxlan: bool| {
        through_vxlan.then(|| routes("add")).transpose()?;
        first_answer_on(client, (BACKEND, HTTP).into())?;
        let speed = load.megabits(client, (BACKEND, IPERF).into());
        through_vxlan.then(|| routes("del")).transpose()?;
        speed
    };
    // A virtual cable passes 64 KiB in one piece unless it is told to cut packets, as a real one needs them.
    for (segments, cable) in [(65_535, "64 KiB"), (1, "1,500 bytes")] {
        for (own, ..) in ends {
            inside(&own.namespace, &format!("ip link set eth0 gso_max_segs {segments}"))?;
        }
        let what = format!("pod to pod / vxlan (not encrypted), packets of {cable} on the cable, Mbit/s");
        load.compare(&what, "0.5", [true, false], measure)?;
    }
    Ok(())
}

/// The longest time without a response to pings between pods while the agent's machine gets another address.
fn address_change(site: &Site, Pod(client): &Pod) -> Result<(), BenchError> {
    let client = client.clone();
    let pings = std::thread::spawn(move || inside(&client, "ping -D -i 0.02 -w 8 10.42.0.200"));
    std::thread::sleep(Duration::from_secs(2));
    site.lab.move_to(&mut site.agent.clone(), 99)?;
    let pings = pings.join().map_err(|_| failed("ping failed"))??;
    let responses = pings.lines().filter(|line| line.contains("bytes from"));
    let mut times: Vec<f64> =
        responses.filter_map(|line| line.strip_prefix('[')?.split_once(']')?.0.parse().ok()).collect();
    times.push(std::time::UNIX_EPOCH.elapsed().map_err(failed)?.as_secs_f64());
    let pause = times.iter().zip(times.iter().skip(1)).map(|(one, next)| next - one).fold(0.0, f64::max);
    row("pause between pods when a machine's address changes", format!("{pause:.2} s"), "2 s");
    Ok(())
}

impl Load {
    /// Measures a peer and sampan, and prints their row.
    fn compare<T: Copy>(
        self,
        what: &str,
        budget: &str,
        [peer, own]: [T; 2],
        measure: impl Fn(T) -> Result<f64, BenchError>,
    ) -> Result<(), BenchError> {
        let rounds = (0..self.rounds).map(|_| Ok((measure(peer)?, measure(own)?)));
        let (peer, own): (Vec<f64>, Vec<f64>) = rounds.collect::<Result<_, BenchError>>()?;
        let (peer, own) = (median(peer.into_iter()), median(own.into_iter()));
        row(what, format!("{own:.0} / {peer:.0} = {:.2}", own / peer), budget);
        Ok(())
    }

    /// Requests per second on 16 connections, with further options of wrk. A failed request is an error.
    fn requests(
        self,
        namespace: &str,
        to: SocketAddr,
        host: &str,
        options: &[&str],
    ) -> Result<f64, BenchError> {
        first_answer_of_host(namespace, to, host)?;
        let (header, url) = (format!("Host: {host}"), format!("http://{to}/healthz"));
        crate::wrk::rate(
            &["ip", "netns", "exec", namespace],
            self.seconds,
            &[options, &["-H", &header, &url]].concat(),
        )
    }

    /// Mbit/s on one connection.
    fn megabits(self, namespace: &str, to: SocketAddr) -> Result<f64, BenchError> {
        // The server needs a moment after its last client.
        std::thread::sleep(Duration::from_millis(300));
        let said =
            inside(namespace, &format!("iperf3 -J -t {} -c {} -p {}", self.seconds, to.ip(), to.port()))?;
        let report: Value = serde_json::from_str(&said).map_err(failed)?;
        let bits = report.pointer("/end/sum_received/bits_per_second").and_then(Value::as_f64);
        bits.map(|bits| bits / 1e6).ok_or_else(|| failed(said))
    }
}
