//! The steps of installing and uninstalling, as lists. This module only plans them; it changes no files.

use std::path::{Path, PathBuf};

use super::options::ServiceOptions;
use super::units;
use sampan_config::installed::{Init, SCRIPT, UNIT, VARIABLES};

/// A step. Paths are absolute paths on the target machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Creates a folder with these permissions, if it does not exist.
    Directory(PathBuf, u32),
    /// Makes this user, who is created if missing, the owner of a folder.
    Chown(PathBuf, String),
    /// Copies the running program to this path.
    Program(PathBuf),
    /// Writes a file with these permissions.
    Write(PathBuf, String, u32),
    /// Makes a symbolic link to the second path.
    Link(PathBuf, PathBuf),
    /// Removes a file or a link, if there is one.
    Remove(PathBuf),
    /// Removes a folder and its contents.
    RemoveAll(PathBuf),
    /// Removes what the stopped node with this data directory has left elsewhere on the machine.
    CleanUp(PathBuf),
    /// Stops the service, if there is one.
    Stop,
    /// Removes the users that `Chown` has created.
    RemoveUsers,
    /// Runs a command of the init system, if that is running; an error is reported to the user.
    Run(&'static [&'static str]),
    /// Like `Run`, but errors are ignored.
    Try(&'static [&'static str]),
}

pub(super) const CONFIGURATION: &str = "/etc/sampan";
/// The path to which the program is copied if no package installed it.
pub(super) const PROGRAM: &str = "/usr/local/bin/sampan";
/// The binaries of upgrades beside it.
const STAGED: &str = "/usr/local/bin/.sampan-upgrade";
const DROP_INS: &str = "/etc/systemd/system/sampan.service.d";
const WANTS_LINK: &str = "/etc/systemd/system/multi-user.target.wants/sampan.service";
const RUNLEVEL: &str = "/etc/runlevels/default/sampan";

/// The steps that install the service. `program` is the path of the binary if it is installed already; if `None`, it
/// is copied.
pub(super) fn install(
    init: Init,
    program: Option<&Path>,
    options: &ServiceOptions,
    start: bool,
) -> Vec<Step> {
    let mut steps = vec![Step::Directory(CONFIGURATION.into(), 0o755)];
    if !options.keeps_data_dir_mode {
        steps.push(Step::Directory(options.data_dir.clone(), 0o700));
    }
    steps.extend(options.user.clone().map(|user| Step::Chown(options.data_dir.clone(), user)));
    if let (Some(user), Some(storage_dir)) = (&options.user, &options.new_storage_dir) {
        steps.push(Step::Directory(storage_dir.clone(), 0o700));
        steps.push(Step::Chown(storage_dir.clone(), user.clone()));
    }
    steps.push(Step::Write(VARIABLES.into(), units::variables(options), 0o600));
    if program.is_none() {
        steps.push(Step::Program(PROGRAM.into()));
    }
    let program = program.unwrap_or(Path::new(PROGRAM)).to_string_lossy();
    let (path, text) = definition(init, &program, options);
    let (link, mode) = match init {
        Init::Systemd => (WANTS_LINK, 0o644),
        Init::OpenRc => (RUNLEVEL, 0o755),
    };
    steps.push(Step::Write(path.into(), text, mode));
    steps.push(match start {
        true => Step::Link(link.into(), path.into()),
        false => Step::Remove(link.into()),
    });
    if init == Init::Systemd {
        steps.push(Step::Run(&["systemctl", "daemon-reload"]));
    }
    steps.extend(start.then_some(match init {
        Init::Systemd => Step::Run(&["systemctl", "restart", "sampan"]),
        Init::OpenRc => Step::Run(&["rc-service", "sampan", "restart"]),
    }));
    steps
}

/// The path and the content of the unit or the script.
pub(super) fn definition(init: Init, program: &str, options: &ServiceOptions) -> (&'static str, String) {
    match init {
        Init::Systemd => (UNIT, units::systemd(program, options)),
        Init::OpenRc => (SCRIPT, units::openrc(program, options)),
    }
}

/// The steps that remove the service, and the data and all other traces if `data_dir` is given.
pub(super) fn uninstall(init: Init, data_dir: Option<&Path>) -> Vec<Step> {
    let mut steps = vec![Step::Stop];
    // The container runtime needs the program for this, as its CNI plugin.
    steps.extend(data_dir.map(|data_dir| Step::CleanUp(data_dir.into())));
    steps.extend(
        [WANTS_LINK, UNIT, RUNLEVEL, SCRIPT, VARIABLES, PROGRAM].map(|path| Step::Remove(path.into())),
    );
    steps.push(Step::RemoveAll(STAGED.into()));
    if init == Init::Systemd {
        steps.push(Step::Try(&["systemctl", "daemon-reload"]));
        steps.push(Step::Try(&["systemctl", "reset-failed", "sampan"]));
    }
    if let Some(data_dir) = data_dir {
        steps.extend([Step::RemoveAll(data_dir.into()), Step::RemoveAll(CONFIGURATION.into())]);
        steps.extend([Step::RemoveAll(DROP_INS.into()), Step::Remove(units::LOG.into()), Step::RemoveUsers]);
    }
    steps
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn options() -> ServiceOptions {
        ServiceOptions {
            keeps_data_dir_mode: false,
            arguments: vec!["server".into()],
            variables: Vec::new(),
            kept_lines: Vec::new(),
            data_dir: "/srv/sampan".into(),
            new_storage_dir: None,
            user: None,
            mounts: Vec::new(),
            stop_timeout: Duration::from_secs(90),
        }
    }

    #[test]
    fn a_service_that_shall_not_start_is_written_and_no_more() {
        for init in [Init::Systemd, Init::OpenRc] {
            let started = install(init, None, &options(), true);
            let kept = install(init, None, &options(), false);
            let links = |steps: &[Step]| steps.iter().filter(|step| matches!(step, Step::Link(..))).count();
            let restarts = |steps: &[Step]| {
                steps
                    .iter()
                    .filter(|step| matches!(step, Step::Run(words) if words.contains(&"restart")))
                    .count()
            };
            assert_eq!((links(&started), restarts(&started)), (1, 1));
            assert_eq!((links(&kept), restarts(&kept)), (0, 0));
            assert!(started.contains(&Step::Directory("/srv/sampan".into(), 0o700)));
            assert!(started.contains(&Step::Program(PROGRAM.into())));
        }
    }

    #[test]
    fn a_program_that_is_installed_already_stays_where_it_is() {
        let steps = install(Init::Systemd, Some(Path::new("/usr/bin/sampan")), &options(), true);
        assert!(!steps.iter().any(|step| matches!(step, Step::Program(_))));
        assert!(
            steps
                .iter()
                .any(|step| matches!(step, Step::Write(_, text, _) if text.contains("=\"/usr/bin/sampan\"")))
        );
    }

    #[test]
    fn data_goes_only_where_it_is_asked_for() {
        let removed = |steps: Vec<Step>| {
            steps
                .iter()
                .filter(|step| matches!(step, Step::RemoveAll(path) if path != Path::new(STAGED)))
                .count()
        };
        assert_eq!(removed(uninstall(Init::Systemd, None)), 0);
        assert_eq!(removed(uninstall(Init::OpenRc, Some(Path::new("/srv/sampan")))), 3);
    }

    #[test]
    fn a_purge_cleans_up_after_the_service_has_stopped_and_before_the_program_goes() {
        let steps = uninstall(Init::Systemd, Some(Path::new("/srv/sampan")));
        assert_eq!(steps[..2], [Step::Stop, Step::CleanUp("/srv/sampan".into())]);
        let kept = uninstall(Init::Systemd, None);
        assert!(!kept.iter().any(|step| matches!(step, Step::CleanUp(_) | Step::RemoveUsers)));
    }
}
