//! Containers of earlier runs after a restart of the node.

use std::time::Duration;

use sampan_cri::{ContainerRuntime as _, ContainerState, SandboxId};
use sampan_images::Flavor;

use super::node::{Node, container};
use super::text;

#[tokio::test]
async fn containers_of_an_earlier_run_are_listed_with_how_they_ended() {
    let node = Node::new();
    let pod = node.pod("127.42.3.1").await;
    let exits = node.image(Flavor::CoreP1, &text::core("", "(call $exit (i32.const 9))"));
    let (ended, exit) = pod.run(container(&exits)).await;
    let mut config = container(&node.image(Flavor::CoreP1, &text::spinner()));
    config.name = "spinner".into();
    config.log_path = "spinner/0.log".into();
    let spinning = pod.start(config).await;
    node.logged(&spinning, "up").await;

    let back = node.restarted();
    let status = back.runtime.container_status(&ended).await.unwrap();
    let ContainerState::Exited(known) = status.state else { panic!("{status:?}") };
    assert_eq!((known.code, known.reason), (9, "Error".to_owned()));
    assert!(exit.finished_at.duration_since(known.finished_at).unwrap() < Duration::from_millis(2));

    let status = back.runtime.container_status(&spinning).await.unwrap();
    let ContainerState::Exited(lost) = status.state else { panic!("{status:?}") };
    assert_eq!((lost.code, lost.reason.as_str()), (255, "Unknown"));
    assert_eq!(status.name, "spinner");
    assert!(back.log(&spinning).await.iter().any(|(_, line)| line == "up"));

    let sandboxes = back.runtime.list_sandboxes().await.unwrap();
    assert_eq!((sandboxes.len(), sandboxes[0].ready), (1, false));
    assert_eq!(back.runtime.list_containers(Some(&pod.sandbox)).await.unwrap().len(), 2);
    back.runtime.remove_sandbox(&pod.sandbox).await.unwrap();
    assert!(back.restarted().runtime.list_containers(None).await.unwrap().is_empty());
}

/// The records of an ended container and its sandbox, as version 0.6 wrote them.
const SANDBOX_OF_0_6: &str = r#"{"id":"s","config":{"pod":{"namespace":"shop","name":"till","uid":"u"},
"attempt":0,"hostname":"till","addresses":["10.42.1.2"],"host_network":false,"log_directory":"/logs","host_aliases":[],
"dns":{"servers":["10.43.0.10"],"searches":["cluster.local"],"options":["ndots:5"]},"linux":{"handler":"","host_pid":false,
"host_ipc":false,"shares_processes":false,"privileged":false,"sysctls":{},"own_users":false,"root_id":null,"full_name":null,
"cgroup":null}},"created_at":1798901321362}"#;
const CONTAINER_OF_0_6: &str = r#"{"id":"c","sandbox":"s","pod":{"namespace":"shop","name":"till","uid":"u"},
"name":"c","attempt":0,"image":"sampan/toolbox","image_id":"sha256:ba","created_at":1798901313190,"log_path":"/logs/c/0.log",
"exit":{"code":143,"reason":"Error","message":"","started_at":1798901313226,"finished_at":1798901359879}}"#;

#[tokio::test]
async fn the_files_of_version_0_6_serve_until_their_containers_are_removed_and_incomplete_ones_are_ignored() {
    let node = Node::new();
    for (kind, record) in [("sandboxes", SANDBOX_OF_0_6), ("containers", CONTAINER_OF_0_6)] {
        let directory = node.path("runtime").join(kind);
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(directory.join(format!("{}.json", &kind[..1])), record).unwrap();
        std::fs::write(directory.join("torn.json"), "{\"id\":").unwrap();
        std::fs::write(directory.join("half.tmp"), "").unwrap();
    }
    // The files stay, for the next start and for a return to that version.
    for _ in 0..2 {
        let back = node.restarted();
        assert_eq!(std::fs::read_dir(node.path("runtime/containers")).unwrap().count(), 1);
        let [status] = &back.runtime.list_containers(None).await.unwrap()[..] else { panic!() };
        assert!(matches!(&status.state, ContainerState::Exited(exit) if exit.code == 143), "{status:?}");
        let [sandbox] = &back.runtime.list_sandboxes().await.unwrap()[..] else { panic!() };
        assert_eq!(sandbox.id, status.sandbox);
    }
    node.restarted().runtime.remove_sandbox(&SandboxId("s".to_owned())).await.unwrap();
    assert!(node.restarted().runtime.list_containers(None).await.unwrap().is_empty());
    assert!(!node.path("runtime/containers").exists() && !node.path("runtime/sandboxes").exists());
}
