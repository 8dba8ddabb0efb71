//! The library leaves its program's process as it has found it. Each test runs in a process of its own.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sampan::{Builder, Cluster, DeleteAllData, ErrorKind};
use serde_json::json;

use crate::cluster::{range, services};
use crate::embedded_firmware::{GUEST, Probe, RESOURCE, pod, until_status};
use crate::node_directory::NodeDirectory;
use crate::privileges::Privileges;

const ALONE: &str = "SAMPAN_TEST_IS_ALONE";

/// Runs the test with this name again in a new process, and its body there.
fn alone(name: &str, body: impl AsyncFnOnce(Builder, &NodeDirectory)) {
    if std::env::var_os(ALONE).is_none() {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.env(ALONE, "1").args([
            "--exact",
            "--include-ignored",
            "--nocapture",
            &format!("embedded_process::{name}"),
        ]);
        let output = child.output().unwrap();
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(printed.contains("ok. 1 passed"), "{printed}");
        return;
    }
    Privileges::usual().limit_this_thread().unwrap();
    let (directory, range) = (NodeDirectory::new(), range());
    directory.assign_loopback_ranges();
    let builder = Cluster::builder(directory.data_dir())
        .server()
        .option("bind-address", "127.0.0.1")
        .option("https-listen-port", "0")
        .option("cluster-cidr", &range)
        .option("service-cidr", services(&range));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(body(builder, &directory));
}

/// The descriptors, the threads, and the TiB of address space.
fn usage() -> [usize; 3] {
    let count = |directory| std::fs::read_dir(directory).unwrap().count();
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
    let pages: usize = pages.split(' ').next().unwrap().parse().unwrap();
    [count("/proc/self/fd"), count("/proc/self/task"), (pages * rustix::param::page_size()) >> 40]
}

async fn import_guest(cluster: &Cluster) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, wat::parse_str(GUEST).unwrap()).unwrap();
    cluster.handle().import_image("guest", file.path()).await.unwrap();
}

async fn run_guest(cluster: &Cluster, name: &str) {
    let container = json!({"name": "c", "image": "guest", "imagePullPolicy": "Never", "resources": {"limits": {RESOURCE: 1}}});
    cluster.handle().apply(&pod(name, &container)).await.unwrap();
    let pods: Api<Pod> = Api::default_namespaced(cluster.client().await.unwrap());
    until_status(&pods, name, "Succeeded").await;
}

async fn start_and_stop(builder: Builder, rounds: usize) {
    let limit = Rlimit { current: Some(1000), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).unwrap();
    let web = json!({"name": "c", "image": "sampan/hello-http"});
    let mut first = None;
    for round in 0..rounds {
        let probe = Probe::default();
        let cluster = builder.clone().interface(RESOURCE, 1, probe.clone()).start().await.unwrap();
        if round == 0 {
            import_guest(&cluster).await;
        }
        cluster.handle().apply(&pod(&format!("web-{round}"), &web)).await.unwrap();
        run_guest(&cluster, &format!("guest-{round}")).await;
        // An early `?` of the program drops it.
        if round % 2 == 0 {
            cluster.stop().await.unwrap()
        } else {
            drop(cluster)
        }

        // The client's connections and idle threads take a moment to end.
        let is_back = |first: &[usize; 3]| usage().iter().zip(first).all(|(now, then)| now <= then);
        for _ in 0..300 {
            tokio::time::sleep(Duration::from_millis(50)).await;
            if Arc::strong_count(&probe.0) == 1 && first.as_ref().map_or(usage()[2] == 0, is_back) {
                break;
            }
        }
        assert_eq!(Arc::strong_count(&probe.0), 1, "the interface is not dropped");
        // The first round sets up what a process has once, such as the signal handlers.
        let first = first.get_or_insert_with(usage);
        assert!(is_back(first) && first[2] == 0, "round {round}: {:?} after {first:?}", usage());
    }
    assert_eq!(getrlimit(Resource::Nofile), limit);
    assert!(rustls::crypto::CryptoProvider::get_default().is_none());
}

#[test]
fn a_stop_gives_everything_back() {
    alone("a_stop_gives_everything_back", async |builder, _| start_and_stop(builder, 3).await);
}

#[test]
#[ignore = "deep"]
fn twenty_rounds_end_where_they_began() {
    alone("twenty_rounds_end_where_they_began", async |builder, _| start_and_stop(builder, 21).await);
}

#[test]
#[ignore = "deep"]
fn a_restore_after_a_reset_and_a_start_brings_the_images_back() {
    alone("a_restore_after_a_reset_and_a_start_brings_the_images_back", async |builder, directory| {
        let (builder, file) =
            (builder.interface(RESOURCE, 1, Probe::default()), directory.path().join("snapshot"));
        let cluster = builder.clone().start().await.unwrap();
        import_guest(&cluster).await;
        cluster.handle().save_snapshot(&file, Some("the right one")).await.unwrap();
        cluster.factory_reset(DeleteAllData).await.unwrap();
        builder.clone().start().await.unwrap().stop().await.unwrap();

        let refused = builder.restore_snapshot(&file, Some("another one")).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::WrongPassphrase, "{refused:?}");
        builder.restore_snapshot(&file, Some("the right one")).await.unwrap();
        run_guest(&builder.start().await.unwrap(), "restored").await;
        assert!(rustls::crypto::CryptoProvider::get_default().is_none());
    });
}
