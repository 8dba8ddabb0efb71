//! The toolbox in containers: the command lines that its own tests run natively, and behaviour that only containers have.

use std::fmt::Write as _;
use std::fs;
use std::time::{Duration, Instant};

use sampan_cri::{ContainerConfig, ContainerRuntime as _, ContainerState, Mount};

use super::node::{Node, TEST_TIMEOUT, container};

#[allow(unreachable_pub)]
#[path = "../../../../modules/toolbox/tests/all/cases.rs"]
mod cases;

/// Features that WebAssembly containers lack: this machine's directories.
const NATIVE: [&str; 2] = ["/usr/bin", "/bin/.."];
/// The time limit for the whole table, also on a busy machine.
const LIMIT: Duration = Duration::from_secs(600);

fn sh(image: &str, script: &str) -> ContainerConfig {
    ContainerConfig { command: ["sh", "-c", script].map(str::to_owned).to_vec(), ..container(image) }
}

/// A script that runs all lines, each in a directory of its own, and what it prints.
fn table() -> (String, String) {
    let tables = [
        include_str!("../../../../modules/toolbox/tests/lines/shell.txt"),
        include_str!("../../../../modules/toolbox/tests/lines/programs.txt"),
    ];
    let (mut script, mut expected) = (String::new(), String::new());
    for (number, case) in tables.into_iter().flat_map(cases::cases).enumerate() {
        if NATIVE.iter().any(|text| case.command.contains(text)) {
            continue;
        }
        let command = case.command.replace('\'', r"'\''");
        writeln!(script, "mkdir -p /table/{number}; cd /table/{number}; sh -c '{command}' 2>/dev/null; echo \"= $? {number}\"")
            .unwrap();
        writeln!(expected, "{}= {} {number}", case.output, case.code).unwrap();
    }
    (script, expected)
}

#[tokio::test]
async fn the_toolbox_does_in_containers_what_it_does_elsewhere() {
    let node = Node::new();
    let pod = node.pod("127.42.44.1").await;
    let image = node.guest("toolbox.wasm");
    let (script, expected) = table();
    let mut config = sh(&image, &script);
    config.env = [("HOME", "/root"), ("HOSTNAME", "h"), ("PATH", "/bin")]
        .map(|(n, v)| (n.to_owned(), v.to_owned()))
        .to_vec();
    let id = pod.start(config).await;
    let end = async {
        while let ContainerState::Running { .. } = node.runtime.container_status(&id).await.unwrap().state {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(LIMIT, end).await.expect("the table comes to its end");
    let exit = node.ended(&id).await;
    let printed: Vec<String> = node.log(&id).await.into_iter().map(|(_, line)| line).collect();
    let wrong: Vec<_> =
        expected.lines().zip(&printed).filter(|(expected, printed)| expected != printed).take(5).collect();
    assert!(wrong.is_empty() && printed.len() == expected.lines().count(), "{wrong:#?} {exit:?}");

    // A configuration as in a volume, which is read-only.
    let directory = node.path("config");
    fs::create_dir_all(directory.join("..data_1")).unwrap();
    fs::write(directory.join("..data_1/greeting"), "Ahoy\n").unwrap();
    std::os::unix::fs::symlink("..data_1", directory.join("..data")).unwrap();
    std::os::unix::fs::symlink("..data/greeting", directory.join("greeting")).unwrap();
    let mut config =
        sh(&image, "ls / /cfg; cat /cfg/greeting; touch /tmp/x && echo x >/cfg/greeting; echo $?");
    config.mounts = vec![Mount { container_path: "/cfg".into(), host_path: directory, read_only: true }];
    let (id, _) = pod.run(config).await;
    let printed: Vec<_> =
        node.log(&id).await.into_iter().filter(|(from, _)| from == "stdout").map(|(_, l)| l).collect();
    assert!(
        printed.contains(&"cfg".to_owned()) && printed.ends_with(&["Ahoy".to_owned(), "1".to_owned()]),
        "{printed:?}"
    );

    // After a stop request a shell runs its trap; any other program ends at once.
    let id = pod.start(sh(&image, "trap 'echo bye; exit 5' TERM; echo up; sleep 6000 & wait")).await;
    node.logged(&id, "up").await;
    node.runtime.stop_container(&id, TEST_TIMEOUT).await.unwrap();
    assert_eq!(node.ended(&id).await.code, 5);
    node.logged(&id, "bye").await;
    let id = pod.start(sh(&image, "echo up; sleep 6000")).await;
    node.logged(&id, "up").await;
    let asked = Instant::now();
    node.runtime.stop_container(&id, Duration::from_secs(600)).await.unwrap();
    assert!(asked.elapsed() < TEST_TIMEOUT);
    assert_eq!(node.ended(&id).await.code, 143);
}
