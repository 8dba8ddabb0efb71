//! `sampan health`: asks the running server or agent whether it is healthy; the exit code is for update tools.

use std::io;
use std::process::ExitCode;
use std::time::{Duration, Instant};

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
/// How often `--wait` asks.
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
        let status = runtime.block_on(control::call(&directory, Request::Status));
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
        std::thread::sleep(POLL);
    }
}

/// The exit code and its reason, followed by a line for each warning and each Release that is not ready.
fn evaluate(status: &Status, args: &HealthArgs) -> (u8, String) {
    let (code, mut text) = worst_finding(status, args);

    text.extend(status.warnings.iter().flat_map(|warning| ["\n", warning.as_str()]));
    text.extend(status.releases.iter().flat_map(|release| ["\n", release.summary.as_str()]));
    // It changes no exit code: an update tool would roll back for it, which cures nothing.
    text.extend(status.quota_warning.iter().flat_map(|warning| ["\nwarning: ", warning.as_str()]));
    (code, text)
}

fn worst_finding(status: &Status, args: &HealthArgs) -> (u8, String) {
    let names = |state| status.pods.iter().filter(move |pod| pod.state == state).map(|pod| pod.name.as_str());
    let unready: Vec<_> = names(PodState::NotReady).collect();
    if !status.problems.is_empty() {
        (UNHEALTHY, format!("not healthy: {}", status.problems.join("; ")))
    } else if status.is_damaged && !args.ignore_damage {
        (UNHEALTHY, "not healthy: it has damaged files that could not be repaired".to_owned())
    } else if status.offline && !args.allow_offline {
        (UNHEALTHY, "not healthy: the agent is not connected to a server".to_owned())
    } else if !unready.is_empty() && !args.ignore_pods {
        (PODS_NOT_READY, format!("pods are not ready: {}", unready.join(", ")))
    } else if !status.misconfigured_pods.is_empty() && !args.ignore_pods {
        (PODS_NOT_READY, format!("pods have invalid settings: {}", status.misconfigured_pods.join(", ")))
    } else if status.releases.iter().any(|release| release.is_down) && !args.ignore_pods {
        (PODS_NOT_READY, "the workloads of a release are not ready".to_owned())
    } else {
        let ready = names(PodState::Ready).count();
        (
            HEALTHY,
            format!("healthy: version {}, {ready} of {} pods ready", status.version, ready + unready.len()),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sampan_config::args::{Command, parse};

    #[test]
    fn the_exit_code_names_the_worst_finding_that_is_not_excused() {
        let with = |state| Status {
            pods: vec![control::Pod { uid: "1".to_owned(), name: "default/web".to_owned(), state }],
            ..Status::default()
        };
        let offline = Status { offline: true, ..with(PodState::NotReady) };
        let starting = Status { problems: vec!["starting".to_owned()], ..Status::default() };
        let release = |is_down| Status {
            releases: vec![control::Release { summary: "release shop is not ready".to_owned(), is_down }],
            ..Status::default()
        };
        for (status, options, code) in [
            (release(true), "--wait", PODS_NOT_READY),
            (release(true), "--ignore-pods", HEALTHY),
            (release(false), "--wait", HEALTHY),
            (Status { is_damaged: true, ..Status::default() }, "--ignore-pods", UNHEALTHY),
            (Status { is_damaged: true, ..Status::default() }, "--ignore-damage", HEALTHY),
            (with(PodState::Ready), "--wait", HEALTHY),
            (with(PodState::Failed), "--wait=3s", HEALTHY),
            (with(PodState::NotReady), "--wait 3s", PODS_NOT_READY),
            (offline.clone(), "--ignore-pods", UNHEALTHY),
            (offline.clone(), "--allow-offline", PODS_NOT_READY),
            (offline, "--allow-offline --ignore-pods", HEALTHY),
            (starting, "--allow-offline --ignore-pods", UNHEALTHY),
        ] {
            let words = ["sampan", "health"].into_iter().chain(options.split(' ')).map(Into::into);
            let Command::Health(args) = parse(words.collect()).unwrap().command else { unreachable!() };
            let (found, text) = evaluate(&status, &args);
            assert_eq!(found, code, "{options}: {status:?}");
            assert_eq!(text.ends_with("\nrelease shop is not ready"), !status.releases.is_empty(), "{text}");
        }
    }
}
