//! What `install` and `uninstall` tell the user at their end. Each sentence rests on what is found on the machine.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sampan_upgrade::Directory;
use sampan_upgrade::control::{self, Request};

use super::{Machine, plan};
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

/// What a machine has before `uninstall`.
pub(super) struct Inventory {
    service: InstalledService,
    has_program: bool,
    has_data: bool,
    has_configuration: bool,
    /// The directory to which the data directory leads, if that is a symbolic link.
    link_target: Option<PathBuf>,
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

impl Inventory {
    pub(super) fn take(machine: &Machine, service: InstalledService) -> Self {
        let mut link_target = None;
        if machine.path(&service.data_dir).is_symlink() {
            link_target = sampan_process::paths::resolve_links(&machine.root, &service.data_dir).pop();
        }
        Self {
            has_program: machine.has(plan::PROGRAM),
            has_data: machine.has(&service.data_dir),
            has_configuration: machine.has(plan::CONFIGURATION),
            link_target,
            service,
        }
    }

    /// The message after `uninstall`.
    pub(super) fn uninstalled(&self, machine: &Machine) -> String {
        let mut lines = self.service_and_program(machine);
        let data_dir = self.service.data_dir.display();
        if self.has_data {
            lines.push(format!("The data stays in {data_dir}."));
            if machine.service().data_dir != self.service.data_dir {
                lines.push(
                    "Only the service named that directory: a later --purge does not find it.".to_owned(),
                );
            }
        }
        if self.has_configuration {
            lines.push(format!("The configuration stays in {}.", plan::CONFIGURATION));
        }
        lines.join("\n") + "\n"
    }

    /// The message after `uninstall --purge`.
    pub(super) fn purged(&self, machine: &Machine) -> String {
        let mut lines = self.service_and_program(machine);
        let data_dir = self.service.data_dir.display();
        lines.push(match &self.link_target {
            Some(target) => {
                format!("The link {data_dir} is removed; the data stays in {}.", target.display())
            }
            None if self.has_data => format!("The data in {data_dir} is deleted."),
            None => format!("No data was found in {data_dir}."),
        });
        if self.has_configuration {
            lines.push(format!("The configuration in {} is deleted.", plan::CONFIGURATION));
        }
        for (what, path) in [
            ("directory of claims", self.service.storage_dir()),
            ("kubeconfig", self.service.kubeconfig()),
            ("configuration file", self.service.config_file.clone()),
        ] {
            if machine.has(&path) {
                lines.push(format!("The {what} {} stays.", path.display()));
            }
        }
        lines.join("\n") + "\n"
    }

    fn service_and_program(&self, machine: &Machine) -> Vec<String> {
        let mut lines = vec![match (&self.service.definition, machine.service().definition) {
            (None, _) => "No service was installed.".to_owned(),
            (Some(_), None) => "The service is removed.".to_owned(),
            (Some(_), Some(file)) => {
                format!("The service {} stays: 'sampan install' did not write it.", file.display())
            }
        }];
        if self.has_program {
            lines.push(format!("The program {} is removed.", plan::PROGRAM));
        }
        if let Some(program) = &self.service.program
            && machine.has(program)
        {
            lines.push(format!(
                "The program {} stays: 'sampan install' did not put it there.",
                program.display()
            ));
        }
        lines
    }
}
