//! The options with which the service is started: those from the command line and the environment, with absolute
//! paths. Secrets are written to a file that only root can read.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, ValueHint};

use super::kept::{Installed, role_name};
use sampan_base::error::CommandError;
use sampan_config::args::{self, ServiceRole};
use sampan_config::installed::{DATA_DIR, InstalledService};

/// Options with secrets, and the environment variables that replace them: process lists and unit files are readable
/// for all users.
const SECRETS: [(&str, &str); 3] = [
    ("token", "SAMPAN_TOKEN"),
    ("snapshot-s3-access-key", "AWS_ACCESS_KEY_ID"),
    ("snapshot-s3-secret-key", "AWS_SECRET_ACCESS_KEY"),
];
/// The characters that the units, scripts and environment files cannot quote.
pub(super) const UNQUOTABLE: [char; 3] = ['\n', '\r', '\''];
/// The time that the service gets to stop in addition to the pods' grace period.
const AFTER_PODS: Duration = Duration::from_secs(30);

/// The arguments and environment of the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServiceOptions {
    /// `server` or `agent`, then its options.
    pub(super) arguments: Vec<String>,
    /// Environment variables; they may contain secrets.
    pub(super) variables: Vec<(String, String)>,
    /// The other lines of the environment file, from an earlier installation.
    pub(super) kept_lines: Vec<String>,
    /// The data directory: that of the options, and after [`Self::follow`] the one that the service uses.
    pub(super) data_dir: PathBuf,
    /// Whether the data directory exists, and keeps its permissions.
    pub(super) keeps_data_dir_mode: bool,
    /// A directory of claims elsewhere that is missing, and that the service's user may be unable to create.
    pub(super) new_storage_dir: Option<PathBuf>,
    /// The directories whose file systems must be mounted before the service starts.
    pub(super) mounts: Vec<PathBuf>,
    /// How long the init system waits for the service to stop.
    pub(super) stop_timeout: Duration,
    /// The user that the service runs as; `None` for root.
    pub(super) user: Option<String>,
}

impl ServiceOptions {
    /// Adapts the options to the settings that the service resolves from them and from its configuration file.
    pub(super) fn follow(&mut self, service: &InstalledService) {
        self.data_dir.clone_from(&service.data_dir);
        self.stop_timeout = AFTER_PODS + service.grace_period();
        // A user other than root can write to the data directory only.
        let is_server = service.role == Some(ServiceRole::Server);
        if is_server && self.user.is_some() && service.value("write-kubeconfig").is_none() {
            let kubeconfig = self.data_dir.join("kubeconfig.yaml");
            self.arguments.push(format!("--write-kubeconfig={}", kubeconfig.display()));
        }
    }

    /// Refuses what a service's definition cannot hold.
    pub(super) fn validate(&self) -> Result<(), CommandError> {
        let values = self.variables.iter().map(|(_, value)| value);
        match self.arguments.iter().chain(values).find(|text| text.contains(UNQUOTABLE)) {
            Some(text) => Err(CommandError::new(format!(
                "{text:?}: a service's arguments cannot contain newlines or quotation marks; set it in /etc/sampan/config.yaml"
            ))),
            None => Ok(()),
        }
    }
}

/// Reads the options as `sampan server` or `sampan agent` would.
///
/// # Errors
/// The errors that those commands would report.
pub(super) fn read(
    role: ServiceRole,
    given: &[OsString],
    installed: &Installed,
) -> Result<ServiceOptions, CommandError> {
    let name = role_name(role);
    let command = super::kept::command(role);
    let words = [OsString::from("sampan"), name.into()].into_iter().chain(given.iter().cloned());
    let matches = args::matches(command.clone(), words.collect())?;
    let (Some(matches), Some(command)) = (matches.subcommand_matches(name), command.find_subcommand(name))
    else {
        return Err(CommandError::new(format!("'sampan {name}' does not exist")));
    };
    let mut options = ServiceOptions {
        arguments: vec![name.to_owned()],
        variables: Vec::new(),
        kept_lines: Vec::new(),
        user: None,
        mounts: Vec::new(),
        new_storage_dir: None,
        data_dir: PathBuf::from(DATA_DIR),
        keeps_data_dir_mode: false,
        stop_timeout: AFTER_PODS,
    };
    for argument in command.get_arguments() {
        let Some(long) = argument.get_long() else { continue };
        for value in values(matches, argument)? {
            if long == "data-dir" {
                options.data_dir = PathBuf::from(value.unwrap_or_default());
            } else if let Some((_, variable)) = SECRETS.iter().find(|(secret, _)| *secret == long) {
                options.variables.push(((*variable).to_owned(), value.unwrap_or_default()));
            } else {
                // The variable lets the next installation keep it.
                let is_variable =
                    matches.value_source(argument.get_id().as_str()) == Some(ValueSource::EnvVariable);
                let variable =
                    argument.get_env().filter(|_| is_variable).map(|name| name.display().to_string());
                options.variables.extend(variable.zip(value.clone()));
                options.arguments.push(match value {
                    Some(value) => format!("--{long}={value}"),
                    None => format!("--{long}"),
                });
            }
        }
    }
    let variable = |name: &str| std::env::var(name).ok().or_else(|| installed.value(name).map(str::to_owned));
    let otlp = sampan_telemetry::Config::variables_to_keep(&variable)
        .map_err(|error| CommandError::caused("invalid OTLP settings", error))?;
    options.variables.extend(otlp.into_iter().map(|(name, value)| (name.to_owned(), value)));
    let data_dir = options.data_dir.display().to_string();
    options.variables.push(("SAMPAN_DATA_DIR".to_owned(), data_dir));
    options.validate()?;
    Ok(options)
}

/// The values that were given for an option; `None` for an option without a value. Paths are made absolute, because
/// the service has another working directory.
fn values(matches: &ArgMatches, argument: &clap::Arg) -> Result<Vec<Option<String>>, CommandError> {
    let id = argument.get_id().as_str();
    if !matches!(matches.value_source(id), Some(ValueSource::CommandLine | ValueSource::EnvVariable)) {
        return Ok(Vec::new());
    }
    if !argument.get_action().takes_values() {
        return Ok(if matches.get_flag(id) { vec![None] } else { Vec::new() });
    }
    let is_path =
        matches!(argument.get_value_hint(), ValueHint::AnyPath | ValueHint::FilePath | ValueHint::DirPath);
    let raw = matches.get_raw(id).into_iter().flatten();
    raw.map(|value| {
        let value = match is_path && !value.is_empty() {
            true => std::path::absolute(Path::new(value))
                .map_or_else(|_| value.to_owned(), PathBuf::into_os_string),
            false => value.to_owned(),
        };
        value.into_string().map(Some).map_err(|value| CommandError::new(format!("{value:?} is not UTF-8")))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use sampan_config::installed::{CONFIG_FILE, UNIT};

    use super::*;

    fn options(line: &str) -> Result<ServiceOptions, String> {
        let given: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
        read(ServiceRole::Server, &given, &Installed::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn options_are_written_in_full_and_secrets_apart() {
        let read = options("--node-label a=b,c=d -d data --token=K1.x --disable-agent --audit-log-path /a%b")
            .unwrap();
        let here = std::env::current_dir().unwrap().join("data");
        assert_eq!(read.data_dir, here);
        assert_eq!(read.arguments[0], "server");
        for wanted in ["--node-label=a=b", "--node-label=c=d", "--disable-agent", "--audit-log-path=/a%b"] {
            assert!(read.arguments.iter().any(|argument| argument == wanted), "{wanted}: {read:?}");
        }
        assert!(!read.arguments.iter().any(|argument| argument.contains("K1")), "{read:?}");
        assert_eq!(
            read.variables,
            [("SAMPAN_TOKEN".into(), "K1.x".into()), ("SAMPAN_DATA_DIR".into(), here.display().to_string())]
        );
    }

    #[test]
    fn the_configuration_file_decides_what_the_options_leave_open() {
        let root = tempfile::tempdir().unwrap();
        let followed = |config: &str| {
            let mut options = options("").unwrap();
            options.user = Some("edge".to_owned());
            let files = [(UNIT, "ExecStart=sampan server"), (CONFIG_FILE, config)];
            options.follow(&InstalledService::planned(root.path(), &files));
            options
        };
        let moved = followed("data-dir: /data\nshutdown-grace-period: 5m");
        assert_eq!((moved.stop_timeout, moved.data_dir), (Duration::from_secs(330), "/data".into()));
        assert_eq!(moved.arguments.last().unwrap(), "--write-kubeconfig=/data/kubeconfig.yaml");
        let named = followed("write-kubeconfig: /run/k.yaml");
        assert_eq!((named.stop_timeout, named.data_dir), (Duration::from_secs(90), DATA_DIR.into()));
        assert!(!named.arguments.concat().contains("kubeconfig"));
    }

    #[test]
    fn mistakes_are_those_of_the_command() {
        assert!(options("--frobnicate").unwrap_err().contains("--frobnicate"));
        assert!(options("--node-name it's").unwrap_err().contains("quotation marks"));
    }
}
