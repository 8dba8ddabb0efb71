//! Benchmarks of the built binary. Each section prints the rows of a table beside the budget;
//! nothing here asserts. Build with `cargo build --release` first.
#![allow(clippy::disallowed_methods, reason = "this code does not run on a node")]
#![allow(clippy::print_stdout, reason = "a benchmark's output is its purpose")]

mod api;
mod application;
mod calls;
mod cpu;
mod density;
mod disk;
mod exec;
mod faults;
mod flash;
mod http_load;
mod idle;
mod inside;
mod link;
mod linux;
mod log_flood;
mod network;
mod node;
mod pod_start;
mod process;
mod programs;
mod report;
mod rivals;
mod scheduling;
mod start;
mod wrk;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};

use crate::node::BenchError;

/// The binary's, since the scheduler's memory and speed are measured in this process.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures a built `sampan` and prints figures beside their budgets.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Args {
    #[command(subcommand)]
    tool: Option<Tool>,
    /// The binary to measure
    #[arg(long, default_value = "target/release/sampan")]
    sampan: PathBuf,
    /// What to measure; several may be named
    #[arg(value_enum, default_values_t = [Section::Start, Section::Idle, Section::Pods, Section::Exec, Section::Http, Section::Density, Section::Application])]
    sections: Vec<Section>,
    /// Pods created one after the other
    #[arg(long, default_value_t = 1000)]
    in_a_row: usize,
    /// Pods created at once
    #[arg(long, default_value_t = 200)]
    at_once: usize,
    /// Idle HTTP pods whose memory is measured
    #[arg(long, value_delimiter = ',', default_values_t = [1000, 2000])]
    density: Vec<usize>,
    /// Linux pods on a full node; the first number of --density is that of its WebAssembly pods
    #[arg(long, default_value_t = 110)]
    linux_pods: usize,
    /// Services whose memory is measured
    #[arg(long, default_value_t = 5000)]
    services: usize,
    /// Seconds during which the traffic of idle agents is counted
    #[arg(long, default_value_t = 300)]
    traffic_seconds: u64,
    /// Agents that are connected to one server
    #[arg(long, default_value_t = 1000)]
    agents: usize,
    /// The numbers of simulated sites; the traffic of a site is compared with that at the first
    #[arg(long, value_delimiter = ',', default_values_t = [10, 500])]
    sites: Vec<usize>,
    /// Seconds of idling and of load
    #[arg(long, default_value_t = 60)]
    idle_seconds: u64,
    /// The workloads whose writes are counted, one after the other
    #[arg(long, value_delimiter = ',', default_value = "pods,online,offline,alarms")]
    flash_workloads: Vec<flash::Workload>,
    /// Minutes during which a gateway's writes are counted
    #[arg(long, default_value_t = 31)]
    flash_minutes: u32,
    /// Seconds after which that gateway's changed pages are written back; the kernel's own time must not be shorter
    #[arg(long, default_value_t = 30)]
    flash_writeback: u64,
    /// An option for that gateway's server, such as --container-log-storage=memory; repeatable
    #[arg(long, allow_hyphen_values = true)]
    flash_option: Vec<String>,
    /// The wasmtime CLI to compare with
    #[arg(long, default_value = "wasmtime")]
    wasmtime: PathBuf,
    /// A module and its arguments, separated by spaces, to run as a pod and with wasmtime; it must exit with 0, and finds
    /// the module's directory at /work; repeatable
    #[arg(long)]
    program: Vec<programs::Program>,
    /// Only the calls whose rows contain this text; repeatable
    #[arg(long)]
    call: Vec<String>,
    /// The etcd to compare with
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// The kube-apiserver to compare the API with; without one, only sampan is measured
    #[arg(long)]
    kube_apiserver: Option<PathBuf>,
    /// Pods that the API holds while it is measured
    #[arg(long, default_value_t = 10_000)]
    api_pods: usize,
    /// Members of the clusters that are compared
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3])]
    members: Vec<usize>,
    /// Clients that put at once
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 1000])]
    clients: Vec<usize>,
    /// How often each load is run; the median counts
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Seconds of each load
    #[arg(long, default_value_t = 5)]
    load_seconds: u64,
    /// How many leaders are killed to measure failover
    #[arg(long, default_value_t = 20)]
    kills: usize,
    /// How many faults real servers must survive
    #[arg(long, default_value_t = 200)]
    faults: usize,
    /// Which faults; all of them where none is named
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<faults::Fault>,
    /// Where the logs of servers under faults stay
    #[arg(long)]
    logs: Option<PathBuf>,
    /// Leave out the agent behind a NAT
    #[arg(long)]
    no_agent: bool,
}

/// What the program does instead of measuring.
#[derive(Debug, Subcommand)]
enum Tool {
    /// Sends requests with the key of a stopped agent, and prints their results
    AsNode(link::as_node::Options),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Section {
    Start,
    Idle,
    Pods,
    /// Commands in a running pod, and files that are copied in and out
    Exec,
    /// Operations inside running pods: commands, files, logs and probes; and the size of the toolbox
    Inside,
    /// The first request to an HTTP pod that has no instance
    Http,
    /// Each thing that a guest or a user calls, beside its peer, the worst first; needs wasmtime, wrk, curl, HAProxy, Mosquitto
    /// with its clients, a C compiler, SQLite's headers, and examples/appliance in the directory of --sampan
    Calls,
    /// Programs, their compilation and CPU limits beside wasmtime; needs wasmtime and --program
    Wasmtime,
    /// Shares of a busy core, and the cost of containers at their CPU limit; run it with `taskset -c 0`
    Cpu,
    Density,
    /// Linux pods beside `ctr run`; needs root, containerd and busybox-static
    Linux,
    /// A log of 100 MB/s and its neighbours
    Logs,
    /// The bytes that a working gateway writes to its device in a day; needs root
    Flash,
    /// Replicas behind a service
    Application,
    /// An application's service as three machines see it (network namespaces; needs root)
    Machines,
    /// Ingress, services and the overlay beside nginx, nftables and vxlan; needs root, nginx, wrk, iperf3 and ping
    Network,
    /// An agent's monthly traffic and that of a Job, on each kind of link; needs root and nftables
    Traffic,
    /// What the connections of many agents cost a server, and their return after its restart; needs root
    Agents,
    /// A Release at many simulated sites: the server's memory and CPU, the time of an update, a site's traffic; needs root
    Sites,
    /// Thousands of services (network namespaces; needs root)
    Services,
    /// The scheduler before 5,000 nodes that are only objects
    Scheduling,
    /// The store beside etcd; needs root and etcd
    Store,
    /// The CPU usage of three idle servers, beside three members of etcd; needs root and etcd
    IdleServers,
    /// Requests, watches and memory of the API, beside kube-apiserver on etcd
    Api,
    /// Servers on machines of their own (network namespaces; needs root) survive what can happen
    Faults,
}

#[tokio::main]
async fn main() -> ExitCode {
    let args = Args::parse();
    // Fails only where one is installed already, which is as good.
    drop(sampan_http::tls::provider().install_default());
    if let Some(Tool::AsNode(options)) = &args.tool {
        let sent = link::as_node::run(options).await.inspect_err(|error| println!("failed: {error:?}"));
        return sent.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    report::header();
    for section in &args.sections {
        let before = process::stolen();
        if let Err(error) = run(*section, &args).await {
            println!("{section:?} failed: {error}");
            println!("{error:?}");
            return ExitCode::FAILURE;
        }
        if let Some(((stolen, all), (stolen_before, all_before))) = process::stolen().zip(before)
            && stolen > stolen_before
        {
            let share = 100.0 * (stolen - stolen_before) as f64 / (all - all_before) as f64;
            report::row("CPU time that the hypervisor took meanwhile", format!("{share:.1} %"), "—");
        }
    }
    ExitCode::SUCCESS
}

impl Args {
    fn rivals(&self) -> rivals::Options {
        rivals::Options {
            sampan: self.sampan.clone(),
            etcd: self.etcd.clone(),
            members: self.members.clone(),
            clients: self.clients.clone(),
            rounds: self.rounds,
            seconds: self.load_seconds,
            kills: self.kills,
            idle_seconds: self.idle_seconds,
        }
    }
}

async fn run(section: Section, args: &Args) -> Result<(), BenchError> {
    match section {
        Section::Start => start::run(&args.sampan).await,
        Section::Idle => idle::run(&args.sampan, args.idle_seconds).await,
        Section::Pods => pod_start::run(&args.sampan, args.in_a_row, args.at_once).await,
        Section::Exec => exec::run(&args.sampan).await,
        Section::Inside => inside::run(&args.sampan, args.idle_seconds).await,
        Section::Http => http_load::run(&args.sampan).await,
        Section::Calls => {
            calls::run(calls::Options { sampan: &args.sampan, wasmtime: &args.wasmtime, only: &args.call })
                .await
        }
        Section::Wasmtime => programs::run(&args.sampan, &args.wasmtime, &args.program, args.rounds).await,
        Section::Linux => {
            let wasm_pods = args.density.first().copied().unwrap_or(0);
            linux::run(&args.sampan, args.idle_seconds, (args.linux_pods, wasm_pods)).await
        }
        Section::Cpu => cpu::run(&args.sampan, args.load_seconds).await,
        Section::Logs => log_flood::run(&args.sampan).await,
        Section::Flash => {
            let writeback = std::time::Duration::from_secs(args.flash_writeback);
            let workloads = &args.flash_workloads;
            flash::run(&args.sampan, workloads, args.flash_minutes, writeback, &args.flash_option).await
        }
        Section::Application => application::run(&args.sampan, args.idle_seconds).await,
        Section::Machines => application::nodes::run(&args.sampan).await,
        Section::Network => network::run(&args.sampan, args.rounds, args.load_seconds).await,
        Section::Services => network::services::run(&args.sampan, args.services).await,
        Section::Traffic => link::traffic::run(&args.sampan, args.traffic_seconds).await,
        Section::Agents => link::agents::run(&args.sampan, args.agents, args.idle_seconds).await,
        Section::Sites => link::sites::run(&args.sampan, &args.sites, args.idle_seconds).await,
        Section::Density => density::run(&args.sampan, &args.density).await,
        Section::Faults => {
            let (sampan, rounds, agent) = (args.sampan.clone(), args.faults, !args.no_agent);
            let (only, logs) = (args.only.clone(), args.logs.clone());
            faults::run(&faults::Options { sampan, rounds, only, logs, agent }).await
        }
        Section::Scheduling => scheduling::run(&args.sampan).await,
        Section::Api => {
            let peer = args.kube_apiserver.as_deref().map(|apiserver| (apiserver, args.etcd.as_path()));
            api::run(&args.sampan, peer, args.api_pods)
        }
        Section::IdleServers => rivals::idle_cpu::run(&args.rivals()).await,
        Section::Store => rivals::run(&args.rivals()).await,
    }
}
