//! `sampan health`: asks the running server or agent whether it is healthy; the exit code is for update tools.

use std::io;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use sampan_problems::{Machine, Problem, Trouble};
use sampan_readiness::SETTLE;
use sampan_upgrade::Directory;
use sampan_upgrade::control::{self, PodState, Request, Status};

use sampan_base::data_dir;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::mode::Mode;
use sampan_config::args::HealthArgs;
use sampan_config::installed::InstalledService;
use sampan_dev::clusters::select::{Access, ClusterAccess};
use sampan_dev::clusters::target;
use sampan_process::start_record;
use sampan_roles::server::auto_restore;

const HEALTHY: u8 = 0;
const NOT_RUNNING: u8 = 2;
const UNHEALTHY: u8 = 3;
const PODS_NOT_READY: u8 = 4;
const HAS_PROBLEMS: u8 = 5;
/// How often `--wait` asks, at most.
const POLL: Duration = Duration::from_millis(250);

pub(super) fn run(args: &HealthArgs) -> Result<ExitCode, CommandError> {
    let runtime = sampan_base::runtime::current_thread()?;
    let deadline = Instant::now() + args.wait.unwrap_or_default();
    let mut healthy_since = None;
    loop {
        // At the first boot, the service may not have created its directory yet.
        let selected = target::data_dir(ClusterAccess::Machine, Access::Read, args.data.data_dir.clone())?;
        let selected = selected.unwrap_or_else(|| InstalledService::of_this_machine().data_dir);
        let data_dir = data_dir::choose(Mode::Server, Some(selected))?;
        let directory = Directory::new(&data_dir);
        let asked = Instant::now();
        let status = runtime.block_on(ask(&directory));
        let has_pods = !args.ignore_pods && status.as_ref().is_ok_and(|status| !status.pods.is_empty());
        let (code, text) = match status {
            Ok(status) => evaluate(&status, args),
            Err(error) => match error.kind() {
                io::ErrorKind::PermissionDenied => {
                    return Err(error).with_context(|| {
                        format!("{} cannot be read; run this as root ('sudo')", data_dir.display())
                    });
                }
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                    (NOT_RUNNING, format!("not running: no server or agent uses {}", data_dir.display()))
                }
                _ => (UNHEALTHY, format!("not healthy: it does not respond: {error}")),
            },
        };
        // A container that crashes at once is ready for a moment after each start.
        healthy_since = (code == HEALTHY).then(|| healthy_since.unwrap_or_else(Instant::now));
        let is_settled = healthy_since.is_some_and(|since| !has_pods || since.elapsed() >= SETTLE);
        if is_settled || Instant::now() >= deadline {
            let obstacle = match code {
                NOT_RUNNING | UNHEALTHY => start_record::read(&data_dir).map(|obstacle| obstacle.to_string()),
                _ => None,
            };
            let service =
                InstalledService::with_data_dir(&data_dir).filter(|service| service.is_data_dir_assumed);
            let doubt = match service.and_then(|service| service.config_error) {
                Some(error) if code == NOT_RUNNING => {
                    Some(format!("the service may use another directory: {error}"))
                }
                _ => None,
            };
            let upgrade = directory.last_upgrade().map(|upgrade| upgrade.to_string());
            let restore = auto_restore::last(&data_dir).map(|restore| restore.to_string());
            [Some(text), obstacle, doubt, upgrade, restore]
                .iter()
                .flatten()
                .for_each(|line| super::print(&format!("{line}\n")));
            return Ok(ExitCode::from(code));
        }
        // A server reads most of its objects for a response, and has other work to do.
        std::thread::sleep(POLL.max(asked.elapsed()));
    }
}

/// The service's status with its list of problems.
pub(super) async fn ask(directory: &Directory) -> io::Result<Status> {
    control::call(directory, Request::Problems).await
}

/// The exit code that a problem calls for.
fn code_of(problem: &Problem, machine: &str, args: &HealthArgs) -> u8 {
    let is = |trouble: Trouble| problem.reason == trouble.reason();
    if !problem.fails(machine) {
        return if args.strict { HAS_PROBLEMS } else { HEALTHY };
    }
    let is_of_application =
        problem.object.kind != Machine::KIND || is(Trouble::PodsMissing) || is(Trouble::ManifestNotApplied);
    let (code, is_excused) = if is_of_application {
        (PODS_NOT_READY, args.ignore_pods)
    } else {
        (
            UNHEALTHY,
            is(Trouble::DataDamaged) && args.ignore_damage || is(Trouble::Disconnected) && args.allow_offline,
        )
    };
    if is_excused { HEALTHY } else { code }
}

/// The exit code and its reason, followed by two lines for each problem.
fn evaluate(status: &Status, args: &HealthArgs) -> (u8, String) {
    let codes = status.list.iter().map(|problem| code_of(problem, &status.name, args));
    let code = codes.filter(|code| *code != HEALTHY).min().unwrap_or(HEALTHY);
    let causes: Vec<&Problem> =
        status.list.iter().filter(|problem| code_of(problem, &status.name, args) == code).collect();
    let mut lines = vec![headline(code, &causes, status)];
    for problem in &status.list {
        // The text of a guest must not pass for further lines, or control the terminal.
        lines.push(problem.to_string().replace(char::is_control, " "));
        if !problem.cure.is_empty() {
            let since = problem.since.map(|since| format!(" since {since:.0}")).unwrap_or_default();
            lines.push(format!("  {}{since}; {}", problem.severity, problem.cure));
        }
    }
    (code, lines.join("\n"))
}

fn headline(code: u8, causes: &[&Problem], status: &Status) -> String {
    let is_of_manifest = |problem: &Problem| problem.reason == Trouble::ManifestNotApplied.reason();
    let pods = |has_invalid_settings: bool| {
        let pods =
            causes.iter().filter(|problem| problem.object.kind != "Release" && !is_of_manifest(problem));
        let chosen = pods.filter(|problem| (problem.reason == "InvalidSettings") == has_invalid_settings);
        let name = |problem: &&Problem| {
            if problem.object.kind == "Pod" { problem.object.path() } else { problem.message.clone() }
        };
        Some(chosen.map(name).collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
    };
    match (code, pods(false), pods(true)) {
        (UNHEALTHY, ..) => {
            let mut messages: Vec<&str> = causes
                .iter()
                .map(|problem| match problem.reason == Trouble::DataDamaged.reason() {
                    true => "it has damaged files that could not be repaired",
                    false => &problem.message,
                })
                .collect();
            messages.dedup();
            format!("not healthy: {}", messages.join("; "))
        }
        (PODS_NOT_READY, Some(names), _) => format!("pods are not ready: {names}"),
        (PODS_NOT_READY, None, Some(names)) => format!("pods have invalid settings: {names}"),
        (PODS_NOT_READY, None, None) if causes.iter().copied().any(is_of_manifest) => {
            "a file of manifests cannot be applied".to_owned()
        }
        (PODS_NOT_READY, None, None) => "the workloads of a release are not ready".to_owned(),
        (HAS_PROBLEMS, ..) => "this machine works, but there are problems".to_owned(),
        _ => {
            let count = |state| status.pods.iter().filter(|pod| pod.state == state).count();
            let ready = count(PodState::Ready);
            format!(
                "healthy: version {}, {ready} of {} pods ready",
                status.version,
                ready + count(PodState::NotReady)
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sampan_config::args::{Command, parse};
    use sampan_problems::{ObjectName, Severity};

    #[test]
    fn the_exit_code_names_the_worst_finding_that_is_not_excused() {
        let problem = |kind: &str, severity, reason: &str| Problem {
            severity,
            reason: reason.to_owned(),
            object: ObjectName { kind: kind.to_owned(), ..ObjectName::default() },
            ..Problem::default()
        };
        let own = |trouble: Trouble| problem(Machine::KIND, Severity::NotReady, &trouble.reason());
        let release = |severity| vec![problem("Release", severity, "ReleaseNotReady")];
        let pod = problem("Pod", Severity::NotReady, "PodNotReady");
        let offline = vec![own(Trouble::Disconnected), pod.clone()];
        for (list, options, code) in [
            (release(Severity::NotReady), "--strict", PODS_NOT_READY),
            (release(Severity::NotReady), "--ignore-pods", HEALTHY),
            (release(Severity::Warning), "--wait", HEALTHY),
            (release(Severity::Warning), "--strict", HAS_PROBLEMS),
            (vec![own(Trouble::DataDamaged)], "--ignore-pods", UNHEALTHY),
            (vec![own(Trouble::DataDamaged)], "--ignore-damage", HEALTHY),
            (vec![], "--strict", HEALTHY),
            (vec![pod], "--wait 3s", PODS_NOT_READY),
            (offline.clone(), "--ignore-pods", UNHEALTHY),
            (offline.clone(), "--allow-offline", PODS_NOT_READY),
            (offline, "--allow-offline --ignore-pods", HEALTHY),
            (vec![own(Trouble::NotServing)], "--allow-offline --ignore-pods", UNHEALTHY),
        ] {
            let words = ["sampan", "health"].into_iter().chain(options.split(' ')).map(Into::into);
            let Command::Health(args) = parse(words.collect()).unwrap().command else { unreachable!() };
            let status = Status { list, ..Status::default() };
            assert_eq!(evaluate(&status, &args).0, code, "{options}: {status:?}");
        }
        let manifest = own(Trouble::ManifestNotApplied);
        let headline = headline(PODS_NOT_READY, &[&manifest], &Status::default());
        assert_eq!(headline, "a file of manifests cannot be applied");
    }
}
