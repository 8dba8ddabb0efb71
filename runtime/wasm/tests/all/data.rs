//! Databases, objects, secrets and broadcasts.

use std::fs;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::symlink;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, fcntl_lock};
use sampan_cri::ContainerRuntime as _;

use super::interfaces::Guest;
use super::node::Pod;

/// A query that never ends.
const FOR_EVER: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

#[tokio::test]
async fn databases_last_as_long_as_their_volume_and_are_shared_in_transactions() {
    let mut guest = Guest::new().mount("volume", "/var/lib/sqlite").mount("scripts", "/etc/sqlite");
    guest.write("scripts/default.sql", "\u{feff}CREATE TABLE t (n);\r\nINSERT INTO t VALUES (0); -- the end");
    guest.write("scripts/broken.sql", "CREATE TABLE t (n); nonsense");
    let table = [
        (
            "sql default SELECT n, ?, ?, 1.5, NULL FROM t",
            r#"[[Value::Integer(0), Value::Text("text"), Value::Blob([0, 255]), Value::Real(1.5), Value::Null]]"#,
        ),
        ("sql default BEGIN|UPDATE t SET n = 1000", "[]"),
        ("sql other SELECT * FROM t", r#"error: Error::Io("no such table: t"#),
        ("sql broken SELECT 1", r#"error: Error::Io("/etc/sqlite/broken.sql: near"#),
    ];
    guest.check(&table).await;
    assert_eq!(fs::metadata(guest.node.path("volume/broken.db")).unwrap().len(), 0);
    let step = "sql default BEGIN|CREATE TEMP TABLE old AS SELECT n FROM t|UPDATE t SET n = (SELECT n FROM old) + 1|COMMIT";
    for id in [guest.start(&[step; 10]).await, guest.start(&[step; 10]).await, guest.start(&[step; 10]).await]
    {
        assert_eq!(guest.output(&id).await, ["[]"; 10]);
    }
    guest.check(&[("sql default SELECT n FROM t", "[[Value::Integer(30)]]")]).await;

    fs::copy(guest.node.path("volume/default.db"), guest.node.path("outside.db")).unwrap();
    symlink("../outside.db", guest.node.path("volume/link.db")).unwrap();
    let attach =
        format!("sql default ATTACH '{}' AS o|SELECT * FROM o.t", guest.node.path("outside.db").display());
    guest.check(&[("sql link SELECT * FROM t", "error"), (&attach, "error")]).await;
}

#[tokio::test]
async fn a_query_has_only_its_containers_memory_and_time_and_a_killed_one_leaves_no_trace() {
    let mut guest = Guest::new().mount("volume", "/var/lib/sqlite");
    guest.config.resources.memory_limit_bytes = Some(16 << 20);
    let greedy = format!("sql default {FOR_EVER} SELECT zeroblob(1000) FROM n");
    let sorted = format!("sql default {FOR_EVER} SELECT group_concat(hex(zeroblob(50000))) FROM n");
    let table = [
        (greedy.as_str(), r#"error: Error::Io("the result is larger than"#),
        (sorted.as_str(), r#"error: Error::Io("SQLite has ended: memory limit"#),
        ("sql default CREATE TABLE t (n)", "[]"),
    ];
    guest.check(&table).await;

    guest.config.resources.cpu_limit_millis = Some(200);
    let spill = "PRAGMA cache_size = 2|BEGIN|INSERT INTO t VALUES (randomblob(200000))";
    let (begun, id) = (
        Instant::now(),
        guest.start(&[&format!("sql default {spill}|{FOR_EVER} SELECT max(i) FROM n")]).await,
    );
    let used =
        async || Duration::from_nanos(guest.node.runtime.container_stats(&id).await.unwrap().cpu_nanos);
    while used().await < Duration::from_millis(300) || !guest.node.path("volume/default.db-journal").exists()
    {
        assert!(begun.elapsed() < super::node::TEST_TIMEOUT, "{:?}", guest.node.log(&id).await);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(begun.elapsed() >= Duration::from_secs(1));
    // The `sqlite3` command would otherwise take the journal for that of a crash, and roll it back.
    let database = fs::File::open(guest.node.path("volume/default.db")).unwrap();
    assert!(fcntl_lock(&database, FlockOperation::NonBlockingLockShared).is_err());
    guest.node.runtime.stop_container(&id, Duration::ZERO).await.unwrap();
    guest.check(&[("sql default SELECT count(*) FROM t", "[[Value::Integer(0)]]")]).await;
}

#[tokio::test]
async fn a_large_result_is_read_in_little_memory_and_stops_no_writer() {
    let mut guest = Guest::new().mount("volume", "/var/lib/sqlite");
    guest.config.resources.memory_limit_bytes = Some(8 << 20);
    let fill =
        format!("sql default CREATE TABLE t AS {FOR_EVER} SELECT i, hex(zeroblob(400)) FROM n LIMIT 5000");
    let table = [
        (fill.as_str(), "[]"),
        ("export SELECT * FROM t|DELETE FROM t WHERE i = 5000", "(5000, Some([Value::Integer(5000),"),
        ("export SELECT * FROM t", "(4999, Some([Value::Integer(4999),"),
        ("sql default SELECT * FROM t", r#"error: Error::Io("the result is larger than"#),
    ];
    guest.check(&table).await;
}

#[tokio::test]
async fn a_query_that_never_ends_stops_no_writer_and_no_other_reader() {
    let mut guest = Guest::new().mount("volume", "/var/lib/sqlite");
    guest.check(&[("sql default CREATE TABLE t (n)|INSERT INTO t VALUES (1)", "[]")]).await;
    let endless = format!("sql default {FOR_EVER} SELECT max(i + t.n) FROM n CROSS JOIN t");
    let id = guest.start(&[&endless]).await;
    let database = fs::File::open(guest.node.path("volume/default.db")).unwrap();
    await_lasting(|| has_reader(&database)).await;
    let table = [
        ("sql default INSERT INTO t VALUES (2)", "[]"),
        ("sql default SELECT sum(n) FROM t", "[[Value::Integer(3)]]"),
    ];
    guest.check(&table).await;
    assert!(has_reader(&database), "other programs must not write during the query");
    guest.node.runtime.stop_container(&id, Duration::ZERO).await.unwrap();
}

#[tokio::test]
async fn a_long_read_sees_one_moment_while_a_writer_changes_every_row() {
    // With the smaller limit, the old rows do not fit into the reader's memory.
    for limit in [64 << 20, 4 << 20] {
        let mut guest = Guest::new().mount("volume", "/var/lib/sqlite");
        let fill =
            format!("sql default CREATE TABLE t AS {FOR_EVER} SELECT 0 v, zeroblob(3000) FROM n LIMIT 500");
        guest.check(&[(&fill, "[]")]).await;
        let writer = guest.start(&["sql default UPDATE t SET v = v + 1"; 10]).await;
        guest.config.resources.memory_limit_bytes = Some(limit);
        let slowly = format!("({FOR_EVER} SELECT i FROM n WHERE i > 100 + 0 * v LIMIT 1)");
        let read =
            format!("sql default PRAGMA cache_size = 2|SELECT count(DISTINCT v), count({slowly}) FROM t");
        guest.check(&[(read.as_str(), "[[Value::Integer(1), Value::Integer(500)]]"); 3]).await;
        assert_eq!(guest.output(&writer).await, ["[]"; 10]);
    }
}

#[tokio::test]
async fn a_transaction_has_its_turn_from_its_beginning() {
    let mut guest = Guest::new().mount("volume", "/var/lib/sqlite");
    guest
        .check(&[("sql default CREATE TABLE t (n)|SAVEPOINT a|INSERT INTO t VALUES (1)|RELEASE a", "[]")])
        .await;
    let id = guest.start(&[&format!("sql default BEGIN|{FOR_EVER} SELECT max(i) FROM n")]).await;
    let database = fs::File::open(guest.node.path("volume/default.db")).unwrap();
    let turn = libc::flock { l_start: 0x4000_0200, l_len: 1, ..READERS };
    await_lasting(|| call_on(&database, libc::F_OFD_GETLK, turn) == libc::F_WRLCK).await;
    guest.node.runtime.stop_container(&id, Duration::ZERO).await.unwrap();
    guest.check(&[("sql default SELECT n FROM t", "[[Value::Integer(1)]]")]).await;
}

#[tokio::test]
async fn a_connection_gets_nothing_of_the_previous_one() {
    let mut guest = Guest::new().mount("volume", "/var/lib/sqlite");
    let table = [
        ("sql default CREATE TABLE t (n)|CREATE TEMP TABLE own (n)|PRAGMA query_only = 1", "[]"),
        ("sql default SELECT * FROM own", r#"error: Error::Io("no such table"#),
        (
            "sql default INSERT INTO t VALUES (1)|SELECT * FROM t|ALTER TABLE t ADD m|SELECT * FROM t",
            "[[Value::Integer(1), Value::Null]]",
        ),
        ("sql other SELECT * FROM t", r#"error: Error::Io("no such table"#),
    ];
    guest.check(&table).await;
}

#[tokio::test]
async fn a_slow_statement_is_logged_with_its_plan_and_counted() {
    let mut guest = Guest::new().mount("volume", "/var/lib/sqlite");
    guest.check(&[("sql default CREATE TABLE t (n)|INSERT INTO t VALUES (1)", "[]")]).await;
    // A busy machine's waits for the CPU do not count, so the pause may have to be longer.
    for pause in [1500, 6000, 24_000].map(Duration::from_millis) {
        let reader = lock_as_reader(&guest);
        let id =
            guest.start(&["sql default UPDATE t SET n = n + 1 WHERE n != ?|SELECT changes()", "stop"]).await;
        await_journal(&guest, &id).await;
        tokio::time::sleep(pause).await;
        drop(reader);
        guest.node.logged(&id, "[[Value::Integer(1)]]").await;
        let slow = guest.node.runtime.container_counters(&id).await.slow_statements;
        let (_, line) = guest.node.log(&id).await.remove(0);
        guest.node.runtime.stop_container(&id, Duration::ZERO).await.unwrap();
        if slow == Some(1) {
            return assert!(
                line.ends_with(r#""UPDATE t SET n = n + 1 WHERE n != ?"; its plan: "SCAN t""#),
                "{line}"
            );
        }
    }
    panic!("the statement has not counted as slow");
}

/// Locks the database as SQLite's readers do. A lock of the process would end when the node closes the file.
fn lock_as_reader(guest: &Guest) -> fs::File {
    let reader = fs::File::open(guest.node.path("volume/default.db")).unwrap();
    call_on(&reader, libc::F_OFD_SETLK, READERS);
    reader
}

/// The lock of SQLite's readers.
const READERS: libc::flock =
    libc::flock { l_type: libc::F_RDLCK as _, l_whence: 0, l_start: 0x4000_0002, l_len: 510, l_pid: 0 };

fn has_reader(database: &fs::File) -> bool {
    call_on(database, libc::F_OFD_GETLK, libc::flock { l_type: libc::F_WRLCK as _, ..READERS })
        == libc::F_RDLCK
}

/// Waits for a lock that stays. Opening a database takes locks too, but only for a moment.
async fn await_lasting(is_locked: impl Fn() -> bool) {
    let begun = Instant::now();
    let mut count = 0;
    while count < 20 {
        assert!(begun.elapsed() < super::node::TEST_TIMEOUT, "the database is not locked");
        tokio::time::sleep(Duration::from_millis(10)).await;
        count = if is_locked() { count + 1 } else { 0 };
    }
}

/// Returns the kind of lock that the call leaves in its argument.
fn call_on(file: &fs::File, command: i32, mut range: libc::flock) -> i32 {
    #[allow(unsafe_code, reason = "rustix locks only whole files")]
    // SAFETY: the descriptor is open, and the command takes this structure.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut range) };
    assert_eq!(result, 0);
    range.l_type.into()
}

async fn await_journal(guest: &Guest, id: &sampan_cri::ContainerId) {
    let begun = Instant::now();
    while !guest.node.path("volume/default.db-journal").exists() {
        assert!(begun.elapsed() < super::node::TEST_TIMEOUT, "{:?}", guest.node.log(id).await);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_commit_waits_for_a_reader_with_the_locks_of_sqlite_on_linux() {
    let mut guest = Guest::new().mount("volume", "/var/lib/sqlite");
    let not_text =
        ("sql default SELECT CAST(x'ff' AS TEXT)", r#"error: Error::Io("a text of the result is not UTF-8"#);
    guest.check(&[("sql default CREATE TABLE t (n)", "[]"), not_text]).await;
    let before = fs::read(guest.node.path("volume/default.db")).unwrap();
    let reader = lock_as_reader(&guest);

    let id = guest.start(&["sql default INSERT INTO t VALUES (1)"]).await;
    await_journal(&guest, &id).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(std::io::Read::bytes(std::io::BufReader::new(&reader)).map(Result::unwrap).eq(before));
    drop(reader);
    assert_eq!(guest.output(&id).await, ["[]"]);
    guest.check(&[("sql default SELECT n FROM t", "[[Value::Integer(1)]]")]).await;
}

#[tokio::test]
async fn objects_are_files_of_a_volume() {
    let mut guest = Guest::new().mount("volume", "/var/lib/blobstore");
    let table = [
        ("blob put a x text 1", r#"error: the container "a" does not exist"#),
        ("blob create a", r#""a""#),
        ("blob create ../b", r#""../b""#),
        ("blob put a ../x/y 0123456789 1", "()"),
        ("blob put a large 0123456789 30000", "()"),
    ];
    guest.check(&table).await;
    assert_eq!(fs::read(guest.node.path("volume/a/%2E.%2Fx%2Fy")).unwrap(), b"0123456789");
    let table = [
        ("blob get a ../x/y 2 4", r#""234""#),
        ("blob get a ../x/y 8 100", r#""89""#),
        ("blob get a ../x/y 50 100", r#""""#),
        ("blob get a none 0 1", r#"error: the object "none" does not exist"#),
        ("blob stream a large", "(300000, 300000)"),
        ("blob copy a large ../b copy", "()"),
        ("blob move a ../x/y ../b moved", "()"),
        ("blob list ../b", r#"(["copy", "moved"], true)"#),
        ("blob delete a large", "((), false)"),
        ("blob list a", "([], true)"),
        ("blob destroy ../b", "((), false)"),
    ];
    guest.check(&table).await;
    assert_eq!(fs::read_dir(guest.node.path("volume/.incoming")).unwrap().count(), 0);
    guest.config.mounts[0].read_only = true;
    guest
        .check(&[
            ("blob put a x text 1", "error"),
            ("blob destroy a", "error: read-only"),
            ("blob list a", "([]"),
        ])
        .await;
}

#[tokio::test]
async fn secrets_come_from_a_mounted_secret_and_then_from_variables() {
    let mut guest = Guest::new().mount("secret", "/etc/secrets");
    guest.config.env = [("token", "other"), ("password", "variable")]
        .map(|(name, value)| (name.into(), value.into()))
        .into();
    guest.write("secret/token", "file");
    guest.write("secret/key", [0xff]);
    guest.write("outside", "of the node");
    let table = [
        ("secret token", r#"SecretValue::String("file")"#),
        ("secret key", "SecretValue::Bytes([255])"),
        ("secret password", r#"SecretValue::String("variable")"#),
        ("secret ../outside", "error: SecretsError::NotFound"),
    ];
    guest.check(&table).await;
}

#[tokio::test]
async fn only_pods_on_the_machines_network_broadcast_and_join_groups() {
    let mut guest = Guest::new();
    guest.check(&[("lan 127.255.255.255:18808", "error: broadcast and multicast need hostNetwork")]).await;
    let mut sandbox = guest.node.sandbox("127.0.0.1");
    sandbox.host_network = true;
    let pod = Pod { node: &guest.node, sandbox: guest.node.runtime.run_sandbox(sandbox).await.unwrap() };
    let mut config = guest.config.clone();
    config.log_path = "lan/0.log".into();
    config.args = vec!["lan 127.255.255.255:18808".into(), "lan 239.1.2.3:18809 239.1.2.3".into()];
    let output = guest.output(&pod.start(config).await).await;
    assert_eq!(output, ["(None, Some((18808, [104, 105])))", "(None, Some((18809, [104, 105])))"]);
}
