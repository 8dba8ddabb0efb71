//! The cluster's own containerd: its configuration, its process, and the image of its sandboxes.
//!
//! ```text
//! root/             images and containers    config.toml   written at each start
//! cni/              the node's CNI plugin    log           containerd's output since that start
//! ```

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use sampan_cri::ImageLoader;
use sampan_images::Digest;
use sampan_node::linux::import::ImageFile;
use sampan_util::bounded;
use serde_json::{Value, json};

use super::machine;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::features::LINUX_CONTAINERS;

/// The image whose process holds a pod's namespaces. It is made of the machine's catatonit, so that pods start without a network.
const SANDBOX_IMAGE: &str = "sampan.local/pause:1";
const MAX_PROGRAM_BYTES: u64 = 16 << 20;
const START_TIMEOUT: Duration = Duration::from_secs(120);
const START_POLL: Duration = Duration::from_millis(20);
const RESTART_PAUSE: Duration = Duration::from_secs(2);

/// Starts containerd, and returns when it can run pods. It is restarted if it fails, and ends with the PID namespace.
pub(super) fn start(directory: &Path, socket: &Path) -> Result<(), CommandError> {
    let log = directory.join("log");
    let failed = || format!("failed to start containerd; its log is {}", log.display());
    let text = configuration(directory, socket, snapshotter(directory), has_cgroups());
    fs::write(directory.join("config.toml"), text).with_context(failed)?;
    File::create(&log).with_context(failed)?;
    let mut child = spawn(directory).with_context(failed)?;

    sampan_base::runtime::current_thread()?.block_on(async {
        let images =
            sampan_node::linux::images_at(socket).ok_or_else(|| LINUX_CONTAINERS.refusal("--linux"))?;
        let has_image = until_serving(&mut child, &*images).await.with_context(failed)?;
        if has_image {
            return Ok(());
        }
        let imported = import_sandbox_image(directory, &*images).await;
        imported.with_context(|| "failed to make the image of pods' sandboxes".to_owned())
    })?;

    let directory = directory.to_owned();
    let restart = move || {
        loop {
            let status = child.wait();
            tracing::warn!(?status, log = %directory.join("log").display(), "containerd has ended; restarting it");
            std::thread::sleep(RESTART_PAUSE);
            if let Ok(next) = spawn(&directory) {
                child = next;
            }
        }
    };
    std::thread::Builder::new()
        .name("sampan-containerd".to_owned())
        .spawn(restart)
        .map(drop)
        .with_context(failed)
}

fn spawn(directory: &Path) -> io::Result<Child> {
    let log = File::options().append(true).open(directory.join("log"))?;
    let mut command = Command::new("containerd");
    command.arg("--config").arg(directory.join("config.toml"));
    // runc would keep its state in the machine's directory of the user.
    command.env_remove("XDG_RUNTIME_DIR").env_remove("NOTIFY_SOCKET");
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()
}

/// Waits until containerd responds. Returns whether it has the image of sandboxes.
async fn until_serving(child: &mut Child, images: &dyn ImageLoader) -> io::Result<bool> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let error = match images.status(SANDBOX_IMAGE).await {
            Ok(found) => return Ok(found.is_some()),
            Err(error) => error,
        };
        if let Some(status) = child.try_wait()? {
            return Err(io::Error::other(format!("it has ended ({status})")));
        }
        if Instant::now() >= deadline {
            return Err(io::Error::other(error));
        }
        tokio::time::sleep(START_POLL).await;
    }
}

/// Whether the namespace has a cgroup of its own with the controllers for limits.
fn has_cgroups() -> bool {
    let controllers = bounded::read_small_string("/sys/fs/cgroup/cgroup.controllers").unwrap_or_default();
    let is_own = rustix::fs::access("/sys/fs/cgroup/cgroup.procs", rustix::fs::Access::WRITE_OK).is_ok();
    is_own && machine::has_controllers(&controllers)
}

/// `overlayfs` if the kernel allows that in a user namespace and on this file system. `native` copies each layer.
fn snapshotter(directory: &Path) -> &'static str {
    // The mount ends with the shell's own namespace.
    let script = "mkdir lower upper work merged && mount -t overlay -o userxattr,lowerdir=lower,upperdir=upper,workdir=work overlay merged";
    let mount = || {
        let trial = tempfile::tempdir_in(directory)?;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).current_dir(&trial).stdin(Stdio::null()).output()
    };
    if mount().is_ok_and(|output| output.status.success()) { "overlayfs" } else { "native" }
}

fn configuration(directory: &Path, socket: &Path, snapshotter: &str, has_cgroups: bool) -> String {
    // A string of JSON is one of TOML too.
    let quoted = |path: &Path| Value::from(path.to_string_lossy()).to_string();
    let [root, opt, plugins, networks] =
        ["root", "opt", "cni/bin", "cni/conf"].map(|name| quoted(&directory.join(name)));
    let socket = quoted(socket);
    let disable_cgroup = !has_cgroups;
    let home = std::env::var_os("HOME").map(|home| Path::new(&home).join(".config/containerd/certs.d"));
    let hosts = home.into_iter().chain(["/etc/containerd/certs.d".into()]);
    let hosts = quoted(Path::new(&std::env::join_paths(hosts).unwrap_or_default()));
    format!(
        r#"version = 2
root = {root}
state = "/run/containerd"
disabled_plugins = ["io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs"]

[debug]
level = "warn"

[grpc]
address = {socket}

[plugins."io.containerd.internal.v1.opt"]
path = {opt}

# containerd 2 would open a socket in /run/nri, which may belong to root.
[plugins."io.containerd.nri.v1.nri"]
disable = true

# From 2.1 on, only the CRI's own pulls take a list of directories as config_path.
[plugins."io.containerd.cri.v1.images"]
use_local_image_pull = true

[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{SANDBOX_IMAGE}"
disable_cgroup = {disable_cgroup}
disable_apparmor = true
disable_hugetlb_controller = true
restrict_oom_score_adj = true
# The ports of 127.0.0.1 are shared with the machine.
stream_server_address = "127.0.0.2"

[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "{snapshotter}"

# Without this table, containerd 2 drops the snapshotter when it migrates the file.
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"

[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = {plugins}
conf_dir = {networks}

[plugins."io.containerd.grpc.v1.cri".registry]
config_path = {hosts}
"#
    )
}

async fn import_sandbox_image(directory: &Path, images: &dyn ImageLoader) -> Result<(), CommandError> {
    let failed = || "failed to copy catatonit".to_owned();
    let saved = tempfile::tempdir_in(directory).with_context(failed)?;
    write_sandbox_image(saved.path()).with_context(failed)?;
    ImageFile::read(SANDBOX_IMAGE, saved.path(), directory).await?.load(images).await.map(drop)
}

/// Writes the image as `docker save` would.
fn write_sandbox_image(directory: &Path) -> io::Result<()> {
    let program = machine::find("catatonit").ok_or(io::ErrorKind::NotFound)?;
    let program = bounded::read_file(program, MAX_PROGRAM_BYTES)?;
    let mut header = tar::Header::new_gnu();
    header.set_size(program.len() as u64);
    header.set_mode(0o755);
    let mut layer = tar::Builder::new(Vec::new());
    layer.append_data(&mut header, "pause", program.as_slice())?;
    let layer = layer.into_inner()?;

    let config = json!({
        "os": "linux",
        "architecture": sampan_util::architecture::go_name(),
        "config": {"Entrypoint": ["/pause", "-P"], "User": "65535:65535"},
        "rootfs": {"type": "layers", "diff_ids": [Digest::of(&layer)]},
    });
    let manifest = json!([{"Config": "config.json", "Layers": ["layer.tar"]}]);
    fs::write(directory.join("layer.tar"), layer)?;
    fs::write(directory.join("config.json"), config.to_string())?;
    fs::write(directory.join("manifest.json"), manifest.to_string())
}
