//! A Release for many sites, with real agents. The decisions have their tests in `sampan-releases`.

use std::path::Path;

use serde_json::{Value, json};

use crate::agents::{joining, node_ready};
use crate::machine::{Machine, first};
use crate::releases::{App, RELEASE, Site, Vendor};

/// Waits until a site's only pod runs a version; returns its variable `SITE`.
async fn runs(api: &Site, site: &str, version: &str) -> Value {
    let is_alone = |pods: &Value| {
        let pod = &pods["items"][0];
        pods["items"][1].is_null()
            && pod["spec"]["containers"][0]["env"][0]["value"] == version
            && pod["status"]["containerStatuses"][0]["ready"] == true
    };
    let mut pods = api.until(&format!("/api/v1/namespaces/site-{site}/pods"), &is_alone).await;
    pods["items"][0]["spec"]["containers"][0]["env"][1]["value"].take()
}

async fn reaches(api: &Site, site: &str, message: &str) {
    let path = format!("/apis/sampan.dev/v1/namespaces/site-{site}/sitereleases/shop");
    api.until(&path, &|one| one["status"]["message"].as_str().is_some_and(|text| text.contains(message)))
        .await;
}

async fn patch(api: &Site, path: &str, metadata: Value) {
    api.send("PATCH", &format!("/api/v1/{path}"), &json!({"metadata": metadata})).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn sites_get_a_release_in_waves_with_their_variables_and_only_in_their_namespaces() {
    let (vendor, server) = (Vendor::new(), first(&["--node-monitor-grace-period=10m"]).await);
    let (api, data) = (Site(server.client().await), server.data_dir());
    let mut agents = ["a", "b"].map(|name| joining(name, &server));
    agents.iter_mut().for_each(|agent| agent.spawn());
    for (site, stage) in [("a", "stable"), ("b", "canary"), ("offline", "stable")] {
        let metadata =
            json!({"name": format!("site-{site}"), "labels": {"sampan.dev/site": site, "stage": stage}});
        api.send("POST", "/api/v1/namespaces", &json!({"metadata": metadata})).await.unwrap();
    }
    for agent in &agents {
        node_ready(&api.0, agent, "True").await;
        patch(&api, &format!("nodes/{}", agent.name), json!({"labels": {"sampan.dev/site": agent.name}}))
            .await;
    }
    let variables = json!({"metadata": {"name": "site"}, "data": {"SITE": "harbour"}});
    api.send("POST", "/api/v1/namespaces/site-a/configmaps", &variables).await.unwrap();
    let selector = json!({"matchExpressions": [{"key": "stage", "operator": "Exists"}]});
    let policy =
        json!({"deviceSelection": {"sequence": [{"selector": {"matchLabels": {"stage": "canary"}}}]}});
    api.configure(json!({"siteSelector": selector, "rolloutPolicy": policy, "minReady": "0s"})).await;
    assert_eq!(vendor.apply(&vendor.make("1", App::Works), &data, &["--wait"]), None);
    api.reaches("Ready", "version 1 runs at 2 of 3 sites, 1 offline").await;
    assert_eq!([runs(&api, "a", "1").await, runs(&api, "b", "1").await], ["harbour", "b"]);
    assert!(api.get("/api/v1/namespaces/shop").await.is_null());

    let outside = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "x", "namespace": "kube-system"}});
    let refused = vendor.apply(&vendor.pack("2", &[outside]), &data, &["--wait"]).unwrap();
    assert!(refused.contains("only objects in the namespace site-b are allowed"), "{refused}");
    assert!(api.get("/api/v1/namespaces/kube-system/configmaps/x").await.is_null());

    api.configure(json!({"minReady": "1h", "readyTimeout": "4s"})).await;
    let failed = vendor.apply(&vendor.make("3", App::Crashes), &data, &["--wait"]).unwrap();
    assert!(
        failed.contains("stopped in wave 1 of 2") && failed.contains("b: not ready within 4s"),
        "{failed}"
    );
    runs(&api, "b", "1").await;
    assert!(api.get("/api/v1/namespaces/site-a/configmaps/only-3").await.is_null());

    // A site that leaves the selector keeps what it has.
    patch(&api, "namespaces/site-a", json!({"labels": {"stage": null}})).await;
    reaches(&api, "a", "does not select the site").await;
    api.configure(json!({"minReady": "0s", "readyTimeout": "5m"})).await;
    assert_eq!(vendor.apply(&vendor.make("4", App::Works), &data, &["--wait"]), None);
    runs(&api, "b", "4").await;
    runs(&api, "a", "1").await;
    for (site, is_there) in [("a", true), ("b", false)] {
        assert_eq!(
            api.get(&format!("/api/v1/namespaces/site-{site}/configmaps/only-1")).await.is_object(),
            is_there
        );
    }

    patch(&api, "namespaces/site-a", json!({"labels": {"stage": "stable"}})).await;
    patch(&api, "namespaces/site-b", json!({"annotations": {"pin.sampan.dev/shop": "1"}})).await;
    runs(&api, "a", "4").await;
    reaches(&api, "b", "version 1 is ready; the site is pinned").await;
    dies_during_its_trial(&api, &vendor, &data, &mut agents[0]).await;
    agents[1].stop();
}

/// The site `a` has not succeeded, although its pods still look ready.
async fn dies_during_its_trial(api: &Site, vendor: &Vendor, data: &Path, agent: &mut Machine) {
    reaches(api, "a", "version 4 is ready").await;
    api.configure(json!({"minReady": "1h"})).await;
    assert_eq!(vendor.apply(&vendor.make("5", App::Works), data, &[]), None);
    runs(api, "a", "5").await;
    reaches(api, "a", "must stay so").await;
    agent.kill();
    api.configure(json!({"minReady": "0s"})).await;
    reaches(api, "a", "node a does not respond").await;
}

/// A server restored from before the site `a` has joined, and from before version 2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_outlives_a_restore_and_stays_as_it_is_until_its_version_is_applied_again() {
    let (vendor, mut server) = (Vendor::new(), first(&["--disable-agent"]).await);
    let (api, data) = (Site(server.client().await), server.data_dir());
    api.configure(json!({"siteSelector": {}, "minReady": "0s"})).await;
    assert_eq!(vendor.apply(&vendor.make("1", App::Works), &data, &[]), None);
    api.reaches("RollingOut", "version 1").await;
    let snapshot = vendor.path("old.snap").to_str().unwrap().to_owned();
    server.ok(&["snapshot", "save", &snapshot, "--without-data"]);
    let token = server.ok(&["token", "create", "--site", "a"]);
    let mut agent = Machine::agent("a", &["--server", &server.url(), "--token", token.trim()]);
    agent.spawn();
    let second = vendor.make("2", App::Works);
    assert_eq!(vendor.apply(&second, &data, &["--wait"]), None);
    let refused = vendor.apply(&second, &agent.data_dir(), &["--wait"]).unwrap();
    assert!(refused.contains("only a server installs"), "{refused}");

    server.stop();
    server.ok(&["snapshot", "restore", &snapshot]);
    server.start().await;
    let api = Site(server.client().await);
    api.reaches("RollingOut", "a runs version 2").await;
    assert_eq!(api.get("/api/v1/nodes/a").await["metadata"]["labels"]["sampan.dev/site"], "a");
    assert_eq!(api.get("/apis/apps/v1/namespaces/site-a/deployments").await["items"], json!([]));
    assert_eq!(vendor.apply(&second, &data, &["--wait"]), None);
    runs(&api, "a", "2").await;

    waits_for_a_secret(&api, &vendor, &data).await;
    let inventory = "/api/v1/namespaces/kube-system/configmaps/release.shop.site-a";
    api.send("DELETE", RELEASE, &json!({})).await.unwrap();
    api.until(RELEASE, &Value::is_null).await;
    let owners = api.get(inventory).await["metadata"]["ownerReferences"].take();
    let uid = api.get("/api/v1/namespaces/site-a").await["metadata"]["uid"].take();
    assert_eq!(owners, json!([{"apiVersion": "v1", "kind": "Namespace", "name": "site-a", "uid": uid}]));
    agent.stop();
    names_a_tag_that_it_keeps(&vendor, &agent);
    is_replaced(&api, &server).await;
}

/// An agent imports no other image under a tag that it has.
fn names_a_tag_that_it_keeps(vendor: &Vendor, agent: &Machine) {
    const NOTICE: &str = "keeps its earlier image";
    let data = agent.data_dir();
    std::fs::remove_dir_all(data.join("images")).unwrap();
    let (_, first) = vendor.wait(&vendor.make("8", App::Works), &data);
    assert!(first.contains("The images are imported") && !first.contains(NOTICE), "{first}");
    let (_, second) = vendor.wait(&vendor.make("9", App::Works), &data);
    assert!(second.contains(NOTICE) && !second.contains("The images are imported"), "{second}");
}

/// The node `a` has a claim, and the node `b` takes its place.
async fn is_replaced(api: &Site, server: &Machine) {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let metadata = json!({"name": "sales", "annotations": {"volume.kubernetes.io/selected-node": "a"}});
    let claims = "/api/v1/namespaces/site-a/persistentvolumeclaims";
    api.send("POST", claims, &json!({"metadata": metadata, "spec": spec})).await.unwrap();
    api.until(claims, &|claims| claims["items"][0]["status"]["phase"] == "Bound").await;
    api.send("DELETE", "/api/v1/nodes/a", &Value::Null).await.unwrap();
    let names_claim = |site: &Value| site["status"]["message"].to_string().contains("claim site-a/sales");
    api.until("/apis/sampan.dev/v1/sites/a", &names_claim).await;
    let successor = json!({"metadata": {"name": "b", "labels": {"sampan.dev/site": "a"}}});
    api.send("POST", "/api/v1/nodes", &successor).await.unwrap();
    let output = server.ok(&["node", "replace", "a", "b"]);
    assert!(output.contains("claim site-a/sales is on b"), "{output}");
    api.until("/apis/sampan.dev/v1/sites/a", &|site| !names_claim(site)).await;
}

/// Version 3 needs a Secret that the site `a` lacks.
async fn waits_for_a_secret(api: &Site, vendor: &Vendor, data: &Path) {
    let container =
        json!({"name": "c", "image": "sampan/hello-http", "envFrom": [{"secretRef": {"name": "bank"}}]});
    let template = json!({"spec": {"restartPolicy": "Never", "containers": [container]}});
    let job = json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "pay"},
        "spec": {"schedule": "@yearly", "jobTemplate": {"spec": {"template": template}}}});
    let refused = vendor.apply(&vendor.pack("3", &[job]), data, &["--wait"]).unwrap();
    assert!(refused.contains("Secret site-a/bank"), "{refused}");
    let secret = json!({"metadata": {"name": "bank"}});
    api.send("POST", "/api/v1/namespaces/site-a/secrets", &secret).await.unwrap();
    api.reaches("Ready", "version 3 runs at 1 of 1").await;
}
