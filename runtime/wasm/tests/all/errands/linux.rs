//! Runs the cases in a Linux pod under containerd, to check the recorded outcomes or to record them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use sampan_cri::ImageService as _;
use sampan_linux::testing::Containerd;
use sampan_linux::{Client, Config, LinuxImages, LinuxRuntime, NoClients, Rotation};

use super::cases::{Platform, Table};
use super::runner::{Runner, assert_no_mismatches, mismatches};

const IMAGE: &str = "sampan.local/testguest:1";
const ADDRESS: &str = "192.0.2.7";

/// A CNI plugin that gives the pod its address, and no way out of its network namespace.
const PLUGIN: &str = r#"#!/bin/sh -e
cat >/dev/null
[ "$CNI_COMMAND" = ADD ] || exit 0
nsenter --net="$CNI_NETNS" sh -ec 'ip link set lo up; ip address replace ADDRESS/32 dev lo'
echo '{"cniVersion": "0.3.1", "interfaces": [{"name": "'"$CNI_IFNAME"'", "sandbox": "'"$CNI_NETNS"'"}],
  "ips": [{"version": "4", "interface": 0, "address": "ADDRESS/32"}]}'
"#;

fn install_network(containerd: &mut Containerd) {
    let cni = containerd.socket().with_file_name("cni");
    fs::create_dir_all(cni.join("bin")).unwrap();
    fs::create_dir_all(cni.join("conf")).unwrap();
    // containerd always calls a plugin named `loopback` too.
    for name in ["errands", "loopback"] {
        let path = cni.join("bin").join(name);
        fs::write(&path, PLUGIN.replace("ADDRESS", ADDRESS)).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
    }
    let network = r#"{"cniVersion": "0.3.1", "name": "errands", "plugins": [{"type": "errands"}]}"#;
    fs::write(cni.join("conf/errands.conflist"), network).unwrap();
    // After a restart it has read the configuration for certain.
    containerd.restart();
}

/// Compiles the test guest for this machine; returns the program's path.
fn build_guest(directory: &Path) -> String {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/testguest/src/main.rs");
    let program = directory.join("testguest").to_str().unwrap().to_owned();
    let status =
        Command::new("rustc").args(["--edition=2024", "-Cstrip=symbols", "-o", &program, source]).status();
    assert!(status.unwrap().success(), "failed to compile the test guest");
    program
}

#[ignore = "needs root and containerd"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn linux_pods_have_the_recorded_outcomes() {
    let table = Table::read();
    let directory = tempfile::tempdir().unwrap();
    let program = build_guest(directory.path());
    let mut containerd = Containerd::start();
    install_network(&mut containerd);
    containerd.import_program(IMAGE, &program);
    let images = LinuxImages::new(Client::new(&containerd.socket()));
    let image = images.status(IMAGE).await.unwrap().expect("the imported image");
    let config = Config {
        directory: directory.path().join("linux"),
        keeps_running: true,
        journal: Arc::new(sampan_store::journal::Journal::new(directory.path().join("journal"))),
        host_addresses: tokio::sync::watch::channel(vec![]).1,
        host_port_policy: Arc::new(NoClients),
        rotation: Rotation { max_bytes: 10 << 20, max_files: 5 },
    };
    let runtime = LinuxRuntime::new(Client::new(&containerd.socket()), config).unwrap();

    let runner = Runner::start(&runtime, ADDRESS, image.id, vec![program]).await;
    let mut outcomes = Vec::new();
    for case in &table.cases {
        outcomes.push(runner.run(case).await);
    }
    runner.stop().await;

    if std::env::var_os("SAMPAN_RECORD_ERRANDS").is_some() {
        table.record(&outcomes);
    } else {
        let cases = table.cases.iter().zip(&outcomes);
        let reports: Vec<_> =
            cases.filter_map(|(case, found)| mismatches(case, Platform::Linux, found)).collect();
        assert_no_mismatches(&reports);
    }
}
