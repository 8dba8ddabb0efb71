//! Tests with a real registry, Debian's `docker-registry`: over HTTP, over TLS, with a password. The images are
//! written directly to its storage.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use sampan_cri::ImageService as _;
use sampan_images::Digest;
use serde_json::Value;

use super::super::images::module;
use super::super::oci::Layout;
use super::{Node, user};

/// `me:secret`, as `htpasswd -B` writes it.
const PASSWORDS: &str = "me:$2b$04$ofy5a2YOQ4pZVOgGhg5FPOZGilj.0UmQ8SA.iHm.1CB62JlIwudAS\n";

struct Server {
    process: Child,
    port: u16,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

impl Server {
    /// Starts it with additional lines under `http` and at the end of its configuration.
    fn start(directory: &Path, http: &str, rest: &str) -> Self {
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = free.local_addr().unwrap().port();
        drop(free);
        let storage = directory.join("storage");
        let config = format!(
            "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\n\
             http:\n  addr: 127.0.0.1:{port}\n{http}\n{rest}\n",
            storage.display()
        );
        let file = directory.join(format!("{port}.yml"));
        fs::write(&file, config).unwrap();
        let process = Command::new("docker-registry")
            .arg("serve")
            .arg(&file)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("docker-registry, of the package of that name");
        let server = Self { process, port };
        let begun = Instant::now();
        while std::net::TcpStream::connect(("127.0.0.1", port)).is_err() {
            assert!(begun.elapsed() < Duration::from_secs(60), "it does not listen");
            std::thread::sleep(Duration::from_millis(20));
        }
        server
    }

    fn image(&self) -> String {
        format!("127.0.0.1:{}/my/app:v1", self.port)
    }
}

/// Writes a layout's blobs and its first manifest to the registry's storage as `my/app:v1`.
fn store(layout: &Layout, directory: &Path) -> String {
    let root = directory.join("storage/docker/registry/v2");
    let put = |path: String, content: &[u8]| {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    };
    let repository = "repositories/my/app";
    for entry in fs::read_dir(layout.path().join("blobs/sha256")).unwrap().flatten() {
        let hex = entry.file_name().into_string().unwrap();
        put(format!("blobs/sha256/{}/{hex}/data", &hex[..2]), &fs::read(entry.path()).unwrap());
        put(format!("{repository}/_layers/sha256/{hex}/link"), format!("sha256:{hex}").as_bytes());
    }
    let index: Value = serde_json::from_slice(&fs::read(layout.path().join("index.json")).unwrap()).unwrap();
    let digest = index["manifests"][0]["digest"].as_str().unwrap().to_owned();
    let hex = digest.parse::<Digest>().unwrap().hex();
    put(format!("{repository}/_manifests/revisions/sha256/{hex}/link"), digest.as_bytes());
    put(format!("{repository}/_manifests/tags/v1/current/link"), digest.as_bytes());
    digest
}

#[tokio::test]
#[ignore = "needs docker-registry"]
async fn a_real_registry_is_spoken_to_in_the_clear_by_tls_and_by_password() {
    let directory = tempfile::tempdir().unwrap();
    let layout = Layout::new();
    layout.artifact(&module(1));
    let digest = store(&layout, directory.path());

    let plain = Server::start(directory.path(), "", "");
    assert_eq!(Node::new("").pull(&plain.image()).await.unwrap().id, digest);
    let absent = Node::new("").refusal(&plain.image().replace(":v1", ":v2")).await;
    assert!(absent.contains("not found"), "{absent}");

    let path = |name: &str| directory.path().join(name);
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    // The file has the form that an editor on Windows writes.
    let text = own.cert.pem().replace('\n', "\r\n");
    fs::write(path("ca.pem"), format!("\u{feff}{text}")).unwrap();
    fs::write(path("cert.pem"), own.cert.pem()).unwrap();
    fs::write(path("key.pem"), own.signing_key.serialize_pem()).unwrap();
    fs::write(path("htpasswd"), PASSWORDS).unwrap();
    let tls = format!("  tls: {{certificate: {0}/cert.pem, key: {0}/key.pem}}", directory.path().display());
    let auth = format!("auth: {{htpasswd: {{realm: r, path: {}/htpasswd}}}}", directory.path().display());
    let guarded = Server::start(directory.path(), &tls, &auth);
    let unknown = Node::new("").refusal(&guarded.image()).await;
    assert!(unknown.contains("certificate"), "{unknown}");

    let host = |config: &str| format!("configs: {{\"127.0.0.1:{}\": {{{config}}}}}", guarded.port);
    let trusted = host(&format!("tls: {{ca_file: {}/ca.pem}}", directory.path().display()));
    let node = Node::new(&trusted);
    let denied = node.refusal(&guarded.image()).await;
    assert!(denied.contains("the registry requires a user name and a password"), "{denied}");
    let wrong = node.store.pull(&guarded.image(), &[user("me", "wrong")]).await.unwrap_err().to_string();
    assert!(wrong.contains("requires other credentials"), "{wrong}");
    assert_eq!(node.store.pull(&guarded.image(), &[user("me", "secret")]).await.unwrap().id, digest);

    let all = host("tls: {insecure_skip_verify: true}, auth: {username: me, password: secret}");
    assert_eq!(Node::new(&all).pull(&guarded.image()).await.unwrap().id, digest);
}
