//! Custom resources: what a definition makes the server serve, from the moment it is accepted until it is gone.

use std::sync::Arc;

use http::Method;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ApiResource, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::GroupVersionKind;
use sampan_store::{MemoryStore, Storage};
use serde_json::{Value, json};

use crate::harness::{Cluster, brief, cluster, cluster_over, names};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

fn version(name: &str) -> Value {
    json!({
        "name": name, "served": true, "storage": name == "v1",
        "schema": {"openAPIV3Schema": {
            "type": "object",
            "description": "A widget.",
            "properties": {
                "spec": {"type": "object", "properties": {
                    "size": {"type": "integer", "minimum": 1, "description": "How large it is."},
                    "color": {"type": "string", "default": "red"},
                    "replicas": {"type": "integer"},
                    "parts": {
                        "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                        "items": {"type": "object", "required": ["name"], "properties": {
                            "name": {"type": "string"}, "weight": {"type": "integer"},
                        }},
                    },
                }},
                "status": {"type": "object", "properties": {
                    "replicas": {"type": "integer"}, "selector": {"type": "string"},
                }},
            },
        }},
        "subresources": {"status": {}, "scale": {
            "specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas",
            "labelSelectorPath": ".status.selector",
        }},
        "selectableFields": [{"jsonPath": ".spec.color"}],
        "additionalPrinterColumns": [
            {"name": "Size", "type": "integer", "jsonPath": ".spec.size"},
            {"name": "Color", "type": "string", "jsonPath": ".spec.color", "priority": 1},
        ],
    })
}

pub(crate) fn definition() -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["wd"], "categories": ["all"]},
            "versions": [version("v1")],
        },
    })
}

fn widget(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": spec})
}

async fn defined() -> Cluster {
    let c = cluster().await;
    c.post(DEFINITIONS, &definition()).await.expect(201);
    c
}

/// Waits until a definition has a condition with this status; the definition then.
async fn condition(c: &Cluster, name: &str, kind: &str, status: &str) -> Value {
    let mut watch = c.watch(&format!("{DEFINITIONS}?watch=true&fieldSelector=metadata.name={name}")).await;
    loop {
        let event = watch.next().await.expect("the definition's condition");
        let conditions = event["object"]["status"]["conditions"].as_array().cloned().unwrap_or_default();
        if conditions.iter().any(|c| c["type"] == kind && c["status"] == status) {
            return event["object"].clone();
        }
    }
}

#[tokio::test]
async fn a_number_keeps_its_last_digit() {
    let c = cluster().await;
    let mut definition = definition();
    let schema = &mut definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    schema["properties"]["spec"]["properties"]["latitude"] = json!({"type": "number"});
    c.post(DEFINITIONS, &definition).await.expect(201);

    // The quick way to parse a number gives 51.24817837550541.
    let latitude = 51.248_178_375_505_404;
    c.post(WIDGETS, &widget("a", json!({"latitude": latitude}))).await.expect(201);
    let stored = c.get(&format!("{WIDGETS}/a")).await.expect(200);
    assert_eq!(stored["spec"]["latitude"], latitude);
}

#[tokio::test]
async fn a_resource_is_served_from_its_definition_to_the_definitions_end() {
    let c = cluster().await;
    let index = c.get("/openapi/v3").await.expect(200);
    c.get(WIDGETS).await.refusal(404, "NotFound");
    c.post(DEFINITIONS, &definition()).await.expect(201);

    let made = c.post(WIDGETS, &widget("a", json!({"size": 1}))).await.expect(201);
    assert_eq!((&made["spec"]["color"], &made["metadata"]["generation"]), (&json!("red"), &json!(1)));
    assert_eq!(names(&c.get(WIDGETS).await.expect(200)), ["a"]);
    let mut watch = c.watch(&format!("{WIDGETS}?watch=true")).await;
    assert_eq!(watch.brief().await, "ADDED a");
    let patch = json!({"spec": {"size": 2}});
    let patched = c.patch(&format!("{WIDGETS}/a"), "merge-patch", &patch).await.expect(200);
    assert_eq!(patched["metadata"]["generation"], 2);
    assert_eq!(watch.brief().await, "MODIFIED a");
    c.patch(&format!("{WIDGETS}/a"), "strategic-merge-patch", &patch)
        .await
        .refusal(415, "UnsupportedMediaType");
    let patch = json!([{"op": "replace", "path": "/spec/size", "value": 3}]);
    c.patch(&format!("{WIDGETS}/a"), "json-patch", &patch).await.expect(200);

    let list = c.get("/apis/example.com/v1").await.expect(200);
    assert_eq!(list["resources"][0]["name"], "widgets");
    assert_eq!(list["resources"][0]["shortNames"], json!(["wd"]));
    let aggregated = c.get_as("/apis", AGGREGATED).await.expect(200).to_string();
    assert!(aggregated.contains("\"widgets\""), "{aggregated}");
    let has_metrics = async || String::from_utf8_lossy(&c.get("/metrics").await.text).contains("widgets");
    assert!(has_metrics().await);

    let before = c.get(DEFINITIONS).await.expect(200)["metadata"]["resourceVersion"].clone();
    let since = format!("{DEFINITIONS}?watch=true&resourceVersion={}", before.as_str().unwrap());
    c.delete(&format!("{DEFINITIONS}/widgets.example.com"), &Value::Null).await.expect(200);
    let rest: Vec<String> = watch.all().await.iter().map(brief).collect();
    assert!(rest.contains(&"DELETED a".to_owned()), "{rest:?}");
    let mut gone = c.watch(&since).await;
    while gone.brief().await != "DELETED widgets.example.com" {}
    c.get(WIDGETS).await.refusal(404, "NotFound");
    c.get("/apis/example.com").await.refusal(404, "NotFound");
    assert_eq!(c.get("/openapi/v3").await.expect(200), index);
    assert!(!has_metrics().await);
}

#[tokio::test]
async fn every_server_over_a_store_serves_what_is_defined_at_once_and_after_a_restart() {
    let storage: Arc<dyn Storage> = Arc::new(MemoryStore::new());
    let first = cluster_over(Arc::clone(&storage), None).await;
    let second = cluster_over(Arc::clone(&storage), None).await;
    first.post(DEFINITIONS, &definition()).await.expect(201);
    second.post(WIDGETS, &widget("a", json!({}))).await.expect(201);
    assert_eq!(names(&first.get(WIDGETS).await.expect(200)), ["a"]);
    let restarted = cluster_over(storage, None).await;
    assert_eq!(names(&restarted.get(&format!("{WIDGETS}?resourceVersion=0")).await.expect(200)), ["a"]);
}

#[tokio::test]
async fn a_definition_is_established_and_says_what_it_got() {
    let c = defined().await;
    let established = condition(&c, "widgets.example.com", "Established", "True").await;
    let status = &established["status"];
    assert_eq!(status["storedVersions"], json!(["v1"]));
    assert_eq!(
        status["acceptedNames"],
        json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList",
            "shortNames": ["wd"], "categories": ["all"]})
    );
    let mut other = definition();
    other["metadata"]["name"] = "gadgets.example.com".into();
    other["spec"]["names"] = json!({"plural": "gadgets", "kind": "Gadget", "shortNames": ["wd"]});
    c.post(DEFINITIONS, &other).await.expect(201);
    let refused = condition(&c, "gadgets.example.com", "NamesAccepted", "False").await;
    let conditions = refused["status"]["conditions"].as_array().unwrap();
    assert_eq!(conditions[0]["reason"], "ShortNamesConflict");
    assert_eq!(conditions[0]["message"], "\"wd\" is already in use");
    c.get("/apis/example.com/v1/gadgets").await.refusal(404, "NotFound");
    // The name is free once its owner is gone.
    c.delete(&format!("{DEFINITIONS}/widgets.example.com"), &Value::Null).await.expect(200);
    condition(&c, "gadgets.example.com", "Established", "True").await;
    c.get("/apis/example.com/v1/gadgets").await.expect(200);
}

#[tokio::test]
async fn objects_are_checked_by_their_schema() {
    let c = defined().await;
    let strict = format!("{WIDGETS}?fieldValidation=Strict");
    let unknown = widget("a", json!({"size": 1, "sise": 2}));
    assert_eq!(
        c.post(&strict, &unknown).await.refusal(400, "BadRequest"),
        "Widget in version \"v1\" cannot be handled as a Widget: strict decoding error: unknown field \"spec.sise\""
    );
    let warned = c.post(WIDGETS, &unknown).await;
    assert_eq!(warned.warnings(), ["299 - \"unknown field \\\"spec.sise\\\"\""]);
    assert!(warned.expect(201)["spec"].get("sise").is_none());
    assert_eq!(
        c.post(WIDGETS, &widget("b", json!({"size": 0}))).await.refusal(422, "Invalid"),
        "Widget.example.com \"b\" is invalid: spec.size: Invalid value: 0: spec.size in body should be greater \
         than or equal to 1"
    );
    // A schema that became stricter leaves objects alone as long as they leave it alone.
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let stricter = json!([{"op": "replace", "path": "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/size/minimum", "value": 5}]);
    c.patch(&path, "json-patch", &stricter).await.expect(200);
    c.post(WIDGETS, &widget("c", json!({"size": 2}))).await.refusal(422, "Invalid");
    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    c.patch(&format!("{WIDGETS}/a"), "merge-patch", &labels).await.expect(200);
    c.patch(&format!("{WIDGETS}/a"), "merge-patch", &json!({"spec": {"size": 3}}))
        .await
        .refusal(422, "Invalid");
}

#[tokio::test]
async fn status_and_scale_are_apart_from_the_rest() {
    let c = defined().await;
    let mut object = widget("a", json!({"replicas": 2}));
    object["status"] = json!({"replicas": 7});
    assert!(c.post(WIDGETS, &object).await.expect(201).get("status").is_none());
    let status = json!({"status": {"replicas": 1, "selector": "app=a"}, "spec": {"replicas": 9}});
    let written = c.patch(&format!("{WIDGETS}/a/status"), "merge-patch", &status).await.expect(200);
    assert_eq!((&written["spec"]["replicas"], &written["metadata"]["generation"]), (&json!(2), &json!(1)));
    let scale = c.get(&format!("{WIDGETS}/a/scale")).await.expect(200);
    assert_eq!(
        (&scale["spec"], &scale["status"]),
        (&json!({"replicas": 2}), &json!({"replicas": 1, "selector": "app=a"}))
    );
    let more = json!({"spec": {"replicas": 3}});
    c.patch(&format!("{WIDGETS}/a/scale"), "merge-patch", &more).await.expect(200);
    let scaled = c.get(&format!("{WIDGETS}/a")).await.expect(200);
    assert_eq!((&scaled["spec"]["replicas"], &scaled["status"]["replicas"]), (&json!(3), &json!(1)));
}

#[tokio::test]
async fn objects_are_shown_selected_and_explained_by_their_definition() {
    let c = defined().await;
    c.post(WIDGETS, &widget("a", json!({"size": 1}))).await.expect(201);
    c.post(WIDGETS, &widget("b", json!({"size": 2, "color": "blue"}))).await.expect(201);
    let table = c.get_as(WIDGETS, TABLE).await.expect(200);
    let titles: Vec<&Value> =
        table["columnDefinitions"].as_array().unwrap().iter().map(|column| &column["name"]).collect();
    assert_eq!(titles, ["Name", "Size", "Color"]);
    assert_eq!(table["rows"][1]["cells"], json!(["b", 2, "blue"]));
    let blue = c.get(&format!("{WIDGETS}?fieldSelector=spec.color%3Dblue")).await.expect(200);
    assert_eq!(names(&blue), ["b"]);
    c.get(&format!("{WIDGETS}?fieldSelector=spec.size%3D1")).await.refusal(400, "BadRequest");
    let document = c.get("/openapi/v3/apis/example.com/v1").await.expect(200);
    let schema = &document["components"]["schemas"]["com.example.v1.Widget"];
    assert_eq!(schema["properties"]["spec"]["properties"]["size"]["description"], "How large it is.");
    assert_eq!(
        schema["x-kubernetes-group-version-kind"],
        json!([{"group": "example.com", "version": "v1", "kind": "Widget"}])
    );
    let patches = &document["paths"]["/apis/example.com/v1/namespaces/{namespace}/widgets/{name}"]["patch"]["requestBody"]
        ["content"];
    assert!(patches["application/merge-patch+json"].is_object());
    assert!(patches.get("application/strategic-merge-patch+json").is_none());
    let old = c.get("/openapi/v2").await.expect(200);
    assert_eq!(old["definitions"]["com.example.v1.Widget"]["properties"]["spec"]["type"], "object");
}

#[tokio::test]
async fn many_can_apply_parts_of_one_object() {
    let c = defined().await;
    let apply = async |manager: &str, spec: Value| {
        let path = format!("{WIDGETS}/a?fieldManager={manager}&fieldValidation=Strict");
        let headers = [("content-type", "application/apply-patch+yaml")];
        c.ask(Method::PATCH, &path, &headers, widget("a", spec).to_string()).await
    };
    apply("one", json!({"size": 1, "parts": [{"name": "x", "weight": 1}]})).await.expect(201);
    let both = apply("two", json!({"parts": [{"name": "y", "weight": 2}]})).await.expect(200);
    assert_eq!(both["spec"]["parts"], json!([{"name": "x", "weight": 1}, {"name": "y", "weight": 2}]));
    assert_eq!(both["metadata"]["managedFields"].as_array().unwrap().len(), 2);
    let refused = apply("two", json!({"size": 2})).await.refusal(409, "Conflict");
    assert!(refused.contains("conflict with \"one\": .spec.size"), "{refused}");
    let unknown = apply("one", json!({"size": 1, "pats": []})).await.refusal(500, "");
    assert!(unknown.ends_with(".spec.pats: field not declared in schema"), "{unknown}");
    let less = apply("one", json!({"size": 1})).await.expect(200);
    assert_eq!(less["spec"]["parts"], json!([{"name": "y", "weight": 2}]));
}

#[tokio::test]
async fn versions_share_their_objects() {
    let c = cluster().await;
    let mut two = definition();
    let mut beta = version("v1beta1");
    beta["deprecated"] = true.into();
    two["spec"]["versions"].as_array_mut().unwrap().push(beta);
    c.post(DEFINITIONS, &two).await.expect(201);
    let old = WIDGETS.replace("/v1/", "/v1beta1/");
    let made = c.post(&old, &json!({"metadata": {"name": "a"}, "spec": {"size": 1}})).await;
    assert_eq!(made.warnings(), ["299 - \"example.com/v1beta1 Widget is deprecated\""]);
    assert_eq!(made.expect(201)["apiVersion"], "example.com/v1beta1");
    assert_eq!(c.get(&format!("{WIDGETS}/a")).await.expect(200)["apiVersion"], "example.com/v1");
    let group = c.get("/apis/example.com").await.expect(200);
    assert_eq!(group["preferredVersion"]["version"], "v1");
}

#[tokio::test]
async fn finalizers_hold_objects_and_their_definition() {
    let c = defined().await;
    let mut held = widget("a", json!({}));
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    c.post(WIDGETS, &held).await.expect(201);
    let path = format!("{DEFINITIONS}/widgets.example.com");
    c.delete(&path, &Value::Null).await.expect(200);
    let ending = condition(&c, "widgets.example.com", "Terminating", "True").await;
    assert_eq!(ending["metadata"]["finalizers"], json!(["customresourcecleanup.apiextensions.k8s.io"]));
    let mut watch = c.watch(&format!("{WIDGETS}?watch=true")).await;
    while watch.next().await.unwrap()["object"]["metadata"].get("deletionTimestamp").is_none() {}
    c.post(WIDGETS, &widget("b", json!({}))).await.refusal(405, "MethodNotAllowed");
    let mut end = c.watch(&format!("{DEFINITIONS}?watch=true")).await;
    c.patch(&format!("{WIDGETS}/a"), "merge-patch", &json!({"metadata": {"finalizers": null}}))
        .await
        .expect(200);
    while end.brief().await != "DELETED widgets.example.com" {}
}

#[tokio::test]
async fn definitions_of_old_charts_are_taken_with_a_warning() {
    let c = cluster().await;
    let old = json!({
        "apiVersion": "apiextensions.k8s.io/v1beta1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {"group": "example.com", "version": "v1", "names": {"plural": "widgets", "kind": "Widget"}},
    });
    let path = DEFINITIONS.replace("/v1/", "/v1beta1/");
    let made = c.post(&format!("{path}?fieldValidation=Strict"), &old).await;
    assert!(made.warnings()[0].contains("use apiextensions.k8s.io/v1 CustomResourceDefinition"), "{made:?}");
    made.expect(201);
    let kept = c.post(WIDGETS, &widget("a", json!({"any": {"thing": 1}}))).await.expect(201);
    assert_eq!(kept["spec"], json!({"any": {"thing": 1}}));
}

#[tokio::test]
async fn a_client_library_works_with_custom_resources() {
    let c = cluster().await;
    let definitions: Api<CustomResourceDefinition> = Api::all(c.client());
    let made: CustomResourceDefinition = serde_json::from_value(definition()).unwrap();
    definitions.create(&PostParams::default(), &made).await.unwrap();
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("example.com", "v1", "Widget"));
    let widgets: Api<DynamicObject> = Api::default_namespaced_with(c.client(), &kind);
    let object = DynamicObject::new("a", &kind).data(json!({"spec": {"size": 1}}));
    widgets.create(&PostParams::default(), &object).await.unwrap();
    let patch = Patch::Merge(json!({"spec": {"size": 2}}));
    let patched = widgets.patch("a", &PatchParams::default(), &patch).await.unwrap();
    assert_eq!(patched.data["spec"]["size"], 2);
    assert_eq!(widgets.list_metadata(&Default::default()).await.unwrap().items.len(), 1);
}
