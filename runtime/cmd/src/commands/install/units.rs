//! The service definitions for the init systems: a systemd unit and an OpenRC script.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::PathBuf;

use super::kept::VARIABLES_HEAD;
use super::options::{ServiceOptions, UNQUOTABLE};
use sampan_config::installed::{CONFIG_FILE, VARIABLES, mount_unit_name};
use sampan_process::mounts::RETRY_VARIABLE;

/// The service's log with OpenRC.
pub(super) const LOG: &str = "/var/log/sampan.log";

/// The length limit of the name of a unit.
const MAX_UNIT_NAME: usize = 255;
/// What a service needs without root: for routes and tunnels, ports below 1024, and announcements of addresses.
const CAPABILITIES: [&str; 3] = ["CAP_NET_ADMIN", "CAP_NET_BIND_SERVICE", "CAP_NET_RAW"];

/// The unit for systemd. `program` is the path of the installed binary.
pub(super) fn systemd(program: &str, options: &ServiceOptions) -> String {
    let command: Vec<String> =
        std::iter::once(program).chain(options.arguments.iter().map(String::as_str)).map(quoted).collect();
    let user = options.user.as_ref().map_or_else(String::new, |user| {
        format!("User={user}\nAmbientCapabilities={}\nNoNewPrivileges=yes\n", CAPABILITIES.join(" "))
    });
    let mounts = mount_units(&options.mounts).join(" ");
    // systemd replaces no variables in this setting.
    let data_dir = quoted(&public_data_dir(options)).replace("$$", "$");
    format!(
        "# Written by 'sampan install', which replaces it; changes of your own belong into
# {CONFIG_FILE} or /etc/systemd/system/sampan.service.d/.
[Unit]
Description=WebAssembly edge orchestrator with the Kubernetes API
After=network.target containerd.service crio.service
# A required mount that fails would keep the service from starting for good. sampan waits for its mounts itself.
Wants={mounts}
After={mounts}
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={}
Environment={RETRY_VARIABLE}=60
# This line is for the commands of users who cannot read the file below, which overrides it.
Environment={data_dir}
EnvironmentFile={VARIABLES}
WatchdogSec=60
Restart=always
RestartSec=2
# A server waits for the others, an agent for its servers.
TimeoutStartSec=infinity
TimeoutStopSec={}
KillMode=mixed
# If the kernel kills the compiler for lack of memory, the pods keep running.
OOMPolicy=continue
LimitNOFILE=1048576
TasksMax=infinity
{user}
[Install]
WantedBy=multi-user.target
",
        command.join(" "),
        options.stop_timeout.as_secs(),
    )
}

/// Quotes an argument for a command line in a unit file.
fn quoted(word: &str) -> String {
    let mut text = String::from("\"");
    for character in word.chars() {
        match character {
            '"' | '\\' => text.extend(['\\', character]),
            // `%` and `$` are doubled, because systemd would replace specifiers and variables.
            '%' | '$' => text.extend([character, character]),
            _ => text.push(character),
        }
    }
    text + "\""
}

/// The assignment of the data directory that all users can read.
fn public_data_dir(options: &ServiceOptions) -> String {
    let path = options.data_dir.to_string_lossy();
    // Such a path is from the configuration file, where commands find it too.
    if path.contains(UNQUOTABLE) {
        return "SAMPAN_DATA_DIR=".to_owned();
    }
    format!("SAMPAN_DATA_DIR={path}")
}

/// The names of all mount units that could hold these directories. systemd ignores those that do not exist.
fn mount_units(directories: &[PathBuf]) -> Vec<String> {
    let mut units = BTreeSet::new();
    for point in directories.iter().flat_map(|directory| directory.ancestors()) {
        let unit = mount_unit_name(point);
        if point.parent().is_some() && unit.len() <= MAX_UNIT_NAME {
            units.insert(unit);
        }
    }
    units.into_iter().collect()
}

/// The script for OpenRC.
pub(super) fn openrc(program: &str, options: &ServiceOptions) -> String {
    // The arguments are parsed by a shell twice: when the script is read, and when the program is started. No
    // argument contains a single quote.
    let arguments: Vec<String> = options.arguments.iter().map(|word| format!("'{word}'")).collect();
    let arguments = arguments.join(" ").replace('\'', "'\\''");
    let user = options.user.as_ref().map_or_else(String::new, |user| {
        let capabilities = CAPABILITIES.join(",^").to_lowercase();
        format!(
            "command_user={user}\ncapabilities=\"^{capabilities}\"\n\
             start_pre() {{ checkpath --file --mode 0600 --owner {user} \"$output_log\"; }}\n"
        )
    });
    let data_dir = public_data_dir(options);
    format!(
        "#!/sbin/openrc-run
# Written by 'sampan install', which replaces it; changes of your own belong into {CONFIG_FILE}.
name=sampan
description=\"WebAssembly edge orchestrator with the Kubernetes API\"
supervisor=supervise-daemon
command={program}
command_args='{arguments}'
respawn_delay=2
respawn_max=0
retry=\"TERM/{}/KILL/5\"
output_log={LOG}
error_log={LOG}
rc_ulimit=\"-n 1048576\"
{user}
# This line is for the commands of users who cannot read the file below, which overrides it.
export '{data_dir}'
set -a
. {VARIABLES}
set +a

depend() {{
  need localmount
  want containerd
  after firewall netmount
}}
",
        options.stop_timeout.as_secs(),
    )
}

/// The environment file, one variable a line, in a syntax that systemd and shells can read. No value contains a
/// single quote.
pub(super) fn variables(options: &ServiceOptions) -> String {
    let mut text = format!("{VARIABLES_HEAD}, which keeps each variable until it is set again.\n");
    for (name, value) in &options.variables {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{name}='{value}'");
    }
    text.extend(options.kept_lines.iter().flat_map(|line| [line.as_str(), "\n"]));
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use sampan_config::installed::{InstalledService, SCRIPT, UNIT};

    use super::*;

    fn options() -> ServiceOptions {
        ServiceOptions {
            keeps_data_dir_mode: false,
            arguments: ["server", "--node-label=a=b c", "--audit-log-path=/$HOME/100%\\\""]
                .map(String::from)
                .into(),
            variables: vec![("SAMPAN_DATA_DIR".into(), "/srv/my data".into())],
            kept_lines: Vec::new(),
            data_dir: "/srv/my data".into(),
            new_storage_dir: None,
            user: None,
            mounts: vec!["/srv/my data".into(), "/mnt/ssd".into(), "/.a-b/5%".into()],
            stop_timeout: Duration::from_secs(90),
        }
    }

    #[test]
    fn units_keep_words_as_they_are() {
        let unit = systemd("/usr/local/bin/sampan", &options());
        let command = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
        assert_eq!(
            command,
            r#""/usr/local/bin/sampan" "server" "--node-label=a=b c" "--audit-log-path=/$$HOME/100%%\\\"""#
        );
        assert!(unit.contains("\nTimeoutStopSec=90\n"));
    }

    #[test]
    fn mounts_are_wanted_and_not_required() {
        let unit = systemd("/usr/local/bin/sampan", &options());
        let mounts =
            r"\x2ea\x2db-5\x25.mount \x2ea\x2db.mount mnt-ssd.mount mnt.mount srv-my\x20data.mount srv.mount";
        assert!(unit.contains(&format!("\nWants={mounts}\nAfter={mounts}\n")), "{unit}");
        assert!(!unit.contains("\nRequires"), "{unit}");
    }

    #[test]
    fn commands_read_what_is_written_even_without_the_variables() {
        let root = tempfile::tempdir().unwrap();
        let options = ServiceOptions { data_dir: "/srv/$a \"5%\\".into(), ..options() };
        for (path, text) in
            [(UNIT, systemd("/bin/sampan", &options)), (SCRIPT, openrc("/bin/sampan", &options))]
        {
            let service = InstalledService::planned(root.path(), &[(path, &text)]);
            assert_eq!(service.data_dir, options.data_dir, "{text}");
            assert_eq!(service.value("audit-log-path").unwrap(), "/$HOME/100%\\\"", "{text}");
        }
    }

    #[test]
    fn the_service_needs_no_network_and_survives_its_compiler() {
        let unit = systemd("/usr/local/bin/sampan", &options());
        assert!(unit.contains("\nOOMPolicy=continue\n") && !unit.contains("network-online"), "{unit}");
        let script = openrc("/usr/local/bin/sampan", &options());
        assert!(!script.split_whitespace().any(|word| word == "net"), "{script}");
    }

    #[test]
    fn a_shell_reads_the_script_and_the_variables() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("sampan.env");
        std::fs::write(&file, variables(&options())).unwrap();
        let script = openrc("/bin/printf", &options()).replace(VARIABLES, file.to_str().unwrap());
        // As OpenRC does: read the script, then start the command with its arguments read by a shell.
        let run =
            format!("{script}\nprintf '%s|' \"$SAMPAN_DATA_DIR\"; eval \"$command '%s|' $command_args\"");
        let output = std::process::Command::new("sh").args(["-c", &run]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(
            String::from_utf8(output.stdout).unwrap(),
            "/srv/my data|server|--node-label=a=b c|--audit-log-path=/$HOME/100%\\\"|"
        );
    }
}
