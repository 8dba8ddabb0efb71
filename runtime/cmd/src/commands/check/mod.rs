//! `sampan check`: what works on this machine, what does not, and why. Leaves nothing behind.

#[cfg(feature = "linux-containers")]
mod linux;

use std::fmt::Write as _;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use sampan_join::JoinError;
use sampan_kubelet::Reserved;
use sampan_kubelet::eviction::Eviction;
use sampan_resources::Memory;
use sampan_util::architecture::Architecture;
use sampan_util::bounded;
use sampan_util::system::is_portable;
use sampan_wasm::Budget;
use sampan_wasm::artifact::Compiler;

#[cfg(feature = "linux-containers")]
use self::linux::linux_containers;
use sampan_base::data_dir;
use sampan_base::data_dir::SERVER_FILE;
use sampan_base::error::CommandError;
use sampan_base::mode::Mode;
use sampan_config::args::CheckArgs;
use sampan_config::installed::InstalledService;
use sampan_config::pod_settings;
use sampan_config::settings::API_PORT;

/// How long a server on this machine may take to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The memory that a server with a few pods needs, in bytes.
const MIN_AVAILABLE: u64 = 48 << 20;
/// A machine that can run fewer pods than a kubelet does by default gets a warning.
const FEW_PODS: u64 = 110;

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// It works.
    Pass,
    /// It works with restrictions.
    Warn,
    /// It does not work.
    Fail,
}

/// One line of the report.
#[derive(Debug)]
struct Finding {
    outcome: Outcome,
    what: &'static str,
    detail: String,
}

fn pass(what: &'static str, detail: impl Into<String>) -> Finding {
    Finding { outcome: Outcome::Pass, what, detail: detail.into() }
}

fn warn(what: &'static str, detail: impl Into<String>) -> Finding {
    Finding { outcome: Outcome::Warn, what, detail: detail.into() }
}

fn fail(what: &'static str, detail: impl Into<String>) -> Finding {
    Finding { outcome: Outcome::Fail, what, detail: detail.into() }
}

pub(super) fn run(args: CheckArgs) -> Result<ExitCode, CommandError> {
    let given = args.data.data_dir.or_else(services_data_dir);
    let data_dir = data_dir::choose(sampan_base::system::default_mode(), given)?;
    let of_service = || InstalledService::with_data_dir(&data_dir)?.value("https-listen-port")?.parse().ok();
    let api_port = args.https_listen_port.or_else(of_service).unwrap_or(API_PORT);
    let machine = sampan_resources::memory();
    let [server, agent] = [Mode::Server, Mode::Agent].map(|mode| {
        let reserved =
            Reserved::total(Reserved::default(), Reserved::default(), pod_settings::own_memory(mode));
        pod_settings::budget(&reserved, &Eviction::default())
    });
    let port = port(api_port, &data_dir);
    let limits = if is_portable() { portable_limits() } else { linux_limits() };
    let programs = [linux_containers(), kubectl()];
    // The other checks need no privileges, and write to the data directory as the service would.
    crate::owner::become_owner(&data_dir)?;
    let mut findings = vec![
        kernel(),
        clock(SystemTime::now()),
        memory(machine, [server.memory, agent.memory]),
        data_directory(&data_dir),
        port,
    ];
    findings.extend(limits);
    // The test pod has the low priority of guests, so on a busy machine it may take minutes. The other findings do not wait for it.
    super::print(&report(&findings));
    let mut later = vec![pod(&data_dir, agent)];
    later.extend(programs);
    super::print(&report(&later));
    let failed = findings.iter().chain(&later).any(|finding| finding.outcome == Outcome::Fail);
    Ok(if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// The data directory of the machine's service, for root and for the service's own user.
fn services_data_dir() -> Option<PathBuf> {
    let service = InstalledService::of_this_machine();
    let is_own = service.user.is_some() && std::fs::read_dir(&service.data_dir).is_ok();
    (is_own || sampan_base::system::default_mode() == Mode::Server).then_some(service.data_dir)
}

fn report(findings: &[Finding]) -> String {
    let mut text = String::new();
    for finding in findings {
        let mark = match finding.outcome {
            Outcome::Pass => "ok  ",
            Outcome::Warn => "warn",
            Outcome::Fail => "FAIL",
        };
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{mark}  {:<18} {}", finding.what, finding.detail);
    }
    text
}

fn linux_limits() -> [Finding; 3] {
    [
        pod_addresses(),
        low_ports(&proc_sys("net/ipv4/ip_unprivileged_port_start")),
        memory_maps(&proc_sys("vm/max_map_count")),
    ]
}

fn portable_limits() -> [Finding; 3] {
    [
        warn(
            "portable mode",
            "'sampan dev' runs WebAssembly pods; server, agent, install, upgrade, device plugins and huge pages need Linux",
        ),
        warn(
            "pod addresses",
            "work only inside the cluster; 'sampan dev' prints a port of 127.0.0.1 for each Service",
        ),
        warn("volumes", "Secrets and volumes in memory are stored in the data directory"),
    ]
}

fn proc_sys(name: &str) -> String {
    bounded::read_small_string(Path::new("/proc/sys").join(name)).unwrap_or_default().trim().to_owned()
}

fn kernel() -> Finding {
    let uname = rustix::system::uname();
    let system = format!("{} {}", uname.sysname().to_string_lossy(), uname.release().to_string_lossy());
    let machine = uname.machine().to_string_lossy();
    match Architecture::of_this_program() {
        Some(built_for) if sampan_wasm::engine::IS_INTERPRETED => {
            pass("kernel", format!("{system}, {machine}; the build for {built_for} interprets WebAssembly"))
        }
        None | Some(Architecture::Riscv64) => {
            fail("kernel", format!("{machine} is not supported; x86_64, aarch64 and armv7 are"))
        }
        Some(_) => pass("kernel", format!("{system}, {machine}")),
    }
}

/// A machine without a battery-backed clock starts in 1970, when certificates are not valid yet.
fn clock(now: SystemTime) -> Finding {
    match now.duration_since(SystemTime::UNIX_EPOCH) {
        Ok(since) if since > sampan_transport::BUILT => pass("clock", "is set"),
        _ => warn(
            "clock",
            "is in the past; set it, or CronJobs may wait and registries' certificates are not valid yet",
        ),
    }
}

fn memory(Memory { total, available }: Memory, [server, agent]: [u64; 2]) -> Finding {
    let detail = format!(
        "{} MiB, {} MiB available; for pods {} MiB on a server, {} MiB on an agent",
        total >> 20,
        available >> 20,
        server >> 20,
        agent >> 20
    );
    match (total, available) {
        (0, _) => warn("memory", "unknown: not found in /proc/meminfo"),
        (_, ..MIN_AVAILABLE) => {
            warn("memory", format!("{detail}; a server needs {} MiB", MIN_AVAILABLE >> 20))
        }
        _ => pass("memory", detail),
    }
}

fn data_directory(path: &Path) -> Finding {
    let what = "data directory";
    if InstalledService::with_data_dir(path).is_some()
        && let Err(error) = sampan_process::mounts::require_mounted(path)
    {
        return fail(what, sampan_util::error::chain(&error));
    }
    let nearest = path.ancestors().find(|p| p.exists()).unwrap_or(path);
    if let Err(error) =
        rustix::fs::access(nearest, rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK)
    {
        return fail(what, format!("{}: {error}; name another with --data-dir", nearest.display()));
    }
    match sampan_util::disk::available_space(nearest) {
        Ok(available) => {
            let mebibytes = available / (1024 * 1024);
            let detail = format!("{} ({mebibytes} MiB free)", path.display());
            if mebibytes < 256 {
                warn(what, format!("{detail}; 256 MiB are needed soon"))
            } else {
                pass(what, detail)
            }
        }
        Err(error) => fail(what, format!("{}: {error}", nearest.display())),
    }
}

fn port(port: u16, data_dir: &Path) -> Finding {
    let address = if is_portable() { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
    match TcpListener::bind((address, port)) {
        Ok(_) => pass("API port", format!("{port} is free")),
        Err(_) if is_own(port, data_dir) => pass(
            "API port",
            format!("{port} is used by the server that runs here, with {}", data_dir.display()),
        ),
        Err(error) => fail("API port", format!("{port}: {error}; choose another with --https-listen-port")),
    }
}

/// Whether the program that listens on a port is the server of this data directory: if so, it presents a certificate
/// of the directory's authority.
fn is_own(port: u16, data_dir: &Path) -> bool {
    let url = bounded::read_small_string(data_dir.join(SERVER_FILE)).unwrap_or_default();
    let authority = bounded::read_small_string(data_dir.join("tls/server-ca.crt"));
    let (Ok(authority), true) = (authority, url.trim().ends_with(&format!(":{port}"))) else { return false };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    // Any response proves it: the TLS connection succeeds only with such a certificate.
    let asked = async {
        let answer = sampan_join::measure_skew(url.trim(), &authority).await;
        matches!(answer, Ok(_) | Err(JoinError::Answer { .. } | JoinError::Refused { .. }))
    };
    runtime.is_ok_and(|runtime| {
        runtime.block_on(async { tokio::time::timeout(RESPONSE_TIMEOUT, asked).await }).unwrap_or(false)
    })
}

fn pod_addresses() -> Finding {
    match sampan_network::can_route() {
        Ok(()) => pass("pod addresses", "a range of their own (10.42.0.0/16), by a local route"),
        Err(error) => warn(
            "pod addresses",
            format!("127.42.0.0/16, reachable from this machine only: {}", sampan_util::error::chain(&error)),
        ),
    }
}

fn low_ports(first: &str) -> Finding {
    let root = rustix::process::geteuid().is_root();
    match first.parse::<u32>() {
        Ok(first) if !root && first > 80 => warn(
            "low ports",
            format!(
                "the machine's programs reach ports below {first} of Services and Ingresses at 10000 more; 'sysctl net.ipv4.ip_unprivileged_port_start=80' changes that"
            ),
        ),
        _ => pass("low ports", "pods can listen on any port"),
    }
}

fn memory_maps(count: &str) -> Finding {
    match count.parse::<u64>() {
        Ok(count) if count < 262_144 && !rustix::process::geteuid().is_root() => warn(
            "memory maps",
            format!(
                "{count} allow about {} running containers; 'sysctl vm.max_map_count=1048576' allows more",
                count / 8
            ),
        ),
        Ok(count) => pass("memory maps", format!("{count}")),
        Err(_) => warn("memory maps", "unknown: failed to read /proc/sys/vm/max_map_count"),
    }
}

/// Runs a pod's container as a node would, in a temporary directory on the data directory's file system.
fn pod(data_dir: &Path, budget: Budget) -> Finding {
    let (what, begun) = ("WebAssembly", Instant::now());
    let nearest = data_dir.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    let test = || -> Result<_, Box<dyn std::error::Error>> {
        let directory = tempfile::Builder::new().prefix(".sampan-check-").tempdir_in(nearest)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(sampan_wasm::self_test(directory.path(), Compiler::this_program(), budget))?)
    };
    match test() {
        Ok(facts) => {
            let took = begun.elapsed().as_millis();
            let ran = if sampan_wasm::HAS_COMPILERS {
                format!("compiled and ran a module in {took} ms")
            } else {
                format!(
                    "ran a built-in module in {took} ms; this build has no compiler, so servers compile other images"
                )
            };
            match facts.max_pods {
                0 => fail(what, facts.warnings.join("; ")),
                1..FEW_PODS => warn(what, format!("{ran}; {}", facts.warnings.join("; "))),
                _ => pass(what, ran),
            }
        }
        Err(error) => fail(what, format!("failed to run a test pod: {}", sampan_util::error::chain(&*error))),
    }
}

#[cfg(not(feature = "linux-containers"))]
fn linux_containers() -> Finding {
    pass("Linux containers", sampan_base::features::LINUX_CONTAINERS.missing())
}

fn kubectl() -> Finding {
    let output = std::process::Command::new("kubectl").args(["version", "--client", "-o", "json"]).output();
    let Ok(output) = output else {
        return warn("kubectl", "is not on the PATH; kubernetes.io/docs/tasks/tools says how to get it");
    };
    let version = serde_json::from_slice::<serde_json::Value>(&output.stdout)
        .ok()
        .and_then(|v| Some(v.pointer("/clientVersion/gitVersion")?.as_str()?.to_owned()));
    let minor = version.as_deref().and_then(|v| v.split('.').nth(1)?.parse::<u32>().ok());
    match (version, minor) {
        (Some(version), Some(minor)) if minor >= 29 => pass("kubectl", version),
        (Some(version), Some(_)) => {
            warn("kubectl", format!("{version} cannot apply here; 1.29 and later can"))
        }
        _ => warn("kubectl", "does not print its version"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_are_judged() {
        assert_eq!(memory(Memory { total: 64 << 20, available: 60 << 20 }, [0; 2]).outcome, Outcome::Pass);
        assert_eq!(memory(Memory { total: 1 << 30, available: 9 << 20 }, [0; 2]).outcome, Outcome::Warn);
        assert_eq!(memory(Memory::default(), [0; 2]).outcome, Outcome::Warn);
        assert_eq!(clock(SystemTime::UNIX_EPOCH).outcome, Outcome::Warn);
        assert_eq!(clock(SystemTime::now()).outcome, Outcome::Pass);
        let directory = tempfile::tempdir().unwrap();
        assert_ne!(data_directory(&directory.path().join("a/b")).outcome, Outcome::Fail);
        let taken = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        assert_eq!(port(taken.local_addr().unwrap().port(), directory.path()).outcome, Outcome::Fail);
    }

    #[test]
    fn the_report_has_a_line_a_finding() {
        let text = report(&[pass("a", "b"), fail("c", "d")]);
        assert_eq!(text, "ok    a                  b\nFAIL  c                  d\n");
    }
}
