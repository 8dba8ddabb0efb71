//! The image registry of `sampan dev`: what is pushed to it runs in pods.

use std::path::Path;
use std::process::Command;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, LogParams};
use sampan_images::Digest;
use sampan_linux::testing::{BUSYBOX, Containerd};
use serde_json::{Value, json};

use crate::cluster::{Cluster, sampan};
use crate::privileges::Privileges;
use crate::request::Request;

/// The registry's address, as tools find it.
pub(crate) async fn announced(cluster: &Cluster) -> Option<String> {
    let maps: Api<ConfigMap> = Api::namespaced(cluster.client().await, "kube-public");
    let data = maps.get_opt("local-registry-hosting").await.unwrap()?.data.unwrap();
    let hosting: Value = serde_saphyr::from_str(&data["localRegistryHosting.v1"]).unwrap();
    Some(hosting["host"].as_str().unwrap().to_owned())
}

/// A module that prints one character.
fn module(character: char) -> Vec<u8> {
    wat::parse_str(format!(
        r#"(module
            (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
            (memory (export "memory") 1)
            (data (i32.const 0) "\08\00\00\00\02\00\00\00{character}\n")
            (func (export "_start") (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 16)))))"#
    ))
    .unwrap()
}

/// Pushes a module as `wkg oci push` does, with the client that pushes bundles.
async fn push(image: &str, module: Vec<u8>) {
    let image: sampan_images::Reference = image.parse().unwrap();
    let client =
        sampan_images::Registry::new(std::sync::Arc::new(|| Ok(sampan_images::Registries::default())));
    let repository = client.writable_repository(&image, &sampan_images::Access::default()).unwrap();
    let config = json!({ "architecture": "wasm", "os": "wasip1", "layerDigests": [Digest::of(&module)] });
    let mut descriptors = Vec::new();
    for (media_type, bytes) in [
        ("application/vnd.wasm.config.v0+json", config.to_string().into_bytes()),
        ("application/wasm", module),
    ] {
        let digest = Digest::of(&bytes);
        descriptors.push(json!({ "mediaType": media_type, "digest": digest, "size": bytes.len() }));
        repository.upload(&digest, &sampan_images::Payload::Bytes(bytes.into())).await.unwrap();
    }
    let manifest =
        json!({ "schemaVersion": 2, "config": descriptors[0], "layers": [descriptors[1]] }).to_string();
    let media_type = "application/vnd.oci.image.manifest.v1+json";
    repository.put_manifest(image.tag().unwrap(), media_type, manifest.as_bytes()).await.unwrap();
}

/// Runs a pod with this container to its end, and returns its log.
async fn run_pod(cluster: &Cluster, container: Value) -> String {
    let name = container["name"].as_str().unwrap();
    let spec = json!({ "restartPolicy": "Never", "containers": [container] });
    cluster.create_pod(json!({ "metadata": { "name": name }, "spec": spec })).await;
    cluster.wait_for_phase(name, "Succeeded").await;
    cluster.pods().await.logs(name, &LogParams::default()).await.unwrap()
}

/// Runs a program in a directory, and returns its output. No argument may contain a space.
fn succeed(mut program: Command, directory: &Path, arguments: &str) -> String {
    let output = program.current_dir(directory).args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{program:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_pull_what_is_pushed_to_the_announced_registry() {
    let mut cluster = Cluster::start().await;
    let host = announced(&cluster).await.unwrap();
    cluster.said(&format!("registry is {host}\n")).await;
    let image = format!("{host}/my/app:v1");
    let container =
        |name: &str, policy: &str| json!({ "name": name, "image": image, "imagePullPolicy": policy });
    push(&image, module('1')).await;
    assert_eq!(run_pod(&cluster, container("first", "IfNotPresent")).await, "1\n");
    push(&image, module('2')).await;
    assert_eq!(run_pod(&cluster, container("kept", "IfNotPresent")).await, "1\n");
    assert_eq!(run_pod(&cluster, container("pulled", "Always")).await, "2\n");

    cluster.kill();
    cluster.resume().await;
    let again = announced(&cluster).await.unwrap();
    // Another test may have taken the port meanwhile.
    assert!(again == host || cluster.errors().contains("moves to another port"), "{again} after {host}");
    let tags = Request::get(&format!("http://{again}/v2/my/app/tags/list"));
    let (status, listed) = tags.send().await.unwrap();
    assert!(status == 200 && listed.contains("\"v1\""), "{listed}");
    assert_eq!(tags.header("origin", "null").send().await.unwrap().0, 403);
}

#[ignore = "needs oras and skopeo"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oras_skopeo_and_bundles_push_and_pull() {
    let cluster = Cluster::start_with(&["--registry-max-blob-size", "16Mi"]).await;
    let host = announced(&cluster).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let oras = |arguments: String| succeed(Command::new("oras"), path, &arguments);
    let skopeo = |arguments: String| succeed(Command::new("skopeo"), path, &arguments);
    std::fs::write(path.join("app.wasm"), module('1')).unwrap();
    oras(format!("push {host}/app:v1 app.wasm:application/wasm"));
    oras(format!("attach --artifact-type application/x.note {host}/app:v1 app.wasm"));
    oras(format!("cp --recursive {host}/app:v1 {host}/mounted:v1"));
    assert!(oras(format!("discover {host}/mounted:v1")).contains("application/x.note"));
    assert_eq!(oras(format!("repo tags {host}/mounted")), "v1\n");
    skopeo(format!("--insecure-policy copy --src-tls-verify=false docker://{host}/mounted:v1 oci:layout:v1"));
    skopeo(format!("--insecure-policy copy --dest-tls-verify=false oci:layout:v1 docker://{host}/copy:v1"));
    assert_eq!(run_pod(&cluster, json!({ "name": "copy", "image": format!("{host}/copy:v1") })).await, "1\n");
    skopeo(format!("delete --tls-verify=false docker://{host}/copy:v1"));
    assert_eq!(oras(format!("repo tags {host}/copy")), "");

    std::fs::File::create(path.join("large")).unwrap().set_len(64 << 20).unwrap();
    let mut command = Command::new("oras");
    let refused =
        command.current_dir(path).args(["push", &format!("{host}/app:v2"), "large"]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("the registry's limit"), "{refused:?}");

    let bundle = |arguments: &str| {
        let mut command = sampan();
        command.env("SAMPAN_DATA_DIR", path.join("none")).arg("bundle");
        succeed(command, path, arguments)
    };
    std::os::unix::fs::symlink(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples"), path.join("examples"))
        .unwrap();
    bundle("key vendor.pem");
    bundle("make app.bundle examples/shop --key vendor.pem");
    bundle(&format!("push app.bundle oci://{host}/shop:stable"));
    assert!(oras(format!("repo tags {host}/shop")).contains("stable"));
}

#[ignore = "needs root, containerd and skopeo"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containerd_pulls_a_pushed_linux_image() {
    let containerd = Containerd::start();
    let socket = containerd.socket();
    let plugins = socket.with_file_name("plugins");
    let [socket, plugins] = [&socket, &plugins].map(|path| path.to_str().unwrap());
    let options = ["--container-runtime-endpoint", socket, "--device-plugin-dir", plugins];
    let cluster = Cluster::start_as(Privileges::Root, &options).await;
    let image = format!("{}/linux:v1", announced(&cluster).await.unwrap());
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join("image.tar");
    containerd.ctr(&["images", "export", archive.to_str().unwrap(), &format!("docker.io/library/{BUSYBOX}")]);
    let copy =
        format!("--insecure-policy copy --dest-tls-verify=false oci-archive:image.tar docker://{image}");
    succeed(Command::new("skopeo"), directory.path(), &copy);
    let container = json!({ "name": "linux", "image": image, "command": ["sh", "-c", "echo $FROM"] });
    assert_eq!(run_pod(&cluster, container).await, "image\n");
    assert!(containerd.ctr(&["images", "list", "--quiet"]).contains(&image));
}
