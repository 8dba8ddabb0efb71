//! Watches the service's start at the end of `install`, and tells the user how it went. Each sentence rests on what is
//! found on the machine.

use std::path::Path;
use std::time::{Duration, Instant};

use sampan_upgrade::Directory;
use sampan_upgrade::control::{self, Request};

use super::Machine;
use sampan_base::error::CommandError;
use sampan_base::shell;
use sampan_config::args::ServiceRole;
use sampan_config::installed::{Init, InstalledService};
use sampan_process::start_record::{self, Obstacle};

/// How long `install` watches a service that is neither ready nor failed.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// The commands of an init system that the user may want next.
struct Advice {
    start: &'static str,
    state: &'static str,
    log: &'static str,
}

fn advice(init: Init) -> Advice {
    match init {
        Init::Systemd => Advice {
            start: "systemctl enable --now sampan",
            state: "systemctl status sampan",
            log: "journalctl -fu sampan",
        },
        Init::OpenRc => Advice {
            start: "rc-update add sampan && rc-service sampan start",
            state: "rc-service sampan status",
            log: "tail -f /var/log/sampan.log",
        },
    }
}

/// The message for a service that was installed with `--no-start`.
pub(super) fn disabled(machine: &Machine) -> String {
    let start = advice(machine.init).start;
    match machine.is_this() {
        true => format!("sampan is installed; '{start}' starts it.\n"),
        false => format!("sampan is installed in {}; '{start}' starts it there.\n", machine.root.display()),
    }
}

/// The message for a service that was enabled and, if the init system runs, started. Fails if that start does.
pub(super) fn enabled(
    machine: &Machine,
    service: &InstalledService,
    started: Instant,
) -> Result<String, CommandError> {
    if !machine.is_this() && Init::is_foreign(&machine.root) {
        return Ok(format!(
            "sampan is installed in {}, but will not start there: that machine has neither systemd nor OpenRC. Start it from a script \
             of your own, and set data-dir in /etc/sampan/config.yaml.\n",
            machine.root.display()
        ));
    }
    if !machine.is_this() {
        return Ok(format!(
            "sampan is installed in {}, and starts with that machine.\n",
            machine.root.display()
        ));
    }
    if !machine.is_init_running() {
        return Ok(
            "sampan is installed, but was not started: neither systemd nor OpenRC runs here.\n".to_owned()
        );
    }
    let Advice { state, log, .. } = advice(machine.init);
    let mut text = watch_start(machine.init, &service.data_dir, started)? + "\n\n";
    if service.role == Some(ServiceRole::Server) {
        text += &format!("  export KUBECONFIG={}\n", shell::path(&service.kubeconfig()));
    }
    Ok(text + &format!("  {state}\n  {log}\n"))
}

/// Fails with the error of the service's start, if it has ended with one since it was `started`.
pub(super) fn check_start(data_dir: &Path, started: Instant) -> Result<(), CommandError> {
    match start_record::read(data_dir) {
        Some(Obstacle::Failed { error, age }) if age <= started.elapsed() => {
            Err(CommandError::caused("sampan is installed, but fails to start", error))
        }
        _ => Ok(()),
    }
}

/// Waits until the service is ready, waits for something else, or fails; says which.
fn watch_start(init: Init, data_dir: &Path, started: Instant) -> Result<String, CommandError> {
    let runtime = sampan_base::runtime::current_thread()?;
    let directory = Directory::new(data_dir);
    let deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline {
        check_start(data_dir, started)?;
        if let Some(Obstacle::Waiting(what)) = start_record::read(data_dir) {
            return Ok(format!(
                "sampan has started, and starts with the machine. It is not ready yet: {what}"
            ));
        }
        if let Ok(status) = runtime.block_on(control::call(&directory, Request::Status)) {
            // systemd has waited for the service's notification, and OpenRC only for its process.
            if init == Init::Systemd || status.problems.is_empty() {
                return Ok("sampan runs, and starts with the machine.".to_owned());
            }
        }
        std::thread::sleep(POLL);
    }
    Ok("sampan is installed, and starts with the machine. It is not ready yet; 'sampan health' says why."
        .to_owned())
}
