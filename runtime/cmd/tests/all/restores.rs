//! A restore goes back to a state that runs: with the images of its release, and with the data of its claims.

use std::path::PathBuf;
use std::time::SystemTime;

use serde_json::{Value, json};

use crate::agents::{create, joining, node_ready, until};
use crate::machine::{Machine, first};
use crate::releases::{App, Site, Vendor};
use crate::unattended::{gateway, script};

const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";

async fn claim(site: &Site, name: &str) {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    site.send("POST", CLAIMS, &json!({"metadata": {"name": name}, "spec": spec})).await.unwrap();
}

/// Runs a shell script with claims below `/mnt`, preferably on a node, until it has succeeded; returns the node that ran it.
pub(crate) async fn run_with_claims(
    server: &Machine,
    name: &str,
    claims: &[&str],
    node: &str,
    text: &str,
) -> Value {
    let (site, mut pod) = (Site(server.client().await), script(name, text));
    for name in claims {
        if site.get(&format!("{CLAIMS}/{name}")).await.is_null() {
            claim(&site, name).await;
        }
    }
    let volumes =
        claims.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    pod["spec"]["volumes"] = volumes.collect();
    pod["spec"]["containers"][0]["volumeMounts"] =
        claims.iter().map(|name| json!({"name": name, "mountPath": format!("/mnt/{name}")})).collect();
    let near =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
    pod["spec"]["affinity"] = json!({"nodeAffinity": {
        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": near}]}});
    create(&site.0, server, pod).await;
    let has_ended =
        |pod: &Value| ["Succeeded", "Failed"].iter().any(|phase| pod["status"]["phase"] == *phase);
    let mut pod = site.until(&format!("/api/v1/namespaces/default/pods/{name}"), &has_ended).await;
    assert_eq!(pod["status"]["phase"], "Succeeded", "{pod:#}");
    pod["spec"]["nodeName"].take()
}

fn save(server: &Machine) -> String {
    let directory = server.data_dir().join("snapshots");
    std::fs::create_dir_all(&directory).unwrap();
    let file = directory.join("by-hand").display().to_string();
    server.ok(&["snapshot", "save", &file, "--without-data"]);
    file
}

async fn restore(server: &mut Machine, file: &str) {
    server.stop();
    server.ok(&["snapshot", "restore", file]);
    server.start().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_that_a_restore_has_left_without_a_claim_is_listed_and_found_again_on_its_node() {
    let mut server = first(&[]).await;
    let mut agents = [joining("a1", &server), joining("a2", &server)];
    for agent in &mut agents {
        agent.spawn();
        node_ready(&server.client().await, agent, "True").await;
    }
    let snapshot = save(&server);
    assert_eq!(run_with_claims(&server, "write", &["data"], "a2", "echo kept >/mnt/data/file").await, "a2");
    restore(&mut server, &snapshot).await;

    let site = Site(server.client().await);
    let events = "/api/v1/events?fieldSelector=reason%3DUnclaimedVolume";
    site.until(events, &|events| events["items"][0]["involvedObject"]["name"] == "a2").await;
    let lists = async |wanted: &[&str]| {
        until("the list", &server, || async {
            let output = server.run(&["volume", "ls"]);
            let text = String::from_utf8(output.stdout).unwrap();
            let rows =
                text.lines().skip(1).map(|row| row.split_whitespace().take(3).collect::<Vec<_>>().join(" "));
            let mut rows: Vec<String> = rows.collect();
            rows.sort();
            (output.status.success() && rows == wanted).then_some(())
        })
        .await;
    };
    lists(&["a2 default/data Unclaimed"]).await;
    let read = "grep kept /mnt/data/file";
    assert_eq!(run_with_claims(&server, "read", &["data", "new"], "a1", read).await, "a2");
    lists(&["a2 default/data Bound", "a2 default/new Bound"]).await;

    // A claim that is deleted on purpose takes its data with it.
    for path in ["/api/v1/namespaces/default/pods/read", &format!("{CLAIMS}/data")] {
        site.send("DELETE", path, &Value::Null).await.unwrap();
    }
    site.until(&format!("{CLAIMS}/data"), &Value::is_null).await;
    assert_eq!(run_with_claims(&server, "anew", &["data"], "a1", "test ! -e /mnt/data/file").await, "a1");
    lists(&["a1 default/data Bound", "a2 default/new Bound"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_is_cut_off_between_two_claims_is_finished_by_the_next_start() {
    let mut server = crate::unattended::gateway(&[]);
    server.start().await;
    let write = |day: &str| format!("echo {day} >/mnt/orders/day; echo {day} >/mnt/stock/day");
    run_with_claims(&server, "monday", &["orders", "stock"], "s1", &write("monday")).await;
    let files = tempfile::tempdir().unwrap();
    let snapshot = crate::machine::path(files.path(), "snapshot");
    server.ok(&["snapshot", "save", &snapshot]);
    run_with_claims(&server, "friday", &["orders", "stock"], "s1", &write("friday")).await;
    server.stop();

    let mut restore = crate::cluster::sampan();
    restore.env("LD_PRELOAD", crate::preload::library(files.path(), "cut_off")).env("CUT_OFF_AT", "_stock");
    restore
        .args(["snapshot", "restore", &snapshot, "--on-existing-data=replace", "--data-dir"])
        .arg(server.data_dir());
    assert_eq!(restore.output().unwrap().status.code(), None, "it is killed");
    server.start().await;
    assert!(server.errors().contains("finished a restore"), "{}", server.errors());
    let is_monday = "grep monday /mnt/orders/day && grep monday /mnt/stock/day";
    // The restored database has no pod of this name.
    run_with_claims(&server, "friday", &["orders", "stock"], "s1", is_monday).await;
}

/// The directories of the bundles in a server's store.
fn bundles(server: &Machine) -> Vec<PathBuf> {
    let stored = sampan_releases::store(&server.data_dir()).list().unwrap();
    stored.iter().map(|bundle| bundle.path("")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn the_snapshot_follows_releases_and_claims_and_an_older_one_still_has_its_images() {
    let (vendor, mut server) = (Vendor::new(), gateway(&["--snapshot-auto-restore"]));
    server.start().await;
    let (site, data) = (Site(server.client().await), server.data_dir());
    site.configure(json!({"minReady": "0s", "probation": "0s"})).await;
    let mut oldest = String::new();
    for version in ["1", "2", "3"] {
        let file = vendor.make(version, App::Works);
        vendor.ok(&["apply", &file, "--key=key.pem.pub", "--wait", "--data-dir", data.to_str().unwrap()]);
        // New bundles are never removed.
        for bundle in bundles(&server) {
            drop(std::fs::File::open(bundle).and_then(|it| it.set_modified(SystemTime::UNIX_EPOCH)));
        }
        if version == "1" {
            oldest = save(&server);
        }
    }
    run_with_claims(&server, "write", &["data"], "gateway", "echo kept >/mnt/data/file").await;
    until("the snapshot of the claim, and the removal of bundle 2", &server, || async {
        let snapshot = std::fs::read(data.join("db/last-good.snapshot")).ok()?;
        let has_claim = String::from_utf8_lossy(&snapshot).contains("persistentvolumes/pvc-");
        (has_claim && bundles(&server).len() == 2).then_some(())
    })
    .await;

    server.kill();
    std::fs::write(data.join("db/state.redb"), "damaged").unwrap();
    server.start().await;
    Site(server.client().await).runs("3").await;
    run_with_claims(&server, "read", &["data"], "gateway", "grep kept /mnt/data/file").await;

    restore(&mut server, &oldest).await;
    // The restored statuses call the pod ready, but the node's own health does not.
    server.ok(&["health", "--wait=2m"]);
    Site(server.client().await).runs("1").await;
}
