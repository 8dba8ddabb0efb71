//! Clients and servers over pipes that count their bytes, and break when they are told to.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use async_trait::async_trait;
use futures::FutureExt as _;
use parking_lot::Mutex;
use sampan_cri::{ImageError, ImageService as _, PullCredentials};
use sampan_engine::ImageStore;
use sampan_engine::artifact::{CodeSource as _, Compiler, CompilerProcess, Target};
use sampan_engine::engine::Engines;
use sampan_images::single_flight::Stage;
use sampan_images::{
    Cluster as _, Digest, ImageKind, ImageRequest, Libraries, PullOrder, Reference, Registries, Registry,
    Scope,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::session::Session;
use crate::wire::{CodeRequest, Encoding, Possession, Request, Response};
use crate::{ByteStream, Client, Error, Grants, Peer, Route, Routes, Server, ServerConfig, codec};

/// The bytes of a test module that cannot be compressed.
const SIZE: u64 = 200_000;

/// Bytes that cannot be compressed.
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let words = std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    words.flatten().take(length).collect()
}

/// A module. Its versions differ in a few bytes.
fn module(version: u32) -> Vec<u8> {
    let data: String = noise(1, SIZE as usize).iter().map(|byte| format!("\\{byte:02x}")).collect();
    let start = format!(r#"(func (export "_start") (drop (i32.const {version})))"#);
    wat::parse_str(format!(r#"(module (memory 4) {start} (data (i32.const 0) "{data}"))"#)).unwrap()
}

/// A compiler that the kernel kills for memory.
fn without_memory() -> Compiler {
    shell_compiler("kill -9 $$")
}

/// A compiler that runs a script. Its arguments are the digest, the memory and the output.
fn shell_compiler(script: &str) -> Compiler {
    let arguments = vec!["-c".into(), script.into()];
    Compiler::Process(CompilerProcess {
        program: "/bin/sh".into(),
        arguments,
        environment: Vec::new(),
        memory: 1 << 20,
    })
}

/// Grants the images of the repository `app`, and some files.
#[derive(Default)]
struct Granted {
    files: Mutex<BTreeSet<Digest>>,
    paths: Mutex<Vec<(Digest, PathBuf)>>,
}

#[async_trait]
impl Grants for Granted {
    async fn image(
        &self,
        _: &str,
        name: &Reference,
        _: ImageKind,
    ) -> Result<Option<Vec<PullCredentials>>, Error> {
        Ok((name.path() == "library/app").then(Vec::new))
    }

    async fn file(&self, _: &str, digest: &Digest) -> bool {
        self.files.lock().contains(digest)
    }

    async fn locate(&self, digest: &Digest) -> Option<PathBuf> {
        self.paths.lock().iter().find(|(known, _)| known == digest).map(|(_, path)| path.clone())
    }
}

/// A link to a server.
#[derive(Clone)]
struct Link {
    server: Server,
    peer: Peer,
    /// The bytes that the server has sent.
    sent: Arc<AtomicU64>,
    /// The link is down while `sent` is at least this.
    limit: Arc<AtomicU64>,
}

impl Link {
    fn open(&self) -> Box<dyn ByteStream> {
        let ((client, near), (far, served)) = (tokio::io::duplex(4096), tokio::io::duplex(4096));
        let (Self { server, peer, sent, limit }, (mut up, mut to_client)) =
            (self.clone(), tokio::io::split(near));
        let (mut down, mut to_server) = tokio::io::split(far);
        tokio::spawn(async move { server.serve(Box::new(served), peer).await });
        tokio::spawn(async move {
            let forward = async {
                let mut buffer = vec![0; 4096];
                while let Ok(read @ 1..) = down.read(&mut buffer).await
                    && sent.load(SeqCst) < limit.load(SeqCst)
                {
                    sent.fetch_add(read as u64, SeqCst);
                    let _ = to_client.write_all(&buffer[..read]).await;
                }
            };
            tokio::select! {
                () = forward => {}
                _ = tokio::io::copy(&mut up, &mut to_server) => {}
            }
        });
        Box::new(client)
    }

    fn routes(&self) -> Routes {
        let link = self.clone();
        Arc::new(move || {
            let stream: std::io::Result<Box<dyn ByteStream>> = Ok(link.open());
            let route: Route = std::future::ready(stream).boxed();
            vec![route]
        })
    }

    /// The bytes since the last call.
    fn traffic(&self) -> u64 {
        self.sent.swap(0, SeqCst)
    }
}

struct Machine {
    directory: tempfile::TempDir,
    images: Libraries,
    granted: Arc<Granted>,
}

impl Machine {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let images = Libraries::open(&directory.path().join("images")).unwrap();
        Self { directory, images, granted: Arc::default() }
    }

    fn write(&self, name: &str, bytes: &[u8]) -> PathBuf {
        let path = self.directory.path().join(name);
        fs::write(&path, bytes).unwrap();
        path
    }

    fn import(&self, name: &str, bytes: &[u8]) -> Digest {
        // Imports are ordered by their milliseconds.
        std::thread::sleep(std::time::Duration::from_millis(2));
        self.images.programs.import(name, &self.write("import", bytes)).unwrap().module.digest
    }

    /// Starts a server that reaches no registry, and returns a node's link to it.
    fn serve(&self, compiler: Compiler, other: Option<&Link>) -> Link {
        let none: Routes = Arc::new(Vec::new);
        let server = Server::new(ServerConfig {
            images: self.directory.path().join("images"),
            directory: self.directory.path().join("distribution"),
            registry: Arc::new(Registry::new(Arc::new(|| {
                Err::<Registries, _>(std::io::Error::other("no registries").into())
            }))),
            compiler,
            peers: other.map_or(none, |other| Link { peer: Peer::Server, ..other.clone() }.routes()),
        });
        server.add_grants(self.granted.clone());
        let limit = Arc::new(AtomicU64::new(u64::MAX));
        Link { server, peer: Peer::Node("edge".into()), sent: Arc::default(), limit }
    }

    fn client(&self, link: &Link) -> Client {
        Client::new(self.images.clone(), link.routes(), PullOrder::RegistryFirst)
    }

    async fn fetch(&self, link: &Link, name: &str, kind: ImageKind) -> Result<Option<Digest>, ImageError> {
        let request = ImageRequest { name: name.parse().unwrap(), kind, scope: Scope::Imports };
        self.client(link).fetch(&request, &Stage::default()).await
    }

    async fn program(&self, link: &Link, name: &str) -> Option<Digest> {
        self.fetch(link, name, ImageKind::Program).await.unwrap()
    }

    /// The images of a node that cannot afford the compiler.
    fn small_store(&self, link: &Link) -> ImageStore {
        let images = self.directory.path().join("images");
        let store = ImageStore::open_shared(&images, Engines::new().unwrap(), without_memory()).unwrap();
        store.set_code_source(Arc::new(self.client(link)));
        store
    }
}

async fn ask(session: &mut Session, request: Request) -> Result<Response, Error> {
    session.send(&request).await?;
    session.response(None, &Stage::default()).await
}

#[tokio::test]
async fn new_versions_travel_as_differences_under_the_same_and_another_tag() {
    let (server, node) = (Machine::new(), Machine::new());
    let link = server.serve(Compiler::InProcess, None);
    assert_eq!(node.program(&link, "app:v1").await, None);
    for (version, name, bytes) in
        [(1, "app:v1", SIZE..SIZE + 9000), (2, "app:v1", 1..9000), (3, "app:v2", 1..9000)]
    {
        let id = server.import(name, &module(version));
        assert_eq!(node.program(&link, name).await, Some(id));
        let traffic = link.traffic();
        assert!(bytes.contains(&traffic), "{version}: {traffic}");
        let held = node.images.programs.find(name).unwrap().unwrap();
        assert!(held.pulled && held.module.bytes.read().unwrap() == module(version));
    }
    assert_eq!(fs::read_dir(node.images.downloads()).unwrap().count(), 0);
    // Without a server the node keeps its copy, and does not look for the name in a registry.
    link.limit.store(0, SeqCst);
    let offline = node.fetch(&link, "app:v1", ImageKind::Program).await;
    assert!(matches!(offline, Err(ImageError::Unreachable { .. })), "{offline:?}");
}

#[tokio::test]
async fn only_the_files_travel_if_the_module_is_the_same_or_the_engine() {
    let (server, node) = (Machine::new(), Machine::new());
    let link = server.serve(Compiler::InProcess, None);
    let files = tempfile::tempdir().unwrap();
    let own = server.write("a.wasm", &module(1));
    let engine = PathBuf::from(sampan_images::ENGINE);
    for (version, file, bytes) in
        [(1, &engine, 1..9000), (2, &own, SIZE..SIZE + 9000), (3, &own, 1..9000), (4, &engine, 1..9000)]
    {
        fs::write(files.path().join("main.js"), version.to_string()).unwrap();
        let source = sampan_images::ImageSource { file: file.clone(), files: Some(files.path().to_owned()) };
        let name = format!("app:v{version}");
        let sent = server.images.programs.import_from(&name, &source).unwrap();
        assert_eq!(node.program(&link, &name).await, Some(source.id().unwrap()));
        let traffic = link.traffic();
        assert!(bytes.contains(&traffic), "{version}: {traffic}");
        let held = node.images.programs.find(&name).unwrap().unwrap();
        node.images.programs.check(&held).unwrap();
        assert_eq!((held.module.digest, held.config.env), (sent.module.digest, sent.config.env));
    }
}

#[tokio::test]
async fn a_download_continues_after_a_cut_and_after_a_restart() {
    let (server, node) = (Machine::new(), Machine::new());
    let (link, id) = (server.serve(Compiler::InProcess, None), server.import("app", &module(1)));
    let until = async |bytes: u64| {
        while link.sent.load(SeqCst) < bytes {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    };
    link.limit.store(80_000, SeqCst);
    tokio::select! {
        done = node.program(&link, "app") => panic!("{done:?}"),
        () = until(80_000) => {}
    }
    link.limit.store(160_000, SeqCst);
    let mend = async {
        until(160_000).await;
        link.limit.store(u64::MAX, SeqCst);
    };
    assert_eq!(tokio::join!(node.program(&link, "app"), mend).0, Some(id));
    let traffic = link.traffic();
    assert!(traffic < SIZE + 50_000, "{traffic}");
}

#[tokio::test]
async fn a_node_gets_nothing_that_is_not_granted() {
    let (server, node) = (Machine::new(), Machine::new());
    let link = server.serve(Compiler::InProcess, None);
    let (own, secret) = (server.import("app", &module(1)), server.import("secret", &module(2)));
    let image =
        |name: &str| Request::Image { name: name.into(), kind: ImageKind::Program, scope: Scope::Imports };
    let guessed = Possession { digest: secret, proof: secret };
    let code = CodeRequest {
        module: guessed,
        flavor: sampan_images::Flavor::CoreP1,
        images: vec!["secret".into()],
        target: Target::of_this_node().unwrap(),
    };
    for request in [image("secret"), Request::File(secret), Request::Code(code)] {
        assert_eq!(ask(&mut Session::new(link.open()), request).await.unwrap_err(), Error::Denied);
    }
    let mut session = Session::new(link.open());
    ask(&mut session, image("app")).await.unwrap();
    let proven = codec::possession(&own, &fs::File::open(node.write("base", &module(2))).unwrap()).unwrap();
    for (base, is_used) in [(guessed, false), (proven, true)] {
        let response = ask(&mut session, Request::Select { part: own, base: Some(base) }).await;
        let Ok(Response::Selected(transfer)) = response else { panic!("{response:?}") };
        assert_eq!(transfer.encoding == Encoding::Difference, is_used);
    }
    assert_eq!(
        ask(&mut session, Request::Select { part: secret, base: None }).await.unwrap_err(),
        Error::Denied
    );
}

#[tokio::test]
async fn the_newest_import_of_any_server_counts() {
    let (near, far, node) = (Machine::new(), Machine::new(), Machine::new());
    let to_far = far.serve(Compiler::InProcess, None);
    let link = near.serve(Compiler::InProcess, Some(&to_far));
    for (version, server) in [(1, &far), (2, &near), (3, &far)] {
        let id = server.import("app", &module(version));
        assert_eq!(node.program(&link, "app").await, Some(id), "{version}");
    }
    // The older import of the server that is left does not come back.
    to_far.limit.store(0, SeqCst);
    assert_eq!(node.program(&link, "app").await, Some(Digest::of(&module(3))));
}

#[tokio::test]
async fn the_files_of_a_volume_arrive_with_their_modes_and_then_as_differences() {
    let (server, node) = (Machine::new(), Machine::new());
    let link = server.serve(Compiler::InProcess, None);
    for (text, bytes) in [("one", SIZE..SIZE + 9000), ("two", 1..9000)] {
        let mut archive = tar::Builder::new(Vec::new());
        for (path, mode, content) in
            [("bin/run", 0o755, text.into()), ("data", 0o644, noise(1, SIZE as usize))]
        {
            let mut header = tar::Header::new_gnu();
            header.set_mode(mode);
            header.set_size(Vec::<u8>::len(&content) as u64);
            archive.append_data(&mut header, path, content.as_slice()).unwrap();
        }
        server
            .images
            .volumes
            .import("app", &server.write("files.tar", &archive.into_inner().unwrap()))
            .unwrap();
        let id = node.fetch(&link, "app", ImageKind::Volume).await.unwrap().unwrap();
        let (run, traffic) =
            (node.images.volumes.path(&id.to_string()).unwrap().join("bin/run"), link.traffic());
        assert_eq!(fs::read_to_string(&run).unwrap(), text);
        assert_eq!(fs::metadata(&run).unwrap().permissions().mode() & 0o777, 0o755);
        assert!(bytes.contains(&traffic), "{text}: {traffic}");
    }
}

#[tokio::test]
async fn a_granted_file_comes_from_whichever_server_has_it() {
    let (near, far, node) = (Machine::new(), Machine::new(), Machine::new());
    let link = near.serve(Compiler::InProcess, Some(&far.serve(Compiler::InProcess, None)));
    let (old, new) = (module(1), module(2));
    let digest = Digest::of(&new);
    far.granted.paths.lock().push((digest, far.write("new", &new)));
    near.granted.paths.lock().push((Digest::of(&old), near.write("old", &old)));
    let (client, base, stage) = (node.client(&link), node.write("old", &old), Stage::default());
    let output = node.directory.path().join("new");
    assert_eq!(client.download(&digest, Some(&base), &output, &stage).await, Err(Error::Denied));
    near.granted.files.lock().insert(digest);
    client.download(&digest, Some(&base), &output, &stage).await.unwrap();
    assert!(fs::read(&output).unwrap() == new && link.traffic() < 9000);
}

#[tokio::test]
async fn a_small_node_runs_code_from_a_server_and_keeps_it() {
    let (server, node) = (Machine::new(), Machine::new());
    let link = server.serve(Compiler::InProcess, None);
    // The first module is uploaded. The code of the second is a difference from that of the first.
    let first = node.import("app:own", &module(1));
    node.small_store(&link).load(&first.to_string()).await.unwrap();
    let second = server.import("app:v2", &module(2));
    node.program(&link, "app:v2").await;
    link.traffic();
    node.small_store(&link).load(&second.to_string()).await.unwrap();
    assert!(link.traffic() < SIZE / 4);
    link.limit.store(0, SeqCst);
    node.small_store(&link).load(&second.to_string()).await.unwrap();
}

#[tokio::test]
async fn a_server_compiles_once_and_says_why_it_cannot() {
    let (server, node) = (Machine::new(), Machine::new());
    let (id, starts) = (server.import("app", &module(1)), server.directory.path().join("starts"));
    node.import("app", &module(1));
    let counted = shell_compiler(&format!("echo >>{}; echo code >$2", starts.display()));
    let client = node.client(&server.serve(counted, None));
    let (source, stage) = (node.images.programs.module(&id).unwrap().unwrap(), Stage::default());
    let (own, output) = (Target::of_this_node().unwrap(), |name: &str| node.directory.path().join(name));
    let compile =
        async |target: &Target, output: &Path| client.compile(&source, target, None, output, &stage).await;
    let (a, b) = (output("a"), output("b"));
    let (first, second) = tokio::join!(compile(&own, &a), compile(&own, &b));
    first.and(second).unwrap();
    compile(&own, &output("c")).await.unwrap();
    assert_eq!(fs::read_to_string(&starts).unwrap().lines().count(), 1);
    let old = Target { version: "0.0.1".into(), ..own.clone() };
    assert!(compile(&old, &a).await.unwrap_err().to_string().contains("a node with sampan 0.0.1"));

    let small = Machine::new();
    let error =
        node.small_store(&small.serve(without_memory(), None)).load(&id.to_string()).await.err().unwrap();
    let error = sampan_util::error::chain(&error);
    assert!(error.contains("no server compiled it: the server needs about"), "{error}");
}

#[tokio::test]
async fn a_module_that_the_servers_compiler_refuses_fails_as_it_does_on_the_server() {
    let (server, node) = (Machine::new(), Machine::new());
    let id = server.import("app", &module(1)).to_string();
    node.import("app", &module(1));
    // An import refuses invalid modules, so the compiler's exit code is imitated.
    let refusing = || shell_compiler("echo unsupported instruction >&2; exit 65");
    let images = server.directory.path().join("images");
    let on_server = ImageStore::open_shared(&images, Engines::new().unwrap(), refusing()).unwrap();
    let expected = on_server.prepare(&id).await.unwrap_err();

    let on_node = node.small_store(&server.serve(refusing(), None));
    let error = on_node.prepare(&id).await.unwrap_err();
    assert!(matches!(error, ImageError::Unsupported { .. }), "{error}");
    assert_eq!(error.to_string(), expected.to_string());
}

#[tokio::test(start_paused = true)]
async fn under_a_data_plan_a_discarded_file_is_not_requested_again_at_once() {
    use sampan_meter::{Cap, Meter, Plan};
    let (node, meter, digest) = (Machine::new(), Meter::default(), Digest::of(b"a"));
    meter.set_annotated(Plan { cap: Some(Cap::Bytes(1 << 30)), reset_day: None });
    let client = Client::new(node.images.clone(), Arc::new(Vec::<Route>::new), PullOrder::RegistryFirst)
        .with_meter(meter);
    let (output, stage) = (node.directory.path().join("a"), Stage::default());
    assert_eq!(client.download(&digest, None, &output, &stage).await, Err(Error::NotFound));
    client.discard_download(&digest, SIZE);
    assert!(matches!(client.download(&digest, None, &output, &stage).await, Err(Error::Unavailable(_))));
}
