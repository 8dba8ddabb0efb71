//! Images that are mounted as volumes: container images for any platform, artifacts, archives and single files.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sampan_cri::ImageService as _;
use sampan_images::{Library, Registries, Registry, VolumeLibrary};
use sampan_wasm::ImageStore;
use sampan_wasm::artifact::Compiler;
use sampan_wasm::engine::Engines;
use serde_json::{Value, json};

use super::images::module;
use super::oci::{self, Layout, TAR, gzip, tar, with};
use super::registries::mock::Mock;

struct Fixture {
    directory: tempfile::TempDir,
    library: VolumeLibrary,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let images = Library::open(&directory.path().join("images")).unwrap();
        Self { library: VolumeLibrary::open(Arc::new(images)).unwrap(), directory }
    }

    /// Imports the image in a file; returns the files that a volume of it shows.
    fn imported(&self, file: &Path) -> Result<Vec<String>, String> {
        let info = self.library.import("some/data:v1", file).map_err(|error| error.full())?;
        assert_eq!(info.names, ["docker.io/some/data:v1"]);
        assert!(info.pinned);
        Ok(files(&self.library.path(&info.id).unwrap()))
    }

    fn file(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.directory.path().join(name);
        fs::write(&path, content).unwrap();
        path
    }
}

/// All files below a directory with their contents.
fn files(root: &Path) -> Vec<String> {
    let mut found = Vec::new();
    let mut todo = vec![root.to_owned()];
    while let Some(next) = todo.pop() {
        for entry in fs::read_dir(next).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && !path.is_symlink() {
                todo.push(path);
            } else {
                let content = fs::read(&path).unwrap();
                let name = path.strip_prefix(root).unwrap().display().to_string();
                found.push(format!("{name}={}", String::from_utf8_lossy(&content)));
            }
        }
    }
    found.sort();
    found
}

fn titled(descriptor: Value, title: &str) -> Value {
    with(descriptor, &json!({"annotations": {"org.opencontainers.image.title": title}}))
}

#[test]
fn whatever_an_image_holds_is_there_as_files() {
    let place = Fixture::new();
    let container = Layout::new();
    let layers = [tar(&[("etc/a", b"old"), ("etc/b", b"b")]), tar(&[("etc/a", b"new"), ("etc/.wh.b", b"")])];
    container.container(("linux", "s390x"), &json!({"Cmd": ["/bin/sh"]}), &[&layers[0], &layers[1]]);
    let artifact = Layout::new();
    let empty = artifact.document("application/vnd.oci.empty.v1+json", &json!({}));
    let directory = artifact.blob(&format!("{TAR}+gzip"), &gzip(&tar(&[("model/weights", b"w")])));
    let directory = with(
        titled(directory, "model"),
        &json!({"annotations": {"org.opencontainers.image.title": "model", "io.deis.oras.content.unpack": "true"}}),
    );
    // A common tool gives files the media type of layers by default.
    let parts =
        [titled(artifact.blob(TAR, b"text"), "docs/read.me"), directory, artifact.blob("text/x", b"x")];
    artifact.index(&[artifact.manifest(&empty, &parts)]);
    let nameless = format!("{}=x", parts[2]["digest"].as_str().unwrap().replace(':', "-"));
    let site = gzip(&tar(&[("index.json", b"[]"), ("manifest.json", b"{}"), ("a/index.html", b"<p>")]));
    for (path, expected) in [
        (container.path().to_owned(), vec!["etc/a=new"]),
        (place.file("container.tar", &container.archive()), vec!["etc/a=new"]),
        (artifact.path().to_owned(), vec!["docs/read.me=text", "model/weights=w", &nameless]),
        (place.file("site.tgz", &site), vec!["a/index.html=<p>", "index.json=[]", "manifest.json={}"]),
        (place.file("notes.txt", b"hi"), vec!["notes.txt=hi"]),
    ] {
        assert_eq!(place.imported(&path).unwrap(), expected, "{}", path.display());
    }
    artifact.index(&[artifact.manifest(&empty, &[titled(artifact.blob("text/x", b"x"), "../outside")])]);
    let refused = place.imported(artifact.path()).unwrap_err();
    assert!(refused.contains("leads out"), "{refused}");
}

#[test]
fn importing_again_repairs_the_files_that_pods_have_mounted() {
    let place = Fixture::new();
    let archive = place.file("site.tar", &tar(&[("a/limit", b"1000"), ("b", b"b")]));
    let expected = place.imported(&archive).unwrap();
    let mounted = place.library.path(&place.library.list().unwrap()[0].id).unwrap();
    let inode = || std::os::unix::fs::MetadataExt::ino(&mounted.metadata().unwrap());
    let before = inode();
    for (name, content) in [("a/limit", "1800"), ("stray", "")] {
        drop(fs::remove_file(mounted.join(name)));
        fs::write(mounted.join(name), content).unwrap();
        assert_eq!(place.imported(&archive).unwrap(), expected);
    }
    assert_eq!(inode(), before);
}

#[test]
fn an_image_stays_when_its_tag_moves_on_and_goes_when_it_is_removed() {
    let place = Fixture::new();
    let (one, two) = (place.file("one", b"1"), place.file("two", b"2"));
    let first = place.library.import("a:v1", &one).unwrap();
    let second = place.library.import("a:v1", &two).unwrap();
    let found = |name: &str| place.library.find(name).unwrap().map(|info| info.id);
    assert_eq!(found("a:v1"), Some(second.id.clone()));
    assert_eq!(found(&first.id), Some(first.id.clone()));
    let path = place.library.path(&first.id).unwrap();
    assert_eq!(files(&path), ["one=1"]);
    assert!(place.library.remove(&first.id).unwrap() && !path.exists());
    assert!(!place.library.remove(&first.id).unwrap());
    assert!(place.library.remove("a:v1").unwrap());
    assert!(place.library.list().unwrap().is_empty() && place.library.path(&second.id).is_none());
}

#[tokio::test]
async fn images_for_volumes_are_pulled_for_any_platform_beside_those_that_run() {
    let layout = Layout::new();
    let linux = layout.container(("linux", "arm"), &json!({}), &[&tar(&[("data", b"1")])]);
    let wasm = layout.artifact(&module(1));
    let platform =
        |os: &str, architecture: &str| json!({"platform": {"os": os, "architecture": architecture}});
    let images =
        [with(linux.clone(), &platform("linux", "arm")), with(wasm.clone(), &platform("wasip1", "wasm"))];
    let index = json!({"schemaVersion": 2, "mediaType": oci::INDEX, "manifests": images});
    layout.index(&[layout.document(oci::INDEX, &index)]);
    let mock = Mock::start(&layout, |_, reply| reply).await;
    let directory = tempfile::tempdir().unwrap();
    let open = || {
        let client = Registry::new(Arc::new(|| Registries::parse("")));
        let images = directory.path().join("images");
        let store = ImageStore::open(&images, Engines::new().unwrap(), Compiler::InProcess).unwrap();
        store.with_registry(client)
    };
    let store = open();
    let volumes = store.volumes().unwrap();
    let image = mock.image("both:v1");
    // The image for WebAssembly is preferred to one for another machine's platform.
    let shown = volumes.pull(&image, &[]).await.unwrap();
    assert_eq!(shown.id, wasm["digest"].as_str().unwrap());
    assert_eq!(fs::read(volumes.path(&shown.id).unwrap().join("module.wasm")).unwrap(), module(1));
    assert!(store.status(&image).await.unwrap().is_none(), "it is not there to run");

    layout.index(std::slice::from_ref(&linux));
    let moved = volumes.pull(&image, &[]).await.unwrap();
    assert_eq!(moved.id, linux["digest"].as_str().unwrap());
    let asked = mock.paths().len();
    assert_eq!(volumes.pull(&image, &[]).await.unwrap(), moved);
    assert_eq!(mock.paths().len(), asked, "a HEAD request is enough");

    // After a restart both images are still there; the first one stays until it is removed.
    drop(store);
    let volumes = open().volumes().unwrap();
    assert_eq!(volumes.status(&image).await.unwrap(), Some(moved.clone()));
    assert_eq!(files(&volumes.path(&moved.id).unwrap()), ["data=1"]);
    volumes.remove(&shown.id).await.unwrap();
    assert_eq!(volumes.list().await.unwrap(), [moved]);
}
