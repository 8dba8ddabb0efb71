//! `--snapshot-auto-restore`: a sole server goes back to a snapshot by itself when its database is damaged.

use k8s_openapi::api::core::v1::Event;
use kube::api::{Api, ListParams};

use crate::agents::until;
use crate::machine::{first, joined, reads, wait_for_voters, write};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_server_goes_back_to_its_newest_intact_snapshot_and_reports_it() {
    let mut server = first(&["--snapshot-auto-restore"]).await;
    let (data, db) = (server.data_dir(), server.data_dir().join("db"));
    write(&server, "kept").await;
    // The first stop writes the daily snapshot.
    server.stop();
    server.start().await;
    write(&server, "lost").await;
    server.stop();
    std::fs::create_dir_all(data.join("snapshots")).unwrap();
    std::fs::write(data.join("snapshots/sampan-s1-20300101T000000Z-999999999999.snapshot"), "damaged")
        .unwrap();

    // A newer format is no damage.
    let format = std::fs::read(db.join("format")).unwrap();
    std::fs::write(db.join("format"), "sampan-store 99\n").unwrap();
    assert!(server.refused().contains("format 99"));
    std::fs::write(db.join("format"), format).unwrap();

    std::fs::write(db.join("state.redb"), "damaged").unwrap();
    server.start().await;
    assert!(reads(&server, "kept").await && !reads(&server, "lost").await);
    assert!(server.ok(&["health", "--wait"]).contains("went back to 20"));
    assert!(server.errors().contains("skipping a snapshot") && server.errors().contains("went back to 20"));
    let mut kept =
        db.read_dir().unwrap().map(|entry| std::fs::read(entry.unwrap().path().join("state.redb")));
    assert!(kept.any(|content| content.is_ok_and(|content| content == b"damaged")));
    let events = Api::<Event>::all(server.client().await);
    until("the event", &server, || async {
        let events = events.list(&ListParams::default()).await.ok()?;
        events.iter().any(|event| event.reason.as_deref() == Some("DatabaseRestored")).then_some(())
    })
    .await;

    // The files as a kill between moving the log and moving the tables leaves them.
    server.kill();
    let record = std::fs::read_to_string(db.join("restored.json")).unwrap();
    std::fs::write(db.join("restored.json"), record.trim_end().replace("Announced", "Begun")).unwrap();
    std::fs::remove_dir_all(db.join("wal")).unwrap();
    server.start().await;
    assert!(reads(&server, "kept").await);
    assert_eq!(server.errors().matches("went back to 20").count(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_several_servers_never_restores_by_itself() {
    let mut server = first(&["--snapshot-auto-restore"]).await;
    let second = joined("s2", &server).await;
    wait_for_voters(&server, 2).await;
    write(&second, "after-the-snapshot").await;
    server.stop();
    std::fs::write(server.data_dir().join("db/state.redb"), "damaged").unwrap();
    server.start().await;
    assert!(reads(&server, "after-the-snapshot").await);
    assert!(!server.errors().contains("went back to"));

    // Without its list of members it cannot be rebuilt either.
    server.stop();
    std::fs::write(server.data_dir().join("db/state.redb"), "damaged").unwrap();
    std::fs::remove_file(server.data_dir().join("db/members.json")).unwrap();
    assert!(server.refused().contains("may be one of several"));
}
