//! Watches: order, selectors' edges, bookmarks, ends.

use std::sync::Arc;

use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::runtime::watcher::{self, Event, watcher};
use serde_json::{Value, json};

use crate::harness::{brief, cluster, take};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test]
async fn a_watch_begins_with_what_is_there_and_goes_on_with_what_happens() {
    let c = cluster().await;
    c.config_map("a", json!({})).await;
    let mut watch = c.watch(&format!("{MAPS}?watch=true")).await;
    assert_eq!(watch.brief().await, "ADDED a");
    c.config_map("b", json!({})).await;
    c.patch(&format!("{MAPS}/a"), "merge-patch", &json!({"data": {"k": "w"}})).await.expect(200);
    c.delete(&format!("{MAPS}/b"), &Value::Null).await.expect(200);
    assert_eq!(watch.brief().await, "ADDED b");
    let changed = watch.next().await.unwrap();
    assert_eq!(brief(&changed), "MODIFIED a");
    assert_eq!(changed["object"]["data"]["k"], "w");
    assert_eq!(changed["object"]["kind"], "ConfigMap");
    let gone = watch.next().await.unwrap();
    assert_eq!(brief(&gone), "DELETED b");
    // The last state, at the revision of the deletion.
    assert_eq!(gone["object"]["data"]["k"], "v");
    assert_eq!(gone["object"]["metadata"]["resourceVersion"], c.storage.revision().to_string());
}

#[tokio::test]
async fn a_watch_from_a_revision_repeats_and_misses_nothing() {
    let c = cluster().await;
    let mut revisions = Vec::new();
    for i in 0..5 {
        let made = c.config_map(&format!("n{i}"), json!({})).await;
        revisions.push(made["metadata"]["resourceVersion"].as_str().unwrap().to_owned());
    }
    for (i, revision) in revisions.iter().enumerate() {
        let mut watch =
            c.watch(&format!("{MAPS}?watch=true&resourceVersion={revision}&timeoutSeconds=60")).await;
        for expected in i + 1..5 {
            assert_eq!(watch.brief().await, format!("ADDED n{expected}"));
        }
    }
}

#[tokio::test]
async fn objects_enter_and_leave_a_selection() {
    let c = cluster().await;
    c.config_map("a", json!({"l": "x"})).await;
    let list = c.get(MAPS).await.expect(200);
    let from = list["metadata"]["resourceVersion"].as_str().unwrap();
    let mut watch = c.watch(&format!("{MAPS}?watch=true&resourceVersion={from}&labelSelector=l%3Dx")).await;
    let label = |value: Value| json!({"metadata": {"labels": {"l": value}}});
    for (value, expected) in [(json!("y"), "DELETED a"), (json!("x"), "ADDED a"), (json!("z"), "DELETED a")] {
        c.patch(&format!("{MAPS}/a"), "merge-patch", &label(value)).await.expect(200);
        assert_eq!(watch.brief().await, expected);
    }
    // Objects that never were in the selection cause no events.
    c.delete(&format!("{MAPS}/a"), &Value::Null).await.expect(200);
    c.config_map("b", json!({"l": "x"})).await;
    assert_eq!(watch.brief().await, "ADDED b");
}

#[tokio::test]
async fn a_watch_of_one_name_gets_no_events_of_others() {
    let c = cluster().await;
    let mut watch = c.watch(&format!("{MAPS}?watch=true&fieldSelector=metadata.name%3Db")).await;
    c.config_map("a", json!({})).await;
    c.config_map("b", json!({})).await;
    assert_eq!(watch.brief().await, "ADDED b");
}

#[tokio::test]
async fn initial_events_end_with_a_marked_bookmark() {
    let c = cluster().await;
    c.config_map("a", json!({})).await;
    c.config_map("b", json!({})).await;
    let query =
        "watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut watch = c.watch(&format!("{MAPS}?{query}")).await;
    assert_eq!(watch.brief().await, "ADDED a");
    assert_eq!(watch.brief().await, "ADDED b");
    let bookmark = watch.next().await.unwrap();
    assert_eq!(bookmark["type"], "BOOKMARK");
    assert_eq!(bookmark["object"]["kind"], "ConfigMap");
    assert_eq!(bookmark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    assert_eq!(bookmark["object"]["metadata"]["resourceVersion"], c.storage.revision().to_string());
    c.config_map("c", json!({})).await;
    assert_eq!(watch.brief().await, "ADDED c");
}

#[tokio::test]
async fn a_watch_ends_when_asked_to_with_a_bookmark_before() {
    let c = cluster().await;
    let made = c.config_map("a", json!({})).await;
    let from = made["metadata"]["resourceVersion"].as_str().unwrap();
    // Progress elsewhere moves the bookmark.
    c.post("/api/v1/namespaces/default/secrets", &json!({"metadata": {"name": "s"}})).await.expect(201);
    let query = format!("watch=true&resourceVersion={from}&allowWatchBookmarks=true&timeoutSeconds=3");
    let events = c.watch(&format!("{MAPS}?{query}")).await.all().await;
    assert_eq!(events.len(), 1, "{events:?}");
    assert_eq!(events[0]["type"], "BOOKMARK");
    let marked: u64 = events[0]["object"]["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
    assert!(marked > from.parse().unwrap());
    let events =
        c.watch(&format!("{MAPS}?watch=true&resourceVersion={from}&timeoutSeconds=1")).await.all().await;
    assert!(events.is_empty(), "{events:?}");
}

#[tokio::test]
async fn a_watch_from_before_history_gets_the_error_expired() {
    let c = cluster().await;
    for i in 0..1100 {
        c.patch_or_make(i).await;
    }
    // A list that is current: the cache has seen it all.
    c.get(MAPS).await.expect(200);
    // The store remembers more than the cache, until it is compacted.
    assert_eq!(c.watch(&format!("{MAPS}?watch=true&resourceVersion=1")).await.brief().await, "ADDED a");
    c.storage.compact(c.storage.revision()).await.unwrap();
    let events = c.watch(&format!("{MAPS}?watch=true&resourceVersion=1")).await.all().await;
    assert_eq!(events.len(), 1);
    assert_eq!(events[0]["type"], "ERROR");
    assert_eq!(events[0]["object"]["code"], 410);
    assert_eq!(events[0]["object"]["reason"], "Expired");
}

impl crate::harness::Cluster {
    async fn patch_or_make(&self, i: usize) {
        if i == 0 {
            self.config_map("a", json!({})).await;
        } else {
            let patch = json!({"data": {"k": i.to_string()}});
            self.patch(&format!("{MAPS}/a"), "merge-patch", &patch).await.expect(200);
        }
    }
}

#[tokio::test]
async fn a_watcher_that_does_not_read_is_cut_off_and_the_others_are_not_delayed() {
    let c = cluster().await;
    let mut deaf = c.watch(&format!("{MAPS}?watch=true")).await;
    let marked = c.watch(&format!("{MAPS}?watch=true&allowWatchBookmarks=true&timeoutSeconds=3")).await;
    let bookmark_due = tokio::time::Instant::now() + std::time::Duration::from_secs(1);
    let mut keen = c.watch(&format!("{MAPS}?watch=true")).await;
    for i in 0..1500 {
        c.patch_or_make(i).await;
        keen.next().await.unwrap();
    }
    let mut heard = 0;
    while deaf.next().await.is_some() {
        heard += 1;
    }
    assert!(heard < 1500, "{heard}");
    // A bookmark that is due would tell the client that it has missed nothing.
    tokio::time::sleep_until(bookmark_due).await;
    assert!(marked.all().await.iter().all(|event| event["type"] != "BOOKMARK"));
}

#[tokio::test]
async fn a_watch_may_be_of_tables() {
    let c = cluster().await;
    c.config_map("a", json!({})).await;
    let mut watch =
        c.watch_as(&format!("{MAPS}?watch=true"), "application/json;as=Table;v=v1;g=meta.k8s.io").await;
    let first = watch.next().await.unwrap();
    assert_eq!(first["object"]["kind"], "Table");
    assert_eq!(first["object"]["rows"][0]["cells"][0], "a");
    assert!(!first["object"]["columnDefinitions"].as_array().unwrap().is_empty());
    c.config_map("b", json!({})).await;
    let second = watch.next().await.unwrap();
    assert_eq!(second["object"]["rows"][0]["object"]["metadata"]["name"], "b");
    assert!(second["object"]["columnDefinitions"].as_array().unwrap().is_empty());
}

#[tokio::test]
async fn watchers_of_one_selection_get_their_own_forms_and_outlive_each_other() {
    let c = cluster().await;
    let mut watches = Vec::new();
    for kind in ["ConfigMap", "Table", "PartialObjectMetadata", "ConfigMap"] {
        let form = if kind == "ConfigMap" { String::new() } else { format!(";as={kind};v=v1;g=meta.k8s.io") };
        watches.push((
            kind,
            c.watch_as(&format!("{MAPS}?watch=true"), &format!("application/json{form}")).await,
        ));
    }
    for name in ["first", "second", "third"] {
        c.config_map(name, json!({})).await;
        for (kind, watch) in &mut watches {
            let event = watch.next().await.unwrap();
            assert_eq!(event["object"]["kind"], *kind);
            assert!(event.to_string().contains(name), "{event}");
        }
        watches.remove(0);
    }
}

#[tokio::test]
async fn watches_end_cleanly_when_the_server_stops() {
    let c = cluster().await;
    let watch = c.watch(&format!("{MAPS}?watch=true")).await;
    c.server.shutdown();
    assert!(watch.all().await.is_empty());
}

#[tokio::test]
async fn the_watcher_of_kube_works_in_both_of_its_ways() {
    let c = cluster().await;
    c.config_map("a", json!({})).await;
    let api: Api<ConfigMap> = Api::default_namespaced(c.client());
    for config in [watcher::Config::default(), watcher::Config::default().streaming_lists()] {
        let mut events = watcher(api.clone(), config).boxed();
        let seen: Vec<String> =
            take(&mut events, 3).await.into_iter().map(|e| describe(e.unwrap())).collect();
        assert_eq!(seen, ["init", "init a", "ready"]);
        c.patch(&format!("{MAPS}/a"), "merge-patch", &json!({"data": {"n": seen.len().to_string()}}))
            .await
            .expect(200);
        c.config_map("b", json!({})).await;
        c.delete(&format!("{MAPS}/b"), &Value::Null).await.expect(200);
        let mut seen = Vec::new();
        while seen.last().map(String::as_str) != Some("deleted b") {
            seen.extend(take(&mut events, 1).await.into_iter().map(|e| describe(e.unwrap())));
        }
        assert!(seen.contains(&"applied b".to_owned()), "{seen:?}");
    }
}

fn describe(event: Event<ConfigMap>) -> String {
    let name = |object: ConfigMap| object.metadata.name.unwrap();
    match event {
        Event::Init => "init".into(),
        Event::InitApply(object) => format!("init {}", name(object)),
        Event::InitDone => "ready".into(),
        Event::Apply(object) => format!("applied {}", name(object)),
        Event::Delete(object) => format!("deleted {}", name(object)),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn many_writers_at_once_lose_no_change_and_watchers_see_each_in_order() {
    const WRITERS: u64 = 6;
    const ROUNDS: u64 = 25;
    let c = Arc::new(cluster().await);
    c.config_map("shared", json!({})).await;
    let mut watch = c.watch(&format!("{MAPS}?watch=true&fieldSelector=metadata.name%3Dshared")).await;
    let writers = (0..WRITERS).map(|writer| {
        let c = Arc::clone(&c);
        tokio::spawn(async move {
            for round in 0..ROUNDS {
                let patch = json!({"data": {format!("w{writer}"): round.to_string()}});
                c.patch(&format!("{MAPS}/shared"), "merge-patch", &patch).await.expect(200);
                // The writer sees what it wrote.
                let list = c.get(MAPS).await.expect(200);
                let seen = &list["items"][0]["data"][format!("w{writer}")];
                assert_eq!(*seen, round.to_string());
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.unwrap();
    }
    let mut last = 0;
    for event in 0..=WRITERS * ROUNDS {
        let seen = watch.next().await.unwrap();
        let revision: u64 = seen["object"]["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
        assert!(revision > last, "{revision} after {last}");
        last = revision;
        if event == WRITERS * ROUNDS {
            for writer in 0..WRITERS {
                assert_eq!(seen["object"]["data"][format!("w{writer}")], (ROUNDS - 1).to_string());
            }
        }
    }
}

#[tokio::test]
async fn a_watch_goes_on_after_a_restart_of_the_server() {
    let before = cluster().await;
    let since = before.config_map("a", json!({"x": "y"})).await["metadata"]["resourceVersion"].clone();
    before.config_map("b", json!({"x": "y"})).await;
    before
        .patch(&format!("{MAPS}/a"), "merge-patch", &json!({"metadata": {"labels": null}}))
        .await
        .expect(200);
    before.delete(&format!("{MAPS}/b"), &json!(null)).await.expect(200);
    before.server.shutdown();
    let c = crate::harness::cluster_over(before.storage, None).await;
    let mut watch = c
        .watch(&format!("{MAPS}?watch=true&labelSelector=x&resourceVersion={}", since.as_str().unwrap()))
        .await;
    c.config_map("c", json!({"x": "y"})).await;
    for expected in ["ADDED b", "DELETED a", "DELETED b", "ADDED c"] {
        assert_eq!(watch.brief().await, expected);
    }
}
