//! A site that follows a tag in Debian's docker-registry, under faults. After each, one version runs whole.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures::StreamExt as _;
use kube::api::{Api, ApiResource, DynamicObject, WatchEvent, WatchParams};
use kube::core::GroupVersionKind;
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::{Cluster, TEST_TIMEOUT, free_port};
use crate::releases::{App, RELEASE, Site, Vendor};

const LARGE: usize = 8 << 20;
/// An object of the site in the release's namespace.
const DATA: &str = "/api/v1/namespaces/shop/secrets/data";

struct Registry {
    directory: TempDir,
    process: Child,
    port: u16,
}

impl Registry {
    async fn start() -> Self {
        let (directory, port) = (tempfile::tempdir().unwrap(), free_port());
        let (root, file) = (directory.path().display().to_string(), directory.path().join("config.yml"));
        let config = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {root}}}}}\nhttp: {{addr: '127.0.0.1:{port}'}}\n"
        );
        std::fs::write(&file, config).unwrap();
        let process = Command::new("docker-registry")
            .arg("serve")
            .arg(file)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let registry = Self { directory, process: process.unwrap(), port };
        let listens = async {
            while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, listens).await.unwrap();
        registry
    }

    fn publish(&self, vendor: &Vendor, version: &str, app: App) {
        vendor.ok(&[
            "push",
            &vendor.make(version, app),
            &format!("oci://127.0.0.1:{}/shop:stable", self.port),
        ]);
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Relays connections to a port. It passes on as many bytes of responses as the returned budget has left.
async fn link(to: u16) -> (u16, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, budget) = (listener.local_addr().unwrap().port(), Arc::new(AtomicUsize::new(usize::MAX)));
    let left = Arc::clone(&budget);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let left = Arc::clone(&left);
            tokio::spawn(async move {
                let Ok(mut server) = TcpStream::connect(("127.0.0.1", to)).await else { return };
                let ((mut requests, mut down), (mut responses, mut up)) = (client.split(), server.split());
                let respond = async {
                    let mut bytes = vec![0; 8192];
                    while let Ok(count @ 1..) = responses.read(&mut bytes).await
                        && left.try_update(SeqCst, SeqCst, |left| left.checked_sub(count)).is_ok()
                        && down.write_all(&bytes[..count]).await.is_ok()
                    {}
                };
                tokio::select! {
                    _ = tokio::io::copy(&mut requests, &mut up) => {}
                    () = respond => {}
                }
            });
        }
    });
    (port, budget)
}

/// A site at which version 1 runs, with data of its own.
struct Scene {
    vendor: Vendor,
    registry: Registry,
    cluster: Cluster,
    site: Site,
    budget: Arc<AtomicUsize>,
}

impl Scene {
    async fn new() -> Self {
        let (vendor, registry, cluster) = (Vendor::new(), Registry::start().await, Cluster::start().await);
        let (site, (port, budget)) = (Site(cluster.client().await), link(registry.port).await);
        let key = json!({"metadata": {"name": "vendor"}, "stringData": {"key.pub": vendor.public_key()}});
        site.send("POST", "/api/v1/namespaces/kube-system/secrets", &key).await.unwrap();
        registry.publish(&vendor, "1", App::Works);
        let url = format!("oci://127.0.0.1:{port}/shop");
        let verify = json!({"secretRef": {"name": "vendor"}});
        site.configure(json!({"url": url, "ref": {"tag": "stable"}, "interval": "1s", "verify": verify, "minReady": "3s"})).await;
        site.reaches("Ready", "version 1").await;
        site.send("POST", "/api/v1/namespaces/shop/secrets", &json!({"metadata": {"name": "data"}}))
            .await
            .unwrap();
        Self { vendor, registry, cluster, site, budget }
    }

    async fn ends_with(&self, phase: &str, message: &str, version: &str) {
        self.site.reaches(phase, message).await;
        self.site.runs(version).await;
        assert!(self.site.get(DATA).await.is_object());
    }
}

/// The file of a size above `size` below a directory.
fn large_file(directory: &Path, size: u64) -> Option<PathBuf> {
    std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).find_map(|path| {
        match path.metadata().unwrap() {
            found if found.is_dir() => large_file(&path, size),
            found => (found.len() > size).then_some(path),
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs docker-registry"]
async fn a_site_survives_bad_releases() {
    let mut scene = Box::pin(Scene::new()).await;
    scene.registry.publish(&Vendor::new(), "2", App::Works);
    scene.ends_with("SourceError", "another key", "1").await;
    scene.registry.publish(&scene.vendor, "0.9", App::Works);
    scene.ends_with("SourceError", "older than the running version 1", "1").await;

    scene.site.configure(json!({"suspend": true})).await;
    scene.site.reaches("Ready", "version 1").await;
    scene.vendor.padding = LARGE;
    scene.registry.publish(&scene.vendor, "2", App::Works);
    scene.vendor.padding = 8;
    let blob = large_file(scene.registry.directory.path(), LARGE as u64).unwrap();
    let mut bytes = std::fs::read(&blob).unwrap();
    let mut flip = || {
        bytes[LARGE / 2] ^= 1;
        sampan_util::file::replace_private(&blob, &bytes).unwrap();
    };
    flip();
    scene.site.configure(json!({"suspend": false})).await;
    scene.ends_with("SourceError", "does not match the bundle's signature", "1").await;
    flip();
    scene.ends_with("Ready", "version 2", "2").await;

    scene.site.configure(json!({"readyTimeout": "5s"})).await;
    scene.registry.publish(&scene.vendor, "3", App::Crashes);
    scene.site.reaches("Verifying", "").await;
    // The rollback needs no registry.
    scene.budget.store(0, SeqCst);
    let is_over = |release: &serde_json::Value| release["status"]["next"].is_null();
    assert_eq!(scene.site.until(RELEASE, &is_over).await["status"]["failed"][0]["version"], "3");
    scene.site.runs("2").await;
    scene.budget.store(usize::MAX, SeqCst);
    let is_refused = |release: &serde_json::Value| {
        release["status"]["sourceError"].to_string().contains("not tried again")
    };
    scene.site.until(RELEASE, &is_refused).await;
    scene.ends_with("RolledBack", "version 3 failed", "2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs docker-registry"]
async fn a_download_that_is_cut_halfway_goes_on_after_a_restart() {
    let mut scene = Box::pin(Scene::new()).await;
    scene.vendor.padding = LARGE;
    scene.budget.store(LARGE / 2, SeqCst);
    scene.registry.publish(&scene.vendor, "2", App::Works);
    scene.ends_with("SourceError", "", "1").await;
    scene.cluster.kill();
    // This is not enough for the whole file.
    scene.budget.store(LARGE * 7 / 8, SeqCst);
    scene.cluster.resume().await;
    scene.site = Site(scene.cluster.client().await);
    scene.ends_with("Ready", "version 2", "2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs docker-registry, and root for a mount"]
async fn a_full_disk_delays_a_release_and_does_not_fail_it() {
    struct Mounted(PathBuf);
    impl Drop for Mounted {
        fn drop(&mut self) {
            drop(Command::new("umount").arg("--lazy").arg(&self.0).status());
        }
    }
    let mut scene = Box::pin(Scene::new()).await;
    let disk = Mounted(scene.cluster.data_dir().join("runtime/bundles"));
    let mount = |options: &str| {
        assert!(
            Command::new("mount")
                .args(["-t", "tmpfs", "-o", options, "tmpfs"])
                .arg(&disk.0)
                .status()
                .unwrap()
                .success()
        );
    };
    // The server has a mount namespace of its own, which is a copy from its start.
    scene.cluster.stop();
    mount("size=64k,mode=700");
    scene.registry.publish(&scene.vendor, "2", App::Works);
    scene.cluster.resume().await;
    scene.site = Site(scene.cluster.client().await);
    scene.ends_with("SourceError", "not enough disk space", "1").await;
    mount("remount,size=64m");
    scene.ends_with("Ready", "version 2", "2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs docker-registry, and takes minutes"]
async fn a_server_that_is_killed_at_any_step_ends_with_one_whole_release() {
    let mut scene = Box::pin(Scene::new()).await;
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("sampan.dev", "v1", "Release"));
    let good = ["Preparing", "Checking", "Waiting", "Applying", "Verifying", "Pruning"]
        .map(|step| (step, App::Works));
    let bad = ["Applying", "Verifying", "RollingBack", "Restoring"].map(|step| (step, App::Crashes));
    let mut running = "1".to_owned();
    for (index, (step, app)) in good.into_iter().chain(bad).enumerate() {
        let version = (index + 2).to_string();
        scene.site.configure(json!({"readyTimeout": if app == App::Works { "5m" } else { "8s" }})).await;
        let releases = Api::<DynamicObject>::all_with(scene.site.0.clone(), &resource);
        let mut changes = Box::pin(releases.watch(&WatchParams::default(), "0").await.unwrap());
        scene.registry.publish(&scene.vendor, &version, app);
        loop {
            let WatchEvent::Modified(release) = changes.next().await.unwrap().unwrap() else { continue };
            if release.data["status"]["next"]["step"] == step {
                break;
            }
        }
        scene.cluster.kill();
        scene.cluster.resume().await;
        scene.site = Site(scene.cluster.client().await);
        if app == App::Works {
            running.clone_from(&version);
        }
        let phase = if app == App::Works { "Ready" } else { "RolledBack" };
        scene.ends_with(phase, &format!("version {version} "), &running).await;
    }
}
