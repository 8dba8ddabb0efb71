//! What charts bring into releases: claims, hooks, scripts, and the keys of the next release.

use std::path::PathBuf;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::cluster::Cluster;
use crate::releases::{App, RELEASE, Site, Vendor};

pub(crate) const CORE: &str = "/api/v1/namespaces/shop";
const KEYS: &str = "/api/v1/namespaces/kube-system/secrets";

pub(crate) fn object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    (fields["apiVersion"], fields["kind"]) = (api_version.into(), kind.into());
    fields["metadata"]["name"] = name.into();
    fields
}

pub(crate) fn claim_spec() -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}})
}

pub(crate) fn claim(name: &str) -> Value {
    object("v1", "PersistentVolumeClaim", name, json!({"spec": claim_spec()}))
}

/// The template of a pod with a claim at `/data`.
pub(crate) fn template(app: &str, claim: &str, mut container: Value) -> Value {
    (container["name"], container["volumeMounts"]) =
        ("c".into(), json!([{"name": "d", "mountPath": "/data"}]));
    let volumes = json!([{"name": "d", "persistentVolumeClaim": {"claimName": claim}}]);
    let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [container], "volumes": volumes});
    json!({"metadata": {"labels": {"app": app}}, "spec": spec})
}

/// The directory of a bound claim.
pub(crate) async fn directory(site: &Site, claim: &str) -> PathBuf {
    let path = format!("{CORE}/persistentvolumeclaims/{claim}");
    let claim = site.until(&path, &|claim| claim["spec"]["volumeName"].is_string()).await;
    let volume = site
        .get(&format!("/api/v1/persistentvolumes/{}", claim["spec"]["volumeName"].as_str().unwrap()))
        .await;
    volume["spec"]["local"]["path"].as_str().or(volume["spec"]["hostPath"]["path"].as_str()).unwrap().into()
}

pub(crate) fn annotated(mut object: Value, annotations: Value) -> Value {
    object["metadata"]["annotations"] = annotations;
    object
}

/// A hook that runs a script beside the claim `data`.
pub(crate) fn hook(name: &str, events: &str, (weight, policy): (&str, &str), script: &str) -> Value {
    let mut template =
        template(name, "data", json!({"image": "sampan/toolbox", "command": ["sh", "-c", script]}));
    template["spec"]["restartPolicy"] = "Never".into();
    let job = object("batch/v1", "Job", name, json!({"spec": {"backoffLimit": 0, "template": template}}));
    annotated(
        job,
        json!({"helm.sh/hook": events, "helm.sh/hook-weight": weight, "helm.sh/hook-delete-policy": policy}),
    )
}

fn kept(release: &Value) -> Vec<&str> {
    let all = release["status"]["kept"].as_array().unwrap().iter();
    let mut names: Vec<_> = all.map(|one| one["name"].as_str().unwrap()).collect();
    names.sort_unstable();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn hooks_run_as_in_helm_and_scripts_keep_their_variables() {
    let (vendor, cluster) = (Vendor::new(), Cluster::start().await);
    let (site, data) = (Site(cluster.client().await), cluster.data_dir());
    site.configure(json!({"minReady": "0s"})).await;
    let chart = |version: &str, migration: &str| {
        let always = json!({"helm.sh/hook": "pre-install,pre-upgrade", "helm.sh/hook-weight": "-9", "helm.sh/hook-delete-policy": "before-hook-creation"});
        let objects = [
            annotated(object("v1", "Namespace", "shop", json!({})), always),
            claim("data"),
            object("v1", "ConfigMap", "version", json!({"data": {"is": version}})),
            hook("check", "post-install,post-upgrade", ("0", "hook-succeeded"), "echo check >>/data/log"),
            hook("a-migrate", "pre-upgrade", ("5", ""), migration),
            hook("b-back-up", "pre-upgrade", ("-5", ""), "echo back-up >>/data/log"),
            hook("set-up", "pre-install", ("0", ""), "WORD=set-up; echo ${WORD} >/data/log"),
        ];
        vendor.apply(&vendor.pack(version, &objects), &data, &["--wait"])
    };
    assert_eq!(chart("1", "exit 1"), None);
    let log = directory(&site, "data").await.join("log");
    let words = || std::fs::read_to_string(&log).unwrap().replace('\n', " ");
    assert_eq!(words(), "set-up check ");
    assert_eq!(chart("2", "echo migrate >>/data/log"), None);
    assert_eq!(words(), "set-up check back-up migrate check ");
    assert!(chart("3", "exit 1").unwrap().contains("a pre-upgrade hook has failed: job.batch/a-migrate"));
    // The rollback has put back the claim from before the hooks.
    assert_eq!(words(), "set-up check back-up migrate check ");
    assert_eq!(site.get(&format!("{CORE}/configmaps/version")).await["data"]["is"], "2");
    let jobs = site.get("/apis/batch/v1/namespaces/shop/jobs").await;
    let names = jobs["items"].as_array().unwrap().iter().map(|job| job["metadata"]["name"].as_str().unwrap());
    assert_eq!(Vec::from_iter(names), ["a-migrate", "b-back-up", "set-up"]);

    // A new Release finds the application installed.
    site.send("DELETE", RELEASE, &Value::Null).await.unwrap();
    site.configure(json!({"minReady": "0s"})).await;
    assert_eq!(chart("4", "true"), None);
    assert_eq!(words(), "set-up check back-up migrate check back-up check ");

    // So it does if nothing but the data is left.
    site.send("DELETE", RELEASE, &Value::Null).await.unwrap();
    site.send("DELETE", "/api/v1/namespaces/kube-system/configmaps/release.shop", &Value::Null)
        .await
        .unwrap();
    site.configure(json!({"minReady": "0s"})).await;
    assert_eq!(chart("5", "true"), None);
    assert!(words().ends_with("check back-up check back-up check "), "{}", words());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_with_variables_needs_all_of_them() {
    let (vendor, cluster) = (Vendor::new(), Cluster::start().await);
    let site = Site(cluster.client().await);
    site.configure(json!({"minReady": "0s", "postBuild": {"substitute": {"A": "a\n"}}})).await;
    let bundle =
        vendor.pack("1", &[object("v1", "ConfigMap", "m", json!({"data": {"text": "${A}/${B}/${C:=c}"}}))]);
    let refusal = vendor.apply(&bundle, &cluster.data_dir(), &["--wait"]).unwrap();
    assert!(refusal.contains("neither a value nor a default: B;"), "{refusal}");
    site.configure(json!({"postBuild": {"undefinedVariables": "Empty"}})).await;
    site.until(&format!("{CORE}/configmaps/m"), &|map| map["data"]["text"] == "a//c").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_is_kept_and_shown_until_an_annotation_asks_for_its_deletion() {
    let (vendor, cluster) = (Vendor::new(), Cluster::start().await);
    let (site, data) = (Site(cluster.client().await), cluster.data_dir());
    site.configure(json!({"minReady": "0s"})).await;
    let apply = |version, objects: &[Value]| {
        assert_eq!(vendor.apply(&vendor.pack(version, objects), &data, &["--wait"]), None)
    };
    let map = |name: &str| object("v1", "ConfigMap", name, json!({}));
    let mut set = json!({"spec": {
        "selector": {"matchLabels": {"app": "db"}},
        "template": template("db", "data", json!({"image": "sampan/hello-http"})),
        "volumeClaimTemplates": [{"metadata": {"name": "own"}, "spec": claim_spec()}],
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
    }});
    set["spec"]["template"]["spec"]["schedulingGroup"] = json!({"podGroupName": "db"});
    let marked = annotated(map("marked"), json!({"kustomize.toolkit.fluxcd.io/prune": "disabled"}));
    apply("1", &[claim("data"), map("plain"), marked, object("apps/v1", "StatefulSet", "db", set)]);
    site.until("/api/v1/events?fieldSelector=reason%3DApiWarning", &|events| {
        events["items"].to_string().contains("spec.template.spec.schedulingGroup")
    })
    .await;
    let own = format!("{CORE}/persistentvolumeclaims/own-db-0");
    site.until(&own, &|claim| claim["metadata"]["ownerReferences"].is_array()).await;

    apply("2", &[map("other")]);
    assert_eq!(kept(&site.get(RELEASE).await), ["data", "marked"]);
    assert!(site.get(&format!("{CORE}/configmaps/plain")).await.is_null());
    site.until(&format!("{CORE}/pods"), &|pods| pods["items"][0].is_null()).await;
    let own = site.get(&own).await;
    assert!(
        own["metadata"]["deletionTimestamp"].is_null() && own["metadata"]["ownerReferences"][0].is_null(),
        "{own}"
    );
    assert_eq!(own["status"]["phase"], "Bound");
    site.until(&format!("{CORE}/events?fieldSelector=reason%3DKept"), &|events| {
        events["items"][1].is_object()
    })
    .await;

    let path = format!("{CORE}/persistentvolumeclaims/data");
    let asks = json!({"metadata": {"annotations": {"sampan.dev/prune": "enabled"}}});
    assert_eq!(
        site.send("PATCH", &path, &asks).await.unwrap()["metadata"]["labels"]["sampan.dev/kept"],
        "true"
    );
    apply("3", &[map("marked")]);
    assert_eq!(kept(&site.get(RELEASE).await), ["data"]);
    site.configure(json!({"probation": "0s"})).await;
    site.until(&path, &Value::is_null).await;
    assert!(
        site.get(&format!("{CORE}/configmaps/marked")).await["metadata"]["labels"]["sampan.dev/kept"]
            .is_null()
    );
    site.until(RELEASE, &|release| kept(release).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_release_that_breaks_is_rolled_back_during_its_probation_and_not_ready_after_it() {
    let (vendor, cluster) = (Vendor::new(), Cluster::start().await);
    let (site, data) = (Site(cluster.client().await), cluster.data_dir());
    site.configure(json!({"minReady": "0s"})).await;
    assert_eq!(vendor.apply(&vendor.make("1", App::Works), &data, &["--wait"]), None);
    let before = site.runs("1").await;
    assert_eq!(vendor.apply(&vendor.make("2", App::Works), &data, &["--wait"]), None);
    site.runs("2").await;
    let web = "/apis/apps/v1/namespaces/shop/deployments/web";
    site.send("DELETE", web, &Value::Null).await.unwrap();
    site.reaches("NotReady", "deployment.apps/web does not exist").await;
    site.configure(json!({"readyTimeout": "1s"})).await;
    site.reaches("RolledBack", "it broke during its probation").await;
    // Both versions call their images by the same tag.
    let image = |pod: &Value| pod["status"]["containerStatuses"][0]["imageID"].clone();
    assert_eq!(image(&site.runs("1").await), image(&before));

    site.configure(json!({"readyTimeout": "5m", "probation": "1s"})).await;
    assert_eq!(vendor.apply(&vendor.make("3", App::Works), &data, &["--wait"]), None);
    site.until(RELEASE, &|release| release["status"]["probation"].is_null()).await;
    site.send("DELETE", web, &Value::Null).await.unwrap();
    assert_eq!(site.reaches("NotReady", "version 3").await["status"]["conditions"][0]["status"], "False");
}

/// Serves a file at every path; returns its URL.
async fn serve(file: PathBuf) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/shop.bundle", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n")
                && client.read_buf(&mut request).await.is_ok_and(|read| read > 0)
            {}
            let body = std::fs::read(&file).unwrap_or_default();
            let head =
                format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len());
            drop(client.write_all(&[head.as_bytes(), &body].concat()).await);
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_key_or_url_replaces_the_old_one_only_when_it_works_and_is_never_pruned() {
    let (old, new, cluster) = (Vendor::new(), Vendor::new(), Cluster::start().await);
    let (site, served) = (Site(cluster.client().await), old.path("served"));
    let publish = |vendor: &Vendor, version: &str, objects: &[Value]| {
        std::fs::rename(vendor.path(&vendor.pack(version, objects)), &served).unwrap();
    };
    let key = |vendor: &Vendor| {
        let fields =
            json!({"metadata": {"namespace": "kube-system"}, "stringData": {"key.pub": vendor.public_key()}});
        object("v1", "Secret", "vendor", fields)
    };
    site.send("POST", KEYS, &key(&old)).await.unwrap();
    let url = serve(served.clone()).await;
    site.configure(
        json!({"url": url, "interval": "1s", "minReady": "0s", "verify": {"secretRef": {"name": "vendor"}}}),
    )
    .await;

    let mut elsewhere = object("sampan.dev/v1", "Release", "shop", json!({}));
    elsewhere["spec"]["url"] = serve(old.path("missing")).await.into();
    publish(&old, "1", &[elsewhere]);
    let release = site.reaches("Ready", "version 1 is ready; a change of the source is not applied").await;
    assert_eq!(release["spec"]["url"], url);
    publish(&old, "2", &[key(&new)]);
    site.reaches("Ready", "version 2 is ready; a change of the source is not applied").await;
    publish(&new, "3", &[object("v1", "ConfigMap", "a", json!({}))]);
    assert_eq!(kept(&site.reaches("Ready", "version 3").await), ["shop", "vendor"]);
    publish(&new, "4", &[object("v1", "ConfigMap", "b", json!({}))]);
    site.reaches("Ready", "version 4").await;
}
