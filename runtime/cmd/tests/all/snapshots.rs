//! Snapshots: saved while the cluster runs, inspected, restored, and refused if damaged.

use k8s_openapi::api::core::v1::Secret;
use kube::api::Api;

use crate::agents::{joining, node_ready, words_and_keys};
use crate::machine::{Machine, first, joined, path, reads, write};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_saved_snapshot_restores_the_state_as_a_new_cluster() {
    let mut server = first(&[]).await;
    write(&server, "saved").await;
    let directory = tempfile::tempdir().unwrap();
    let (plain, sealed) = (path(directory.path(), "plain"), path(directory.path(), "sealed"));
    let secret = path(directory.path(), "passphrase");
    std::fs::write(&secret, "open sesame\n").unwrap();
    server.ok(&["snapshot", "save", &plain]);
    server.ok(&["snapshot", "save", &sealed, "--passphrase-file", &secret]);
    let again = server.run(&["snapshot", "save", &plain]);
    assert!(
        !again.status.success() && String::from_utf8_lossy(&again.stderr).contains("--force"),
        "{again:?}"
    );
    write(&server, "later").await;

    for arguments in [vec![&*plain], vec![&*sealed, "--passphrase-file", &*secret], vec![&*sealed]] {
        let status = crate::cluster::sampan().args(["snapshot", "status"]).args(arguments).output().unwrap();
        let text = String::from_utf8_lossy(&status.stdout).to_lowercase();
        assert!(status.status.success(), "{status:?}");
        for part in ["revision", "keys", "size", "sha256"] {
            assert!(text.contains(part), "{text}");
        }
        assert!(!text.lines().any(|line| line.ends_with(' ')), "each label has a value: {text}");
    }
    let running = server.run(&["snapshot", "restore", &plain]);
    assert!(!running.status.success(), "the server must be stopped: {running:?}");
    assert!(running.stderr.starts_with(b"sampan: this changes"), "it names the cluster first: {running:?}");
    server.stop();
    let keyless = server.run(&["snapshot", "restore", &sealed]);
    assert!(String::from_utf8_lossy(&keyless.stderr).contains("--passphrase-file"), "{keyless:?}");
    server.ok(&["snapshot", "restore", &sealed, "--passphrase-file", &secret]);
    server.start().await;
    assert!(reads(&server, "saved").await);
    assert!(!reads(&server, "later").await);
    write(&server, "after").await;
    let other = joined("s2", &server).await;
    assert!(reads(&other, "saved").await, "others join the restored cluster");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_had_joined_starts_alone_after_a_restore() {
    let mut founder = first(&[]).await;
    let mut server = joined("s2", &founder).await;
    write(&server, "saved").await;
    let directory = tempfile::tempdir().unwrap();
    let file = path(directory.path(), "snapshot");
    server.ok(&["snapshot", "save", &file]);
    write(&server, "later").await;
    server.stop();
    founder.kill();
    server.ok(&["snapshot", "restore", &file]);
    // Its arguments still have --server and --token.
    server.start().await;
    assert!(reads(&server, "saved").await && !reads(&server, "later").await);
    write(&server, "alone").await;
    server.stop();
    server.start().await;
    assert!(reads(&joined("s3", &server).await, "alone").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_snapshot_is_refused_with_the_reason_and_changes_nothing() {
    let mut server = first(&[]).await;
    write(&server, "kept").await;
    let directory = tempfile::tempdir().unwrap();
    let file = path(directory.path(), "snapshot");
    server.ok(&["snapshot", "save", &file]);
    server.stop();
    let whole = std::fs::read(&file).unwrap();
    let mut flipped = whole.clone();
    let middle = flipped.len() / 2;
    flipped[middle] ^= 0x40;
    for (content, part) in
        [(flipped, "damaged"), (whole[..whole.len() - 9].to_vec(), ""), (b"text".to_vec(), "snapshot")]
    {
        std::fs::write(&file, content).unwrap();
        for command in ["status", "restore"] {
            let arguments: Vec<&str> = vec!["snapshot", command, &file];
            let output = server.run(&arguments);
            let text = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && text.contains(part), "{text}");
            assert_eq!(text.trim_end().lines().count(), 1, "{text}");
        }
    }
    server.start().await;
    assert!(reads(&server, "kept").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_sealed_snapshot_alone_restores_a_lost_machine_with_its_nodes() {
    let mut server = first(&[]).await;
    let mut agent = joining("edge", &server);
    agent.spawn();
    let client = server.client().await;
    node_ready(&client, &agent, "True").await;
    words_and_keys(&client).await;
    let directory = tempfile::tempdir().unwrap();
    let (sealed, keyless) = (path(directory.path(), "sealed"), path(directory.path(), "keyless"));
    let secret = path(directory.path(), "passphrase");
    std::fs::write(&secret, "open sesame\n").unwrap();
    let said = server.ok(&["snapshot", "save", &sealed, "--passphrase-file", &secret]);
    assert!(said.contains("identity  inside"), "{said}");
    let said = server.ok(&["snapshot", "save", &keyless, "--passphrase-file", &secret, "--without-keys"]);
    assert!(said.contains("identity  not inside"), "{said}");
    let said = crate::cluster::sampan().args(["snapshot", "status", &sealed]).output().unwrap();
    assert!(String::from_utf8_lossy(&said.stdout).contains("identity  inside"), "{said:?}");
    assert_eq!(server.run(&["snapshot", "status", &keyless]).status.code(), Some(3), "it is not sound");
    server.kill();

    // A new machine that has only the file; it has the same name and another key.
    let mut new = Machine::server("s1", &[]);
    new.listens_where(&server);
    // A restore that fails after the keys leaves no empty cluster that the agent would trust.
    let restore = ["snapshot", "restore", &sealed, "--passphrase-file", &secret];
    let obstacle = new.data_dir().join("db/restored.redb");
    std::fs::create_dir_all(&obstacle).unwrap();
    let text = String::from_utf8(new.run(&restore).stderr).unwrap();
    assert!(text.contains("is not finished"), "{text}");
    let text = new.refused();
    assert!(text.contains("is not finished"), "{text}");
    std::fs::remove_dir(&obstacle).unwrap();
    new.start().await;
    let client = new.client().await;
    let keys = Api::<Secret>::default_namespaced(client.clone()).get("keys").await.unwrap();
    assert_eq!(keys.data.unwrap()["password"].0, b"correct-horse-battery");
    node_ready(&client, &agent, "True").await;
    write(&new, "after").await;
    let other = joined("s2", &new).await;
    assert!(reads(&other, "after").await);

    // A snapshot that is not encrypted can only be restored where the cluster's keys are.
    let bare = path(directory.path(), "bare");
    new.ok(&["snapshot", "save", &bare, "--without-keys", "--without-data"]);
    // Only now: without it there is no quorum.
    drop(other);
    let refused = Machine::server("s4", &[]).run(&["snapshot", "restore", &bare]);
    let text = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && text.contains("contains no keys"), "{text}");

    // A machine with a cluster of its own keeps that, unless the option says otherwise.
    let mut third = first(&[]).await;
    write(&third, "own").await;
    third.stop();
    let refused = third.run(&["snapshot", "restore", &bare]);
    let text = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && text.contains("where the keys of its cluster are"), "{text}");
    let refused = third.run(&["snapshot", "restore", &sealed, "--passphrase-file", &secret]);
    let text = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && text.contains("--on-other-keys"), "{text}");
    third.start().await;
    assert!(reads(&third, "own").await, "nothing was changed");
    third.stop();
    let replace =
        ["snapshot", "restore", &sealed, "--passphrase-file", &secret, "--on-other-keys", "replace"];
    let said = third.ok(&replace);
    assert!(said.contains("replaced-"), "{said}");
    third.start().await;
    let keys = Api::<Secret>::default_namespaced(third.client().await).get("keys").await.unwrap();
    assert_eq!(keys.data.unwrap()["password"].0, b"correct-horse-battery");
}
