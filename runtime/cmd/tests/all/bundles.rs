//! Bundles: images and manifests in one signed file.

use std::path::Path;
use std::process::Output;

use k8s_openapi::api::apps::v1::Deployment;
use kube::Api;

use crate::cluster::{Cluster, TEST_TIMEOUT, sampan};

fn bundle(folder: &Path, arguments: &[&str]) -> Output {
    let mut command = sampan();
    command.current_dir(folder).env("SAMPAN_DATA_DIR", folder.join("none")).arg("bundle").args(arguments);
    command.output().unwrap()
}

fn ok(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// Waits until all deployments of these names, and no others, are available.
async fn runs(cluster: &Cluster, wanted: &[&str]) {
    let deployments: Api<Deployment> = Api::default_namespaced(cluster.client().await);
    let deadline = std::time::Instant::now() + TEST_TIMEOUT;
    loop {
        let all = deployments.list(&Default::default()).await.unwrap().items;
        let available = |one: &Deployment| {
            one.status.as_ref().and_then(|status| status.available_replicas)
                >= one.spec.as_ref().and_then(|spec| spec.replicas)
        };
        let names: Vec<_> =
            all.iter().filter(|one| available(one)).filter_map(|one| one.metadata.name.as_deref()).collect();
        if names == wanted && all.len() == wanted.len() {
            return;
        }
        assert!(
            std::time::Instant::now() < deadline,
            "{names:?} instead of {wanted:?}: {}",
            cluster.errors()
        );
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signed_file_brings_an_application_and_its_next_version() {
    let directory = tempfile::tempdir().unwrap();
    let folder = directory.path();
    let example = |name: &str| format!("{}/../../examples/{name}", env!("CARGO_MANIFEST_DIR"));
    ok(&bundle(folder, &["key", "vendor.pem"]));
    let made = ok(&bundle(folder, &["make", "app.bundle", &example("shop"), "--key", "vendor.pem"]));
    assert!(made.contains("with 1 images\n  orders:"), "{made}");
    assert_eq!(ok(&bundle(folder, &["verify", "app.bundle", "--key", "vendor.pem.pub"])), made);

    let cluster = Cluster::start().await;
    let data = cluster.data_dir();
    let apply = |file| {
        bundle(folder, &["apply", file, "--key", "vendor.pem.pub", "--data-dir", data.to_str().unwrap()])
    };
    let mut changed = std::fs::read(folder.join("app.bundle")).unwrap();
    let last = changed.len() - 2000;
    changed[last] ^= 1;
    std::fs::write(folder.join("changed.bundle"), changed).unwrap();
    let refused = apply("changed.bundle");
    assert!(
        !refused.status.success()
            && String::from_utf8_lossy(&refused.stderr).contains("does not match the bundle's signature"),
        "{refused:?}"
    );
    assert!(!data.join("manifests").exists());

    ok(&apply("app.bundle"));
    runs(&cluster, &["front", "goods", "orders"]).await;
    ok(&bundle(folder, &["make", "app.bundle", &example("blue-green"), "--key", "vendor.pem"]));
    ok(&apply("app.bundle"));
    runs(&cluster, &["page-blue", "page-green"]).await;
}
