//! Freezes the control groups of Linux pods, so that their claims can be read as of one moment.
//!
//! A pod must never stay frozen. So a thread thaws it after [`MAX_FREEZE`], a shell does if this process ends first, and the next
//! start does if that was killed too. A pod that cannot be frozen runs on, and the reader of its files notices their changes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use sampan_util::bounded;

use crate::cgroups::ROOT;

const MAX_FREEZE: Duration = Duration::from_secs(60);
/// How long the programs may take to stop. One that waits for its disk finishes that first.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The parents of pods' groups, with both drivers.
const CLASSES: [&str; 6] = [
    "kubepods",
    "kubepods/burstable",
    "kubepods/besteffort",
    "kubepods.slice",
    "kubepods.slice/kubepods-burstable.slice",
    "kubepods.slice/kubepods-besteffort.slice",
];

/// The freezer of one version of control groups. All methods block.
#[derive(Clone, Debug)]
pub(crate) struct Freezer {
    root: PathBuf,
    /// The file that is written, and its two values.
    control: &'static str,
    frozen: &'static str,
    thawed: &'static str,
    /// The file that tells when all programs have stopped, and its line then.
    state: (&'static str, &'static str),
}

/// Thaws the pods when it is dropped.
pub(crate) struct Frozen(Option<(mpsc::Sender<()>, std::thread::JoinHandle<()>)>);

impl Drop for Frozen {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.0.take() {
            drop(sender);
            // Otherwise it might thaw what the next attempt has frozen.
            drop(thread.join());
        }
    }
}

impl Freezer {
    pub(crate) fn of_machine() -> Self {
        let root = Path::new(ROOT);
        if root.join("cgroup.controllers").exists() {
            Self {
                root: root.to_owned(),
                control: "cgroup.freeze",
                frozen: "1",
                thawed: "0",
                state: ("cgroup.events", "frozen 1"),
            }
        } else {
            let control = "freezer.state";
            Self {
                root: root.join("freezer"),
                control,
                frozen: "FROZEN",
                thawed: "THAWED",
                state: (control, "FROZEN"),
            }
        }
    }

    pub(crate) fn freeze(&self, pods: &[String]) -> Frozen {
        let mut groups = self.groups();
        groups.retain(|group| pods.iter().any(|uid| is_group_of(group, uid)));
        if groups.is_empty() {
            return Frozen(None);
        }
        let shell = self.thaw_at_exit(&groups);
        let (sender, dropped) = mpsc::channel::<()>();
        let (this, own) = (self.clone(), groups.clone());
        let thread = std::thread::Builder::new().name("sampan-thaw".to_owned()).spawn(move || {
            // Nothing is ever sent, so this is an error either way.
            let _ = dropped.recv_timeout(MAX_FREEZE);
            own.iter().for_each(|group| this.write(group, this.thawed));
            // This closes its input.
            drop(shell.map(|mut shell| shell.wait()));
        });
        let Ok(thread) = thread else { return Frozen(None) };
        let frozen = Frozen(Some((sender, thread)));

        let deadline = Instant::now() + SETTLE_TIMEOUT;
        for group in &groups {
            // With version 1, programs that were busy may need a second request.
            while fs::write(group.join(self.control), self.frozen).is_ok()
                && !self.is_frozen(group)
                && Instant::now() < deadline
            {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        frozen
    }

    pub(crate) fn thaw_all(&self) {
        for group in self.groups() {
            let held = bounded::read_small_string(group.join(self.control));
            if held.is_ok_and(|held| held.trim() != self.thawed) {
                tracing::warn!(group = %group.display(), "thawing a pod that an interrupted backup has left frozen");
                self.write(&group, self.thawed);
            }
        }
    }

    /// Starts a shell that thaws the groups when its input is closed, as it is when this process ends in any way.
    fn thaw_at_exit(&self, groups: &[PathBuf]) -> Option<Child> {
        let script = r#"trap "" HUP INT TERM; read -r _; for file; do echo "$0" >"$file"; done"#;
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", script, self.thawed]).args(groups.iter().map(|group| group.join(self.control)));
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()
    }

    /// The groups of all pods.
    fn groups(&self) -> Vec<PathBuf> {
        let entries =
            CLASSES.iter().filter_map(|class| fs::read_dir(self.root.join(class)).ok()).flatten().flatten();
        let is_pod = |name: &str| name.starts_with("pod") || name.contains("-pod");
        entries
            .filter(|entry| is_pod(&entry.file_name().to_string_lossy()))
            .map(|entry| entry.path())
            .collect()
    }

    fn is_frozen(&self, group: &Path) -> bool {
        let (file, line) = self.state;
        bounded::read_small_string(group.join(file)).is_ok_and(|text| text.lines().any(|one| one == line))
    }

    fn write(&self, group: &Path, value: &str) {
        if let Err(error) = fs::write(group.join(self.control), value)
            && group.exists()
        {
            tracing::error!(group = %group.display(), %error, "failed to thaw a pod");
        }
    }
}

/// Whether a group is that of a sandbox of this pod. systemd's names have underscores for dashes.
fn is_group_of(group: &Path, uid: &str) -> bool {
    let name = group.file_name().unwrap_or_default().to_string_lossy().replace('_', "-");
    !uid.is_empty() && name.contains(&format!("pod{uid}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_groups_of_the_named_pods_are_frozen_and_only_for_a_while() {
        let root = tempfile::tempdir().unwrap();
        let state = ("freezer.state", "FROZEN");
        let freezer = Freezer {
            root: root.path().to_owned(),
            control: state.0,
            frozen: "FROZEN",
            thawed: "THAWED",
            state,
        };
        let groups = [
            "kubepods/poda-1_2",
            "kubepods.slice/kubepods-burstable.slice/kubepods-burstable-podb_2.slice",
            "kubepods/podc-3",
        ];
        let files = groups.map(|group| root.path().join(group).join(state.0));
        for file in &files {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "THAWED").unwrap();
        }
        let states = || files.each_ref().map(|file| fs::read_to_string(file).unwrap().trim().to_owned());

        let frozen = freezer.freeze(&["a-1".to_owned(), "b-2".to_owned()]);
        assert_eq!(states(), ["FROZEN", "FROZEN", "THAWED"]);
        drop(frozen);
        assert_eq!(states(), ["THAWED"; 3]);

        fs::write(&files[2], "FROZEN").unwrap();
        freezer.thaw_all();
        assert_eq!(states(), ["THAWED"; 3]);
    }
}
