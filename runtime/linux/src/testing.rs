//! A containerd for tests, with its own configuration, folder and socket, and with images made of the machine's
//! busybox. It needs root, and Debian's packages `containerd`, `runc` and `busybox-static`.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    clippy::missing_panics_doc,
    reason = "tests fail loudly"
)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use sampan_cri::ImageService as _;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::{Client, LinuxImages};

/// The name of the image with a shell and common commands.
pub const BUSYBOX: &str = "busybox:test";
const PAUSE: &str = "sampan.local/pause:1";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running containerd; its containers end with it.
pub struct Containerd {
    folder: TempDir,
    process: Child,
}

impl Containerd {
    /// Starts a containerd with the images.
    pub fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("config.toml"), configuration(folder.path())).unwrap();
        let containerd = Self { process: launch(folder.path()), folder };
        containerd.wait();
        let forever = json!({ "Entrypoint": ["/bin/sleep", "2147483647"] });
        let shell = json!({ "Cmd": ["/bin/sh"], "Env": ["PATH=/bin", "FROM=image"] });
        for (name, config) in [(PAUSE, forever), (&format!("docker.io/library/{BUSYBOX}"), shell)] {
            let archive = containerd.folder.path().join("image.tar");
            write_image(&archive, name, &config, &[]);
            containerd.ctr(&["images", "import", archive.to_str().unwrap()]);
        }
        containerd
    }

    /// Adds an image with a program of this machine and its shared libraries.
    pub fn import_program(&self, image: &str, program: &str) {
        let libraries = String::from_utf8(Command::new("ldd").arg(program).output().unwrap().stdout).unwrap();
        let files = libraries.split_whitespace().filter(|word| word.starts_with('/')).chain([program]);
        let archive = self.folder.path().join("image.tar");
        write_image(&archive, image, &json!({ "Env": ["PATH=/usr/bin:/bin"] }), &files.collect::<Vec<_>>());
        self.ctr(&["images", "import", archive.to_str().unwrap()]);
    }

    pub fn socket(&self) -> PathBuf {
        self.folder.path().join("c.sock")
    }

    /// Kills it and starts it again. Its containers continue to run.
    pub fn restart(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        self.process = launch(self.folder.path());
        self.wait();
    }

    fn wait(&self) {
        let begun = Instant::now();
        while !self.is_serving() {
            let log = || fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
            assert!(begun.elapsed() < START_TIMEOUT, "containerd does not start: {}", log());
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Whether the CRI responds, which is later than the rest of containerd.
    fn is_serving(&self) -> bool {
        let socket = self.socket();
        // The caller may be in an asynchronous test, where no second runtime can block.
        let ask = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async { LinuxImages::new(Client::new(&socket)).status(PAUSE).await.is_ok() })
        });
        ask.join().unwrap()
    }

    fn try_ctr(&self, arguments: &[&str]) -> Output {
        let socket = self.socket();
        let start = ["--address", socket.to_str().unwrap(), "--namespace", "k8s.io"];
        let output = Command::new("ctr").args(start).args(arguments).output();
        output.expect("ctr of the package containerd")
    }

    /// Runs `ctr` in the namespace of pods; returns its output.
    pub fn ctr(&self, arguments: &[&str]) -> String {
        let output = self.try_ctr(arguments);
        assert!(output.status.success(), "ctr {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Containerd {
    fn drop(&mut self) {
        // Containers are separate processes, which would outlive the test.
        let listed = self.try_ctr(&["tasks", "list", "--quiet"]).stdout;
        for task in String::from_utf8_lossy(&listed).lines() {
            self.try_ctr(&["tasks", "delete", "--force", task]);
        }
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

fn launch(folder: &Path) -> Child {
    let log = fs::File::options().create(true).append(true).open(folder.join("log")).unwrap();
    let started = Command::new("containerd")
        .arg("--config")
        .arg(folder.join("config.toml"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn();
    started.expect("the package containerd")
}

fn configuration(folder: &Path) -> String {
    let folder = folder.display();
    format!(
        r#"version = 2
disabled_plugins = []
root = "{folder}/root"
state = "{folder}/state"
[grpc]
  address = "{folder}/c.sock"
# Every containerd 2 would open the same socket.
[plugins."io.containerd.nri.v1.nri"]
  disable = true
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{PAUSE}"
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".containerd]
    snapshotter = "native"
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "{folder}/cni/bin"
    conf_dir = "{folder}/cni/conf"
"#
    )
}

/// Writes an OCI archive of the machine's busybox and of these files under a name.
fn write_image(file: &Path, name: &str, config: &Value, files: &[&str]) {
    let mut layer = tar::Builder::new(Vec::new());
    for path in files {
        add(&mut layer, path.trim_start_matches('/'), &fs::read(path).expect(path), 0o755);
    }
    let busybox = fs::read("/bin/busybox").expect("the package busybox-static");
    add(&mut layer, "bin/busybox", &busybox, 0o755);
    let programs = Command::new("/bin/busybox").arg("--list").output().unwrap().stdout;
    for program in String::from_utf8(programs).unwrap().lines().filter(|name| *name != "busybox") {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        header.set_mode(0o777);
        layer.append_link(&mut header, format!("bin/{program}"), "busybox").unwrap();
    }
    add(&mut layer, "etc/passwd", b"root:x:0:0::/:/bin/sh\nsailor:x:1000:1000::/:/bin/sh\n", 0o644);
    for folder in ["tmp/", "dev/", "proc/", "sys/"] {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Directory);
        header.set_size(0);
        header.set_mode(if folder == "tmp/" { 0o1777 } else { 0o755 });
        layer.append_data(&mut header, folder, &[][..]).unwrap();
    }
    let layer = layer.into_inner().unwrap();
    let architecture = sampan_util::architecture::go_name();
    let platform = json!({ "architecture": architecture, "os": "linux" });
    let image = json!({
        "architecture": architecture,
        "os": "linux",
        "config": config,
        "rootfs": { "type": "layers", "diff_ids": [digest(&layer)] },
    });
    let image = image.to_string().into_bytes();
    let described = |kind: &str, blob: &[u8]| {
        let media = format!("application/vnd.oci.image.{kind}");
        json!({ "mediaType": media, "digest": digest(blob), "size": blob.len() })
    };
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": described("config.v1+json", &image),
        "layers": [described("layer.v1.tar", &layer)],
    });
    let manifest = manifest.to_string().into_bytes();
    let mut entry = described("manifest.v1+json", &manifest);
    entry["platform"] = platform;
    entry["annotations"] = json!({ "io.containerd.image.name": name });
    let index = json!({ "schemaVersion": 2, "manifests": [entry] }).to_string();
    let mut archive = tar::Builder::new(fs::File::create(file).unwrap());
    add(&mut archive, "oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#, 0o644);
    add(&mut archive, "index.json", index.as_bytes(), 0o644);
    for blob in [layer, image, manifest] {
        add(&mut archive, &digest(&blob).replace("sha256:", "blobs/sha256/"), &blob, 0o644);
    }
    archive.finish().unwrap();
}

fn add<W: std::io::Write>(archive: &mut tar::Builder<W>, path: &str, content: &[u8], mode: u32) {
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(mode);
    archive.append_data(&mut header, path, content).unwrap();
}

fn digest(bytes: &[u8]) -> String {
    let hash = sampan_util::hex::encode(&Sha256::digest(bytes));
    format!("sha256:{hash}")
}
