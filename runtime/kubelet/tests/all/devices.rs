//! Granted devices, device plugins, and extended resources that an administrator advertises.

use std::path::Path;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use sampan_kubelet::Config;
use sampan_kubelet::devices::proto::device_plugin_server::{DevicePlugin, DevicePluginServer};
use sampan_kubelet::devices::proto::registration_client::RegistrationClient;
use sampan_kubelet::devices::proto::{self, Empty};
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::{UnixListenerStream, WatchStream};
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status};

use crate::harness::{TestNode, eventually};

const RESOURCE: &str = "example.com/port";

/// Creates a pod whose container has the pod's name and asks for one device.
fn ask(node: &TestNode, name: &str) {
    let resources = json!({ "limits": { RESOURCE: "1" } });
    node.pod(name, json!({ "containers": [{ "name": name, "image": "there:1", "command": ["run"], "resources": resources }] }));
}

/// Waits until the node reports this capacity and allocatable amount.
async fn reports(node: &TestNode, wanted: Value) {
    let found = || {
        let status = &node.api.get("nodes", "", "n1").unwrap()["status"];
        json!([status["capacity"][RESOURCE], status["allocatable"][RESOURCE]])
    };
    eventually("the node's resources", || (found() == wanted).then_some(()), || found().to_string()).await;
}

#[tokio::test]
async fn a_container_keeps_its_granted_device_over_a_restart_of_the_node() {
    let grant = |config: &mut Config| {
        let paths = ["/dev/null", "/dev/zero", "/dev/unplugged"];
        config.devices = paths.map(|path| format!("{RESOURCE}={path}").parse().unwrap()).into();
    };
    let path = |node: &TestNode, name| node.runtime.newest(name).unwrap().config.devices[0].host_path.clone();
    let node = TestNode::start_with(grant).await;
    reports(&node, json!(["3", "2"])).await;
    for (name, device) in [("p", "/dev/null"), ("q", "/dev/zero")] {
        ask(&node, name);
        node.phase(name, "Running").await;
        assert_eq!(path(&node, name), Path::new(device));
    }
    node.api.delete_pod("ns", "p", 1);
    node.gone("p").await;
    let node = TestNode::launch_again(node.stop().await, grant).await;
    let restarted = || node.runtime.newest("q").filter(|container| container.config.attempt == 1);
    eventually("a restart", restarted, String::new).await;
    assert_eq!(path(&node, "q"), Path::new("/dev/zero"));
    ask(&node, "r");
    node.phase("r", "Running").await;
    assert_eq!(path(&node, "r"), Path::new("/dev/null"));
    ask(&node, "s");
    assert!(node.waiting("s", "CreateContainerConfigError").await.contains("not enough devices"));
}

#[tokio::test]
async fn an_administrator_adds_and_removes_an_extended_resource() {
    let node = TestNode::start().await;
    node.api.edit("nodes", "", "n1", |node| node["status"]["capacity"][RESOURCE] = json!("1"));
    reports(&node, json!(["1", "1"])).await;
    ask(&node, "p");
    node.phase("p", "Running").await;
    ask(&node, "q");
    assert_eq!(node.phase("q", "Failed").await["status"]["reason"], format!("OutOf{RESOURCE}"));
    node.api.edit("nodes", "", "n1", |node| {
        drop(node["status"]["capacity"].as_object_mut().unwrap().remove(RESOURCE))
    });
    reports(&node, json!([null, null])).await;
}

/// A plugin with the devices `a` and `b` that prefers the last one.
struct Plugin {
    health_of_a: watch::Receiver<&'static str>,
    prepared: mpsc::UnboundedSender<Vec<String>>,
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl DevicePlugin for Plugin {
    type ListAndWatchStream = BoxStream<'static, Result<proto::DeviceList, Status>>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Answer<proto::Options> {
        Ok(Response::new(proto::Options {
            pre_start_required: true,
            get_preferred_allocation_available: true,
        }))
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Answer<Self::ListAndWatchStream> {
        fn list(health: &str) -> proto::DeviceList {
            let device = |id: &str, health: &str| proto::Device { id: id.into(), health: health.into() };
            proto::DeviceList { devices: vec![device("a", health), device("b", "Healthy")] }
        }
        Ok(Response::new(WatchStream::new(self.health_of_a.clone()).map(list).map(Ok).boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        request: Request<proto::Choices>,
    ) -> Answer<proto::DeviceIdLists> {
        let ids = request.into_inner().containers[0].available.pop().into_iter().collect();
        Ok(Response::new(proto::DeviceIdLists { containers: vec![proto::DeviceIds { ids }] }))
    }

    async fn allocate(&self, request: Request<proto::DeviceIdLists>) -> Answer<proto::Allocations> {
        let id = request.into_inner().containers[0].ids.join(",");
        let file = proto::DeviceFile {
            container_path: "/dev/port".into(),
            host_path: format!("/dev/{id}"),
            permissions: "r".into(),
        };
        let allocation = proto::Allocation {
            envs: [("PORT".into(), id)].into(),
            devices: vec![file],
            ..Default::default()
        };
        Ok(Response::new(proto::Allocations { containers: vec![allocation] }))
    }

    async fn pre_start_container(&self, request: Request<proto::DeviceIds>) -> Answer<Empty> {
        self.prepared.send(request.into_inner().ids).unwrap();
        Ok(Response::new(Empty {}))
    }
}

#[tokio::test]
async fn a_plugins_devices_are_advertised_and_assigned_while_it_runs() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start_with(|config| config.device_plugin_dir = Some(folder.path().into())).await;
    let socket = folder.path().join("kubelet.sock");
    eventually("the kubelet's socket", || socket.exists().then_some(()), String::new).await;
    let endpoint = Endpoint::try_from(format!("unix://{}", socket.display())).unwrap();
    let mut kubelet = RegistrationClient::new(endpoint.connect_lazy());
    for (version, endpoint, resource, accepted) in [
        ("v1alpha", "p.sock", RESOURCE, false),
        ("v1beta1", "p.sock", "cpu", false),
        ("v1beta1", "inner/p.sock", RESOURCE, false),
        ("v1beta1", "p.sock", RESOURCE, true),
    ] {
        let request = proto::RegisterRequest {
            version: version.into(),
            endpoint: endpoint.into(),
            resource_name: resource.into(),
        };
        assert_eq!(kubelet.register(request).await.is_ok(), accepted, "{version} {endpoint} {resource}");
    }
    let ((health, health_of_a), (prepared, mut preparations)) =
        (watch::channel("Healthy"), mpsc::unbounded_channel());
    let listener = tokio::net::UnixListener::bind(folder.path().join("p.sock")).unwrap();
    let service = DevicePluginServer::new(Plugin { health_of_a, prepared });
    tokio::spawn(Server::builder().serve_with_incoming(service, UnixListenerStream::new(listener)));
    reports(&node, json!(["2", "2"])).await;

    ask(&node, "p");
    node.phase("p", "Running").await;
    let config = node.runtime.newest("p").unwrap().config;
    let device = sampan_cri::Device {
        resource: RESOURCE.into(),
        host_path: "/dev/b".into(),
        container_path: "/dev/port".into(),
        permissions: "r".into(),
    };
    assert_eq!((config.devices, &config.env[0]), (vec![device], &("PORT".into(), "b".into())));
    assert_eq!(preparations.try_recv().unwrap(), ["b"]);

    health.send("Unhealthy").unwrap();
    reports(&node, json!(["2", "1"])).await;
    drop(health);
    reports(&node, json!(["2", "0"])).await;
    ask(&node, "q");
    assert!(node.waiting("q", "CreateContainerConfigError").await.ends_with("the plugin is not registered"));
}
