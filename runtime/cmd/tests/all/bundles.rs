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
    let address = format!("oci://{}/shop:v1", crate::local_registry::announced(&cluster).await.unwrap());
    assert!(ok(&bundle(folder, &["push", "app.bundle", &address])).contains("sha256:"));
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

    let release = serde_json::json!({
        "apiVersion": "sampan.dev/v1", "kind": "Release", "metadata": {"name": "app"}, "spec": {"minReady": "0s"},
    });
    let site = crate::releases::Site(cluster.client().await);
    site.send("POST", "/apis/sampan.dev/v1/releases", &release).await.unwrap();
    ok(&apply("app.bundle"));
    runs(&cluster, &["front", "goods", "orders"]).await;
    ok(&bundle(folder, &["make", "app.bundle", &example("blue-green"), "--key", "vendor.pem"]));
    ok(&apply("app.bundle"));
    runs(&cluster, &["page-blue", "page-green"]).await;
}

const SBOM: &str = "{ \"bomFormat\": \"CycloneDX\", \"specVersion\": \"1.6\" }\r\n";

fn refusal(output: &Output) -> String {
    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    String::from_utf8(output.stderr.clone()).unwrap()
}

/// A directory with a key, an SBOM, and a pod whose image is `app:1`.
fn vendor_directory() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let pod = "{apiVersion: v1, kind: Pod, metadata: {name: app}, spec: {containers: [{name: app, image: 'app:1'}]}}";
    std::fs::write(directory.path().join("pod.yaml"), format!("---\n{pod}\n")).unwrap();
    std::fs::write(directory.path().join("app.json"), SBOM).unwrap();
    ok(&bundle(directory.path(), &["key", "vendor.pem"]));
    directory
}

fn make_with_sboms(directory: &Path, sboms: &[&str]) -> Output {
    let image = format!("app:1={}/../../modules/dist/hello.wasm", env!("CARGO_MANIFEST_DIR"));
    let mut arguments = vec!["make", "app.bundle", "pod.yaml", "--key", "vendor.pem", "--image", &image];
    for sbom in sboms {
        arguments.extend(["--sbom", *sbom]);
    }
    bundle(directory, &arguments)
}

#[test]
fn an_sbom_comes_out_of_a_bundle_unchanged_and_only_under_its_signature() {
    let vendor = vendor_directory();
    let directory = vendor.path();
    let made = ok(&make_with_sboms(directory, &["app:1=app.json"]));
    assert!(made.ends_with("SBOM for app:1\n"), "{made}");
    let print = |image: &str, key: &str| bundle(directory, &["sbom", "app.bundle", image, "--key", key]);
    assert_eq!(ok(&bundle(directory, &["sbom", "app.bundle", "--key", "vendor.pem.pub"])), "app:1\n");
    assert_eq!(ok(&print("app:1", "vendor.pem.pub")), SBOM);
    assert!(refusal(&print("app:2", "vendor.pem.pub")).contains("has no SBOM for the image"));

    ok(&bundle(directory, &["key", "other.pem"]));
    assert!(refusal(&print("app:1", "other.pem.pub")).contains("invalid signature"));

    let mut bytes = std::fs::read(directory.join("app.bundle")).unwrap();
    let start = bytes.windows(SBOM.len()).position(|window| window == SBOM.as_bytes()).unwrap();
    bytes[start + 1] = b'\t';
    std::fs::write(directory.join("app.bundle"), bytes).unwrap();
    assert!(refusal(&print("app:1", "vendor.pem.pub")).contains("does not match the bundle's signature"));
}

#[test]
fn a_wrong_sbom_is_refused_and_leaves_no_bundle() {
    let vendor = vendor_directory();
    let directory = vendor.path();
    let limit = usize::try_from(sampan_bundle::MAX_SBOM).unwrap();
    let largest = SBOM.to_owned() + &" ".repeat(limit - SBOM.len());
    std::fs::write(directory.join("largest.json"), &largest).unwrap();
    std::fs::write(directory.join("larger.json"), largest + " ").unwrap();
    std::fs::write(directory.join("other.json"), "{}").unwrap();
    let too_many = ["a=largest.json", "b=largest.json", "c=largest.json", "d=largest.json", "e=app.json"];
    let cases: [(&[&str], &str); 8] = [
        (&["app.json"], "must be IMAGE=FILE"),
        (&["app:1=missing.json"], "No such file"),
        (&["app:1=pod.yaml"], "expected CycloneDX or SPDX as JSON"),
        (&["app:1=other.json"], "with bomFormat and specVersion"),
        (&["app:1=larger.json"], "larger than the limit of 16 MiB"),
        (&too_many, "larger than the limit of 64 MiB"),
        (&["app:1=app.json", "app:1=app.json"], "has an SBOM already"),
        (&["app:2=app.json"], "it has app:1"),
    ];
    for (sboms, expected) in cases {
        let message = refusal(&make_with_sboms(directory, sboms));
        assert!(message.contains(expected), "{message}");
        assert!(!directory.join("app.bundle").exists());
    }
}
