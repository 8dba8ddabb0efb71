//! Functions for processes: memory, CPU time, signals, output.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};

use crate::node::BenchError;

/// Resident memory in bytes.
pub(crate) fn resident(pid: u32) -> Result<u64, BenchError> {
    memory(pid, "VmRSS:")
}

/// A line of a process's status, in bytes.
pub(crate) fn memory(pid: u32, name: &str) -> Result<u64, BenchError> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kib: Option<u64> = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    kib.map(|kib| kib * 1024).ok_or_else(|| BenchError::Failed(format!("no {name}")))
}

/// CPU time used so far, in user and in kernel mode, including threads that have ended.
pub(crate) fn cpu(pid: u32) -> Result<Duration, BenchError> {
    cpu_fields(pid, 11)
}

/// Runs a program like [`run`]; returns its CPU time, including that of its children. No other child of this process may be
/// waited for meanwhile.
pub(crate) fn cpu_of_run(program: &str, arguments: &[&str]) -> Result<Duration, BenchError> {
    let children = || cpu_fields(std::process::id(), 13);
    let before = children()?;
    run(program, arguments)?;
    Ok(children()? - before)
}

/// The sum of the two times in a process's `stat` that follow its name and `skipped` other fields.
fn cpu_fields(pid: u32, skipped: usize) -> Result<Duration, BenchError> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The program's name, in parentheses, may contain any character.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let ticks: Vec<u64> =
        fields.split_whitespace().skip(skipped).take(2).filter_map(|field| field.parse().ok()).collect();
    let [user, system] = *ticks else { return Err(BenchError::Failed("no CPU times".to_owned())) };
    let per_second = rustix::param::clock_ticks_per_second().max(1);
    Ok(Duration::from_micros((user + system) * 1_000_000 / per_second))
}

/// The ticks that a hypervisor has taken from this machine's cores since it started, and all their ticks.
pub(crate) fn stolen() -> Option<(u64, u64)> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    let ticks: Vec<u64> =
        stat.split_whitespace().skip(1).take(8).filter_map(|field| field.parse().ok()).collect();
    Some((*ticks.get(7)?, ticks.iter().sum()))
}

/// Sends a signal.
pub(crate) fn signal(child: &Child, signal: Signal) -> Result<(), BenchError> {
    let pid = Pid::from_child(child);
    Ok(rustix::process::kill_process(pid, signal).map_err(std::io::Error::from)?)
}

/// Asks a process to end, and kills it if it has not ended within `timeout`.
pub(crate) fn terminate(mut child: Child, timeout: Duration) -> Result<(), BenchError> {
    signal(&child, Signal::TERM)?;
    let deadline = Instant::now() + timeout;
    while child.try_wait()?.is_none() {
        if Instant::now() > deadline {
            child.kill()?;
            child.wait()?;
            break;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// Runs a program to its end; an error contains its output.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<String, BenchError> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| BenchError::Failed(format!("{program}: {error}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(BenchError::Failed(format!("{program} {}: {}", arguments.join(" "), said.trim())))
}

/// A token with which a machine of `role` joins, from the server on `data`; `namespace` is the
/// network namespace that the server is in, if not this one.
pub(crate) fn token(
    sampan: &Path,
    data: &Path,
    role: &str,
    namespace: Option<&str>,
) -> Result<String, BenchError> {
    let (sampan, data) = (sampan.display().to_string(), data.display().to_string());
    let create = ["token", "create", "--role", role, "--ttl", "24h", "--data-dir", &data];
    let said = match namespace {
        None => run(&sampan, &create)?,
        Some(namespace) => {
            let mut arguments = vec!["netns", "exec", namespace, &sampan];
            arguments.extend(create);
            run("ip", &arguments)?
        }
    };
    let token = said.split_whitespace().find(|word| word.starts_with("K10")).map(str::to_owned);
    token.ok_or_else(|| BenchError::Failed(format!("no token in {said:?}")))
}

/// Imports a module as an image of the node on `data`; returns the CPU time of that.
pub(crate) fn import_image(
    sampan: &Path,
    data: &Path,
    image: &str,
    module: &Path,
) -> Result<Duration, BenchError> {
    let [sampan, data, module] = [sampan, data, module].map(Path::to_string_lossy);
    cpu_of_run(&sampan, &["image", "import", image, &module, "--data-dir", &data])
}

/// A port of 127.0.0.1 on which nothing listens.
pub(crate) fn free_address() -> std::io::Result<SocketAddr> {
    TcpListener::bind("127.0.0.1:0")?.local_addr()
}

/// Starts a server, and waits until it listens. It ends when the result is dropped.
pub(crate) async fn listening(
    command: &mut tokio::process::Command,
    address: SocketAddr,
) -> Result<tokio::process::Child, BenchError> {
    let mut server = command.kill_on_drop(true).spawn()?;
    while tokio::net::TcpStream::connect(address).await.is_err() {
        if let Some(status) = server.try_wait()? {
            return Err(BenchError::Failed(format!("{:?} ended: {status}", command.as_std())));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(server)
}
