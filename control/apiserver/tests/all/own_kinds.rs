//! The kinds whose definitions are part of the program.

use sampan_apiserver::UserInfo;
use serde_json::json;

use crate::harness::cluster;

const RELEASES: &str = "/apis/sampan.dev/v1/releases";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

#[tokio::test]
async fn releases_are_served_without_a_stored_definition_and_not_to_nodes() {
    let cluster = cluster().await;
    let release = |spec| json!({"apiVersion": "sampan.dev/v1", "kind": "Release", "metadata": {"name": "shop"}, "spec": spec});
    for spec in
        [json!({"interval": "soon"}), json!({"url": "ftp://a"}), json!({"window": {"days": ["someday"]}})]
    {
        cluster.post(RELEASES, &release(spec)).await.refusal(422, "Invalid");
    }
    cluster
        .post(RELEASES, &release(json!({"interval": "1m30s", "window": {"days": ["Mon"]}})))
        .await
        .expect(201);
    let status = json!({"status": {"current": {"version": "1"}, "failed": [{"version": "2"}]}});
    cluster.patch(&format!("{RELEASES}/shop/status"), "merge-patch", &status).await.expect(200);
    let table = cluster.get_as(RELEASES, "application/json;as=Table;v=v1;g=meta.k8s.io").await.expect(200);
    let cells = &table["rows"][0]["cells"];
    assert_eq!((&cells[1], &cells[3]), (&json!("1"), &json!("2")), "{table}");

    assert_eq!(cluster.get(DEFINITIONS).await.expect(200)["items"], json!([]));
    let document = cluster.get("/openapi/v3/apis/sampan.dev/v1").await.expect(200);
    assert!(document["components"]["schemas"]["dev.sampan.v1.Release"].is_object());
    cluster.acting_as(UserInfo::node("a")).get(RELEASES).await.refusal(403, "Forbidden");
}

#[tokio::test]
async fn embedded_definitions_are_valid_and_a_stored_copy_does_not_take_their_objects_along() {
    let cluster = cluster().await;
    let source = include_str!("../../src/definitions/own/releases.yaml");
    let definition = sampan_api::codec::yaml::decode(source).unwrap().value;
    cluster
        .post(RELEASES, &json!({"apiVersion": "sampan.dev/v1", "kind": "Release", "metadata": {"name": "a"}}))
        .await
        .expect(201);
    cluster.post(DEFINITIONS, &definition).await.expect(201);
    let path = format!("{DEFINITIONS}/releases.sampan.dev");
    cluster.delete(&path, &json!(null)).await.expect(200);
    let gone = async {
        while cluster.get(&path).await.code != 404 {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(crate::harness::TEST_TIMEOUT, gone).await.unwrap();
    cluster.get(&format!("{RELEASES}/a")).await.expect(200);
}

#[tokio::test]
async fn a_users_kind_with_the_same_plural_comes_first_in_discovery() {
    let cluster = cluster().await;
    let source = include_str!("../../src/definitions/own/releases.yaml").replace("sampan.dev", "zoo.example");
    cluster.post(DEFINITIONS, &sampan_api::codec::yaml::decode(&source).unwrap().value).await.expect(201);
    cluster.get("/apis/zoo.example/v1/releases").await.expect(200);
    let list = cluster.get("/apis").await.expect(200);
    let names: Vec<&str> =
        list["groups"].as_array().unwrap().iter().map(|group| group["name"].as_str().unwrap()).collect();
    assert!(names.ends_with(&["zoo.example", "sampan.dev"]), "{names:?}");
}

#[tokio::test]
async fn a_release_is_for_sites_from_its_creation_on_and_its_waves_are_validated() {
    let cluster = cluster().await;
    let release = |name, spec| json!({"apiVersion": "sampan.dev/v1", "kind": "Release", "metadata": {"name": name}, "spec": spec});
    let with =
        |batch| json!({"siteSelector": {}, "rolloutPolicy": {"deviceSelection": {"sequence": [batch]}}});
    for spec in [
        json!({"rolloutPolicy": {}}),
        with(json!({"limit": 0})),
        with(json!({"limit": "101%"})),
        with(json!({"successThreshold": "90"})),
    ] {
        cluster.post(RELEASES, &release("a", spec)).await.refusal(422, "Invalid");
    }
    for (name, spec) in
        [("a", with(json!({"limit": 1}))), ("b", with(json!({"limit": "10%"}))), ("c", json!({}))]
    {
        cluster.post(RELEASES, &release(name, spec)).await.expect(201);
    }
    let other = json!({"matchLabels": {"kind": "shop"}});
    for (name, selector, code) in [("a", other.clone(), 200), ("b", json!(null), 422), ("c", other, 422)] {
        let patch = json!({"spec": {"siteSelector": selector, "rolloutPolicy": null}});
        cluster.patch(&format!("{RELEASES}/{name}"), "merge-patch", &patch).await.expect(code);
    }
    let of_sites = "/apis/sampan.dev/v1/sitereleases";
    cluster.get(of_sites).await.expect(200);
    cluster.acting_as(UserInfo::node("a")).get(of_sites).await.refusal(403, "Forbidden");
}
