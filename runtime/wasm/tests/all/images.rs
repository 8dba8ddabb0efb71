//! Images: importing, naming, keeping and removing them.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sampan_cri::{ImageError, ImageService as _};
use sampan_images::{Digest, ENGINE, Flavor, ImageConfig, ImageSource};
use sampan_images::{Library, LibraryError, StoredImage};
use sampan_wasm::ImageStore;
use sampan_wasm::artifact::Compiler;
use sampan_wasm::engine::Engines;
use serde_json::{Value, json};

use super::oci::{self, Layout, tar, with};

/// A command that differs from others by its number.
pub(crate) fn module(number: u32) -> Vec<u8> {
    let text = format!(
        "(module (memory (export \"memory\") 1) (data (i32.const 0) \"{number}\") (func (export \"_start\")))"
    );
    wat::parse_str(text).unwrap()
}

fn component() -> Vec<u8> {
    wat::parse_str("(component (instance $i) (export \"wasi:cli/run@0.2.3\" (instance $i)))").unwrap()
}

struct Fixture {
    directory: tempfile::TempDir,
    library: Library,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let library = Library::open(&directory.path().join("images")).unwrap();
        Self { directory, library }
    }

    fn images(&self) -> PathBuf {
        self.directory.path().join("images")
    }

    fn file(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.directory.path().join(name);
        fs::write(&path, content).unwrap();
        path
    }

    fn import(&self, name: &str, path: &Path) -> Result<StoredImage, String> {
        self.library.import(name, path).map_err(|error| error.full())
    }

    fn imported(&self) -> Vec<String> {
        let all = self.library.list().unwrap().into_iter().flat_map(|held| held.info.names);
        all.filter(|name| !name.starts_with("docker.io/sampan/")).collect()
    }

    fn blobs(&self) -> usize {
        fs::read_dir(self.images().join("blobs/sha256")).unwrap().count()
    }

    fn store(&self) -> ImageStore {
        ImageStore::open(&self.images(), Engines::new().unwrap(), Compiler::InProcess).unwrap()
    }
}

#[test]
fn embedded_images_are_there_under_all_spellings_of_their_names() {
    let place = Fixture::new();
    for (name, flavor) in [("sampan/hello", Flavor::CommandP2), ("sampan/hello-http", Flavor::HttpP2)] {
        let short = place.library.find(name).unwrap().unwrap();
        assert_eq!(short.module.flavor, flavor);
        assert_eq!(short.info.names, [format!("docker.io/{name}:latest")]);
        for other in [format!("{name}:latest"), format!("docker.io/{name}:latest"), short.info.id.clone()] {
            assert_eq!(place.library.find(&other).unwrap().unwrap().info, short.info, "{other}");
        }
        assert!(place.library.find(&format!("{name}:v9")).unwrap().is_none());
        for refused in [
            place.import(name, &place.file("a.wasm", &module(1))).unwrap_err(),
            place.library.remove(name).unwrap_err().to_string(),
            place.library.remove(&short.info.id).unwrap_err().to_string(),
        ] {
            assert!(refused.contains(&format!("docker.io/{name}:latest is built into sampan")), "{refused}");
        }
    }
}

#[test]
fn a_module_is_imported_kept_and_removed() {
    let place = Fixture::new();
    let bytes = component();
    let held = place.import("my/app:v1", &place.file("app.wasm", &bytes)).unwrap();
    assert_eq!(held.info.id, Digest::of(&bytes).to_string());
    assert_eq!(held.info.size_bytes, bytes.len() as u64);
    assert_eq!((held.module.flavor, &*held.module.bytes.read().unwrap()), (Flavor::CommandP2, &bytes[..]));

    let again = Library::open(&place.images()).unwrap();
    assert_eq!(again.find("docker.io/my/app:v1").unwrap().unwrap().info, held.info);
    assert_eq!(again.find(&held.info.id).unwrap().unwrap().info, held.info);
    assert!(again.find("my/app").unwrap().is_none());

    // A removal by one process is visible to the other at once.
    assert!(again.remove("my/app:v1").unwrap());
    assert!(place.library.find("my/app:v1").unwrap().is_none());
    assert!(!again.remove("my/app:v1").unwrap());
    assert_eq!(place.blobs(), 0);
}

#[test]
fn an_invalid_module_is_refused_and_changes_nothing() {
    let place = Fixture::new();
    let config = sampan_wasm::engine::config(sampan_wasm::engine::EngineClass::Command);
    let engine = wasmtime::Engine::new(&config).unwrap();
    for (content, part) in [
        (b"#!/bin/sh\n".to_vec(), "is not WebAssembly"),
        (b"(module)".to_vec(), "text format"),
        (engine.precompile_module(&module(1)).unwrap(), "precompiled modules are refused"),
        (wat::parse_str("(module (func (export \"go\")))").unwrap(), "exports go"),
        (component()[..20].to_vec(), "not valid WebAssembly"),
    ] {
        let error = place.import("a", &place.file("file", &content)).unwrap_err();
        assert!(error.contains(part) && error.contains("/file: "), "{error}");
    }
    let missing = place.import("a", Path::new("/no/such/file")).unwrap_err();
    assert!(missing.contains("/no/such/file: No such file"), "{missing}");
    let empty = place.import("a", place.directory.path()).unwrap_err();
    assert!(empty.contains("has no index.json"), "{empty}");
    assert!(place.imported().is_empty());
    assert!(!place.images().join("index.json").exists());
}

#[test]
fn names_must_be_names() {
    let place = Fixture::new();
    let file = place.file("a.wasm", &module(1));
    let upper = place.library.import("my/App", &file).unwrap_err();
    assert!(matches!(upper, LibraryError::Name { .. }));
    assert_eq!(
        upper.to_string(),
        "couldn't parse image name \"my/App\": invalid reference format: repository name (my/App) must be lowercase"
    );
    let digest = format!("a@{}", Digest::of(b""));
    assert!(place.import(&digest, &file).unwrap_err().contains("names a digest"));
}

#[test]
fn a_wasm_artifact_is_known_by_tag_and_digest() {
    let place = Fixture::new();
    let layout = Layout::new();
    let manifest = layout.artifact(&component());
    let digest = manifest["digest"].as_str().unwrap();
    let archive = place.file("image.tar", &layout.archive());
    let zipped = place.file("image.tgz", &oci::gzip(&layout.archive()));
    for path in [layout.path(), &archive, &zipped] {
        let held = place.import("x.io/app:v1", path).unwrap();
        assert_eq!((held.info.id.as_str(), held.module.flavor), (digest, Flavor::CommandP2));
        assert_eq!(held.info.digests, [format!("x.io/app@{digest}")]);
        for reference in ["x.io/app:v1".to_owned(), format!("x.io/app@{digest}"), digest.to_owned()] {
            assert_eq!(place.library.find(&reference).unwrap().unwrap().info, held.info, "{reference}");
        }
        assert!(place.library.find(&format!("y.io/app@{digest}")).unwrap().is_none());
        assert_eq!(place.blobs(), 3);
    }
}

#[test]
fn a_container_image_gives_its_module_and_how_it_is_run() {
    let place = Fixture::new();
    let (old, new) = (module(1), module(2));
    let lower = tar(&[("app/", b""), ("app/main.wasm", &old), ("app/notes.txt", b"x")]);
    let middle = tar(&[("app/main.wasm", &new)]);
    let upper = tar(&[("app/.wh.notes.txt", b"")]);
    let execution = json!({
        "Entrypoint": ["main.wasm", "serve"], "Cmd": ["--all"], "Env": ["A=b"], "WorkingDir": "/app",
    });
    let layout = Layout::new();
    layout.container(("wasi", "wasm"), &execution, &[&lower, &middle, &upper]);
    for path in [layout.path(), &place.file("image.tar", &layout.archive())] {
        let held = place.import("app", path).unwrap();
        assert_eq!(held.module.digest, Digest::of(&new));
        assert_eq!(held.config.entrypoint, ["main.wasm", "serve"]);
        assert_eq!((held.config.cmd, held.config.env), (vec!["--all".to_owned()], vec!["A=b".to_owned()]));
        assert_eq!(held.config.working_dir.as_deref(), Some("/app"));
    }
    let extra = Layout::new();
    extra.container(("wasi", "wasm"), &execution, &[&lower]);
    let held = place.import("app", extra.path()).unwrap();
    assert!(held.config.files.unwrap().starts_with(place.images().join("blobs")));
    assert_eq!(place.blobs(), 4, "manifest, configuration, module, the other files");
}

#[test]
fn an_image_from_docker_save_is_imported() {
    let place = Fixture::new();
    let wasm = module(1);
    let layer = tar(&[("app.wasm", &wasm)]);
    let config = json!({
        "os": "wasi", "architecture": "wasm", "config": {"Cmd": ["/app.wasm"]},
        "rootfs": {"type": "layers", "diff_ids": [Digest::of(&layer).to_string()]},
    })
    .to_string();
    let digest = Digest::of(config.as_bytes());
    let name = format!("{}.json", digest.hex());
    let manifest = json!([{"Config": name, "RepoTags": ["app:v1"], "Layers": ["abc/layer.tar"]}]).to_string();
    let archive = |config: &str| {
        tar(&[("manifest.json", manifest.as_bytes()), (&name, config.as_bytes()), ("abc/layer.tar", &layer)])
    };
    let held = place.import("mine:v2", &place.file("saved.tar", &archive(&config))).unwrap();
    assert_eq!((held.info.id, held.module.digest), (digest.to_string(), Digest::of(&wasm)));
    assert_eq!(held.config.cmd, ["/app.wasm"]);
    let changed =
        place.import("mine:v2", &place.file("changed.tar", &archive(&format!("{config} ")))).unwrap_err();
    assert!(changed.contains("has the content of"), "{changed}");
}

#[test]
fn a_trial_selects_by_the_name_and_leaves_it_alone() {
    let place = Fixture::new();
    let layout = Layout::new();
    let named = |number: u32, name: &str| {
        with(layout.artifact(&module(number)), &json!({"annotations": {"io.containerd.image.name": name}}))
    };
    layout.index(&[named(1, "x.io/app:v1"), named(2, "x.io/app:v2")]);
    let old = place.import("x.io/app:v2", &place.file("old.wasm", &module(3))).unwrap();

    let (tried, provisional) =
        place.library.import_on_trial("x.io/app:v2", &ImageSource::new(layout.path())).unwrap();
    assert_eq!(tried.module.digest, Digest::of(&module(2)));
    assert_eq!(place.library.find("x.io/app:v2").unwrap().unwrap().info.id, old.info.id);
    // An interrupted trial leaves no name that the next one would not remove.
    assert_eq!(
        place.library.import_on_trial("x.io/app:v2", &ImageSource::new(layout.path())).unwrap().1,
        provisional
    );
}

#[test]
fn the_image_for_webassembly_is_chosen_from_many() {
    let place = Fixture::new();
    let layout = Layout::new();
    let (wasm, linux) = (module(1), tar(&[("bin/sh", b"\x7fELF")]));
    let for_wasm =
        with(layout.artifact(&wasm), &json!({"platform": {"os": "wasip1", "architecture": "wasm"}}));
    let for_linux = layout.container(("linux", "amd64"), &json!({"Cmd": ["/bin/sh"]}), &[&linux]);
    let for_linux = with(for_linux, &json!({"platform": {"os": "linux", "architecture": "amd64"}}));
    let attestation = with(
        layout.document(oci::MANIFEST, &json!({})),
        &json!({
            "platform": {"os": "unknown", "architecture": "unknown"},
            "annotations": {"vnd.docker.reference.type": "attestation-manifest"},
        }),
    );
    let inner = layout
        .document(oci::INDEX, &json!({"schemaVersion": 2, "manifests": [for_linux, attestation, for_wasm]}));
    layout.index(std::slice::from_ref(&inner));
    let held = place.import("x.io/app", layout.path()).unwrap();
    assert_eq!(
        (&held.info.id, held.module.digest),
        (&for_wasm["digest"].as_str().unwrap().to_owned(), Digest::of(&wasm))
    );
    // Registries return the digest of the index for it.
    let by_index = format!("x.io/app@{}", inner["digest"].as_str().unwrap());
    assert_eq!(place.library.find(&by_index).unwrap().unwrap().info, held.info);
}

#[test]
fn the_name_chooses_among_images_of_one_kind() {
    let place = Fixture::new();
    let layout = Layout::new();
    let named = |number, name: &str| {
        with(
            layout.artifact(&module(number)),
            &json!({"annotations": {"org.opencontainers.image.ref.name": name}}),
        )
    };
    let (one, two) = (named(1, "v1"), named(2, "docker.io/my/app:v2"));
    layout.index(&[one, two]);
    for (name, number) in [("app:v1", 1), ("my/app:v2", 2)] {
        let held = place.import(name, layout.path()).unwrap();
        assert_eq!(held.module.digest, Digest::of(&module(number)), "{name}");
    }
    let error = place.import("app:v3", layout.path()).unwrap_err();
    assert!(error.contains("holds several images (") && error.contains("v1"), "{error}");
}

/// A locked application with a route for each component.
fn locked(components: &[Value]) -> Value {
    let route = |component: &Value| json!({"trigger_type": "http", "trigger_config": {"component": component["id"], "route": "/..."}});
    let triggers: Vec<_> = components.iter().map(route).collect();
    json!({"spin_lock_version": 1, "triggers": triggers, "components": components})
}

/// The files of a component, as `PATH=CONTENT`.
fn files(config: &ImageConfig) -> Vec<String> {
    let bytes = zstd::decode_all(fs::File::open(config.files.as_ref().unwrap()).unwrap()).unwrap();
    let mut archive = ::tar::Archive::new(bytes.as_slice());
    let entries = archive.entries().unwrap().map(Result::unwrap);
    let files = entries.filter(|entry| entry.header().entry_type().is_file()).map(|entry| {
        let path = entry.path().unwrap().display().to_string();
        format!("{path}={}", std::io::read_to_string(entry).unwrap())
    });
    files.collect()
}

#[test]
fn a_directory_is_a_blob_beside_its_module() {
    let place = Fixture::new();
    let directory = place.directory.path().join("files");
    fs::create_dir_all(directory.join("lib")).unwrap();
    place.file("files/.hidden", b"1");
    std::os::unix::fs::symlink(place.file("outside", b"2"), directory.join("lib/linked")).unwrap();
    let source = ImageSource { file: place.file("a.wasm", &module(1)), files: Some(directory.clone()) };
    let first = place.library.import_from("app:1", &source).unwrap();
    assert_eq!(files(&first.config), ["app/.hidden=1", "app/lib/linked=2"]);
    assert_eq!(first.config.read_only_directory.as_deref(), Some("/app"));
    assert_eq!(first.info.id, source.id().unwrap().to_string());

    fs::File::open(directory.join(".hidden")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    assert_eq!(place.library.import_from("app:1", &source).unwrap().info.id, first.info.id);
    place.file("files/.hidden", b"3");
    let second = place.library.import_from("app:2", &source).unwrap();
    assert_ne!(second.info.id, first.info.id);
    assert_eq!((second.module.digest, place.blobs()), (first.module.digest, 3));
    assert_eq!(second.module.flavor, Flavor::CoreP1);

    place.file("a.wasm", &component());
    assert_eq!(place.library.import_from("app:2", &source).unwrap().module.flavor, Flavor::CommandP2);
}

#[test]
fn an_image_of_the_engine_has_only_files_and_gets_the_built_in_module_and_settings() {
    let (place, other) = (Fixture::new(), Fixture::new());
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("main.js"), "1").unwrap();
    let source = ImageSource { file: ENGINE.into(), files: Some(directory.path().to_owned()) };
    let imported = place.library.import_from("app", &source).unwrap();
    assert_eq!(imported.info.id, source.id().unwrap().to_string());

    let copy = other.library.copy_image_from(&place.library, "app").unwrap().unwrap();
    let engine = other.library.find(ENGINE).unwrap().unwrap();
    assert_eq!((copy.module.digest, other.blobs()), (engine.module.digest, 1));
    assert_eq!(files(&copy.config), ["app/main.js=1"]);
    assert_eq!(copy.config.read_only_directory.as_deref(), Some("/app"));
    assert_eq!(ImageConfig { files: None, read_only_directory: None, ..copy.config.clone() }, engine.config);
    assert!(copy.uses_engine() && !copy.is_built_in() && engine.is_built_in() && !engine.uses_engine());
    other.library.check(&copy).unwrap();
    let index = fs::read_to_string(other.images().join("index.json")).unwrap();
    assert!(!index.contains(&engine.module.digest.hex()), "the next version has another engine");
}

#[test]
fn files_that_cannot_be_packed_are_refused_and_change_nothing() {
    let place = Fixture::new();
    let directory = |name: &str| {
        let path = place.directory.path().join(name);
        fs::create_dir(&path).unwrap();
        path
    };
    let (empty, cycle, special) = (directory("empty"), directory("cycle"), directory("special"));
    std::os::unix::fs::symlink(".", cycle.join("again")).unwrap();
    std::os::unix::net::UnixListener::bind(special.join("socket")).unwrap();
    let wasm = place.file("a.wasm", &module(1));
    for (file, files, part) in [
        (ENGINE.into(), None, "needs a directory of files"),
        (place.file("a.tar", &tar(&[("a", b"")])), Some(empty), "only to a module"),
        (wasm.clone(), Some(wasm.clone()), "Not a directory"),
        (wasm.clone(), Some(cycle), "symbolic links"),
        (wasm, Some(special), "socket is neither a file nor a directory"),
    ] {
        let error = place.library.import_from("app", &ImageSource { file, files }).unwrap_err().full();
        assert!(error.contains(part), "{error}");
    }
    assert_eq!((place.imported().len(), place.blobs()), (0, 0));
}

#[test]
fn a_spin_application_without_triggers_is_a_module_with_an_environment() {
    let (place, layout) = (Fixture::new(), Layout::new());
    let import = |components: Value| {
        let config = layout.document(oci::SPIN, &json!({"spin_lock_version": 1, "components": components}));
        layout.index(&[layout.manifest(&config, &[layout.blob(oci::SPIN_MODULE, &component())])]);
        place.import("spin", layout.path())
    };
    let held = import(json!([{"id": "web", "env": {"A": "b"}, "source": {}}])).unwrap();
    let expected =
        ImageConfig { entrypoint: vec!["web".into()], env: vec!["A=b".into()], ..ImageConfig::default() };
    assert_eq!(held.config, expected);
    let error = import(json!([{"id": "a"}, {"id": "b"}])).unwrap_err();
    assert!(error.contains("Spin application of 2 components without a trigger"), "{error}");
}

#[test]
fn each_spin_component_keeps_its_module_and_its_files_from_layers_archives_and_the_lock() {
    let (place, layout) = (Fixture::new(), Layout::new());
    let marked = wat::parse_str(r#"(module (func (export "_start")) (@custom "sampan.reuse" ""))"#).unwrap();
    let layers = [
        layout.blob(oci::SPIN_MODULE, &module(1)),
        layout.blob(oci::SPIN_MODULE, &marked),
        layout.blob(oci::SPIN_FILE, b"layer"),
        layout.blob(oci::SPIN_ARCHIVE, &oci::gzip(&tar(&[("any", b"archived"), ("unused", b"x")]))),
    ];
    let part =
        |id: &str, layer: usize, files: Value| json!({"id": id, "source": layers[layer], "files": files});
    let file = |path: &str, content: &[u8]| json!({"path": path, "digest": Digest::of(content)});
    let components = [
        part("a", 0, json!([file("a/1", b"layer"), {"path": "2", "inline": "aGk"}])),
        part("b", 1, json!([file("3", b"archived")])),
        part("c", 0, json!([])),
    ];
    layout.spin(&locked(&components), &layers);
    place.import("spin", layout.path()).unwrap();
    let other = Fixture::new();
    let held = other.library.copy_image_from(&place.library, "spin").unwrap().unwrap();
    let modules: Vec<_> = held.modules().map(|module| module.bytes.read().unwrap()).collect();
    assert_eq!(modules, [module(1), marked, module(1)]);
    assert_eq!(files(&held.config), ["2=hi", "a/1=layer"]);
    assert_eq!(files(&held.others[0].config), ["3=archived"]);
    assert_eq!((held.config.allows_reuse, held.others[0].config.allows_reuse), (false, true));
    assert_eq!(other.blobs(), 7, "three documents, two modules, two archives");

    for (files, cause) in [
        (json!([file("1", b"absent")]), "is missing"),
        (json!([file("../1", b"layer")]), "leads out"),
        (json!([file("1", b"layer"), file("1/2", b"layer")]), "/1 is both a file and a directory"),
        (json!([with(file("1", b"layer"), &json!({"inline": "aGk="}))]), "digest mismatch"),
    ] {
        layout.spin(&locked(&[part("a", 0, files)]), &layers);
        let error = place.import("spin", layout.path()).unwrap_err();
        assert!(error.contains("component \"a\"") && error.contains(cause), "{error}");
    }
}

#[test]
fn a_spin_application_of_an_earlier_version_gets_its_routes_if_its_lock_was_stored() {
    let (place, layout) = (Fixture::new(), Layout::new());
    let layers = [layout.blob(oci::SPIN_MODULE, &module(1))];
    let lock = |id: &str| locked(&[json!({"id": id, "source": layers[0]})]);
    layout.index(&[layout.manifest(&layout.document(oci::SPIN, &lock("a")), &layers)]);
    let whole = place.import("whole", layout.path()).unwrap();
    layout.spin(&lock("b"), &layers);
    place.import("partial", layout.path()).unwrap();
    fs::remove_file(
        place.images().join("blobs/sha256").join(Digest::of(lock("b").to_string().as_bytes()).hex()),
    )
    .unwrap();
    let path = place.images().join("index.json");
    let mut index: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    for image in index["images"].as_array_mut().unwrap() {
        image["config"]
            .as_object_mut()
            .unwrap()
            .retain(|key, _| key != "application" && key != "permissions");
    }
    fs::write(&path, index.to_string()).unwrap();
    let config = |name: &str| place.library.find(name).unwrap().unwrap().config;
    assert_eq!(config("whole").application, None);
    assert_eq!(
        Fixture::new().library.copy_image_from(&place.library, "whole").unwrap().unwrap().config,
        whole.config
    );
    place.library.repair().unwrap();
    assert_eq!((config("whole"), config("partial").application), (whole.config, None));
}

#[test]
fn images_for_other_machines_are_refused_by_the_name_of_their_platform() {
    let place = Fixture::new();
    let layout = Layout::new();
    let shell = tar(&[("bin/sh", b"\x7fELF")]);
    layout.container(("linux", "arm64"), &json!({"Cmd": ["/bin/sh"]}), &[&shell]);
    let single = place.import("busybox", layout.path()).unwrap_err();
    assert!(single.contains("container image for linux/arm64; this node runs WebAssembly"), "{single}");

    let images: Vec<_> = ["amd64", "arm64"]
        .map(|arch| {
            let image = layout.container(("linux", arch), &json!({"Cmd": ["/bin/sh"]}), &[&shell]);
            with(image, &json!({"platform": {"os": "linux", "architecture": arch}}))
        })
        .into();
    layout.index(&images);
    let several = place.import("busybox", layout.path()).unwrap_err();
    assert!(several.contains("container image for linux/amd64, linux/arm64"), "{several}");

    // Images from common tools say linux too.
    let wasm = tar(&[("app.wasm", &module(1))]);
    layout.container(("linux", "amd64"), &json!({"Entrypoint": ["/app.wasm"]}), &[&wasm]);
    assert_eq!(place.import("app", layout.path()).unwrap().module.digest, Digest::of(&module(1)));
}

#[test]
fn blobs_that_are_not_what_they_are_called_are_refused() {
    let place = Fixture::new();
    let other = module(9);
    let break_by = |damage: &dyn Fn(&Layout, &Value)| {
        let layout = Layout::new();
        let manifest = layout.artifact(&module(1));
        damage(&layout, &manifest);
        place.import("app", layout.path()).unwrap_err()
    };
    let layer = |layout: &Layout| layout.blob_path(&json!({"digest": Digest::of(&module(1)).to_string()}));
    for (error, part) in [
        (break_by(&|layout, _| fs::write(layer(layout), &other).unwrap()), "has the content of"),
        (break_by(&|layout, _| fs::remove_file(layer(layout)).unwrap()), "is missing"),
        (
            break_by(&|layout, manifest| layout.index(&[with(manifest.clone(), &json!({"size": 7}))])),
            "not 7 as stated",
        ),
        (
            break_by(&|layout, manifest| {
                layout.index(&[with(manifest.clone(), &json!({"digest": "sha512:00"}))])
            }),
            "unsupported digest algorithm",
        ),
        (
            break_by(&|layout, manifest| {
                layout.index(&[with(manifest.clone(), &json!({"digest": "sha256:../../../../etc/passwd"}))]);
            }),
            "malformed digest",
        ),
        (break_by(&|layout, _| layout.index(&[])), "names no image"),
        (break_by(&|layout, _| fs::write(layout.path().join("index.json"), "{").unwrap()), "index.json: EOF"),
    ] {
        assert!(error.contains(part), "{part}: {error}");
    }

    let layout = Layout::new();
    let manifest = layout.container(("wasi", "wasm"), &json!({}), &[&tar(&[("a.wasm", &module(1))])]);
    let read: Value = serde_json::from_slice(&fs::read(layout.blob_path(&manifest)).unwrap()).unwrap();
    let lies = layout.blob(&format!("{}+gzip", oci::TAR), &tar(&[("a.wasm", &other)]));
    let manifest = layout.manifest(&read["config"], &[lies]);
    layout.index(&[manifest]);
    let error = place.import("app", layout.path()).unwrap_err();
    assert!(error.contains("the layer sha256:") && error.contains("has the content of"), "{error}");
    assert!(place.imported().is_empty());
}

#[test]
fn archives_that_are_cut_short_change_nothing() {
    let place = Fixture::new();
    let layout = Layout::new();
    layout.artifact(&module(1));
    let archive = oci::gzip(&layout.archive());
    for cut in [10, archive.len() / 2, archive.len() - 20] {
        let error = place.import("app", &place.file("cut.tgz", &archive[..cut])).unwrap_err();
        assert!(error.contains("the archive"), "{error}");
    }
    assert!(place.imported().is_empty());
    assert_eq!((place.blobs(), fs::read_dir(place.images().join("tmp")).unwrap().count()), (0, 0));
}

#[test]
fn imports_at_the_same_time_all_arrive() {
    let place = Fixture::new();
    std::thread::scope(|scope| {
        for number in 0..8 {
            let file = place.file(&format!("{number}.wasm"), &module(number));
            // Each task opens the library for itself, as separate processes do.
            let images = place.images();
            scope.spawn(move || {
                let library = Library::open(&images).unwrap();
                library.import(&format!("app:{number}"), &file).unwrap();
                library.import("app:shared", &file).unwrap();
            });
        }
    });
    assert_eq!((place.imported().len(), place.blobs()), (9, 8));
}

#[test]
fn what_a_crash_left_is_cleared_with_the_next_change() {
    let place = Fixture::new();
    place.import("one", &place.file("1.wasm", &module(1))).unwrap();
    let stray = place.images().join("blobs/sha256").join(Digest::of(b"stray").hex());
    fs::write(&stray, b"half").unwrap();
    fs::create_dir_all(place.images().join("tmp/left/archive")).unwrap();
    place.import("two", &place.file("2.wasm", &module(2))).unwrap();
    assert!(!stray.exists() && !place.images().join("tmp/left").exists());
    assert_eq!(place.imported().len(), 2);
}

#[test]
fn a_damaged_index_of_images_is_reported() {
    let place = Fixture::new();
    place.import("one", &place.file("1.wasm", &module(1))).unwrap();
    for content in ["", "{\"version\": 1}", "{\"version\": 99, \"images\": []}"] {
        for name in ["index.json", "index.copy.json"] {
            fs::write(place.images().join(name), content).unwrap();
        }
        let library = Library::open(&place.images()).unwrap();
        let error = library.find("one").unwrap_err().to_string();
        assert!(
            error.contains("index.json is damaged") && error.contains("import the images again"),
            "{error}"
        );
        assert!(library.find("sampan/hello").unwrap().is_some(), "what is embedded is still there");
        place.store();
    }
}

#[test]
fn a_node_restores_a_damaged_index_from_its_copy_or_begins_a_new_one() {
    let place = Fixture::new();
    place.import("one", &place.file("1.wasm", &module(1))).unwrap();
    for (emptied, images) in [
        (&["index.json"][..], 1),
        (&["index.copy.json"], 1),
        (&["index.json"], 1),
        (&["index.json", "index.copy.json"], 0),
    ] {
        emptied.iter().for_each(|name| fs::write(place.images().join(name), "").unwrap());
        place.store();
        assert_eq!(place.imported().len(), images, "{emptied:?}");
    }
}

#[tokio::test]
async fn errors_for_the_kubelet_name_the_fault_of_a_reference() {
    let place = Fixture::new();
    let store = place.store();
    let absent = store.pull("no/such:v1", &[]).await.unwrap_err();
    assert_eq!(absent.to_string(), "failed to pull image \"no/such:v1\": this node uses no registries");
    assert!(store.status("no/such:v1").await.unwrap().is_none());
    let invalid = store.status("UPPER").await.unwrap_err();
    assert!(matches!(&invalid, ImageError::InvalidName { .. }));
    assert_eq!(
        invalid.to_string(),
        "couldn't parse image name \"UPPER\": invalid reference format: repository name (library/UPPER) must be lowercase"
    );
    assert!(matches!(store.pull("UPPER", &[]).await, Err(ImageError::InvalidName { .. })));
}

#[tokio::test]
async fn images_imported_while_the_node_runs_can_be_started_and_removed() {
    let place = Fixture::new();
    let store = place.store();
    let file = place.file("a.wasm", &module(1));
    place.import("my/app", &file).unwrap();
    let info = store.pull("my/app:latest", &[]).await.unwrap();
    assert_eq!(store.status("my/app").await.unwrap(), Some(info.clone()));
    assert!(store.list().await.unwrap().contains(&info));
    let (first, second) = (store.load(&info.id).await.unwrap(), store.load(&info.id).await.unwrap());
    assert!(Arc::ptr_eq(&first, &second), "one image in memory, however many containers");

    let code = place.images().join("compiled/code");
    let compiled =
        || fs::read_dir(fs::read_dir(&code).unwrap().next().unwrap().unwrap().path()).unwrap().count();
    assert_eq!(compiled(), 1);
    store.remove("my/app").await.unwrap();
    store.remove("my/app").await.unwrap();
    assert_eq!(compiled(), 0);
    drop((first, second));
    assert!(store.load(&info.id).await.is_err());
}

#[test]
fn a_module_that_the_engine_would_refuse_is_not_taken() {
    let place = Fixture::new();
    let text = "(module (memory 1 (pagesize 1)) (func (export \"_start\")))";
    let error = place.import("odd", &place.file("odd.wasm", &wat::parse_str(text).unwrap())).unwrap_err();
    assert!(error.contains("an unsupported WebAssembly feature: custom page sizes"), "{error}");
}

#[tokio::test]
async fn a_module_that_was_damaged_on_disk_is_noticed() {
    let place = Fixture::new();
    let held = place.import("app", &place.file("a.wasm", &module(1))).unwrap();
    let blob = place.images().join("blobs/sha256").join(held.module.digest.hex());
    fs::write(&blob, module(2)).unwrap();
    let error = place.store().prepare(&held.info.id).await.unwrap_err();
    assert!(error.to_string().contains("damaged"), "{error}");
    // Importing it again repairs it.
    place.import("app", &place.file("a.wasm", &module(1))).unwrap();
    place.store().prepare(&held.info.id).await.unwrap();
}
