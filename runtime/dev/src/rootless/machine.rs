//! What `--linux` needs of the machine, and the cure for what is missing.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use sampan_util::bounded::read_small_string;

use sampan_base::error::CommandError;
use sampan_base::features::LINUX_CONTAINERS;

/// The programs, each with its package in Debian and Ubuntu.
const PROGRAMS: [(&str, &str); 7] = [
    ("rootlesskit", "rootlesskit"),
    ("slirp4netns", "slirp4netns"),
    ("newuidmap", "uidmap"),
    ("containerd", "containerd"),
    ("ctr", "containerd"),
    ("runc", "runc"),
    ("catatonit", "catatonit"),
];
/// The directories of programs that an ordinary user's `PATH` may lack. The last one is Fedora's.
const SYSTEM_DIRECTORIES: [&str; 4] = ["/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/libexec/catatonit"];
/// The command that runs another one in a cgroup which is delegated to it.
pub(super) const DELEGATE: [&str; 7] =
    ["systemd-run", "--user", "--scope", "--quiet", "--collect", "--property=Delegate=yes", "--"];

/// The warning for a machine on which [`Machine::has_cgroups`] is false.
pub const NO_LIMITS: &str = "the CPU and memory limits of Linux containers do not hold, and their usage is not measured: \
    that needs cgroups v2, with the controllers cpu and memory delegated to your systemd user session";

/// A machine that has all that `--linux` needs.
#[derive(Clone, Copy, Debug)]
pub struct Machine {
    /// Whether the user may have a cgroup with limits.
    pub has_cgroups: bool,
}

impl Machine {
    /// Examines this machine.
    ///
    /// # Errors
    /// With the command that adds what is missing.
    pub fn examine() -> Result<Self, CommandError> {
        LINUX_CONTAINERS.require("--linux")?;
        sampan_base::system::require_linux("--linux")?;
        let missing: Vec<_> = PROGRAMS.into_iter().filter(|(program, _)| find(program).is_none()).collect();
        if !missing.is_empty() {
            let (programs, mut packages): (Vec<_>, Vec<_>) = missing.into_iter().unzip();
            packages.dedup();
            return Err(CommandError::new(format!(
                "--linux needs the programs {}; on Debian and Ubuntu: sudo apt install {}",
                programs.join(", "),
                packages.join(" ")
            )));
        }

        // slirp4netns opens it, and its own message names no file.
        std::fs::File::options().read(true).write(true).open("/dev/net/tun").map_err(|error| {
            CommandError::caused(
                "--linux needs /dev/net/tun ('sudo modprobe tun; sudo chmod 666 /dev/net/tun')",
                error,
            )
        })?;
        try_user_namespace()?;
        let has_cgroups = is_delegated();
        if !has_cgroups && !can_run_without_cgroups() {
            return Err(CommandError::new(
                "--linux with containerd 2 needs cgroups v2, with the controllers cpu and memory delegated to your systemd user session",
            ));
        }
        Ok(Self { has_cgroups })
    }
}

/// The directories in which programs are looked for.
pub(super) fn search_path() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).chain(SYSTEM_DIRECTORIES.map(PathBuf::from)).collect()
}

pub(super) fn find(program: &str) -> Option<PathBuf> {
    search_path().into_iter().map(|directory| directory.join(program)).find(|file| file.is_file())
}

fn try_user_namespace() -> Result<(), CommandError> {
    let output = Command::new("rootlesskit").arg("true").stdin(Stdio::null()).output();
    let output = output.map_err(|error| CommandError::caused("failed to run rootlesskit", error))?;
    if output.status.success() {
        return Ok(());
    }
    let printed = String::from_utf8_lossy(&output.stderr);
    let cause = printed.lines().next_back().unwrap_or_default();
    Err(CommandError::new(format!(
        "--linux needs user namespaces, and 65536 subordinate IDs for this user in /etc/subuid and /etc/subgid \
         ('sudo usermod --add-subuids FIRST-LAST --add-subgids FIRST-LAST $USER'), but: {cause}"
    )))
}

/// Whether a list of cgroup controllers has those for the limits of containers.
pub(super) fn has_controllers(list: &str) -> bool {
    ["cpu", "memory"].iter().all(|wanted| list.split_whitespace().any(|name| name == *wanted))
}

/// Whether systemd gives this user a cgroup of version 2 with these controllers.
fn is_delegated() -> bool {
    let all = read_small_string(Path::new("/sys/fs/cgroup/cgroup.controllers")).unwrap_or_default();
    if !has_controllers(&all) {
        return false;
    }
    let [program, arguments @ ..] = DELEGATE;
    // The script has no dollar sign, which newer versions of systemd-run would expand.
    let script = "sed -n 's|^0::\\(.*\\)|/sys/fs/cgroup\\1/cgroup.controllers|p' /proc/self/cgroup | xargs -d '\\n' cat";
    let output =
        Command::new(program).args(arguments).args(["sh", "-c", script]).stdin(Stdio::null()).output();
    output.is_ok_and(|output| has_controllers(&String::from_utf8_lossy(&output.stdout)))
}

/// containerd 2 has lost the setting for that.
fn can_run_without_cgroups() -> bool {
    let Some(Ok(output)) = find("containerd").map(|program| Command::new(program).arg("--version").output())
    else {
        return false;
    };
    let printed = String::from_utf8_lossy(&output.stdout);
    printed.split_whitespace().nth(2).is_some_and(|version| version.trim_start_matches('v').starts_with("1."))
}
