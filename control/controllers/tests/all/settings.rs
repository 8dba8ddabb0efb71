//! Edits of ConfigMaps and Secrets that pods read only at their start.

use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams};
use sampan_kinds::pod_settings::{self, Group, HASH, REFRESH};
use serde_json::{Value, json};

use crate::cluster::{Cluster, cluster, until};

const KINDS: [&str; 3] = ["Deployment", "StatefulSet", "DaemonSet"];

fn api(cluster: &Cluster, kind: &str) -> Api<DynamicObject> {
    let group = if KINDS.contains(&kind) { "apps" } else { "" };
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
    Api::default_namespaced_with(cluster.client.clone(), &resource)
}

/// Applies on the server's side, which fails if another manager owns a field.
async fn apply(cluster: &Cluster, object: &Value) -> Result<Value, kube::Error> {
    let api = api(cluster, object["kind"].as_str().unwrap());
    Ok(json!(api.patch("web", &PatchParams::apply("test"), &Patch::Apply(object)).await?))
}

async fn live(cluster: &Cluster, kind: &str) -> Value {
    json!(api(cluster, kind).get("web").await.unwrap())
}

async fn edit(cluster: &Cluster, kind: &str, data: Value) {
    let source = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "web"}, "data": data});
    apply(cluster, &source).await.unwrap();
}

/// It mounts the key `file` of a ConfigMap and of a Secret, and has a variable from the ConfigMap.
fn workload(kind: &str) -> Value {
    let mount = |name: &str| json!({"name": name, "mountPath": format!("/{name}"), "subPath": "file"});
    let variable = json!({"name": "V", "valueFrom": {"configMapKeyRef": {"name": "web", "key": "variable"}}});
    let spec = json!({
        "volumes": [{"name": "m", "configMap": {"name": "web"}}, {"name": "s", "secret": {"secretName": "web"}}],
        "containers": [{"name": "c", "image": "i", "env": [variable], "volumeMounts": [mount("m"), mount("s")]}],
    });
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "web"}, "spec": {
        "selector": {"matchLabels": {"app": kind}}, "template": {"metadata": {"labels": {"app": kind}}, "spec": spec},
    }})
}

async fn create_sources(cluster: &Cluster) {
    edit(cluster, "ConfigMap", json!({"file": "1", "variable": "1"})).await;
    edit(cluster, "Secret", json!({"file": "MQ=="})).await;
}

fn hash(workload: &Value) -> Option<String> {
    workload["spec"]["template"]["metadata"]["annotations"][HASH].as_str().map(str::to_owned)
}

#[tokio::test(start_paused = true)]
async fn an_edit_changes_the_template_and_sources_that_come_late_do_not() {
    let cluster = cluster().await;
    for kind in KINDS {
        apply(&cluster, &workload(kind)).await.unwrap();
    }
    create_sources(&cluster).await;
    let has_baseline = |live: &Value| pod_settings::has_baseline(live, Group::SubPaths);
    for kind in KINDS {
        let recorded =
            until("a baseline", async || Some(live(&cluster, kind).await).filter(has_baseline)).await;
        assert_eq!(hash(&recorded), None);
    }
    edit(&cluster, "ConfigMap", json!({"file": "2"})).await;
    for kind in KINDS {
        until("a new template", async || hash(&live(&cluster, kind).await)).await;
    }
    let before = hash(&live(&cluster, "DaemonSet").await).unwrap();
    edit(&cluster, "Secret", json!({"file": "Mg=="})).await;
    until("a third template", async || hash(&live(&cluster, "DaemonSet").await).filter(|now| *now != before))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_mounted_keys_decide_about_the_template_whoever_writes_it() {
    let cluster = cluster().await;
    create_sources(&cluster).await;
    let manifest = workload("Deployment");
    let template_after = async |data: Value| {
        edit(&cluster, "ConfigMap", data).await;
        apply(&cluster, &manifest).await.unwrap()["spec"]["template"].take()
    };
    let first = template_after(json!({"file": "1", "variable": "1"})).await;
    assert_eq!(template_after(json!({"file": "1", "variable": "2"})).await, first);
    let edited = template_after(json!({"file": "typo"})).await;
    assert_ne!(edited, first);
    api(&cluster, "ConfigMap").delete("web", &Default::default()).await.unwrap();
    let orphaned = apply(&cluster, &manifest).await.unwrap();
    assert_eq!(orphaned["spec"]["template"], edited, "no pod could start without the ConfigMap");

    let replacement = serde_json::from_value(manifest.clone()).unwrap();
    let replaced = api(&cluster, "Deployment").replace("web", &PostParams::default(), &replacement).await;
    assert_eq!(replaced.unwrap().data["spec"]["template"], edited);
    assert_eq!(template_after(json!({"file": "1"})).await, first);
    assert_eq!(
        template_after(json!({})).await,
        first,
        "new pods would get an empty directory for their file"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undone_edit_replaces_an_old_pod_that_has_restarted_with_it() {
    let cluster = cluster().await;
    create_sources(&cluster).await;
    let mut manifest = workload("StatefulSet");
    manifest["spec"]["updateStrategy"] = json!({"type": "OnDelete"});
    apply(&cluster, &manifest).await.unwrap();
    let pods = api(&cluster, "Pod");
    until("a pod", async || pods.get_opt("web-0").await.unwrap()).await;
    let hash_after_undo = async |started_at: &str| {
        edit(&cluster, "ConfigMap", json!({"file": "typo"})).await;
        apply(&cluster, &manifest).await.unwrap();
        let container = json!({
            "name": "c", "image": "i", "imageID": "", "ready": true, "restartCount": 0,
            "state": {"running": {"startedAt": started_at}},
        });
        let patch = Patch::Merge(json!({"status": {"containerStatuses": [container]}}));
        pods.patch_status("web-0", &PatchParams::default(), &patch).await.unwrap();
        // A list waits for the cache, which admission reads.
        pods.list(&Default::default()).await.unwrap();
        edit(&cluster, "ConfigMap", json!({"file": "1"})).await;
        hash(&apply(&cluster, &manifest).await.unwrap())
    };
    assert_eq!(hash_after_undo("2020-01-01T00:00:00Z").await, None);
    assert!(hash_after_undo("2200-01-01T00:00:00Z").await.unwrap().starts_with("undone="));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_that_cannot_take_an_edit_back_says_so() {
    let cluster = cluster().await;
    create_sources(&cluster).await;
    let first = apply(&cluster, &workload("Deployment")).await.unwrap();
    edit(&cluster, "ConfigMap", json!({"file": "2"})).await;
    let second = apply(&cluster, &workload("Deployment")).await.unwrap();
    for (revision, is_warned) in [(first, true), (second, false)] {
        let undo =
            json!([{"op": "replace", "path": "/spec/template", "value": revision["spec"]["template"]}]);
        let undo = Patch::<()>::Json(serde_json::from_value(undo).unwrap());
        let deployments = kube::core::Request::new(api(&cluster, "Deployment").resource_url());
        let request = deployments.patch("web", &PatchParams::default(), &undo).unwrap();
        let response = cluster.client.send(request.map(Into::into)).await.unwrap();
        assert!(response.status().is_success());
        assert_eq!(format!("{:?}", response.headers()).contains("--to-revision"), is_warned);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_variable_counts_only_in_a_write_that_asks_for_it() {
    let cluster = cluster().await;
    create_sources(&cluster).await;
    let plain = workload("Deployment");
    let mut asking = plain.clone();
    let spec = &plain["spec"]["template"]["spec"];
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": spec});
    for object in [&mut asking, &mut pod] {
        pod_settings::request(object, &[Group::Start]);
        apply(&cluster, object).await.unwrap();
        assert!(apply(&cluster, object).await.unwrap()["metadata"]["annotations"][REFRESH].is_null());
    }

    edit(&cluster, "ConfigMap", json!({"file": "1", "variable": "2"})).await;
    assert_eq!(hash(&apply(&cluster, &plain).await.unwrap()), None);
    let refreshed = hash(&apply(&cluster, &asking).await.unwrap()).unwrap();
    assert_eq!(hash(&apply(&cluster, &plain).await.unwrap()), Some(refreshed));
    assert!(apply(&cluster, &pod).await.unwrap_err().to_string().contains("created again"));

    asking["metadata"]["annotations"][REFRESH] = json!("all");
    assert!(apply(&cluster, &asking).await.unwrap_err().to_string().contains("expected sub-paths"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_hash_of_a_secret_cannot_be_computed_in_another_cluster() {
    let baseline = async || {
        let cluster = cluster().await;
        create_sources(&cluster).await;
        let created = apply(&cluster, &workload("DaemonSet")).await.unwrap();
        created["metadata"]["annotations"]["sampan.dev/settings-baseline"].clone()
    };
    assert_ne!(baseline().await, baseline().await);
}
