//! `sampan install` and `sampan uninstall`: install this program as a service, on this machine or in a folder that is
//! the root file system of another machine.

mod compile;
pub(super) mod factory;
mod former;
mod inventory;
mod kept;
mod options;
mod plan;
mod purge;
mod start;
mod units;
mod user;

use std::ffi::{OsStr, OsString};
use std::fs::{DirBuilder, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Instant;

use sampan_util::file::{AtomicFile, Durability, Mode};

use self::former::FormerService;
use self::inventory::Inventory;
use self::kept::Installed;
use self::options::ServiceOptions;
use self::plan::Step;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::features::CONTROL_PLANE;
use sampan_base::links;
use sampan_base::output::print_notice;
use sampan_config::args::{self, InstallArgs, ServiceRole, UninstallArgs};
use sampan_config::installed::{DATA_DIR, Init, InstalledService, VARIABLES, assignment, option_value};
use sampan_config::settings::{AgentSettings, Settings};
use sampan_process::mounts;

pub(super) fn install(mut args: InstallArgs) -> Result<ExitCode, CommandError> {
    sampan_base::system::require_linux("'sampan install'")?;
    if matches!(args.role, ServiceRole::Server) {
        CONTROL_PLANE.require("sampan install server")?;
    }
    take_own_options(&mut args)?;
    let machine = match Machine::new(args.root.take()) {
        Ok(machine) => machine,
        Err(error) => {
            // Mistakes in the options are reported first, also to a user who may not install.
            options::read(args.role, &args.options, &Installed::default())?;
            return Err(error);
        }
    };
    let installed = Installed(machine.read(VARIABLES));
    let former = FormerService::new(machine.service());
    let kept = former.keep(&mut args, &installed)?;
    let restored = installed.restore(args.role, &args.options, |option| {
        let given = options::read(args.role, &args.options, &installed);
        given.is_ok_and(|given| machine.planned_service(&given, &installed.0).value(option).is_some())
    });
    let given = args.options.clone();
    args.options.extend(restored.iter().map(|kept| OsString::from(&kept.argument)));
    let mut options = options::read(args.role, &args.options, &installed)?;
    if let Some(name) = args.user.take() {
        user::validate(&name)?;
        options.user = Some(name);
    }
    let proxies = super::proxy_variables::for_service(&installed.0);
    if !machine.is_this() && proxies.iter().any(|(name, _)| *name == "HTTPS_PROXY") {
        // The variable may be meant for the machine that builds an image.
        print_notice(&format!(
            "the service gets HTTPS_PROXY, with any password, in {VARIABLES}; to remove it, install again with an empty HTTPS_PROXY"
        ));
    }
    options.variables.extend(proxies.into_iter().map(|(name, value)| (name.to_owned(), value)));
    let mut has_node = true;
    if machine.is_this() {
        // This includes the options of the configuration file, so that errors are reported before anything is
        // changed.
        has_node = check(args.role, &args.options)?;
    }
    // The restored arguments stay variables, so that the configuration file still takes precedence.
    options.arguments.retain(|argument| restored.iter().all(|kept| kept.argument != *argument));
    options.kept_lines = installed.kept_lines(args.role, &restored, &options.variables);
    let service = machine.planned_service(&options, &units::variables(&options));
    refuse_move(&machine, &service, &given)?;
    follow(&machine, &service, &mut options)?;
    let program = machine.own_program()?;
    if let Some(bundle) = factory::take_bundle(&machine, &service, &mut options)? {
        factory::keep_bundle(&machine, &bundle, options.user.as_deref())?;
    }
    // Only an init system that runs is sure to be on the final machine. The compiler must have that to itself.
    let is_idle = machine.is_init_running() && !machine.is_service_running();
    // Compiling waits until the data directory has its owner.
    let mut to_compile_for = (is_idle && has_node).then_some(&service.data_dir);
    let mut started = Instant::now();
    for step in plan::install(machine.init, program.as_deref(), &options, !args.no_start) {
        if matches!(step, Step::Run(_)) {
            if let Some(data_dir) = to_compile_for.take() {
                compile::on_small_machine(&running_program()?, data_dir);
            }
            started = Instant::now();
        }
        if let Err(error) = machine.apply(&step) {
            if matches!(step, Step::Run(_)) {
                // The init system knows only that the start has failed.
                start::check_start(&service.data_dir, started)?;
            }
            return Err(error);
        }
    }
    super::print(&former.describe_changes(args.role, &options, &kept));
    super::print(&installed.removed(&Installed(units::variables(&options))));
    super::print(&match args.no_start {
        true => start::disabled(&machine),
        false => start::enabled(&machine, &machine.service(), started)?,
    });
    Ok(ExitCode::SUCCESS)
}

/// Refuses to begin a new cluster in place of the installed one, unless the command names the data directory.
fn refuse_move(
    machine: &Machine,
    planned: &InstalledService,
    given: &[OsString],
) -> Result<(), CommandError> {
    let has_state = |data_dir: &Path| machine.has(data_dir.join("tls"));
    let current = machine.service();
    let given: Vec<String> = given.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let is_named =
        option_value(&given, "data-dir", Some('d')).is_some() || planned.data_dir != Path::new(DATA_DIR);
    if is_named
        || current.definition.is_none()
        || !has_state(&current.data_dir)
        || has_state(&planned.data_dir)
    {
        return Ok(());
    }
    Err(CommandError::new(format!(
        "the installed service has its data in {}, and this one would begin anew in {}; choose one with --data-dir",
        current.data_dir.display(),
        planned.data_dir.display()
    )))
}

/// Adapts the options to the directories and settings that the service will really have.
fn follow(
    machine: &Machine,
    service: &InstalledService,
    options: &mut ServiceOptions,
) -> Result<(), CommandError> {
    // An installation that is repeated must not move a service away from its data, so the option gives way.
    if options.data_dir != service.data_dir && options.data_dir != Path::new(DATA_DIR) {
        print_notice(&format!(
            "the service uses {} and not {}: {} or a drop-in file names that data directory",
            service.data_dir.display(),
            options.data_dir.display(),
            service.config_file.display()
        ));
    }
    // Other programs may share a directory that only the configuration file names.
    options.keeps_data_dir_mode = options.data_dir != service.data_dir && machine.has(&service.data_dir);
    options.follow(service);
    options.validate()?;
    let mut directories = vec![service.data_dir.clone()];
    let storage_dir = service.storage_dir();
    if !storage_dir.starts_with(&service.data_dir) {
        if !machine.has(&storage_dir) {
            options.new_storage_dir = Some(storage_dir.clone());
        }
        directories.push(storage_dir);
    }
    options.mounts = machine.with_link_targets(&directories);
    if machine.is_this() {
        if options.user.is_some() {
            // The user would become the owner of a directory that the mount hides.
            directories.iter().try_for_each(|directory| mounts::require_mounted(directory))?;
        }
        // A service of another user cannot record this itself.
        mounts::record_mount(&service.data_dir);
    }
    Ok(())
}

pub(super) fn uninstall(args: UninstallArgs) -> Result<ExitCode, CommandError> {
    sampan_base::system::require_linux("'sampan uninstall'")?;
    let machine = Machine::new(args.root)?;
    let service = machine.service();
    if args.purge {
        purge::check(&machine, &service)?;
    }
    let variables = machine.read(VARIABLES);
    let steps = plan::uninstall(machine.init, args.purge.then_some(&service.data_dir));
    let before = Inventory::take(&machine, service);
    for step in steps {
        machine.apply(&step)?;
    }
    if !args.purge {
        super::print(&before.uninstalled(&machine));
        return Ok(ExitCode::SUCCESS);
    }
    // If the configuration file has named another data directory since, the one that `install` created is still empty.
    let mut assignments = variables.lines().filter_map(assignment);
    let created = assignments.find(|(name, _)| *name == "SAMPAN_DATA_DIR").map_or(DATA_DIR, |(_, path)| path);
    drop(std::fs::remove_dir(machine.entry(Path::new(created))));
    super::print(&before.purged(&machine));
    Ok(ExitCode::SUCCESS)
}

/// Extracts the options of `install` itself, which may also be given after `server` or `agent`.
fn take_own_options(args: &mut InstallArgs) -> Result<(), CommandError> {
    let mut rest = Vec::new();
    let mut words = std::mem::take(&mut args.options).into_iter();
    while let Some(word) = words.next() {
        let text = word.to_string_lossy();
        if text == "--no-start" {
            args.no_start = true;
        } else if text == "--root" {
            let folder: Option<OsString> = words.next();
            args.root = Some(folder.ok_or_else(|| CommandError::new("--root is not a directory"))?.into());
        } else if let Some(folder) = word.as_bytes().strip_prefix(b"--root=") {
            args.root = Some(OsStr::from_bytes(folder).into());
        } else if text == "--unset" {
            args.unset.push(words.next().unwrap_or_default().to_string_lossy().into_owned());
        } else if let Some(name) = text.strip_prefix("--unset=") {
            args.unset.push(name.to_owned());
        } else if text == "--user" {
            args.user = Some(words.next().unwrap_or_default().to_string_lossy().into_owned());
        } else if let Some(name) = text.strip_prefix("--user=") {
            args.user = Some(name.to_owned());
        } else {
            rest.push(word);
        }
    }
    args.options = rest;
    Ok(())
}

/// Fails if `sampan server` or `sampan agent` would refuse these options at its start. Returns whether it runs a node.
fn check(role: ServiceRole, given: &[OsString]) -> Result<bool, CommandError> {
    let name = kept::role_name(role);
    let words = [OsString::from("sampan"), name.into()].into_iter().chain(given.iter().cloned());
    match args::parse_with(kept::command(role), words.collect())?.command {
        args::Command::Server(args) => Settings::server(args).map(|settings| settings.agent),
        args::Command::Agent(args) => AgentSettings::new(args).map(|_| true),
        _ => Ok(false),
    }
}

/// The machine on which the service is installed or uninstalled.
struct Machine {
    /// The directory with the machine's root file system; `/` for this machine.
    root: PathBuf,
    init: Init,
}

impl Machine {
    fn new(root: Option<PathBuf>) -> Result<Self, CommandError> {
        let root = match root {
            Some(root) => {
                std::fs::canonicalize(&root).with_context(|| format!("--root {}", root.display()))?
            }
            None if rustix::process::geteuid().is_root() => PathBuf::from("/"),
            None => return Err(CommandError::new("only root may change this machine's services: use sudo")),
        };
        Ok(Self { init: Init::of(&root), root })
    }

    fn is_this(&self) -> bool {
        self.root == Path::new("/")
    }

    /// Whether commands can reach the init system. They cannot in a container or a chroot.
    fn is_init_running(&self) -> bool {
        let state = match self.init {
            Init::Systemd => "/run/systemd/system",
            Init::OpenRc => "/run/openrc",
        };
        self.is_this() && self.has(state)
    }

    /// Converts a path on the target machine to a path on this machine.
    fn path(&self, path: &Path) -> PathBuf {
        links::locate(&self.root, path)
    }

    /// The same for a directory entry that is created or removed, and may be a symbolic link.
    fn entry(&self, path: &Path) -> PathBuf {
        links::locate_entry(&self.root, path)
    }

    fn has(&self, path: impl AsRef<Path>) -> bool {
        self.entry(path.as_ref()).symlink_metadata().is_ok()
    }

    /// A file of the target machine; empty if it cannot be read.
    fn read(&self, path: &str) -> String {
        sampan_util::text::read(&self.path(Path::new(path))).unwrap_or_default()
    }

    /// The service as it is now.
    fn service(&self) -> InstalledService {
        InstalledService::read(&self.root)
    }

    /// The service as it would be with these options and this environment file.
    fn planned_service(&self, options: &ServiceOptions, variables: &str) -> InstalledService {
        let (path, text) = plan::definition(self.init, plan::PROGRAM, options);
        InstalledService::planned(&self.root, &[(path, &text), (VARIABLES, variables)])
    }

    /// The directories, and the places to which their symbolic links lead: systemd does not follow links.
    fn with_link_targets(&self, directories: &[PathBuf]) -> Vec<PathBuf> {
        let mut all: Vec<PathBuf> =
            directories.iter().flat_map(|path| links::resolve_links(&self.root, path)).collect();
        all.extend_from_slice(directories);
        all.sort();
        all.dedup();
        all
    }

    /// The path of the running program on the target machine, if a package or `install` put it there.
    fn own_program(&self) -> Result<Option<PathBuf>, CommandError> {
        let running = sampan_upgrade::installed_path(&running_program()?);
        let inside = running.strip_prefix(&self.root).ok().map(|inside| Path::new("/").join(inside));
        Ok(inside.filter(|path| path.starts_with("/usr") && path != Path::new(plan::PROGRAM)))
    }

    fn apply(&self, step: &Step) -> Result<(), CommandError> {
        match step {
            Step::Directory(path, mode) => {
                let path = self.path(path);
                create_directory(&path, *mode)
                    .with_context(|| format!("failed to create directory {}", path.display()))
            }
            Step::Chown(path, name) => user::chown_to(&self.root, name, &self.path(path)),
            Step::Program(path) => self.copy_program(&self.entry(path)),
            Step::Write(path, text, mode) => {
                let path = self.entry(path);
                create_parent(&path)
                    .and_then(|()| sampan_util::file::replace(&path, text.as_bytes(), *mode))
                    .with_context(|| format!("{} cannot be written", path.display()))
            }
            Step::Link(path, to) => {
                let path = self.entry(path);
                create_parent(&path)
                    .and_then(|()| remove(&path))
                    .and_then(|()| std::os::unix::fs::symlink(to, &path))
                    .with_context(|| format!("failed to create symlink {}", path.display()))
            }
            Step::Remove(path) => {
                let path = self.entry(path);
                remove(&path).with_context(|| format!("{} cannot be removed", path.display()))
            }
            Step::RemoveAll(path) => {
                let path = self.entry(path);
                match std::fs::remove_dir_all(&path) {
                    // If the folder is a mount point, it stays, but its contents are deleted.
                    Err(error)
                        if ![io::ErrorKind::NotFound, io::ErrorKind::ResourceBusy]
                            .contains(&error.kind()) =>
                    {
                        Err(error).with_context(|| format!("{} cannot be removed", path.display()))
                    }
                    _ => Ok(()),
                }
            }
            Step::CleanUp(data_dir) => purge::clean_up(self, data_dir),
            Step::RemoveUsers => user::remove_created(&self.root),
            Step::Stop => self.stop(),
            Step::Run(words) => self.run(words),
            Step::Try(words) => {
                // Errors are ignored: the init system may have forgotten the service already.
                drop(self.run(words));
                Ok(())
            }
        }
    }

    fn is_service_running(&self) -> bool {
        let status = match self.init {
            Init::Systemd => self.run(&["systemctl", "is-active", "--quiet", "sampan"]),
            Init::OpenRc => self.run(&["rc-service", "sampan", "status"]),
        };
        self.is_init_running() && status.is_ok()
    }

    fn stop(&self) -> Result<(), CommandError> {
        let stopped = match self.init {
            Init::Systemd => self.run(&["systemctl", "stop", "sampan"]),
            Init::OpenRc => self.run(&["rc-service", "sampan", "stop"]),
        };
        // The init system refuses to stop a service that it does not know, or whose definition is invalid.
        if !self.is_service_running() {
            return Ok(());
        }
        stopped.with_context(|| "the service did not stop, so nothing was removed".to_owned())
    }

    /// Runs a command of the init system. Does nothing if the target is a folder, or if the init system is not
    /// running.
    fn run(&self, words: &[&str]) -> Result<(), CommandError> {
        let [program, arguments @ ..] = words else { return Ok(()) };
        if !self.is_init_running() {
            return Ok(());
        }
        let failed = || format!("'{}' failed; see the service's log", words.join(" "));
        let output =
            Command::new(program).args(arguments).stdin(Stdio::null()).output().with_context(failed)?;
        match output.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()).with_context(failed),
        }
    }

    /// Copies the running program to its installation path. Processes that run the old program keep its old file.
    fn copy_program(&self, to: &Path) -> Result<(), CommandError> {
        let from = running_program()?;
        let cannot = || format!("the program cannot be copied to {}", to.display());
        if std::fs::canonicalize(to).is_ok_and(|to| to == from) {
            return Ok(());
        }
        create_parent(to).with_context(cannot)?;
        let new = AtomicFile::create(to, Mode::Exact(0o755)).with_context(cannot)?;
        let copied =
            std::fs::File::open(&from).and_then(|mut program| io::copy(&mut program, &mut new.file()));
        copied.and_then(|_| new.commit(Durability::Content)).with_context(cannot)
    }
}

fn running_program() -> Result<PathBuf, CommandError> {
    std::env::current_exe()
        .and_then(std::fs::canonicalize)
        .with_context(|| "the running program cannot be found".to_owned())
}

/// Creates a folder with these permissions. Missing parent folders are created readable for all users.
fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    create_parent(path)?;
    match DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        made => made,
    }?;
    std::fs::set_permissions(path, Permissions::from_mode(mode))
}

fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| DirBuilder::new().recursive(true).mode(0o755).create(parent))
}

fn remove(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_root_that_is_not_utf8_keeps_its_bytes() {
        let options = vec![OsStr::from_bytes(b"--root=/m\xe4rz").to_owned()];
        let mut args = InstallArgs {
            root: None,
            no_start: false,
            user: None,
            unset: Vec::new(),
            role: ServiceRole::Server,
            options,
        };
        take_own_options(&mut args).unwrap();
        assert_eq!(args.root.unwrap().as_os_str().as_bytes(), b"/m\xe4rz");
    }
}
