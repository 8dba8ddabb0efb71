//! Snapshots with the data of claims: on a new machine, and one claim in a running cluster.

use std::path::PathBuf;

use serde_json::{Value, json};

use crate::agents::{joining, node_ready};
use crate::cluster::{range, services};
use crate::machine::{Machine, first, path};
use crate::releases::{App, Site, Vendor};
use crate::releases_charts::{CORE, claim, directory, object, template};

/// Writes the same number to two files, one after the other, for ever. Many files between them make a walk slow.
const COUNTER: &str = "cd /data; for i in $(seq 200); do echo $i >filler-$i; done; n=0; \
    while true; do n=$((n+1)); echo $n >>a; echo $n >>z; done";

/// Creates the claim `name`, and a Deployment that runs a script on it.
async fn deploy(site: &Site, name: &str, node: Option<&str>, script: &str) -> PathBuf {
    site.send("POST", "/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    site.send("POST", &format!("{CORE}/persistentvolumeclaims"), &claim(name)).await.unwrap();
    let mut template =
        template(name, name, json!({"image": "sampan/toolbox", "command": ["sh", "-c", script]}));
    template["spec"]["nodeSelector"] = json!(node.map(|node| json!({"kubernetes.io/hostname": node})));
    let spec = json!({"selector": {"matchLabels": {"app": name}}, "template": template});
    let deployment = object("apps/v1", "Deployment", name, json!({"spec": spec}));
    site.send("POST", "/apis/apps/v1/namespaces/shop/deployments", &deployment).await.unwrap();
    running_pod(site, name, &Value::Null).await;
    directory(site, name).await
}

/// Waits until an application's only pod runs, and is not the one with this UID.
async fn running_pod(site: &Site, app: &str, other: &Value) -> Value {
    let runs = |pods: &Value| {
        let pod = &pods["items"][0];
        pods["items"][1].is_null()
            && pod["metadata"]["uid"] != *other
            && pod["status"]["containerStatuses"][0]["ready"] == true
    };
    site.until(&format!("{CORE}/pods?labelSelector=app%3D{app}"), &runs).await["items"][0].take()
}

/// The exit code of a command, and all that it has printed.
fn run(machine: &Machine, arguments: &[&str]) -> (i32, String) {
    let output = machine.run(arguments);
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn assert_says((code, text): (i32, String), expected: i32, part: &str) {
    assert!(code == expected && text.contains(part), "exit code {code}: {text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_schedule_and_a_destination_bring_a_dead_device_back_under_another_name_with_its_data_and_its_release()
 {
    let pods = range();
    let device = |name: &str| {
        let mut machine = Machine::server(name, &[]);
        machine.set_arguments(&["server", "--bind-address", "127.0.0.1", "--node-ip", "127.0.0.1"]);
        machine.add_arguments(&["--cluster-cidr", &pods, "--service-cidr", &services(&pods)]);
        machine
    };
    let vendor = Vendor::new();
    let stick = vendor.path("stick");
    let mut dead = device("dead");
    dead.start().await;
    let site = Site(dead.client().await);
    site.configure(json!({"minReady": "0s"})).await;
    assert_eq!(vendor.apply(&vendor.make("1", App::Works), &dead.data_dir(), &["--wait"]), None);
    let orders = deploy(&site, "orders", None, "sleep 9999").await;
    std::fs::write(orders.join("book"), "lantern").unwrap();
    deploy(&site, "cache", None, "sleep 9999").await;
    let patch = json!({"metadata": {"labels": {"backup": "no"}}});
    site.send("PATCH", &format!("{CORE}/persistentvolumeclaims/cache"), &patch).await.unwrap();

    let passphrase = path(&vendor.path(""), "passphrase");
    let save = |flags: &[&str]| {
        run(&dead, &[&["snapshot", "save", &path(&vendor.path(""), "by-hand"), "--force"], flags].concat())
    };
    assert_says(save(&["--claim-namespace=shpo"]), 1, "the namespace shpo has no claim");
    assert_says(save(&["--claim-selector=backup!=no"]), 0, "lacks the data of these claims: shop/cache");

    dead.stop();
    std::fs::create_dir_all(dead.data_dir().join("manifests")).unwrap();
    dead.add_arguments(&[
        "--snapshot-schedule=* * * * *",
        "--snapshot-claim-selector=backup!=no",
        "--snapshot-dir",
        stick.to_str().unwrap(),
    ]);
    dead.start().await;
    let site = Site(dead.client().await);
    let is_saved = |schedule: &Value| schedule["status"]["lastSound"].is_object();
    let schedule = site.until("/apis/sampan.dev/v1/snapshotschedules/directory", &is_saved).await;
    let file = path(&stick, schedule["status"]["lastSound"]["name"].as_str().unwrap());
    assert_says(run(&dead, &["health", "--strict"]), 5, "sampan snapshot passphrase");
    std::fs::write(&passphrase, dead.ok(&["snapshot", "passphrase"])).unwrap();
    site.until("/sampan/v1/problems", &|problems| !problems.to_string().contains("Backup")).await;
    dead.stop();

    // The bundle and the images are beside the snapshot, and it is not sound without them.
    assert_says(run(&dead, &["snapshot", "status", &file]), 0, "of release shop");
    let alone = path(&vendor.path(""), "alone");
    std::fs::copy(&file, &alone).unwrap();
    assert_says(run(&dead, &["snapshot", "status", &alone]), 3, ".shared beside the snapshot");
    assert_says(run(&device("other"), &["snapshot", "status", &alone]), 3, "would lack some of its data");
    let restore = |machine: &Machine, file: &str| {
        run(machine, &["snapshot", "restore", file, "--passphrase-file", &passphrase])
    };
    assert_says(restore(&dead, &file), 1, "there is data in the claim shop/orders");

    let mut new = device("successor");
    let mut damaged = std::fs::read(&file).unwrap();
    let position = damaged.len() - 100;
    damaged[position] ^= 1;
    std::fs::write(vendor.path("damaged"), damaged).unwrap();
    assert_says(restore(&new, &path(&vendor.path(""), "damaged")), 1, "it is damaged");
    assert!(!new.data_dir().join("tls").exists() && !new.data_dir().join("storage").exists());
    assert_says(run(&new, &["snapshot", "restore", &file]), 1, "sampan snapshot passphrase");
    // Its disk image has an older manifest.
    let outdated = new.data_dir().join("manifests/outdated.yaml");
    std::fs::create_dir_all(outdated.parent().unwrap()).unwrap();
    std::fs::write(&outdated, "").unwrap();
    assert_says(restore(&new, &file), 0, "WARNING: these claims have no data");
    assert!(!outdated.exists());
    // A small machine could not compile this again.
    let code = |machine: &Machine| {
        sampan_archive::fingerprint(&machine.data_dir().join("images"), &["compiled/key", "compiled/code"])
            .unwrap()
    };
    assert_eq!(code(&new), code(&dead));
    new.start().await;

    let site = Site(new.client().await);
    new.ok(&["health", "--wait", "--ignore-pods"]);
    assert_eq!(site.get("/api/v1/pods?fieldSelector=spec.nodeName%3Ddead").await["items"], json!([]));
    assert!(!new.errors().contains("no volume names"), "{}", new.errors());
    for app in ["web", "orders"] {
        let runs_here = |pods: &Value| {
            pods["items"][0]["spec"]["nodeName"] == "successor"
                && pods["items"][0]["status"]["phase"] == "Running"
        };
        site.until(&format!("{CORE}/pods?labelSelector=app%3D{app}"), &runs_here).await;
    }
    site.reaches("Ready", "version 1").await;
    let restored = directory(&site, "orders").await;
    assert!(restored.starts_with(new.data_dir()));
    assert_eq!(std::fs::read(restored.join("book")).unwrap(), b"lantern");

    // The claim that was left out does not begin empty by itself.
    let is_lost = |events: &Value| events.to_string().contains("does not exist on this node any more");
    site.until(&format!("{CORE}/events?fieldSelector=reason%3DFailedMount"), &is_lost).await;
    assert_says(run(&new, &["volume", "recreate", "shop/orders"]), 1, "there is data");
    assert_says(run(&new, &["volume", "recreate", "shop/cache"]), 0, "begins empty");
    running_pod(&site, "cache", &Value::Null).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_claim_of_an_agent_is_saved_at_one_moment_and_restored_alone() {
    let server = first(&[]).await;
    let mut agent = joining("gateway", &server);
    agent.spawn();
    let site = Site(server.client().await);
    node_ready(&site.0, &agent, "True").await;
    let counter = deploy(&site, "counter", Some("gateway"), COUNTER).await;
    let orders = deploy(&site, "orders", Some("gateway"), "sleep 9999").await;
    let book: Vec<u8> = (0..1_500_000_u32).map(|number| (number % 251) as u8).collect();
    std::fs::write(orders.join("book"), &book).unwrap();
    site.until(CORE, &|_| counter.join("z").exists()).await;

    let files = tempfile::tempdir().unwrap();
    let [file, output] = ["backup", "output"].map(|name| path(files.path(), name));
    let saved = run(&server, &["snapshot", "save", &file]);
    assert!(saved.0 == 0 && !saved.1.contains("WARNING"), "{}", saved.1);
    let restore =
        |flags: &[&str]| run(&server, &[&["snapshot", "restore", &file, "--claim"], flags].concat());
    assert_says(restore(&["shop/counter", "--output", &output]), 0, "is in");
    let [a, z] =
        ["a", "z"].map(|name| std::fs::read_to_string(format!("{output}/{name}")).unwrap().lines().count());
    assert!(z > 0 && (a == z || a == z + 1), "{a} and {z} lines");
    site.send("DELETE", "/apis/apps/v1/namespaces/shop/deployments/counter", &Value::Null).await.unwrap();

    assert_says(run(&server, &["volume", "recreate", "shop/orders"]), 1, "there is data");
    std::fs::write(orders.join("book"), "newer").unwrap();
    let before = running_pod(&site, "orders", &Value::Null).await;
    assert_says(restore(&["shop/orders"]), 1, "--on-existing-data replace");
    assert_says(restore(&["shop/orders", "--on-existing-data=replace"]), 0, "its earlier data is in");
    assert!(std::fs::read(orders.join("book")).unwrap() == book);
    running_pod(&site, "orders", &before["metadata"]["uid"]).await;
    let listed = server.ok(&["volume", "ls"]);
    let kept =
        listed.lines().find(|row| row.contains("Replaced")).unwrap().split_whitespace().last().unwrap();
    assert_eq!(std::fs::read(format!("{kept}/book")).unwrap(), b"newer");
    let remove = |path: &str| run(&server, &["volume", "rm", "gateway", path]);
    assert_says(remove(orders.to_str().unwrap()), 1, "names it");
    assert_says(remove("/etc"), 1, "keeps no directory");
    assert_says(remove(kept), 0, "removed");
    assert!(!std::fs::exists(kept).unwrap() && orders.join("book").exists());

    assert_says(restore(&["shop/orders", "--into=shop/second"]), 0, "claim shop/second is created");
    assert!(std::fs::read(directory(&site, "second").await.join("book")).unwrap() == book);

    let capped = json!({"metadata": {"annotations": {"sampan.dev/data-cap": "1MB"}}});
    site.send("PATCH", "/api/v1/nodes/gateway", &capped).await.unwrap();
    let save = || run(&server, &["snapshot", "save", &file, "--force"]);
    site.until(CORE, &|_| save().1.contains("would exceed the node's data cap")).await;
    agent.stop();
    assert_says(save(), 3, "claim shop/orders: NOT SAVED: node gateway");
    assert_says(run(&server, &["snapshot", "status", &file]), 3, "would lack claim shop/");
}
