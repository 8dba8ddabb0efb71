//! An `EncryptionConfiguration` over its life: turned on, rotated, lost.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use sampan_apiserver::{ApiServer, Config, EncryptionSettings};
use sampan_store::RangeRequest;
use serde_json::json;

use crate::harness::{Cluster, TEST_TIMEOUT, cluster, cluster_with};

const MAP: &str = "/api/v1/namespaces/default/configmaps/a";
const OLD: &str = "{aescbc: {keys: [{name: old, secret: MTExMTExMTExMTExMTExMQ==}]}}";
const NEW: &str = "{aesgcm: {keys: [{name: new, secret: MjIyMjIyMjIyMjIyMjIyMg==}]}}";

/// Saves the file as PowerShell does.
fn save(file: &Path, providers: &[&str]) {
    let text = format!(
        "\u{feff}apiVersion: apiserver.config.k8s.io/v1\r\nkind: EncryptionConfiguration\r\n\
         resources: [{{resources: [configmaps], providers: [{}]}}]\r\n",
        providers.join(", ")
    );
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    sampan_util::file::replace_private(file, &bytes).unwrap();
}

/// Replaces the object by itself; returns what is stored then.
async fn rewrite(c: &Cluster) -> String {
    assert_eq!(c.put(MAP, &c.get(MAP).await.expect(200)).await.expect(200)["data"], json!({"k": "v"}));
    let found = c.storage.range(RangeRequest::key("/registry/core/configmaps/default/a")).await.unwrap();
    String::from_utf8_lossy(&found.kvs[0].value).into()
}

async fn reloaded(c: &Cluster, status: &str) {
    let line = format!("automatic_reloads_total{{status=\"{status}\"}}");
    let counted = async {
        while !String::from_utf8_lossy(&c.get("/metrics").await.text).contains(&line) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, counted).await.unwrap();
}

#[tokio::test]
async fn keys_are_rotated_while_the_server_runs_and_one_in_use_cannot_be_dropped() {
    let plain = cluster().await;
    plain.config_map("a", json!({})).await;
    plain.server.shutdown();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("encryption.yaml");
    let settings = Some(EncryptionSettings { file: file.clone(), reload: Some(Duration::from_millis(20)) });
    save(&file, &[OLD, "{identity: {}}"]);
    let c = cluster_with(Arc::clone(&plain.storage), |config| config.encryption = settings).await;
    let mut watch = c.watch("/api/v1/namespaces/default/configmaps?watch=true").await;
    let first = rewrite(&c).await;
    assert!(first.starts_with("k8s:enc:aescbc:v1:old:") && !first.contains("ConfigMap"), "{first}");
    assert_eq!([watch.brief().await, watch.brief().await], ["ADDED a", "MODIFIED a"]);

    save(&file, &[NEW, "{identity: {}}"]);
    reloaded(&c, "failure").await;
    assert_eq!(rewrite(&c).await, first, "the old key still writes, so there is nothing to rewrite");
    save(&file, &[NEW, OLD, "{identity: {}}"]);
    reloaded(&c, "success").await;
    assert!(rewrite(&c).await.starts_with("k8s:enc:aesgcm:v1:new:"));
    c.server.shutdown();

    let without_keys = ApiServer::new(Config::new(c.storage, c.pki, "127.0.0.1:6443")).await.err().unwrap();
    let text = sampan_util::error::chain(&without_keys);
    assert!(
        text.contains("default/a is encrypted with the aesgcm key \"new\": --encryption-provider-config"),
        "{text}"
    );
}
