//! The process that stays on the machine: it starts the namespaces, serves the sources to the cluster in them, and passes
//! signals on.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use futures::future::OptionFuture;
use rustix::process::{Pid, Signal};
use sampan_upgrade::{Directory, control};
use sampan_util::bounded::read_small_string;
use tokio::net::UnixListener;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use super::machine::{self, DELEGATE, Machine, NO_LIMITS};
use super::{INTERFACE, NETWORK, Sockets, stderr};
use crate::exit_status::exit_code;
use crate::sources::Sources;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::output::print_notice;
use sampan_config::args::ClusterArgs;

/// Refuses the options that a cluster in namespaces cannot follow.
pub fn check(args: &ClusterArgs) -> Result<(), CommandError> {
    let runtime = args.node.container_runtime_endpoint.as_deref();
    let options = [
        ("--container-runtime-endpoint", runtime.is_some_and(|endpoint| endpoint != "none")),
        ("--node-ip", args.node.node_ip.iter().any(|ip| !ip.is_loopback())),
        ("--bind-address", args.bind_address.is_some_and(|ip| ip != std::net::Ipv4Addr::LOCALHOST)),
        ("--mdns", args.node.mdns),
        ("--load-balancer-range", args.load_balancer_range.is_some()),
    ];
    match options.into_iter().find(|(_, is_given)| *is_given) {
        Some((option, _)) => Err(CommandError::new(format!(
            "{option} cannot be used with a cluster of --linux, which has its own containerd and serves only 127.0.0.1"
        ))),
        None => Ok(()),
    }
}

/// Runs this `sampan dev` again in namespaces, until that ends.
pub fn run(
    machine: Machine,
    data_dir: &Path,
    slot: Option<u8>,
    sources: &Sources,
) -> Result<ExitCode, CommandError> {
    sampan_base::data_dir::prepare(data_dir)?;
    if control::is_running(&Directory::new(data_dir)) {
        return Err(CommandError::new(format!(
            "data directory {} is in use by another sampan; stop that one first",
            data_dir.display()
        )));
    }
    if !machine.has_cgroups {
        print_notice(&format!("warning: {NO_LIMITS}"));
    }
    let failed = || "failed to start the cluster's namespaces".to_owned();
    sampan_util::file::make_private_dir(&super::directory(data_dir)).with_context(failed)?;
    let sockets = Sockets::create(data_dir).with_context(failed)?;

    let runtime = sampan_base::runtime::current_thread()?;
    let outcome = runtime.block_on(async {
        std::fs::write(sockets.slot(), slot.map(|slot| slot.to_string()).unwrap_or_default())?;
        let lifeline = UnixListener::bind(sockets.lifeline())?;
        let requests = UnixListener::bind(sockets.sources())?;
        let log = sockets.log();
        tokio::select! {
            outcome = supervise(command(machine, &sockets)?, lifeline, &log) => outcome,
            error = sources.serve(requests) => Err(error),
        }
    });
    // A build that still runs ends with this process.
    runtime.shutdown_background();
    Sockets::remove(data_dir);
    outcome.with_context(failed)
}

fn command(machine: Machine, sockets: &Sockets) -> io::Result<Command> {
    let mut command = if machine.has_cgroups {
        let [program, arguments @ ..] = DELEGATE;
        let mut command = Command::new(program);
        command.args(arguments).args(["rootlesskit", "--cgroupns", "--evacuate-cgroup2=sampan"]);
        command
    } else {
        Command::new("rootlesskit")
    };
    command.args(["--net=slirp4netns", "--cidr", NETWORK, "--ifname", INTERFACE, "--port-driver=builtin"]);
    // With a PID namespace, all containers end with the cluster's process.
    command.args([
        "--pidns",
        "--copy-up=/etc",
        "--copy-up=/run",
        "--copy-up=/var/lib",
        "--propagation=rslave",
    ]);
    command.arg("--state-dir").arg(sockets.rootlesskit());
    command.arg(std::env::current_exe()?).args(["dev", "--inside"]).arg(&sockets.0);
    command.args(std::env::args_os().skip(2));
    command.env("PATH", std::env::join_paths(machine::search_path()).map_err(io::Error::other)?);
    // Ctrl-C must not end the network before the pods.
    command.process_group(0).kill_on_drop(true);
    Ok(command)
}

/// Waits for the end of the namespaces. The cluster's process prints its own errors, and rootlesskit returns its exit code.
async fn supervise(mut command: Command, lifeline: UnixListener, log: &Path) -> io::Result<ExitCode> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // A terminal that is closed must not be a power cut for a database. Under nohup it is nothing at all.
    let mut hangup = if ignores_hangup() { None } else { Some(signal(SignalKind::hangup())?) };
    let mut child = command.stderr(std::fs::File::create(log)?).spawn()?;
    let (connection, _) = tokio::select! {
        accepted = lifeline.accept() => accepted?,
        _ = child.wait() => return Err(io::Error::other(without_warnings(&read_small_string(log)?))),
    };
    stderr::send(&connection)?;

    let cluster = connection.peer_cred()?.pid().and_then(Pid::from_raw);
    let cluster = cluster.ok_or_else(|| io::Error::other("the cluster's process has no ID"))?;
    loop {
        let signal = tokio::select! {
            status = child.wait() => return Ok(exit_code(status?)),
            _ = interrupt.recv() => Signal::INT,
            _ = terminate.recv() => Signal::TERM,
            // The shell repeats the kernel's signal, and a second request would end the pods at once.
            Some(_) = OptionFuture::from(hangup.as_mut().map(|hangup| hangup.recv())) => {
                hangup = None;
                Signal::TERM
            }
        };
        // This fails if the process has just ended.
        let _ = rustix::process::kill_process(cluster, signal);
    }
}

/// Whether this process was started with SIGHUP ignored. That signal is the lowest bit of the mask.
fn ignores_hangup() -> bool {
    let status = read_small_string("/proc/self/status").unwrap_or_default();
    let mask =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 == 1)
}

/// The errors among rootlesskit's messages. It always warns that the namespace reaches the machine's loopback.
fn without_warnings(log: &str) -> String {
    let errors: Vec<_> = log.lines().filter(|line| !line.contains("level=warning")).collect();
    errors.join("; ")
}
