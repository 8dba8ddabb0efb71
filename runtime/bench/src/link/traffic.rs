//! The IP bytes of real agents with ten pods each: while they are idle, and for one run of a Job.

use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams, PostParams};
use serde_json::json;
use tokio::time::sleep;

use super::{Site, failed, until};
use crate::application::nodes::wait_nodes;
use crate::faults::lab::Machine;
use crate::node::{BenchError, create_pod};
use crate::process;
use crate::report::{megabytes, row};

/// Each agent's link, and its transport.
const AGENTS: [(&str, &str); 4] =
    [("metered", "quic"), ("metered", "tcp"), ("unmetered", "quic"), ("unmetered", "tcp")];
const PODS: usize = 10;
const MONTH: u64 = 30 * 86_400;
/// The time in which batched statuses and events are sent.
const SETTLE: Duration = Duration::from_secs(30);
/// The runs of a Job that are measured.
const RUNS: u64 = 3;

pub(crate) async fn run(sampan: &Path, seconds: u64) -> Result<(), BenchError> {
    let mut site = Site::new(sampan)?;
    let _server = site.start_server()?;
    let (client, token) = site.access().await?;
    let (mut machines, mut agents) = (Vec::new(), Vec::new());
    for (link, transport) in AGENTS {
        let machine = site.lab.machine()?;
        if transport == "tcp" {
            let rules =
                "table ip block { chain out { type filter hook output priority 0; udp dport 6443 drop; }; }";
            process::run("ip", &["netns", "exec", &machine.namespace, "nft", rules])?;
        }
        let counters = format!(
            "table ip traffic {{ chain i {{ type filter hook input priority 10; ip saddr {0} counter; }}; \
             chain o {{ type filter hook output priority 10; ip daddr {0} counter; }}; }}",
            site.machine.address
        );
        process::run("ip", &["netns", "exec", &machine.namespace, "nft", &counters])?;
        let (name, url) = (format!("{link}-{transport}"), site.url());
        agents.push(site.start(
            &machine,
            "agent",
            &name,
            &["--server", &url, "--token", &token, "--link", link],
        )?);
        machines.push(machine);
    }
    wait_nodes(&client, AGENTS.len()).await?;
    start_pods(&Api::default_namespaced(client.clone())).await?;
    sleep(SETTLE).await;
    let before = bytes(&machines)?;
    sleep(Duration::from_secs(seconds)).await;
    for (((link, transport), before), after) in AGENTS.into_iter().zip(before).zip(bytes(&machines)?) {
        let what = format!("idle agent with {PODS} pods, {link}, over {transport}, a month");
        let budget = if link == "metered" { "30 MB" } else { "250 MB" };
        row(&what, megabytes((after - before) * MONTH / seconds.max(1)), budget);
    }
    let jobs = Api::default_namespaced(client);
    // The first run has nothing to be compressed against.
    run_jobs(&jobs, 0).await?;
    let before = bytes(&machines)?;
    for number in 1..=RUNS {
        run_jobs(&jobs, number).await?;
    }
    for (((link, transport), before), after) in AGENTS.into_iter().zip(before).zip(bytes(&machines)?) {
        let what = format!("a run of a Job, with the keep-alives meanwhile, {link}, over {transport}");
        let each = (after - before) as f64 / RUNS as f64;
        row(&what, format!("{:.1} kB", each / 1e3), if link == "metered" { "8 kB" } else { "—" });
    }
    Ok(())
}

/// The bytes that each machine has exchanged with the server.
fn bytes(machines: &[Machine]) -> Result<Vec<u64>, BenchError> {
    let of = |machine: &Machine| -> Result<u64, BenchError> {
        let table =
            process::run("ip", &["netns", "exec", &machine.namespace, "nft", "list table ip traffic"])?;
        let counts = table.split(" bytes ").skip(1);
        Ok(counts.filter_map(|rest| rest.split_whitespace().next()?.parse::<u64>().ok()).sum())
    };
    machines.iter().map(of).collect()
}

async fn start_pods(pods: &Api<Pod>) -> Result<(), BenchError> {
    for (link, transport) in AGENTS {
        let node = format!("{link}-{transport}");
        for number in 0..PODS {
            let spec = json!({"nodeName": node, "containers": [{"name": "c", "image": "sampan/hello-http"}]});
            create_pod(pods, json!({"metadata": {"name": format!("{node}-{number}")}, "spec": spec})).await?;
        }
    }
    let running = ListParams::default().fields("status.phase=Running");
    let all_run =
        async || pods.list(&running).await.is_ok_and(|list| list.items.len() == PODS * AGENTS.len());
    until("the pods", all_run).await
}

/// Runs a Job on each node, until its pod is deleted.
async fn run_jobs(jobs: &Api<Job>, number: u64) -> Result<(), BenchError> {
    for (link, transport) in AGENTS {
        let node = format!("{link}-{transport}");
        let container = json!({"name": "c", "image": "sampan/toolbox", "command": ["true"]});
        let pod = json!({"spec": {"nodeName": node, "restartPolicy": "Never", "containers": [container]}});
        let job = json!({"metadata": {"name": format!("{node}-job-{number}")},
            "spec": {"ttlSecondsAfterFinished": 0, "template": pod}});
        jobs.create(&PostParams::default(), &serde_json::from_value(job).map_err(failed)?).await?;
    }
    let all = ListParams::default();
    until("the Jobs", async || jobs.list(&all).await.is_ok_and(|list| list.items.is_empty())).await?;
    sleep(SETTLE).await;
    Ok(())
}
