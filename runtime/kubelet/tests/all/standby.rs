//! What a node holds for pods that it may have to start without a server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::Mutex;
use sampan_kubelet::standby::{Held, Standby};
use serde_json::json;
use tokio::sync::watch;

use crate::harness::{TestNode, eventually};

#[tokio::test]
async fn an_image_on_the_disk_is_held_only_once_it_has_code() {
    let group = |key: &str, images: &[&str]| {
        let containers: Vec<_> = images.iter().map(|image| json!({"name": "a", "image": image})).collect();
        let spec = json!({"containers": containers});
        let pod = json!({"metadata": {"namespace": "ns", "name": "p"}, "spec": spec});
        (key.to_owned(), Arc::new(vec![serde_json::from_value(pod).unwrap()]))
    };
    let groups = [
        group("incomplete", &["missing:1", "slow:1", "absent:1"]),
        group("unpulled", &["missing:2"]),
        group("uncompiled", &["slow:2"]),
        group("whole", &["there:1"]),
    ];
    let (_wanted, receiver) = watch::channel(BTreeMap::from(groups));
    let complete = Arc::new(Mutex::new(Vec::new()));
    let reported = complete.clone();
    let report = move |key: &str, held: Held| {
        if held == Held::All {
            reported.lock().push(key.to_owned());
        }
    };
    let standby = Standby { wanted: receiver, report: Arc::new(report) };
    let node = TestNode::start_with(|config| config.standby = Some(standby)).await;

    let has_begun = || (node.images.compiling.load(SeqCst) == 2 && !complete.lock().is_empty()).then_some(());
    eventually("two images compile, and another is held", has_begun, String::new).await;
    assert_eq!(*complete.lock(), ["whole"]);
    // Neither the failed pull nor the image without code has held up the last image of their group.
    assert_eq!(*node.images.pulled.lock(), ["absent:1"]);
}
