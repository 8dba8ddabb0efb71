//! On a small machine, large objects are read from the store for each response; clients see no difference.

use std::sync::Arc;

use sampan_resources::MemoryPlan;
use sampan_store::MemoryStore;
use serde_json::{Value, json};

use crate::harness::{Cluster, cluster_with, names};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn small() -> Cluster {
    cluster_with(Arc::new(MemoryStore::new()), |config| config.memory = MemoryPlan::new(64 << 20)).await
}

fn map(name: &str, letter: &str) -> Value {
    json!({"metadata": {"name": name}, "data": {"k": letter.repeat(400 << 10)}})
}

/// The name and the letter of a ConfigMap whose data is whole.
fn content(map: &Value) -> String {
    let data = map["data"]["k"].as_str().unwrap();
    assert!(data.len() == 400 << 10 || data == "v");
    format!("{}={}", map["metadata"]["name"].as_str().unwrap(), &data[..1])
}

fn contents(list: &Value) -> Vec<String> {
    list["items"].as_array().unwrap().iter().map(content).collect()
}

#[tokio::test]
async fn pages_are_cut_by_size_and_show_one_revision() {
    let c = small().await;
    for name in ["a", "b", "c", "d", "e", "f", "g"] {
        c.post(MAPS, &map(name, "x")).await.expect(201);
    }
    let mut page = c.get(&format!("{MAPS}?limit=500")).await.expect(200);
    let mut pages = vec![contents(&page).join(" ")];
    c.put(&format!("{MAPS}/e"), &map("e", "y")).await.expect(200);
    while let Some(token) = page["metadata"]["continue"].as_str() {
        page = c.get(&format!("{MAPS}?limit=500&continue={token}")).await.expect(200);
        pages.push(contents(&page).join(" "));
    }
    assert_eq!(pages, ["a=x b=x c=x", "d=x e=x f=x", "g=x"]);
    assert_eq!(contents(&c.get(MAPS).await.expect(200)).join(" "), "a=x b=x c=x d=x e=y f=x g=x");
    assert_eq!(content(&c.get(&format!("{MAPS}/e?resourceVersion=0")).await.expect(200)), "e=y");

    let deleted = c.delete(MAPS, &Value::Null).await;
    assert_eq!(names(&deleted.expect(200)), ["a", "b"]);
    assert!(deleted.warnings()[0].contains("5 more objects were deleted"));
    assert!(names(&c.get(MAPS).await.expect(200)).is_empty());
}

#[tokio::test]
async fn a_late_watcher_gets_each_state_in_order_or_an_error_if_it_is_compacted() {
    let c = small().await;
    c.post(MAPS, &map("a", "1")).await.expect(201);
    let path = format!("{MAPS}?watch=true");
    let (mut late, mut too_late) = (c.watch(&path).await, c.watch(&path).await);
    c.config_map("small", json!({})).await;
    for letter in ["2", "3"] {
        c.put(&format!("{MAPS}/a"), &map("a", letter)).await.expect(200);
    }
    c.delete(&format!("{MAPS}/a"), &Value::Null).await.expect(200);
    c.config_map("last", json!({})).await;
    for expected in
        ["ADDED a=1", "ADDED small=v", "MODIFIED a=2", "MODIFIED a=3", "DELETED a=3", "ADDED last=v"]
    {
        let event = late.next().await.unwrap();
        assert_eq!(format!("{} {}", event["type"].as_str().unwrap(), content(&event["object"])), expected);
    }
    c.storage.compact(c.storage.revision()).await.unwrap();
    assert_eq!(too_late.next().await.unwrap()["object"]["code"], 410);
    assert!(too_late.next().await.is_none());
}

#[tokio::test]
async fn custom_resources_are_selected_by_their_fields() {
    let c = small().await;
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    c.post(definitions, &crate::custom_resources::definition()).await.expect(201);
    let widgets = "/apis/example.com/v1/namespaces/default/widgets";
    let parts = json!([{"name": "x".repeat(100 << 10)}]);
    for color in ["red", "blue"] {
        let spec = json!({"color": color, "parts": parts});
        let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": color}, "spec": spec});
        c.post(widgets, &widget).await.expect(201);
    }
    let list = c.get(&format!("{widgets}?fieldSelector=spec.color%3Dblue")).await.expect(200);
    assert_eq!(names(&list), ["blue"]);
    assert!(list["items"][0]["spec"]["parts"] == parts);
}
