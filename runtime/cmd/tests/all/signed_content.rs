//! Making bundles from Helm's output, and, with a real registry and cosign, pushing them and requiring signatures.

use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use sampan_bundle::{Access, Bundle, Digest, PublicKey, Selector, Source, Store, Variables};
use sampan_images::{Payload, Registries, Registry};
use serde_json::json;

use crate::cluster::{Cluster, TEST_TIMEOUT, free_port, sampan};

const CHART: &str = "Pulled: x.example/chart:1
Digest: sha256:0
---
# Source: chart/templates/empty.yaml
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: ${N:=2}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: c
          image: app:${TAG:=1}
---
apiVersion: v1
kind: Pod
metadata: {name: test, annotations: {helm.sh/hook: test}}
spec: {containers: [{name: c, image: not-packed}]}
";

fn ok(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn bundle(directory: &Path, arguments: &str) -> Command {
    let mut command = sampan();
    command
        .current_dir(directory)
        .env("SAMPAN_DATA_DIR", directory.join("none"))
        .env("XDG_CACHE_HOME", directory.join("cache"))
        .env("DOCKER_CONFIG", directory);
    command.arg("bundle").args(arguments.split(' '));
    command
}

/// A command that does nothing; `pages` makes it another module.
fn module(pages: usize) -> Vec<u8> {
    wat::parse_str(format!(r#"(module (memory (export "memory") {pages}) (func (export "_start")))"#))
        .unwrap()
}

/// Makes `shop.bundle` from the chart on standard input, and returns the command's output and the public keys.
fn make(directory: &Path, options: &str) -> (String, Vec<PublicKey>) {
    ok(bundle(directory, "key k").output().unwrap());
    std::fs::write(directory.join("app.wasm"), module(1)).unwrap();
    let mut command =
        bundle(directory, &format!("make shop.bundle - --key k --image app:1=app.wasm {options}"));
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(CHART.as_bytes()).unwrap();
    let made = ok(child.wait_with_output().unwrap());
    (made, PublicKey::parse_all(&std::fs::read_to_string(directory.join("k.pub")).unwrap()).unwrap())
}

fn replicas(bundle: &Bundle, variables: Option<&Variables>) -> serde_json::Value {
    bundle.render(variables).unwrap().objects.last().unwrap()["spec"]["replicas"].clone()
}

#[test]
fn a_chart_becomes_a_bundle_with_variables_and_compiled_code() {
    let directory = tempfile::tempdir().unwrap();
    let (made, keys) = make(directory.path(), "--version 1.2.0 -n shop --compile-for aarch64");
    assert!(made.starts_with("shop 1.2.0, ") && made.ends_with("  app:1\ncompiled for aarch64\n"), "{made}");
    let store = Store::new(&directory.path().join("store"));
    let bundle = store.add(&directory.path().join("shop.bundle"), &keys).unwrap();
    let objects = bundle.render(None).unwrap().objects;
    assert_eq!(
        Vec::from_iter(objects.iter().map(|one| one["kind"].as_str().unwrap())),
        ["Namespace", "Deployment"]
    );
    assert_eq!(replicas(&bundle, None), 2);
    assert_eq!(replicas(&bundle, Some(&Variables::from([("N".to_owned(), "5".to_owned())]))), 5);
    let image = bundle.library().unwrap().find("app:1").unwrap().unwrap();
    assert_eq!(bundle.contents.compiled[0].module, image.module.digest);
}

/// A docker-registry on loopback.
struct RealRegistry {
    host: String,
    process: Child,
}

impl RealRegistry {
    fn start(directory: &Path) -> Self {
        let host = format!("127.0.0.1:{}", free_port());
        let storage = json!({"filesystem": {"rootdirectory": directory.join("registry")}});
        let config = json!({"version": "0.1", "storage": storage, "http": {"addr": host}});
        std::fs::write(directory.join("registry.yaml"), config.to_string()).unwrap();
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(directory.join("registry.yaml")).stdout(Stdio::null()).stderr(Stdio::null());
        let (registry, begun) =
            (Self { host, process: command.spawn().expect("docker-registry") }, Instant::now());
        while std::net::TcpStream::connect(registry.host.as_str()).is_err() {
            assert!(begun.elapsed() < TEST_TIMEOUT, "the registry does not start");
            std::thread::sleep(Duration::from_millis(20));
        }
        registry
    }

    /// Pushes a module as an artifact, and returns its name with its digest.
    async fn push(&self, name: &str, module: Vec<u8>) -> String {
        let reference: sampan_images::Reference = format!("{}/{name}", self.host).parse().unwrap();
        let repository = client().writable_repository(&reference, &Access::default()).unwrap();
        let mut descriptors = Vec::new();
        for (media_type, blob) in
            [("application/vnd.oci.empty.v1+json", b"{}".to_vec()), ("application/wasm", module)]
        {
            let digest = Digest::of(&blob);
            descriptors.push(json!({"mediaType": media_type, "digest": digest, "size": blob.len()}));
            repository.upload(&digest, &Payload::Bytes(blob.into())).await.unwrap();
        }
        let media_type = "application/vnd.oci.image.manifest.v1+json";
        let manifest = json!({"schemaVersion": 2, "mediaType": media_type, "config": descriptors[0], "layers": [descriptors[1]]});
        let manifest = manifest.to_string();
        repository.put_manifest("1", media_type, manifest.as_bytes()).await.unwrap();
        format!("{}/{name}@{}", self.host, Digest::of(manifest.as_bytes()))
    }
}

impl Drop for RealRegistry {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

fn client() -> Registry {
    Registry::new(Arc::new(|| Ok(Registries::default())))
}

#[tokio::test]
#[ignore = "needs docker-registry"]
async fn a_pushed_bundle_comes_back_from_a_real_registry() {
    let directory = tempfile::tempdir().unwrap();
    let (registry, (_, keys)) =
        (RealRegistry::start(directory.path()), make(directory.path(), "--version 7"));
    let url = format!("oci://{}/shop", registry.host);
    let pushed =
        ok(bundle(directory.path(), &format!("push shop.bundle {url} {url}:canary")).output().unwrap());
    assert!(
        pushed.starts_with(&format!("{url}:7@sha256:")) && pushed.ends_with(", 0 B uploaded\n"),
        "{pushed}"
    );
    ok(bundle(directory.path(), &format!("push {url}:canary {url}:stable")).output().unwrap());
    ok(bundle(directory.path(), &format!("push shop.bundle {url}:image --media-types oci"))
        .output()
        .unwrap());
    let tags = ["stable", "image"].map(|tag| Selector::Tag(tag.to_owned()));
    for selector in tags.into_iter().chain([Selector::Semver(">=2".parse().unwrap())]) {
        let source = Source::new(&url, selector, &client(), &Access::default()).unwrap();
        let offer = source.offer(&source.resolve(None).await.unwrap(), &keys).await.unwrap();
        let store = Store::new(&directory.path().join("store"));
        assert_eq!(replicas(&store.fetch(&offer).await.unwrap(), None), 2);
    }
}

fn cosign(directory: &Path, arguments: &str) {
    let mut command = Command::new("cosign");
    command
        .current_dir(directory)
        .env("COSIGN_PASSWORD", "")
        .env("HOME", directory)
        .args(arguments.split(' '));
    ok(command.output().expect("cosign 3"));
}

/// Creates a pod, and waits until it has succeeded, or its image was refused with this message.
async fn expect(cluster: &Cluster, name: &str, image: &str, refusal: Option<&str>) {
    let spec = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": image}]});
    cluster
        .create_pod(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}))
        .await;
    let has_ended = |pod: &Pod| {
        let status = serde_json::to_string(&pod.status).unwrap();
        assert!(refusal.is_none() || !status.contains("Succeeded"), "{name} has run");
        status.contains(refusal.unwrap_or("Succeeded"))
    };
    cluster.wait_for(name, has_ended).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs docker-registry and cosign"]
async fn only_images_with_a_signature_of_the_required_key_run() {
    let directory = tempfile::tempdir().unwrap();
    let (registry, cluster) = (RealRegistry::start(directory.path()), Cluster::start().await);
    let host = registry.host.clone();
    ["vendor", "other"]
        .iter()
        .for_each(|key| cosign(directory.path(), &format!("generate-key-pair --output-key-prefix {key}")));
    let signed = [("tag", "vendor", false), ("bundle", "vendor", true), ("other", "other", true)];
    for (pages, (name, key, is_bundle)) in signed.into_iter().enumerate() {
        let image = registry.push(name, module(pages + 1)).await;
        let options =
            format!("--use-signing-config=false --tlog-upload=false --new-bundle-format={is_bundle}");
        cosign(directory.path(), &format!("sign --yes --key {key}.key {options} {image}"));
    }
    registry.push("stored", module(9)).await;
    expect(&cluster, "before", &format!("{host}/stored:1"), None).await;

    let policy =
        json!({"signatures": {format!("{host}/*"): {"keys": [directory.path().join("vendor.pub")]}}});
    std::fs::write(cluster.data_dir().join("registries.yaml"), policy.to_string()).unwrap();
    for (name, refusal) in [
        ("tag", None),
        ("bundle", None),
        ("other", Some("no valid cosign signature")),
        ("stored", Some("has no cosign signature")),
    ] {
        expect(&cluster, name, &format!("{host}/{name}:1"), refusal).await;
    }
    drop(registry);
    expect(&cluster, "offline", &format!("{host}/bundle:1"), None).await;
    expect(&cluster, "unchecked", &format!("{host}/stored:1"), Some("failed to check the required")).await;
}
