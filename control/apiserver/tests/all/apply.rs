//! Server-side apply and managed fields, as clients see them.

use http::Method;
use kube::api::{Api, Patch, PatchParams};
use sampan_apiserver::UserInfo;
use serde_json::{Value, json};

use crate::harness::{Answer, Cluster, cluster};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

async fn apply(cluster: &Cluster, path: &str, query: &str, config: &Value) -> Answer {
    let headers = [("content-type", "application/apply-patch+yaml")];
    cluster.ask(Method::PATCH, &format!("{path}?{query}"), &headers, config.to_string()).await
}

fn map(data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data})
}

/// Manager, operation and subresource of each entry, by name. The server's order depends on timestamps in whole seconds.
fn managers(object: &Value) -> Vec<String> {
    let entries = object["metadata"]["managedFields"].as_array();
    let text = |entry: &Value, name: &str| entry[name].as_str().unwrap_or_default().to_owned();
    let shown = |entry: &Value| {
        let words = [text(entry, "manager"), text(entry, "operation"), text(entry, "subresource")];
        words.join(" ").trim_end().to_owned()
    };
    let mut all: Vec<String> = entries.into_iter().flatten().map(shown).collect();
    all.sort();
    all
}

/// The fields that a manager owns.
fn fields_of<'a>(object: &'a Value, manager: &str) -> &'a Value {
    let entries = object["metadata"]["managedFields"].as_array().unwrap();
    &entries.iter().find(|entry| entry["manager"] == manager).unwrap()["fieldsV1"]
}

fn deployment(replicas: u32) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "a", "image": "i"}]}}}})
}

#[tokio::test]
async fn an_object_is_made_changed_and_left_alone_by_apply() {
    let cluster = cluster().await;
    let path = format!("{MAPS}/a");
    let first =
        apply(&cluster, &path, "fieldManager=m", &map(&json!({"a": "1", "b": "2"}))).await.expect(201);
    assert_eq!(managers(&first), ["m Apply"]);
    let same = apply(&cluster, &path, "fieldManager=m", &map(&json!({"a": "1", "b": "2"}))).await.expect(200);
    assert_eq!(same, first, "nothing was written");
    let dry = apply(&cluster, &path, "fieldManager=m&dryRun=All", &map(&json!({"b": "3"}))).await.expect(200);
    assert_eq!(dry["data"], json!({"b": "3"}));
    assert_eq!(cluster.get(&path).await.expect(200), first);
    let less = apply(&cluster, &path, "fieldManager=m", &map(&json!({"b": "2"}))).await.expect(200);
    assert_eq!(less["data"], json!({"b": "2"}));
    let yaml = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata: {b: '4'}\n";
    let headers = [("content-type", "application/apply-patch+yaml")];
    let more =
        cluster.ask(Method::PATCH, &format!("{path}?fieldManager=m"), &headers, yaml).await.expect(200);
    assert_eq!(more["data"], json!({"b": "4"}));
}

#[tokio::test]
async fn conflicts_are_refused_with_causes_and_can_be_forced() {
    let cluster = cluster().await;
    let path = format!("{DEPLOYMENTS}/web");
    cluster.post(&format!("{DEPLOYMENTS}?fieldManager=kubectl-create"), &deployment(1)).await.expect(201);
    let refused = apply(&cluster, &path, "fieldManager=m", &deployment(2)).await;
    let text = "Apply failed with 1 conflict: conflict with \"kubectl-create\" using apps/v1: .spec.replicas";
    assert_eq!(refused.refusal(409, "Conflict"), text);
    assert_eq!(
        refused.json()["details"]["causes"],
        json!([{"reason": "FieldManagerConflict", "field": ".spec.replicas",
            "message": "conflict with \"kubectl-create\" using apps/v1"}])
    );
    let forced = apply(&cluster, &path, "fieldManager=m&force=true", &deployment(2)).await.expect(200);
    assert_eq!((&forced["spec"]["replicas"], &forced["metadata"]["generation"]), (&json!(2), &json!(2)));
    assert_eq!(managers(&forced), ["kubectl-create Update", "m Apply"]);

    let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "web"},
        "spec": {"replicas": 3}});
    let conflict = apply(&cluster, &format!("{path}/scale"), "fieldManager=s", &scale).await;
    assert!(conflict.refusal(409, "Conflict").contains("conflict with \"m\": .spec.replicas"));
    let scaled =
        apply(&cluster, &format!("{path}/scale"), "fieldManager=s&force=true", &scale).await.expect(200);
    assert_eq!(scaled["spec"]["replicas"], 3);
    let status = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": 9}, "status": {"replicas": 3, "conditions": [{"type": "Available", "status": "True"}]}});
    let told = apply(&cluster, &format!("{path}/status"), "fieldManager=c", &status).await.expect(200);
    assert_eq!((&told["spec"]["replicas"], &told["status"]["replicas"]), (&json!(3), &json!(3)));
    assert_eq!(managers(&told), ["c Apply status", "kubectl-create Update", "m Apply", "s Apply scale"]);
}

#[tokio::test]
async fn requests_to_apply_need_a_manager_and_a_kind() {
    let cluster = cluster().await;
    let path = format!("{MAPS}/a");
    let config = map(&json!({}));
    assert_eq!(
        apply(&cluster, &path, "", &config).await.refusal(422, "Invalid"),
        "PatchOptions.meta.k8s.io \"\" is invalid: fieldManager: Required value: is required for apply patch"
    );
    let unknown = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "dta": {}});
    assert_eq!(
        apply(&cluster, &path, "fieldManager=m", &unknown).await.refusal(500, ""),
        "failed to create typed patch object (default/a; v1, Kind=ConfigMap): .dta: field not declared in schema"
    );
    let other = json!({"apiVersion": "v2", "kind": "ConfigMap", "metadata": {"name": "a"}});
    assert!(
        apply(&cluster, &path, "fieldManager=m", &other)
            .await
            .refusal(400, "BadRequest")
            .contains("expected: v1")
    );
    let managed =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "managedFields": []}});
    let refused = apply(&cluster, &path, "fieldManager=m", &managed).await;
    assert_eq!(refused.refusal(400, "BadRequest"), "metadata.managedFields must be nil");
    let missing =
        apply(&cluster, &format!("{DEPLOYMENTS}/web/status"), "fieldManager=m", &deployment(1)).await;
    missing.refusal(404, "NotFound");
    cluster.config_map("a", json!({})).await;
    let forced = cluster.patch(&format!("{path}?force=true"), "merge-patch", &json!({})).await;
    assert!(forced.refusal(422, "Invalid").contains("may not be specified for non-apply patch"));
}

#[tokio::test]
async fn every_write_keeps_managed_fields() {
    let cluster = cluster().await;
    let path = format!("{MAPS}/a");
    let agent = [("content-type", "application/json"), ("user-agent", "tool/v1 (linux)")];
    let object = map(&json!({"a": "1"}));
    let made = cluster.ask(Method::POST, MAPS, &agent, object.to_string()).await.expect(201);
    assert_eq!(managers(&made), ["tool Update"]);
    let patched =
        cluster.patch(&format!("{path}?fieldManager=p"), "merge-patch", &json!({"data": {"b": "2"}})).await;
    assert_eq!(managers(&patched.expect(200)), ["p Update", "tool Update"]);
    // A client that does not know managed fields does not remove them.
    let replaced =
        cluster.put(&format!("{path}?fieldManager=q"), &map(&json!({"a": "1", "b": "3"}))).await.expect(200);
    assert_eq!(managers(&replaced), ["q Update", "tool Update"]);

    // As client-go moves what was applied on the client's side.
    let version = replaced["metadata"]["resourceVersion"].clone();
    let mut entries = replaced["metadata"]["managedFields"].clone();
    for entry in entries.as_array_mut().unwrap() {
        entry["operation"] = "Apply".into();
    }
    let operations = json!([{"op": "replace", "path": "/metadata/managedFields", "value": entries},
        {"op": "replace", "path": "/metadata/resourceVersion", "value": version}]);
    let moved = cluster.patch(&path, "json-patch", &operations).await.expect(200);
    assert_eq!(managers(&moved), ["q Apply", "tool Apply"]);
    cluster.patch(&path, "json-patch", &operations).await.refusal(409, "Conflict");
}

#[tokio::test]
async fn what_the_cluster_makes_for_itself_is_tracked_from_the_first_apply_on() {
    let cluster = cluster().await;
    let controllers = cluster.acting_as(UserInfo::component("system:kube-controller-manager"));
    let path = format!("{MAPS}/a");
    let made = controllers.post(MAPS, &map(&json!({"a": "1"}))).await.expect(201);
    assert_eq!(managers(&made), Vec::<String>::new());
    let config =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "labels": {"x": "y"}}});
    let applied = apply(&cluster, &path, "fieldManager=m", &config).await.expect(200);
    assert_eq!(managers(&applied), ["before-first-apply Update", "m Apply"]);
    let changed = controllers.patch(&path, "merge-patch", &json!({"data": {"a": "2"}})).await.expect(200);
    assert_eq!(
        managers(&changed),
        ["before-first-apply Update", "kube-controller-manager Update", "m Apply"]
    );
    let of_controllers = json!({"f:data": {"f:a": {}}});
    assert_eq!(*fields_of(&changed, "kube-controller-manager"), of_controllers);
}

#[tokio::test]
async fn kube_applies() {
    let cluster = cluster().await;
    let maps: Api<k8s_openapi::api::core::v1::ConfigMap> = Api::default_namespaced(cluster.client());
    let params = PatchParams::apply("operator");
    let made = maps.patch("a", &params, &Patch::Apply(map(&json!({"a": "1"})))).await.unwrap();
    assert_eq!(made.metadata.managed_fields.unwrap()[0].manager.as_deref(), Some("operator"));
    let other = PatchParams::apply("other");
    let refused = maps.patch("a", &other, &Patch::Apply(map(&json!({"a": "2"})))).await.unwrap_err();
    assert!(refused.to_string().contains("conflict with \"operator\": .data.a"), "{refused}");
    let forced = maps.patch("a", &other.force(), &Patch::Apply(map(&json!({"a": "2"})))).await.unwrap();
    assert_eq!(forced.data.unwrap()["a"], "2");
}

#[tokio::test]
async fn custom_objects_merge_as_their_definition_says() {
    let cluster = cluster().await;
    let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
        "color": {"type": "string", "default": "red"},
        "hosts": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}},
        "rules": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["id"],
            "items": {"type": "object", "required": ["id"], "properties": {
                "id": {"type": "string"}, "to": {"type": "string"}}}},
        "any": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
    }}}});
    let definition = json!({"metadata": {"name": "routes.example.com"}, "spec": {
        "group": "example.com", "scope": "Namespaced", "names": {"plural": "routes", "kind": "Route"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]}});
    cluster.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await.expect(201);
    let path = "/apis/example.com/v1/namespaces/default/routes/a";
    let route = |spec: Value| json!({"apiVersion": "example.com/v1", "kind": "Route", "metadata": {"name": "a"}, "spec": spec});
    let one = route(json!({"hosts": ["x"], "rules": [{"id": "1", "to": "p"}], "any": {"k": {"l": 1}}}));
    let made = apply(&cluster, path, "fieldManager=one", &one).await.expect(201);
    assert_eq!(made["spec"]["color"], "red");
    let two = route(json!({"hosts": ["y"], "rules": [{"id": "2", "to": "q"}], "color": "blue"}));
    let both = apply(&cluster, path, "fieldManager=two", &two).await.expect(200);
    assert_eq!((&both["spec"]["hosts"], &both["spec"]["color"]), (&json!(["x", "y"]), &json!("blue")));
    let third =
        apply(&cluster, path, "fieldManager=three", &route(json!({"rules": [{"id": "1", "to": "z"}]}))).await;
    assert!(third.refusal(409, "Conflict").ends_with("conflict with \"one\": .spec.rules[id=\"1\"].to"));
    let less = apply(&cluster, path, "fieldManager=one", &route(json!({"hosts": ["x"]}))).await.expect(200);
    assert_eq!(
        less["spec"],
        json!({"hosts": ["x", "y"], "rules": [{"id": "2", "to": "q"}], "color": "blue"})
    );
    assert_eq!(*fields_of(&less, "one"), json!({"f:spec": {"f:hosts": {"v:\"x\"": {}}}}));
}
