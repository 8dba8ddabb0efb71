//! Mistakes at the start of a machine: the message names the cause and the cure.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;

use crate::agents::{node_ready, until};
use crate::cluster::program;
use crate::machine::{Machine, first, path};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_takes_files_as_they_are_saved_and_names_the_flag_for_a_port_in_use() {
    let server = first(&[]).await;
    let directory = tempfile::tempdir().unwrap();
    let (token, config) = (path(directory.path(), "token"), path(directory.path(), "config.yaml"));
    std::fs::write(&token, format!("\u{feff}{}\r\n", server.token("agent"))).unwrap();
    let text = format!(
        "\u{feff}---\r\nserver: {}\t\r\ntoken-file: {token}\r\nnode-ip: 127.0.0.1\r\ndisable-agent: false\r\n---\r\n",
        server.url()
    );
    std::fs::write(&config, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    let mut agent = Machine::agent("a", &["--config", &config]);
    agent.spawn();
    node_ready(&server.client().await, &agent, "True").await;
    agent.stop();
    assert!(!agent.errors().contains("compacted"), "{}", agent.errors());

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    agent.set_arguments(&["agent", "--config", &config, "--local-listen-port", &port]);
    let line = agent.refused();
    assert!(line.contains(&port) && line.contains("--local-listen-port"), "{line}");

    // A label of more than 63 characters fails in the resolver, without a query.
    let url = format!("https://{}.invalid:6443", "x".repeat(64));
    let mut lost = Machine::agent("b", &["--server", &url, "--token-file", &token]);
    lost.spawn();
    until("the cause", &lost, || async {
        lost.errors().contains("failed to resolve the host name").then_some(())
    })
    .await;
}

#[test]
fn a_user_who_may_not_write_the_data_directory_is_told_about_root() {
    const NOBODY: u32 = 65_534;
    let directory = tempfile::tempdir().unwrap();
    std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o555)).unwrap();
    // Through its descriptor, because the other user may not be allowed to enter the binary's directory.
    let mut command = program("/proc/self/fd/0".as_ref());
    command.stdin(std::fs::File::open(env!("CARGO_BIN_EXE_sampan")).unwrap());
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY);
    }
    let output = command
        .args(["image", "import", "app", "/dev/null", "--data-dir"])
        .arg(directory.path().join("data"))
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("run this as root ('sudo'), or name another"),
        "{output:?}"
    );
}
