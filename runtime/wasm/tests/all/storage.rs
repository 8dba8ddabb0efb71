//! The sizes of volumes, deleted files that are still open, and named pipes, in all versions of WASI.

use std::fs;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use sampan_cri::{
    ContainerConfig, ContainerRuntime as _, ContainerState, MemoryVolumes, Mount, RuntimeError, VolumeLimit,
};
use sampan_images::Flavor;

use super::exec::run;
use super::interfaces::Guest;
use super::node::{Node, TEST_TIMEOUT, container};
use super::text;

/// The test guest for preview 1 and for WASI 0.2.
const GUESTS: [&str; 2] = ["testguest-core.wasm", "testguest.wasm"];
/// The exit code of [`text::files_p3`] for `insufficient-space`.
const P3_NO_SPACE: i32 = 122;

/// A container with `host` at `/v`.
fn with_volume(image: &str, host: &Path, args: &str) -> ContainerConfig {
    ContainerConfig {
        args: args.split_whitespace().map(str::to_owned).collect(),
        mounts: vec![Mount { container_path: "/v".into(), host_path: host.into(), read_only: false }],
        ..container(image)
    }
}

fn limit(node: &Node, directory: &Path, kibibytes: u64) {
    let limit = VolumeLimit { claim: "data".into(), bytes: kibibytes << 10 };
    node.runtime.limit_volume(&directory.canonicalize().unwrap(), Some(limit));
}

/// A directory with the named pipe `f`.
fn with_pipe() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let path = std::ffi::CString::new(directory.path().join("f").to_str().unwrap()).unwrap();
    #[allow(unsafe_code, reason = "rustix cannot create a named pipe on macOS")]
    // SAFETY: the path is a valid C string.
    let result = unsafe { libc::mkfifo(path.as_ptr(), 0o600) };
    assert_eq!(result, 0);
    directory
}

async fn until(holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, wait).await.unwrap();
}

#[tokio::test]
async fn a_volumes_size_holds_for_all_its_containers_and_grows_while_they_run() {
    let node = Node::new();
    let (pod, other) = (node.pod("127.42.63.1").await, node.pod("127.42.63.2").await);
    for image in GUESTS.map(|file| node.guest(file)) {
        let volume = tempfile::tempdir().unwrap();
        limit(&node, volume.path(), 64);
        let id = pod.start(with_volume(&image, volume.path(), "sleep")).await;
        for (command, fails_with) in [
            ("mkdir /v/part then write /v/single a then fill /v/a 40", None),
            ("fill /v/b 40", Some("No space")),
            ("append /v/b x", Some("No space")),
            ("mkdir /v/d", Some("No space")),
            ("rename /v/b /v/a then fill /v/b 40", None),
            ("write /v/b short then append /v/b line then fill /v/c 36", None),
            ("write /tmp/x x then rename /tmp/x /v/x", Some("ross-device")),
        ] {
            let (code, _, errors) = run(&node, &id, &format!("guest.wasm {command}")).await;
            assert_eq!(code != 0, fails_with.is_some(), "{command}: {errors}");
            assert!(errors.contains(fails_with.unwrap_or_default()), "{command}: {errors}");
        }
        assert_eq!(run(&node, &id, "guest.wasm read /v/b").await.1, "short\nline\n");
        let part = with_volume(&image, &volume.path().join("part"), "fill /v/a 8");
        let single = with_volume(&image, &volume.path().join("single"), "fill /v 8");
        for (kibibytes, code) in [(64, 1), (128, 0)] {
            limit(&node, volume.path(), kibibytes);
            for config in [&part, &single] {
                assert_eq!(other.run(config.clone()).await.1.code, code, "{:?}", config.args);
            }
            assert_eq!(run(&node, &id, "guest.wasm fill /v/e 8").await.0, code);
        }
    }
}

#[tokio::test]
async fn a_guest_of_wasi_0_3_reads_lists_and_writes_within_its_volumes_size() {
    let (node, volume) = (Node::new(), tempfile::tempdir().unwrap());
    let pod = node.pod("127.42.63.3").await;
    for name in 0..69 {
        fs::write(volume.path().join(name.to_string()), "").unwrap();
    }
    limit(&node, volume.path(), 69 * 4 + 100);
    for (body, code) in [
        ("(call $fill (i32.const 100000))", 0),
        ("(call $fill (i32.const 100000))", P3_NO_SPACE),
        ("(call $set-size (i64.const 1000000))", P3_NO_SPACE),
        ("(call $set-size (i64.const 42))", 0),
        ("(call $count (i32.const 0))", 42),
        ("(call $count (i32.const 1))", 70),
    ] {
        let image = node.image(Flavor::CommandP3, &text::files_p3(body));
        let exit = pod.run(with_volume(&image, volume.path(), "")).await.1;
        assert_eq!(exit.code, code, "{body}: {exit:?}");
    }
}

/// The toolbox stands for WASI 0.2: the test guest's library examines each entry again, and fails if it is gone.
#[tokio::test]
async fn a_directory_is_listed_while_its_files_come_and_go() {
    let (node, volume) = (Node::new(), tempfile::tempdir().unwrap());
    let (pod, path) = (node.pod("127.42.63.30").await, volume.path().to_owned());
    // They take several calls of preview 1.
    let stay: Vec<_> = (0..60).map(|number| format!("stays-{number:0100}")).collect();
    stay.iter().for_each(|name| fs::write(path.join(name), "").unwrap());
    let (running, ended) = std::sync::mpsc::channel::<()>();
    let churn = std::thread::spawn(move || {
        while ended.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
            (0..50).for_each(|name| fs::write(path.join(name.to_string()), "").unwrap());
            (0..50).for_each(|name| fs::remove_file(path.join(name.to_string())).unwrap());
        }
    });
    let listings = ["list /v"; 30].join(" then ");
    let (id, exit) = pod.run(with_volume(&node.guest("testguest-core.wasm"), volume.path(), &listings)).await;
    let lines: Vec<_> = node.log(&id).await.into_iter().map(|(_, line)| line).collect();
    assert_eq!(exit.code, 0, "{:?}", lines.last());
    let found: Vec<_> = lines.into_iter().filter(|line| line.starts_with("stays")).collect();
    assert!(found == vec![stay; 30].concat(), "{} lines", found.len());

    let script = "for i in $(seq 50); do set -- /v/*; [ $# -ge 60 ] || exit 1; done";
    let command = ["sh", "-c", script].map(str::to_owned).to_vec();
    let toolbox = ContainerConfig { command, ..with_volume(&node.guest("toolbox.wasm"), volume.path(), "") };
    assert_eq!(pod.run(toolbox).await.1.code, 0);

    let counts = "(drop (call $count (i32.const 1)))".repeat(6);
    let p3 = node
        .image(Flavor::CommandP3, &text::files_p3(&format!("(block (result i32) {counts} (i32.const 0))")));
    assert_eq!(pod.run(with_volume(&p3, volume.path(), "")).await.1.code, 0);
    drop(running);
    churn.join().unwrap();
}

#[tokio::test]
async fn stores_objects_and_databases_stay_within_their_volumes_size() {
    let mut guest = Guest::new();
    for interface in ["keyvalue", "blobstore", "sqlite"] {
        guest = guest.mount(&format!("claim/{interface}"), &format!("/var/lib/{interface}"));
    }
    limit(&guest.node, &guest.node.path("claim"), 128);
    let large = format!("set large {}", "x".repeat(200_000));
    let table = [
        ("set a 1", "()"),
        (large.as_str(), "error"),
        ("sql default CREATE TABLE t (n)", "[]"),
        ("sql default INSERT INTO t VALUES (randomblob(200000))", "error: Error::DatabaseFull"),
        ("sql default INSERT INTO t VALUES (1)", "[]"),
        ("blob create a", r#""a""#),
        ("blob put a x 0123456789 6000", "()"),
        ("blob copy a x a y", "error: No space"),
        ("blob put a large 0123456789 30000", "error"),
    ];
    guest.check(&table).await;
    until(|| fs::read_dir(guest.node.path("claim/blobstore/.incoming")).unwrap().count() == 0).await;
    guest.check(&[("blob delete a x", "((), false)"), ("blob put a y 0123456789 6000", "()")]).await;
}

#[tokio::test]
async fn a_deleted_file_counts_until_it_is_closed() {
    let node = Node::new();
    let (pod, volume) = (node.pod("127.42.63.4").await, tempfile::tempdir().unwrap());
    let image = node.image(Flavor::CoreP1, &text::mistakes::fills_a_deleted_file(16));
    let id = pod.start(with_volume(&image, volume.path(), "")).await;
    until(|| node.runtime.unlinked_usage(volume.path()).0 >= 1 << 20).await;
    assert_eq!(node.runtime.unlinked_usage(&node.runtime.own_files(&id).unwrap()), (0, 0));
    node.runtime.stop_container(&id, Duration::ZERO).await.unwrap();
    assert_eq!(node.runtime.unlinked_usage(volume.path()), (0, 0));

    let volume = tempfile::tempdir_in("/dev/shm").unwrap();
    let memory = MemoryVolumes { directories: vec![volume.path().into()], limit_bytes: Some(4 << 20) };
    let image = node.image(Flavor::CoreP1, &text::mistakes::fills_a_deleted_file(640));
    let config = ContainerConfig { memory_volumes: Some(memory), ..with_volume(&image, volume.path(), "") };
    let exit = pod.run(config).await.1;
    assert!(exit.reason == "OOMKilled" && exit.message.contains("volumes in memory"), "{exit:?}");
}

#[tokio::test]
async fn guests_pass_data_through_a_named_pipe_whichever_end_opens_first() {
    let (node, volume) = (Node::new(), with_pipe());
    let pod = node.pod("127.42.63.5").await;
    let p3 = |body| node.image(Flavor::CommandP3, &text::files_p3(body));
    let counter = with_volume(&p3("(call $count (i32.const 0))"), volume.path(), "");
    let filler = with_volume(&p3("(call $fill (i32.const 100000))"), volume.path(), "");
    for image in GUESTS.map(|file| node.guest(file)) {
        let writer = pod.start(with_volume(&image, volume.path(), "write /v/f hello")).await;
        assert_eq!(pod.run(counter.clone()).await.1.code, 6);
        assert_eq!(node.ended(&writer).await.code, 0);
        let reader = pod.start(with_volume(&image, volume.path(), "sleep")).await;
        let (read, _) = tokio::join!(run(&node, &reader, "guest.wasm read /v/f"), pod.run(filler.clone()));
        assert_eq!((read.0, read.1.len()), (0, 100_000), "{}", read.2);
    }
}

#[tokio::test]
async fn guests_that_wait_for_silent_pipes_take_no_threads_and_can_be_stopped() {
    let (node, [silent, unread, full]) = (Node::new(), [with_pipe(), with_pipe(), with_pipe()]);
    let pod = node.pod("127.42.63.6").await;
    let _reader =
        fs::File::options().read(true).custom_flags(libc::O_NONBLOCK).open(full.path().join("f")).unwrap();
    for image in GUESTS.map(|file| node.guest(file)) {
        for (volume, command) in
            [(&silent, "read /v/f"), (&unread, "write /v/f x"), (&full, "fill /v/f 4096")]
        {
            let id = pod.start(with_volume(&image, volume.path(), command)).await;
            // More probes than the container and the node have threads.
            let words: Vec<String> = format!("guest.wasm {command}").split(' ').map(str::to_owned).collect();
            let probes =
                (0..40).map(|_| node.runtime.exec_sync(&id, words.clone(), Duration::from_millis(200)));
            for probe in futures::future::join_all(probes).await {
                assert!(matches!(probe, Err(RuntimeError::TimedOut { .. })), "{command}: {probe:?}");
            }
            assert_eq!(run(&node, &id, "guest.wasm write /tmp/a b then read /tmp/a").await.1, "b\n");
            let state = node.runtime.container_status(&id).await.unwrap().state;
            assert!(matches!(state, ContainerState::Running { .. }), "{command}: {state:?}");
            tokio::time::timeout(TEST_TIMEOUT, node.runtime.remove_container(&id)).await.unwrap().unwrap();
        }
    }
}

#[tokio::test]
async fn a_success_counts_only_if_the_volumes_are_synced() {
    let node = Node::new();
    let pod = node.pod("127.42.63.91").await;
    let toolbox = node.guest("toolbox.wasm");
    let volume = tempfile::tempdir().unwrap();
    let run = async |script: &str, synced: &Path| {
        let config = ContainerConfig {
            command: ["sh", "-c", script].map(str::to_owned).to_vec(),
            synced_volumes: vec![synced.to_owned()],
            ..with_volume(&toolbox, volume.path(), "")
        };
        pod.run(config).await.1
    };
    assert_eq!(run("echo done >/v/output", volume.path()).await.code, 0);
    let unplugged = volume.path().join("unplugged");
    let exit = run("true", &unplugged).await;
    assert_eq!((exit.code, exit.reason.as_str()), (sampan_cri::SYNC_FAILED, "Error"));
    assert!(exit.message.starts_with("failed to sync the volume"), "{}", exit.message);
    assert_eq!(run("exit 3", &unplugged).await.code, 3);
}
