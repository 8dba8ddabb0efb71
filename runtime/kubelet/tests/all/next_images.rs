//! The images of a pod's successor, which the node pulls while the pod runs.

use sampan_api::next_images::{ANNOTATION, CONDITION};
use serde_json::{Value, json};

use crate::harness::TestNode;

fn result(pod: &Value) -> Option<&Value> {
    pod["status"]["conditions"].as_array()?.iter().find(|condition| condition["type"] == CONDITION)
}

#[tokio::test]
async fn the_node_pulls_the_next_images_beside_the_running_pod_and_reports_each_request() {
    let node = TestNode::start().await;
    node.simple("p", "Always", &["run"]);
    node.phase("p", "Running").await;
    let ask = async |revision: &str, image: &str| {
        let request = json!({"revision": revision, "containers": [{"name": "a", "image": image}]});
        let annotations = json!({ANNOTATION: request.to_string()});
        node.api.edit("pods", "ns", "p", |pod| pod["metadata"]["annotations"] = annotations);
        let pod =
            node.until("p", revision, |pod| result(pod).is_some_and(|it| it["reason"] == revision)).await;
        result(&pod).unwrap().clone()
    };
    let failed = ask("r2", "missing:2").await;
    assert_eq!(failed["status"], "False");
    assert_eq!(failed["message"], "image missing:2: no such image anywhere");

    assert_eq!(ask("r3", "absent:3").await["status"], "True");
    assert_eq!(*node.images.pulled.lock(), ["absent:3"]);

    node.api.edit("pods", "ns", "p", |pod| pod["metadata"]["annotations"] = json!({}));
    let pod = node.until("p", "no result", |pod| result(pod).is_none()).await;
    let container = &pod["status"]["containerStatuses"][0];
    assert_eq!((&container["ready"], &container["restartCount"]), (&json!(true), &json!(0)));
}
