//! Files of the data directory are emptied, truncated or removed. What can be made again stops no start; for the rest,
//! the error names the file and the cure.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{Api, ListParams};
use sampan_util::kept;

use crate::agents::{create, joining, node_ready, ready, until, words_and_keys};
use crate::cluster::{client_of, is_ready};
use crate::machine::{Machine, first, joined, reads, wait_for_voters, write};
use crate::unattended::{gateway, restarted, web};

#[derive(Clone, Copy, Debug)]
enum Damage {
    Emptied,
    Truncated,
    Removed,
}

impl Damage {
    const ALL: [Self; 3] = [Self::Emptied, Self::Truncated, Self::Removed];

    fn apply(self, path: &Path) {
        let content = std::fs::read(path).unwrap();
        match self {
            Self::Emptied => std::fs::write(path, "").unwrap(),
            Self::Truncated => std::fs::write(path, &content[..content.len() / 2]).unwrap(),
            Self::Removed => std::fs::remove_file(path).unwrap(),
        }
    }

    /// Damages all files of a machine, except those whose paths begin with one of `spared`.
    fn apply_to_all(self, machine: &Machine, spared: &[&str]) {
        let is_spared =
            |file: &PathBuf| spared.iter().any(|name| file.starts_with(machine.data_dir().join(name)));
        files(&machine.data_dir()).iter().filter(|file| !is_spared(file)).for_each(|file| self.apply(file));
    }
}

pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = directory
        .read_dir()
        .unwrap()
        .map(Result::unwrap)
        .map(|entry| (entry.file_type().unwrap(), entry.path()));
    let entries = entries.filter(|(kind, _)| kind.is_dir() || kind.is_file());
    entries.flat_map(|(kind, path)| if kind.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Damages a file and its second copy, and returns the error of the machine, which must refuse to start. Then both are put
/// back.
fn refusal(machine: &Machine, damage: Damage, name: &str) -> String {
    let path = machine.data_dir().join(name);
    let content = std::fs::read(&path).unwrap();
    let copies: Vec<_> = [kept::copy_of(&path), path].into_iter().filter(|path| path.exists()).collect();
    copies.iter().for_each(|copy| damage.apply(copy));
    let error = machine.refused();
    assert!(error.contains(name), "{damage:?}: {error}");
    for copy in copies {
        sampan_util::file::replace_private(&copy, &content).unwrap();
    }
    error
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_sole_server_needs_only_its_database() {
    const DATABASE: [&str; 3] = ["db/state.redb", "db/wal", "db/seal.keys"];
    let mut server = gateway(&[]);
    server.start().await;
    // This client keeps the certificates of the first start.
    let client = server.client().await;
    words_and_keys(&client).await;
    create(&client, &server, web()).await;
    let mut pod = ready(&client, &server, "web").await;
    // The node's name is in `cluster.json` and in the certificates.
    server.name.clear();
    for (damage, name_file) in
        Damage::ALL.into_iter().zip(["tls/cluster.json", "tls/machine-node.crt", "tls/cluster.json"])
    {
        server.stop();
        damage.apply_to_all(&server, &[&DATABASE[..], &[name_file]].concat());
        server.start().await;
        pod = restarted(&client, &server, &pod).await;
        Api::<Secret>::default_namespaced(client.clone()).get("keys").await.unwrap();
    }
    server.stop();
    for damage in Damage::ALL {
        assert!(refusal(&server, damage, "db/state.redb").contains("sampan snapshot restore"));
        assert!(refusal(&server, damage, "db/seal.keys").contains("put back a copy"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_server_that_loses_its_whole_log_does_not_pass_for_an_empty_one() {
    let mut server = first(&[]).await;
    let tables = server.data_dir().join("db/state.redb");
    write(&server, "lost").await;
    until("the first checkpoint", &server, || async {
        let content = std::fs::read(&tables).unwrap();
        content.windows(b"/registry/".len()).any(|part| part == b"/registry/").then_some(())
    })
    .await;
    // The file has the checkpoint's pages a moment before its commit.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    server.kill();
    std::fs::remove_dir_all(server.data_dir().join("db/wal")).unwrap();
    server.start().await;
    let health = server.run(&["health"]);
    assert_eq!(health.status.code(), Some(3), "{health:?}");
    assert!(String::from_utf8_lossy(&health.stdout).contains("db/wal is damaged"), "{health:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn an_agent_needs_only_its_key() {
    let mut server = first(&[]).await;
    let (mut agent, client) = (joining("edge", &server), server.client().await);
    agent.spawn();
    node_ready(&client, &agent, "True").await;
    create(&client, &agent, web()).await;
    let mut pod = ready(&client, &agent, "web").await;
    let has_cluster = &["tls/machine.key", "tls/cluster.json"][..];
    let has_certificates = &["tls/machine.key", "tls/machine-node.crt", "tls/server-ca.crt"][..];
    for (damage, spared) in Damage::ALL.into_iter().zip([has_cluster, has_certificates, has_cluster]) {
        agent.stop();
        damage.apply_to_all(&agent, spared);
        agent.spawn();
        pod = restarted(&client, &agent, &pod).await;
    }

    // Without its certificate and without a server, it runs its pods, and connects when the server is back.
    agent.stop();
    server.stop();
    Damage::Emptied.apply(&agent.data_dir().join("tls/machine-node.crt"));
    let kubeconfig = agent.data_dir().join("kubeconfig.yaml");
    std::fs::remove_file(&kubeconfig).unwrap();
    agent.spawn();
    let local = until("the local API", &agent, || async { client_of(&kubeconfig).await.ok() }).await;
    restarted(&local, &agent, &pod).await;
    server.start().await;
    restarted(&client, &agent, &pod).await;
    // The server may still hold the node for lost, and mark its pod as not ready once more.
    let pods = Api::<Pod>::default_namespaced(client);
    until("all pods are ready", &agent, || async {
        pods.list(&ListParams::default()).await.ok()?.iter().all(is_ready).then_some(())
    })
    .await;

    agent.stop();
    for damage in Damage::ALL {
        assert!(refusal(&agent, damage, "tls/machine.key").contains("sampan node remove edge"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_several_servers_gets_a_damaged_database_back_from_the_others() {
    let first = first(&[]).await;
    let mut second = joined("s2", &first).await;
    wait_for_voters(&first, 2).await;
    for (name, directory) in [("log", "db/wal"), ("tables", "db/state.redb")] {
        write(&second, name).await;
        second.kill();
        let directory = second.data_dir().join(directory);
        let damaged = if directory.is_dir() { files(&directory) } else { vec![directory] };
        damaged.iter().for_each(|file| Damage::Emptied.apply(file));
        second.start().await;
        assert!(reads(&second, name).await);
        write(&second, &format!("after-{name}")).await;
        let health = second.ok(&["health", "--wait"]);
        assert!(health.contains("rebuilt from the others"), "{health}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn one_of_several_servers_needs_the_keys_that_the_others_know() {
    let first = first(&[]).await;
    let mut second = joined("s2", &first).await;
    wait_for_voters(&first, 2).await;
    second.stop();
    assert!(
        refusal(&second, Damage::Emptied, "tls/service-account.key").contains("copy it from another server")
    );
    assert!(refusal(&second, Damage::Emptied, "tls/machine.key").contains("sampan member remove"));
    for name in ["client-ca.key", "server-ca.crt", "admin.crt", "serving.crt"] {
        second.start().await;
        second.stop();
        Damage::Emptied.apply(&second.data_dir().join("tls").join(name));
    }
    Damage::Emptied.apply(&second.data_dir().join("tls/cluster.json"));
    second.start().await;
    write(&second, "after").await;
    assert!(reads(&first, "after").await);
    for name in ["tls/client-ca.key", "tls/server-ca.crt"] {
        let read = |server: &Machine| std::fs::read(server.data_dir().join(name)).unwrap();
        assert_eq!(read(&second), read(&first), "{name}");
    }
}
