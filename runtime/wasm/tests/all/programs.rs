//! Programs as others build them: what they may use, and what their authors are told about mistakes.

use futures::StreamExt as _;
use sampan_cri::{ContainerConfig, ContainerEvent, ContainerRuntime as _, EventStream, Mount};
use sampan_images::Flavor;

use super::http::{serving, status};
use super::node::{Node, TEST_TIMEOUT, container};
use super::{exec, text};

/// The message of the next warning with this reason.
async fn warning(events: &mut EventStream, wanted: &str) -> String {
    loop {
        match tokio::time::timeout(TEST_TIMEOUT, events.next()).await.unwrap().unwrap() {
            ContainerEvent::Warning { reason, message, .. } if reason == wanted => return message,
            _ => {}
        }
    }
}

fn command(fields: &str, start: &str) -> String {
    format!(r#"(module {fields} (memory (export "memory") 1) (func (export "_start") {start}))"#)
}

#[tokio::test]
async fn exceptions_collected_types_references_atomics_and_wide_arithmetic_run() {
    let node = Node::new();
    let pod = node.pod("127.42.61.1").await;
    let exit = r#"(import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))"#;
    for (fields, seven) in [
        (
            "(tag $e (param i32))",
            "(block $h (result i32) (try_table (catch $e $h) (throw $e (i32.const 7))) unreachable)",
        ),
        ("(type $p (struct (field i32)))", "(struct.get $p 0 (struct.new $p (i32.const 7)))"),
        ("(table 7 externref)", "(i32.mul (table.size) (ref.is_null (table.get (i32.const 0))))"),
        (
            "",
            "(i32.atomic.store (i32.const 0) (i32.const 7)) (i32.add (i32.atomic.load (i32.const 0)) (memory.atomic.notify (i32.const 0) (i32.const 1)))",
        ),
        ("", "(i64.mul_wide_u (i64.const 7) (i64.const 1)) drop i32.wrap_i64"),
    ] {
        let module = command(&format!("{exit} {fields}"), &format!("{seven} call $exit"));
        assert_eq!(sampan_images::detect(&wat::parse_str(&module).unwrap()), Ok(Flavor::CoreP1));
        assert_eq!(pod.run(container(&node.image(Flavor::CoreP1, &module))).await.1.code, 7, "{seven}");
    }
}

#[tokio::test]
async fn the_collectors_heap_counts_against_the_limit_and_garbage_does_not() {
    let node = Node::new();
    let pod = node.pod("127.42.61.2").await;
    let types =
        "(type $bytes (array i8)) (type $list (struct (field (ref null $list)) (field (ref $bytes))))";
    for (next, reason) in [("(ref.null $list)", "Completed"), ("(local.get $all)", "OOMKilled")] {
        let start = format!(
            "(local $all (ref null $list)) (local $n i32)
             (loop (local.set $all (struct.new $list {next} (array.new_default $bytes (i32.const 65536))))
               (br_if 0 (i32.lt_u (local.tee $n (i32.add (local.get $n) (i32.const 1))) (i32.const 2000))))"
        );
        let mut config = container(&node.image(Flavor::CoreP1, &command(types, &start)));
        config.resources.memory_limit_bytes = Some(16 << 20);
        let exit = pod.run(config).await.1;
        assert_eq!(exit.reason, reason, "{exit:?}");
    }
}

#[tokio::test]
async fn a_missing_import_is_reported_and_fails_only_when_it_is_called() {
    let node = Node::new();
    let (pod, mut events) = (node.pod("127.42.61.3").await, node.runtime.events());
    let imports = r#"(import "wasi:io/poll@0.2.0" (instance $poll (export "pollable" (type (sub resource)))))
        (alias export $poll "pollable" (type $pollable))
        (import "wasi:cli/exit@0.2.0" (instance (export "exit" (func (param "status" (result)))) (export "later" (func))))
        (import "wasi:nn/graph@0.2.0-rc-2024-10-28" (instance $nn
          (alias outer 1 $pollable (type $used)) (export "pollable" (type (eq $used)))
          (export "graph" (type (sub resource))) (export "load" (func))))
        (core func $load (canon lower (func $nn "load")))"#;
    for (call, code) in [("", 0), ("(call $load)", 134)] {
        let core = format!(
            r#"(import "h" "load" (func $load)) (func (export "run") (result i32) {call} (i32.const 0))"#
        );
        let component =
            text::component(imports, &core, r#"(with "h" (instance (export "load" (func $load))))"#);
        let module = command(r#"(import "env" "load" (func $load))"#, call);
        for (flavor, text, listed, called) in [
            (
                Flavor::CommandP2,
                component,
                ": later of wasi:cli/exit@0.2.0, wasi:nn/graph@0.2.0-rc-2024-10-28",
                "load of wasi:nn",
            ),
            (Flavor::CoreP1, module, ": env.load", "env.load"),
        ] {
            let exit = pod.run(container(&node.image(flavor, &text))).await.1;
            assert_eq!((exit.code, exit.message.contains(called)), (code, code != 0), "{exit:?}");
            let message = warning(&mut events, "MissingImports").await;
            assert!(message.ends_with(listed), "{message}");
        }
    }
}

#[tokio::test]
async fn a_handler_for_another_host_does_not_complete_and_a_server_without_sockets_is_reported() {
    let node = Node::new();
    let (pod, mut events) = (node.pod("127.42.61.4").await, node.runtime.events());
    let old = command(r#"(func (export "handle-http-request"))"#, "");
    let id = node
        .runtime
        .create_container(&pod.sandbox, container(&node.image(Flavor::CoreP1, &old)))
        .await
        .unwrap();
    assert!(node.runtime.start_container(&id).await.is_err());
    assert_eq!(node.ended(&id).await.reason, "StartError");
    assert!(warning(&mut events, "UnsupportedExport").await.contains("rebuild it with a current Spin SDK"));

    pod.start(serving(&node.image(Flavor::CoreP1, &text::spinner()), &[8080])).await;
    assert!(
        warning(&mut events, "NotListening")
            .await
            .contains("declares port 8080, but its program imports no sockets")
    );
}

#[tokio::test]
async fn an_instance_that_has_not_responded_is_not_reused() {
    let node = Node::new();
    // The guest counts its requests, and does not respond to the third.
    let counts = "(if (i32.ne (local.get $n) (i32.const 3))
        (then (call $answer (local.get $out) (i32.add (i32.const 200) (local.get $n)))))";
    node.pod("127.42.61.10")
        .await
        .start(container(&node.image(Flavor::HttpP2, &text::handler(counts))))
        .await;
    for expected in [201, 202, 500, 201] {
        assert_eq!(status("127.42.61.10:8080").await, expected);
    }
}

#[tokio::test]
async fn every_container_can_write_to_tmp() {
    let node = Node::new();
    let (pod, guest) = (node.pod("127.42.61.5").await, node.testguest());
    std::fs::create_dir_all(node.path("volume")).unwrap();
    let root = Mount { container_path: "/".into(), host_path: node.path("volume"), read_only: true };
    for (read_only_root, mounts) in [(false, vec![]), (true, vec![]), (false, vec![root])] {
        let is_root_writable = !read_only_root && mounts.is_empty();
        for (path, is_writable) in [("/tmp/file", true), ("/file", is_root_writable)] {
            let args = ["write", path, "text"].map(Into::into).into();
            let config =
                ContainerConfig { args, read_only_root, mounts: mounts.clone(), ..container(&guest) };
            assert_eq!(pod.run(config).await.1.code == 0, is_writable, "{path} {read_only_root} {mounts:?}");
        }
    }
}

#[tokio::test]
async fn backtraces_and_profiles_have_demangled_names() {
    let node = Node::new();
    let pod = node.pod("127.42.61.6").await;
    let module = |body| command(&format!("(func $_ZN5meter4read17h0123456789abcdefE {body})"), "(call 0)");
    let exit = pod.run(container(&node.image(Flavor::CoreP1, &module("unreachable")))).await.1;
    assert!(exit.message.contains("meter::read"), "{exit:?}");

    let id = pod.start(container(&node.image(Flavor::CoreP1, &module("(loop (br 0))")))).await;
    let (code, profile, _) = exec::run(&node, &id, "sampan-profile 1").await;
    let (stack, microseconds) = profile.trim_end().rsplit_once(' ').unwrap();
    assert!(code == 0 && stack.starts_with("function 1;meter::read") && !stack.contains('\n'), "{profile}");
    assert!(microseconds.parse::<u64>().unwrap() >= 1000);
    let (code, _, error) = exec::run(&node, &id, "sampan-profile 0").await;
    assert_eq!((code, error.as_str()), (1, "usage: sampan-profile [SECONDS], from 1 to 600\n"));
}

#[tokio::test]
async fn a_profile_shows_the_work_between_frequent_host_calls() {
    let node = Node::new();
    let functions = r#"(import "wasi_snapshot_preview1" "clock_time_get" (func $now (param i32 i64 i32) (result i32)))
        (func $compute (local $left i32) (local.set $left (i32.const 2000))
          (loop (br_if 0 (local.tee $left (i32.sub (local.get $left) (i32.const 1))))))
        (func $call_host (drop (call $now (i32.const 1) (i64.const 0) (i32.const 0))))"#;
    let module = command(functions, "(loop (call $compute) (call $call_host) (br 0))");
    let id = node.pod("127.42.61.61").await.start(container(&node.image(Flavor::CoreP1, &module))).await;
    let (_, profile, _) = exec::run(&node, &id, "sampan-profile 1").await;
    assert!(time_in(&profile, "compute") > 4 * time_in(&profile, "call_host"), "{profile}");
    assert!(time_in(&profile, "call_host;[host]") > 0, "{profile}");
}

/// The microseconds of a profile's stacks that end like this.
fn time_in(profile: &str, end: &str) -> u64 {
    let samples = profile.lines().map(|line| line.rsplit_once(' ').unwrap());
    samples.filter(|(stack, _)| stack.ends_with(end)).map(|(_, time)| time.parse::<u64>().unwrap()).sum()
}

#[tokio::test]
async fn a_profile_leaves_out_the_wait_in_a_host_call() {
    let node = Node::new();
    let functions = r#"(import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
        (func $sleep (i32.store (i32.const 16) (i32.const 1)) (i64.store (i32.const 24) (i64.const 200000000))
          (drop (call $poll (i32.const 0) (i32.const 64) (i32.const 1) (i32.const 128))))"#;
    let module = command(functions, "(loop (call $sleep) (br 0))");
    let id = node.pod("127.42.61.62").await.start(container(&node.image(Flavor::CoreP1, &module))).await;
    let (_, profile, error) = exec::run(&node, &id, "sampan-profile 2").await;
    assert!(!profile.is_empty() || error.contains("did not run"), "{error}");
    assert!(time_in(&profile, "") < 1_000_000, "{profile}");
}

#[tokio::test]
async fn a_profile_counts_sqlite_as_the_hosts_work_for_its_caller() {
    let counting = "sql default WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n";
    let short = format!("{counting} LIMIT 50000) SELECT count(*) FROM n");
    let endless = format!("{counting}) SELECT count(*) FROM n");
    let mut guest = super::interfaces::Guest::new();
    // A query that outlasts the recording has no stack.
    for (queries, end) in
        [(vec![short.as_str(); 2000], ";[host]"), (vec!["sql default SELECT 1", &endless], "[host]")]
    {
        let id = guest.start(&queries).await;
        guest.node.logs(&id, |line| line.contains("Integer")).await;
        let (_, profile, _) = exec::run(&guest.node, &id, "sampan-profile 2").await;
        assert!(time_in(&profile, end) > time_in(&profile, "") / 2, "{profile}");
        guest.node.runtime.stop_container(&id, std::time::Duration::ZERO).await.unwrap();
    }
}
