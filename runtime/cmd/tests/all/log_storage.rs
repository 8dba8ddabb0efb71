//! Where and when containers' logs are written.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, LogParams};

use crate::agents::{create, until};
use crate::machine::Machine;
use crate::unattended::{gateway, script};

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
