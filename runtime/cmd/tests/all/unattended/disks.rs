//! A data directory whose disk is full, read-only, or mounted late.

use std::path::PathBuf;
use std::process::Command;

use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod};
use kube::api::{Api, DeleteParams, LogParams, PostParams};
use serde_json::json;

use super::{gateway, restarted, run, web};
use crate::agents::{create, joining, node_ready, ready, until};
use crate::machine::{Machine, first, joined, reads, wait_for_voters, write};

/// A tmpfs as a machine's data directory, until it is dropped.
struct Disk(PathBuf);

impl Disk {
    fn of(machine: &Machine) -> Self {
        let disk = Self(machine.data_dir());
        std::fs::create_dir_all(&disk.0).unwrap();
        run(&format!("mount -t tmpfs -o mode=700,size=200m,nr_inodes=2000 none {}", disk.0.display()));
        disk
    }

    fn remount(&self, option: &str) {
        run(&format!("mount -o remount,{option} {}", self.0.display()));
    }

    /// Takes all its blocks and inodes.
    fn fill(&self) {
        let directory = self.0.join("filler");
        std::fs::create_dir(&directory).unwrap();
        let mut file = std::fs::File::create(directory.join("large")).unwrap();
        std::io::copy(&mut std::io::repeat(1), &mut file).unwrap_err();
        assert!((0..2000).any(|name| std::fs::File::create(directory.join(name.to_string())).is_err()));
    }

    /// Empties the node's directories in memory, as a reboot does.
    fn forget_memory(&self) {
        sampan_kubelet::paths::Paths::new(&self.0.join("kubelet")).remove_memory().unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.forget_memory();
        drop(Command::new("umount").arg("--lazy").arg(&self.0).output());
        let records =
            std::fs::read_dir("/etc/sampan/mounts").into_iter().flatten().flatten().map(|it| it.path());
        let is_own = |record: &PathBuf| {
            std::fs::read_to_string(record).is_ok_and(|point| self.0 == std::path::Path::new(point.trim()))
        };
        records.filter(is_own).for_each(|record| drop(std::fs::remove_file(record)));
    }
}

/// Runs a command in a machine's mount namespace, which does not see the test's later mounts.
fn run_beside(machine: &Machine, command: &str) {
    run(&format!("nsenter --mount --target {} {command}", machine.pid()));
}

/// The message of a node's condition, while that holds.
async fn condition(client: &kube::Client, machine: &Machine, type_: &str) -> Option<String> {
    let node = Api::<Node>::all(client.clone()).get(&machine.name).await.ok()?;
    node.status?.conditions?.into_iter().find(|it| it.type_ == type_ && it.status == "True")?.message
}

/// Text that the database cannot compress.
fn noise() -> String {
    let mut bytes = vec![0; 250_000];
    getrandom::fill(&mut bytes).unwrap();
    sampan_util::hex::encode(&bytes)
}

fn health(machine: &Machine) -> String {
    String::from_utf8(machine.run(&["health"]).stdout).unwrap()
}

/// Runs the pod `web` on a machine, then starts the machine again on a read-only disk.
async fn restart_read_only(client: &kube::Client, machine: &mut Machine, disk: &Disk) -> Pod {
    let mut pod = web();
    pod["spec"]["nodeName"] = machine.name.clone().into();
    create(client, machine, pod).await;
    let before = ready(client, machine, "web").await;
    machine.kill();
    disk.forget_memory();
    disk.remount("ro");
    machine.spawn_again();
    let after = restarted(client, machine, &before).await;
    until("the condition", machine, || condition(client, machine, "ReadonlyFilesystem")).await;
    assert!(health(machine).contains("is read-only"), "{}", health(machine));
    Api::<Pod>::default_namespaced(client.clone()).logs("web", &LogParams::default()).await.unwrap();
    // The condition says it once; the journal does not repeat it for each record.
    assert!(!machine.errors().contains("failed to erase a refused write"), "{}", machine.errors());
    after
}

async fn recover(client: &kube::Client, machine: &Machine, disk: &Disk) {
    disk.remount("rw");
    run_beside(machine, &format!("mount -o remount,bind,rw {}", disk.0.display()));
    until("it is healthy", machine, || async { health(machine).starts_with("healthy").then_some(()) }).await;
    let nodes = Api::<Node>::all(client.clone());
    until("the condition is gone", machine, || async {
        let conditions = nodes.get(&machine.name).await.ok()?.status?.conditions?;
        conditions.iter().all(|it| it.type_ != "ReadonlyFilesystem").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a file system"]
async fn a_sole_server_runs_its_pods_and_serves_reads_on_a_read_only_disk() {
    let mut server = gateway(&[]);
    let disk = Disk::of(&server);
    server.start().await;
    let client = server.client().await;
    write(&server, "before").await;
    restart_read_only(&client, &mut server, &disk).await;
    assert!(reads(&server, "before").await);
    let map = serde_json::from_value(json!({"metadata": {"name": "refused"}})).unwrap();
    let refusal =
        Api::<ConfigMap>::default_namespaced(client.clone()).create(&PostParams::default(), &map).await;
    assert!(
        matches!(&refusal, Err(kube::Error::Api(it)) if it.code == 507 && it.message.contains("read-only"))
    );
    recover(&client, &server, &disk).await;
    write(&server, "after").await;
    assert!(!reads(&server, "refused").await);
    server.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a file system"]
async fn an_agent_runs_its_pods_on_a_read_only_disk() {
    let server = first(&[]).await;
    let mut agent = joining("edge", &server);
    let disk = Disk::of(&agent);
    agent.spawn();
    let client = server.client().await;
    node_ready(&client, &agent, "True").await;
    restart_read_only(&client, &mut agent, &disk).await;
    agent.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a file system"]
async fn one_of_three_servers_goes_on_as_an_agent_while_its_disk_is_read_only() {
    let mut server = gateway(&["--cluster-init"]);
    let disk = Disk::of(&server);
    server.start().await;
    let (second, mut third) = (joined("s2", &server).await, joined("s3", &server).await);
    wait_for_voters(&server, 3).await;
    let client = second.client().await;
    restart_read_only(&client, &mut server, &disk).await;
    write(&second, "meanwhile").await;
    recover(&client, &server, &disk).await;
    // It is a server again, whose vote counts.
    write(&server, "recovered").await;
    third.stop();
    write(&server, "after").await;
    assert!(reads(&server, "meanwhile").await);
    server.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a file system"]
async fn a_server_starts_without_blocks_and_inodes_names_the_cause_and_accepts_deletes() {
    let mut server = gateway(&[]);
    let disk = Disk::of(&server);
    server.start().await;
    let client = server.client().await;
    create(&client, &server, web()).await;
    let before = ready(&client, &server, "web").await;
    server.kill();
    disk.forget_memory();
    disk.fill();
    server.spawn_again();
    restarted(&client, &server, &before).await;
    let names_it = |message: &String| message.contains("largest users are other programs");
    until("the condition", &server, || async {
        condition(&client, &server, "DiskPressure").await.filter(names_it)
    })
    .await;
    assert!(names_it(&health(&server)), "{}", health(&server));
    let maps = Api::<ConfigMap>::default_namespaced(client.clone());
    for count in 0.. {
        let data = json!({"metadata": {"name": format!("m{count}")}, "data": {"k": noise()}});
        match maps.create(&PostParams::default(), &serde_json::from_value(data).unwrap()).await {
            Ok(_) => assert!(count < 100),
            Err(kube::Error::Api(status)) if status.code == 507 => break,
            Err(error) => panic!("{error}"),
        }
    }
    let pods = Api::<Pod>::default_namespaced(client);
    pods.delete("web", &DeleteParams::default()).await.unwrap();
    until("the pod is gone", &server, || async { pods.get_opt("web").await.ok()?.is_none().then_some(()) })
        .await;
    std::fs::remove_dir_all(disk.0.join("filler")).unwrap();
    write(&server, "after").await;
    server.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a file system"]
async fn a_server_waits_for_the_mount_that_it_has_had() {
    let mut server = gateway(&[]);
    let disk = Disk::of(&server);
    server.start().await;
    write(&server, "precious").await;
    server.stop();
    let aside = tempfile::tempdir().unwrap();
    run(&format!("mount --bind {} {}", disk.0.display(), aside.path().display()));
    run(&format!("umount {}", disk.0.display()));
    server.spawn_again();
    until("it waits", &server, || async { server.errors().contains("to be mounted").then_some(()) }).await;
    until("health says so", &server, || async { health(&server).contains("to be mounted").then_some(()) })
        .await;
    assert_eq!(disk.0.read_dir().unwrap().count(), 0);
    let mount = format!("mount --bind {} {}", aside.path().display(), disk.0.display());
    run(&mount);
    run_beside(&server, &mount);
    run(&format!("umount {}", aside.path().display()));
    until("it is healthy", &server, || async { health(&server).starts_with("healthy").then_some(()) }).await;
    assert!(reads(&server, "precious").await);
    server.stop();
}
