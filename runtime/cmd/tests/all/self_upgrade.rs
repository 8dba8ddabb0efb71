//! `sampan upgrade` and `sampan health` on one machine. Most new versions are small C programs, see `next_version.c`.

use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use sampan_upgrade::control::{self, Request};
use sampan_upgrade::{Directory, State};
use tempfile::TempDir;

use crate::agents::{create, joining, node_ready, ready, until};
use crate::cluster::{binary, program, sampan};
use crate::machine::{Build, Machine, first, reads, write};
use crate::restores::run_with_claims;
use crate::unattended::{gateway, web};

/// A vendor's key and binaries, and the installed binary of a machine.
pub(crate) struct Vendor(TempDir);

impl Vendor {
    pub(crate) fn new() -> Self {
        let vendor = Self(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
        std::fs::create_dir(vendor.path("bin")).unwrap();
        std::fs::hard_link(binary(), vendor.installed()).unwrap();
        for name in ["key", "other"] {
            let (private, public) = sampan_bundle::generate().unwrap();
            std::fs::write(vendor.path(name), private).unwrap();
            std::fs::write(vendor.path(&format!("{name}.pub")), public).unwrap();
        }
        vendor
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn installed(&self) -> PathBuf {
        self.path("bin/sampan")
    }

    pub(crate) fn install_on(&self, mut machine: Machine) -> Machine {
        machine.build = Build::Other(self.installed());
        machine
    }

    async fn server(&self) -> Machine {
        let mut server = self.install_on(Machine::server("s1", &[]));
        server.start().await;
        // Restarts in the same process keep the arguments, so these must name the port.
        server.stop();
        server.start().await;
        server
    }

    fn sign(&self, file: &Path, key: &str) {
        let output = sampan().args(["upgrade", "sign"]).arg(file).arg("--key").arg(self.path(key)).output();
        ends(&output.unwrap(), 0, ".sig");
    }

    /// Builds and signs a stand-in for another version.
    pub(crate) fn release(&self, version: &str, trial: &str, service: &str) -> PathBuf {
        let file = self.path(&format!("{version}-{trial}-{service}"));
        let mut cc = Command::new("cc");
        cc.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/next_version.c")).arg("-o").arg(&file);
        cc.args([format!("-DVERSION={version:?}"), format!("-DREAL={:?}", binary())]);
        let output = cc.args([format!("-DTRIAL={trial}"), format!("-DSERVICE={service}")]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        self.sign(&file, "key");
        file
    }

    /// Signs a copy of the binary under test, which appended bytes make another one.
    fn copy(&self, suffix: &str) -> PathBuf {
        let file = self.path("copy");
        std::fs::copy(binary(), &file).unwrap();
        std::fs::File::options().append(true).open(&file).unwrap().write_all(suffix.as_bytes()).unwrap();
        self.sign(&file, "key");
        file
    }

    fn command(&self, machine: &Machine, file: &Path, options: &[&str]) -> Command {
        let mut command = sampan();
        command.arg("upgrade").arg(file).args(options).arg("--key").arg(self.path("key.pub"));
        command.arg("--data-dir").arg(machine.data_dir()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn upgrade(&self, machine: &Machine, file: &Path, options: &[&str]) -> Output {
        self.command(machine, file, options).output().unwrap()
    }

    fn assert_unchanged(&self) {
        assert_eq!(self.installed().metadata().unwrap().ino(), binary().metadata().unwrap().ino());
        assert_eq!(self.path("bin").read_dir().unwrap().count(), 1, "nothing is left beside the binary");
    }
}

#[track_caller]
fn ends(output: &Output, code: i32, part: &str) {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
    assert!(output.status.code() == Some(code) && text.contains(part), "{}: {text}", output.status);
}

fn run(machine: &Machine, arguments: &[&str]) -> Output {
    sampan().args(arguments).arg("--data-dir").arg(machine.data_dir()).output().unwrap()
}

/// The ID of the process that serves, once it is healthy and is not the process `before`.
async fn serving(machine: &Machine, before: u32) -> u32 {
    let directory = Directory::new(&machine.data_dir());
    until("a healthy process", machine, || async {
        let status = control::call(&directory, Request::Status).await.ok()?;
        (status.problems.is_empty() && status.pid != before).then_some(status.pid)
    })
    .await
}

async fn attempt_begins(machine: &Machine, attempts: u32) {
    let directory = Directory::new(&machine.data_dir());
    until("the attempt", machine, || async {
        (directory.last_upgrade()?.state == State::Pending { attempts }).then_some(())
    })
    .await;
}

fn parent_of(pid: u32) -> u32 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix("PPid:")).unwrap().trim().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_binary_that_fails_a_check_stops_nothing() {
    let vendor = Vendor::new();
    let mut server = vendor.server().await;
    let pid = serving(&server, 0).await;
    let refused =
        |file: &Path, part: &str| ends(&vendor.upgrade(&server, file, &["--timeout", "2s"]), 1, part);
    let good = vendor.release("99.0.0", "pass", "real");
    vendor.sign(&good, "other");
    refused(&good, "another key");
    vendor.sign(&good, "key");
    // The number of the processor, in the ELF header.
    let mut bytes = std::fs::read(&good).unwrap();
    bytes[18] ^= 1;
    std::fs::write(&good, bytes).unwrap();
    refused(&good, "does not match its signature");
    vendor.sign(&good, "key");
    refused(&good, "this machine's is for");
    refused(&vendor.release("99.0.0", "crash", "real"), "failed to pass its self-test");
    refused(&vendor.release("99.0.0", "hang", "real"), "did not end within 2 s");
    let older = vendor.release("0.0.1", "real", "real");
    refused(&older, "--allow-downgrade");
    ends(&vendor.upgrade(&server, &older, &["--allow-downgrade", "--dry-run"]), 0, "passed all checks");
    assert!(Directory::new(&server.data_dir()).snapshot().exists());
    assert_eq!(serving(&server, 0).await, pid);
    ends(&run(&server, &["upgrade", "status"]), 0, "no upgrade");
    ends(&run(&server, &["upgrade", "--dry-run", "status"]), 0, "no upgrade");
    vendor.assert_unchanged();

    ends(&run(&server, &["health", "--wait"]), 0, "healthy");
    server.kill();
    ends(&run(&server, &["health", "--wait=1s"]), 2, "not running");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_version_that_crashes_or_hangs_is_rolled_back() {
    let vendor = Vendor::new();
    let server = vendor.server().await;
    let pid = serving(&server, 0).await;
    write(&server, "before").await;
    for (service, reason) in [("crash", "exit status: 70"), ("hang", "not healthy after 2 s")] {
        let file = vendor.release("99.0.0", "pass", service);
        ends(&vendor.upgrade(&server, &file, &["--timeout", "2s"]), 2, reason);
        ends(&run(&server, &["upgrade", "status"]), 2, reason);
        assert_eq!(serving(&server, 0).await, pid, "the init system's process runs the old version");
        assert!(reads(&server, "before").await);
        vendor.assert_unchanged();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_trial_that_is_killed_is_repeated_and_then_given_up() {
    let vendor = Vendor::new();
    let mut server = vendor.server().await;
    write(&server, "before").await;
    server.kill();
    ends(&vendor.upgrade(&server, &vendor.release("99.0.0", "pass", "hang"), &[]), 3, "next start");
    assert!(server.data_dir().join("runtime/upgrade/db-before/state.redb").exists());
    for attempt in 1..=3 {
        server.spawn();
        attempt_begins(&server, attempt).await;
        server.kill();
    }
    server.start().await;
    ends(&run(&server, &["upgrade", "status"]), 2, "interrupted 3 times");
    assert!(reads(&server, "before").await);
    vendor.assert_unchanged();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_strands_no_machine_and_a_write_of_its_trial_survives_the_way_back() {
    let vendor = Vendor::new();
    let mut server = vendor.install_on(Machine::server("s1", &[]));
    server.start().await;
    let (guard, file) = (serving(&server, 0).await, vendor.release("99.0.0", "real", "real"));
    let nodes = kube::Api::<k8s_openapi::api::core::v1::Node>::all(server.client().await);
    let status = serde_json::json!({"nodeInfo": {"kubeletVersion": "v1.35.0+sampan.0.6.0"}});
    let old = serde_json::from_value(serde_json::json!({"metadata": {"name": "far"}, "status": status}));
    nodes.create(&Default::default(), &old.unwrap()).await.unwrap();
    ends(&vendor.upgrade(&server, &file, &[]), 1, "far runs sampan 0.6, which is too old");
    nodes.delete("far", &Default::default()).await.unwrap();

    let command = vendor.command(&server, &file, &["--settle", "1h"]).spawn().unwrap();
    let child = serving(&server, guard).await;
    assert_eq!(parent_of(child), guard);
    write(&server, "during").await;
    kill_process(Pid::from_raw(child.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
    ends(&command.wait_with_output().unwrap(), 2, "SIGKILL");
    assert!(reads(&server, "during").await);
    vendor.assert_unchanged();

    ends(&vendor.upgrade(&server, &file, &["--settle", "0"]), 0, "was confirmed");
    let installed = vendor.installed().metadata().unwrap().ino();
    assert_eq!(installed, binary().metadata().unwrap().ino(), "the previous binary is the way back");
    ends(&run(&server, &["upgrade", "status"]), 0, "was confirmed");
    // The child does not outlive its guard.
    server.kill();
    let directory = Directory::new(&server.data_dir());
    until("the child's end", &server, || async { (!control::is_running(&directory)).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "copies the binary several times"]
async fn an_agent_is_upgraded_online_and_offline_and_keeps_one_guard() {
    let (vendor, mut server) = (Vendor::new(), first(&[]).await);
    let (mut agent, client) = (vendor.install_on(joining("edge", &server)), server.client().await);
    agent.spawn();
    node_ready(&client, &agent, "True").await;
    create(&client, &agent, web()).await;
    ready(&client, &agent, "web").await;
    let guard = serving(&agent, 0).await;
    let status = control::call(&Directory::new(&agent.data_dir()), Request::Status).await.unwrap();
    assert_eq!(status.server_version.as_deref(), Some(env!("CARGO_PKG_VERSION")));
    ends(&vendor.upgrade(&agent, &vendor.copy("one"), &["--settle", "1s"]), 0, "was confirmed");
    ends(&run(&agent, &["health"]), 0, "1 of 1 pods ready");

    server.stop();
    until("the agent is offline", &agent, || async {
        (run(&agent, &["health"]).status.code() == Some(3)).then_some(())
    })
    .await;
    let file = vendor.copy("two");
    ends(&vendor.upgrade(&agent, &file, &["--settle", "1s"]), 0, "was confirmed");
    ends(&run(&agent, &["health", "--allow-offline"]), 0, "1 of 1 pods ready");
    ends(&vendor.upgrade(&agent, &file, &[]), 0, "already");
    // The signature is that of the running binary, but the file is another one.
    let changed = std::fs::OpenOptions::new().write(true).open(&file).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&changed, b"x", 15).unwrap();
    ends(&vendor.upgrade(&agent, &file, &[]), 1, "does not match its signature");
    assert_eq!(parent_of(serving(&agent, guard).await), guard);
    assert_eq!(vendor.path("bin/.sampan-upgrade").read_dir().unwrap().count(), 1);
    assert!(
        std::fs::read(vendor.installed()).unwrap().ends_with(b"one"),
        "the previous binary is the way back"
    );
    agent.stop();
    agent.spawn();
    let pid = serving(&agent, 0).await;
    assert_eq!(parent_of(parent_of(pid)), std::process::id());
    assert!(std::fs::read(format!("/proc/{pid}/exe")).unwrap().ends_with(b"two"));
}

/// The version that a program prints.
fn version_of(path: &Path) -> String {
    let output = program(path).arg("--version").output().unwrap();
    String::from_utf8(output.stdout).unwrap().split_whitespace().nth(1).unwrap().to_owned()
}

async fn status_says(machine: &Machine, part: &str) {
    let directory = Directory::new(&machine.data_dir());
    until(part, machine, || async { directory.last_upgrade()?.to_string().contains(part).then_some(()) })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_confirmed_version_that_cannot_start_gives_way_until_it_can() {
    let vendor = Vendor::new();
    let mut server = vendor.server().await;
    let file = vendor.release("99.0.0", "pass", "fragile");
    ends(&vendor.upgrade(&server, &file, &["--settle", "0"]), 0, "was confirmed");
    assert_eq!(version_of(&vendor.installed()), "99.0.0");
    write(&server, "before").await;
    server.kill();

    server.set_environment(vec![("BROKEN", "1".into())]);
    server.start().await;
    ends(&run(&server, &["upgrade", "status"]), 2, "failed to start later: it ended with signal: 6");
    assert!(reads(&server, "before").await);
    assert_eq!(version_of(&vendor.installed()), env!("CARGO_PKG_VERSION"));
    server.stop();

    server.set_environment(Vec::new());
    server.start().await;
    status_says(&server, "was confirmed").await;
    server.stop();

    // An option that both versions refuse is not the new one's fault.
    server.add_arguments(&["--no-such-option"]);
    assert!(server.refused().contains("--no-such-option"));
    ends(&run(&server, &["upgrade", "status"]), 0, "was confirmed");
    assert_eq!(version_of(&vendor.installed()), "99.0.0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits half a minute"]
async fn a_confirmed_version_of_an_agent_that_hangs_at_its_next_start_gives_way() {
    let (vendor, server) = (Vendor::new(), first(&[]).await);
    let mut agent = vendor.install_on(joining("edge", &server));
    agent.spawn();
    serving(&agent, 0).await;
    let file = vendor.release("99.0.0", "pass", "sluggish");
    ends(&vendor.upgrade(&agent, &file, &["--settle", "0", "--timeout", "30s"]), 0, "was confirmed");
    agent.stop();
    agent.set_environment(vec![("BROKEN", "1".into())]);
    agent.spawn();
    serving(&agent, 0).await;
    ends(&run(&agent, &["upgrade", "status"]), 2, "not healthy after 30 s: it does not respond");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous version's binary: SAMPAN_PREVIOUS=PATH"]
async fn the_previous_version_upgrades_to_this_one_and_comes_back_with_all_data() {
    let (vendor, released) = (Vendor::new(), std::env::var_os("SAMPAN_PREVIOUS").expect("SAMPAN_PREVIOUS"));
    let (old, new) = (vendor.path("old"), vendor.copy(""));
    std::fs::copy(released, &old).unwrap();
    vendor.sign(&old, "key");
    std::fs::remove_file(vendor.installed()).unwrap();
    std::fs::hard_link(&old, vendor.installed()).unwrap();
    let (before, after) = (version_of(&old), env!("CARGO_PKG_VERSION"));
    assert_ne!(before, after);
    let mut server = vendor.install_on(gateway(&[]));
    server.start().await;
    server.stop();
    server.start().await;
    create(&server.client().await, &server, web()).await;
    ready(&server.client().await, &server, "web").await;
    write(&server, "old").await;
    run_with_claims(&server, "write", &["data"], "gateway", "echo kept >/mnt/data/file").await;
    // The installed version runs the command.
    let upgrade = |server: &Machine, file: &Path, options: &[&str]| {
        let mut command = program(&vendor.installed());
        command
            .args(vendor.command(server, file, options).get_args())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command.spawn().unwrap()
    };
    let runs = async |server: &Machine, version: &str, step: &str| {
        ends(&run(server, &["health", "--wait"]), 0, version);
        assert_eq!(version_of(&vendor.installed()), version);
        write(server, step).await;
        assert!(reads(server, "old").await && reads(server, "trial").await);
        run_with_claims(server, step, &["data"], "gateway", "grep kept /mnt/data/file").await;
    };

    let (guard, command) = (serving(&server, 0).await, upgrade(&server, &new, &["--settle", "1h"]));
    let child = serving(&server, guard).await;
    write(&server, "trial").await;
    kill_process(Pid::from_raw(child.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
    ends(&command.wait_with_output().unwrap(), 2, "SIGKILL");
    runs(&server, &before, "rolled-back").await;

    let outcome = |file: &Path, options: &[&str]| upgrade(&server, file, options).wait_with_output().unwrap();
    ends(&outcome(&new, &["--settle", "1s"]), 0, &format!("from {before} to {after} was confirmed"));
    runs(&server, after, "upgraded").await;
    ends(&outcome(&old, &[]), 1, "--allow-downgrade");
    ends(&outcome(&old, &["--allow-downgrade", "--settle", "1s"]), 0, "was confirmed");
    runs(&server, &before, "downgraded").await;
    server.kill();
    server.start().await;
    runs(&server, &before, "restarted").await;
    assert!(reads(&server, "upgraded").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes a minute"]
async fn a_kill_at_any_moment_leaves_one_version_with_all_data() {
    for round in 0..12 {
        let vendor = Vendor::new();
        let mut server = vendor.server().await;
        write(&server, "before").await;
        let file = vendor.release("99.0.0", "real", "real");
        let mut command = vendor.command(&server, &file, &["--settle", "1s"]).spawn().unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(350 * round)).await;
        command.kill().unwrap();
        command.wait().unwrap();
        server.kill();
        server.start().await;
        let directory = Directory::new(&server.data_dir());
        until("the outcome", &server, || async {
            let is_new = version_of(&vendor.installed()) == "99.0.0";
            let is_confirmed = directory.last_upgrade().map(|upgrade| upgrade.state == State::Confirmed);
            (is_confirmed == is_new.then_some(true)).then_some(())
        })
        .await;
        assert!(reads(&server, "before").await, "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, for mounts"]
async fn a_read_only_installation_is_upgraded_once_there_is_space() {
    let shell =
        |line: String| assert!(Command::new("sh").args(["-c", &line]).status().unwrap().success(), "{line}");
    let vendor = Vendor::new();
    let bin = vendor.path("bin");
    shell(format!("mount --bind -o ro {bin:?} {bin:?}"));
    let mut server = vendor.install_on(gateway(&[]));
    server.start().await;
    server.stop();
    server.start().await;
    create(&server.client().await, &server, web()).await;
    ready(&server.client().await, &server, "web").await;
    let (file, staged) = (vendor.copy("one"), server.data_dir().join("runtime/upgrade/staged"));
    for (options, refusal) in [("size=1m", "not enough disk space"), ("noexec", "noexec")] {
        shell(format!("mkdir -p {staged:?} && mount -t tmpfs -o {options} tmpfs {staged:?}"));
        ends(&vendor.upgrade(&server, &file, &[]), 1, refusal);
        shell(format!("umount {staged:?}"));
    }
    ends(&vendor.upgrade(&server, &file, &["--settle", "1s"]), 0, "was confirmed");
    server.kill();
    server.start().await;
    let program = std::fs::read_link(format!("/proc/{}/exe", serving(&server, 0).await)).unwrap();
    assert!(program.starts_with(staged.canonicalize().unwrap()), "{program:?}");
    ends(&run(&server, &["health", "--wait"]), 0, "1 of 1 pods ready");
    vendor.assert_unchanged();
    server.stop();
    shell(format!("umount {bin:?}"));
}
