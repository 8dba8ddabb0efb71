//! Manifests that are applied automatically: with `sampan dev PATH`, and in the data directory's
//! `manifests`.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret};
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams};

use crate::cluster::{Cluster, TEST_TIMEOUT, is_ready, restarts_of, sampan};

fn map(name: &str, value: &str) -> String {
    format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, namespace: shop}}\ndata: {{x: '{value}'}}\n"
    )
}

const SHOP: &str = "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n";

/// A pod that is too large for every node.
const LARGE: &str = "apiVersion: apps/v1
kind: Deployment
metadata: {name: large}
spec:
  selector: {matchLabels: {app: large}}
  template:
    metadata: {labels: {app: large}}
    spec: {containers: [{name: c, image: sampan/hello-http, resources: {requests: {cpu: 9999}}}]}
";

/// A custom resource, followed by its definition.
const BOAT: &str = "apiVersion: example.com/v1
kind: Boat
metadata: {name: sampan}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: boats.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: boats, kind: Boat}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";

/// Waits until a config map in the namespace `shop` has this value; `None`: until it is deleted.
async fn wait_for(cluster: &Cluster, name: &str, value: Option<&str>) {
    let maps: Api<ConfigMap> = Api::namespaced(cluster.client().await, "shop");
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let map = maps.get_opt(name).await.unwrap();
        let held = map.as_ref().and_then(|map| Some(map.data.as_ref()?.get("x")?.as_str()));
        if held == value {
            return;
        }
        assert!(Instant::now() < deadline, "{name}: {held:?} instead of {value:?}\n{}", cluster.errors());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn refused(path: &Path) -> String {
    let directory = tempfile::tempdir().unwrap();
    let output = sampan()
        .args(["dev", "--https-listen-port", "0", "--data-dir"])
        .arg(directory.path().join("data"))
        .arg(path)
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(!directory.path().join("data").exists(), "nothing was started");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn invalid_manifests_are_reported_before_anything_starts() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("app.yaml");
    let pod =
        "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec:\n  containers:\n  - {name: c, imagee: x}\n";
    fs::write(&file, format!("{SHOP}---\n{pod}")).unwrap();
    let told = refused(&file);
    assert!(told.contains("app.yaml, document 2 (Pod p): unknown field spec.containers[0].imagee"), "{told}");
    assert!(refused(&directory.path().join("none")).contains("none: cannot be read"));
}

#[test]
fn what_the_api_refuses_ends_the_command_before_anything_is_applied() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("app.yaml");
    let wrong = LARGE.replace("labels: {app: large}", "labels: {app: other}");
    fs::write(&file, format!("{SHOP}---\n{wrong}")).unwrap();
    let output = sampan()
        .args(["dev", "--https-listen-port", "0", "--cluster-cidr", &crate::cluster::range(), "--data-dir"])
        .arg(directory.path().join("data"))
        .arg(&file)
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    let (said, told) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
    assert!(
        told.contains("app.yaml, document 2 (Deployment large): ")
            && told.contains("spec.template.metadata.labels"),
        "{told}"
    );
    assert!(!said.contains("created"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_applies_files_reports_problems_and_applies_changes() {
    let directory = tempfile::tempdir().unwrap();
    let files = directory.path().join("files");
    fs::create_dir_all(files.join("deep")).unwrap();
    // The files' names, line ends and encoding make their order and decoding matter.
    fs::write(files.join("a.yaml"), map("one", "1").replace('\n', "\r\n")).unwrap();
    let utf16: Vec<u8> = format!("\u{feff}{SHOP}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(files.join("deep/z.yml"), utf16).unwrap();
    let pod = "apiVersion: v1\nkind: Pod\nmetadata: {name: broken}\nspec: {containers: [{name: c, image: 'sampan/none:v9'}]}\n";
    fs::write(files.join("pod.yaml"), pod).unwrap();
    fs::write(files.join("large.yaml"), LARGE).unwrap();
    fs::write(files.join("boat.yaml"), BOAT).unwrap();
    let mut cluster = Cluster::start_with(&[files.to_str().unwrap()]).await;
    wait_for(&cluster, "one", Some("1")).await;
    cluster.said("ErrImagePull").await;
    let said = cluster.said("Insufficient cpu").await;
    for part in [
        "namespace/shop created",
        "configmap/one created",
        "customresourcedefinition.apiextensions.k8s.io/boats.example.com created",
        "boat.example.com/sampan created",
        "pod/broken is not ready: container c, image sampan/none:v9: ErrImagePull",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
    assert!(said.contains("deployment.apps/large is not ready: pod large-"), "{said}");
    cluster.stop();

    fs::remove_file(files.join("large.yaml")).unwrap();
    fs::write(files.join("a.yaml"), map("one", "2")).unwrap();
    fs::write(files.join("pod.yaml"), pod.replace("none:v9", "hello-http")).unwrap();
    cluster.resume().await;
    wait_for(&cluster, "one", Some("2")).await;
    let said = cluster.said("Everything runs.").await;
    assert!(said.contains("configmap/one configured") && said.contains("namespace/shop unchanged"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_follows_its_files_and_rolls_out_what_is_built_anew() {
    let directory = tempfile::tempdir().unwrap();
    let project = directory.path().join("app");
    fs::create_dir(&project).unwrap();
    let write = |name: &str, text: &str| fs::write(project.join(name), text).unwrap();
    let module = concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/dist/hello-http.wasm");
    fs::copy(module, project.join("app.wasm")).unwrap();
    // Only commands that are built into the shell; `more` has a format for printf.
    let build = r#"test -e more || exit; read -r more < more; printf "$more" >> app.wasm"#;
    write(
        "sampan.yaml",
        &format!("manifests: [app.yaml]\nimages: [{{name: app, build: '{build}', module: app.wasm}}]\n"),
    );
    write("app.yaml", &format!("{SHOP}---\n{}---\n{}---\n{APP}", map("one", "1"), map("two", "1")));
    let mut cluster = Cluster::start_with(&["--watch", project.to_str().unwrap()]).await;
    // The first build has failed.
    assert!(cluster.errors().contains("app.wasm' failed"), "{}", cluster.errors());
    write("more", "");
    cluster.said("Everything runs.").await;
    let before = running_image(&cluster, "").await;

    // A changed manifest repeats no build.
    write("app.yaml", &format!("{SHOP}---\n{}---\n{}---\n{APP}", map("one", "1"), map("two", "22")));
    let said = cluster.said("configmap/two configured").await;
    assert_eq!(said.matches("app: test -e more").count(), 2, "{said}");

    // An error in a manifest is reported, and changes nothing in the cluster.
    write("app.yaml", "kind: [");
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !cluster.errors().contains("app.yaml: not YAML") {
        assert!(Instant::now() < deadline, "the mistake is not told: {}", cluster.errors());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // One object is removed, and the module gets an additional custom section without effect.
    write("more", r"\000\003\002hi");
    write("app.yaml", &format!("{SHOP}---\n{}---\n{APP}", map("one", "2")));
    wait_for(&cluster, "one", Some("2")).await;
    wait_for(&cluster, "two", None).await;
    running_image(&cluster, &before).await;

    // An object that was removed from the files while sampan was stopped is deleted at the next start.
    cluster.stop();
    write("app.yaml", &format!("{SHOP}---\n{APP}"));
    cluster.resume().await;
    wait_for(&cluster, "one", None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_setting_reaches_the_pods_of_every_kind_of_workload_also_broken_ones() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("app.yaml");
    let write = |word: &str| {
        let script = "echo word $WORD; test $WORD = mended && sleep 9999";
        let pod = format!(
            "{{terminationGracePeriodSeconds: 0, containers: [{{name: c, image: sampan/toolbox, command: [sh, -c, '{script}'], envFrom: [{{configMapRef: {{name: words}}}}]}}]}}"
        );
        let mut objects = vec![
            format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: words}}, data: {{WORD: {word}}}}}"),
            format!("{{apiVersion: v1, kind: Pod, metadata: {{name: bare}}, spec: {pod}}}"),
        ];
        for kind in ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet"] {
            let name = kind.to_lowercase();
            let spec = format!(
                "{{selector: {{matchLabels: {{app: {name}}}}}, template: {{metadata: {{labels: {{app: {name}}}}}, spec: {pod}}}}}"
            );
            objects.push(format!(
                "{{apiVersion: apps/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {spec}}}"
            ));
        }
        fs::write(&file, objects.join("\n---\n")).unwrap();
    };
    write("broken");
    let cluster = Cluster::start_with(&["--watch", file.to_str().unwrap()]).await;
    cluster.said("statefulset.apps/statefulset is not ready").await;
    write("mended");
    // On a busy machine, the broken pods may have seemed to work before they got the processor.
    cluster.said_after("configmap/words configured", "Everything runs.").await;
    // The first start after a back-off would have the new value too, but only in the same pod.
    let pods = kube::Api::<k8s_openapi::api::core::v1::Pod>::default_namespaced(cluster.client().await);
    let mut pods = pods.list(&Default::default()).await.unwrap().items;
    pods.retain(|pod| pod.metadata.deletion_timestamp.is_none());
    let restarts = pods
        .iter()
        .map(|pod| pod.status.as_ref().unwrap().container_statuses.as_ref().unwrap()[0].restart_count);
    assert_eq!(Vec::from_iter(restarts), [0; 5]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_save_removes_a_secrets_key_and_the_stuck_job_of_a_cron_job_and_repeats_no_finished_job() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("app.yaml");
    let pod = |image: &str| {
        format!(
            "{{spec: {{restartPolicy: Never, containers: [{{name: c, image: {image}, imagePullPolicy: Never, command: ['true']}}]}}}}"
        )
    };
    let write = |keys: &str, image: &str| {
        let objects = [
            format!("{{apiVersion: v1, kind: Secret, metadata: {{name: s}}, stringData: {{{keys}}}}}"),
            format!(
                "{{apiVersion: batch/v1, kind: Job, metadata: {{name: once}}, spec: {{ttlSecondsAfterFinished: 0, template: {}}}}}",
                pod("sampan/toolbox")
            ),
            format!(
                "{{apiVersion: batch/v1, kind: CronJob, metadata: {{name: tick}}, spec: {{schedule: '@every 1s', concurrencyPolicy: Forbid, jobTemplate: {{spec: {{template: {}}}}}}}}}",
                pod(image)
            ),
        ];
        fs::write(&file, objects.join("\n---\n")).unwrap();
    };
    write("a: x, b: z", "missing");
    let cluster = Cluster::start_with(&["--watch", file.to_str().unwrap()]).await;
    cluster.said("cronjob.batch/tick is not ready: its Job tick-").await;
    // This comes after the Job's end, and after the look at which it could begin to delete itself.
    cluster.said("Failed: cronjob.batch/tick.").await;
    let client = cluster.client().await;
    let job = Api::<Job>::default_namespaced(client.clone()).get("once").await.unwrap();
    assert_eq!(job.metadata.deletion_timestamp, None);
    write("a: x", "sampan/toolbox");
    let said = cluster.said("cronjob.batch/tick configured").await;
    assert!(said.contains("job.batch/once unchanged"), "{said}");
    let secret = Api::<Secret>::default_namespaced(client.clone()).get("s").await.unwrap();
    assert_eq!(Vec::from_iter(secret.data.unwrap().into_keys()), ["a"]);
    let cron_jobs = Api::<CronJob>::default_namespaced(client);
    let deadline = Instant::now() + TEST_TIMEOUT;
    while cron_jobs.get("tick").await.unwrap().status.unwrap().last_successful_time.is_none() {
        assert!(Instant::now() < deadline, "no Job of the mended CronJob has run");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_lets_a_finished_job_delete_itself_but_not_a_suspended_one() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("app.yaml");
    let pod =
        "{spec: {restartPolicy: Never, containers: [{name: c, image: sampan/toolbox, command: ['true']}]}}";
    let job = |name: &str, is_suspended: bool| {
        let spec = format!("{{suspend: {is_suspended}, ttlSecondsAfterFinished: 0, template: {pod}}}");
        format!("{{apiVersion: batch/v1, kind: Job, metadata: {{name: {name}}}, spec: {spec}}}")
    };
    // The suspended Job comes first, so it would be marked as recorded before the other one is gone.
    fs::write(&file, [job("later", true), job("once", false)].join("\n---\n")).unwrap();
    let cluster = Cluster::start_with(&[file.to_str().unwrap()]).await;
    cluster.said("job.batch/once created").await;
    let jobs = Api::<Job>::default_namespaced(cluster.client().await);
    let deadline = Instant::now() + TEST_TIMEOUT;
    while jobs.get_opt("once").await.unwrap().is_some() {
        assert!(Instant::now() < deadline, "the finished Job has not deleted itself");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let annotations = jobs.get("later").await.unwrap().metadata.annotations.unwrap();
    assert!(
        annotations.contains_key("sampan.dev/run") && !annotations.contains_key("sampan.dev/run-recorded")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_fails_after_everything_has_run_stays_failed_when_it_deletes_itself() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("app.yaml");
    let pod =
        "{spec: {restartPolicy: Never, containers: [{name: c, image: sampan/toolbox, command: ['false']}]}}";
    let spec = format!("{{suspend: true, backoffLimit: 0, ttlSecondsAfterFinished: 0, template: {pod}}}");
    let job = format!("{{apiVersion: batch/v1, kind: Job, metadata: {{name: later}}, spec: {spec}}}");
    fs::write(&file, job).unwrap();
    let cluster = Cluster::start_with(&[file.to_str().unwrap()]).await;
    cluster.said("Everything runs.").await;

    let jobs = Api::<Job>::default_namespaced(cluster.client().await);
    let resume = Patch::Merge(serde_json::json!({"spec": {"suspend": false}}));
    jobs.patch("later", &PatchParams::default(), &resume).await.unwrap();
    cluster.said("job.batch/later failed: ").await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    while jobs.get_opt("later").await.unwrap().is_some() {
        assert!(Instant::now() < deadline, "the Job does not delete itself");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // This is the time for several looks at the missing Job.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let said = cluster.said("Failed: job.batch/later.").await;
    assert_eq!(said.matches("Everything runs.").count(), 1, "{said}");
}

/// Prints a line in red, and traps if it has arguments.
const TALKER: &str = r#"(module
    (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
    (import "wasi_snapshot_preview1" "args_sizes_get" (func $sizes (param i32 i32) (result i32)))
    (memory (export "memory") 1)
    (data (i32.const 0) "\20\00\00\00\0a\00\00\00")
    (data (i32.const 32) "\1b[31mahoy\n")
    (func (export "_start")
        (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))
        (drop (call $sizes (i32.const 8) (i32.const 12)))
        (if (i32.gt_u (i32.load (i32.const 8)) (i32.const 1)) (then unreachable))))"#;

const TALKERS: &str = "apiVersion: batch/v1
kind: Job
metadata: {name: once}
spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: talker}]}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: crash}
spec:
  replicas: 0
  selector: {matchLabels: {app: crash}}
  template:
    metadata: {labels: {app: crash}}
    spec: {initContainers: [{name: i, image: talker}], containers: [{name: c, image: talker, args: [a, b]}]}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_prints_each_line_of_its_pods_once_and_reports_later_crashes() {
    let project = tempfile::tempdir().unwrap();
    let write = |name: &str, content: &[u8]| fs::write(project.path().join(name), content).unwrap();
    write("sampan.yaml", b"{manifests: [app.yaml], images: [{name: talker, module: talker.wasm}]}");
    write("talker.wasm", &wat::parse_str(TALKER).unwrap());
    write("app.yaml", TALKERS.as_bytes());
    let cluster = Cluster::start_with(&[project.path().to_str().unwrap()]).await;
    cluster.said("Everything runs.").await;

    let deployments: Api<Deployment> = Api::default_namespaced(cluster.client().await);
    let scaled = Patch::Merge(serde_json::json!({"spec": {"replicas": 1}}));
    deployments.patch("crash", &PatchParams::default(), &scaled).await.unwrap();
    cluster.said(": container c exited with code 134 (Error: wasm trap: ").await;
    let said = cluster.said(": container c restarts later (CrashLoopBackOff: back-off ").await;
    assert!(!said.contains("ahoy"), "{said}");

    // The first restart follows the first crash at once.
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let pods = cluster.pods().await.list(&ListParams::default().labels("app=crash")).await.unwrap();
        let runs = usize::try_from(restarts_of(&pods.items[0])).unwrap() + 1;
        let errors = cluster.errors();
        let count = |start: &str, end: &str| {
            errors.lines().filter(|line| line.starts_with(start) && line.ends_with(end)).count()
        };
        if [count("[once-", "] ahoy"), count("[crash-", "/i] ahoy"), count("[crash-", "/c] ahoy")]
            == [1, 1, runs]
        {
            return;
        }
        assert!(Instant::now() < deadline, "{runs} runs: {errors}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// A deployment whose image is built from a module.
const APP: &str = "apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec: {containers: [{name: c, image: app}]}
";

/// Waits until a ready pod of the application has another image than `before`, and returns that image.
async fn running_image(cluster: &Cluster, before: &str) -> String {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let pods = cluster.pods().await.list(&ListParams::default().labels("app=app")).await.unwrap();
        let images = pods
            .items
            .iter()
            .filter(|pod| is_ready(pod))
            .filter_map(|pod| pod.spec.as_ref().and_then(|spec| spec.containers[0].image.clone()));
        if let Some(image) = images.into_iter().find(|image| image != before) {
            assert!(image.starts_with("app:"), "{image}");
            return image;
        }
        assert!(Instant::now() < deadline, "no other image than {before:?} runs: {}", cluster.errors());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_folder_of_manifests_is_followed_also_while_the_server_is_off() {
    let mut cluster = Cluster::start().await;
    let folder = cluster.data_dir().join("manifests");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("maps.yaml"), format!("{}---\n{}---\n{SHOP}", map("one", "1"), map("two", "1")))
        .unwrap();
    fs::write(folder.join("other.yaml"), map("three", "1")).unwrap();
    for name in ["one", "two", "three"] {
        wait_for(&cluster, name, Some("1")).await;
    }
    // One object was changed, and one was removed from its file.
    fs::write(folder.join("maps.yaml"), format!("{}---\n{SHOP}", map("one", "22"))).unwrap();
    wait_for(&cluster, "one", Some("22")).await;
    wait_for(&cluster, "two", None).await;
    // An invalid file does not delete its objects.
    fs::write(folder.join("maps.yaml"), "kind: [").unwrap();
    fs::remove_file(folder.join("other.yaml")).unwrap();
    wait_for(&cluster, "three", None).await;
    wait_for(&cluster, "one", Some("22")).await;
    assert!(cluster.errors().contains("maps.yaml: not YAML"), "{}", cluster.errors());
    let request = http::Request::get("/sampan/v1/problems").body(Vec::new()).unwrap();
    let problems = cluster.client().await.request_text(request).await.unwrap();
    assert!(problems.contains("maps.yaml cannot be applied"), "{problems}");

    cluster.stop();
    fs::remove_file(folder.join("maps.yaml")).unwrap();
    cluster.resume().await;
    let namespaces: Api<Namespace> = Api::all(cluster.client().await);
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !namespaces.get("shop").await.unwrap().metadata.labels.unwrap().contains_key("sampan.dev/kept") {
        assert!(Instant::now() < deadline, "the namespace is not kept: {}", cluster.errors());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    wait_for(&cluster, "one", None).await;
}
