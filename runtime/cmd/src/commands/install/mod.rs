//! `sampan install` and `sampan uninstall`: install this program as a service, on this machine or in a folder that is
//! the root file system of another machine.

mod kept;
mod options;
mod plan;
mod purge;
mod units;
mod user;

use std::ffi::OsString;
use std::fs::{DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use sampan_util::file::{AtomicFile, Durability, Mode};

use self::kept::Installed;
use self::options::ServiceOptions;
use self::plan::{Init, Step};
use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::{self, InstallArgs, ServiceRole, UninstallArgs};
use sampan_config::settings::{AgentSettings, Settings};

pub(super) fn install(mut args: InstallArgs) -> Result<ExitCode, CommandError> {
    sampan_base::system::require_linux("'sampan install'")?;
    take_own_options(&mut args)?;
    // Mistakes in the options are reported first, also to a user who may not install.
    options::read(args.role, &args.options, &Installed::default())?;
    let machine = Machine::new(args.root)?;
    let installed = Installed(machine.read(units::VARIABLES));
    let restored = installed.restore(args.role, &args.options, |option| {
        let file = installed.value("SAMPAN_CONFIG_FILE");
        let given = options::read(args.role, &args.options, &installed).ok();
        let file = given.as_ref().and_then(|given| given.value("config")).or(file);
        machine.configured(file.unwrap_or(units::CONFIG_FILE), option).is_some()
    });
    args.options.extend(restored.iter().map(|kept| OsString::from(&kept.argument)));
    let mut options = options::read(args.role, &args.options, &installed)?;
    if let Some(name) = args.user {
        user::validate(&name)?;
        options.run_as(name, args.role);
    }
    let proxies = super::proxy_variables::for_service(&installed.0);
    options.variables.extend(proxies.into_iter().map(|(name, value)| (name.to_owned(), value)));
    if machine.is_this() {
        // This includes the options of the configuration file, so that errors are reported before anything is
        // changed.
        check(args.role, &args.options)?;
    }
    let directories = machine.directories(&options);
    options.mounts = machine.with_link_targets(&directories);
    if let Some(data_dir) = directories.first().filter(|_| machine.is_this()) {
        // A service of another user cannot record this itself.
        sampan_process::mounts::record_mount(data_dir);
    }
    // The restored arguments stay variables, so that the configuration file still takes precedence.
    options.arguments.retain(|argument| restored.iter().all(|kept| kept.argument != *argument));
    options.kept_lines = installed.kept_lines(args.role, &restored, &options.variables);
    let program = machine.own_program()?;
    for step in plan::install(machine.init, program.as_deref(), &options, !args.no_start) {
        machine.apply(&step)?;
    }
    super::print(&installed.removed(&Installed(units::variables(&options))));
    super::print(&machine.next_steps(args.role, &options, args.no_start));
    Ok(ExitCode::SUCCESS)
}

pub(super) fn uninstall(args: UninstallArgs) -> Result<ExitCode, CommandError> {
    sampan_base::system::require_linux("'sampan uninstall'")?;
    let machine = Machine::new(args.root)?;
    let variables = machine.read(units::VARIABLES);
    let created = PathBuf::from(units::data_dir(&variables).unwrap_or("/var/lib/sampan"));
    let data_dir = machine.configured_data_dir().unwrap_or_else(|| created.clone());
    if args.purge {
        purge::check(&machine, &data_dir)?;
    }
    for step in plan::uninstall(machine.init, args.purge.then_some(&data_dir)) {
        machine.apply(&step)?;
    }
    if args.purge {
        // If the configuration file names another data directory, the one that `install` created is still empty.
        drop(std::fs::remove_dir(machine.path(&created)));
    }
    super::print(&match args.purge {
        true => "sampan and its data are removed.\n".to_owned(),
        false => format!(
            "sampan is removed; its data stay in {}, and its configuration in /etc/sampan.\n",
            data_dir.display()
        ),
    });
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
        } else if let Some(folder) = text.strip_prefix("--root=") {
            args.root = Some(folder.into());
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

/// Fails if `sampan server` or `sampan agent` would refuse these options at its start.
fn check(role: ServiceRole, given: &[OsString]) -> Result<(), CommandError> {
    let name = kept::role_name(role);
    let words = [OsString::from("sampan"), name.into()].into_iter().chain(given.iter().cloned());
    match args::parse_with(kept::command(role), words.collect())?.command {
        args::Command::Server(args) => Settings::server(args).map(drop),
        args::Command::Agent(args) => AgentSettings::new(args).map(drop),
        _ => Ok(()),
    }
}

/// The machine on which the service is installed or uninstalled.
struct Machine {
    /// The folder with the other machine's root file system; `None` for this machine.
    root: Option<PathBuf>,
    init: Init,
}

impl Machine {
    fn new(root: Option<PathBuf>) -> Result<Self, CommandError> {
        let root = match root {
            Some(root) => {
                Some(std::fs::canonicalize(&root).with_context(|| format!("--root {}", root.display()))?)
            }
            None if rustix::process::geteuid().is_root() => None,
            None => return Err(CommandError::new("only root may change this machine's services: use sudo")),
        };
        let root = root.filter(|root| root != Path::new("/"));
        let mut machine = Self { root, init: Init::Systemd };
        let has = |path: &str| machine.path(Path::new(path)).exists();
        let systemd = match machine.is_this() {
            true => has("/run/systemd/system"),
            false => has("/lib/systemd/systemd") || has("/usr/lib/systemd/systemd"),
        };
        if !systemd && (has("/sbin/openrc-run") || has("/usr/sbin/openrc-run")) {
            machine.init = Init::OpenRc;
        }
        Ok(machine)
    }

    fn is_this(&self) -> bool {
        self.root.is_none()
    }

    /// Converts a path on the target machine to a path on this machine.
    fn path(&self, path: &Path) -> PathBuf {
        match &self.root {
            Some(root) => root.join(path.strip_prefix("/").unwrap_or(path)),
            None => path.to_owned(),
        }
    }

    /// A file of the target machine; empty if it cannot be read.
    fn read(&self, path: &str) -> String {
        sampan_util::text::read(&self.path(Path::new(path))).unwrap_or_default()
    }

    /// The data directory in the default configuration file, unless the service reads another file. It takes precedence
    /// over the service's environment.
    fn configured_data_dir(&self) -> Option<PathBuf> {
        if [plan::UNIT, plan::SCRIPT].iter().any(|service| self.read(service).contains("--config=")) {
            return None;
        }
        self.configured_path(units::CONFIG_FILE, "data-dir")
    }

    /// The service's data directory, and the directory of claims if it has its own.
    fn directories(&self, options: &ServiceOptions) -> Vec<PathBuf> {
        const STORAGE: &str = "default-local-storage-path";
        let file = options.value("config").unwrap_or(units::CONFIG_FILE);
        let data_dir = self.configured_path(file, "data-dir").unwrap_or_else(|| options.data_dir.clone());
        let storage =
            options.value(STORAGE).map(PathBuf::from).or_else(|| self.configured_path(file, STORAGE));
        std::iter::once(data_dir).chain(storage).collect()
    }

    /// The directories, and the places to which their symbolic links lead: systemd does not follow links.
    fn with_link_targets(&self, directories: &[PathBuf]) -> Vec<PathBuf> {
        let root = self.path(Path::new("/"));
        let mut all: Vec<PathBuf> =
            directories.iter().flat_map(|path| sampan_process::mounts::resolve_links(&root, path)).collect();
        all.extend_from_slice(directories);
        // A line feed would end the unit's line; the service itself waits for such a path.
        all.retain(|path| !path.to_string_lossy().contains(char::is_control));
        all.sort();
        all.dedup();
        all
    }

    /// An absolute path that an option has in a configuration file.
    fn configured_path(&self, file: &str, option: &str) -> Option<PathBuf> {
        self.configured(file, option).map(PathBuf::from).filter(|path| path.is_absolute())
    }

    /// The value of an option in a configuration file, if it is a string.
    fn configured(&self, file: &str, option: &str) -> Option<String> {
        let text = self.read(file);
        let options: serde_json::Value =
            serde_saphyr::from_str(&sampan_manifests::without_empty_documents(&text)).ok()?;
        options.get(option)?.as_str().map(str::to_owned)
    }

    /// The path of the running program on the target machine, if a package or `install` put it there.
    fn own_program(&self) -> Result<Option<PathBuf>, CommandError> {
        let running = sampan_upgrade::installed_path(&running_program()?);
        let inside = match &self.root {
            Some(root) => running.strip_prefix(root).ok().map(|inside| Path::new("/").join(inside)),
            None => Some(running),
        };
        Ok(inside.filter(|path| path.starts_with("/usr") && path != Path::new(plan::PROGRAM)))
    }

    fn apply(&self, step: &Step) -> Result<(), CommandError> {
        match step {
            Step::Directory(path, mode) => {
                let path = self.path(path);
                create_directory(&path, *mode)
                    .with_context(|| format!("failed to create directory {}", path.display()))
            }
            Step::Chown(path, name) => user::chown_to(&self.path(Path::new("/")), name, &self.path(path)),
            Step::Program(path) => self.copy_program(&self.path(path)),
            Step::Write(path, text, mode) => {
                let path = self.path(path);
                create_parent(&path)
                    .and_then(|()| sampan_util::file::replace(&path, text.as_bytes(), *mode))
                    .with_context(|| format!("{} cannot be written", path.display()))
            }
            Step::Link(path, to) => {
                let path = self.path(path);
                create_parent(&path)
                    .and_then(|()| remove(&path))
                    .and_then(|()| std::os::unix::fs::symlink(to, &path))
                    .with_context(|| format!("failed to create symlink {}", path.display()))
            }
            Step::Remove(path) => {
                let path = self.path(path);
                remove(&path).with_context(|| format!("{} cannot be removed", path.display()))
            }
            Step::RemoveAll(path) => {
                let path = self.path(path);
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
            Step::RemoveUsers => user::remove_created(&self.path(Path::new("/"))),
            Step::Run(words) => self.run(words),
            Step::Try(words) => {
                // Errors are ignored: a service that is not running cannot be stopped.
                drop(self.run(words));
                Ok(())
            }
        }
    }

    /// Runs a command of the init system. Does nothing if the target is a folder, or if the init system is not
    /// running.
    fn run(&self, words: &[&str]) -> Result<(), CommandError> {
        let [program, arguments @ ..] = words else { return Ok(()) };
        if !self.is_this() || (self.init == Init::Systemd && !Path::new("/run/systemd/system").exists()) {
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

    /// The message after the installation: which commands the user can run next.
    fn next_steps(&self, role: ServiceRole, options: &ServiceOptions, no_start: bool) -> String {
        let (start, state, log) = match self.init {
            Init::Systemd => {
                ("systemctl enable --now sampan", "systemctl status sampan", "journalctl -fu sampan")
            }
            Init::OpenRc => (
                "rc-update add sampan && rc-service sampan start",
                "rc-service sampan status",
                "tail -f /var/log/sampan.log",
            ),
        };
        let kubectl = match role {
            ServiceRole::Server => {
                format!("  export KUBECONFIG={}\n", options.kubeconfig().unwrap_or("/etc/sampan/sampan.yaml"))
            }
            ServiceRole::Agent => String::new(),
        };
        match (&self.root, no_start) {
            (Some(root), false) => {
                format!("sampan is installed in {}, and starts with that machine.\n", root.display())
            }
            (Some(root), true) => {
                format!("sampan is installed in {}; '{start}' starts it there.\n", root.display())
            }
            (None, true) => format!("sampan is installed; '{start}' starts it.\n"),
            (None, false) => {
                format!("sampan runs, and starts with the machine.\n\n{kubectl}  {state}\n  {log}\n")
            }
        }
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
