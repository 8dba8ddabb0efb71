//! The service definitions for the init systems: a systemd unit and an OpenRC script.

use std::fmt::Write as _;

use super::kept::VARIABLES_HEAD;
use super::options::ServiceOptions;

/// The file with the service's environment variables, for both init systems.
pub(super) const VARIABLES: &str = "/etc/sampan/sampan.env";
/// The default configuration file.
pub(super) const CONFIG_FILE: &str = "/etc/sampan/config.yaml";
/// The service's log with OpenRC.
pub(super) const LOG: &str = "/var/log/sampan.log";

/// What a service needs without root: for routes and tunnels, ports below 1024, and announcements of addresses.
const CAPABILITIES: [&str; 3] = ["CAP_NET_ADMIN", "CAP_NET_BIND_SERVICE", "CAP_NET_RAW"];

/// The unit for systemd. `program` is the path of the installed binary.
pub(super) fn systemd(program: &str, options: &ServiceOptions) -> String {
    let command: Vec<String> =
        std::iter::once(program).chain(options.arguments.iter().map(String::as_str)).map(quoted).collect();
    let user = options.user.as_ref().map_or_else(String::new, |user| {
        format!("User={user}\nAmbientCapabilities={}\nNoNewPrivileges=yes\n", CAPABILITIES.join(" "))
    });
    let mounts: Vec<String> = options.mounts.iter().map(|path| path_word(&path.to_string_lossy())).collect();
    let mounts = mounts.join(" ");
    format!(
        "# Written by 'sampan install', which replaces it; changes of your own belong into
# {CONFIG_FILE} or /etc/systemd/system/sampan.service.d/.
[Unit]
Description=WebAssembly edge orchestrator with the Kubernetes API
After=network.target containerd.service crio.service
RequiresMountsFor={mounts}
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={}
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

/// A path in a unit's list of paths, in which systemd replaces specifiers but no variables.
fn path_word(path: &str) -> String {
    let is_plain =
        path.chars().all(|character| character.is_ascii_alphanumeric() || "/._-".contains(character));
    if is_plain { path.to_owned() } else { quoted(path).replace("$$", "$") }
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

/// Reads the data directory from such a file.
pub(super) fn data_dir(variables: &str) -> Option<&str> {
    variables.lines().find_map(|line| line.strip_prefix("SAMPAN_DATA_DIR='")?.strip_suffix('\''))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn options() -> ServiceOptions {
        ServiceOptions {
            arguments: ["server", "--node-label=a=b c", "--audit-log-path=/$HOME/100%\\\""]
                .map(String::from)
                .into(),
            variables: vec![("SAMPAN_DATA_DIR".into(), "/srv/my data".into())],
            kept_lines: Vec::new(),
            data_dir: "/srv/my data".into(),
            user: None,
            mounts: vec!["/srv/my data".into(), "/mnt/ssd".into(), "/$a/5%".into()],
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
        assert!(unit.contains("\nRequiresMountsFor=\"/srv/my data\" /mnt/ssd \"/$a/5%%\"\n"), "{unit}");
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
        assert_eq!(data_dir(&variables(&options())), Some("/srv/my data"));
        assert_eq!(data_dir("X='1'\n"), None);
    }
}
