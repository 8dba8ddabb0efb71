//! What a release does for the data, the Secrets and the Services of its application, and a bundle that is uploaded.

use serde_json::{Value, json};

use crate::cluster::Cluster;

use crate::releases::{App, RELEASE, Site, Vendor};
use crate::releases_charts::{CORE, annotated, claim, claim_spec, directory, hook, object, template};

fn deployment(name: &str, template: Value) -> Value {
    let spec = json!({"selector": {"matchLabels": template["metadata"]["labels"]}, "template": template});
    object("apps/v1", "Deployment", name, json!({"spec": spec}))
}

fn shell(script: &str) -> Value {
    json!({"image": "sampan/toolbox", "command": ["sh", "-c", script]})
}

/// Lets the update in progress miss its time limit, and gives its rollback time.
async fn time_out(site: &Site, version: &str) {
    site.configure(json!({"readyTimeout": "1s"})).await;
    site.until(RELEASE, &|release| release["status"]["failed"][0]["version"] == version).await;
    site.configure(json!({"readyTimeout": "5m"})).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_rollback_runs_its_hooks_and_puts_the_claims_back_and_keeps_what_it_replaces() {
    let (vendor, cluster) = (Vendor::new(), Cluster::start().await);
    let (site, data) = (Site(cluster.client().await), cluster.data_dir());
    site.configure(json!({"minReady": "0s", "copyClaims": true, "probation": "0s"})).await;
    let chart = |version: &str, check: &str| {
        // The application migrates at each start, so no pod of a failed version may see the restored data.
        let application = shell(&format!("echo {version} >/data/schema; sleep 9999"));
        let mut generated = hook("", "post-rollback", ("0", ""), &format!("echo post-{version} >>/data/log"));
        generated["metadata"] =
            json!({"generateName": "after-", "annotations": generated["metadata"]["annotations"]});
        generated["spec"]["template"]["metadata"] = json!({});
        let objects = [
            claim("data"),
            deployment("app", template("app", "data", application)),
            hook("check", "post-upgrade", ("0", ""), check),
            hook("before", "pre-rollback", ("0", ""), &format!("echo pre-{version} >>/data/log; exit 1")),
            generated,
        ];
        vendor.wait(&vendor.pack(version, &objects), &data)
    };
    assert!(chart("1", "true").0);
    let claim = directory(&site, "data").await;
    std::fs::write(claim.join("log"), "customer\n").unwrap();

    let (has_succeeded, output) = chart("2", "echo written-by-2 >>/data/log; exit 1");
    assert!(!has_succeeded && output.contains("although a pre-rollback hook has failed"), "{output}");
    let read = |path: std::path::PathBuf| std::fs::read_to_string(path).unwrap().replace('\n', " ");
    assert_eq!(
        (read(claim.join("schema")), read(claim.join("log"))),
        ("1 ".into(), "customer post-1 ".into())
    );
    let status = site.reaches("RolledBack", "version 2 failed").await["status"].take();
    let kept = status["keptData"][0]["path"].as_str().unwrap();
    assert!(output.contains(kept) && status["unready"].is_null(), "{output}{status:#}");
    assert_eq!(read(format!("{kept}/log").into()), "customer written-by-2 pre-1 ");

    assert!(chart("3", "true").0);
    site.until(RELEASE, &|release| release["status"]["copies"].is_null()).await;
    assert!(!data.join("storage/sampan-copies").exists() && std::path::Path::new(kept).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_rollback_deletes_no_claim_and_names_those_that_it_leaves() {
    let (vendor, cluster) = (Vendor::new(), Cluster::start().await);
    let (site, data) = (Site(cluster.client().await), cluster.data_dir());
    site.configure(json!({"minReady": "0s", "probation": "0s"})).await;
    let set = |replicas: u32| {
        let mut template = template("db", "", json!({"image": "sampan/hello-http"}));
        template["spec"]["volumes"] = json!([]);
        let spec = json!({
            "replicas": replicas, "selector": {"matchLabels": {"app": "db"}}, "template": template,
            "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"},
            "volumeClaimTemplates": [{"metadata": {"name": "d"}, "spec": claim_spec()}],
        });
        object("apps/v1", "StatefulSet", "db", json!({"spec": spec}))
    };
    assert!(vendor.wait(&vendor.pack("1", &[set(1)]), &data).0);
    let scratch = annotated(claim("data"), json!({"sampan.dev/prune": "enabled"}));
    let (has_succeeded, output) = vendor.wait(
        &vendor.pack("2", &[set(2), scratch, hook("check", "post-upgrade", ("0", ""), "false")]),
        &data,
    );
    assert!(
        !has_succeeded && output.contains("shop/d-db-1 is kept") && output.contains("shop/data is kept"),
        "{output}"
    );
    let live = site.get("/apis/apps/v1/namespaces/shop/statefulsets/db").await;
    assert_eq!(live["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"], "Delete");
    assert!(vendor.wait(&vendor.pack("3", &[set(1)]), &data).0);
    for name in ["d-db-1", "data"] {
        let claim = site.get(&format!("{CORE}/persistentvolumeclaims/{name}")).await;
        assert!(claim.is_object() && claim["metadata"]["deletionTimestamp"].is_null(), "{name}: {claim}");
    }

    // An update that scales down deletes the claim only once it has succeeded.
    assert!(vendor.wait(&vendor.pack("4", &[set(2)]), &data).0);
    let path = format!("{CORE}/persistentvolumeclaims/d-db-1");
    let uid = site.get(&path).await["metadata"]["uid"].take();
    let failing = hook("check", "post-upgrade", ("0", ""), "false");
    assert!(!vendor.wait(&vendor.pack("5", &[set(1), failing]), &data).0);
    assert_eq!(site.get(&path).await["metadata"]["uid"], uid);
    assert!(vendor.wait(&vendor.pack("6", &[set(1)]), &data).0);
    site.until(&format!("{CORE}/persistentvolumeclaims"), &|claims| !claims.to_string().contains("d-db-1"))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn updates_leave_alone_what_was_generated_or_set_on_the_device() {
    let (vendor, cluster) = (Vendor::new(), Cluster::start().await);
    let (site, data) = (Site(cluster.client().await), cluster.data_dir());
    site.configure(json!({"minReady": "0s"})).await;
    let chart = |version: &str| {
        let secret =
            object("v1", "Secret", "db", json!({"stringData": {"password": version, "token": version}}));
        let settings = object("v1", "ConfigMap", "settings", json!({"data": {"language": "en"}}));
        let objects = [
            annotated(secret, json!({"sampan.dev/generate": "password"})),
            annotated(settings, json!({"sampan.dev/create-only": "true"})),
        ];
        vendor.wait(&vendor.pack(version, &objects), &data)
    };
    let [secret, settings] = ["secrets/db", "configmaps/settings"].map(|path| format!("{CORE}/{path}"));
    assert!(chart("1").0);
    let password = site.get(&secret).await["data"]["password"].take();
    assert_eq!(password.as_str().unwrap().len(), 44);
    site.send("PATCH", &settings, &json!({"data": {"language": "pt"}})).await.unwrap();
    let (has_succeeded, output) = chart("2");
    assert!(has_succeeded && output.contains("changes token in the Secret shop/db"), "{output}");
    // Neither is pruned, so both are there for a version that has them again.
    assert!(vendor.wait(&vendor.pack("3", &[object("v1", "ConfigMap", "other", json!({}))]), &data).0);
    assert!(chart("4").0);
    assert_eq!(site.get(&secret).await["data"], json!({"password": password, "token": "NA=="}));
    assert_eq!(site.get(&settings).await["data"]["language"], "pt");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_release_fails_for_a_dead_service_and_for_a_failed_job_that_would_delete_itself() {
    let (vendor, cluster) = (Vendor::new(), Cluster::start().await);
    let (site, data) = (Site(cluster.client().await), cluster.data_dir());
    site.configure(json!({"minReady": "0s"})).await;
    let chart = |version: &str, port: u16, replicas: u32, script: &str| {
        let mut web = deployment("web", template("web", "data", json!({"image": "sampan/hello-http"})));
        web["spec"]["replicas"] = replicas.into();
        // Nothing has ever listened at the second port.
        let ports =
            json!([{"name": "http", "port": 80, "targetPort": port}, {"name": "metrics", "port": 9100}]);
        let service =
            object("v1", "Service", "web", json!({"spec": {"selector": {"app": "web"}, "ports": ports}}));
        let mut job = annotated(hook("migrate", "", ("", ""), script), json!({}));
        job["spec"]["ttlSecondsAfterFinished"] = 0.into();
        vendor.pack(version, &[claim("data"), web, service, job])
    };
    let job = "/apis/batch/v1/namespaces/shop/jobs/migrate";
    let (has_succeeded, output) = vendor.wait(&chart("1", 8080, 1, "false"), &data);
    assert!(!has_succeeded && output.contains("job.batch/migrate"), "{output}");
    // The failure stays when its evidence goes.
    site.send("DELETE", job, &Value::Null).await;
    site.configure(json!({"holdTimeout": "2h"})).await;
    site.until(RELEASE, &|release| release["status"]["observedGeneration"] == 2).await;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert_eq!(site.get(RELEASE).await["status"]["phase"], "Failed");

    let (has_succeeded, output) = vendor.wait(&chart("2", 8080, 1, "true"), &data);
    assert!(
        has_succeeded
            && output.contains("Warning: service/web: none of its pods accepts connections at port 9100"),
        "{output}"
    );
    site.until(job, &Value::is_null).await;
    assert_eq!(vendor.apply(&chart("3", 8081, 1, "true"), &data, &[]), None);
    site.reaches("Verifying", "at port 8081").await;
    time_out(&site, "3").await;
    site.reaches("RolledBack", "at port 8081").await;
    assert!(vendor.wait(&chart("4", 8080, 1, "true"), &data).0);
    let (has_succeeded, output) = vendor.wait(&chart("5", 8080, 0, "true"), &data);
    assert!(has_succeeded, "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_by_hand_takes_back_a_migration_whose_data_is_a_problem_until_it_is_accepted() {
    let (vendor, mut server) = (Vendor::new(), crate::unattended::gateway(&[]));
    server.start().await;
    let (site, data) = (Site(server.client().await), server.data_dir());
    site.configure(json!({"minReady": "0s"})).await;
    let chart = |version: &str, price: &str| {
        let script = format!("echo {price} >/data/price");
        vendor.pack(version, &[claim("data"), hook("migrate", "pre-install,pre-upgrade", ("0", ""), &script)])
    };
    let refusal = |arguments: &[&str]| {
        let output = server.run(arguments);
        assert!(!output.status.success(), "{arguments:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    assert!(vendor.wait(&chart("1", "5"), &data).0);
    assert!(refusal(&["release", "rollback", "shop"]).contains("no version is on trial or on probation"));
    assert!(vendor.wait(&chart("2", "500"), &data).0);
    let listed = server.ok(&["volume", "ls"]);
    let copy = listed.lines().find(|row| row.contains(" Copy ")).unwrap().split_whitespace().last().unwrap();
    assert!(refusal(&["volume", "rm", "gateway", copy]).contains("the only copy"));

    let said = server.ok(&["release", "rollback", "shop"]);
    assert!(said.contains("sampan-replaced") && said.contains("Version 1 runs again"), "{said}");
    assert_eq!(std::fs::read_to_string(directory(&site, "data").await.join("price")).unwrap(), "5\n");
    let kept = site.get(RELEASE).await["status"]["keptData"][0]["path"].as_str().unwrap().to_owned();
    assert!(server.ok(&["release", "accept", "shop"]).contains(&kept));
    assert!(site.get(RELEASE).await["status"]["keptData"].is_null());
    assert_eq!(std::fs::read_to_string(format!("{kept}/price")).unwrap(), "500\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_rollback_nor_a_restore_repeats_a_run_and_a_failed_one_leaves_its_log() {
    let (vendor, mut server) = (Vendor::new(), crate::unattended::gateway(&[]));
    server.start().await;
    let (site, data) = (Site(server.client().await), server.data_dir());
    site.configure(json!({"minReady": "0s", "probation": "0s"})).await;
    let chart = |version: &str, script: &str| {
        let mut job = annotated(hook("migrate", "", ("", ""), script), json!({}));
        job["spec"]["ttlSecondsAfterFinished"] = 0.into();
        let early = hook("prepare", "pre-upgrade", ("0", ""), &format!("echo hook-{version} >>/data/log"));
        vendor.pack(version, &[claim("data"), job, early])
    };
    assert!(vendor.wait(&chart("1", "echo job-1 >>/data/log"), &data).0);
    site.until("/apis/batch/v1/namespaces/shop/jobs/migrate", &Value::is_null).await;
    let log = directory(&site, "data").await.join("log");

    assert!(!vendor.wait(&chart("2", "echo the table is locked; exit 1"), &data).0);
    assert!(site.reaches("RolledBack", "exited with code 1").await["status"]["unready"].is_null());
    assert_eq!(
        site.get(RELEASE).await["status"]["failureLogs"]["containers"][0]["lines"][0],
        "the table is locked"
    );
    let described = server.ok(&["describe", "release", "shop"]);
    assert!(described.contains("the table is locked"), "{described}");

    let snapshot = vendor.path("old.snap").to_str().unwrap().to_owned();
    server.ok(&["snapshot", "save", &snapshot, "--without-data"]);
    let third = chart("3", "echo job-3 >>/data/log");
    assert!(vendor.wait(&third, &data).0);
    server.stop();
    server.ok(&["snapshot", "restore", &snapshot]);
    server.start().await;
    let (has_succeeded, output) = vendor.wait(&third, &data);
    assert!(has_succeeded, "{output}");
    // The rollback has taken back the work of version 2.
    assert_eq!(std::fs::read_to_string(log).unwrap(), "job-1\nhook-3\njob-3\n");
    let site = Site(server.client().await);
    site.until(&format!("{CORE}/events"), &|events| events.to_string().contains("AlreadySucceeded")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_backup_from_the_middle_of_a_migration_gets_its_outcome_unless_the_data_goes_back_too() {
    let (vendor, mut server) = (Vendor::new(), crate::unattended::gateway(&[]));
    server.start().await;
    let (site, data) = (Site(server.client().await), server.data_dir());
    site.configure(json!({"minReady": "0s"})).await;
    let script = "echo begun >>/data/log; until test -e /data/go; do sleep 1; done";
    let mut job = annotated(hook("migrate", "", ("", ""), script), json!({}));
    job["spec"]["ttlSecondsAfterFinished"] = 0.into();
    assert_eq!(vendor.apply(&vendor.pack("1", &[claim("data"), job]), &data, &[]), None);
    let claim = directory(&site, "data").await;
    site.until(&format!("{CORE}/pods"), &|pods| {
        pods["items"][0]["status"]["phase"] == "Running" && claim.join("log").exists()
    })
    .await;
    let [plain, whole] =
        ["plain.snap", "whole.snap"].map(|name| vendor.path(name).to_str().unwrap().to_owned());
    server.ok(&["snapshot", "save", &plain, "--without-data"]);
    // A backup with data waits for an update, but not for a first version that has missed its time limit.
    site.send("PATCH", RELEASE, &json!({"spec": {"readyTimeout": "1s"}})).await.unwrap();
    site.reaches("Failed", "not ready within").await;
    server.ok(&["snapshot", "save", &whole]);
    std::fs::write(claim.join("go"), "").unwrap();
    site.reaches("Ready", "version 1").await;
    site.until(&format!("{CORE}/pods"), &|pods| pods["items"] == json!([])).await;

    for (arguments, phase, run) in [
        (vec![&*plain], "Ready", "Succeeded"),
        (vec![&*whole, "--on-existing-data=replace"], "Failed", "RunInDoubt"),
    ] {
        server.stop();
        server.ok(&[vec!["snapshot", "restore"], arguments].concat());
        server.start().await;
        let has_outcome = |release: &Value| {
            release["status"]["phase"] == phase && release["status"]["runs"].to_string().contains(run)
        };
        Site(server.client().await).until(RELEASE, &has_outcome).await;
        assert_eq!(std::fs::read_to_string(claim.join("log")).unwrap(), "begun\n");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_updater_uploads_only_newer_bundles_with_the_releases_signature() {
    let [vendor, stranger] = [Vendor::new(), Vendor::new()];
    let mut server = crate::unattended::gateway(&[]);
    server.start().await;
    let site = Site(server.client().await);
    let keys = json!({"metadata": {"name": "vendor"}, "stringData": {"a.pub": vendor.public_key()}});
    site.send("POST", "/api/v1/namespaces/kube-system/secrets", &keys).await.unwrap();
    site.configure(json!({"minReady": "0s", "verify": {"secretRef": {"name": "vendor"}}})).await;
    let upload = async |role: &str, query: &str, bundle: Vec<u8>| {
        let mut config = kube::config::Kubeconfig::read_from(server.kubeconfig()).unwrap();
        let token = server.ok(&["dashboard", "token", "--role", role]);
        config.auth_infos[0].auth_info =
            Some(serde_json::from_value(json!({"token": token.trim()})).unwrap());
        let client = kube::Client::try_from(config).unwrap();
        let request = http::Request::post(format!("{RELEASE}/bundle{query}")).body(bundle.into()).unwrap();
        client.send(request).await.unwrap().status().as_u16()
    };
    let bundle = |vendor: &Vendor, version: &str| {
        std::fs::read(vendor.path(&vendor.make(version, App::Works))).unwrap()
    };
    let good = bundle(&vendor, "2");
    assert_eq!(upload("viewer", "", good.clone()).await, 403);
    assert_eq!(upload("updater", "", bundle(&stranger, "2")).await, 400);
    assert_eq!(upload("updater", "", good[..good.len() / 2].to_vec()).await, 400);
    assert_eq!(upload("updater", "?dryRun=All", good.clone()).await, 400);
    let first = http::Request::post("/apis/sampan.dev/v1/releases/-/bundle").body(good.clone()).unwrap();
    assert!(site.0.request_text(first).await.unwrap_err().to_string().contains("has a Release already"));
    assert!(site.get(RELEASE).await["status"]["available"].is_null());
    assert_eq!(upload("updater", "", good).await, 202);
    site.reaches("Ready", "version 2").await;
    let older = bundle(&vendor, "1");
    assert_eq!(upload("updater", "", older.clone()).await, 409);
    assert_eq!(upload("updater", "?allowDowngrade=true", older.clone()).await, 403);
    assert_eq!(upload("admin", "?allowDowngrade=true", older).await, 202);
    site.reaches("Ready", "version 1").await;
}
