//! Where and when containers' logs are written, and what else a short pod leaves on the disk.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, LogParams};
use serde_json::json;

use crate::agents::{create, ready, until};
use crate::machine::Machine;
use crate::unattended::{gateway, script};

/// How long a pod may run without getting a log file.
const HELD_TIME: Duration = Duration::from_secs(10);

/// Runs a script that keeps running after it has printed `done`; returns its log at that time.
async fn log_of(server: &Machine, command: &str) -> String {
    let client = server.client().await;
    create(&client, server, script("talker", &format!("{command}; echo done; sleep 9999"))).await;
    let pods = Api::<Pod>::default_namespaced(client);
    let read = || async {
        pods.logs("talker", &LogParams::default()).await.ok().filter(|log| log.ends_with("done\n"))
    };
    let log = until("the log", server, read).await;
    pods.delete("talker", &DeleteParams::default()).await.unwrap();
    log
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_gets_the_lines_that_are_still_buffered() {
    let mut server = gateway(&["--container-log-flush-interval", "1000000h"]);
    server.start().await;
    let log = log_of(&server, "for n in $(seq 40); do echo $n; sleep 0.02; done").await;
    assert_eq!(log.lines().count(), 41);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_in_memory_are_bounded_and_never_reach_the_data_directory() {
    let mut server = gateway(&["--container-log-storage", "memory"]);
    server.start().await;
    let log = log_of(&server, "seq 100000").await;
    assert!(log.ends_with("99999\n100000\ndone\n") && log.len() < 256 << 10, "{} bytes", log.len());
    assert!(!server.data_dir().join("kubelet/logs").exists(), "{}", server.errors());
}

/// Runs a script as a pod that is not restarted; returns its termination message.
async fn finish(server: &Machine, name: &str, command: &str) -> String {
    let client = server.client().await;
    create(&client, server, script(name, command)).await;
    until(name, server, || message_of(server, name)).await
}

/// The same for a pod that must be short: on a busy machine it is repeated under another name. Returns its name.
async fn finish_quickly(server: &Machine, prefix: &str, command: &str) -> String {
    for number in 0..10 {
        let (name, begun) = (format!("{prefix}-{number}"), Instant::now());
        finish(server, &name, command).await;
        if begun.elapsed() < HELD_TIME {
            return name;
        }
    }
    panic!("no pod ends within {HELD_TIME:?}");
}

async fn message_of(server: &Machine, name: &str) -> Option<String> {
    let pod = Api::<Pod>::default_namespaced(server.client().await).get(name).await.ok()?;
    let status = pod.status?.container_statuses?.pop()?;
    Some(status.state?.terminated?.message.unwrap_or_default())
}

async fn read_log(server: &Machine, name: &str) -> String {
    let pods = Api::<Pod>::default_namespaced(server.client().await);
    until(name, server, || async { pods.logs(name, &LogParams::default()).await.ok() }).await
}

/// A pod's log file, found without listing the directory of all pods.
async fn log_file(server: &Machine, name: &str) -> PathBuf {
    let pod = Api::<Pod>::default_namespaced(server.client().await).get(name).await.unwrap();
    let (uid, container) = (pod.metadata.uid.unwrap(), &pod.spec.unwrap().containers[0].name);
    server.data_dir().join(format!("kubelet/logs/default_{name}_{uid}/{container}/0.log"))
}

/// All paths below a directory, with their inodes and the times of their last changes.
fn inodes(directory: &Path) -> BTreeSet<(PathBuf, u64, i64, i64)> {
    let about = directory.symlink_metadata().unwrap();
    let mut found = BTreeSet::from([(directory.to_owned(), about.ino(), about.ctime(), about.ctime_nsec())]);
    for entry in std::fs::read_dir(directory).into_iter().flatten() {
        found.extend(inodes(&entry.unwrap().path()));
    }
    found
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_pod_creates_no_file_and_its_log_outlasts_a_kill() {
    let mut server = gateway(&[]);
    server.start().await;
    finish(&server, "first", "cat /etc/hostname").await;
    let files = || ["runtime/files", "kubelet/pods"].map(|name| inodes(&server.data_dir().join(name)));
    let before = files();
    let second = finish_quickly(
        &server,
        "second",
        "test -d /var/log && grep -q nobody /etc/passwd && cat /etc/hostname",
    )
    .await;
    assert_eq!(files(), before);
    assert!(!log_file(&server, &second).await.ancestors().nth(2).unwrap().exists());

    // What a pod writes is its own, and a file in memory cannot take all of that.
    let writes = "echo secret >/tmp/file; echo more >>/etc/hostname; seq 100000 >>/etc/hosts || echo refused >/dev/termination-log";
    assert_eq!(finish(&server, "writer", writes).await, "refused\n");
    finish(&server, "next", "ls /tmp; cat /etc/hostname").await;
    finish(&server, "failing", "echo broken; exit 1").await;
    assert!(std::fs::read_to_string(log_file(&server, "failing").await).unwrap().contains("broken"));
    finish(&server, "long", "seq 1000").await;
    assert!(std::fs::read_to_string(log_file(&server, "long").await).unwrap().ends_with(" 1000\n"));

    server.kill();
    server.start().await;
    assert_eq!(read_log(&server, &second).await, format!("{second}\n"));
    assert_eq!(read_log(&server, "next").await, "next\n");
    let pods = inodes(&server.data_dir().join("kubelet/pods"));
    let messages: Vec<_> = pods.iter().filter_map(|(path, ..)| std::fs::read_to_string(path).ok()).collect();
    assert_eq!(messages, ["refused\n"]);
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collector_finds_the_files_of_short_pods() {
    let mut server = gateway(&[]);
    server.start().await;
    // A collector that waits for inotify lists the directory only after a new file.
    finish(&server, "first", "echo zero").await;
    assert!(log_file(&server, "first").await.exists());
    let earlier = finish_quickly(&server, "earlier", "echo one").await;
    let earlier = log_file(&server, &earlier).await;
    server.stop();
    server.start().await;
    assert!(!earlier.exists());

    let is_there = || async {
        std::fs::read_dir(server.data_dir().join("kubelet/logs")).unwrap().for_each(drop);
        std::fs::read_to_string(&earlier).ok().filter(|log| log.ends_with(" stdout F one\n"))
    };
    until("the file", &server, is_there).await;
    // The node remembers the collector.
    server.stop();
    server.start().await;
    finish(&server, "next", "true").await;
    finish(&server, "later", "echo two").await;
    assert!(std::fs::read_to_string(log_file(&server, "later").await).unwrap().ends_with(" stdout F two\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_that_mounts_the_logs_finds_files_without_listing_them() {
    let mut server = gateway(&[]);
    server.start().await;
    let client = server.client().await;
    let mut collector = script("collector", "sleep 9999");
    collector["spec"]["volumes"] =
        json!([{"name": "logs", "hostPath": {"path": server.data_dir().join("kubelet")}}]);
    collector["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "logs", "mountPath": "/logs"}]);
    create(&client, &server, collector).await;
    ready(&client, &server, "collector").await;
    finish(&server, "first", "true").await;
    finish(&server, "short", "echo one").await;
    assert!(std::fs::read_to_string(log_file(&server, "short").await).unwrap().ends_with(" stdout F one\n"));
}
