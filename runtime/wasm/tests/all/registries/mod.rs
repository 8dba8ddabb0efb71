//! Pulls of images, from a real registry and from a mock that has the faults of real ones.

pub(crate) mod mock;
mod real;
pub(crate) mod tls;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use sampan_cri::{ImageError, ImageInfo, ImageService as _, Progress, PullCredentials};
use sampan_images::{Registries, Registry, Timeouts};
use sampan_wasm::ImageStore;
use sampan_wasm::artifact::Compiler;
use sampan_wasm::engine::Engines;
use serde_json::json;

use self::mock::{Mock, Reply};
use super::images::module;
use super::oci::{self, Layout, tar, with};

/// A node's image store, and the configuration of its registries.
struct Node {
    directory: tempfile::TempDir,
    store: ImageStore,
}

impl Node {
    fn new(registries: &str) -> Self {
        Self::waiting(registries, Duration::from_secs(60))
    }

    /// The client aborts downloads that receive nothing for `silence`.
    fn waiting(registries: &str, silence: Duration) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let registries = Registries::parse(registries).unwrap();
        let long = Duration::from_secs(60);
        let timeouts = Timeouts { connect: long, response: long, silence, pause: Duration::from_millis(1) };
        let client = Registry::new(Arc::new(move || Ok(registries.clone()))).with_timeouts(timeouts);
        let images = directory.path().join("images");
        let store = ImageStore::open(&images, Engines::new().unwrap(), Compiler::InProcess).unwrap();
        Self { store: store.with_registry(client), directory }
    }

    async fn pull(&self, image: &str) -> Result<ImageInfo, ImageError> {
        self.store.pull(image, &[]).await
    }

    /// Why an image cannot be pulled.
    async fn refusal(&self, image: &str) -> String {
        match self.pull(image).await {
            Ok(info) => panic!("{image} was pulled: {info:?}"),
            Err(error) => error.to_string(),
        }
    }

    /// Number of temporary files that pulls left behind.
    fn left(&self) -> usize {
        let entries = std::fs::read_dir(self.directory.path().join("images")).unwrap().flatten();
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("pull-")).count()
    }
}

fn user(username: &str, password: &str) -> PullCredentials {
    PullCredentials { username: username.into(), password: password.into(), ..PullCredentials::default() }
}

/// A module that is larger than one packet.
fn large_module() -> Vec<u8> {
    let text = format!(
        "(module (func (export \"_start\")) (memory 100) (data (i32.const 0) \"{}\"))",
        "x".repeat(3 << 20)
    );
    wat::parse_str(text).unwrap()
}

#[tokio::test]
async fn an_image_is_fetched_once_and_its_manifest_checked_at_each_pull() {
    let layout = Layout::new();
    let manifest = layout.artifact(&module(1));
    let mock = Mock::start(&layout, |_, reply| reply).await;
    let node = Node::new("");
    let image = mock.image("my/app:v1");
    let pulls = futures::future::join_all((0..20).map(|_| node.pull(&image))).await;
    let info = pulls.into_iter().map(Result::unwrap).next().unwrap();
    assert_eq!((info.id.as_str(), info.pinned), (manifest["digest"].as_str().unwrap(), false));
    assert_eq!(mock.paths().len(), 3, "manifest, configuration, module: {:?}", mock.paths());
    node.store.prepare(&info.id).await.unwrap();

    assert_eq!(node.pull(&image).await.unwrap(), info);
    let by_digest = mock.image(&format!("my/app@{}", info.id));
    assert_eq!(node.pull(&by_digest).await.unwrap().id, info.id);
    let checks: Vec<_> =
        mock.asked()[4..].iter().map(|asked| format!("{} {}", asked.method, asked.path)).collect();
    assert_eq!(checks, ["HEAD /v2/my/app/manifests/v1", &format!("HEAD /v2/my/app/manifests/{}", info.id)]);
    // The tag names another image now.
    let newer = layout.artifact(&module(2));
    assert_eq!(node.pull(&image).await.unwrap().id, newer["digest"].as_str().unwrap());
    assert_eq!(node.left(), 0);
}

#[tokio::test]
async fn only_what_this_node_needs_is_fetched() {
    let layout = Layout::new();
    let shell = tar(&[("bin/sh", b"\x7fELF")]);
    let linux: Vec<_> = [("amd64", ""), ("arm", "v7")]
        .map(|(architecture, variant)| {
            let image = layout.container(("linux", architecture), &json!({"Cmd": ["/bin/sh"]}), &[&shell]);
            let platform = json!({"os": "linux", "architecture": architecture, "variant": variant});
            with(image, &json!({ "platform": platform }))
        })
        .into();
    let index = |images: &[serde_json::Value]| {
        let inner = layout
            .document(oci::INDEX, &json!({"schemaVersion": 2, "mediaType": oci::INDEX, "manifests": images}));
        layout.index(&[inner]);
    };
    index(&linux);
    let mock = Mock::start(&layout, |_, reply| reply).await;
    let node = Node::new("");
    let error = node.pull(&mock.image("busybox")).await.unwrap_err();
    assert!(matches!(&error, ImageError::Unsupported { .. }), "{error}");
    assert!(error.to_string().contains("container image for linux/amd64, linux/arm/v7"), "{error}");
    assert_eq!(node.refusal(&mock.image("busybox")).await, error.to_string());
    assert_eq!(mock.paths().len(), 1, "the second pull asks only for the digest");

    let wasm = layout.artifact(&module(1));
    let wasm = with(wasm, &json!({"platform": {"os": "wasip1", "architecture": "wasm"}}));
    index(&[linux, vec![wasm.clone()]].concat());
    assert_eq!(node.pull(&mock.image("busybox")).await.unwrap().id, wasm["digest"].as_str().unwrap());
    assert_eq!(mock.paths().len(), 5, "{:?}", mock.paths());

    // An image for a single platform is refused by its configuration, before its layers are fetched.
    layout.container(("linux", "arm64"), &json!({"Cmd": ["/bin/sh"]}), &[&shell]);
    let refusal = node.refusal(&mock.image("single")).await;
    assert!(refusal.contains("container image for linux/arm64"), "{refusal}");
    assert_eq!(mock.paths().len(), 7);
}

#[tokio::test]
async fn what_oras_and_older_tools_push_is_pulled() {
    let layout = Layout::new();
    let mock = Mock::start(&layout, |_, reply| reply).await;
    let older_layer = "application/vnd.module.wasm.content.layer.v1+wasm";
    for (config_type, config, layer_type) in [
        ("application/vnd.oci.empty.v1+json", "{}", oci::TAR),
        ("application/vnd.unknown.config.v1+json", "{}", oci::TAR),
        (oci::IMAGE, "", oci::TAR),
        ("application/vnd.wasm.config.v1+json", "", oci::MODULE),
        ("application/vnd.module.wasm.config.v1+json", r#"{"type": "filter"}"#, older_layer),
    ] {
        let config = layout.blob(config_type, config.as_bytes());
        let manifest = layout.manifest(&config, &[layout.blob(layer_type, &module(1))]);
        layout.index(std::slice::from_ref(&manifest));
        let pulled = Node::new("").pull(&mock.image("app")).await;
        assert_eq!(pulled.unwrap().id, manifest["digest"].as_str().unwrap(), "{config_type}");
    }
}

#[tokio::test]
async fn what_an_image_is_for_is_learnt_without_its_layers() {
    let layout = Layout::new();
    let (files, command) =
        (tar(&[("app.wasm", &module(1))]), |program: &str| json!({"Entrypoint": [program]}));
    let directory = tempfile::tempdir().unwrap();
    let library = Arc::new(sampan_images::Library::open(directory.path()).unwrap());
    let registry = Registry::new(Arc::new(|| Registries::parse("")));
    let mock = Mock::start(&layout, |_, reply| reply).await;
    let image = mock.image("some:v1");
    for (made, wasm, asked) in [
        (layout.artifact(&module(1)), true, 2),
        (layout.container(("wasi", "wasm"), &command("/app.wasm"), &[&files]), true, 2),
        (layout.container(("linux", "amd64"), &command("/app.wasm"), &[&files]), true, 2),
        (layout.container(("linux", "amd64"), &command("/bin/sh"), &[&files]), false, 2),
    ] {
        layout.index(std::slice::from_ref(&made));
        let before = mock.paths().len();
        let found = sampan_images::is_for_wasm(&library, &registry, &image, &[]).await.unwrap();
        assert_eq!((found, mock.paths().len() - before), (wasm, asked), "{made}");
    }
    let own = sampan_images::is_for_wasm(&library, &registry, "sampan/hello", &[]).await;
    assert!(own.unwrap(), "it is in the program");
    assert!(sampan_images::is_for_wasm(&library, &registry, "localhost:1/none", &[]).await.is_err());
    assert_eq!(std::fs::read_dir(directory.path().join("blobs/sha256")).unwrap().count(), 0);
}

#[tokio::test]
async fn what_spin_pushes_is_pulled() {
    let layout = Layout::new();
    let component = wat::parse_str(
        "(component (instance $i) (export \"wasi:http/incoming-handler@0.2.0\" (instance $i)))",
    )
    .unwrap();
    let source = layout.blob("application/vnd.wasm.content.layer.v1+wasm", &component);
    let locked = json!({"spin_lock_version": 1, "components": [
        {"id": "web", "env": {"A": "b"}, "source": {"content_type": "application/wasm", "digest": source["digest"]}}
    ]});
    let locked = layout.document(oci::SPIN, &locked);
    let config = json!({
        "architecture": "wasm", "os": "Wasip1", "rootfs": {"type": "layers", "diff_ids": []},
        "config": {"Labels": {"com.fermyon.spin.lockedAppDigest": locked["digest"]}},
    });
    let manifest = layout.manifest(&layout.document(oci::IMAGE, &config), &[source, locked]);
    layout.index(&[manifest]);
    let mock = Mock::start(&layout, |_, reply| reply).await;
    let node = Node::new("");
    let info = node.pull(&mock.image("spin/app:v1")).await.unwrap();
    let held = node.store.library().find(&info.id).unwrap().unwrap();
    assert_eq!((held.config.entrypoint, held.config.env), (vec!["web".to_owned()], vec!["A=b".to_owned()]));
}

#[tokio::test]
async fn a_spin_application_with_another_trigger_is_for_webassembly_and_refused_before_its_modules() {
    let layout = Layout::new();
    let source = layout.blob(oci::SPIN_MODULE, &module(1));
    let trigger = json!({"trigger_type": "redis", "trigger_config": {"component": "a"}});
    let locked = json!({"triggers": [trigger], "components": [{"id": "a", "source": source}]});
    layout.spin(&locked, std::slice::from_ref(&source));
    let mock = Mock::start(&layout, |_, reply| reply).await;
    let (node, image) = (Node::new(""), mock.image("spin/app:v1"));
    let registries = Registries::parse("").unwrap();
    let client = Registry::new(Arc::new(move || Ok(registries.clone())));
    assert!(sampan_images::is_for_wasm(node.store.library(), &client, &image, &[]).await.unwrap());
    let refusal = node.refusal(&image).await;
    assert!(refusal.contains("a trigger of type redis"), "{refusal}");
    assert!(!mock.paths().iter().any(|path| path.ends_with(source["digest"].as_str().unwrap())));
}

#[tokio::test]
async fn tokens_are_requested_and_renewed() {
    let layout = Layout::new();
    layout.artifact(&module(1));
    let uses = AtomicUsize::new(0);
    let mock = Mock::start(&layout, move |asked, reply| {
        let host = asked.header("host").to_owned();
        if asked.path.starts_with("/token") {
            assert!(
                asked.path.contains("service=here") && asked.path.contains("scope=repository%3Aapp%3Apull")
            );
            // `me:secret`.
            return match asked.header("authorization") {
                "Basic bWU6c2VjcmV0" => Reply::new(200, &format!(r#"{{"token": "t{}"}}"#, uses.load(SeqCst))),
                _ => Reply::new(401, ""),
            };
        }
        // Each token is valid for one request.
        let wanted = format!("Bearer t{}", uses.load(SeqCst));
        if asked.header("authorization") == wanted {
            uses.fetch_add(1, SeqCst);
            return reply;
        }
        let challenge =
            format!("Bearer realm=\"http://{host}/token\",service=\"here\",scope=\"repository:app:pull\"");
        Reply::new(401, "").with("WWW-Authenticate", challenge)
    })
    .await;
    let node = Node::new("");
    let image = mock.image("app");
    let denied = node.store.pull(&image, &[user("me", "wrong")]).await.unwrap_err().to_string();
    assert!(denied.contains("the user name or the password is wrong"), "{denied}");
    let anonymous = node.refusal(&image).await;
    assert!(anonymous.contains("requires credentials, and none were given"), "{anonymous}");
    // All of a pod's secrets are tried.
    node.store.pull(&image, &[user("me", "wrong"), user("me", "secret")]).await.unwrap();

    let file =
        format!("configs: {{\"127.0.0.1:{}\": {{auth: {{username: me, password: secret}}}}}}", mock.port);
    Node::new(&file).pull(&image).await.unwrap();
}

#[tokio::test]
async fn an_interrupted_download_resumes() {
    let layout = Layout::new();
    let wasm = large_module();
    layout.artifact(&wasm);
    let mock = Mock::start(&layout, |_, reply| {
        let cut = (reply.body.len() > 1 << 20).then_some(1 << 20);
        Reply { cut, ..reply }
    })
    .await;
    Node::new("").pull(&mock.image("app")).await.unwrap();
    let ranges: Vec<_> = mock.asked().iter().map(|asked| asked.header("range").to_owned()).collect();
    let from =
        |range: &String| range.trim_start_matches("bytes=").trim_end_matches('-').parse::<usize>().ok();
    let resumed: Vec<_> = ranges.iter().filter_map(from).collect();
    assert_eq!(resumed, [1 << 20, 2 << 20, 3 << 20], "{ranges:?}");
}

#[tokio::test]
async fn a_later_pull_resumes_the_download_of_a_failed_one() {
    let layout = Layout::new();
    let wasm = large_module();
    layout.artifact(&wasm);
    let requests = AtomicUsize::new(0);
    let mock = Mock::start(&layout, move |_, reply| {
        if reply.body.len() < 1 << 20 {
            return reply;
        }
        // Only one request of the first pull makes progress.
        match requests.fetch_add(1, SeqCst) {
            0 => Reply { cut: Some(1 << 20), ..reply },
            1..4 => Reply { cut: Some(0), ..reply },
            _ => reply,
        }
    })
    .await;
    let node = Node::new("");
    let refusal = node.refusal(&mock.image("app")).await;
    assert!(
        refusal.contains("1.0 of 3.1 MB are downloaded, and the next pull resumes from there"),
        "{refusal}"
    );
    assert_eq!(node.left(), 0);
    node.pull(&mock.image("app")).await.unwrap();
    assert_eq!(mock.asked().last().unwrap().header("range"), format!("bytes={}-", 1 << 20));
}

#[tokio::test]
async fn a_registry_that_cannot_go_on_is_asked_from_the_start() {
    let layout = Layout::new();
    layout.artifact(&large_module());
    let requests = AtomicUsize::new(0);
    let whole = large_module();
    let mock = Mock::start(&layout, move |_, reply| {
        if reply.body.len() < 1 << 20 {
            return reply;
        }
        let cut = (requests.fetch_add(1, SeqCst) == 0).then_some(1 << 20);
        Reply { status: 200, headers: vec![], body: whole.clone(), cut, hang: false }
    })
    .await;
    Node::new("").pull(&mock.image("app")).await.unwrap();
}

#[tokio::test]
async fn a_node_with_a_data_cap_gives_a_download_that_always_breaks_a_rest_and_stops_at_the_cap() {
    use sampan_meter::{Cap, Meter, Plan, Use};

    let (layout, whole) = (Layout::new(), large_module());
    layout.artifact(&whole);
    let mock = Mock::start(&layout, move |_, reply| match reply.body.len() {
        ..0x10_0000 => reply,
        _ => Reply { status: 200, headers: vec![], body: whole.clone(), cut: Some(1 << 20), hang: false },
    })
    .await;
    for (cap, why, most) in [(100_000_000, "were discarded", 2_400_000), (300_000, "data cap", 900_000)] {
        let (mut node, meter) = (Node::new(""), Meter::default());
        meter.set_annotated(Plan { cap: Some(Cap::Bytes(cap)), reset_day: None });
        let client = Registry::new(Arc::new(|| Registries::parse(""))).with_meter(meter.clone());
        node.store = node.store.with_registry(client);
        let begun = std::time::Instant::now();
        let refusal = node.refusal(&mock.image("app")).await;
        let used = meter.used().of(Use::Downloads);
        // The first pause has four seconds. If it passes during a slow attempt, another one is due.
        let is_another_due = why == "were discarded" && begun.elapsed().as_secs() >= 4;
        let most = if is_another_due { most + (1 << 20) } else { most };
        assert!(refusal.contains(why) && (300_000..most).contains(&used), "{used}: {refusal}");
    }
}

#[tokio::test]
async fn a_silent_download_times_out_and_a_pull_ends_with_its_last_waiting_task() {
    let layout = Layout::new();
    layout.artifact(&large_module());
    let mock = Mock::start(&layout, |asked, reply| {
        let large = reply.body.len() > 1 << 20;
        let some = if asked.header("range").is_empty() { 1000 } else { 0 };
        Reply { cut: large.then_some(some), hang: large, ..reply }
    })
    .await;
    let image = mock.image("app");
    let refusal = Node::waiting("", Duration::from_millis(100)).refusal(&image).await;
    assert!(refusal.contains("the registry sent nothing for 100ms"), "{refusal}");

    let node = Node::new("");
    {
        let mut pull = std::pin::pin!(node.pull(&image));
        loop {
            assert!(tokio::time::timeout(Duration::from_millis(5), &mut pull).await.is_err());
            if matches!(node.store.progress(&image), Some(Progress::Fetching { done: 1000, total }) if total > 3 << 20)
            {
                break;
            }
        }
    }
    assert_eq!((node.store.progress(&image), node.left()), (None, 0));
}

#[tokio::test]
async fn invalid_responses_are_reported_and_change_nothing() {
    let layout = Layout::new();
    layout.artifact(&module(1));
    let mock = Mock::start(&layout, |asked, reply| {
        let blob = asked.path.contains("/blobs/");
        let repository = asked.path.split('/').nth(2).unwrap_or_default().to_owned();
        match repository.as_str() {
            "html" => Reply::new(200, "<html>").with("Content-Type", "text/html"),
            "broken" => Reply::new(500, r#"{"errors": [{"message": "out of order"}]}"#),
            "absent" => Reply::new(404, ""),
            "secret" => Reply::new(403, ""),
            "silent" => Reply::new(401, ""),
            "circle" => Reply::new(307, "").with("Location", asked.path.clone()),
            "nowhere" => Reply::new(302, ""),
            "forged" if blob => Reply { body: reply.body.iter().map(|byte| byte ^ 1).collect(), ..reply },
            "endless" if blob => Reply { body: vec![0; 100_000], ..reply },
            "old" => Reply::new(200, r#"{"schemaVersion": 1, "fsLayers": []}"#),
            _ => reply,
        }
    })
    .await;
    let node = Node::new("");
    for (repository, part) in [
        ("html", "the registry's response is not a manifest (its content type is \"text/html\")"),
        ("broken", "the registry returned 500 Internal Server Error (out of order)"),
        ("absent", "not found"),
        ("secret", "access denied: the repository does not exist, or requires other credentials"),
        ("silent", "names no supported method"),
        ("circle", "redirects more than 5 times"),
        ("nowhere", "without a valid location"),
        ("forged", "with the content of sha256:"),
        ("endless", "is larger than stated"),
        ("old", "the registry's response is not a manifest"),
    ] {
        let refusal = node.refusal(&mock.image(repository)).await;
        assert!(
            refusal.contains(part) && refusal.contains(&mock.image(repository)),
            "{repository}: {refusal}"
        );
    }
    let wrong = node.refusal(&mock.image(&format!("html@sha256:{}", "0".repeat(64)))).await;
    assert!(wrong.contains("has the digest"), "{wrong}");
    assert_eq!(
        (node.store.list().await.unwrap().iter().filter(|image| !image.pinned).count(), node.left()),
        (0, 0)
    );
    node.pull(&mock.image("sound")).await.unwrap();
}

#[tokio::test]
async fn mirrors_are_used_first_and_get_no_pull_secrets() {
    let layout = Layout::new();
    layout.artifact(&module(1));
    let own = Mock::start(&layout, |_, reply| reply).await;
    let forging = Mock::start(&layout, |asked, reply| {
        let body = if asked.path.contains("/blobs/") { b"x".to_vec() } else { reply.body.clone() };
        Reply { body, ..reply }
    })
    .await;
    let sound = Mock::start(&layout, |_, reply| reply).await;
    let file = |mirrors: &str| {
        let registry = own.image("");
        let registry = registry.trim_end_matches('/');
        format!(
            "mirrors: {{\"{registry}\": {{endpoint: [{mirrors}], rewrite: {{\"^my/(.*)\": \"copies/$1\"}}}}}}"
        )
    };
    let address = |mock: &Mock| format!("\"http://127.0.0.1:{}\"", mock.port);
    let image = own.image("my/app:v1");
    // A port on which nothing listens.
    let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let node = Node::new(&file(&format!("\"http://{unused}\", {}, {}", address(&forging), address(&sound))));
    node.store.pull(&image, &[user("me", "secret")]).await.unwrap();
    assert_eq!(own.paths(), [""; 0]);
    let asked = sound.asked();
    assert_eq!(asked[0].path, format!("/v2/copies/app/manifests/v1?ns=127.0.0.1%3A{}", own.port));
    assert!(asked.iter().chain(&forging.asked()).all(|asked| asked.header("authorization").is_empty()));

    let node = Node::new(&file(&format!("\"http://{unused}\"")));
    node.store.pull(&image, &[]).await.unwrap();
    assert_eq!(own.paths()[0], "my/app/manifests/v1");
}

#[tokio::test]
async fn credentials_are_not_sent_to_the_target_of_a_redirect() {
    let layout = Layout::new();
    layout.artifact(&module(1));
    let store = Mock::start(&layout, |_, reply| reply).await;
    let port = store.port;
    let mock = Mock::start(&layout, move |asked, reply| {
        if asked.header("authorization").is_empty() {
            return Reply::new(401, "").with("WWW-Authenticate", "Basic realm=\"r\"");
        }
        if asked.path.contains("/blobs/") {
            return Reply::new(307, "").with("Location", format!("http://127.0.0.1:{port}{}", asked.path));
        }
        reply
    })
    .await;
    let node = Node::new("");
    node.store.pull(&mock.image("app"), &[user("me", "secret")]).await.unwrap();
    assert_eq!(store.asked().len(), 2);
    assert!(store.asked().iter().all(|asked| asked.header("authorization").is_empty()));
}

#[tokio::test]
async fn credentials_are_not_sent_to_the_token_service_of_the_target_of_a_redirect() {
    let layout = Layout::new();
    layout.artifact(&module(1));
    let store = Mock::start(&layout, |asked, reply| {
        if asked.path.starts_with("/token") {
            return Reply::new(200, r#"{"token": "anonymous"}"#);
        }
        let challenge = format!("Bearer realm=\"http://{}/token\"", asked.header("host"));
        let is_allowed = asked.header("authorization") == "Bearer anonymous";
        if is_allowed { reply } else { Reply::new(401, "").with("WWW-Authenticate", challenge) }
    })
    .await;
    let port = store.port;
    let mock = Mock::start(&layout, move |asked, _| {
        Reply::new(307, "").with("Location", format!("http://127.0.0.1:{port}{}", asked.path))
    })
    .await;
    Node::new("").store.pull(&mock.image("app"), &[user("me", "secret")]).await.unwrap();
    assert!(
        store.asked().iter().all(|asked| matches!(asked.header("authorization"), "" | "Bearer anonymous"))
    );
    assert!(mock.asked().iter().all(|asked| asked.header("authorization").is_empty()));
}

#[tokio::test]
async fn a_registry_without_a_response_is_reported_as_unavailable() {
    let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let error = Node::new("").pull(&format!("{unused}/app")).await.unwrap_err();
    assert!(matches!(&error, ImageError::Unreachable { why, .. } if why.contains("refused")), "{error}");
}

#[tokio::test]
async fn a_registry_without_head_is_checked_by_get() {
    let layout = Layout::new();
    layout.artifact(&module(1));
    let mock =
        Mock::start(&layout, |asked, reply| if asked.method == "HEAD" { Reply::new(405, "") } else { reply })
            .await;
    let node = Node::new("");
    let info = node.pull(&mock.image("app:v1")).await.unwrap();
    assert_eq!(node.pull(&mock.image("app:v1")).await.unwrap(), info);
    assert_eq!(mock.paths()[3..], ["app/manifests/v1"]);
}

#[tokio::test]
async fn a_registry_that_limits_the_rate_is_reported_as_unavailable() {
    let layout = Layout::new();
    layout.artifact(&module(1));
    let mock = Mock::start(&layout, |_, _| Reply::new(429, "").with("Retry-After", "21600")).await;
    let mirror = Mock::start(&layout, |_, _| Reply::new(404, "")).await;
    let refusing = Mock::start(&layout, |_, _| Reply::new(403, "")).await;
    let node = |mirror: &Mock| {
        Node::new(&format!("mirrors: {{\"*\": {{endpoint: [\"127.0.0.1:{}\"]}}}}", mirror.port))
    };
    let error = node(&mirror).pull(&mock.image("app")).await.unwrap_err();
    assert!(matches!(&error, ImageError::Unreachable { why, .. } if why.contains("429")), "{error}");
    assert_eq!(mock.asked().len(), 1, "six hours are not waited for");
    let error = node(&mock).pull(&refusing.image("app")).await.unwrap_err();
    assert!(matches!(&error, ImageError::Pull { .. }), "the image's own registry refuses: {error}");
}

#[tokio::test]
async fn pull_secrets_are_sent_to_a_registry_that_is_its_own_mirror() {
    let layout = Layout::new();
    layout.artifact(&module(1));
    let mock = Mock::start(&layout, |asked, reply| match asked.header("authorization") {
        "Basic bWU6c2VjcmV0" => reply,
        _ => Reply::new(401, "").with("WWW-Authenticate", "Basic realm=\"r\""),
    })
    .await;
    // Only the listed endpoint has this prefix, so the default one is not what succeeds.
    let host = format!("127.0.0.1:{}", mock.port);
    let node = Node::new(&format!("mirrors: {{\"{host}\": {{endpoint: [\"http://{host}/listed\"]}}}}"));
    node.store.pull(&mock.image("app"), &[user("me", "secret")]).await.unwrap();
    assert!(mock.asked().iter().all(|asked| asked.path.starts_with("/listed/")), "{:?}", mock.paths());
}

#[tokio::test]
async fn redirects_of_the_token_service_are_followed_and_the_password_stays_with_its_host() {
    let layout = Layout::new();
    layout.artifact(&module(1));
    let other = Mock::start(&layout, |_, _| Reply::new(200, r#"{"token": "t"}"#)).await;
    let port = other.port;
    let mock = Mock::start(&layout, move |asked, reply| {
        let challenge = format!("Bearer realm=\"http://{}/token\"", asked.header("host"));
        match (asked.path.split('?').next().unwrap(), asked.header("authorization")) {
            ("/token", _) => Reply::new(301, "").with("Location", "/moved"),
            ("/moved", "Basic bWU6c2VjcmV0") => {
                Reply::new(307, "").with("Location", format!("http://127.0.0.1:{port}/token"))
            }
            (_, "Bearer t") => reply,
            _ => Reply::new(401, "").with("WWW-Authenticate", challenge),
        }
    })
    .await;
    Node::new("").store.pull(&mock.image("app"), &[user("me", "secret")]).await.unwrap();
    let sent: Vec<_> = other.asked().iter().map(|asked| asked.header("authorization").to_owned()).collect();
    assert_eq!(sent, [""]);
}
