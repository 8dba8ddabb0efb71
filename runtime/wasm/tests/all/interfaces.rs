//! Configuration, stores, logging and lifecycle, through the SDK and in the versions of other hosts.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use futures::StreamExt as _;
use sampan_cri::{ContainerConfig, ContainerEvent, ContainerId, ContainerRuntime as _, Mount};

use super::guests::{get, request};
use super::node::{Node, TEST_TIMEOUT, container};

/// Containers of `sdkguest`.
pub(crate) struct Guest {
    pub(crate) node: Node,
    pub(crate) config: ContainerConfig,
}

impl Guest {
    pub(crate) fn new() -> Self {
        let node = Node::new();
        Self { config: container(&node.guest("sdkguest.wasm")), node }
    }

    /// Mounts the node's folder of this name.
    pub(crate) fn mount(mut self, name: &str, at: &str) -> Self {
        let host_path = self.node.path(name);
        fs::create_dir_all(&host_path).unwrap();
        self.config.mounts.push(Mount { container_path: at.into(), host_path, read_only: false });
        self
    }

    pub(crate) fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        sampan_util::file::replace_private(&self.node.path(path), content.as_ref()).unwrap();
    }

    pub(crate) async fn start(&mut self, calls: &[&str]) -> ContainerId {
        self.config.attempt += 1;
        self.config.log_path = format!("guest/{}.log", self.config.attempt).into();
        self.config.args = calls.iter().map(ToString::to_string).collect();
        self.node.pod("127.42.60.1").await.start(self.config.clone()).await
    }

    pub(crate) async fn output(&self, id: &ContainerId) -> Vec<String> {
        let exit = self.node.ended(id).await;
        assert_eq!(exit.code, 0, "{exit:?}");
        let lines = self.node.log(id).await.into_iter().map(|(_, line)| line);
        // On a slow machine, any statement may be slow.
        lines.filter(|line| !line.starts_with("warning: a statement")).collect()
    }

    /// Runs a container with these calls, and checks how each result begins.
    pub(crate) async fn check(&mut self, table: &[(&str, &str)]) {
        let id = self.start(&table.iter().map(|(call, _)| *call).collect::<Vec<_>>()).await;
        let output = self.output(&id).await;
        assert_eq!(output.len(), table.len(), "{output:?}");
        for ((call, expected), result) in table.iter().zip(output) {
            assert!(result.starts_with(expected), "{call}: {result}");
        }
    }
}

#[tokio::test]
async fn guests_read_configuration_from_their_own_files_and_then_their_environment() {
    let mut guest = Guest::new().mount("config", "/etc/config");
    let env =
        [("host", "other"), ("SPIN_VARIABLE_PORT", "80"), ("SPIN_TEMPLATE_URL", "{{host}}:{{ port }}/")];
    guest.config.env = env.map(|(name, value)| (name.into(), value.into())).into();
    guest.write("config/..data", "\u{feff}db");
    guest.write("config/binary", [0xff]);
    symlink("..data", guest.node.path("config/host")).unwrap();
    let table = [
        ("config host", r#"Some("db")"#),
        ("config HOSTNAME", r#"Some("pod")"#),
        ("config none", "None"),
        ("config binary", "error: the value of binary is not UTF-8"),
        ("config-keys", r#"["host", "port", "url"]"#),
        ("spin url", r#"["db:80/"]"#),
        ("spin none", "error: Error::Undefined"),
    ];
    guest.check(&table).await;
    guest.write("outside", "of the node");
    symlink("../outside", guest.node.path("config/link")).unwrap();
    guest.check(&[("config ../outside", "None"), ("config link", "None")]).await;
}

#[tokio::test]
async fn guests_stores_last_as_long_as_their_volume_and_are_shared_atomically() {
    let mut guest = Guest::new();
    guest.check(&[("set a 1", "()"), ("get a", r#"Some("1")"#)]).await;
    guest.check(&[("keys", "[]"), ("get a", "None")]).await;
    let mut guest = guest.mount("volume", "/var/lib/keyvalue");
    let writes = [
        ("add n -1", "-1"),
        ("add n 6", "5"),
        ("add n 9223372036854775807", "error: the counter overflows"),
        ("wasmcloud", r#"([None, Some(("b", [2]))], false, 7, ["b", "n"])"#),
        ("set x/y 1", "()"),
        ("add x/y 1", "error: the value is not a counter"),
        ("delete b", "()"),
    ];
    guest.check(&writes).await;
    let calls = ["add n 1", "append text"].repeat(25);
    for id in [guest.start(&calls).await, guest.start(&calls).await, guest.start(&calls).await] {
        guest.output(&id).await;
    }
    guest.check(&[("add n 0", "82"), ("append text", "76"), ("keys", r#"["n", "text", "x/y"]"#)]).await;

    guest.write("outside", "of the node");
    symlink(guest.node.path("outside"), guest.node.path("volume/default/link")).unwrap();
    guest.check(&[("get link", "None"), ("set link new", "()")]).await;
    assert_eq!(fs::read(guest.node.path("outside")).unwrap(), b"of the node");
    guest.config.mounts[0].read_only = true;
    let refused = "error: /var/lib/keyvalue/default cannot be written: read-only";
    guest.check(&[("delete x/y", refused), ("get x/y", r#"Some("1")"#)]).await;
}

#[tokio::test]
async fn a_store_that_is_written_on_no_claim_gets_one_warning() {
    let mut guest = Guest::new().mount("claim", "/data");
    guest.config.persistent_mounts = vec!["/data".into()];
    let mut events = guest.node.runtime.events();
    guest.check(&[("get a", "None")]).await;
    guest.check(&[("set a 1", "()"), ("set a 2", "()"), ("keeps /data/log", "()")]).await;
    guest.config.env = vec![("SAMPAN_STATE_DIR".into(), "/data".into())];
    guest.check(&[("set a 3", "()")]).await;
    assert_eq!(fs::read(guest.node.path("claim/keyvalue/default/a")).unwrap(), b"3");

    let mut warnings = Vec::new();
    while let Some(Some(event)) = futures::FutureExt::now_or_never(events.next()) {
        if let ContainerEvent::Warning { reason, message, .. } = event {
            warnings.push(format!("{reason}: {message}"));
        }
    }
    let expected = "DataNotPersistent: The container keeps a key-value store in /var/lib/keyvalue/default, which is on no \
                    claim and is lost with the container; mount a PersistentVolumeClaim there";
    assert_eq!(warnings, [expected]);
}

#[tokio::test]
async fn guests_follow_their_configuration_declare_readiness_and_know_their_grace() {
    let mut guest = Guest::new().mount("config", "/etc/config");
    let id =
        guest.start(&["log debug", "log warn", "grace", "await go 1", "ready true", "stop", "grace"]).await;
    let (node, mut events) = (&guest.node, guest.node.runtime.events());
    node.logged(&id, "None").await;
    guest.write("config/LOG_LEVEL", "debug\n");
    node.logged(&id, "DEBUG sdkguest: waiting").await;
    assert!(node.runtime.declares_unready(&id));
    guest.write("config/go", "1");
    let event = tokio::time::timeout(TEST_TIMEOUT, events.next()).await.unwrap();
    assert!(matches!(event, Some(ContainerEvent::Readiness { .. })), "{event:?}");
    assert!(!node.runtime.declares_unready(&id));
    node.runtime.stop_container(&id, Duration::from_secs(179)).await.unwrap();
    let mut output = guest.output(&id).await;
    output.retain(|line| line != "()" && !line.ends_with("waiting"));
    assert_eq!(output, ["WARN sdkguest: a line", "None", "\"1\"", "true", "Some(2)"]);
}

#[tokio::test]
async fn a_guest_holds_updates_until_it_lets_go_or_ends() {
    let mut guest = Guest::new().mount("config", "/etc/config");
    let steps = ["hold true", "await go 1", "hold false", "await go 2", "hold true", "stop"];
    let id = guest.start(&steps).await;
    let runtime = guest.node.runtime.clone();
    let holders = async |count: usize| {
        let settled = async {
            while runtime.update_holders().len() != count {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, settled).await.unwrap();
    };
    holders(1).await;
    guest.write("config/go", "1");
    holders(0).await;
    guest.write("config/go", "2");
    holders(1).await;
    runtime.stop_container(&id, Duration::from_secs(60)).await.unwrap();
    holders(0).await;
}

#[tokio::test]
async fn guests_of_spins_sdk_have_variables_stores_and_databases() {
    let node = Node::new();
    let mut config = container(&node.guest("spinguest.wasm"));
    config.env = vec![("SPIN_VARIABLE_A".into(), "1".into()), ("SPIN_VARIABLE_B".into(), "2".into())];
    let id = node.pod("127.42.60.2").await.start(config).await;
    let table = [
        ("/a", r#"1 true ["a"]"#),
        ("/sqlite", "1 rows, the last is 1"),
        ("/redis", " 500 "),
        ("/sqlite", "2 rows, the last is 2"),
        ("/b", r#"2 true ["a", "b"]"#),
        ("/c", "Undefined"),
    ];
    for (path, expected) in table {
        let answer = get("127.42.60.2:8080", &request(path)).await;
        assert!(answer.contains(expected), "{path}: {answer}");
    }
    node.logs(&id, |line| line.contains("spin:redis/redis@3.0.0, which sampan does not provide")).await;
}

#[tokio::test]
async fn a_guest_waits_for_its_broker_and_for_the_stop_request_together() {
    let broker = tokio::net::TcpListener::bind("127.42.60.1:0").await.unwrap();
    let mut guest = Guest::new();
    let id = guest.start(&[&format!("mqtt-until-stop {}", broker.local_addr().unwrap())]).await;
    let (mut connection, _) = tokio::time::timeout(TEST_TIMEOUT, broker.accept()).await.unwrap().unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut connection, &[0x20, 2, 0, 0]).await.unwrap();
    guest.node.logged(&id, "Connected").await;
    guest.node.runtime.stop_container(&id, TEST_TIMEOUT).await.unwrap();
    assert_eq!(guest.output(&id).await, ["Connected", "true"]);
}
