//! The one view of a machine's service, for the commands that act on it: its settings as the service itself resolves
//! them. Its arguments come first, then its configuration file, then its variables.
//!
//! Nothing is validated: the service may be of another version, or have the very mistake that a command shall report.

mod definition;
mod openrc;
mod systemd;
#[cfg(test)]
mod tests;
mod words;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use self::definition::{Definition, Files};
use crate::args::ServiceRole;
use crate::config_file;
pub use config_file::CONFIG_FILE;
pub use definition::assignment;
pub use systemd::{UNIT_DIRECTORIES, mount_unit_name};
pub use words::option_value;

/// The unit that `sampan install` writes for systemd.
pub const UNIT: &str = "/etc/systemd/system/sampan.service";
/// The script for OpenRC.
pub const SCRIPT: &str = "/etc/init.d/sampan";
/// The file with the service's environment variables, for both init systems. Only root can read it.
pub const VARIABLES: &str = "/etc/sampan/sampan.env";
/// The default data directory of `sampan server` and `sampan agent`.
pub const DATA_DIR: &str = "/var/lib/sampan";
/// The default of `--write-kubeconfig` for `sampan server`.
pub const KUBECONFIG: &str = "/etc/sampan/sampan.yaml";
/// The default of `--shutdown-grace-period`.
const GRACE_PERIOD: Duration = Duration::from_secs(60);

/// The options that have a short name. The parser knows them too, but building it costs too much for each lookup.
const SHORT_OPTIONS: [(&str, char); 5] =
    [("config", 'c'), ("data-dir", 'd'), ("server", 's'), ("token", 't'), ("write-kubeconfig", 'o')];

/// The init system of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Init {
    /// systemd, which is also assumed for a machine that has neither.
    Systemd,
    /// OpenRC.
    OpenRc,
}

/// A machine's service. If none is installed, it has the settings with which `sampan server` would start there.
///
/// Its paths are absolute paths on that machine.
#[derive(Clone, Debug)]
pub struct InstalledService {
    /// The unit or the script; `None` if no service is installed.
    pub definition: Option<PathBuf>,
    /// The program that the init system starts.
    pub program: Option<PathBuf>,
    /// `None` if no service is installed, or if it starts sampan by way of a script.
    pub role: Option<ServiceRole>,
    /// The name or the ID of its user; `None` for root.
    pub user: Option<String>,
    /// Its data directory, which may be missing.
    pub data_dir: PathBuf,
    /// Whether that is only the default, because what may name another one cannot be read.
    pub is_data_dir_assumed: bool,
    /// Its configuration file, which may be missing.
    pub config_file: PathBuf,
    /// Why that file cannot be used. The other settings may then be wrong.
    pub config_error: Option<String>,
    /// Its arguments after `server` or `agent`.
    pub options: Vec<String>,
    /// The content of the configuration file.
    configured: Value,
    working_directory: PathBuf,
}

impl Init {
    /// The init system of the machine whose root file system is at `root`.
    pub fn of(root: &Path) -> Self {
        let has = |path: &str| sampan_base::links::locate(root, Path::new(path)).exists();
        let has_systemd = match root == Path::new("/") {
            true => has("run/systemd/system"),
            false => has("lib/systemd/systemd") || has("usr/lib/systemd/systemd"),
        };
        let has_openrc = has("sbin/openrc-run") || has("usr/sbin/openrc-run");
        if has_openrc && !has_systemd { Self::OpenRc } else { Self::Systemd }
    }

    /// Whether the root file system of another machine has an init system that starts neither kind of service, such as BusyBox's.
    pub fn is_foreign(root: &Path) -> bool {
        let has = |path: &str| sampan_base::links::locate(root, Path::new(path)).exists();
        let known =
            ["lib/systemd/systemd", "usr/lib/systemd/systemd", "sbin/openrc-run", "usr/sbin/openrc-run"];
        has("etc/inittab") && !known.into_iter().any(has)
    }
}

impl InstalledService {
    /// The service of this machine.
    pub fn of_this_machine() -> Self {
        Self::read(Path::new("/"))
    }

    /// The service of the machine whose root file system is at `root`.
    pub fn read(root: &Path) -> Self {
        Self::planned(root, &[])
    }

    /// The service that this machine would have after these files, each a path and its content, were written.
    pub fn planned(root: &Path, planned: &[(&str, &str)]) -> Self {
        let files = Files { root, planned };
        let definition = match Init::of(root) {
            Init::Systemd => systemd::read(&files).or_else(|| openrc::read(&files)),
            Init::OpenRc => openrc::read(&files).or_else(|| systemd::read(&files)),
        };
        Self::resolve(&files, &definition.unwrap_or_else(|| Definition::without_service(&files)))
    }

    fn resolve(files: &Files<'_>, definition: &Definition) -> Self {
        let (role, options) = definition.role_and_options();
        let working_directory = Path::new("/").join(&definition.working_directory);

        let named_file = option_value(options, "config", Some('c'));
        let named_file = named_file.or_else(|| definition.variable("SAMPAN_CONFIG_FILE"));
        let config_file = working_directory.join(named_file.unwrap_or(CONFIG_FILE));
        let (configured, config_error) = match read_config(files, &config_file, named_file.is_some()) {
            Ok(configured) => (configured, None),
            Err(why) => (Value::Null, Some(format!("{}: {why}", config_file.display()))),
        };

        let mut service = Self {
            definition: definition.file.clone(),
            program: definition.command.first().map(PathBuf::from),
            role,
            user: definition.user.clone().filter(|user| !["", "root", "0"].contains(&user.as_str())),
            data_dir: PathBuf::from(DATA_DIR),
            is_data_dir_assumed: false,
            config_file,
            config_error,
            options: options.to_vec(),
            configured,
            working_directory,
        };
        if let Some(path) = service.path("data-dir") {
            service.data_dir = path;
        } else if let Some(path) = definition.variable("SAMPAN_DATA_DIR") {
            service.data_dir = service.working_directory.join(path);
        } else if let Some(path) = definition.guess_data_dir(files, &service.storage_dir()) {
            service.data_dir = path;
        } else {
            service.is_data_dir_assumed = definition.has_hidden_variables || service.config_error.is_some();
        }
        service
    }

    /// The value that the arguments or the configuration file give to the option with this long name.
    pub fn value(&self, option: &str) -> Option<String> {
        let short = SHORT_OPTIONS.iter().find(|(long, _)| *long == option).map(|(_, short)| *short);
        if let Some(value) = option_value(&self.options, option, short) {
            return Some(value.to_owned());
        }
        self.configured.get(option)?.as_str().map(str::to_owned)
    }

    /// The same for an option that names a file or a directory.
    pub fn path(&self, option: &str) -> Option<PathBuf> {
        self.value(option).map(|path| self.working_directory.join(path))
    }

    /// Where it writes the administrator's kubeconfig, if it is a server.
    pub fn kubeconfig(&self) -> PathBuf {
        self.path("write-kubeconfig").unwrap_or_else(|| PathBuf::from(KUBECONFIG))
    }

    /// The directory of its claims.
    pub fn storage_dir(&self) -> PathBuf {
        self.path("default-local-storage-path").unwrap_or_else(|| self.data_dir.join("storage"))
    }

    /// How long its pods may take to terminate when it stops.
    pub fn grace_period(&self) -> Duration {
        let given = self.value("shutdown-grace-period");
        given.and_then(|text| sampan_api::duration::parse_or_seconds(&text).ok()).unwrap_or(GRACE_PERIOD)
    }

    /// The service of this machine, if it has this data directory.
    pub fn with_data_dir(data_dir: &Path) -> Option<Self> {
        let service = Self::of_this_machine();
        is_same_directory(&service.data_dir, data_dir).then_some(service)
    }
}

/// Whether two paths on this machine are equal, or lead to the same directory.
pub fn is_same_directory(a: &Path, b: &Path) -> bool {
    a == b || a.canonicalize().is_ok_and(|a| b.canonicalize().is_ok_and(|b| a == b))
}

/// The IDs of a user and of its group, on the machine whose root file system is at `root`.
pub fn user_ids(root: &Path, name: &str) -> Option<(u32, u32)> {
    let accounts = sampan_util::bounded::read_small_string(root.join("etc/passwd")).ok()?;
    let mut fields = accounts.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?.split(':');
    Some((fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?))
}

/// A missing file has no options, unless the service names it: then it does not start.
fn read_config(files: &Files<'_>, path: &Path, is_named: bool) -> Result<Value, String> {
    match files.read(path) {
        Ok(text) => crate::config_text::parse(&text),
        Err(error) if error.kind() == ErrorKind::NotFound && !is_named => Ok(Value::Null),
        Err(error) => Err(error.to_string()),
    }
}
